//! A peer's gossip entries expire when it is gone and return with it: promptly, not during a restart, and never from
//! another peer's outdated copy.

use std::time::Duration;

use weft_ipam::Addr;

use crate::peer::Settings;
use crate::world::World;

#[test]
fn names_stay_resolvable_during_a_restart_of_a_few_seconds() {
    for (seed, loses_power) in [(41, false), (42, true)] {
        let mut world = full_mesh(seed, 4);
        world.kill(1, loses_power);
        for _ in 0..100 {
            world.run_ms(50);
            assert_eq!(names_of(&world, 0, 1), 1, "while it is away");
        }
        world.start(1);
        for _ in 0..400 {
            world.run_ms(50);
            assert_eq!(names_of(&world, 0, 1), 1, "when it is back");
        }
        world.settle();
    }
}

#[test]
fn the_names_of_an_unreachable_peer_expire_everywhere_and_outdated_copies_do_not_restore_them() {
    let mut world = full_mesh(43, 5);
    // Peer 4 is cut off, and keeps its outdated entries of the dead peer.
    for n in [0, 1, 2, 3] {
        world.net.cut.extend([(n, 4), (4, n)]);
    }
    world.run_secs(1);
    world.kill(1, true);
    let mut took = Duration::ZERO;
    while names_of(&world, 0, 1) + names_of(&world, 2, 1) + names_of(&world, 3, 1) > 0 {
        world.run_ms(250);
        took += Duration::from_millis(250);
        assert!(took.as_secs() < 45, "still known after {took:?}");
    }
    assert!(took.as_secs() >= 14, "gone after {took:?}, a restart takes longer");
    world.net.heal();
    for _ in 0..240 {
        world.run_ms(250);
        for n in [0, 2, 3] {
            assert_eq!(names_of(&world, n, 1), 0, "n{n} was sent outdated entries");
        }
    }
    assert_eq!(names_of(&world, 4, 1), 0);
    world.start(1);
    world.settle();
    assert_eq!(names_of(&world, 4, 1), 1);
}

#[test]
fn a_stop_keeps_the_names_for_as_long_as_a_crash() {
    let mut world = full_mesh(44, 5);
    world.stop(1);
    world.run_secs(14);
    assert_eq!(names_of(&world, 0, 1), 1);
    world.run_secs(4);
    assert_eq!(names_of(&world, 0, 1), 0);
}

#[test]
fn a_reset_withdraws_a_peers_names_at_once() {
    let mut world = full_mesh(44, 5);
    world.leave(1);
    world.run_ms(500);
    for n in [0, 2, 3, 4] {
        assert_eq!(names_of(&world, n, 1), 0, "n{n}");
    }
}

#[test]
fn containers_and_routers_that_restart_are_known_everywhere_within_two_seconds() {
    let mut world = chain(45, 5);
    let c = world.launch(4);
    world.run_secs(5);
    let (_, container) = world.model.container_key(c);
    assert_eq!(names_of(&world, 0, 4), 2);
    world.remove(c);
    world.run_secs(2);
    assert_eq!(names_of(&world, 0, 4), 1);
    let again = world.launch(4);
    world.run_secs(2);
    assert_ne!(world.model.container_key(again).1, container);
    assert_eq!(names_of(&world, 0, 4), 2);

    let mut world = full_mesh(46, 5);
    let c = world.launch(1);
    world.run_secs(5);
    let (_, container) = world.model.container_key(c);
    world.kill(1, false);
    world.run_secs(1);
    // The others must learn within two seconds which names the peer has after its restart.
    world.peers[1].disk.names.retain(|record| record.container != container.as_str());
    world.model.held_addresses.remove(&(1, container));
    world.start(1);
    world.run_secs(2);
    for n in [0, 2, 3, 4] {
        assert_eq!(names_of(&world, n, 1), 1, "n{n}");
        let router = world.peers[n].up().router();
        assert!(router.neighbours().contains(&world.peers[1].name), "n{n}");
    }
}

#[test]
fn the_first_addresses_after_the_bootstrap_arrive_before_docker_times_out() {
    let sizes = [(47, 3), (48, 5), (49, 12)];
    let cases = sizes.map(|size| [(size, false), (size, true)]);
    for ((seed, count), claims) in cases.into_iter().flatten() {
        let mut world = World::with_peers(seed, count);
        for n in 1..count {
            world.connect(n, 0);
        }
        world.run_secs(10);
        for n in 0..count {
            if !claims {
                world.launch(n);
                continue;
            }
            // The claimed address may belong to any peer.
            let host = 1 + (n as u128 * 97 + 60) % 250;
            let first = world.peers[n].settings.pools[0].first();
            world.claim(n, Addr::from_bits(first.to_bits() + host));
        }
        let began = world.now;
        while !world.model.awaiting_address.is_empty() {
            world.run_ms(10);
            let took = world.now - began;
            assert!(took < Duration::from_millis(1500), "{:?}", world.model.awaiting_address);
        }
        assert_eq!(world.model.errors, []);
        world.settle();
    }
}

/// Creates a settled full mesh with one named container on each peer.
fn full_mesh(seed: u64, count: usize) -> World {
    let mut world = World::with_peers(seed, count);
    for n in 1..count {
        world.connect(n, 0);
    }
    for n in 0..count {
        world.launch(n);
    }
    world.settle();
    world
}

/// Creates a settled chain of peers with one named container on each.
fn chain(seed: u64, count: usize) -> World {
    let mut world = World::new(seed);
    world.net.impairments.delay_ms = 20;
    for n in 0..count {
        let mut settings = Settings::new(n);
        settings.discovery = false;
        world.add(if n == 0 { settings } else { settings.to(n - 1) });
    }
    for n in 0..count {
        world.launch(n);
    }
    world.settle();
    world
}

/// Returns the number of names of the peer `origin` that the peer `n` knows.
fn names_of(world: &World, n: usize, origin: usize) -> usize {
    let origin = world.peers[origin].name;
    let records = world.peers[n].up().names.records();
    records.filter(|record| record.origin == origin).count()
}
