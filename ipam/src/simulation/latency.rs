//! Tests that leases do not delay the first addresses of a new ring, and that a constantly changing ring does not delay
//! a takeover.

use std::time::Duration;

use super::cluster::{Cluster, config, name};
use super::reclaim::TIMES;
use crate::{Addr, BootstrapMode, LeaseTimes, RequestError, RequestId};

/// The time within which the first addresses must be allocated. Docker's plugin waits for five seconds in all.
const FIRST_ADDRESS_TIMEOUT: Duration = Duration::from_millis(1500);

fn pool() -> crate::Subnet {
    "10.32.0.0/24".parse().unwrap()
}

fn addr(host: u128) -> Addr {
    Addr::from_bits(pool().first().to_bits() + host)
}

/// Returns a fully linked cluster with message delays: first the founders, then the observers.
fn linked(seed: u64, founders: usize, observers: usize, times: LeaseTimes) -> Cluster {
    let count = founders + observers;
    let configs = (0..count).map(|n| {
        let init = if n < founders { BootstrapMode::Consensus(Some(founders)) } else { BootstrapMode::Observer };
        let config = config(n, pool(), init, count - 1);
        crate::Config { times, ..config }
    });
    let mut cluster = Cluster::new(seed, configs.collect());
    cluster.watch_owners = true;
    cluster.faults.delay = 40;
    cluster.link_all(&(0..count).collect::<Vec<_>>());
    cluster
}

/// Runs the cluster until all requests are answered, and panics if that takes longer than `bound`.
fn until_answered(cluster: &mut Cluster, ids: &[RequestId], bound: Duration) {
    let started = cluster.now;
    while ids.iter().any(|id| !cluster.answers.contains_key(id)) {
        cluster.step();
        let took = cluster.now - started;
        if took > bound {
            let peers = (0..cluster.peers.len()).map(|n| cluster.allocator(n).status().pending);
            panic!("after {took:?}: {:?}", peers.collect::<Vec<_>>());
        }
    }
}

#[test]
fn every_peer_gets_its_first_addresses_promptly_after_the_bootstrap() {
    for seed in 0..20 {
        let (founders, observers) = match seed % 4 {
            0 => (1, 2),
            1 => (3, 0),
            2 => (5, 3),
            _ => (8, 8),
        };
        let mut cluster = linked(seed, founders, observers, LeaseTimes::DEFAULT);
        cluster.run(1);
        let count = u32::try_from(founders + observers).unwrap();
        let mut ids = Vec::new();
        for n in 0..count {
            let at = usize::try_from(n).unwrap();
            // The owner can be any peer.
            let host = 1 + (n * 97 + 60) % 250;
            ids.push(cluster.claim(at, &format!("claims{n}"), addr(host.into())));
            ids.push(cluster.allocate(at, &format!("asks{n}"), None));
        }
        // A message takes at least a step of 50 ms, and many peers ask for the same addresses here.
        let bound = if count > 8 { FIRST_ADDRESS_TIMEOUT * 2 } else { FIRST_ADDRESS_TIMEOUT };
        until_answered(&mut cluster, &ids, bound);
        for id in ids {
            // Another container may have been given the claimed address first.
            let answer = &cluster.answers[&id];
            let answered = matches!(answer, Ok(_) | Err(RequestError::InUse { .. }));
            assert!(answered, "{answer:?}");
        }
    }
}

/// Moves three addresses to other peers, so that the peers' rings are hardly ever equal.
fn pass_around(cluster: &mut Cluster, turn: usize, live_peers: &[usize]) {
    for (index, host) in [7, 91, 150].into_iter().enumerate() {
        let to = live_peers[(turn + index) % live_peers.len()];
        let holder = cluster.running.iter().find(|(_, held)| **held == addr(host)).map(|(holder, _)| holder.clone());
        if let Some((n, container)) = holder {
            cluster.free(n, &container, addr(host));
        }
        cluster.claim(to, &format!("lane{index}.{turn}"), addr(host));
    }
}

/// Returns whether `owner` owns any range according to the ring of peer `n`.
fn sees_as_owner(cluster: &mut Cluster, n: usize, owner: usize) -> bool {
    cluster.allocator(n).status().owners.iter().any(|entry| entry.peer == name(owner))
}

#[test]
fn a_dead_peer_is_taken_over_though_the_ring_changes_all_the_time() {
    for seed in 0..6 {
        let founders = 3 + usize::try_from(seed % 3).unwrap();
        let mut cluster = linked(seed, founders, 2, TIMES);
        let id = cluster.prime(0);
        until_answered(&mut cluster, &[id], FIRST_ADDRESS_TIMEOUT);
        let ids: Vec<_> = (0..founders + 2).map(|n| cluster.allocate(n, &format!("first{n}"), None)).collect();
        until_answered(&mut cluster, &ids, FIRST_ADDRESS_TIMEOUT);
        cluster.run(3);
        cluster.stop(1);
        let live_peers: Vec<_> = (0..founders + 2).filter(|n| *n != 1).collect();
        let started = cluster.now;
        let mut changes = 0;
        let mut turn = 0;
        let mut before = cluster.allocator(0).digest();
        while live_peers.iter().any(|n| sees_as_owner(&mut cluster, *n, 1)) {
            pass_around(&mut cluster, turn, &live_peers);
            turn += 1;
            for _ in 0..2 {
                cluster.step();
            }
            let digest = cluster.allocator(0).digest();
            if digest != before {
                changes += 1;
                before = digest;
            }
            let took = cluster.now - started;
            assert!(took < TIMES.takeover * 3 / 2, "seed {seed}: {took:?}, {changes} changes");
        }
        assert!(changes > 100, "the ring changed only {changes} times, too few for this test");
        cluster.run(20);
    }
}

#[test]
fn the_status_of_a_request_shows_that_the_owner_lacks_a_lease() {
    let mut cluster = linked(1, 3, 1, TIMES);
    let id = cluster.prime(0);
    until_answered(&mut cluster, &[id], FIRST_ADDRESS_TIMEOUT);
    cluster.run(3);
    cluster.partition(&[&[0, 3], &[1, 2]]);
    cluster.run(15);
    let ring = cluster.allocator(0).replica.ring.as_ref().unwrap();
    let (_, last) = ring.owned_by(name(0))[0].ends().unwrap();
    cluster.claim(3, "claims", Addr::from_bits(last.to_bits() - 1));
    cluster.allocate(3, "asks", None);
    cluster.run(5);
    let pending = cluster.allocator(3).status().pending;
    let reasons: Vec<_> = pending.iter().map(|request| request.waits_for.to_string()).collect();
    assert!(reasons[0].ends_with("02:00:00:00:00:01, which waits for the electors itself"), "{reasons:?}");
    assert!(reasons[1].ends_with("; some of it waits for the electors itself"), "{reasons:?}");
    cluster.partition(&[&[0, 1, 2, 3]]);
    cluster.run(10);
    assert_eq!(cluster.allocator(3).status().pending, []);
}
