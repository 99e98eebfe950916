//! Stories of a network that is operated while things go wrong: objects and labels change, passwords are rotated and hosts
//! revoked or given certificates, among partitions, crashes, bad disks and wrong clocks. Now and then all falls quiet, and is checked.

use crate::broken::Broken;
use crate::chaos::{fail, partition};
use crate::peer::Settings;
use crate::reclaim::cut_off;
use crate::world::World;

/// Objects and labels change, on both sides of partitions.
pub(crate) fn objects(seed: u64, broken: Broken) -> World {
    let mut world = network(seed, broken, false);
    for _ in 0..2 {
        eventful(&mut world, 25, World::operate);
        world.net.heal();
        partition(&mut world);
        calm(&mut world);
    }
    removed_in_secret(&mut world);
    // With nothing after it that would have the rules made anew.
    for n in 0..2 {
        calm(&mut world);
        world.relabel(n);
    }
    end(world)
}

/// Passwords are added and removed, too.
pub(crate) fn rotation(seed: u64, broken: Broken) -> World {
    let mut world = network(seed, broken, true);
    eventful(&mut world, 40, |world, n| if world.chance(500) { world.change_password(n) } else { world.operate(n) });
    world.net.heal();
    calm(&mut world);
    world.add_password(0);
    calm(&mut world);
    world.remove_all_passwords();
    eventful(&mut world, 8, World::change_password);
    end(world)
}

/// A host is revoked and goes on making changes; those that miss it are brought back.
pub(crate) fn revocation(seed: u64, broken: Broken) -> World {
    let mut world = network(seed, broken, true);
    for _ in 0..1 + world.random(2) {
        eventful(&mut world, 10, World::operate);
        if world.chance(500) {
            world.net.heal();
            calm(&mut world);
        }
        revoke_somebody(&mut world);
    }
    end(world)
}

/// The network gets certificates while things go wrong, perhaps on two hosts at once.
pub(crate) fn conversion(seed: u64, broken: Broken) -> World {
    let mut world = network(seed, broken, true);
    world.story = Some("conversion");
    let operate = |world: &mut World, n| {
        if world.chance(700) { world.change_object(n) } else { world.relabel(n) }
    };
    eventful(&mut world, 5, operate);
    world.net.heal();
    calm(&mut world);
    world.wear_hosts();
    for _ in 0..1 + world.random(2) {
        let n = world.pick(world.peers.len());
        world.convert(n);
    }
    eventful(&mut world, 10, operate);
    world.net.heal();
    world.mend_hosts();
    world.finish_conversion();
    calm(&mut world);
    world.make_admins();
    eventful(&mut world, 10, operate);
    let mut world = end(world);
    // So that frames are relayed.
    world.net.cut.extend([(0, 1), (1, 0)]);
    world.run_secs(40);
    world.exchange_frames();
    world
}

fn revoke_somebody(world: &mut World) {
    let (count, n) = (world.peers.len(), world.pick(world.peers.len()));
    let (revoked, away) = ((n + 1) % count, (n + 2) % count);
    if world.chance(500) {
        world.fault("down during a revocation");
        let silently = world.chance(500);
        world.kill(away, silently);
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
    eventful(world, 10, both_change);
    // Long enough for the revocation to have reached whom it will.
    world.run_secs(40);
    world.bring_back();
    eventful(world, 6, both_change);
    world.net.heal();
    calm(world);
    world.add_password(n);
    calm(world);
    world.reinstall_revoked();
}

/// An object is removed on a host that nobody hears, and that restarts before anybody does.
fn removed_in_secret(world: &mut World) {
    let n = world.pick(world.peers.len());
    cut_off(world, n);
    world.remove_object(n);
    world.run_secs(2);
    world.fault("restarted");
    world.restart(n);
    world.net.heal();
}

/// More hosts than publish an object. Each has all others as targets, so that any part of them is a network.
fn network(seed: u64, broken: Broken, has_password: bool) -> World {
    let mut world = World::new(seed);
    world.is_story = true;
    world.broken = broken;
    world.has_objects = true;
    world.net.weather.delay_ms = 1 + world.random(100);
    world.wrong_clocks = world.chance(500);
    if has_password {
        world.make_password();
    }
    let count = 4 + world.pick(2);
    for n in 0..count {
        let mut settings = Settings::new(n);
        settings.psk = world.model.keyring.anchor();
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

/// So many things happen: faults, and what the operator does on some host.
fn eventful(world: &mut World, events: usize, operate: impl Fn(&mut World, usize)) {
    world.wear_hosts();
    world.crashes = world.random(2) * 20;
    for _ in 0..events {
        let longest = if world.chance(100) { 30_000 } else { 1000 };
        let (pause, n) = (world.random(longest), world.pick(world.peers.len()));
        world.run_ms(pause);
        match world.random(20) {
            0 => partition(world),
            1 => world.net.heal(),
            2 => {
                let silently = world.chance(500);
                fail(world, n, silently);
            }
            3 => {
                world.fault("connection broken");
                world.break_a_pipe();
            }
            4 | 5 => world.trouble_disk(n),
            _ => {}
        }
        operate(world, n);
        // Two operators at the same moment.
        if world.chance(300) {
            let other = world.pick(world.peers.len());
            operate(world, other);
        }
    }
}

/// Nothing more goes wrong, but partitions stay.
fn calm(world: &mut World) {
    world.mend_hosts();
    for n in 0..world.peers.len() {
        world.start(n);
    }
    world.wait_for_quiet();
}

fn end(mut world: World) -> World {
    world.net.heal();
    calm(&mut world);
    world.settle();
    world
}

impl World {
    /// Somebody changes something on a host.
    pub(crate) fn operate(&mut self, n: usize) {
        let on = self.model.on(n);
        match self.random(20) {
            0..2 if on.len() < 4 => {
                self.launch(n);
            }
            2 if !on.is_empty() => self.remove(on[0]),
            3..7 => self.relabel(n),
            7 | 8 => self.apply_unchanged(n),
            9 => self.remove_object(n),
            10 => self.toggle_uplink(n),
            11 => self.change_password(n),
            _ => self.change_object(n),
        }
    }
}
