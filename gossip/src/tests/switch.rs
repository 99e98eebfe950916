//! A simulated network in virtual time: peers, the cables between them, and a consistency check of all reported
//! changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use weft_wire::PeerName;

use crate::key::tests::info;
use crate::{Change, Entry, Event, Gossip, Link, Topic};

/// The time that a message takes from one peer to the next.
const LATENCY: Duration = Duration::from_millis(2);

pub(super) struct Switch {
    pub(super) now: Instant,
    pub(super) peers: BTreeMap<PeerName, Peer>,
    cables: BTreeSet<(PeerName, PeerName)>,
    /// All cables that exist or have existed.
    ever_connected: BTreeSet<(PeerName, PeerName)>,
    /// One in this many messages is lost at random; 0 for no loss.
    pub(super) loss: u64,
    random_state: u64,
    in_flight: BTreeMap<(Instant, usize), (PeerName, PeerName, Vec<u8>)>,
    next_sequence: usize,
    messages: usize,
    bytes: usize,
    /// The sender and recipient of each message between peers that were never connected.
    strays: Vec<(PeerName, PeerName)>,
}

/// One simulated peer, with the changes that its gossip has reported.
pub(super) struct Peer {
    pub(super) gossip: Gossip,
    pub(super) table: Table,
}

/// The entries that gossip has reported to one peer. Applying a change asserts that it fits the earlier ones.
#[derive(Default)]
pub(super) struct Table {
    pub(super) peers: BTreeMap<PeerName, BTreeMap<Topic, Entry>>,
    pub(super) log: Vec<Change>,
    /// The neighbours that the peer has caught up with, each with the number of entries reported by then.
    pub(super) caught_up: Vec<(PeerName, usize)>,
}

pub(super) fn name(n: u16) -> PeerName {
    let [high, low] = n.to_be_bytes();
    PeerName::from_bytes([2, 0, 0, 0, high, low])
}

pub(super) fn record(fqdn: &str, n: u8) -> Entry {
    Entry::Name {
        fqdn: format!("{fqdn}.weft.local."),
        container: "0123456789ab".into(),
        addr: [10, 32, 0, n].into(),
        primary: false,
    }
}

pub(super) fn link(to: PeerName, established: bool) -> Entry {
    let address = ([192, 0, 2, 7], 6783).into();
    let link = Link { established, outbound: true, address, datagrams: None, relayed: false, cost: 0 };
    Entry::Link(to, link)
}

impl Switch {
    pub(super) fn new() -> Self {
        Self {
            now: crate::clock::start(),
            peers: BTreeMap::new(),
            cables: BTreeSet::new(),
            ever_connected: BTreeSet::new(),
            loss: 0,
            random_state: 1,
            in_flight: BTreeMap::new(),
            next_sequence: 0,
            messages: 0,
            bytes: 0,
            strays: Vec::new(),
        }
    }

    /// Starts peer `n`, which publishes its `peer` entry and `entries`.
    pub(super) fn start(&mut self, n: u16, generation: u64, mut entries: Vec<Entry>) {
        entries.insert(0, Entry::Peer(info(generation)));
        let gossip = Gossip::new(name(n), generation, entries, self.now).unwrap();
        let table = Table::default();
        self.peers.insert(name(n), Peer { gossip, table });
    }

    /// Creates peers 1 to `n`, each connected to the next and each publishing one DNS record.
    pub(super) fn line(n: u16) -> Self {
        let mut switch = Self::new();
        for n in 1..=n {
            switch.start(n, 1, vec![record(&format!("c{n}"), n as u8)]);
        }
        for n in 1..n {
            switch.connect(n, n + 1);
        }
        switch
    }

    /// Creates peers 1 to `n`, without connections.
    pub(super) fn apart(n: u16) -> Self {
        let mut switch = Self::new();
        for n in 1..=n {
            switch.start(n, 1, vec![]);
        }
        switch
    }

    /// Creates peers 1 to `n` in a full mesh.
    pub(super) fn mesh(n: u16) -> Self {
        let mut switch = Self::apart(n);
        for a in 1..=n {
            for b in a + 1..=n {
                switch.connect(a, b);
            }
        }
        switch
    }

    /// Connects two peers, and makes both publish the link.
    pub(super) fn connect(&mut self, a: u16, b: u16) {
        for (a, b) in [(a, b), (b, a)] {
            self.cables.insert((name(a), name(b)));
            self.ever_connected.insert((name(a), name(b)));
            self.update_neighbours(name(a));
            self.publish(a, &link(name(b), true));
        }
    }

    pub(super) fn cut(&mut self, a: u16, b: u16) {
        for (a, b) in [(a, b), (b, a)] {
            self.cut_one_way(a, b);
            self.update_neighbours(name(a));
            self.withdraw(a, &link(name(b), true));
        }
    }

    /// Drops all further messages from `a` to `b`, without notifying either peer.
    pub(super) fn cut_one_way(&mut self, a: u16, b: u16) {
        self.cables.remove(&(name(a), name(b)));
    }

    /// Drops all further messages between `a` and `b`, without notifying either peer.
    pub(super) fn cut_silently(&mut self, a: u16, b: u16) {
        self.cut_one_way(a, b);
        self.cut_one_way(b, a);
    }

    /// Removes a peer, as `kill -9` would. Its neighbours notice and withdraw their links.
    pub(super) fn kill(&mut self, n: u16) {
        self.peers.remove(&name(n));
        let others: Vec<_> = self.cables.iter().filter(|(_, to)| *to == name(n)).map(|(from, _)| *from).collect();
        self.cables.retain(|(a, b)| *a != name(n) && *b != name(n));
        for other in others {
            self.update_neighbours(other);
            let now = self.now;
            if let Some(peer) = self.peers.get_mut(&other) {
                peer.gossip.withdraw(&Topic::Link(name(n)), now);
            }
            self.drain_events(other);
        }
    }

    /// Restarts peer `n`. Its new connection to `to` replaces the old one before `to` has noticed the loss.
    pub(super) fn restart_unnoticed(&mut self, n: u16, to: u16, generation: u64) {
        self.start(n, generation, vec![]);
        for (here, there) in [(n, to), (to, n)] {
            self.peer(here).gossip.handle_connected(name(there));
            self.update_neighbours(name(here));
        }
        self.publish(n, &link(name(to), true));
    }

    pub(super) fn publish(&mut self, n: u16, entry: &Entry) {
        let now = self.now;
        self.peer(n).gossip.publish(entry, now).unwrap();
        self.drain_events(name(n));
    }

    pub(super) fn withdraw(&mut self, n: u16, entry: &Entry) {
        let now = self.now;
        self.peer(n).gossip.withdraw(&entry.topic(), now);
        self.drain_events(name(n));
    }

    pub(super) fn withdraw_all(&mut self, n: u16) {
        let now = self.now;
        self.peer(n).gossip.withdraw_all(now);
        self.drain_events(name(n));
    }

    /// Delivers `bytes` to peer `to` as if its neighbour `from` had sent them.
    pub(super) fn forge(&mut self, from: u16, to: u16, bytes: &[u8]) {
        let now = self.now;
        self.peer(to).gossip.handle_message(name(from), bytes, now);
        self.drain_events(name(to));
    }

    pub(super) fn peer(&mut self, n: u16) -> &mut Peer {
        self.peers.get_mut(&name(n)).unwrap()
    }

    pub(super) fn run_secs(&mut self, seconds: u64) {
        self.run(Duration::from_secs(seconds));
    }

    pub(super) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.step(end) {}
    }

    /// Runs until gossip has converged and a tick has just passed, so that no checksums are compared for a while.
    pub(super) fn settle_until_after_a_tick(&mut self) {
        self.run_secs(10);
        self.run(Duration::from_millis(300));
    }

    /// Runs until peer `n` has `entry` of peer `of` or, if `is_present` is false, no longer has it. Returns the time
    /// taken.
    pub(super) fn until(&mut self, n: u16, of: u16, entry: &Entry, is_present: bool) -> Duration {
        let start = self.now;
        let end = start + Duration::from_secs(120);
        while self.knows(n, of, entry) != is_present {
            assert!(self.step(end), "the change did not arrive within two minutes");
        }
        self.now - start
    }

    pub(super) fn knows(&self, n: u16, of: u16, entry: &Entry) -> bool {
        let entries = self.peers[&name(n)].table.peers.get(&name(of));
        entries.and_then(|entries| entries.get(&entry.topic())) == Some(entry)
    }

    /// Returns the peers that are reported as live at peer `n`.
    pub(super) fn live_peers(&self, n: u16) -> Vec<PeerName> {
        self.peers[&name(n)].table.peers.keys().copied().collect()
    }

    /// Returns the changes reported at peer `n` since the last call.
    pub(super) fn take_changes(&mut self, n: u16) -> Vec<Change> {
        std::mem::take(&mut self.peer(n).table.log)
    }

    /// Runs until gossip has converged, then asserts that only checksums are sent. No two peers may keep requesting
    /// runs that they then reject.
    pub(super) fn assert_quiet(&mut self) {
        self.run_secs(20);
        self.take_traffic();
        let ends = self.cables.len();
        self.run_secs(20);
        let (messages, bytes) = self.take_traffic();
        assert!(messages <= ends * 20 / 5, "{messages} messages at rest");
        assert!(bytes <= messages * 18, "{bytes} bytes at rest");
        assert_eq!(self.strays, []);
    }

    /// Returns the number of messages and bytes that crossed a cable since the last call.
    pub(super) fn take_traffic(&mut self) -> (usize, usize) {
        (std::mem::take(&mut self.messages), std::mem::take(&mut self.bytes))
    }

    fn update_neighbours(&mut self, of: PeerName) {
        let from_here = self.cables.iter().filter(|(a, _)| *a == of);
        let neighbours = from_here.map(|(_, b)| *b).collect();
        let now = self.now;
        if let Some(peer) = self.peers.get_mut(&of) {
            peer.gossip.set_neighbours(&neighbours, now);
        }
        self.drain_events(of);
    }

    /// Advances to the next timer or message arrival, and handles it. Returns false if there is none before `end`.
    fn step(&mut self, end: Instant) -> bool {
        let timer = self.peers.iter().filter_map(|(name, peer)| Some((peer.gossip.poll_timeout()?.0, *name))).min();
        let arrival = self.in_flight.keys().next().copied();
        let next = timer.map(|(at, _)| at).into_iter().chain(arrival.map(|(at, _)| at)).min();
        let Some(next) = next.filter(|next| *next <= end) else {
            self.now = end;
            return false;
        };

        self.now = self.now.max(next);
        let now = self.now;
        if let Some(key) = arrival.filter(|(at, _)| *at == next) {
            let (from, to, bytes) = self.in_flight.remove(&key).unwrap();
            self.arrive(from, to, &bytes);
        } else if let Some((_, name)) = timer {
            self.peers.get_mut(&name).unwrap().gossip.handle_timeout(now);
            self.drain_events(name);
        }
        true
    }

    fn arrive(&mut self, from: PeerName, to: PeerName, bytes: &[u8]) {
        if !self.ever_connected.contains(&(from, to)) {
            self.strays.push((from, to));
        }
        if !self.cables.contains(&(from, to)) {
            return;
        }
        self.messages += 1;
        self.bytes += bytes.len();
        self.random_state = self.random_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        if self.loss > 0 && (self.random_state >> 33).is_multiple_of(self.loss) {
            return;
        }
        let now = self.now;
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.gossip.handle_message(from, bytes, now);
        }
        self.drain_events(to);
    }

    fn drain_events(&mut self, of: PeerName) {
        let Some(peer) = self.peers.get_mut(&of) else {
            return;
        };
        while let Some(event) = peer.gossip.poll_event() {
            match event {
                Event::Send { to, bytes } => {
                    assert!(bytes.len() <= crate::message::MAX_MESSAGE);
                    self.next_sequence += 1;
                    self.in_flight.insert((self.now + LATENCY, self.next_sequence), (of, to, bytes));
                }
                Event::Change(change) => peer.table.apply(change),
                Event::CaughtUp { peer: with } => {
                    let entries = peer.table.peers.values().map(BTreeMap::len).sum();
                    peer.table.caught_up.push((with, entries));
                }
            }
        }
    }
}

impl Table {
    pub(super) fn apply(&mut self, change: Change) {
        self.log.push(change.clone());
        match change {
            Change::Live { peer } => {
                let before = self.peers.insert(peer, BTreeMap::new());
                assert_eq!(before, None, "{peer} was reported live twice");
            }
            Change::Published { peer, entry } => {
                let entries = self.peers.get_mut(&peer).expect("the peer should be live");
                let before = entries.insert(entry.topic(), entry.clone());
                assert_ne!(before, Some(entry), "an entry was reported twice");
            }
            Change::Withdrawn { peer, entry } => {
                let entries = self.peers.get_mut(&peer).expect("the peer should be live");
                assert_eq!(entries.remove(&entry.topic()), Some(entry));
            }
            Change::Duplicate { .. } | Change::Superseded { .. } => {}
            Change::Dead { peer } => {
                let left = self.peers.remove(&peer).expect("the peer should have been live");
                assert!(left.is_empty(), "not withdrawn: {left:?}");
            }
        }
    }
}
