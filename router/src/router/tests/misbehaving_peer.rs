//! Tests a router against a peer that speaks the protocol, but breaks its rules.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_wire::codec::Writer;
use weft_wire::control::{Control, Hello, Refusal, RefusalReason, Routed, SessionKey, Suite};
use weft_wire::packet::ReceiverIndex;

use super::net::{Net, config, target};
use crate::control::{Channel, Credentials, Side, Step};
use crate::{ConnId, Event, Router, SendError, TargetState};

#[test]
fn a_message_before_the_hello_is_refused() {
    for early in [Control::Heartbeat, Control::Ready(true), key(1), Control::Gossip(vec![1])] {
        let mut pair = Pair::accepted();
        pair.send_control(&early);
        assert_eq!(pair.refused(), Some(RefusalReason::Protocol), "{early:?}");
        assert!(!pair.is_connected());
    }
}

#[test]
fn a_second_hello_and_one_without_a_port_are_refused() {
    let mut pair = Pair::greeted();
    assert!(pair.is_connected());
    pair.send_control(&Control::Hello(hello()));
    assert_eq!(pair.refused(), Some(RefusalReason::Protocol));
    assert!(!pair.is_connected());

    let mut pair = Pair::accepted();
    pair.send_control(&Control::Hello(Hello { port: 0, ..hello() }));
    assert_eq!(pair.refused(), Some(RefusalReason::Protocol));
}

#[test]
fn a_dialled_router_that_reads_no_introduction_is_refused_with_the_upgrade_step() {
    let mut pair = Pair::dialled_with("n1", Vec::new());
    for _ in 0..3 {
        pair.exchange();
    }
    let [Control::Refusal(refusal)] = &pair.received[..] else { panic!("{:?}", pair.received) };
    assert_eq!(refusal.reason, RefusalReason::Version);
    assert!(refusal.text.ends_with("upgrade it to 0.5.0 first"), "{refusal}");
}

#[test]
fn a_flood_of_key_offers_renews_our_key_at_most_every_ten_seconds() {
    let mut pair = Pair::greeted();
    for n in 0..1000 {
        pair.send_control(&key(n));
    }
    let offers = pair.received.iter().filter(|received| matches!(received, Control::Key(_)));
    assert_eq!(offers.count(), 1);
    pair.now += Duration::from_secs(10);
    for n in 0..1000 {
        pair.send_control(&key(n));
    }
    let offers = pair.received.iter().filter(|received| matches!(received, Control::Key(_)));
    assert_eq!(offers.count(), 2);
}

#[test]
fn the_peers_ready_message_alone_does_not_establish_a_link() {
    let mut pair = Pair::greeted();
    pair.send_control(&key(1));
    pair.send_control(&Control::Ready(true));
    pair.send_control(&Control::Ready(true));
    assert!(pair.router.neighbours().is_empty());
    assert!(!pair.events.iter().any(|event| matches!(event, Event::Established { .. })));
}

#[test]
fn a_reply_is_transmitted_before_the_next_message_is_delivered() {
    let mut pair = Pair::greeted();
    let us = config(0).name;
    let them = config(1).name;
    let now = pair.now;
    for _ in 0..10 {
        let question = Routed { source: them, destination: us, hops: 0, body: vec![1] };
        pair.peer.send(&Control::Routed(question)).unwrap();
    }
    let bytes = pair.peer.take_output();
    pair.router.handle_bytes(pair.conn, &bytes, now);
    let mut waiting = 0;
    let mut answers = 0;
    while let Some(event) = pair.router.poll_event() {
        if let Event::Message { from, .. } = event {
            assert_eq!(waiting, 0);
            pair.router.send(from, vec![2; 1000], now).unwrap();
            waiting = 1;
            answers += 1;
        } else if let Event::Transmit { .. } = event {
            waiting = 0;
        }
    }
    assert_eq!(answers, 10);
}

#[test]
fn messages_to_a_peer_are_rate_limited_unless_urgent() {
    let mut pair = Pair::greeted();
    let them = config(1).name;
    let mut now = pair.now;
    let answer = vec![7; 30_000];
    let taken = (0..1000).filter(|_| pair.router.send(them, answer.clone(), now).is_ok());
    assert!((100..150).contains(&taken.count()));
    assert_eq!(pair.router.send(them, answer.clone(), now), Err(SendError::Busy(them)));
    assert_eq!(pair.router.send_urgent(them, answer.clone(), now), Ok(()));
    now += Duration::from_secs(1);
    assert_eq!(pair.router.send(them, answer, now), Ok(()));
}

#[test]
fn a_message_is_never_sent_back_to_the_neighbour_that_it_came_from() {
    let mut pair = Pair::greeted();
    let us = config(0).name;
    let them = config(1).name;
    let nobody = config(9).name;
    for (source, destination, hops) in [(them, nobody, 16), (us, them, 16), (nobody, them, 0), (nobody, them, 16)] {
        let body = vec![1];
        pair.send_control(&Control::Routed(Routed { source, destination, hops, body }));
    }
    assert!(!pair.received.iter().any(|received| matches!(received, Control::Routed(_))));
    assert!(pair.is_connected());
}

#[test]
fn unroutable_and_looping_messages_are_dropped() {
    let mut net = Net::of(3);
    net.connect(0, "n1");
    net.connect(2, "n1");
    net.run_secs(5);
    let [sender, relay, receiver, nobody] = [0, 1, 2, 9].map(|n| config(n).name);
    let conn = net.nodes[0].router.connection_to(relay).unwrap();
    for (case, source, destination, hops, deliveries) in [
        ("within the hop limit", sender, receiver, 1, 1),
        ("beyond the hop limit", sender, receiver, 0, 0),
        ("back at its source", relay, receiver, 16, 0),
        ("unroutable", sender, nobody, 16, 0),
    ] {
        let message = Control::Routed(Routed { source, destination, hops, body: case.into() });
        net.nodes[0].router.send_control(conn, &message, net.now);
        net.process_events(0);
        net.run_secs(1);
        let delivered = net.count(2, |event| matches!(event, Event::Message { body, .. } if body == case.as_bytes()));
        assert_eq!(delivered, deliveries, "{case}");
    }
    assert!(net.established(0, 1) && net.established(1, 2));
}

#[test]
fn a_forged_refusal_in_clear_cannot_suspend_a_target() {
    let mut pair = Pair::dialled("host1");
    let mut writer = Writer::new();
    Refusal::new(RefusalReason::OwnAddress, "forged").write(&mut writer);
    let body = writer.into_bytes();
    let len = u16::try_from(body.len() + 1).unwrap().to_be_bytes();
    let preamble = pair.peer.take_output();
    let forged = [&preamble[..], &len, &[1], &body].concat();
    pair.router.handle_bytes(pair.conn, &forged, pair.now);
    let status = &pair.router.targets()[0];
    assert_eq!(status.state, TargetState::Waiting);
    assert_eq!(status.last_error.as_ref().unwrap().to_string(), "cannot connect to ourselves (peer says: forged)");
}

#[test]
fn a_refusal_is_sent_before_the_stream_is_closed() {
    let mut pair = Pair::greeted();
    pair.events.clear();
    pair.send_control(&Control::Hello(hello()));
    assert!(pair.events.iter().any(|event| matches!(event, Event::Transmit { .. })));
    assert!(!pair.events.iter().any(|event| matches!(event, Event::Close { .. })));
    pair.now += Duration::from_secs(2);
    pair.router.handle_timeout(pair.now);
    pair.exchange();
    assert_eq!(pair.events.iter().filter(|event| matches!(event, Event::Close { .. })).count(), 1);
}

#[test]
fn datagrams_go_to_the_port_a_peer_listens_on_unless_another_one_was_dialled() {
    let received = SocketAddr::new(addr().ip(), 6783);
    for (mut pair, expected) in
        [(Pair::accepted(), received), (Pair::dialled("host1"), received), (Pair::dialled("host1:40000"), addr())]
    {
        for _ in 0..3 {
            pair.exchange();
        }
        pair.send_control(&Control::Hello(hello()));
        pair.send_control(&key(1));
        let mut installed = pair
            .events
            .iter()
            .filter_map(|event| if let Event::InstallSend { remote, .. } = event { Some(*remote) } else { None });
        assert_eq!(installed.next(), Some(expected));
    }
}

#[test]
fn session_keys_do_not_show_in_the_debug_output_of_events() {
    let mut pair = Pair::greeted();
    pair.send_control(&key(1));
    let shown = format!("{:?}", pair.events);
    assert!(shown.contains("InstallSend") && !shown.contains("9, 9, 9, 9"), "{shown}");
}

/// A router, and the other end of one of its connections, which the test controls.
struct Pair {
    router: Router,
    conn: ConnId,
    peer: Channel,
    now: Instant,
    /// The events that the router has emitted.
    events: Vec<Event>,
    /// The messages that the router has sent to the test's end.
    received: Vec<Control>,
}

impl Pair {
    fn new(side: Side, list: Vec<u8>, open: impl FnOnce(&mut Router, Instant) -> ConnId) -> Self {
        let now = crate::clock::start();
        let mut router = Router::new(config(0), [1; 32], now);
        let theirs = config(1);
        let credentials = Credentials {
            identity: theirs.identity,
            psks: theirs.psks,
            pairs: false,
            findings: Vec::new(),
            cluster: theirs.cluster,
            ciphers: list,
            joining: Default::default(),
        };
        Self {
            conn: open(&mut router, now),
            router,
            peer: Channel::new(side, Arc::new(credentials), [2; 32], 0),
            now,
            events: vec![],
            received: vec![],
        }
    }

    /// Creates a pair in which the router was dialled, and the handshake is done.
    fn accepted() -> Self {
        let mut pair =
            Self::new(Side::Initiator, usual_list(), |router, now| router.handle_accepted(addr(), now).unwrap());
        for _ in 0..3 {
            pair.exchange();
        }
        pair
    }

    /// Creates a pair in which the router was dialled, and has accepted a `Hello`.
    fn greeted() -> Self {
        let mut pair = Self::accepted();
        pair.send_control(&Control::Hello(hello()));
        assert!(matches!(pair.received.first(), Some(Control::Hello(_))));
        pair
    }

    /// Creates a pair in which the router has dialled, and no bytes have been exchanged yet.
    fn dialled(to: &str) -> Self {
        Self::dialled_with(to, usual_list())
    }

    /// Creates a pair like [`Self::dialled`], in which the peer sends this list of ciphers and capabilities.
    fn dialled_with(to: &str, list: Vec<u8>) -> Self {
        Self::new(Side::Responder, list, |router, now| {
            router.connect(&[target(to)], false, now);
            assert_eq!(router.poll_event(), Some(Event::TargetsChanged));
            let Some(Event::Dial { conn, .. }) = router.poll_event() else {
                panic!("no dial");
            };
            router.handle_dialed(conn, addr(), now);
            conn
        })
    }

    fn send_control(&mut self, message: &Control) {
        // Sending fails if the handshake was refused, which some tests expect.
        let _ = self.peer.send(message);
        self.exchange();
    }

    /// Delivers the pending bytes in both directions, once.
    fn exchange(&mut self) {
        let bytes = self.peer.take_output();
        self.router.handle_bytes(self.conn, &bytes, self.now);
        while let Some(event) = self.router.poll_event() {
            if let Event::Transmit { bytes, .. } = &event {
                self.peer.push(bytes).unwrap();
            }
            self.events.push(event);
        }
        while let Ok(Some(step)) = self.peer.step() {
            if let Step::Message(message) = step {
                self.received.push(message);
            }
        }
        self.router.check();
    }

    fn refused(&self) -> Option<RefusalReason> {
        if let Some(Control::Refusal(refusal)) = self.received.last() { Some(refusal.reason) } else { None }
    }

    fn is_connected(&self) -> bool {
        !self.router.connected().is_empty()
    }
}

fn usual_list() -> Vec<u8> {
    crate::ciphers::emit(&config(1).ciphers)
}

fn hello() -> Hello {
    config(1).hello(addr().ip())
}

fn key(n: u32) -> Control {
    Control::Key(SessionKey { receiver: ReceiverIndex(n), suite: Suite::ChaCha20Poly1305, key: [9; 32] })
}

fn addr() -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 2], 40_000))
}
