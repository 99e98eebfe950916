//! Tests of takeovers of dead peers, and of peers that only seem dead, with clocks of different rates.

use std::collections::BTreeSet;
use std::time::Duration;

use rand_core::Rng;

use super::cluster::{Cluster, Faults, config, name, pool_of};
use super::faults::random_operation;
use crate::{Addr, BootstrapMode, LeaseTimes, RequestId, SavedPool};

pub(super) const POOL: &str = "10.32.0.0/26";
/// Lease times that are scaled down from hours to seconds.
pub(super) const TIMES: LeaseTimes = LeaseTimes {
    ack: Duration::from_millis(500),
    lease: Duration::from_secs(12),
    takeover: Duration::from_secs(24),
    quarantine: Duration::from_secs(60),
    probation: Duration::from_secs(5),
};
const FAULTS: Faults = Faults { loss: 50, repeat: 50, crash: 1, delay: 200 };

/// Returns a cluster whose first `founders` peers are linked and have created a ring.
fn cluster_of(seed: u64, peers: usize, founders: usize) -> Cluster {
    let pool = pool_of(seed, 6).parse().unwrap();
    let seeds = BootstrapMode::Seed((0..founders).map(name).collect());
    let configs = (0..peers).map(|n| crate::Config { times: TIMES, ..config(n, pool, seeds.clone(), founders - 1) });
    let mut cluster = Cluster::new(seed, configs.collect());
    cluster.watch_owners = true;
    cluster.link_all(&(0..founders).collect::<Vec<_>>());
    let id = cluster.prime(0);
    cluster.outcome(id).unwrap().unwrap();
    cluster.run(3);
    cluster
}

/// Gives the peers' clocks random rates between 0.6 and 1.6, the fastest less than twice as fast as the slowest.
fn unequal_clocks(cluster: &mut Cluster) {
    let slowest = 600 + cluster.rng.next_u32() % 201;
    for n in 0..cluster.peers.len() {
        cluster.peers[n].rate = slowest + cluster.rng.next_u32() % (slowest * 99 / 100);
    }
}

/// Returns the number of addresses that peer `of` owns according to the ring of peer `at`.
fn share(cluster: &mut Cluster, at: usize, of: usize) -> u128 {
    let owners = cluster.allocator(at).status().owners;
    owners.iter().find(|owner| owner.peer == name(of)).map_or(0, |owner| owner.addresses)
}

#[test]
fn a_dead_peers_space_is_reclaimed_after_the_takeover_delay() {
    for seed in 0..10 {
        let mut cluster = cluster_of(seed, 3, 3);
        unequal_clocks(&mut cluster);
        cluster.run(2);
        cluster.stop(1);
        // The takeover takes up to 24 s by a clock of rate 0.6, plus two attempts.
        cluster.run(10);
        assert_eq!(share(&mut cluster, 0, 1), 16);
        cluster.run(40);
        for n in [0, 2] {
            assert_eq!(share(&mut cluster, n, 1), 0, "seed {seed}");
            let status = cluster.allocator(n).status();
            assert_eq!(status.owners.iter().map(|owner| owner.addresses).sum::<u128>(), 64);
        }
        let ids: Vec<_> = (0..62).map(|n| cluster.allocate(n % 2 * 2, &format!("c{n}"), None)).collect();
        for id in ids {
            cluster.address(id);
        }
    }
}

#[test]
fn a_partitioned_peer_keeps_its_addresses_but_stops_allocating_when_its_lease_expires() {
    let mut cluster = cluster_of(1, 3, 3);
    let held = cluster.allocate(0, "held", None);
    let held = cluster.address(held);
    cluster.run(2);
    cluster.cut(&BTreeSet::from([0]));
    let early = cluster.allocate(0, "early", None);
    assert!(cluster.answers[&early].is_ok(), "within the lease");
    cluster.run(13);
    let late = cluster.allocate(0, "late", None);
    cluster.run(60);
    assert!(!cluster.answers.contains_key(&late));
    let reason = cluster.allocator(0).status().pending[0].waits_for.to_string();
    assert!(reason.contains("02:00:00:00:00:02"), "{reason}");
    let again = cluster.allocate(0, "held", None);
    assert_eq!(cluster.address(again), held, "a container always gets the address that it holds");
    assert!(share(&mut cluster, 1, 0) == 0, "taken over");
    cluster.link_all(&[0, 1, 2]);
    cluster.address(late);
    cluster.run(10);
    cluster.check_converged();
    assert_eq!(cluster.conflicts, [], "the peer's addresses were in quarantine");
    let again = cluster.allocate(0, "held", None);
    assert_eq!(cluster.address(again), held);
}

#[test]
fn quarantined_addresses_are_allocated_only_after_the_quarantine_expires() {
    let mut cluster = cluster_of(1, 3, 3);
    let ids: Vec<RequestId> = (0..10).map(|n| cluster.allocate(1, &format!("d{n}"), None)).collect();
    let held: BTreeSet<Addr> = ids.into_iter().map(|id| cluster.address(id)).collect();
    cluster.run(2);
    cluster.stop(1);
    cluster.running.clear();
    cluster.run(40);
    let ids: Vec<RequestId> = (0..53).map(|n| cluster.allocate(0, &format!("c{n}"), None)).collect();
    cluster.run(35);
    assert_eq!(addresses_in_use(&cluster).len(), 52);
    assert!(addresses_in_use(&cluster).is_disjoint(&held));
    cluster.run(60);
    assert!(cluster.answers.contains_key(&ids[52]));
    assert!(!addresses_in_use(&cluster).is_disjoint(&held));
}

#[test]
fn long_lived_peers_become_electors_and_dead_electors_are_removed() {
    let mut cluster = cluster_of(1, 5, 1);
    assert_eq!(cluster.allocator(0).status().electors.len(), 1);
    cluster.link_all(&[0, 1, 2, 3, 4]);
    for n in 1..5 {
        let id = cluster.allocate(n, &format!("c{n}"), None);
        cluster.address(id);
    }
    cluster.run(30);
    assert_eq!(cluster.allocator(4).status().electors.len(), 5);
    cluster.stop(0);
    cluster.run(40);
    let electors = cluster.allocator(4).status().electors;
    assert_eq!(electors.len(), 4);
    assert_eq!(share(&mut cluster, 4, 0), 0);
}

#[test]
fn with_two_electors_only_the_operator_can_take_over_a_dead_peer() {
    let mut cluster = cluster_of(1, 2, 2);
    cluster.stop(1);
    cluster.run(60);
    let status = cluster.allocator(0).status();
    assert!(status.leased, "either of two electors is a blocking set");
    assert!(!status.takeovers[0].quorum);
    cluster.stop(0);
    cluster.peers[0].back_at = cluster.now;
    cluster.run(60);
    assert!(cluster.allocator(0).status().leased, "also after a restart");
    for n in 0..31 {
        let id = cluster.allocate(0, &format!("own{n}"), None);
        assert!(cluster.answers[&id].is_ok());
    }
    let more = cluster.allocate(0, "more", None);
    cluster.run(60);
    let reason = waits_for(&mut cluster, 0);
    assert!(reason.contains("unreachable: 02:00:00:00:00:02"), "{reason}");
    assert_eq!(share(&mut cluster, 0, 1), 32);
    let now = cluster.now;
    assert_eq!(cluster.with(0, |allocator| allocator.take_over(name(1), now)), 32);
    let electors = cluster.allocator(0).status().electors;
    assert_eq!(electors.len(), 1);
    assert!(cluster.answers[&more].is_ok());
}

fn addresses_in_use(cluster: &Cluster) -> BTreeSet<Addr> {
    cluster.running.values().copied().collect()
}

fn has_voted(cluster: &mut Cluster, n: usize) -> bool {
    cluster.allocator(n).takeover.accepted().is_some()
}

/// Runs the cluster with a random operation every half second.
fn run_busy(cluster: &mut Cluster, containers: &mut u64, seconds: u64) {
    for _ in 0..seconds * 2 {
        random_operation(cluster, containers);
        for _ in 0..10 {
            cluster.step();
        }
    }
}

fn waits_for(cluster: &mut Cluster, n: usize) -> String {
    let pending = cluster.allocator(n).status().pending;
    pending[0].waits_for.to_string()
}

/// An elector dies while the two electors vote to add a third. The remaining elector must stop allocating, because it
/// does not know the outcome.
#[test]
fn the_lease_lapses_if_one_of_two_electors_dies_during_a_vote() {
    for (seed, comes_back) in [(1, true), (2, false)] {
        let mut cluster = cluster_of(seed, 3, 2);
        cluster.link_all(&[0, 1, 2]);
        let id = cluster.allocate(2, "c", None);
        cluster.address(id);
        // Run until the proposer has voted but the other elector has not received the proposal.
        for _ in 0..20 * 60 {
            if !has_voted(&mut cluster, 0) {
                cluster.step();
            }
        }
        assert!(has_voted(&mut cluster, 0) && !has_voted(&mut cluster, 1));
        cluster.stop(1);
        cluster.run(15);
        let id = cluster.allocate(0, "unleased", None);
        cluster.run(30);
        let reason = waits_for(&mut cluster, 0);
        assert!(reason.starts_with("waiting for 1 more of the electors"), "{reason}");
        assert!(reason.contains("unreachable: 02:00:00:00:00:02"), "{reason}");
        assert!(!cluster.answers.contains_key(&id));
        if comes_back {
            cluster.start_all();
        } else {
            let now = cluster.now;
            cluster.with(0, |allocator| allocator.take_over(name(1), now));
        }
        cluster.run(10);
        assert!(cluster.answers[&id].is_ok());
        if comes_back {
            cluster.run(30);
            cluster.check_converged();
        }
    }
}

#[test]
fn removing_dead_electors_lets_the_last_elector_allocate_again() {
    let mut cluster = cluster_of(1, 3, 3);
    cluster.stop(1);
    cluster.stop(2);
    cluster.run(20);
    let id = cluster.allocate(0, "c", None);
    cluster.run(20);
    assert!(!cluster.answers.contains_key(&id));
    for dead in [1, 2] {
        let now = cluster.now;
        cluster.with(0, |allocator| allocator.take_over(name(dead), now));
    }
    assert!(cluster.answers[&id].is_ok());
}

/// Runs a scenario in which one elector is cut off from the other two for long enough to be taken over, while new peers
/// join on its side.
fn one_against_two(seed: u64) {
    let mut cluster = cluster_of(seed, 5, 3);
    unequal_clocks(&mut cluster);
    cluster.run(2);
    let mut containers = 0;
    run_busy(&mut cluster, &mut containers, 5);
    let old_disk = cluster.peers[0].disk.clone();
    cluster.cut(&BTreeSet::from([0, 3, 4]));
    cluster.link_all(&[0, 3, 4]);
    run_busy(&mut cluster, &mut containers, 20);
    // An elector may restart while its silence timer runs.
    let restarted = cluster.rng.next_u64().is_multiple_of(2);
    if restarted {
        cluster.stop(1);
        cluster.start_all();
    }
    run_busy(&mut cluster, &mut containers, 60);
    // Peer 0 may be restored from its old disk: it has been taken over since, but has not voted.
    if cluster.rng.next_u64().is_multiple_of(2) {
        cluster.restore(0, old_disk);
        run_busy(&mut cluster, &mut containers, 5);
    }
    cluster.link_all(&[0, 1, 2, 3, 4]);
    run_busy(&mut cluster, &mut containers, 10);
    cluster.run(40);
    cluster.check_converged();
}

#[test]
fn an_elector_partitioned_with_new_peers_is_taken_over_and_rejoins() {
    for seed in 0..8 {
        one_against_two(seed);
    }
}

/// Returns whether peer `n` can be restored from an old disk without losing a vote. An elector that forgets a vote
/// makes a takeover unsafe; see `docs/internals/ipam-protocol.md`.
fn forgets_no_vote(old: Option<&SavedPool>, cluster: &Cluster, n: usize) -> bool {
    let now = cluster.peers[n].disk.as_ref();
    old.zip(now).is_some_and(|(old, now)| old.votes == now.votes)
}

/// Runs a random sequence of partitions, restarts, deaths and restores from old disks.
fn at_random(seed: u64) {
    let mut cluster = cluster_of(seed, 5, 4);
    unequal_clocks(&mut cluster);
    cluster.link_all(&[0, 1, 2, 3, 4]);
    cluster.faults = FAULTS;
    let mut containers = 0;
    let mut old = vec![None; 5];
    for _ in 0..16 {
        let n = usize::try_from(cluster.rng.next_u64() % 5).unwrap();
        match cluster.rng.next_u64() % 8 {
            0 | 1 => {
                let side: BTreeSet<usize> = (0..5).filter(|_| cluster.rng.next_u64().is_multiple_of(2)).collect();
                cluster.cut(&side);
            }
            2 => cluster.cut(&BTreeSet::from([n])),
            3 => cluster.stop(n),
            4 => cluster.start_all(),
            5 => old[n].clone_from(&cluster.peers[n].disk),
            6 if forgets_no_vote(old[n].as_ref(), &cluster, n) => {
                cluster.restore(n, old[n].clone());
            }
            _ => {
                cluster.start_all();
                cluster.link_all(&[0, 1, 2, 3, 4]);
            }
        }
        let seconds = cluster.rng.next_u64() % 20;
        run_busy(&mut cluster, &mut containers, seconds);
    }
    cluster.faults = Faults::default();
    cluster.start_all();
    cluster.link_all(&[0, 1, 2, 3, 4]);
    cluster.run(60);
    cluster.check_converged();
}

#[test]
fn no_address_has_two_owners_under_random_partitions_restarts_and_restores() {
    for seed in 0..8 {
        at_random(seed);
    }
}
