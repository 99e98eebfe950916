//! A small network of routers: TCP as pairs of pipes, UDP as datagrams that arrive or not, one clock.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng;
use weft_wire::control::{PathOptions, SessionKey, Suite};
use weft_wire::lane::Lanes;
use weft_wire::message::{Heartbeat, Probe, SegmentHeader};
use weft_wire::packet::ReceiverIndex;
use weft_wire::{Nickname, PeerName, PeerUid};

use crate::{
    Config, ConnId, ConnectionState, ConnectionStatus, Datapath, Event, FastDatapathEvent, Identity, Psk, Reason,
    Router, Target, Via,
};

pub(super) const LATENCY: Duration = Duration::from_millis(10);

/// A simulated network of routers. Nodes are named `n0`, `n1`… and have the addresses 10.0.0.1, 10.0.0.2…
pub(super) struct Net {
    pub(super) now: Instant,
    start: Instant,
    pub(super) nodes: Vec<Node>,
    /// The other end of each TCP connection.
    pipes: BTreeMap<(usize, ConnId), (usize, ConnId)>,
    queue: BTreeMap<(Instant, u64), (usize, Delivery)>,
    sent: u64,
    /// Pairs of nodes, smaller first, between which nothing passes, not even the end of a stream.
    pub(super) cut: BTreeSet<(usize, usize)>,
    /// Nodes that no datagram reaches.
    pub(super) udp_blocked: BTreeSet<usize>,
    /// Nodes behind a NAT: they cannot be dialled, and receive datagrams only from nodes that they have sent some to.
    pub(super) natted: BTreeSet<usize>,
    /// The directions, as sender and receiver, in which datagrams are dropped.
    pub(super) dropped_directions: BTreeSet<(usize, usize)>,
    /// The directions, as sender and receiver, in which datagrams have been sent.
    pub(super) holes: BTreeSet<(usize, usize)>,
    /// The longest datagram that gets through.
    pub(super) max_datagram: u16,
    /// The lanes on which nothing gets through.
    pub(super) lanes_blocked: Lanes,
    /// Nodes whose VXLAN port is blocked.
    pub(super) vxlan_blocked: BTreeSet<usize>,
    /// True if the barrier opens as soon as two peers are connected.
    pub(super) sync: bool,
    /// Bytes on all streams, in order.
    pub(super) trace: Vec<u8>,
    /// The number of datagrams for which the receiver had no matching key.
    pub(super) lost_keys: usize,
}

pub(super) struct Node {
    pub(super) router: Router,
    pub(super) name: PeerName,
    pub(super) addr: SocketAddr,
    /// The source address of the node's datagrams, as other nodes see it.
    pub(super) udp_from: SocketAddr,
    pub(super) log: Vec<Event>,
    sending: BTreeMap<ConnId, (SessionKey, SocketAddr)>,
    receiving: BTreeMap<ReceiverIndex, (ConnId, SessionKey)>,
    /// The peers whose kernels may send to this node's, with their addresses.
    pub(super) admitted: BTreeMap<PeerName, Ipv4Addr>,
    /// The datapath to each peer, as last reported.
    pub(super) datapaths: BTreeMap<PeerName, Datapath>,
    /// The open lanes of the connection that reported them last.
    pub(super) lanes: Lanes,
    pub(super) alive: bool,
}

enum Delivery {
    Dialed(ConnId, SocketAddr),
    DialFailed(ConnId, Reason),
    Bytes(ConnId, Vec<u8>),
    Closed(ConnId),
    Datagram(SessionKey, SocketAddr, Datagram),
    VxlanProbe(Vec<u8>),
    Synced(PeerName),
    Links(PeerName, BTreeMap<PeerName, crate::routing::topology::LinkState>),
}

/// The content of a simulated datagram.
#[derive(Debug, Clone)]
pub(super) enum Datagram {
    Heartbeat(Heartbeat),
    Probe(Probe),
    Segment(SegmentHeader, Vec<u8>),
}

/// Returns the default configuration of node `n`; tests override the fields that they are about.
pub(super) fn config(n: u8) -> Config {
    let identity = Identity::generate(&mut ChaCha20Rng::seed_from_u64(n.into()));
    Config {
        name: identity.peer_name(),
        identity,
        nickname: Nickname::new(&format!("n{n}")),
        uid: PeerUid(u64::from(n) + 100),
        started: 1_800_000_000,
        psks: vec![Psk::from_bytes([1; 32].into())],
        cluster: "weft".to_owned(),
        port: 6783,
        mtu: 1376,
        version: "0.5.0".to_owned(),
        pools: vec!["10.32.0.0/12".to_owned()],
        conn_limit: 0,
        discovery: true,
        trusted: vec![],
        ciphers: vec![Suite::ChaCha20Poly1305],
        path_options: PathOptions::default(),
        relays: true,
    }
}

pub(super) fn psk(password: &str) -> Option<Psk> {
    Some(Psk::derive(password, "weft").unwrap())
}

pub(super) fn target(text: &str) -> Target {
    text.parse().unwrap()
}

impl Net {
    pub(super) fn new(configs: impl IntoIterator<Item = Config>) -> Self {
        let now = crate::clock::start();
        let mut net = Self {
            now,
            start: now,
            nodes: vec![],
            pipes: BTreeMap::new(),
            queue: BTreeMap::new(),
            sent: 0,
            cut: BTreeSet::new(),
            udp_blocked: BTreeSet::new(),
            natted: BTreeSet::new(),
            dropped_directions: BTreeSet::new(),
            holes: BTreeSet::new(),
            max_datagram: 1472,
            lanes_blocked: Lanes::NONE,
            vxlan_blocked: BTreeSet::new(),
            sync: true,
            trace: vec![],
            lost_keys: 0,
        };
        for config in configs {
            net.add(config);
        }
        net
    }

    /// Creates a network of `count` nodes with the default configuration.
    pub(super) fn of(count: u8) -> Self {
        Self::new((0..count).map(config))
    }

    pub(super) fn add(&mut self, config: Config) -> usize {
        let n = u8::try_from(self.nodes.len()).unwrap();
        let addr = SocketAddr::from(([10, 0, 0, n + 1], config.port));
        self.nodes.push(Node {
            name: config.name,
            router: Router::new(config, [n; 32], self.now),
            addr,
            udp_from: addr,
            log: vec![],
            sending: BTreeMap::new(),
            receiving: BTreeMap::new(),
            admitted: BTreeMap::new(),
            datapaths: BTreeMap::new(),
            lanes: Lanes::NONE,
            alive: true,
        });
        n.into()
    }

    /// Kills a node and starts another run of it. With `silently`, its peers do not see their TCP connections close.
    pub(super) fn restart(&mut self, n: usize, config: Config, silently: bool) {
        let pipes: Vec<_> = self.pipes.keys().filter(|(node, _)| *node == n).copied().collect();
        for end in pipes {
            let Some(other) = self.pipes.remove(&end) else {
                continue;
            };
            if !self.pipes.contains_key(&other) {
                continue;
            }
            if silently {
                self.pipes.insert(other, (n, ConnId(u64::MAX)));
            } else {
                self.pipes.remove(&other);
                self.deliver(other.0, Delivery::Closed(other.1));
            }
        }
        self.queue.retain(|_, (node, _)| *node != n);
        let now = self.now;
        let node = &mut self.nodes[n];
        node.router = Router::new(config, [n as u8 + 100; 32], now);
        node.sending.clear();
        node.receiving.clear();
        node.datapaths.clear();
        node.log.clear();
    }

    pub(super) fn connect(&mut self, from: usize, to: &str) {
        self.nodes[from].router.connect(&[target(to)], false, self.now);
        self.process_events(from);
    }

    /// Runs the network for this duration of virtual time.
    pub(super) fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        let mut at = self.now;
        let mut times = 0;
        while let Some(next) = self.next_time().filter(|next| *next <= end) {
            times = if next == at { times + 1 } else { 0 };
            assert!(times < 20_000, "busy at {:?}: {:?}", next - self.start, self.reasons());
            at = next;
            self.now = self.now.max(next);
            self.step();
        }
        self.now = end;
    }

    pub(super) fn run_secs(&mut self, secs: u64) {
        self.run(Duration::from_secs(secs));
    }

    pub(super) fn established(&self, a: usize, b: usize) -> bool {
        let at_a = self.nodes[a].router.neighbours().contains(&self.nodes[b].name);
        let at_b = self.nodes[b].router.neighbours().contains(&self.nodes[a].name);
        assert_eq!(at_a, at_b, "one end says so and the other does not");
        at_a
    }

    pub(super) fn statuses(&self, n: usize) -> Vec<ConnectionStatus> {
        self.nodes[n].router.connections()
    }

    /// Returns the only failed connection that a node shows, which may be being retried.
    pub(super) fn failure(&self, n: usize) -> ConnectionStatus {
        let mut all = self.statuses(n);
        let failed = [ConnectionState::Failed, ConnectionState::Retrying];
        all.retain(|status| failed.contains(&status.state));
        assert_eq!(all.len(), 1, "{:?}", self.statuses(n));
        all.remove(0)
    }

    pub(super) fn count(&self, n: usize, predicate: impl Fn(&Event) -> bool) -> usize {
        self.nodes[n].log.iter().filter(|event| predicate(event)).count()
    }

    pub(super) fn disconnects(&self, n: usize) -> usize {
        self.count(n, |event| matches!(event, Event::Disconnected { .. }))
    }

    pub(super) fn dials(&self, n: usize) -> usize {
        self.count(n, |event| matches!(event, Event::Dial { .. }))
    }

    /// Returns the number of open TCP endpoints: two for each connection.
    pub(super) fn pipes(&self) -> usize {
        self.pipes.len()
    }

    /// Delivers extra bytes to the TCP endpoint that `pick` selects.
    pub(super) fn inject(&mut self, pick: usize, bytes: Vec<u8>) {
        if let Some((node, conn)) = self.pipes.keys().nth(pick % self.pipes.len().max(1)).copied() {
            self.deliver(node, Delivery::Bytes(conn, bytes));
        }
    }

    /// Gives every node the addresses of all nodes, as gossip would.
    pub(super) fn gossip_addresses(&mut self) {
        let all: Vec<_> = self.nodes.iter().map(|node| (node.name, node.addr)).collect();
        for n in 0..self.nodes.len() {
            for (name, addr) in &all {
                let info = crate::PeerInfo { addresses: vec![*addr], ..crate::PeerInfo::default() };
                self.nodes[n].router.handle_peer_info(*name, info, self.now);
            }
            self.process_events(n);
        }
    }

    /// Resets one TCP connection of this node, without the other end noticing.
    pub(super) fn reset_one_end(&mut self, n: usize) {
        let end = self.pipes.keys().find(|(node, _)| *node == n).copied();
        if let Some((node, conn)) = end {
            self.pipes.remove(&(node, conn));
            self.deliver(node, Delivery::Closed(conn));
        }
    }

    fn reasons(&self) -> Vec<Option<(Instant, &'static str)>> {
        self.nodes.iter().map(|node| node.router.poll_timeout()).collect()
    }

    fn next_time(&self) -> Option<Instant> {
        let queued = self.queue.keys().next().map(|(at, _)| *at);
        let alive = self.nodes.iter().filter(|node| node.alive);
        alive.filter_map(|node| node.router.poll_timeout()).map(|(at, _)| at).chain(queued).min()
    }

    fn step(&mut self) {
        for n in 0..self.nodes.len() {
            let due = self.nodes[n].router.poll_timeout();
            if self.nodes[n].alive && due.is_some_and(|(at, _)| at <= self.now) {
                self.nodes[n].router.handle_timeout(self.now);
                self.process_events(n);
            }
        }
        while let Some(entry) = self.queue.first_entry().filter(|entry| entry.key().0 <= self.now) {
            let (n, delivery) = entry.remove();
            if self.nodes[n].alive {
                self.handle_delivery(n, delivery);
                self.process_events(n);
            }
        }
    }

    fn handle_delivery(&mut self, n: usize, delivery: Delivery) {
        let now = self.now;
        let Node { router, receiving, .. } = &mut self.nodes[n];
        match delivery {
            Delivery::Dialed(conn, remote) => router.handle_dialed(conn, remote, now),
            Delivery::DialFailed(conn, why) => router.handle_dial_failed(conn, why, now),
            Delivery::Bytes(conn, bytes) => router.handle_bytes(conn, &bytes, now),
            Delivery::Closed(conn) => router.handle_closed(conn, "closed by the other side".to_owned(), now),
            Delivery::Datagram(key, from, datagram) => match receiving.get(&key.receiver) {
                Some((conn, held)) if *held == key => {
                    let conn = *conn;
                    self.answer(n, conn, &datagram, from);
                    self.handle_datagram(n, conn, from, datagram);
                }
                _ => self.lost_keys += 1,
            },
            Delivery::VxlanProbe(frame) => router.handle_vxlan_probe(&frame, now),
            Delivery::Synced(peer) => router.set_synced(peer, now),
            Delivery::Links(peer, links) => router.handle_links(peer, links, now),
        }
    }

    /// Answers a heartbeat or a probe as the data plane does, if the node has a sending key.
    fn answer(&mut self, n: usize, conn: ConnId, datagram: &Datagram, to: SocketAddr) {
        let answer = match datagram {
            Datagram::Heartbeat(heartbeat) => heartbeat.answer().map(Datagram::Heartbeat),
            Datagram::Probe(probe) => probe.answer().map(Datagram::Probe),
            Datagram::Segment(..) => None,
        };
        if let (Some(answer), Some((key, _))) = (answer, self.nodes[n].sending.get(&conn)) {
            self.send_datagram(n, key.clone(), to, answer);
        }
    }

    pub(super) fn handle_datagram(&mut self, n: usize, conn: ConnId, from: SocketAddr, datagram: Datagram) {
        let router = &mut self.nodes[n].router;
        let now = self.now;
        match datagram {
            Datagram::Heartbeat(heartbeat) => router.handle_heartbeat(conn, from, heartbeat, now),
            Datagram::Probe(probe) if probe.reply => router.handle_probed(conn, probe, now),
            Datagram::Probe(_) => {}
            Datagram::Segment(header, payload) => router.handle_segment(conn, header, &payload, now),
        }
    }

    /// Carries out all pending events of a node, and checks its invariants.
    pub(super) fn process_events(&mut self, n: usize) {
        while let Some(event) = self.nodes[n].router.poll_event() {
            self.nodes[n].log.push(event.clone());
            self.carry_out(n, event);
        }
        self.nodes[n].router.check();
    }

    fn carry_out(&mut self, n: usize, event: Event) {
        match event {
            Event::Dial { conn, target, .. } => self.dial(n, conn, &target),
            Event::Transmit { conn, bytes } => {
                self.trace.extend(&bytes);
                if let Some((to, conn)) = self.pipes.get(&(n, conn)).copied().filter(|(to, _)| !self.is_cut(n, *to)) {
                    self.deliver(to, Delivery::Bytes(conn, bytes));
                }
            }
            Event::Close { conn } => {
                let Some((to, other_conn)) = self.pipes.remove(&(n, conn)) else {
                    return;
                };
                if !self.is_cut(n, to) && self.pipes.remove(&(to, other_conn)).is_some() {
                    self.deliver(to, Delivery::Closed(other_conn));
                }
            }
            Event::InstallSend { conn, key, remote, .. } => {
                self.nodes[n].sending.insert(conn, (key, remote));
            }
            Event::InstallReceive { conn, key, .. } => {
                let before = self.nodes[n].receiving.insert(key.receiver, (conn, key));
                assert!(before.is_none(), "a number is used twice");
            }
            Event::PathChanged { .. } => {}
            Event::RetireReceive { receiver } => {
                assert!(self.nodes[n].receiving.remove(&receiver).is_some());
            }
            Event::Remote { conn, addr, .. } => {
                if let Some((_, remote)) = self.nodes[n].sending.get_mut(&conn) {
                    *remote = addr;
                }
            }
            Event::SendHeartbeat { conn, via: Via::Udp(to), heartbeat } => {
                self.send_to(n, conn, to, Datagram::Heartbeat(heartbeat));
            }
            Event::SendProbe { conn, to, probe } => self.send_to(n, conn, to, Datagram::Probe(probe)),
            Event::SendSegment { conn, header, payload } => {
                self.send_to_remote(n, conn, Datagram::Segment(header, payload))
            }
            // No data stream gets through here; the simulation has them.
            Event::SendHeartbeat { via: Via::Stream(_), .. }
            | Event::Limit { .. }
            | Event::InstallStream { .. }
            | Event::Transport { .. } => {}
            Event::Lanes { open, .. } => self.nodes[n].lanes = open,
            Event::Uninstall { conn } => {
                self.nodes[n].sending.remove(&conn);
                self.nodes[n].receiving.retain(|_, (held, _)| *held != conn);
            }
            Event::Connected { peer, .. } => {
                if self.sync {
                    self.deliver(n, Delivery::Synced(peer));
                }
            }
            Event::LinksChanged => self.publish(n),
            Event::FastDatapath { peer, event } => self.carry_out_datapath(n, peer, event),
            Event::Disconnected { .. }
            | Event::Established { .. }
            | Event::Interrupted { .. }
            | Event::Message { .. }
            | Event::Gossip { .. }
            | Event::RoutesChanged
            | Event::TargetsChanged
            | Event::TunnelsChanged
            | Event::Application(_)
            | Event::Adopt(_)
            | Event::Refused { .. } => {}
        }
    }

    fn dial(&mut self, n: usize, conn: ConnId, target: &Target) {
        let port = target.port.unwrap_or(6783);
        let host = target.host.as_str();
        let address = host.parse::<IpAddr>().ok().map(|ip| SocketAddr::new(ip, port));
        let by_name = host.strip_prefix('n').and_then(|number| number.parse().ok()).filter(|to| *to < self.nodes.len());
        let to = by_name.or_else(|| self.nodes.iter().position(|node| Some(node.addr) == address));
        let Some(to) = to.filter(|to| !self.is_cut(n, *to) && !self.natted.contains(to) && self.nodes[*to].alive)
        else {
            let why = Reason::DialTimeout { host: target.host.clone(), port, waited: Duration::ZERO };
            self.deliver(n, Delivery::DialFailed(conn, why));
            return;
        };

        let from = SocketAddr::new(self.nodes[n].addr.ip(), 40_000 + u16::try_from(conn.0 % 20_000).unwrap());
        let accepted = self.nodes[to].router.handle_accepted(from, self.now);
        let remote = self.nodes[to].addr;
        self.deliver(n, Delivery::Dialed(conn, remote));
        match accepted {
            Some(other) => {
                self.pipes.insert((n, conn), (to, other));
                self.pipes.insert((to, other), (n, conn));
            }
            None => self.deliver(n, Delivery::Closed(conn)),
        }
        if to != n {
            self.process_events(to);
        }
    }

    fn send_to_remote(&mut self, n: usize, conn: ConnId, datagram: Datagram) {
        let sending = self.nodes[n].sending.get(&conn);
        let (_, remote) = sending.expect("a datagram is sent before its key is installed");
        self.send_to(n, conn, *remote, datagram);
    }

    fn send_to(&mut self, n: usize, conn: ConnId, to: SocketAddr, datagram: Datagram) {
        let sending = self.nodes[n].sending.get(&conn);
        let (key, _) = sending.expect("a datagram is sent before its key is installed").clone();
        self.send_datagram(n, key, to, datagram);
    }

    fn send_datagram(&mut self, n: usize, key: SessionKey, remote: SocketAddr, datagram: Datagram) {
        let Some(to) = self.nodes.iter().position(|node| node.addr == remote || node.udp_from == remote) else {
            return;
        };
        let fits = match &datagram {
            Datagram::Heartbeat(_) | Datagram::Segment(..) => true,
            Datagram::Probe(probe) => {
                probe.reply || (probe.size <= self.max_datagram && !self.lanes_blocked.contains(probe.lane))
            }
        };
        if !fits || self.is_cut(n, to) || self.udp_blocked.contains(&to) {
            return;
        }

        self.holes.insert((n, to));
        let is_dropped_by_nat = self.natted.contains(&to) && !self.holes.contains(&(to, n));
        if self.dropped_directions.contains(&(n, to)) || is_dropped_by_nat {
            return;
        }
        self.deliver(to, Delivery::Datagram(key, self.nodes[n].udp_from, datagram));
    }

    fn carry_out_datapath(&mut self, n: usize, peer: PeerName, event: FastDatapathEvent) {
        let node = &mut self.nodes[n];
        match event {
            FastDatapathEvent::Admit(addr) => {
                node.admitted.insert(peer, addr);
            }
            FastDatapathEvent::Revoke => {
                node.admitted.remove(&peer);
            }
            FastDatapathEvent::Use { datapath, .. } => {
                node.datapaths.insert(peer, datapath);
            }
            FastDatapathEvent::Probe { addr, frame, .. } => self.send_vxlan_probe(n, addr, frame),
        }
    }

    /// Sends a probe from kernel to kernel. It is dropped silently unless the receiver admits the sender.
    fn send_vxlan_probe(&mut self, n: usize, addr: Ipv4Addr, frame: Vec<u8>) {
        let from = self.nodes[n].addr.ip();
        let Some(to) = self.nodes.iter().position(|node| node.addr.ip() == addr) else {
            return;
        };
        let is_admitted = self.nodes[to].admitted.values().any(|host| from == *host);
        if is_admitted && !self.is_cut(n, to) && !self.vxlan_blocked.contains(&to) {
            self.deliver(to, Delivery::VxlanProbe(frame));
        }
    }

    fn publish(&mut self, n: usize) {
        let name = self.nodes[n].name;
        let links = self.nodes[n].router.own_links();
        for to in (0..self.nodes.len()).filter(|to| *to != n) {
            self.deliver(to, Delivery::Links(name, links.clone()));
        }
    }

    fn is_cut(&self, a: usize, b: usize) -> bool {
        self.cut.contains(&(a.min(b), a.max(b)))
    }

    fn deliver(&mut self, to: usize, delivery: Delivery) {
        self.sent += 1;
        self.queue.insert((self.now + LATENCY, self.sent), (to, delivery));
    }
}

/// Returns the texts of a node's `Refused` events.
pub(super) fn refusals(node: &Node) -> Vec<String> {
    let mut texts = vec![];
    for event in &node.log {
        if let Event::Refused { text, .. } = event {
            texts.push(text.clone());
        }
    }
    texts
}
