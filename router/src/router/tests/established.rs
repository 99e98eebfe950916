//! Tests connections that are up: keys, heartbeats, the barrier, relaying, timers and random faults.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use proptest::prelude::*;
use weft_wire::PeerUid;
use weft_wire::control::Suite;

use super::net::{Net, config};
use crate::neighbours::link::Link;
use crate::routing::topology::LinkState;
use crate::{Config, ConnectionState, Event, SendError};

#[test]
fn a_link_is_not_established_until_both_ends_are_in_sync() {
    let mut net = Net::of(2);
    net.sync = false;
    net.connect(0, "n1");
    net.run_secs(120);
    assert!(!net.established(0, 1));
    assert_eq!(net.statuses(0)[0].info(), "waiting for equal address rings and policies");
    assert_eq!(net.nodes[0].router.connected().len(), 1);
    let a = net.nodes[0].name;
    let b = net.nodes[1].name;
    net.nodes[0].router.set_synced(b, net.now);
    net.process_events(0);
    net.run_secs(1);
    assert!(!net.established(0, 1), "one end is not enough");
    assert_eq!(net.statuses(0)[0].info(), "waiting for the peer to be ready");
    net.nodes[1].router.set_synced(a, net.now);
    net.process_events(1);
    net.run_secs(1);
    assert!(net.established(0, 1));
}

#[test]
fn a_link_is_published_once_it_is_established_or_a_second_old() {
    let mut net = Net::of(2);
    net.connect(0, "n1");
    while net.statuses(0)[0].state != ConnectionState::Established {
        assert!(reported(&net).is_empty());
        net.run(Duration::from_millis(1));
    }
    assert_eq!(reported(&net), [true]);
    net.udp_blocked.insert(1);
    net.run_secs(15);
    assert_eq!(reported(&net), [false], "it was established, and is there");

    let mut net = Net::of(2);
    net.sync = false;
    net.connect(0, "n1");
    net.run(Duration::from_millis(900));
    assert_eq!(net.nodes[0].router.connected().len(), 1);
    assert!(reported(&net).is_empty());
    let before = changes(&net);
    net.run(Duration::from_millis(300));
    assert_eq!(reported(&net), [false]);
    assert_eq!(changes(&net), before + 1);
}

#[test]
fn without_udp_or_a_data_stream_a_connection_fails_on_both_ends_with_the_port_to_open() {
    let mut net = Net::of(2);
    net.udp_blocked.insert(1);
    net.connect(0, "n1");
    net.run_secs(2);
    assert_eq!(net.statuses(0)[0].info(), "waiting for a UDP heartbeat from port 6783");
    net.run_secs(29);
    for n in 0..2 {
        let info = net.failure(n).info();
        assert!(info.starts_with("no UDP heartbeat") && info.contains("is UDP port 6783 open?"), "{info}");
    }
    net.udp_blocked.clear();
    net.run_secs(10);
    assert!(net.established(0, 1));
}

#[test]
fn a_heartbeat_lost_for_a_while_takes_the_connection_out_of_the_routes() {
    let mut net = Net::of(2);
    net.connect(0, "n1");
    net.run_secs(21);
    net.udp_blocked.insert(1);
    net.run_secs(9);
    assert!(!net.established(0, 1));
    assert!(net.statuses(0)[0].info().contains("is UDP port 6783 open?"));
    assert!(net.nodes[0].router.routes().unicast.is_empty());
    net.udp_blocked.clear();
    net.run_secs(2);
    assert!(net.established(0, 1));
    assert_eq!((net.disconnects(0), net.disconnects(1)), (0, 0));
}

#[test]
fn tcp_silence_ends_a_connection_and_it_comes_back() {
    let mut net = Net::of(2);
    net.connect(0, "n1");
    net.run_secs(100);
    net.cut.insert((0, 1));
    net.run_secs(26);
    assert!(!net.established(0, 1));
    assert_eq!((net.disconnects(0), net.disconnects(1)), (1, 1));
    assert!(net.failure(1).info().starts_with("nothing was received over TCP for 20 s"));
    net.cut.clear();
    net.run_secs(15);
    assert!(net.established(0, 1));
}

#[test]
fn a_cut_is_noticed_within_seconds_when_frames_are_sent() {
    let mut net = Net::of(2);
    net.connect(0, "n1");
    net.run_secs(21);
    net.udp_blocked.insert(1);
    let conn = *net.nodes[0].router.conns.peers.values().next().unwrap();
    let cut = net.now;
    while net.established(0, 1) {
        // The real caller reports traffic every 500 ms too.
        net.run(Duration::from_millis(500));
        let usage = crate::Usage { is_unanswered: true, ..Default::default() };
        net.nodes[0].router.handle_traffic(conn, usage, net.now);
        net.process_events(0);
        assert!(net.now - cut < Duration::from_secs(4));
    }
    assert_eq!((net.disconnects(0), net.disconnects(1)), (0, 0));
}

#[test]
fn the_datagram_limit_starts_at_the_base_size_and_later_keys_keep_the_probed_one() {
    let mut net = Net::of(2);
    net.connect(0, "n1");
    net.run_secs(300);
    let mut limits = vec![];
    for event in &net.nodes[0].log {
        if let Event::InstallSend { limit, .. } | Event::Limit { limit, .. } = event {
            limits.push(*limit);
        }
    }
    assert!(limits.len() > 3, "{limits:?}");
    assert_eq!(limits[0], 548);
    assert!(limits[1..].iter().all(|limit| *limit == 1447), "{limits:?}");
    assert_eq!(net.statuses(0)[0].mtu, Some(1376));
}

#[test]
fn the_path_mtu_is_known_when_the_link_is_established() {
    let mut net = Net::of(2);
    net.connect(0, "n1");
    while !net.nodes[0].router.conns.links.values().any(Link::is_established) {
        net.run(Duration::from_millis(1));
    }
    assert_eq!(net.statuses(0)[0].mtu, Some(1376));
}

#[test]
fn the_status_shows_the_mtu_of_a_narrow_path() {
    let mut net = Net::of(2);
    net.max_datagram = 672;
    net.connect(0, "n1");
    net.run_secs(10);
    let mtu = net.statuses(0)[0].mtu.unwrap();
    assert!((601..=609).contains(&mtu), "{mtu}");
    assert_eq!(net.disconnects(0), 0);
}

#[test]
fn the_path_mtu_is_probed_again_when_a_peer_changes_its_address() {
    let mut net = Net::of(2);
    net.connect(0, "n1");
    net.run_secs(60);
    let moved: SocketAddr = "198.51.100.9:1234".parse().unwrap();
    net.nodes[1].udp_from = moved;
    net.nodes[0].log.clear();
    net.run_secs(6);
    let mut limits = vec![];
    for event in &net.nodes[0].log {
        if let Event::Limit { limit, .. } = event {
            limits.push(*limit);
        }
    }
    assert_eq!(limits, [548, 1447]);
}

#[test]
fn keys_change_every_two_minutes_without_losing_a_datagram() {
    let mut net = Net::of(2);
    net.connect(0, "n1");
    net.run_secs(1000);
    for n in 0..2 {
        let offered = net.count(n, |event| matches!(event, Event::InstallReceive { .. }));
        let taken = net.count(n, |event| matches!(event, Event::InstallSend { .. }));
        let retired = net.count(n, |event| matches!(event, Event::RetireReceive { .. }));
        assert!((8..=11).contains(&offered), "{offered}");
        assert!((8..=11).contains(&taken), "{taken}");
        assert!((offered - 2..offered).contains(&retired), "{retired} of {offered}");
    }
    assert_eq!(net.lost_keys, 0);
    assert_eq!((net.disconnects(0), net.disconnects(1)), (0, 0));
}

#[test]
fn a_worn_out_sending_key_is_replaced_by_the_peer() {
    let mut net = Net::of(2);
    net.connect(0, "n1");
    net.run_secs(30);
    let conn = *net.nodes[0].router.conns.peers.values().next().unwrap();
    let before = sending_keys(&net);
    for _ in 0..100 {
        // The data plane reports every frame beyond the key's limit, not only the first.
        net.nodes[0].router.handle_rekey_due(conn, net.now);
        net.process_events(0);
    }
    net.run_secs(1);
    assert_eq!(sending_keys(&net), before + 1);
    assert_eq!(net.count(0, |event| matches!(event, Event::InstallReceive { .. })), 2);
}

#[test]
fn frames_are_sealed_with_a_cipher_that_both_ends_support() {
    for (ciphers, suite) in [
        (&Suite::ALL[..], Suite::Aes256Gcm),
        (&[Suite::ChaCha20Poly1305], Suite::ChaCha20Poly1305),
        (&[Suite::Aegis256, Suite::Aes256Gcm], Suite::Aes256Gcm),
        (&[Suite::Aegis256], Suite::Aegis256),
    ] {
        let mut net = Net::new([with_ciphers(0, &Suite::ALL), with_ciphers(1, ciphers)]);
        net.connect(0, "n1");
        net.run_secs(1);
        for n in 0..2 {
            assert_eq!(net.statuses(n)[0].suite, Some(suite));
            let other_keys =
                net.count(n, |event| matches!(event, Event::InstallSend { key, .. } if key.suite != suite));
            assert_eq!(other_keys, 0);
        }
    }
}

#[test]
fn datagrams_follow_a_peer_whose_address_changes() {
    let mut net = Net::of(2);
    net.connect(0, "n1");
    net.run_secs(60);
    let moved: SocketAddr = "198.51.100.9:1234".parse().unwrap();
    net.nodes[1].udp_from = moved;
    net.run_secs(6);
    assert_eq!(net.count(0, |event| matches!(event, Event::Remote { addr, .. } if *addr == moved)), 1);
    net.run_secs(60);
    assert!(net.established(0, 1));
    assert_eq!(net.disconnects(0), 0);
}

#[test]
fn messages_are_relayed_to_a_peer_that_is_no_neighbour() {
    let mut net = line_of_three();
    let a = net.nodes[0].name;
    let c = net.nodes[2].name;
    assert!(!net.established(0, 2));
    net.nodes[0].router.send(c, b"hello".to_vec(), net.now).unwrap();
    net.process_events(0);
    net.run_secs(1);
    let body = b"hello".to_vec();
    assert_eq!(net.nodes[2].log.last(), Some(&Event::Message { from: a, is_direct: false, body }));
    assert_eq!(net.count(1, |event| matches!(event, Event::Message { .. })), 0);
}

#[test]
fn a_message_to_a_connected_peer_does_not_wait_for_the_barrier() {
    let mut net = Net::of(2);
    net.sync = false;
    net.connect(0, "n1");
    net.run_secs(1);
    let b = net.nodes[1].name;
    net.nodes[0].router.send(b, b"ring?".to_vec(), net.now).unwrap();
    net.nodes[0].router.send_gossip(b, b"syn".to_vec(), net.now).unwrap();
    net.process_events(0);
    net.run_secs(1);
    assert_eq!(net.count(1, |event| matches!(event, Event::Message { .. })), 1);
    assert_eq!(net.count(1, |event| matches!(event, Event::Gossip { .. })), 1);
}

#[test]
fn sending_fails_at_once_without_a_route_or_with_too_long_a_message() {
    let mut net = line_of_three();
    let b = net.nodes[1].name;
    let c = net.nodes[2].name;
    let now = net.now;
    let nobody = config(9).name;
    let router = &mut net.nodes[0].router;
    assert_eq!(router.send(nobody, vec![], now), Err(SendError::NoRoute(nobody)));
    assert_eq!(router.send(b, vec![0; 1 << 20], now), Err(SendError::TooLong(1 << 20)));
    assert_eq!(router.send_gossip(c, vec![], now), Err(SendError::NoRoute(c)), "gossip is for neighbours");
    assert_eq!(router.send(b, vec![0; (1 << 20) - 14 - 65], now), Ok(()));
    net.process_events(0);
    net.run_secs(1);
    assert_eq!(net.disconnects(0), 0);
}

#[test]
fn a_message_does_not_go_round_for_ever_when_views_differ() {
    let mut net = line_of_three();
    let b = net.nodes[1].name;
    let c = net.nodes[2].name;
    let now = net.now;
    // The middle peer learns that the far end is connected to both others, which the first peer does not confirm.
    let a = net.nodes[0].name;
    let state = LinkState::direct(true);
    net.nodes[1].router.handle_links(c, BTreeMap::from([(a, state), (b, state)]), now);
    let before = net.trace.len();
    net.cut.insert((1, 2));
    net.nodes[0].router.send(c, vec![7; 1000], now).unwrap();
    net.process_events(0);
    net.run_secs(1);
    assert!(net.trace.len() - before < 5 * 1100, "{} bytes", net.trace.len() - before);
}

#[test]
fn when_a_router_stops_its_neighbours_know_at_once() {
    let mut net = Net::of(2);
    net.connect(0, "n1");
    net.run_secs(90);
    net.nodes[1].router.shutdown(net.now);
    net.process_events(1);
    assert_eq!(net.nodes[1].router.poll_timeout(), None);
    net.nodes[1].alive = false;
    net.run(Duration::from_millis(50));
    assert_eq!(net.disconnects(0), 1);
    assert!(net.failure(0).info().starts_with("stopping (peer says"), "{}", net.failure(0).info());
    assert_eq!(net.pipes(), 0);
    let from = "192.0.2.1:5000".parse().unwrap();
    assert_eq!(net.nodes[1].router.handle_accepted(from, net.now), None);
}

#[test]
fn a_silent_inbound_connection_is_closed_after_ten_seconds() {
    let mut net = Net::of(1);
    let from = "192.0.2.1:5000".parse().unwrap();
    let conn = net.nodes[0].router.handle_accepted(from, net.now).unwrap();
    net.process_events(0);
    assert_eq!(net.statuses(0)[0].state, ConnectionState::Pending);
    net.run_secs(9);
    assert_eq!(net.count(0, |event| matches!(event, Event::Close { .. })), 0);
    net.run_secs(1);
    assert_eq!(net.nodes[0].log.last(), Some(&Event::Close { conn }));
    assert!(net.statuses(0).is_empty());
}

#[test]
fn the_same_seeds_give_the_same_bytes() {
    let trace = trace_of_three_peers();
    assert!(trace.len() > 5000, "{}", trace.len());
    assert!(trace == trace_of_three_peers(), "two runs differ");
}

#[test]
fn mixing_in_fresh_randomness_changes_the_bytes_that_a_router_sends() {
    assert!(trace_after_reseeding(1) == trace_after_reseeding(1), "something other than the fresh randomness differs");
    assert!(trace_after_reseeding(1) != trace_after_reseeding(2), "the fresh randomness makes no difference");
}

#[test]
fn an_idle_router_wakes_a_few_times_a_second_and_names_its_timers() {
    let mut net = Net::of(4);
    net.gossip_addresses();
    net.run_secs(60);
    let mut reasons = BTreeSet::new();
    let mut woken = 0;
    let end = net.now + Duration::from_mins(5);
    while let Some((at, why)) = net.nodes[0].router.poll_timeout().filter(|(at, _)| *at < end) {
        reasons.insert(why);
        woken += 1;
        net.run(at - net.now);
    }
    assert!(woken < 300 * 3, "{woken} times for {reasons:?}");
    assert!(reasons.contains("control heartbeat") && reasons.contains("rekey"), "{reasons:?}");
}

proptest! {
    // Each case simulates minutes of a network, so there are few.
    #![proptest_config(ProptestConfig::with_cases(8))]

    #[test]
    fn connections_recover_from_garbage_on_a_stream(
        at in 0_u64..3000,
        pick: usize,
        garbage in prop::collection::vec(any::<u8>(), 1..200),
    ) {
        let mut net = Net::of(3);
        net.connect(0, "n1");
        net.connect(1, "n2");
        net.run(Duration::from_millis(at));
        net.inject(pick, garbage);
        // Garbage can stall a stream. Its reader waits out one silence on TCP, and another in segments.
        net.run_secs(60);
        prop_assert!(net.established(0, 1), "{:?}", net.statuses(0));
        prop_assert!(net.established(1, 2), "{:?}", net.statuses(1));
    }

    #[test]
    fn after_random_faults_each_pair_of_peers_has_one_stable_connection(
        incidents in prop::collection::vec((incident(), 0_u64..8000), 1..25),
    ) {
        let mut net = Net::of(4);
        for (n, (incident, wait)) in incidents.into_iter().enumerate() {
            incident.apply(&mut net, n as u64);
            net.run(Duration::from_millis(wait));
        }
        net.cut.clear();
        net.udp_blocked.clear();
        net.gossip_addresses();
        net.run_secs(200);
        for (a, b) in [(0, 1), (0, 2), (0, 3), (1, 2), (1, 3), (2, 3)] {
            prop_assert!(net.established(a, b), "{a} {b}: {:?} {:?}", net.statuses(a), net.statuses(b));
        }
        // A connection whose TCP was reset goes on without a pipe.
        prop_assert!(net.pipes() <= 12);
        prop_assert!(net.nodes.iter().all(|node| node.router.conns.links.iter().count() == 3));
        let disconnects: usize = (0..4).map(|n| net.disconnects(n)).sum();
        net.run_secs(200);
        prop_assert_eq!((0..4).map(|n| net.disconnects(n)).sum::<usize>(), disconnects);
    }
}

/// A random event in a network of four peers.
#[derive(Debug, Clone)]
enum Incident {
    Connect(usize, usize),
    Cut(usize, usize),
    Heal,
    BlockUdp(usize),
    /// One end of a connection sees it break, the other does not.
    Reset(usize),
    Restart {
        node: usize,
        silently: bool,
        clock: u64,
    },
}

fn incident() -> impl Strategy<Value = Incident> {
    let node = 0_usize..4;
    prop_oneof![
        4 => (node.clone(), node.clone()).prop_map(|(a, b)| Incident::Connect(a, b)),
        1 => (node.clone(), node.clone()).prop_map(|(a, b)| Incident::Cut(a, b)),
        1 => Just(Incident::Heal),
        1 => node.clone().prop_map(Incident::BlockUdp),
        1 => node.clone().prop_map(Incident::Reset),
        1 => (node, any::<bool>(), 0_u64..3)
            .prop_map(|(node, silently, clock)| Incident::Restart { node, silently, clock }),
    ]
}

impl Incident {
    fn apply(self, net: &mut Net, n: u64) {
        match self {
            Self::Connect(a, b) => net.connect(a, &format!("n{b}")),
            Self::Cut(a, b) => {
                net.cut.insert((a.min(b), a.max(b)));
            }
            Self::Heal => {
                net.cut.clear();
                net.udp_blocked.clear();
            }
            Self::BlockUdp(node) => {
                net.udp_blocked.insert(node);
            }
            Self::Reset(node) => net.reset_one_end(node),
            Self::Restart { node, silently, clock } => {
                let number = u8::try_from(node).unwrap();
                let run = Config { uid: PeerUid(1000 + n), started: clock, ..config(number) };
                net.restart(node, run, silently);
            }
        }
    }
}

/// Returns, for each link that node 0 publishes, whether it is established.
fn reported(net: &Net) -> Vec<bool> {
    let links = net.nodes[0].router.published_links(|_| Some(6783));
    links.into_values().map(|link| link.state.established).collect()
}

/// Returns how often node 0 has reported a change of its links.
fn changes(net: &Net) -> usize {
    net.count(0, |event| matches!(event, Event::LinksChanged))
}

/// Returns the number of sending keys that node 0 has installed.
fn sending_keys(net: &Net) -> usize {
    net.count(0, |event| matches!(event, Event::InstallSend { .. }))
}

fn with_ciphers(n: u8, ciphers: &[Suite]) -> Config {
    Config { ciphers: ciphers.to_vec(), ..config(n) }
}

/// Returns all control bytes that three peers exchange in five minutes.
fn trace_of_three_peers() -> Vec<u8> {
    let mut net = Net::of(3);
    net.connect(0, "n1");
    net.connect(1, "n2");
    net.gossip_addresses();
    net.run_secs(300);
    net.trace
}

/// Returns the control bytes of two peers, after `fresh` was mixed into the randomness of the first.
fn trace_after_reseeding(fresh: u8) -> Vec<u8> {
    let mut net = Net::of(2);
    net.nodes[0].router.reseed([fresh; 32]);
    net.connect(0, "n1");
    net.run_secs(5);
    assert!(net.established(0, 1));
    net.trace
}

/// Creates three peers in a row, whose ends cannot reach each other.
fn line_of_three() -> Net {
    let mut net = Net::of(3);
    net.cut.insert((0, 2));
    net.connect(0, "n1");
    net.connect(1, "n2");
    net.run_secs(2);
    assert!(net.established(0, 1) && net.established(1, 2));
    net
}

#[test]
fn both_ends_renew_their_keys_every_two_minutes_and_stay_connected() {
    let mut net = Net::of(2);
    net.connect(0, "n1");
    net.run_secs(2);
    net.run_secs(640);
    for n in 0..2 {
        assert_eq!(net.count(n, |event| matches!(event, Event::InstallSend { .. })), 6);
        assert_eq!(net.disconnects(n), 0);
    }
}
