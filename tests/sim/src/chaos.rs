//! Random faults, seed by seed: peers are cut off, killed, lose their power or their disk, join and
//! leave, while containers come and go and send frames. Then the faults stop, and the cluster must converge.

use std::time::Duration;

use crate::broken::Broken;
use crate::handover::HandoverOutcome;
use crate::peer::Settings;
use crate::world::{Delivery, World};

/// The number of random events in a run.
const EVENTS: usize = 100;
/// The largest number of peers in a run.
const MAX_PEERS: usize = 9;

/// Runs the story with random faults of all kinds.
pub(crate) fn chaos(seed: u64, broken: Broken) -> World {
    let mut world = World::new(seed);
    world.broken = broken;
    world.choose_admission();
    world.net.impairments.loss = world.random(201);
    world.net.impairments.repeat = world.random(50);
    world.net.impairments.dial_failures = world.random(200);
    world.net.impairments.message_loss = world.random(100);
    world.net.impairments.delay_ms = 1 + world.random(100);
    world.crash_rate = world.random(2) * 40;
    world.degrade_hosts();
    world.wrong_clocks = world.chance(300);
    world.has_objects = world.chance(500);
    if world.has_objects && !world.certifies_hosts && world.chance(500) {
        world.create_password();
    }

    let target_chance = world.random(1000);
    let discovery = world.chance(700);
    // Small pools run short of addresses, and a /64 is as large as pools are in practice.
    world.first_pool = ["fd57:1::/120", "fd57:1::/64"].get(world.pick(8)).map(|pool| pool.parse().unwrap());
    world.second_pool =
        ["172.30.0.0/28", "fd57:9::/124", "fd57:9::/64"].get(world.pick(8)).map(|pool| pool.parse().unwrap());
    for n in 0..3 + world.pick(4) {
        let mut settings = world.settings(n);
        settings.discovery = discovery;
        if n > 0 && world.chance(target_chance) {
            settings = settings.to(world.pick(n));
        }
        world.add(settings);
    }

    for _ in 0..EVENTS {
        // Most pauses are short; some are long enough for every timer to expire.
        let longest = if world.chance(150) { 120_000 } else { 1000 };
        let pause = world.random(longest);
        world.run_ms(pause);
        random_event(&mut world);
        if world.has_objects && world.chance(300) {
            let n = world.pick(world.peers.len());
            world.operate(n);
        }
    }

    stop_faults(&mut world);
    world.settle();
    world
}

impl World {
    /// Returns the settings of a new peer, with the pool and password that all peers have in this run.
    fn settings(&self, n: usize) -> Settings {
        let mut settings = Settings::new(n);
        settings.psk = self.model.keyring.anchor().or(settings.psk);
        if let Some(pool) = self.first_pool {
            settings.pools = vec![pool];
        }
        settings
    }
}

fn random_event(world: &mut World) {
    let a = world.pick(world.peers.len());
    let b = world.pick(world.peers.len());
    match world.random(100) {
        0..15 => {
            if world.model.containers_on(a).len() < 8 {
                match (world.second_pool, world.chance(400)) {
                    (Some(subnet), true) => world.launch_in(a, subnet),
                    (Some(_), false) | (None, _) => world.launch(a),
                };
            }
        }
        15..22 => {
            let containers = world.model.containers_on(a);
            if let Some(c) = world.one_of(&containers) {
                world.remove(c);
            }
        }
        22..50 => send_random_frames(world),
        50..54 => drop(world.hand_over(a, HandoverOutcome::Done)),
        54 => drop(world.hand_over(a, HandoverOutcome::Abandoned)),
        55..58 => world.impair_disk(a),
        58..64 => world.connect(a, b),
        64..78 => random_cut(world, a, b),
        78..86 => world.net.heal(),
        86..90 => {
            world.count_fault("connection broken");
            world.break_a_pipe();
        }
        90..92 => {
            world.count_fault("restarted");
            world.restart(a);
        }
        92..97 => {
            let loses_power = world.chance(500);
            fail(world, a, loses_power);
        }
        97 if world.chance(400) => clone_host(world, a, b),
        97 => join_or_leave(world, a),
        98 => {
            world.count_fault("stopped");
            world.stop(a);
            world.schedule_in(Duration::from_secs(3), Delivery::Start(a));
        }
        _ => {
            world.count_fault("disk lost");
            world.lose_disk(a);
            world.schedule_in(Duration::from_secs(2), Delivery::Start(a));
        }
    }
}

fn random_cut(world: &mut World, a: usize, b: usize) {
    match world.random(14) {
        0..4 => {
            world.count_fault("cut both ways");
            world.net.cut.extend([(a, b), (b, a)]);
        }
        4..7 => {
            world.count_fault("cut one way");
            world.net.cut.insert((a, b));
        }
        7..10 => {
            world.count_fault("datagrams cut one way");
            world.net.udp_cut.insert((a, b));
        }
        _ => partition(world),
    }
}

/// Lets up to four random containers send a frame: to one on another host, or else to all.
fn send_random_frames(world: &mut World) {
    let count = world.model.containers.len();
    if count == 0 {
        return;
    }
    for _ in 0..4 {
        let from = world.pick(count);
        let to = world.pick(count);
        if world.model.removed.contains(&from) {
            continue;
        }
        let container_key = world.model.container_key(from);
        if world.model.address(from).is_none() && !world.model.silenced.contains_key(&container_key) {
            world.attach_container(from);
        }
        let is_remote = world.model.containers[to].host != world.model.containers[from].host;
        world.send_frame(from, is_remote.then_some(to));
    }
}

/// Splits the hosts into two random sides that cannot reach each other.
pub(crate) fn partition(world: &mut World) {
    world.count_fault("partition");
    let count = world.peers.len();
    let side: Vec<_> = (0..count).map(|_| world.chance(500)).collect();
    for a in 0..count {
        for b in (0..count).filter(|b| side[a] != side[*b]) {
            world.net.cut.insert((a, b));
        }
    }
}

/// Cuts a host off from all others, in both directions.
pub(crate) fn cut_off(world: &mut World, n: usize) {
    for other in (0..world.peers.len()).filter(|other| *other != n) {
        world.net.cut.extend([(n, other), (other, n)]);
    }
}

/// Kills a peer or cuts its power, and starts it again within 20 seconds.
pub(crate) fn fail(world: &mut World, n: usize, loses_power: bool) {
    world.count_fault(if loses_power { "power lost" } else { "killed" });
    world.kill(n, loses_power);
    let down = Duration::from_millis(world.random(20_000));
    world.schedule_in(down, Delivery::Start(n));
}

/// Adds several peers at once, or lets every other peer leave for up to a minute.
fn join_or_leave(world: &mut World, a: usize) {
    let count = world.peers.len();
    if count + 2 <= MAX_PEERS && world.chance(600) {
        world.count_fault("wave of joins");
        for n in count..(count + 3).min(MAX_PEERS) {
            world.add(world.settings(n).to(a));
        }
    } else {
        world.count_fault("wave of leaves");
        for n in (0..count).filter(|n| n % 2 == a % 2) {
            world.count_fault("left and came back");
            world.leave(n);
            let away = Duration::from_millis(world.random(60_000));
            world.schedule_in(away, Delivery::Start(n));
        }
    }
}

/// Copies the disk of a host that all others reach to a new host, which runs for a while until its operator gives it a
/// key of its own. No peer may lose connections, names or addresses by that.
///
/// The original keeps running, because peers cannot distinguish a host that is gone from its copy.
fn clone_host(world: &mut World, a: usize, b: usize) {
    let n = world.peers.len();
    if n == MAX_PEERS || a == b {
        return;
    }
    world.net.heal();
    let crash_rate = std::mem::take(&mut world.crash_rate);
    world.run_secs(30);
    if is_reached_by_all(world, a) {
        run_a_copy(world, a, b);
    }
    world.crash_rate = crash_rate;
}

fn is_reached_by_all(world: &World, a: usize) -> bool {
    let name = world.peers[a].name;
    let mut others = (0..world.peers.len()).filter(|n| *n != a);
    world.peers[a].up.is_some()
        && others.all(|n| {
            let up = world.peers[n].up.as_ref();
            up.is_none_or(|up| up.router().routes().unicast.contains_key(&name))
        })
}

fn run_a_copy(world: &mut World, a: usize, b: usize) {
    world.count_fault("cloned");
    let n = world.peers.len();
    let clone = world.add_clone(a, world.settings(n).to(b));
    for _ in 0..world.random(60) {
        world.run_ms(1000);
        send_random_frames(world);
    }
    world.reset_identity(clone);
    world.start(clone);
}

/// Stops all faults, starts all peers and connects them to peer 0.
fn stop_faults(world: &mut World) {
    world.repair_hosts();
    world.net.heal();
    world.net.impairments.loss = 0;
    world.net.impairments.dial_failures = 0;
    world.net.impairments.message_loss = 0;
    for n in 0..world.peers.len() {
        world.start(n);
        if n > 0 {
            world.connect(n, 0);
        }
    }
}
