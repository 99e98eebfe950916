//! Meshes with more peers than the connection limit: every peer is reachable, none exceeds the limit, and peers whose
//! containers exchange frames get a direct connection.

use std::collections::{BTreeMap, BTreeSet};

use weft_wire::PeerName;

use crate::peer::Settings;
use crate::world::World;

#[test]
#[ignore = "needs time"]
fn a_sparse_mesh_started_from_one_target_stays_connected_without_any_one_peer() {
    let (world, took) = mesh(21, 24, 8);
    assert!(took.as_secs() < 120, "{took:?}");
    let graph = graph(&world);
    let most = graph.values().map(BTreeSet::len).max().unwrap();
    assert!(most <= 8, "{most} connections");
    for lost in graph.keys() {
        let rest: BTreeMap<_, _> = graph.iter().filter(|(peer, _)| *peer != lost).collect();
        let reached = reached(&rest);
        assert_eq!(reached.len(), 23, "without {lost}");
    }
}

#[test]
#[ignore = "needs time"]
fn a_mesh_that_grows_thins_out_and_one_that_shrinks_is_full_again() {
    let mut world = World::new(22);
    world.net.impairments.delay_ms = 20;
    for n in 0..13 {
        world.add(limited(n, 12));
    }
    world.settle();
    assert!(graph(&world).values().all(|neighbours| neighbours.len() == 12));

    for n in 13..26 {
        world.add(limited(n, 12));
    }
    // Five rings would be enough, but four leave slots for other connections; those to targets stay. It takes
    // half a minute with most seeds, up to four with one in ten.
    let began = world.now;
    while max_degree_except_target(&world) > 2 * 4 + 1 {
        world.run_secs(1);
        let took = world.now - began;
        assert!(took.as_secs() < 300, "{} connections", max_degree_except_target(&world));
    }
    let target_degree = graph(&world)[&world.peers[0].name].len();
    assert!(target_degree <= 12, "{target_degree}");
    world.settle();

    for n in 6..26 {
        world.leave(n);
    }
    // A peer that a full peer has refused dials again only after minutes.
    let began = world.now;
    while graph(&world).values().any(|neighbours| neighbours.len() != 5) {
        world.run_secs(1);
        let took = world.now - began;
        assert!(took.as_secs() < 500, "not full after {took:?}");
    }
}

#[test]
#[ignore = "needs time"]
fn peers_whose_containers_talk_get_a_connection_until_they_fall_silent() {
    let (mut world, _) = mesh(23, 20, 8);
    let (a, b) = unconnected_pair(&world);
    let from = world.launch(a);
    let to = world.launch(b);
    world.run_secs(10);
    world.send_frame(to, None).unwrap();
    let relayed = world.model.relayed;
    world.run_secs(1);
    world.send_frame(from, Some(to)).unwrap();
    world.run_secs(5);
    assert!(world.model.relayed > relayed);
    assert!(!joined(&world, a, b), "one frame is no reason");
    for _ in 0..40 {
        world.send_frame(from, Some(to)).unwrap();
        world.run_ms(250);
    }
    assert!(joined(&world, a, b));
    let relayed = world.model.relayed;
    for _ in 0..400 {
        world.send_frame(from, Some(to)).unwrap();
        world.run_ms(250);
        assert!(joined(&world, a, b), "it stays while it is used");
    }
    assert_eq!(world.model.relayed, relayed);
    world.run_secs(180);
    assert!(!joined(&world, a, b));
    world.settle();
}

#[test]
fn peers_that_cannot_connect_to_their_ring_neighbours_are_connected_with_others() {
    let mut world = World::new(24);
    world.net.impairments.delay_ms = 20;
    for n in 0..20 {
        world.add(limited(n, 9));
    }
    // Two sites that see each other only at four hosts.
    for a in 4..12 {
        for b in 12..20 {
            world.net.cut.extend([(a, b), (b, a)]);
        }
    }
    world.settle();
    let graph = graph(&world);
    assert!(graph.values().all(|neighbours| neighbours.len() <= 9));
    for lost in &world.peers[..4] {
        let rest: BTreeMap<_, _> = graph.iter().filter(|(n, _)| **n != lost.name).collect();
        assert_eq!(reached(&rest).len(), 19, "without {}", lost.name);
    }
}

fn mesh(seed: u64, count: usize, limit: usize) -> (World, std::time::Duration) {
    let mut world = World::new(seed);
    world.net.impairments.delay_ms = 20;
    for n in 0..count {
        world.add(limited(n, limit));
    }
    let took = world.settle();
    // Surplus connections from the first minute are closed meanwhile.
    world.run_secs(120);
    (world, took)
}

fn limited(n: usize, limit: usize) -> Settings {
    let mut settings = Settings::new(n);
    settings.conn_limit = limit;
    if n > 0 { settings.to(0) } else { settings }
}

/// Returns the largest number of neighbours of any peer but peer 0, which is the target of all.
fn max_degree_except_target(world: &World) -> usize {
    let mut graph = graph(world);
    graph.remove(&world.peers[0].name);
    graph.values().map(BTreeSet::len).max().unwrap()
}

/// Returns the established neighbours of each running peer.
fn graph(world: &World) -> BTreeMap<PeerName, BTreeSet<PeerName>> {
    world
        .peers
        .iter()
        .filter(|peer| peer.up.is_some())
        .map(|peer| (peer.name, peer.up().router().neighbours().into_iter().collect()))
        .collect()
}

/// Returns the peers that are reachable from the first peer of a graph.
fn reached(graph: &BTreeMap<&PeerName, &BTreeSet<PeerName>>) -> BTreeSet<PeerName> {
    let mut open: Vec<PeerName> = graph.keys().take(1).map(|peer| **peer).collect();
    let mut reached: BTreeSet<_> = open.iter().copied().collect();
    while let Some(peer) = open.pop() {
        for next in graph[&peer].iter().filter(|next| graph.contains_key(next)) {
            if reached.insert(*next) {
                open.push(*next);
            }
        }
    }
    reached
}

/// Returns two peers that have no connection, neither of which is a target.
fn unconnected_pair(world: &World) -> (usize, usize) {
    let mut pairs = (1..world.peers.len()).map(|b| (1, b));
    pairs.find(|(a, b)| a != b && !joined(world, *a, *b)).unwrap()
}

fn joined(world: &World, a: usize, b: usize) -> bool {
    let neighbours = world.peers[a].up().router().neighbours();
    neighbours.contains(&world.peers[b].name)
}
