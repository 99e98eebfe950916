//! Tests of [`Pools`] alone; those of whole peers are in `tests/sim/src/pools.rs`.

use std::net::Ipv4Addr;

use super::*;

fn peer(n: u8) -> PeerName {
    PeerName::from_bytes([2, 0, 0, 0, 0, n])
}

/// Returns a peer name for tests that need more than 256 peers.
fn name(n: u16) -> PeerName {
    let [high, low] = n.to_be_bytes();
    PeerName::from_bytes([2, 0, 0, 1, high, low])
}

#[expect(clippy::disallowed_methods, reason = "a test may look at the clock")]
fn start() -> Instant {
    Instant::now()
}

fn config(pools: &[&str]) -> PoolsConfig {
    PoolsConfig {
        us: peer(1),
        pools: pools.iter().map(|pool| pool.parse().unwrap()).collect(),
        default_subnets: Vec::new(),
        init: BootstrapMode::Consensus(None),
        targets: 0,
        shared: false,
        times: crate::LeaseTimes::DEFAULT,
        rules: crate::SafetyRules::ALL,
        uptime: std::time::Duration::ZERO,
    }
}

fn pools(configured: &[&str]) -> Pools {
    Pools::new(config(configured), Vec::new(), [1; 32], start()).unwrap()
}

/// Returns the saved state of a pool in which one container holds an address.
fn saved_with_container(pool: &str, container: &str, now: Instant) -> SavedPool {
    let mut pools = pools(&[pool]);
    pools.allocate(RequestId(1), ContainerId::new(container).unwrap(), None, now);
    let mut last = None;
    while let Some(event) = pools.poll_event() {
        if let Event::Persist(saved) = event {
            last = Some(saved);
        }
    }
    last.unwrap()
}

fn answers(pools: &mut Pools) -> Vec<Result<RequestOutcome, RequestError>> {
    let mut answers = Vec::new();
    while let Some(event) = pools.poll_event() {
        if let Event::Answer { result, .. } = event {
            answers.push(result);
        }
    }
    answers
}

#[test]
fn ranges_that_overlap_are_refused_at_the_start_and_later() {
    let overlap = Pools::new(config(&["10.0.0.0/8", "10.1.0.0/16"]), Vec::new(), [1; 32], start());
    assert!(matches!(overlap, Err(LoadError::Overlap { .. })));
    let mut pools = pools(&["10.32.0.0/12"]);
    let inside = "10.33.0.0/16".parse().unwrap();
    assert_eq!(pools.add(inside, start()), Ok("10.32.0.0/12".parse().unwrap()));
    let around = pools.add("10.0.0.0/8".parse().unwrap(), start());
    assert!(matches!(around, Err(AddPoolError::Overlaps { .. })));
    let small = pools.add("172.30.0.0/31".parse().unwrap(), start());
    assert!(matches!(small, Err(AddPoolError::Unfit { .. })));
}

#[test]
fn priming_creates_a_ring_for_each_familys_default_pool_and_is_answered_once() {
    let mut pools = pools(&["10.32.0.0/12", "172.30.0.0/16", "fd57:1::/64", "fd57:2::/64"]);
    pools.prime(RequestId(1), start());
    assert_eq!(answers(&mut pools), [Ok(RequestOutcome::Primed)]);
    let with_ring: Vec<_> = pools
        .iter()
        .filter(|allocator| allocator.digest() != Digest::NONE)
        .map(|allocator| allocator.pool().to_string())
        .collect();
    assert_eq!(with_ring, ["10.32.0.0/12", "fd57:1::/64"]);
    // The second request also gets exactly one answer.
    pools.hand_over(&[].into(), start());
    pools.prime(RequestId(2), start());
    assert_eq!(answers(&mut pools).len(), 1);
}

#[test]
fn a_container_has_an_address_of_each_family_and_both_are_freed_at_once() {
    let mut pools = pools(&["10.32.0.0/12", "fd57:1::/64"]);
    let container = ContainerId::new("web").unwrap();
    for (id, subnet) in [(1, None), (2, Some("fd57:1::/64".parse().unwrap()))] {
        pools.allocate(RequestId(id), container.clone(), subnet, start());
    }
    let given = answers(&mut pools);
    assert_eq!(given.len(), 2);
    let held = pools.lookup(&container);
    let families: Vec<_> = held.iter().map(|(addr, prefix)| (addr.to_v4().is_some(), *prefix)).collect();
    // In the order of the addresses as numbers.
    assert_eq!(families, [(true, 12), (false, 64)]);
    assert_eq!(pools.free_all(&container, start()), held);
    assert_eq!(pools.lookup(&container), []);
}

#[test]
fn special_ipv6_ranges_are_refused_with_the_reason() {
    let mut pools = pools(&["10.32.0.0/12"]);
    for (text, why) in [
        ("fe80::/64", "link-local"),
        ("ff00::/8", "multicast"),
        ("::/96", "special use"),
        ("f000::/4", "at least"),
        ("fd57::/127", "fewer than 4"),
    ] {
        let refused = pools.add(text.parse().unwrap(), start()).unwrap_err();
        assert!(refused.to_string().contains(why), "{refused}");
        // The range is not joined when a peer announces it either.
        pools.handle_digest(peer(2), text.parse().unwrap(), Digest::NONE, start());
        assert_eq!(pools.iter().count(), 1);
    }
}

#[test]
fn pools_beyond_the_limit_are_refused() {
    let mut pools = pools(&[]);
    let mut added = 0;
    for n in 0..=u8::MAX {
        let pool = Subnet::new(Addr::from(Ipv4Addr::new(10, 0, n, 0)), 24).unwrap();
        added += usize::from(pools.add(pool, start()).is_ok());
    }
    assert_eq!(added, MAX_POOLS);
    assert_eq!(pools.iter().count(), MAX_POOLS);
}

#[test]
fn without_a_pool_allocation_fails_but_a_claim_succeeds() {
    let mut pools = pools(&[]);
    let now = start();
    let container = ContainerId::new("c").unwrap();
    pools.allocate(RequestId(1), container.clone(), None, now);
    pools.prime(RequestId(2), now);
    pools.claim(RequestId(3), container.clone(), "10.0.0.1".parse().unwrap(), 8, now);
    let expected = [Err(RequestError::NoPool), Err(RequestError::NoPool), Ok(RequestOutcome::Claimed)];
    assert_eq!(answers(&mut pools), expected);
}

#[test]
fn without_pools_a_barrier_opens_immediately_and_only_once() {
    let mut pools = pools(&[]);
    pools.handle_connected(peer(2), start());
    pools.handle_connected(peer(2), start());
    let synced = Event::Synced { peer: peer(2) };
    assert_eq!(pools.poll_event(), Some(synced));
    assert_eq!(pools.poll_event(), None);
}

#[test]
fn a_message_about_an_unknown_pool_makes_the_peer_join_it() {
    let mut theirs = pools(&["172.30.0.0/24"]);
    let now = start();
    theirs.handle_connected(peer(2), now);
    let mut ours = pools(&["10.32.0.0/12"]);
    while let Some(event) = theirs.poll_event() {
        if let Event::Send { bytes, .. } = event {
            ours.handle_message(peer(2), &bytes, now).unwrap();
        }
    }
    let known: Vec<_> = ours.iter().map(|allocator| allocator.pool().to_string()).collect();
    assert_eq!(known, ["10.32.0.0/12", "172.30.0.0/24"]);
    assert!(ours.handle_message(peer(2), &[1, 2], now).is_err());
}

#[test]
fn a_saved_pool_is_ignored_if_it_contains_the_configured_one_and_dissolved_if_inside_it() {
    let now = start();
    let all = vec![saved_with_container("10.0.0.0/8", "a", now), saved_with_container("10.32.5.0/24", "b", now)];
    let mut pools = Pools::new(config(&["10.32.0.0/12"]), all, [1; 32], now).unwrap();
    let holders: Vec<_> = pools.holders().map(|(container, ..)| container.as_str()).collect();
    assert_eq!(holders, ["b"]);
    let events: Vec<_> = std::iter::from_fn(|| pools.poll_event()).collect();
    let persisted =
        events.iter().position(|event| matches!(event, Event::Persist(saved) if saved.allocations.len() == 1));
    let forgotten = events.iter().position(|event| *event == Event::Forget("10.32.5.0/24".parse().unwrap()));
    assert!(persisted.is_some() && persisted < forgotten, "{events:?}");
}

#[test]
fn conflicting_pools_beyond_the_limit_are_counted_but_not_recorded() {
    let mut pools = pools(&["10.32.0.0/24"]);
    let now = start();
    let around = "10.32.0.0/16".parse().unwrap();
    let limit = u16::try_from(MAX_CONFLICTING).unwrap();
    // The peers must be reachable, since the entries of unreachable ones are dropped first.
    pools.set_reachable((0..limit + 3).map(name).collect(), now);
    for n in 0..limit + 3 {
        pools.handle_digest(name(n), around, Digest::NONE, now);
    }
    assert_eq!((pools.conflicting.len(), pools.unrecorded_conflicts()), (MAX_CONFLICTING, 3));
    // Repeating a recorded announcement does not count as an overflow.
    pools.handle_digest(name(0), around, Digest::NONE, now);
    assert_eq!(pools.unrecorded_conflicts(), 3);
    pools.handle_digest_gone(name(0), around);
    pools.handle_digest(name(limit), around, Digest::NONE, now);
    assert_eq!(pools.unrecorded_conflicts(), 3);
}

#[test]
fn a_conflicting_pool_is_remembered_while_its_peer_is_unreachable() {
    let mut pools = pools(&["10.32.0.0/24"]);
    let now = start();
    let around = "10.32.0.0/16".parse().unwrap();
    pools.handle_digest(peer(3), around, Digest::NONE, now);
    for (reachable, conflicting) in [(vec![2], 0), (vec![2, 3], 1), (vec![2], 0), (vec![2, 3], 1)] {
        pools.set_reachable(reachable.iter().map(|n| peer(*n)).collect(), now);
        assert_eq!(pools.conflicting().count(), conflicting, "{reachable:?}");
    }
    // Another peer announces the same pool for a while.
    pools.handle_digest(peer(2), around, Digest::NONE, now);
    assert_eq!(pools.conflicting().count(), 1);
    pools.handle_digest_gone(peer(2), around);
    assert_eq!(pools.conflicting().count(), 1);
    pools.handle_digest_gone(peer(3), around);
    assert_eq!(pools.conflicting().count(), 0);
}

#[test]
fn forgetting_rings_keeps_addresses_and_requests_but_drops_unused_pools() {
    let mut pools = pools(&["10.32.0.0/12"]);
    let used = "10.50.0.0/16".parse().unwrap();
    let unused = "10.60.0.0/16".parse().unwrap();
    let container = ContainerId::new("c1").unwrap();
    for pool in [used, unused] {
        pools.add(pool, start()).unwrap();
    }
    pools.allocate(RequestId(1), container.clone(), None, start());
    pools.allocate(RequestId(2), container.clone(), Some(used), start());
    assert_eq!(answers(&mut pools).len(), 2);
    let held = pools.lookup(&container);
    // With a neighbour, this peer does not create a ring alone, so the request keeps waiting.
    pools.handle_connected(peer(2), start());
    let waiting = pools.add("10.70.0.0/16".parse().unwrap(), start()).unwrap();
    pools.allocate(RequestId(3), container.clone(), Some(waiting), start());

    pools.forget_rings(start());
    let mut saved = BTreeMap::new();
    while let Some(event) = pools.poll_event() {
        if let Event::Persist(state) = event {
            saved.insert(state.pool, (state.ring, state.allocations.len()));
        }
    }
    assert_eq!(saved[&used], (None, 1));
    assert_eq!(pools.lookup(&container), held);
    assert!(pools.iter().all(|allocator| allocator.digest() == Digest::NONE));
    assert!(pools.iter().all(|allocator| allocator.pool() != unused));
    assert_eq!(pools.allocators[&waiting].pending.len(), 1);
}
