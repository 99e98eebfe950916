//! The fuzz targets: one for each parser of bytes that come from outside.
//!
//! Each target is a plain function, so that it runs under libFuzzer (`cargo xtask fuzz`) and, on the
//! corpus below and on seeded mutations of it, in every `cargo test` (`tests/fuzz/main.rs`). A target
//! fails by panicking: on its own assertions, or because what it calls does. Under libFuzzer it fails by taking too
//! many steps, too.

mod manifests;
mod trust;

use std::net::SocketAddr;
use std::time::Instant;

use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng;
use weft_dns::{Domain, NameTable, Transport, View};
use weft_gossip::{Entry, Gossip};
use weft_ipam::{Allocator, BootstrapMode, RequestId, SavedPool};
use weft_router::frames::offload::{BigPacket, Coalesced, super_frame_header};
use weft_router::frames::pieces;
use weft_router::frames::session::RecvSession;
use weft_router::{Config, Event, Identity, Router};
use weft_wire::control::{Control, Hello, Introduction, PathOptions, Preamble, Refusal, RefusalReason, Routed, Suite};
use weft_wire::data_stream::{RECORD_HEADER_LEN, RecordHeader, Ticket};
use weft_wire::message::bundle::BundleWriter;
use weft_wire::message::{
    FloodHeader, FragmentHeader, Heartbeat, LOSS_MESSAGE, Message, Probe, SegmentHeader, UnicastHeader,
};
use weft_wire::packet::{Counter, Header, OVERHEAD, ParityHeader, PieceHeader, ReceiverIndex, TAG_LEN};
use weft_wire::relayed::{Part, Relayed};
use weft_wire::{Network, Nickname, PeerName, PeerUid};

/// A fuzz target, with valid inputs to start from.
pub struct Target {
    /// The name by which `FUZZ_TARGET` selects the target.
    pub name: &'static str,
    /// Runs the target on one input.
    pub run: fn(&[u8]),
    /// Returns seed inputs that reach deep into the target.
    pub corpus: fn() -> Vec<Vec<u8>>,
}

/// All fuzz targets.
pub const ALL: &[Target] = &[
    Target { name: "packet", run: packet, corpus: packet_corpus },
    Target { name: "message", run: message, corpus: message_corpus },
    Target { name: "control", run: control, corpus: control_corpus },
    Target { name: "router", run: router, corpus: router_corpus },
    Target { name: "gossip", run: gossip, corpus: gossip_corpus },
    Target { name: "ring", run: ring, corpus: ring_corpus },
    Target { name: "query", run: query, corpus: query_corpus },
    Target { name: "manifest", run: manifests::run, corpus: manifests::corpus },
    Target { name: "token", run: trust::token, corpus: trust::token_corpus },
    Target { name: "certificate", run: trust::certificate, corpus: trust::certificate_corpus },
];

const US: PeerName = PeerName::from_bytes([2, 0, 0, 0, 0, 1]);
const THEM: PeerName = PeerName::from_bytes([2, 0, 0, 0, 0, 2]);

/// Fuzzes datagrams and the records of data streams: headers must survive a round trip, and nothing may open without
/// the key.
pub fn packet(data: &[u8]) {
    if let Ok(header) = Header::parse(data) {
        assert_eq!(header.emit(), data[..header.emit().len()]);
    }
    if let Some(header) = PieceHeader::parse(data) {
        assert!(data.starts_with(&header.emit()));
    }
    if let Some(header) = ParityHeader::parse(data) {
        assert!(data.starts_with(&header.emit()));
    }
    if let Some(first) = pieces::complete(data, data.len().div_ceil(2)) {
        let _ = pieces::join(&mut data.to_vec(), first.piece.size.into());
    }
    if let Some(header) = RecordHeader::parse_complete(data) {
        assert!(data.starts_with(&header.emit()));
        assert!(data.len() >= RECORD_HEADER_LEN + usize::from(header.len));
    }
    let mut session = RecvSession::new(Suite::Aes256Gcm, &[7; 32]);
    assert!(session.open(&mut data.to_vec()).is_err(), "opened without having been sealed");
}

fn packet_corpus() -> Vec<Vec<u8>> {
    let header = Header { receiver: ReceiverIndex(7), counter: Counter(1 << 40) };
    let piece =
        PieceHeader { receiver: ReceiverIndex(7), piece: FragmentHeader { index: 0, count: 3, size: 56, number: 9 } };
    let parity = ParityHeader { first: piece, last_len: 39 };
    vec![
        [&header.emit()[..], &[0; TAG_LEN + 40]].concat(),
        [&piece.emit()[..], &[0; 40]].concat(),
        [&parity.emit()[..], &[0; 40]].concat(),
        [&RecordHeader { size: 30, len: 40 }.emit()[..], &[0; 40]].concat(),
    ]
}

/// Fuzzes opened messages: whatever parses must be emitted as the same bytes.
pub fn message(data: &[u8]) {
    if let Ok(message) = Message::parse(data) {
        assert_eq!(emit_message(message), data);
    }
}

fn emit_message(message: Message<'_>) -> Vec<u8> {
    match message {
        Message::Unicast(header, frame) => [&header.emit()[..], frame].concat(),
        Message::Tunnelled(header, sealed) => [&header.emit_tunnelled()[..], sealed].concat(),
        Message::Flood(header, frame) => [&header.emit()[..], frame].concat(),
        Message::SuperFrame(header, size, frame) => {
            check_big_packet(frame, size);
            [&header.emit_super_frame(size)[..], frame].concat()
        }
        Message::Loss => LOSS_MESSAGE.to_vec(),
        Message::Heartbeat(heartbeat) => heartbeat.emit().to_vec(),
        Message::Fragment(header, piece) => [&header.emit()[..], piece].concat(),
        Message::Segment(header, payload) => [&header.emit()[..], payload].concat(),
        Message::Probe(probe) => {
            let mut bytes = probe.emit().to_vec();
            if !probe.reply {
                bytes.resize(usize::from(probe.size) - OVERHEAD, 0);
            }
            bytes
        }
        Message::Bundle(bundle) => emit_bundle(bundle.messages()),
    }
}

fn emit_bundle<'a>(messages: impl IntoIterator<Item = Message<'a>>) -> Vec<u8> {
    let mut writer = BundleWriter::with_capacity(0);
    for message in messages.into_iter().map(emit_message) {
        writer.push(message.len() as u16, |buffer| buffer.copy_from_slice(&message));
    }
    writer.message().unwrap_or_default().to_vec()
}

/// Asserts that a super-frame that can start a BIG TCP packet keeps its length in it, and cannot be appended to itself.
fn check_big_packet(frame: &[u8], size: u16) {
    if let (Some(mut packet), Some(again)) = (big_packet(frame, size), big_packet(frame, size)) {
        assert!(!packet.append(&again));
        let written = packet.write_with(|slices| slices[1..].concat());
        assert_eq!(written.len(), frame.len());
    }
}

fn big_packet(frame: &[u8], size: u16) -> Option<BigPacket<'_>> {
    let header = super_frame_header(frame, size)?;
    BigPacket::new(Coalesced { header, frame, frames: 1 })
}

fn message_corpus() -> Vec<Vec<u8>> {
    let unicast =
        UnicastHeader { hops: 3, unfinished: false, network: Network::DEFAULT, source: US, destination: THEM };
    let flood = FloodHeader { hops: 3, network: Network::DEFAULT, origin: US, number: 9 };
    let fragment = FragmentHeader { index: 0, count: 2, size: 60, number: 4 };
    let probe = Probe { reply: false, lane: weft_wire::lane::Lane::new(3), size: 140, number: 6 };
    vec![
        [&fragment.emit()[..], &[3; 60]].concat(),
        [&probe.emit()[..], &[0; 100]].concat(),
        Probe { reply: true, ..probe }.emit().to_vec(),
        [&unicast.emit()[..], &[1; 60]].concat(),
        [&flood.emit()[..], &[2; 60]].concat(),
        [&unicast.emit_tunnelled()[..], &[5; 60]].concat(),
        emit_bundle([
            Message::Unicast(unicast, &[1; 20]),
            Message::Flood(flood, &[]),
            Message::Tunnelled(unicast, &[5; 3]),
        ]),
        [
            &unicast.emit_super_frame(20)[..],
            &[2, 0, 0, 0, 0, 8, 2, 0, 0, 0, 0, 9, 8, 0],
            &[0x45, 0, 0, 80, 0, 0, 0x40, 0, 64, 6, 0x26, 0x5f, 10, 32, 0, 9, 10, 32, 0, 1],
            &[0, 1, 0, 80, 0, 0, 0, 0, 0, 0, 0, 1, 0x50, 0x10, 1, 0, 0, 0, 0, 0],
            &[4; 40],
        ]
        .concat(),
        Heartbeat { reply: true, trial: true, loaded: true, stamp: 5 }.emit().to_vec(),
        [&SegmentHeader { is_detached: true, is_last: false, received: 7, offset: 9 }.emit()[..], b"bytes"].concat(),
    ]
}

/// Fuzzes control messages: whatever parses must survive a round trip.
pub fn control(data: &[u8]) {
    if let Ok(message) = Control::parse(data) {
        assert_eq!(Control::parse(&message.emit()).as_ref(), Ok(&message));
    }
}

fn control_corpus() -> Vec<Vec<u8>> {
    let hello = Hello {
        name: THEM,
        nickname: Nickname::new("host2"),
        uid: PeerUid(1),
        started: 2,
        port: 6783,
        aes: true,
        trusts: false,
        mtu: 1376,
        pools: vec!["10.32.0.0/12".to_owned()],
        version: "0.5.0".to_owned(),
    };
    let refusal = Refusal { reason: RefusalReason::Limit, text: "enough".to_owned() };
    let routed = Routed { source: US, destination: THEM, hops: 16, body: vec![1, 2, 3] };
    let relayed = Relayed {
        source: US,
        destination: THEM,
        hops: 16,
        stream: 7,
        by_dialler: true,
        part: Part::Open(vec![1, 2, 3]),
    };
    [
        Control::Hello(hello),
        Control::Refusal(refusal),
        Control::Routed(routed),
        Control::Relayed(relayed),
        Control::Ready(true),
        Control::StreamTicket(Ticket(7)),
        Control::Introduction(Introduction {
            certificate: vec![1, 2, 3],
            settings: vec![("mtu".to_owned(), "1376".to_owned())],
        }),
    ]
    .map(|message| message.emit())
    .to_vec()
}

/// Fuzzes the control port with bytes from an unauthenticated peer, which must never become connected.
pub fn router(data: &[u8]) {
    let now = Instant::now();
    let identity = Identity::generate(&mut ChaCha20Rng::seed_from_u64(1));
    let config = Config {
        name: identity.peer_name(),
        identity,
        nickname: Nickname::new("host1"),
        uid: PeerUid(1),
        started: 1,
        psks: vec![],
        cluster: "weft".to_owned(),
        port: 6783,
        mtu: 1376,
        version: "0.5.0".to_owned(),
        pools: vec!["10.32.0.0/12".to_owned()],
        conn_limit: 10,
        discovery: true,
        trusted: Vec::new(),
        ciphers: Suite::ALL.to_vec(),
        path_options: PathOptions::default(),
        relays: true,
    };

    let mut router = Router::new(config, [3; 32], now);
    router.start_pairing(Default::default());
    let remote = SocketAddr::from(([198, 18, 0, 9], 40_000));
    let Some(conn) = router.handle_accepted(remote, now) else {
        panic!("the first connection was not taken");
    };
    for chunk in data.chunks(97) {
        router.handle_bytes(conn, chunk, now);
    }
    while let Some(event) = router.poll_event() {
        assert!(!matches!(event, Event::Connected { .. }), "an unauthenticated peer was connected");
    }
}

fn router_corpus() -> Vec<Vec<u8>> {
    let preamble =
        Preamble { oldest: 1, newest: 1, password: false, pairs: true, is_applicant: false, cluster: [0; 8] };
    // A preamble, then a handshake chunk of 32 bytes.
    let handshake = [preamble.emit(), vec![0, 33, 0], vec![9; 32]].concat();
    vec![handshake, Ticket(7).opening()]
}

/// Fuzzes published entries and gossip messages: entries must survive a round trip, and replies must fit in a datagram.
pub fn gossip(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let (key, value) = text.split_once('\n').unwrap_or((&text, ""));
    if let Ok(Some(entry)) = Entry::parse(key, value) {
        let (key, value) = entry.encode().expect("what was read can be written");
        assert_eq!(Entry::parse(&key, &value), Ok(Some(entry)));
    }

    thread_local! {
        static RUNNING: std::cell::RefCell<(Gossip, Instant)> = start_gossip().into();
    }
    RUNNING.with_borrow_mut(|(gossip, now)| {
        gossip.handle_message(THEM, data, *now);
        *now += weft_gossip::TICK;
        gossip.handle_timeout(*now);
        while let Some(event) = gossip.poll_event() {
            if let weft_gossip::Event::Send { to, bytes } = event {
                assert!(to == THEM && bytes.len() <= 65_507, "a reply is too long or goes to another peer");
            }
        }
    });
}

/// Starts the gossip instance that is shared by all inputs, so that state builds up as it does in a router.
fn start_gossip() -> (Gossip, Instant) {
    let now = Instant::now();
    let mut gossip = Gossip::new(US, 1, Vec::new(), now).expect("gossip starts");
    gossip.set_neighbours(&[THEM].into(), now);
    (gossip, now)
}

fn gossip_corpus() -> Vec<Vec<u8>> {
    let name = Entry::Name {
        fqdn: "web.weft.local.".to_owned(),
        container: "c1".to_owned(),
        addr: [10, 32, 0, 1].into(),
        primary: true,
    };
    let (key, value) = name.encode().expect("an entry");
    vec![
        format!("{key}\n{value}").into_bytes(),
        b"mac/0/02:00:00:00:00:01\nregistered=1 addresses=10.32.0.1,fd00::1".to_vec(),
        b"ring/10.32.0.0%2F12\ndigest=00000000000000000000000000000000".to_vec(),
        [vec![1, 0], vec![7; 16]].concat(),
        [vec![1, 2], vec![0xff; 8], vec![2, 0, 0, 0, 0, 9, 1, 3, 0]].concat(),
        // A message with one entry of one run of a peer.
        [vec![1, 4, 0, 2, 0, 0, 0, 0, 9, 1, 1, 0, 0, 1, 1, 1, 1, b'k', 1, b'v', 0]].concat(),
    ]
}

/// Fuzzes the allocator's messages and saved state: the pool must stay fully owned, and saved state must survive a
/// round trip.
pub fn ring(data: &[u8]) {
    let now = Instant::now();
    let mut allocator = Allocator::new(allocator_config(US), None, [5; 32], now).expect("an allocator");
    allocator.set_reachable([THEM].into(), now);
    allocator.prime(RequestId(1), now);
    let _ = allocator.handle_message(THEM, data, now);
    while allocator.poll_event().is_some() {}
    let owned: u128 = allocator.status().owners.iter().map(|owner| owner.addresses).sum();
    assert_eq!(owned, 256, "addresses were lost or created");
    if let Ok(saved) = SavedPool::parse(data) {
        assert_eq!(SavedPool::parse(&saved.emit()), Ok(saved));
    }
}

/// A ring message whose count of decisions is at its maximum.
const RING_WITH_MAX_DECISIONS: &[u8] = &[
    0x03, 0x04, 0x0a, 0x20, 0x00, 0x00, 0x18, 0x03, 0x00, 0x00, 0x00, 0x00, 0x01, 0x01, 0xa3, 0x72, 0xa3, 0xce, 0x7a,
    0x09, 0xc6, 0xbc, 0xf2, 0x99, 0xdd, 0x52, 0x58, 0x21, 0x6a, 0x48, 0x00, 0x00, 0x00, 0x02, 0x02, 0x00, 0x00, 0x00,
    0x00, 0x01, 0x02, 0x00, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x00, 0x00, 0x00, 0x02, 0x00, 0x00, 0x02,
    0x00, 0x00, 0x01, 0x02, 0x00, 0x00, 0x00, 0x00, 0x02, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
    0x00, 0x02, 0x0a, 0x20, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x01, 0x02, 0x00, 0x00, 0x00, 0x00,
    0x01, 0x00, 0x00, 0xfa, 0x00, 0x00, 0x00, 0x00, 0x80, 0x0a, 0x20, 0x00, 0xc0, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,
    0x00, 0x01, 0x02, 0x00, 0x00, 0x00, 0x00, 0x02, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x80, 0x00, 0x00, 0x00,
    0x00,
];

fn allocator_config(us: PeerName) -> weft_ipam::Config {
    let pool = "10.32.0.0/24".parse().expect("a subnet");
    weft_ipam::Config {
        us,
        pool,
        default_subnet: pool,
        init: BootstrapMode::Seed(vec![US, THEM]),
        targets: 1,
        shared: false,
        times: weft_ipam::LeaseTimes::DEFAULT,
        rules: weft_ipam::SafetyRules::ALL,
        uptime: std::time::Duration::ZERO,
    }
}

fn ring_corpus() -> Vec<Vec<u8>> {
    let now = Instant::now();
    let mut allocator = Allocator::new(allocator_config(THEM), None, [6; 32], now).expect("an allocator");
    allocator.set_reachable([US].into(), now);
    allocator.handle_connected(US, now);
    allocator.prime(RequestId(1), now);

    let mut corpus = vec![RING_WITH_MAX_DECISIONS.to_vec()];
    while let Some(event) = allocator.poll_event() {
        match event {
            weft_ipam::Event::Send { bytes, .. } => corpus.push(bytes),
            weft_ipam::Event::Persist(saved) => corpus.push(saved.emit()),
            weft_ipam::Event::Answer { .. }
            | weft_ipam::Event::Announce { .. }
            | weft_ipam::Event::Joined(_)
            | weft_ipam::Event::Forget(_)
            | weft_ipam::Event::Synced { .. }
            | weft_ipam::Event::Conflict { .. } => {}
        }
    }
    assert!(corpus.len() > 1, "the allocator produced no seed inputs");
    corpus
}

/// Fuzzes DNS queries: any reply must have the query's id and be marked as a response.
pub fn query(data: &[u8]) {
    let domain: Domain = "weft.local.".parse().expect("a domain");
    let mut table = NameTable::new(US);
    let name = weft_dns::Name::new("web", &domain).expect("a name");
    table.add_own(name, "c1", [10, 32, 0, 1].into()).expect("room for one");
    let view = View { table: &table, domain: &domain, ttl: 1, client: None };
    let mut rng = ChaCha20Rng::seed_from_u64(1);
    for transport in [Transport::Udp, Transport::Tcp] {
        if let weft_dns::QueryAction::Reply { bytes, .. } =
            weft_dns::answer(data, transport, &view, |_| false, &mut rng)
        {
            assert_eq!(bytes[..2], data[..2], "the answer to another question");
            assert_ne!(bytes[2] & 0x80, 0, "an answer that is a question");
        }
    }
}

fn query_corpus() -> Vec<Vec<u8>> {
    let mut a = vec![0x12, 0x34, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    a.extend(b"\x03web\x04weft\x05local\x00\x00\x01\x00\x01");
    let mut ptr = vec![0x12, 0x35, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1];
    ptr.extend(b"\x011\x010\x0232\x0210\x07in-addr\x04arpa\x00\x00\x0c\x00\x01");
    ptr.extend([0, 0, 41, 4, 0xd0, 0, 0, 0, 0, 0, 0]);
    vec![a, ptr]
}
