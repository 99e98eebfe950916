//! Stories of a network that is operated while things go wrong: objects and labels change, passwords are rotated and
//! hosts revoked or given certificates, among partitions, crashes, bad disks and wrong clocks. From time to time the
//! faults stop, and the network is checked.

use crate::broken::Broken;
use crate::chaos::{cut_off, fail, partition};
use crate::peer::Settings;
use crate::world::World;

/// Runs the story in which objects and labels change on both sides of partitions.
pub(crate) fn objects(seed: u64, broken: Broken) -> World {
    let mut world = network(seed, broken, false);
    for _ in 0..2 {
        run_with_faults(&mut world, 25, World::operate);
        world.net.heal();
        partition(&mut world);
        stop_faults_and_wait(&mut world);
    }
    remove_object_while_cut_off(&mut world);
    // These label changes come last, so that no later change hides a missed update of the rules.
    for n in 0..2 {
        stop_faults_and_wait(&mut world);
        world.relabel(n);
    }
    heal_and_settle(world)
}

/// Runs the story in which passwords are added and removed while objects change.
pub(crate) fn rotation(seed: u64, broken: Broken) -> World {
    let mut world = network(seed, broken, true);
    run_with_faults(
        &mut world,
        40,
        |world, n| if world.chance(500) { world.change_password(n) } else { world.operate(n) },
    );
    world.net.heal();
    stop_faults_and_wait(&mut world);
    world.add_password(0);
    stop_faults_and_wait(&mut world);
    world.remove_all_passwords();
    run_with_faults(&mut world, 8, World::change_password);
    heal_and_settle(world)
}

/// Runs the story in which a revoked host goes on making changes, and hosts that missed the revocation are brought
/// back.
pub(crate) fn revocation(seed: u64, broken: Broken) -> World {
    let mut world = network(seed, broken, true);
    for _ in 0..1 + world.random(2) {
        run_with_faults(&mut world, 10, World::operate);
        if world.chance(500) {
            world.net.heal();
            stop_faults_and_wait(&mut world);
        }
        revoke_random_host(&mut world);
    }
    heal_and_settle(world)
}

/// Runs the story in which a network is converted to certificates among faults, perhaps on two hosts at once.
pub(crate) fn conversion(seed: u64, broken: Broken) -> World {
    let mut world = network(seed, broken, true);
    run_with_faults(&mut world, 5, change_object_or_label);
    world.net.heal();
    stop_faults_and_wait(&mut world);
    world.degrade_hosts();
    for _ in 0..1 + world.random(2) {
        let n = world.pick(world.peers.len());
        world.convert(n);
    }
    run_with_faults(&mut world, 10, change_object_or_label);
    world.net.heal();
    world.repair_hosts();
    world.finish_conversion();
    stop_faults_and_wait(&mut world);
    world.make_admins();
    run_with_faults(&mut world, 10, change_object_or_label);
    let mut world = heal_and_settle(world);
    // The cut forces frames to be relayed.
    world.net.cut.extend([(0, 1), (1, 0)]);
    world.run_secs(40);
    world.exchange_frames();
    world
}

fn change_object_or_label(world: &mut World, n: usize) {
    if world.chance(700) {
        world.change_object(n);
    } else {
        world.relabel(n);
    }
}

fn revoke_random_host(world: &mut World) {
    let count = world.peers.len();
    let n = world.pick(count);
    let revoked = (n + 1) % count;
    let away = (n + 2) % count;
    if world.chance(500) {
        world.count_fault("down during a revocation");
        let loses_power = world.chance(500);
        world.kill(away, loses_power);
    }
    if world.chance(300) {
        let adding = world.pick(count);
        world.add_password(adding);
    }
    let pause = world.random(100);
    world.run_ms(pause);
    if !world.revoke(n, revoked) {
        return;
    }

    let both_change = |world: &mut World, n: usize| {
        world.change_object(revoked);
        world.change_object(n);
    };
    world.change_object(revoked);
    run_with_faults(world, 10, both_change);
    // Long enough for the revocation to reach every host that it can.
    world.run_secs(40);
    world.bring_back();
    run_with_faults(world, 6, both_change);
    world.net.heal();
    stop_faults_and_wait(world);
    world.add_password(n);
    stop_faults_and_wait(world);
    world.reinstall_revoked();
}

/// Removes an object on a host that is cut off, and restarts that host before any other learns of the removal.
fn remove_object_while_cut_off(world: &mut World) {
    let n = world.pick(world.peers.len());
    cut_off(world, n);
    world.remove_object(n);
    world.run_secs(2);
    world.count_fault("restarted");
    world.restart(n);
    world.net.heal();
}

/// Creates a network with more hosts than publish any one object. Each host has all others as targets, so that any
/// subset of them stays connected.
fn network(seed: u64, broken: Broken, has_password: bool) -> World {
    let mut world = World::new(seed);
    world.broken = broken;
    world.has_objects = true;
    world.net.impairments.delay_ms = 1 + world.random(100);
    world.wrong_clocks = world.chance(500);
    if has_password {
        world.create_password();
    } else {
        world.choose_admission();
    }
    let count = 4 + world.pick(2);
    for n in 0..count {
        let mut settings = Settings::new(n);
        settings.psk = world.model.keyring.anchor().or(settings.psk);
        settings.targets = (0..count).filter(|to| *to != n).collect();
        world.add(settings);
    }
    world.run_secs(3);
    for n in 0..count {
        world.launch(n);
        world.change_object(n);
    }
    world.run_secs(2);
    world
}

/// Runs a number of random steps, each with a possible fault and an operator's action on a random host.
fn run_with_faults(world: &mut World, events: usize, operate: impl Fn(&mut World, usize)) {
    world.degrade_hosts();
    world.crash_rate = world.random(2) * 20;
    for _ in 0..events {
        let longest = if world.chance(100) { 30_000 } else { 1000 };
        let pause = world.random(longest);
        let n = world.pick(world.peers.len());
        world.run_ms(pause);
        match world.random(20) {
            0 => partition(world),
            1 => world.net.heal(),
            2 => {
                let loses_power = world.chance(500);
                fail(world, n, loses_power);
            }
            3 => {
                world.count_fault("connection broken");
                world.break_a_pipe();
            }
            4 | 5 => world.impair_disk(n),
            _ => {}
        }
        operate(world, n);
        // Sometimes a second operator acts at the same moment.
        if world.chance(300) {
            let other = world.pick(world.peers.len());
            operate(world, other);
        }
    }
}

/// Stops all faults except partitions, starts all peers, and waits until objects and passwords have converged.
fn stop_faults_and_wait(world: &mut World) {
    world.repair_hosts();
    for n in 0..world.peers.len() {
        world.start(n);
    }
    world.wait_for_quiet();
}

fn heal_and_settle(mut world: World) -> World {
    world.net.heal();
    stop_faults_and_wait(&mut world);
    world.settle();
    world
}

impl World {
    /// Makes a random change on a host: to a container, a label, an object, the uplink or a password.
    pub(crate) fn operate(&mut self, n: usize) {
        let containers = self.model.containers_on(n);
        match self.random(20) {
            0..2 if containers.len() < 4 => {
                self.launch(n);
            }
            2 if !containers.is_empty() => self.remove(containers[0]),
            3..7 => self.relabel(n),
            7 | 8 => self.apply_unchanged(n),
            9 => self.remove_object(n),
            10 => self.toggle_uplink(n),
            11 => self.change_password(n),
            _ => self.change_object(n),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_restarts_between_two_rival_conversions_can_still_connect() {
        // Either host may have the key that wins.
        for late in [0, 1] {
            let mut world = network(0, Broken::Nothing, true);
            world.convert(0);
            world.convert(1);
            cut_off(&mut world, late);
            world.run_secs(2);
            world.restart(2);
            world.net.heal();
            world.finish_conversion();
            world.run_secs(2);
            world.restart(2);
            world.wait_for_quiet();
        }
    }
}
