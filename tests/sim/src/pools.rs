//! Scenarios with several pools: created while peers run, created independently, nested in each other, and passed on by
//! peers that allocate no addresses.

use weft_ipam::{Addr, Allocator, Subnet};

use crate::peer::Settings;
use crate::world::World;

fn pool(text: &str) -> Subnet {
    text.parse().unwrap()
}

fn pools_of(world: &World, n: usize) -> Vec<String> {
    world.peers[n].up().ipam().iter().map(|allocator| allocator.pool().to_string()).collect()
}

fn address(world: &World, c: usize) -> Addr {
    world.model.address(c).unwrap_or_else(|| panic!("container {c} has no address"))
}

/// Returns the settings of a peer without pools of its own.
fn without_pools(n: usize) -> Settings {
    let mut settings = Settings::new(n);
    settings.pools.clear();
    settings
}

/// Creates a chain of peers, in which only adjacent ones can connect.
fn chain(seed: u64, peers: Vec<Settings>) -> World {
    let mut world = World::with_peers(seed, 0);
    let count = peers.len();
    for settings in peers {
        world.add(settings);
    }
    for a in 0..count {
        for b in (0..count).filter(|b| a + 1 < *b) {
            world.net.cut.extend([(a, b), (b, a)]);
        }
    }
    for n in 1..count {
        world.connect(n, n - 1);
    }
    world
}

#[test]
fn two_peers_share_a_pool_through_a_peer_without_pools() {
    let peers = vec![Settings::new(0), without_pools(1), Settings::new(2)];
    let mut world = chain(21, peers);
    let all: Vec<_> = [0, 2, 0, 2].map(|n| world.launch(n)).to_vec();
    world.settle();
    assert!(all.iter().all(|c| world.model.address(*c).is_some()));
    assert!(world.model.relayed > 0);
    let status = world.peers[1].up().ipam().iter().next().unwrap().status();
    assert!(!status.founders.contains(&world.peers[1].name));
}

#[test]
fn a_pool_created_on_one_peer_reaches_all_peers_and_survives_restarts() {
    let mut world = World::with_peers(22, 3);
    world.connect(1, 0);
    world.connect(2, 0);
    world.settle();
    let first = world.launch_in(1, pool("172.30.0.0/24"));
    world.settle();
    let second = world.launch_in(2, pool("172.30.0.0/24"));
    // A subnet inside an existing pool belongs to that pool.
    let third = world.launch_in(0, pool("172.30.0.128/25"));
    world.settle();
    for (c, subnet) in [(first, "172.30.0.0/24"), (second, "172.30.0.0/24"), (third, "172.30.0.128/25")] {
        assert!(pool(subnet).contains(address(&world, c)));
    }
    for n in 0..3 {
        world.restart(n);
        world.settle();
        assert_eq!(pools_of(&world, n), ["10.32.0.0/24", "172.30.0.0/24"]);
    }
    let late = world.add(Settings::new(3).to(0));
    world.settle();
    assert_eq!(pools_of(&world, late), ["10.32.0.0/24", "172.30.0.0/24"]);
}

#[test]
fn peers_launched_with_different_pools_connect_and_each_allocates_from_its_own() {
    let mut other = Settings::new(1).to(0);
    other.pools = vec![pool("172.30.0.0/24")];
    let mut world = World::with_peers(23, 1);
    world.add(other);
    let pair = [world.launch(0), world.launch(1)];
    world.settle();
    assert!(pool("10.32.0.0/24").contains(address(&world, pair[0])));
    assert!(pool("172.30.0.0/24").contains(address(&world, pair[1])));
}

#[test]
fn a_pool_created_on_both_sides_of_a_partition_is_merged_when_they_connect() {
    let mut conflicts = 0;
    for seed in 0..10 {
        let mut world = World::with_peers(seed, 4);
        world.connect(1, 0);
        world.connect(3, 2);
        world.run_secs(3);
        // The pool has 13 addresses for containers, so some collide.
        for n in [0, 1, 2, 3, 0, 2] {
            world.launch_in(n, pool("172.30.0.0/28"));
        }
        world.run_secs(5);
        world.connect(2, 0);
        world.settle();
        conflicts += world.model.conflicts;
    }
    assert!(conflicts > 0, "nobody ever had another's address");
}

#[test]
fn a_pool_is_merged_into_an_enclosing_pool_that_was_created_elsewhere() {
    let small = pool("172.30.0.0/28");
    let large = pool("172.30.0.0/24");
    let mut kept = 0;
    for seed in 0..10 {
        let mut world = World::with_peers(seed, 3);
        let inside = [world.launch_in(0, small), world.launch_in(0, small)];
        let around = world.launch_in(1, large);
        world.run_secs(2);
        let before = inside.map(|c| address(&world, c));
        world.connect(1, 0);
        world.connect(2, 0);
        world.settle();
        for n in 0..3 {
            assert_eq!(pools_of(&world, n), ["10.32.0.0/24", "172.30.0.0/24"]);
            let kept: Vec<_> = world.peers[n].disk.pools.keys().copied().collect();
            assert!(!kept.contains(&small), "{kept:?}");
        }
        let now = inside.map(|c| world.model.address(c));
        kept += now.iter().flatten().count();
        for (now, before) in now.into_iter().zip(before) {
            assert!(now.is_none_or(|now| now == before));
        }
        assert!(large.contains(address(&world, around)));
        world.restart(0);
        world.settle();
    }
    assert!(kept > 15, "most addresses were free in the larger pool");
}

#[test]
fn peers_launched_with_overlapping_pools_report_the_conflict_through_a_third_peer() {
    let mut other = Settings::new(2);
    other.pools = vec![pool("10.32.0.0/16")];
    let mut world = chain(25, vec![Settings::new(0), without_pools(1), other]);
    world.run_secs(20);
    for n in [0, 2] {
        assert_eq!(world.peers[n].up().ipam().conflicting().count(), 1, "n{n}");
    }
}

#[test]
fn an_address_outside_all_pools_is_claimed_once_a_pool_contains_it() {
    let mut world = World::with_peers(26, 2);
    world.connect(1, 0);
    world.settle();
    let addr: Addr = "172.30.0.5".parse().unwrap();
    let by_hand = world.claim(0, addr);
    let (_, container) = world.model.container_key(by_hand);
    let other = world.launch_in(1, pool("172.30.0.0/29"));
    world.settle();
    assert_ne!(address(&world, other), addr);
    let pools = world.peers[0].up().ipam().iter();
    let holder = pools.filter(|a| a.pool() == pool("172.30.0.0/29"));
    let held: Vec<_> = holder.flat_map(Allocator::holders).collect();
    assert_eq!(held, [(&container, addr, 24)]);
}
