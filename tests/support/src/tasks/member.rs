//! Tasks: misbehaving peers. They use weft's own state machines, but send what no real router would.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng;
use weft_gossip::{Entry, Event as GossipEvent, Gossip, Kind, PasswordEntry, PeerInfo, Revision, SecretKey};
use weft_router::{Config, ConnId, Event, Identity, Psk, Router};
use weft_wire::control::{PathOptions, Suite};
use weft_wire::{Nickname, PeerName, PeerUid};

use super::{report, stop_flag};

const PORT: u16 = 6783;
/// The generation of a run that began in the past.
const VALID_GENERATION: u64 = 1 << 46;
/// The time that one attempt to connect to a router may take.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs a task of a misbehaving peer. Each names the host to connect to and a password, or `-` for none.
pub(super) fn perform(task: &[&str]) {
    match task {
        ["enters", to, password] => try_to_join(to, password),
        ["knocks", to, password, cluster, pause] => retry_joining(to, password, cluster, pause),
        ["lies", to, password, about] => forge_run(to, password, about.parse().unwrap()),
        ["spoils", to, password] => publish_extreme_entries(to, password),
        unknown => panic!("no member does this: {unknown:?}"),
    }
}

/// Connects once, and reports whether the router accepts this task as a peer.
fn try_to_join(to: &str, password: &str) {
    let mut member = Member::new(to, &psks(password, "weft"), "weft");
    report("ready");
    let started = Instant::now();
    let mut has_joined = false;
    while !has_joined && started.elapsed() < JOIN_TIMEOUT {
        if !member.step(|event| has_joined |= matches!(event, Event::Connected { .. })) {
            break;
        }
    }
    report(if has_joined { "is a peer" } else { "is none" });
}

/// Connects again and again, with `pause` milliseconds in between, until the task is stopped.
fn retry_joining(to: &str, password: &str, cluster: &str, pause: &str) {
    let psks = psks(password, cluster);
    let pause = Duration::from_millis(pause.parse().unwrap());
    let stop = stop_flag();
    report("ready");
    while !stop.load(Ordering::Relaxed) {
        let mut member = Member::new(to, &psks, cluster);
        let started = Instant::now();
        let mut is_over = false;
        while !is_over && started.elapsed() < JOIN_TIMEOUT {
            let mut is_refused = false;
            let is_open = member.step(|event| is_refused |= matches!(event, Event::Refused { .. }));
            is_over = is_refused || !is_open;
        }
        thread::sleep(pause);
    }
}

/// Publishes a run of another peer that no later run could supersede. Each of its messages is followed by one of this
/// member's own run, which adds a password: a router that has that password has received the forgery.
fn forge_run(to: &str, password: &str, victim: PeerName) {
    let receipt = password_entry(&Psk::from_bytes([1; 32].into()));
    let forged = start_gossip(victim, u64::MAX, Vec::new());
    publish(to, password, &mut [forged, start_gossip(identity().peer_name(), VALID_GENERATION, vec![receipt])]);
}

/// Publishes a policy with the latest possible timestamp, and more passwords than a router remembers. One of the
/// passwords is the word `spoilt`, so that a test can try to join with it.
fn publish_extreme_entries(to: &str, password: &str) {
    let revision = Revision { signature: None, since: u64::MAX, manifest: None, after: Vec::new() };
    let passwords = (0..40_u8).map(|number| {
        let psk = match number {
            0 => Psk::derive("spoilt", "weft").unwrap(),
            _ => Psk::from_bytes([number; 32].into()),
        };
        password_entry(&psk)
    });
    let policy = Entry::Shared(Kind::Policy, "default/p".to_owned(), revision);
    let entries = passwords.chain([policy]).collect();
    publish(to, password, &mut [start_gossip(identity().peer_name(), VALID_GENERATION, entries)]);
}

fn password_entry(psk: &Psk) -> Entry {
    let hex: String = psk.bytes().iter().map(|byte| format!("{byte:02x}")).collect();
    Entry::Password(psk.id().to_string(), PasswordEntry { key: SecretKey::parse(&hex), since: 1 })
}

/// Starts the gossip of a run of `publisher` that has these entries.
fn start_gossip(publisher: PeerName, generation: u64, mut entries: Vec<Entry>) -> Gossip {
    let info = PeerInfo {
        subject: None,
        nickname: Nickname::new("ghost"),
        uid: PeerUid(7),
        port: PORT,
        addresses: Vec::new(),
        interface_addresses: Vec::new(),
        mtu: 1376,
        version: "0.5.0".to_owned(),
        capabilities: Some(Vec::new()),
        started: 1_800_000_000,
        node: None,
        ranges: Vec::new(),
    };
    entries.push(Entry::Peer(info));

    Gossip::new(publisher, generation, entries, Instant::now()).unwrap()
}

/// Gossips for these runs over one connection, in their order, until the task is stopped.
fn publish(to: &str, password: &str, runs: &mut [Gossip]) {
    let mut member = Member::new(to, &psks(password, "weft"), "weft");
    let stop = stop_flag();
    report("ready");
    while !stop.load(Ordering::Relaxed) {
        let now = Instant::now();
        let is_open = member.step(|event| {
            for gossip in runs.iter_mut() {
                if let Event::Connected { peer, .. } = &event {
                    gossip.set_neighbours(&BTreeSet::from([*peer]), now);
                } else if let Event::Gossip { from, bytes } = &event {
                    gossip.handle_message(*from, bytes, now);
                }
            }
        });
        assert!(is_open, "the member was thrown out");
        for gossip in runs.iter_mut() {
            gossip.handle_timeout(now);
            while let Some(event) = gossip.poll_event() {
                if let GossipEvent::Send { to, bytes } = event {
                    let _ = member.router.send_gossip(to, bytes, now);
                }
            }
        }
    }
}

fn identity() -> Identity {
    Identity::generate(&mut ChaCha20Rng::from_seed([9; 32]))
}

fn psks(password: &str, cluster: &str) -> Vec<Psk> {
    if password == "-" { Vec::new() } else { vec![Psk::derive(password, cluster).unwrap()] }
}

/// A router's state machine with a single control connection, and no data path or host behind it.
struct Member {
    router: Router,
    to: SocketAddr,
    stream: Option<(ConnId, TcpStream)>,
}

impl Member {
    fn new(to: &str, psks: &[Psk], cluster: &str) -> Self {
        let identity = identity();
        let config = Config {
            name: identity.peer_name(),
            identity,
            nickname: Nickname::new("member"),
            uid: PeerUid(9),
            started: 1_800_000_000,
            psks: psks.to_vec(),
            cluster: cluster.to_owned(),
            port: PORT,
            mtu: 1376,
            version: "0.5.0".to_owned(),
            pools: vec!["10.32.0.0/12".to_owned()],
            conn_limit: 0,
            discovery: false,
            trusted: Vec::new(),
            ciphers: Suite::ALL.to_vec(),
            path_options: PathOptions::default(),
            relays: true,
        };
        let now = Instant::now();
        let mut router = Router::new(config, [9; 32], now);
        if psks.is_empty() {
            router.start_pairing(Default::default());
        }
        router.connect(&[to.parse().unwrap()], true, now);
        Self { router, to: (to, PORT).to_socket_addrs().unwrap().next().unwrap(), stream: None }
    }

    /// Handles the router's pending events and reads from the connection once. Returns `false` once the connection is
    /// closed.
    #[expect(clippy::wildcard_enum_match_arm, reason = "all other events are the caller's")]
    fn step(&mut self, mut handle_other: impl FnMut(Event)) -> bool {
        let now = Instant::now();
        self.router.handle_timeout(now);
        while let Some(event) = self.router.poll_event() {
            match event {
                // This peer answers no heartbeat, so the router also dials a data stream, which is ignored.
                Event::Dial { .. } if self.stream.is_some() => {}
                Event::Dial { conn, .. } => {
                    let Ok(stream) = TcpStream::connect_timeout(&self.to, JOIN_TIMEOUT) else {
                        return false;
                    };
                    stream.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
                    self.stream = Some((conn, stream));
                    self.router.handle_dialed(conn, self.to, now);
                }
                Event::Transmit { bytes, .. } => {
                    let (_, stream) = self.stream.as_mut().unwrap();
                    if stream.write_all(&bytes).is_err() {
                        return false;
                    }
                }
                Event::Close { .. } => return false,
                event => handle_other(event),
            }
        }

        let Some((conn, stream)) = &mut self.stream else {
            return true;
        };
        let mut bytes = [0; 4096];
        match stream.read(&mut bytes) {
            Ok(0) => return false,
            Ok(len) => self.router.handle_bytes(*conn, &bytes[..len], now),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
            Err(_) => return false,
        }
        true
    }
}
