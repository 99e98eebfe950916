//! Tests of one ring under all faults at once: no address is used twice, no range is lost, and in the end all copies of
//! the ring are equal.

use std::collections::BTreeSet;

use rand_core::Rng;

use super::cluster::{Cluster, Faults, name, pool_of};
use crate::{Addr, BootstrapMode, ContainerId, RingKind};

pub(super) const FAULTS: Faults = Faults { loss: 100, repeat: 100, crash: 3, delay: 400 };

/// Performs one random operation on a random peer: allocates, frees or claims an address.
pub(super) fn random_operation(cluster: &mut Cluster, containers: &mut u64) {
    let n = usize::try_from(cluster.rng.next_u64()).unwrap() % cluster.peers.len();
    if cluster.peers[n].allocator.is_none() {
        return;
    }
    let dice = cluster.rng.next_u64() % 10;
    let held: Vec<_> = cluster
        .running
        .iter()
        .filter(|((peer, _), _)| *peer == n)
        .map(|((_, container), addr)| (container.clone(), *addr))
        .collect();
    match dice {
        0..5 => {
            *containers += 1;
            cluster.allocate(n, &format!("c{containers}"), None);
        }
        5..8 => {
            let at = usize::try_from(cluster.rng.next_u64()).unwrap();
            if let Some((container, addr)) = held.get(at.checked_rem(held.len()).unwrap_or(0)) {
                cluster.free(n, container, *addr);
            }
        }
        _ => {
            *containers += 1;
            let pool = cluster.peers[n].config.pool;
            // Only the first addresses are claimed, so that claims collide even in a very large pool.
            let hosts = pool.size().min(64) - 2;
            let offset = 1 + u128::from(cluster.rng.next_u32()) % hosts;
            let addr = Addr::from_bits(pool.first().to_bits() + offset);
            cluster.claim(n, &format!("c{containers}"), addr);
        }
    }
}

pub(super) fn cut_or_heal(cluster: &mut Cluster) {
    let count = cluster.peers.len();
    let all: Vec<_> = (0..count).collect();
    if cluster.rng.next_u64().is_multiple_of(2) {
        cluster.link_all(&all);
    } else {
        let side: BTreeSet<_> = all.into_iter().filter(|_| cluster.rng.next_u64().is_multiple_of(2)).collect();
        cluster.cut(&side);
    }
}

pub(super) fn end_of_faults(cluster: &mut Cluster) {
    cluster.faults = Faults::default();
    cluster.start_all();
    let all: Vec<_> = (0..cluster.peers.len()).collect();
    cluster.link_all(&all);
    cluster.run(30);
}

fn one_ring_under_faults(seed: u64, init: &BootstrapMode, peers: usize) {
    // The pool is either small, so that it runs short of addresses, or as large as pools are in practice.
    let pool = match seed % 6 {
        5 => "fd57:1::/64".to_owned(),
        _ => pool_of(seed, 6),
    };
    let mut cluster = Cluster::meshed(seed, &pool, peers, init);
    let id = cluster.prime(0);
    cluster.outcome(id).unwrap().unwrap();
    cluster.run(5);
    cluster.faults = FAULTS;
    let everybody = (0..peers).collect();
    let mut containers = 0;
    for step in 0..1500 {
        if step % 7 == 0 {
            random_operation(&mut cluster, &mut containers);
        }
        if step % 150 == 149 {
            cut_or_heal(&mut cluster);
        }
        cluster.step();
        // There is one ring, so this holds even for peers that do not reach each other.
        cluster.check_unique(&everybody);
    }
    end_of_faults(&mut cluster);
    cluster.check_converged();
    assert_eq!(cluster.conflicts, [], "seed {seed}");
    let given = cluster.answers.values().filter(|answer| answer.is_ok()).count();
    assert!(given > 40, "seed {seed}: only {given} requests were met");
}

#[test]
fn no_address_is_allocated_twice_within_a_ring_under_random_faults() {
    for seed in 0..12 {
        one_ring_under_faults(seed, &BootstrapMode::Consensus(None), 4);
    }
}

#[test]
fn no_address_is_given_twice_when_one_peer_owned_all_at_first() {
    for seed in 0..12 {
        one_ring_under_faults(seed, &BootstrapMode::Seed(vec![name(0)]), 4);
    }
}

#[test]
fn a_bootstrap_under_faults_ends_in_one_ring_and_no_address_reachable_twice() {
    for seed in 0..25 {
        let mut cluster = Cluster::meshed(seed, &pool_of(seed, 6), 4, &BootstrapMode::Consensus(Some(4)));
        cluster.faults = FAULTS;
        let mut containers = 0;
        for step in 0..800 {
            if step % 11 == 0 {
                random_operation(&mut cluster, &mut containers);
            }
            if step % 200 == 199 {
                cut_or_heal(&mut cluster);
            }
            cluster.step();
        }
        end_of_faults(&mut cluster);
        let id = cluster.prime(0);
        cluster.outcome(id).unwrap().unwrap();
        cluster.run(5);
        cluster.check_converged();
        let ring = cluster.allocator(0).status().ring.unwrap();
        assert_eq!(ring.kind, RingKind::Consensus);
        assert_eq!(cluster.conflicts, [], "one decree, so one ring: seed {seed}");
    }
}

#[test]
fn all_free_addresses_can_be_allocated_after_the_faults_stop() {
    for seed in 0..5 {
        let mut cluster = Cluster::meshed(seed, &pool_of(seed, 5), 3, &BootstrapMode::Consensus(None));
        cluster.faults = FAULTS;
        let mut containers = 0;
        for step in 0..600 {
            if step % 20 == 0 {
                random_operation(&mut cluster, &mut containers);
            }
            cluster.step();
        }
        end_of_faults(&mut cluster);
        let free = 30
            - cluster.allocator(0).status().active
            - cluster.allocator(1).status().active
            - cluster.allocator(2).status().active;
        let ids: Vec<_> = (0..free).map(|n| cluster.allocate(n % 3, &format!("last{n}"), None)).collect();
        for id in ids {
            cluster.address(id);
        }
        cluster.run(5);
        cluster.check_converged();
    }
}

#[test]
fn an_operator_can_take_over_only_an_unreachable_peers_space() {
    let mut cluster = Cluster::meshed(1, "10.32.0.0/26", 3, &BootstrapMode::Consensus(None));
    let id = cluster.prime(0);
    cluster.outcome(id).unwrap().unwrap();
    cluster.run(5);
    let now = cluster.now;
    assert_eq!(cluster.with(0, |allocator| allocator.take_over(name(1), now)), 0, "a reachable peer is not taken over");
    cluster.stop(1);
    let now = cluster.now;
    assert_eq!(cluster.with(0, |allocator| allocator.take_over(name(0), now)), 0);
    assert_eq!(cluster.with(0, |allocator| allocator.take_over(name(1), now)), 16);
    assert_eq!(cluster.with(0, |allocator| allocator.take_over(name(1), now)), 0);
    cluster.run(3);
    assert_eq!(cluster.allocator(0).digest(), cluster.allocator(2).digest());
}

#[test]
fn a_peer_taken_over_by_mistake_regains_its_addresses_unless_they_were_reallocated() {
    let mut cluster = Cluster::meshed(3, "10.32.0.0/28", 2, &BootstrapMode::Consensus(None));
    let ids = ["a", "b", "c"].map(|container| cluster.allocate(1, container, None));
    let held = ids.map(|id| cluster.address(id));
    cluster.run(5);
    cluster.cut(&BTreeSet::from([0]));
    let now = cluster.now;
    assert_eq!(cluster.with(0, |allocator| allocator.take_over(name(1), now)), 8);
    let id = cluster.claim(0, "thief", held[0]);
    assert!(cluster.answers[&id].is_ok());
    cluster.link(0, 1);
    cluster.run(10);
    cluster.check_converged();
    assert_eq!(cluster.lost_addresses(), [(1, held[0], name(0))]);
    let status = cluster.allocator(1).status();
    assert_eq!(status.conflicts.len(), 1);
    assert_eq!(cluster.allocator(1).lookup(&ContainerId::new("a").unwrap()), []);
    assert_eq!(cluster.allocator(1).lookup(&ContainerId::new("b").unwrap()).len(), 1);
}

#[test]
fn a_peer_that_leaves_gives_its_space_to_one_that_stays() {
    let mut cluster = Cluster::meshed(1, "10.32.0.0/26", 3, &BootstrapMode::Consensus(None));
    let id = cluster.allocate(1, "a", None);
    cluster.address(id);
    cluster.run(5);
    let now = cluster.now;
    let new_owner = cluster.with(1, |allocator| allocator.hand_over(&[].into(), now));
    assert_eq!(new_owner, Some(name(0)));
    cluster.running.clear();
    cluster.run(1);
    cluster.stop(1);
    cluster.run(5);
    let owners = cluster.allocator(2).status().owners;
    assert_eq!(owners.iter().map(|owner| owner.addresses).sum::<u128>(), 64);
    assert!(owners.iter().all(|owner| owner.peer != name(1)));

    cluster.stop(2);
    let now = cluster.now;
    assert_eq!(cluster.with(0, |allocator| allocator.hand_over(&[].into(), now)), None, "no other peer is reachable");
    assert!(cluster.allocator(0).status().owners[0].addresses > 0);
}
