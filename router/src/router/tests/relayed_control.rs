//! Tests relayed connections between two peers behind NATs, through a third peer that both can reach.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_wire::PeerName;
use weft_wire::control::Control;
use weft_wire::relayed::{Part, Relayed};

use super::super::teardown::End;
use super::net::{Net, config};
use crate::dialling::discovery::Candidate;
use crate::neighbours::link::Origin;
use crate::{ConnectionState, Event, PeerInfo, Reason, Via};

#[test]
fn peers_behind_nats_handshake_through_a_relay_and_then_send_frames_directly() {
    let mut net = behind_nats();
    net.run(Duration::from_secs(30));
    for (here, there) in [(1, 2), (2, 1)] {
        let name = net.nodes[there].name;
        let router = &net.nodes[here].router;
        let link = router.own_links()[&name];
        assert!(link.established && !link.relayed, "{:?}", router.connections());
        assert_eq!(router.routes().unicast[&name], name);
        // Control messages and gossip take the punched path too.
        assert_eq!(router.routes().control[&name], name);
        assert!(router.connected().contains(&name));
        let statuses = router.connections();
        let status =
            statuses.iter().find(|status| status.peer.as_ref().is_some_and(|(peer, _)| *peer == name)).unwrap();
        assert_eq!(status.datagrams, Some(net.nodes[there].udp_from));
    }
    // The relaying peer has its own connections with both.
    let third = net.nodes[0].name;
    assert!(net.nodes[0].router.routes().unicast.contains_key(&net.nodes[1].name));
    assert!(!net.nodes[1].router.own_links()[&third].relayed);
}

#[test]
fn failed_hole_punching_is_not_announced_and_is_retried_later() {
    let mut net = behind_nats();
    // This simulates two NATs that give each destination a port of its own.
    net.dropped_directions.extend([(1, 2), (2, 1)]);
    net.run(Duration::from_mins(5));
    for (here, there) in [(1, 2), (2, 1)] {
        let name = net.nodes[there].name;
        let node = &net.nodes[here];
        assert!(!node.router.own_links().contains_key(&name));
        assert_eq!(node.router.routes().unicast[&name], net.nodes[0].name);
        let announcements = net.count(
            here,
            |event| matches!(event, Event::Connected { peer, .. } | Event::Disconnected { peer, .. } if *peer == name),
        );
        assert_eq!(announcements, 0);
        let tries = net.count(here, |event| matches!(event, Event::Uninstall { .. }));
        assert!((3..40).contains(&tries), "{tries}");
        let statuses = node.router.connections();
        let Some(failed) = statuses.iter().find(|status| status.info().contains("a port of its own")) else {
            panic!("{statuses:?}");
        };
        assert_ne!(failed.state, ConnectionState::Established);

        // An attempt sends few and short datagrams, so that a forged address cannot cause a flood to a third party.
        let mut attempts = BTreeSet::new();
        for event in &node.log {
            if let Event::InstallSend { conn, peer, .. } = event
                && *peer == name
            {
                attempts.insert(*conn);
            }
        }
        let mut heartbeats = BTreeMap::new();
        for event in &node.log {
            if let Event::SendProbe { conn, .. } = event {
                assert!(!attempts.contains(conn));
            } else if let Event::SendHeartbeat { conn, via: Via::Udp(to), .. } = event
                && attempts.contains(conn)
            {
                *heartbeats.entry((*conn, *to)).or_insert(0) += 1;
            }
        }
        assert!(heartbeats.values().all(|count| *count <= 25), "{heartbeats:?}");
    }
}

#[test]
fn a_punched_link_outlives_its_relay_and_is_punched_again_after_its_path_fails() {
    let mut net = behind_nats();
    net.run(Duration::from_secs(30));
    let name = net.nodes[2].name;
    net.cut.insert((0, 1));
    net.run(Duration::from_mins(10));
    assert!(net.established(1, 2));
    net.cut.insert((1, 2));
    net.run(Duration::from_secs(60));
    assert!(!net.nodes[1].router.own_links().contains_key(&name));
    net.cut.clear();
    net.run(Duration::from_secs(150));
    assert!(net.established(1, 2));
}

#[test]
fn a_direct_connection_replaces_a_hole_punching_attempt() {
    let mut net = behind_nats();
    net.dropped_directions.extend([(1, 2), (2, 1)]);
    while !net.statuses(1).iter().any(|status| status.relayed && status.peer.is_some()) {
        net.run(Duration::from_millis(100));
    }
    net.natted.clear();
    net.dropped_directions.clear();
    net.run(Duration::from_secs(180));
    for (here, there) in [(1, 2), (2, 1)] {
        assert!(net.established(here, there) && !is_punched(&net, here, there));
    }
}

#[test]
fn a_punched_link_that_replaced_another_is_still_upgraded_to_a_direct_one() {
    let mut net = behind_nats();
    net.run(Duration::from_secs(30));
    let acceptor = net.nodes[1].name;
    let dialler = net.nodes[2].name;
    let first = net.nodes[2].router.conns.peers[&acceptor];
    let again = Candidate { peer: acceptor, address: net.nodes[1].udp_from, relayed: true };
    let now = net.now;
    let router = &mut net.nodes[2].router;
    let conn = router.conns.next();
    router.dial_relayed(conn, again, now);
    // The first connection ends while the new one contests it.
    net.dropped_directions.extend([(1, 2), (2, 1)]);
    net.run(Duration::from_millis(500));
    net.dropped_directions.clear();
    let now = net.now;
    let router = &mut net.nodes[2].router;
    router.end(first, End::Closed(Reason::RelayClosed), now);
    router.finish(now);
    net.process_events(2);
    net.run(Duration::from_secs(5));
    let disconnects = net.count(1, |event| matches!(event, Event::Disconnected { peer, .. } if *peer == dialler));
    assert_eq!(disconnects, 0);
    assert!(is_punched(&net, 1, 2));
    // Only node 2 leaves its NAT, so a direct connection depends on node 1 still dialling it.
    net.natted.remove(&2);
    net.run(Duration::from_secs(180));
    for (here, there) in [(1, 2), (2, 1)] {
        assert!(net.established(here, there) && !is_punched(&net, here, there));
    }
}

#[test]
fn a_peer_with_a_custom_name_gets_no_relayed_connection() {
    let configs = (0..3).map(|n| match n {
        2 => crate::Config { name: PeerName::from_bytes([2, 0, 0, 0, 0, 0x77]), ..config(n) },
        n => config(n),
    });
    let mut net = put_behind_nats(Net::new(configs));
    net.run_secs(120);
    for (here, there) in [(1, 2), (2, 1)] {
        let name = net.nodes[there].name;
        assert!(!net.nodes[here].router.own_links().contains_key(&name));
    }
    let statuses = net.statuses(1);
    assert!(statuses.iter().any(|status| status.info().contains("--name")), "{statuses:?}");
}

#[test]
fn a_flood_of_relayed_handshakes_is_rate_limited() {
    let mut net = Net::of(2);
    net.connect(1, "n0");
    net.run_secs(5);
    let source = PeerName::from_bytes([2, 0, 0, 0, 0, 9]);
    let destination = net.nodes[0].name;
    let info = PeerInfo { addresses: vec![([192, 0, 2, 9], 6783).into()], ..PeerInfo::default() };
    let now = net.now;
    net.nodes[0].router.handle_peer_info(source, info, now);
    let router = &mut net.nodes[1].router;
    let conn = router.conns.peers[&destination];
    for stream in 0..3000 {
        let relayed = Relayed { source, destination, hops: 16, stream, by_dialler: true, part: Part::Open(Vec::new()) };
        router.send_control(conn, &Control::Relayed(relayed), now);
    }
    net.process_events(1);
    net.run_secs(1);
    let router = &net.nodes[0].router;
    assert!(router.relayed_dropped() > 0);
    let held = router.conns.links.values().filter(|link| matches!(link.origin, Origin::Relayed { .. }));
    assert_eq!(held.count(), 8);
    net.run_secs(20);
    assert_eq!(net.nodes[0].router.conns.links.values().count(), 1);
    assert!(net.established(0, 1));
}

fn is_punched(net: &Net, here: usize, there: usize) -> bool {
    let conns = &net.nodes[here].router.conns;
    conns.links.get(&conns.peers[&net.nodes[there].name]).unwrap().is_punched()
}

/// Creates three nodes, of which 1 and 2 are behind NATs and connected to node 0.
fn behind_nats() -> Net {
    put_behind_nats(Net::of(3))
}

fn put_behind_nats(mut net: Net) -> Net {
    net.natted.extend([1, 2]);
    for n in [1, 2] {
        net.connect(n, "n0");
        net.nodes[n].udp_from.set_port(50_000 + u16::try_from(n).unwrap());
    }
    net.run(Duration::from_secs(5));
    for (here, there) in [(1, 2), (2, 1)] {
        let other = &net.nodes[there];
        let name = other.name;
        let info = PeerInfo { addresses: vec![other.addr], datagrams: vec![other.udp_from], ..PeerInfo::default() };
        let now = net.now;
        net.nodes[here].router.handle_peer_info(name, info, now);
        net.process_events(here);
    }
    net
}
