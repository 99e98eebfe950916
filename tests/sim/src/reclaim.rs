//! Peers that die and peers that only seem to, in a whole cluster with clocks of unequal rates: one is cut
//! off for long, electors are restarted, disks are put back from old copies; in the end one dies for good
//! and its addresses come back within the bound.
//!
//! Invariant, checked four times a second: no two peers may give out the same address of a ring, whatever
//! each of them knows.

use std::time::Duration;

use weft_ipam::{Addr, BootstrapMode, LeaseTimes, RingId, Subnet};

use crate::broken::Broken;
use crate::chaos::{cut_off, partition};
use crate::disk::Disk;
use crate::peer::Settings;
use crate::world::{Delivery, World};

/// The electors' timers, shorter than the real ones but in the same proportion.
const TIMES: LeaseTimes = LeaseTimes {
    ack: Duration::from_secs(1),
    lease: Duration::from_secs(30),
    takeover: Duration::from_secs(60),
    quarantine: Duration::from_secs(600),
    probation: Duration::from_secs(10),
};
/// The time allowed beyond the takeover timer, for a connection to time out, gossip to settle and the electors to
/// agree.
const TAKEOVER_MARGIN: Duration = Duration::from_secs(60);
const EVENTS: usize = 6;

/// Runs the story in which peers die, or only seem to.
pub(crate) fn reclaim(seed: u64, broken: Broken) -> World {
    let mut world = cluster(seed, broken);
    let count = world.peers.len();
    let mut old: Vec<Option<Disk>> = vec![None; count];
    for event in 0..EVENTS {
        let n = world.pick(count);
        match event {
            1 => cut_off_for_long(&mut world, n),
            3 => restart_the_others(&mut world, n),
            0 | 2 | 4.. => random_event(&mut world, n, &mut old),
        }
    }
    world.net.heal();
    world.net.impairments.message_loss = 0;
    for n in 0..count {
        world.start(n);
    }
    world.settle();
    check_takeover_of_dead_peer(&mut world);
    world
}

fn cluster(seed: u64, broken: Broken) -> World {
    let mut world = World::new(seed);
    world.broken = broken;
    world.choose_admission();
    world.model.takeovers = true;
    world.net.impairments.delay_ms = 1 + world.random(60);
    world.net.impairments.message_loss = world.random(50);
    // The fastest clock runs less than twice as fast as the slowest.
    let slowest = 600 + u32::try_from(world.random(201)).unwrap();
    world.clock_rates = slowest..slowest * 199 / 100;
    world.wrong_clocks = true;
    let founders = 3 + world.pick(3);
    for n in 0..founders + 1 {
        let mut settings = Settings::new(n);
        // The pool is large enough for addresses in quarantine, and for those that an old disk brings back.
        settings.pools = vec!["10.32.0.0/25".parse().unwrap()];
        settings.init = BootstrapMode::Consensus(Some(founders));
        settings.times = TIMES;
        settings.rules = broken.rules();
        world.add(if n == 0 { settings } else { settings.to(0) });
    }
    world.run_secs(5);
    for n in 0..founders + 1 {
        world.launch(n);
    }
    watch(&mut world, 30);
    world
}

/// Runs for some seconds while containers come and go, and checks the ranges four times a second.
fn watch(world: &mut World, seconds: u64) {
    for quarter in 0..seconds * 4 {
        world.run_ms(250);
        world.check_ranges();
        if quarter % 8 == 0 {
            let n = world.pick(world.peers.len());
            let containers = world.model.containers_on(n);
            if containers.len() < 6 {
                world.launch(n);
            } else {
                world.remove(containers[0]);
            }
        }
    }
}

fn random_event(world: &mut World, n: usize, old: &mut [Option<Disk>]) {
    match world.random(5) {
        0 => partition(world),
        1 => world.net.heal(),
        2 => {
            world.count_fault("power lost");
            world.kill(n, true);
            let down = Duration::from_secs(world.random(90));
            world.schedule_in(down, Delivery::Start(n));
        }
        3 => old[n] = Some(world.peers[n].disk.clone()),
        _ => {
            world.count_fault("restarted");
            world.restart(n);
        }
    }
    let seconds = 1 + world.random(30);
    watch(world, seconds);
    for (n, old) in old.iter_mut().enumerate() {
        if let Some(disk) = old.take_if(|disk| may_be_put_back(disk, &world.peers[n].disk)) {
            put_back(world, n, disk);
        } else if old.is_none() && world.chance(200) {
            *old = Some(world.peers[n].disk.clone());
        }
    }
}

/// Returns whether restoring the `old` disk is safe. With two electors only the barrier protects, and a forgotten vote
/// makes a takeover unsafe: see `docs/internals/ipam-protocol.md`.
fn may_be_put_back(old: &Disk, new: &Disk) -> bool {
    let electors =
        old.saved_pools().filter_map(|pool| pool.ring).map(|ring| ring.electors.len() - ring.removed.len()).min();
    let has_same_votes = old.saved_pools().map(|pool| pool.votes).eq(new.saved_pools().map(|pool| pool.votes));
    has_same_votes && electors >= Some(3)
}

fn put_back(world: &mut World, n: usize, disk: Disk) {
    // The peers that know what this one has granted since the backup must be reachable.
    world.net.heal();
    for other in 0..world.peers.len() {
        world.start(other);
    }
    watch(world, 40);
    if !may_be_put_back(&disk, &world.peers[n].disk) {
        return;
    }
    world.count_fault("old disk put back");
    world.kill(n, true);
    world.model.forget_peer(n);
    world.peers[n].disk = disk;
    world.start(n);
    watch(world, 20);
}

/// Cuts a peer off for long enough to be taken over, even by the slowest clock.
fn cut_off_for_long(world: &mut World, n: usize) {
    world.net.heal();
    watch(world, 10);
    world.count_fault("cut off for long");
    cut_off(world, n);
    watch(world, 150);
    world.net.heal();
    watch(world, 20);
}

/// Cuts a peer off, and restarts all others, which could know for how long it has been silent.
fn restart_the_others(world: &mut World, n: usize) {
    world.net.heal();
    watch(world, 60);
    world.count_fault("electors restarted");
    cut_off(world, n);
    for other in (0..world.peers.len()).filter(|other| *other != n) {
        world.restart(other);
    }
    watch(world, 25);
    world.net.heal();
}

/// Kills a random peer, and checks that its addresses are taken over in time and that it can rejoin afterwards.
fn check_takeover_of_dead_peer(world: &mut World) {
    watch(world, 60);
    let dead = 1 + world.pick(world.peers.len() - 1);
    let name = world.peers[dead].name;
    let owned = world.share(0, dead);
    world.count_fault("died");
    world.kill(dead, true);
    let mut began = world.now;
    let bound = TIMES.takeover * 1000 / world.clock_rates.start + TAKEOVER_MARGIN;
    while (0..world.peers.len()).any(|n| world.peers[n].up.is_some() && world.share(n, dead) > 0) {
        assert!(
            world.now - began < bound,
            "{name} died and still owns addresses after {bound:?} {}",
            world.replay_hint()
        );
        watch(world, 1);
        if world.peers[dead].up.is_some() {
            // The restart after an earlier loss of power has only now started the peer.
            world.kill(dead, true);
            began = world.now;
        }
    }
    world.model.reclaimed += u64::try_from(owned).unwrap_or(u64::MAX);
    world.start(dead);
    world.settle();
}

impl World {
    /// Returns the number of addresses that the peer `of` owns according to the rings of the peer `at`.
    fn share(&self, at: usize, of: usize) -> u128 {
        let pools = self.peers[at].up().ipam().iter();
        let owners = pools.flat_map(|pool| pool.status().owners);
        let shares = owners.filter(|owner| owner.peer == self.peers[of].name);
        shares.map(|owner| owner.addresses).sum()
    }

    /// Checks that no two peers of a ring may allocate the same address, whatever each of them knows.
    pub(crate) fn check_ranges(&self) {
        let mut seen: Vec<(usize, Subnet, RingId, (Addr, Addr))> = Vec::new();
        let live = (0..self.peers.len()).filter(|n| self.peers[*n].up.is_some());
        for n in live.filter(|n| !self.is_copy(*n)) {
            let now = self.clock(n);
            for pool in self.peers[n].up().ipam().iter() {
                let Some(ring) = pool.status().ring else {
                    continue;
                };
                for range in pool.usable_ranges(now) {
                    let alike = seen.iter().filter(|s| (s.1, s.2) == (pool.pool(), ring));
                    self.model.count_checks(1);
                    for (other, _, _, theirs) in alike {
                        assert!(
                            range.1 < theirs.0 || theirs.1 < range.0,
                            "n{n} and n{other} may both use {range:?} {theirs:?} {}",
                            self.replay_hint()
                        );
                    }
                    seen.push((n, pool.pool(), ring, range));
                }
            }
        }
    }

    /// Returns whether a host is a clone of an earlier one. A clone stays out of the mesh, so its outdated view of the
    /// original's ranges does no harm.
    fn is_copy(&self, n: usize) -> bool {
        let name = self.peers[n].name;
        self.peers[..n].iter().any(|other| other.name == name)
    }
}
