//! Tests of reconciliation, in which independently created rings meet.

use std::collections::BTreeSet;

use rand_core::Rng;

use super::bootstraps::ring_kind;
use super::cluster::{Cluster, Faults, config, name, pool_of};
use super::faults::{FAULTS, cut_or_heal, end_of_faults, random_operation};
use crate::{Addr, BootstrapMode, ContainerId, RequestError, RequestOutcome, RingKind, State};

/// Returns a cluster of unlinked peers, each with a ring of its own and some containers.
fn independent_rings(seed: u64, pool: &str, peers: usize, containers: usize) -> Cluster {
    let pool = pool.parse().unwrap();
    let configs = (0..peers).map(|n| config(n, pool, BootstrapMode::Consensus(None), 0)).collect();
    let mut cluster = Cluster::new(seed, configs);
    for n in 0..peers {
        for c in 0..containers {
            let id = cluster.allocate(n, &format!("c{n}.{c}"), None);
            assert!(cluster.answers[&id].is_ok());
        }
    }
    cluster
}

/// Asserts that each of the `before` containers still has its address or was reported to have lost it.
fn check_nothing_vanished(cluster: &Cluster, before: usize) {
    let lost: BTreeSet<_> = cluster.conflicts.iter().map(|(n, container, ..)| (n, container)).collect();
    assert_eq!(cluster.running.len() + lost.len(), before);
}

#[test]
fn two_hosts_that_started_alone_keep_all_their_addresses_when_they_meet() {
    for seed in 0..10 {
        let mut cluster = independent_rings(seed, &pool_of(seed, 20), 2, 50);
        cluster.link(0, 1);
        cluster.run(5);
        cluster.check_converged();
        assert_eq!(cluster.conflicts, [], "seed {seed}");
        assert_eq!(cluster.running.len(), 100);
        assert_eq!(cluster.synced.len(), 2);
        assert_eq!(cluster.allocator(0).status().state, State::Ready);
        for n in 0..2 {
            let id = cluster.allocate(n, "new", None);
            cluster.address(id);
        }
    }
}

#[test]
fn an_address_used_on_both_sides_stays_with_the_ring_that_survives() {
    for seed in 0..10 {
        let mut cluster = independent_rings(seed, &pool_of(seed, 4), 2, 12);
        let both: BTreeSet<Addr> = cluster.running.values().copied().collect();
        cluster.link(0, 1);
        cluster.run(10);
        cluster.check_converged();
        assert_eq!(cluster.conflicts.len(), 24 - both.len());
        check_nothing_vanished(&cluster, 24);
        let losers: BTreeSet<_> = cluster.conflicts.iter().map(|(n, ..)| *n).collect();
        assert_eq!(losers.len(), 1, "seed {seed}");
        let loser = *losers.first().unwrap();
        let conflicts = cluster.allocator(loser).status().conflicts;
        assert_eq!(conflicts.len(), cluster.conflicts.len());
        // The container resolves the conflict by freeing the address.
        let lost = conflicts[0].clone();
        assert_eq!(cluster.allocator(loser).lookup(&lost.container), []);
        let id = cluster.claim(loser, lost.container.as_str(), lost.addr);
        assert!(matches!(cluster.outcome(id), Some(Err(RequestError::InUse { .. }))));
        let now = cluster.now;
        let freed = cluster.with(loser, |allocator| allocator.free_all(&lost.container, now));
        assert_eq!(freed, [(lost.addr, cluster.peers[loser].config.pool.prefix())]);
    }
}

#[test]
fn a_conflict_is_reported_again_after_a_restart() {
    let mut cluster = independent_rings(1, "10.32.0.0/28", 2, 12);
    cluster.link(0, 1);
    cluster.run(10);
    let reported = BTreeSet::from_iter(cluster.conflicts.clone());
    let loser = cluster.conflicts[0].0;
    cluster.conflicts.clear();
    cluster.stop(loser);
    cluster.start_all();
    assert_eq!(BTreeSet::from_iter(cluster.conflicts.clone()), reported);
    cluster.run(5);
    cluster.check_converged();
    assert_eq!(BTreeSet::from_iter(cluster.conflicts.clone()), reported);
}

#[test]
fn distant_peers_settle_their_addresses_before_frames_flow_between_two_rings() {
    // Three peers in a line share one ring, and two peers another; then the groups are linked in the middle. The
    // cluster checks at each step that no address is used twice.
    for seed in 0..30 {
        let pool = pool_of(seed, 5).parse().unwrap();
        let mut cluster =
            Cluster::new(seed, (0..5).map(|n| config(n, pool, BootstrapMode::Consensus(None), 0)).collect());
        cluster.faults.delay = 300;
        cluster.link(0, 1);
        cluster.link(1, 2);
        cluster.link(3, 4);
        for n in 0..5 {
            for c in 0..5 {
                cluster.allocate(n, &format!("c{n}.{c}"), None);
            }
        }
        cluster.run(30);
        let before = cluster.running.len();
        assert_eq!(before, 25);
        cluster.link(1, 3);
        cluster.run(30);
        cluster.check_converged();
        check_nothing_vanished(&cluster, before);
    }
}

#[test]
fn five_independent_rings_converge_to_one_under_faults() {
    for seed in 0..20 {
        let mut cluster = independent_rings(seed, &pool_of(seed, 6), 5, 8);
        cluster.faults = Faults { loss: 100, repeat: 100, crash: 5, delay: 400 };
        cluster.link(0, 1);
        cluster.run(2);
        cluster.link(2, 3);
        cluster.run(1);
        cluster.link(1, 2);
        cluster.run(10);
        cluster.link_all(&[0, 1, 2, 3, 4]);
        cluster.run(30);
        cluster.faults = Faults::default();
        cluster.start_all();
        cluster.run(30);
        cluster.check_converged();
        check_nothing_vanished(&cluster, 40);
        let rings: BTreeSet<_> = (0..5).map(|n| cluster.allocator(n).status().ring).collect();
        assert_eq!(rings.len(), 1, "seed {seed}");
    }
}

#[test]
fn random_merges_and_partitions_never_connect_two_holders_of_an_address() {
    for seed in 0..12 {
        let mut cluster = independent_rings(seed, &pool_of(seed, 6), 5, 6);
        cluster.faults = FAULTS;
        let mut containers = 0;
        for step in 0..1200 {
            if step % 13 == 0 {
                random_operation(&mut cluster, &mut containers);
            }
            if step % 40 == 39 {
                let a = usize::try_from(cluster.rng.next_u64() % 5).unwrap();
                let b = usize::try_from(cluster.rng.next_u64() % 5).unwrap();
                if a != b {
                    cluster.link(a, b);
                }
            }
            if step % 300 == 299 {
                cut_or_heal(&mut cluster);
            }
            if step % 100 == 99 {
                cluster.slow_topology = !cluster.slow_topology;
            }
            cluster.step();
        }
        cluster.slow_topology = false;
        end_of_faults(&mut cluster);
        cluster.check_converged();
    }
}

#[test]
fn a_seeded_ring_wins_over_a_consensus_ring_which_wins_over_a_standalone_ring() {
    let pool = "10.32.0.0/24".parse().unwrap();
    let configs = vec![
        config(0, pool, BootstrapMode::Consensus(None), 0),
        config(1, pool, BootstrapMode::Consensus(Some(1)), 0),
        config(2, pool, BootstrapMode::Seed(vec![name(2)]), 0),
    ];
    let mut cluster = Cluster::new(1, configs);
    for n in 0..3 {
        let id = cluster.allocate(n, "c", None);
        cluster.address(id);
    }
    cluster.link(0, 1);
    cluster.run(5);
    assert_eq!(ring_kind(&mut cluster, 0), RingKind::Consensus);
    cluster.link(1, 2);
    cluster.run(5);
    assert_eq!(ring_kind(&mut cluster, 0), RingKind::Seed);
    cluster.check_converged();
}

#[test]
fn a_peer_awaiting_consensus_adopts_a_neighbours_existing_ring() {
    let pool = "10.32.0.0/24".parse().unwrap();
    let configs =
        vec![config(0, pool, BootstrapMode::Consensus(None), 0), config(1, pool, BootstrapMode::Consensus(None), 2)];
    let mut cluster = Cluster::new(1, configs);
    let id = cluster.allocate(0, "a", None);
    cluster.address(id);
    let id = cluster.allocate(1, "b", None);
    cluster.run(20);
    cluster.link(0, 1);
    cluster.address(id);
    cluster.run(5);
    cluster.check_converged();
    assert_eq!(cluster.allocator(1).status().ring.unwrap().kind, RingKind::Standalone);
}

#[test]
fn an_unreachable_owner_delays_a_barrier_only_briefly() {
    // Peers 0 and 1 share a ring; 1 is down when 2, of another ring, meets 0.
    for seed in 0..10 {
        let pool = "10.32.0.0/24".parse().unwrap();
        let configs = vec![
            config(0, pool, BootstrapMode::Seed(vec![name(0), name(1)]), 0),
            config(1, pool, BootstrapMode::Seed(vec![name(0), name(1)]), 0),
            config(2, pool, BootstrapMode::Consensus(None), 0),
        ];
        let mut cluster = Cluster::new(seed, configs);
        let contended: Addr = "10.32.0.200".parse().unwrap();
        for (n, container) in [(1, "owner's"), (2, "claimant's")] {
            let id = cluster.claim(n, container, contended);
            assert_eq!(cluster.outcome(id), Some(Ok(RequestOutcome::Claimed)));
        }
        let id = cluster.allocate(0, "a", None);
        cluster.address(id);
        cluster.stop(1);
        cluster.link(0, 2);
        cluster.run(8);
        assert_eq!(cluster.synced.len(), 2, "seed {seed}");
        let status = cluster.allocator(2).status();
        assert!(!status.unsettled[0].reachable);
        assert_eq!(cluster.allocator(2).lookup(&ContainerId::new("claimant's").unwrap()), [(contended, 24)]);
        cluster.link(0, 1);
        cluster.start_all();
        // The owner is back, reachable from 2 over 0: the address is settled now.
        for _ in 0..10 {
            cluster.running.remove(&(2, ContainerId::new("claimant's").unwrap()));
            cluster.step();
        }
        cluster.run(10);
        assert_eq!(cluster.lost_addresses(), [(2, contended, name(1))]);
        cluster.check_converged();
    }
}

#[test]
fn nobody_gets_a_new_address_while_addresses_are_being_settled() {
    for seed in 0..10 {
        let mut cluster = independent_rings(seed, "10.32.0.0/24", 2, 5);
        cluster.faults.delay = 500;
        cluster.link(0, 1);
        let loser = loop {
            cluster.step();
            if let Some(n) = (0..2).find(|n| is_settling(&mut cluster, *n)) {
                break n;
            }
        };
        let id = cluster.allocate(loser, "new", None);
        while is_settling(&mut cluster, loser) {
            assert!(!cluster.answers.contains_key(&id));
            let reason = cluster.allocator(loser).status().pending[0].waits_for.to_string();
            assert!(reason.contains("settle"), "{reason}");
            cluster.step();
        }
        cluster.address(id);
        cluster.run(3);
        cluster.check_converged();
    }
}

#[test]
fn an_owner_not_yet_known_to_be_reachable_is_waited_for() {
    for seed in 0..10 {
        let pool = "10.32.0.0/24".parse().unwrap();
        let seeds = BootstrapMode::Seed(vec![name(0), name(1)]);
        let configs = vec![
            config(0, pool, seeds.clone(), 0),
            config(1, pool, seeds, 0),
            config(2, pool, BootstrapMode::Consensus(None), 0),
        ];
        let mut cluster = Cluster::new(seed, configs);
        let contended: Addr = "10.32.0.200".parse().unwrap();
        for (n, container) in [(1, "owner's"), (2, "claimant's")] {
            let id = cluster.claim(n, container, contended);
            assert_eq!(cluster.outcome(id), Some(Ok(RequestOutcome::Claimed)));
        }
        cluster.link(0, 1);
        cluster.run(5);
        cluster.slow_topology = true;
        cluster.link(0, 2);
        // The cluster checks at each step that 2 reaches 1 only once it lost the address.
        cluster.run(10);
        let lost: Vec<_> = cluster.conflicts.iter().map(|(n, _, addr, _)| (*n, *addr)).collect();
        assert_eq!(lost, [(2, contended)]);
        cluster.check_converged();
    }
}

/// Returns a cluster in which peers 1 and 2 hold the same address, and that address. Its owner, peer 0, is down; peers
/// 3 and 4 have the owner's ring.
fn two_claimants(seed: u64, owner_holds_it: bool) -> (Cluster, Addr) {
    let pool = "10.32.0.0/24".parse().unwrap();
    let seeds = BootstrapMode::Seed(vec![name(0), name(3)]);
    let configs = vec![
        config(0, pool, seeds.clone(), 0),
        config(1, pool, BootstrapMode::Consensus(None), 0),
        config(2, pool, BootstrapMode::Consensus(None), 0),
        config(3, pool, seeds.clone(), 0),
        config(4, pool, seeds.clone(), 0),
    ];
    let mut cluster = Cluster::new(seed, configs);
    let contended: Addr = "10.32.0.7".parse().unwrap();
    for (n, container) in [(0, "owner's"), (1, "first"), (2, "second")] {
        if n != 0 || owner_holds_it {
            let id = cluster.claim(n, container, contended);
            assert_eq!(cluster.outcome(id), Some(Ok(RequestOutcome::Claimed)));
        }
    }
    for n in [3, 4] {
        cluster.prime(n);
    }
    cluster.stop(0);
    cluster.link(1, 3);
    cluster.link(2, 4);
    cluster.run(15);
    assert_eq!(cluster.synced.len(), 4, "nobody waits for the owner");
    assert_eq!(cluster.conflicts, []);
    (cluster, contended)
}

fn is_settling(cluster: &mut Cluster, n: usize) -> bool {
    matches!(cluster.allocator(n).status().state, State::Settling { .. })
}

#[test]
fn two_claimants_of_an_unreachable_owners_address_settle_before_barriers_open() {
    for seed in 0..20 {
        let (mut cluster, contended) = two_claimants(seed, false);
        cluster.faults.delay = 300;
        cluster.slow_topology = seed % 2 == 0;
        // The cluster checks that 1 and 2 never reach each other while both use it.
        cluster.link(3, 4);
        cluster.run(20);
        assert_eq!(cluster.lost_addresses(), [(2, contended, name(1))], "seed {seed}");
        cluster.link(0, 4);
        cluster.start_all();
        cluster.run(15);
        cluster.check_converged();
        assert_eq!(cluster.conflicts.len(), 1, "the owner grants it to the one left");
    }
}

#[test]
fn an_owner_that_comes_back_with_a_claimed_address_waits_until_the_claimant_lost_it() {
    for seed in 0..20 {
        let (mut cluster, contended) = two_claimants(seed, true);
        cluster.faults.delay = 300;
        cluster.slow_topology = seed % 2 == 0;
        cluster.link(0, 3);
        cluster.start_all();
        cluster.run(20);
        assert_eq!(cluster.lost_addresses(), [(1, contended, name(0))], "seed {seed}");
        cluster.link(3, 4);
        cluster.run(20);
        assert_eq!(cluster.lost_addresses().len(), 2);
        cluster.check_converged();
    }
}

#[test]
fn concurrent_takeovers_of_a_dead_peer_converge_to_one_owner() {
    for seed in 0..10 {
        let mut cluster = Cluster::meshed(seed, "10.32.0.0/26", 3, &BootstrapMode::Seed((0..3).map(name).collect()));
        for n in 0..3 {
            let id = cluster.prime(n);
            cluster.outcome(id);
        }
        cluster.run(5);
        cluster.stop(2);
        cluster.cut(&BTreeSet::from([0]));
        for n in 0..2 {
            let now = cluster.now;
            assert_eq!(cluster.with(n, |allocator| allocator.take_over(name(2), now)), 32);
            for c in 0..20 {
                let id = cluster.allocate(n, &format!("c{n}.{c}"), None);
                assert!(cluster.answers[&id].is_ok());
            }
        }
        cluster.link(0, 1);
        cluster.run(10);
        let digest = cluster.allocator(0).digest();
        assert_eq!(cluster.allocator(1).digest(), digest);
        check_nothing_vanished(&cluster, 40);
        let losers: BTreeSet<_> = cluster.conflicts.iter().map(|(n, ..)| *n).collect();
        assert!(losers.len() <= 1, "seed {seed}: one side keeps all it has");
    }
}
