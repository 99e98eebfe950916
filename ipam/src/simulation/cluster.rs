//! A simulated cluster of allocators on a network that loses, repeats, delays and reorders messages, and that is
//! partitioned and healed. Peers crash between any two events and restart from their saved state. After every step, the
//! containers' addresses are checked for duplicates.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};
use weft_wire::PeerName;

use crate::addr::Span;
use crate::message::{ElectorMessage, Message};
use crate::{
    Addr, Allocator, BootstrapMode, Config, ContainerId, Digest, Event, LeaseTimes, RequestError, RequestId,
    RequestOutcome, SafetyRules, SavedPool, Subnet,
};

const STEP: Duration = Duration::from_millis(50);
/// The number of steps between two rounds of gossip, each of which spreads all digests.
const GOSSIP_STEPS: u64 = 20;

/// The fault rates of the network and the peers. Probabilities are in per mille.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Faults {
    pub(super) loss: u64,
    pub(super) repeat: u64,
    /// The probability that a peer crashes before it handles an event.
    pub(super) crash: u64,
    /// The longest delay of a message, in milliseconds.
    pub(super) delay: u64,
}

pub(super) struct Peer {
    pub(super) config: Config,
    pub(super) allocator: Option<Allocator>,
    pub(super) disk: Option<SavedPool>,
    /// The speed of the peer's uptime clock, in per mille of real time.
    pub(super) rate: u32,
    announced: Digest,
    connected: BTreeSet<usize>,
    reachable: BTreeSet<usize>,
    synced: BTreeSet<usize>,
    /// The time at which the peer restarts, if it is down.
    pub(super) back_at: Instant,
}

struct Packet {
    at: Instant,
    from: usize,
    to: usize,
    bytes: Vec<u8>,
}

pub(super) struct Cluster {
    pub(super) peers: Vec<Peer>,
    pub(super) faults: Faults,
    pub(super) now: Instant,
    start: Instant,
    pub(super) rng: ChaCha20Rng,
    links: BTreeSet<(usize, usize)>,
    /// True if peers learn of a change of distant links only a second later.
    pub(super) slow_topology: bool,
    topology_due: Option<Instant>,
    /// The groups of peers that can reach each other over links.
    islands: Vec<BTreeSet<usize>>,
    wire: Vec<Packet>,
    steps: u64,
    requests: u64,
    /// The addresses in use: given to a container, not freed and not lost.
    pub(super) running: BTreeMap<(usize, ContainerId), Addr>,
    /// The unanswered requests, each with its container and, for a claim, its address.
    asked: BTreeMap<(usize, RequestId), (ContainerId, Option<Addr>)>,
    pub(super) answers: BTreeMap<RequestId, Result<RequestOutcome, RequestError>>,
    pub(super) conflicts: Vec<(usize, ContainerId, Addr, PeerName)>,
    pub(super) synced: Vec<(usize, usize)>,
    /// True if each step checks that no address has two owners.
    pub(super) watch_owners: bool,
}

/// Returns a pool of `2^bits` addresses. Every third seed gets an IPv6 pool.
pub(super) fn pool_of(seed: u64, bits: u8) -> String {
    match seed % 3 {
        2 => format!("fd57:1::/{}", 128 - bits),
        _ => format!("10.32.0.0/{}", 32 - bits),
    }
}

pub(crate) fn name(n: usize) -> PeerName {
    PeerName::from_bytes([2, 0, 0, 0, 0, u8::try_from(n).unwrap() + 1])
}

pub(crate) fn config(n: usize, pool: Subnet, init: BootstrapMode, targets: usize) -> Config {
    Config {
        us: name(n),
        pool,
        default_subnet: pool,
        init,
        targets,
        shared: false,
        times: LeaseTimes::DEFAULT,
        rules: SafetyRules::ALL,
        uptime: Duration::ZERO,
    }
}

impl Cluster {
    /// Creates a cluster of peers without any link between them.
    #[expect(
        clippy::disallowed_methods,
        reason = "an Instant can only be had from the clock; all others are counted from it"
    )]
    pub(super) fn new(seed: u64, configs: Vec<Config>) -> Self {
        let start = Instant::now();
        let mut cluster = Self {
            peers: Vec::new(),
            faults: Faults::default(),
            now: start,
            start,
            rng: ChaCha20Rng::seed_from_u64(seed),
            links: BTreeSet::new(),
            slow_topology: false,
            topology_due: None,
            islands: Vec::new(),
            wire: Vec::new(),
            steps: 0,
            requests: 0,
            running: BTreeMap::new(),
            asked: BTreeMap::new(),
            answers: BTreeMap::new(),
            conflicts: Vec::new(),
            synced: Vec::new(),
            watch_owners: false,
        };
        for config in configs {
            cluster.peers.push(Peer {
                config,
                allocator: None,
                disk: None,
                rate: 1000,
                announced: Digest::NONE,
                connected: BTreeSet::new(),
                reachable: BTreeSet::new(),
                synced: BTreeSet::new(),
                back_at: cluster.now,
            });
        }
        cluster.restart_due();
        cluster
    }

    /// Creates a fully linked cluster of peers with the same settings.
    pub(super) fn meshed(seed: u64, pool: &str, count: usize, init: &BootstrapMode) -> Self {
        let pool = pool.parse().unwrap();
        let configs = (0..count).map(|n| config(n, pool, init.clone(), count - 1)).collect();
        let mut cluster = Self::new(seed, configs);
        cluster.link_all(&(0..count).collect::<Vec<_>>());
        cluster
    }

    pub(super) fn link(&mut self, a: usize, b: usize) {
        self.links.insert((a.min(b), a.max(b)));
        self.update_links();
    }

    pub(super) fn link_all(&mut self, peers: &[usize]) {
        for a in peers {
            for b in peers.iter().filter(|b| a < b) {
                self.links.insert((*a, *b));
            }
        }
        self.update_links();
    }

    /// Cuts every link between the two sides.
    pub(super) fn cut(&mut self, side: &BTreeSet<usize>) {
        self.links.retain(|(a, b)| side.contains(a) == side.contains(b));
        self.update_links();
    }

    /// Links the peers of each group with each other, and with no others.
    pub(super) fn partition(&mut self, groups: &[&[usize]]) {
        self.links.clear();
        for group in groups {
            for a in *group {
                let others = group.iter().filter(|b| a < *b);
                self.links.extend(others.map(|b| (*a, *b)));
            }
        }
        self.update_links();
    }

    pub(super) fn stop(&mut self, n: usize) {
        let for_ever = Duration::from_secs(1_000_000);
        self.crash(n, for_ever);
        self.update_links();
    }

    /// Starts all peers that are down.
    pub(super) fn start_all(&mut self) {
        for peer in &mut self.peers {
            peer.back_at = self.now;
        }
        self.restart_due();
    }

    pub(super) fn allocator(&mut self, n: usize) -> &mut Allocator {
        self.peers[n].allocator.as_mut().expect("peer is up")
    }

    pub(super) fn allocate(&mut self, n: usize, container: &str, subnet: Option<&str>) -> RequestId {
        let (id, container) = self.request(n, container, None);
        let subnet = subnet.map(|text| text.parse().unwrap());
        let now = self.now;
        self.with(n, |allocator| allocator.allocate(id, container, subnet, now));
        id
    }

    pub(super) fn claim(&mut self, n: usize, container: &str, addr: Addr) -> RequestId {
        let (id, container) = self.request(n, container, Some(addr));
        let prefix = self.peers[n].config.pool.prefix();
        let now = self.now;
        self.with(n, |allocator| allocator.claim(id, container, addr, prefix, now));
        id
    }

    pub(super) fn prime(&mut self, n: usize) -> RequestId {
        let (id, _) = self.request(n, "-", None);
        let now = self.now;
        self.with(n, |allocator| allocator.prime(id, now));
        id
    }

    pub(super) fn free(&mut self, n: usize, container: &ContainerId, addr: Addr) {
        self.running.remove(&(n, container.clone()));
        let now = self.now;
        self.with(n, |allocator| allocator.free(container, addr, now).unwrap());
    }

    fn request(&mut self, n: usize, container: &str, addr: Option<Addr>) -> (RequestId, ContainerId) {
        self.requests += 1;
        let id = RequestId(self.requests);
        let container = ContainerId::new(container).unwrap();
        self.asked.insert((n, id), (container.clone(), addr));
        (id, container)
    }

    /// Returns a peer's uptime. Each peer's clock has its own rate, and keeps running across a restart.
    fn uptime(&self, n: usize) -> Duration {
        (self.now - self.start) * self.peers[n].rate / 1000
    }

    /// Calls a method of peer `n`'s allocator, and handles the resulting events.
    pub(super) fn with<T>(&mut self, n: usize, call: impl FnOnce(&mut Allocator) -> T) -> T {
        let uptime = self.uptime(n);
        let now = self.now;
        self.allocator(n).set_uptime(uptime, now);
        let result = call(self.allocator(n));
        self.handle_events(n);
        result
    }

    pub(super) fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 20 {
            self.step();
        }
    }

    /// Runs the cluster until a request is answered, and returns the allocated address.
    pub(super) fn address(&mut self, id: RequestId) -> Addr {
        match self.outcome(id) {
            Some(Ok(RequestOutcome::Address { addr, .. })) => addr,
            other => panic!("no address: {other:?}"),
        }
    }

    /// Runs the cluster for up to a minute until a request is answered, and returns the answer.
    pub(super) fn outcome(&mut self, id: RequestId) -> Option<Result<RequestOutcome, RequestError>> {
        for _ in 0..20 * 60 {
            if let Some(answer) = self.answers.get(&id) {
                return Some(answer.clone());
            }
            self.step();
        }
        None
    }

    pub(super) fn step(&mut self) {
        self.now += STEP;
        self.steps += 1;
        self.restart_due();
        if self.topology_due.is_some_and(|at| at <= self.now) {
            self.topology_due = None;
            self.publish_topology(false);
        }
        self.deliver();
        if self.steps.is_multiple_of(GOSSIP_STEPS) {
            self.gossip();
        }

        for n in 0..self.peers.len() {
            let uptime = self.uptime(n);
            let now = self.now;
            let Some(allocator) = &mut self.peers[n].allocator else {
                continue;
            };
            if allocator.poll_timeout().is_some_and(|(at, _)| at <= now) {
                allocator.set_uptime(uptime, now);
                allocator.handle_timeout(now);
                let next = allocator.poll_timeout();
                assert!(next.is_none_or(|(at, _)| at > now), "busy: {next:?}");
                self.handle_events(n);
            }
        }

        self.check_reachable_containers();
        self.check_owners();
    }

    /// Asserts that no two peers of one ring have a lease on the same address, whatever each of them knows.
    fn check_owners(&self) {
        if !self.watch_owners {
            return;
        }
        let mut seen: Vec<(usize, crate::RingId, Span)> = Vec::new();
        for (n, peer) in self.peers.iter().enumerate() {
            let Some(allocator) = &peer.allocator else {
                continue;
            };
            let Some(id) = allocator.replica.ring.as_ref().map(crate::ring::Ring::id) else {
                continue;
            };
            for span in allocator.lease.usable_at(&allocator.replica, &allocator.takeover, self.uptime(n)) {
                for (other, ring, theirs) in &seen {
                    let both = span.intersect(*theirs);
                    assert!(*ring != id || *other == n || both.is_empty(), "{both} has two owners, {n} and {other}");
                }
                seen.push((n, id, span));
            }
        }
    }

    /// Asserts that no two containers that can reach each other have the same address.
    fn check_reachable_containers(&self) {
        for group in self.groups(|a, b| self.is_open(a, b)) {
            self.check_unique(&group);
        }
    }

    /// Returns the conflicts so far: the peer that lost an address, the address, and the peer that keeps it.
    pub(super) fn lost_addresses(&self) -> Vec<(usize, Addr, PeerName)> {
        self.conflicts.iter().map(|(n, _, addr, holder)| (*n, *addr, *holder)).collect()
    }

    pub(super) fn check_unique(&self, group: &BTreeSet<usize>) {
        let mut seen = BTreeMap::new();
        for (holder, addr) in self.running.iter().filter(|((n, _), _)| group.contains(n)) {
            if let Some(other) = seen.insert(*addr, holder) {
                panic!("{addr} is used by {holder:?} and {other:?}");
            }
        }
    }

    /// Asserts the conditions that hold once all peers are up, linked and idle: there is one ring, no part of the pool
    /// is lost, every address in use is owned by its peer, and none is unsettled.
    pub(super) fn check_converged(&mut self) {
        self.wait_until_rings_are_equal();
        let all: BTreeSet<_> = (0..self.peers.len()).collect();
        self.check_unique(&all);
        let digest = self.allocator(0).digest();
        for n in 0..self.peers.len() {
            assert_eq!(self.allocator(n).digest(), digest, "ring of peer {n}");
            let status = self.allocator(n).status();
            let total: u128 = status.owners.iter().map(|owner| owner.addresses).sum();
            assert_eq!(total, status.pool.size());
            assert_eq!(status.unsettled, [], "peer {n}");
            let synced = self.peers[n].synced.clone();
            assert_eq!(synced, self.peers[n].connected, "barriers of peer {n}");
        }
        for ((n, container), addr) in self.running.clone() {
            let pool = self.peers[n].config.pool;
            let allocator = self.allocator(n);
            let held = allocator.lookup(&container);
            assert!(held.iter().any(|(held, _)| *held == addr), "{container} lost {addr}");
            if pool.contains(addr) {
                let owner = allocator.replica.ring.as_ref().unwrap().owner_of(addr);
                assert_eq!(owner, Some(name(n)), "{addr} of {container}");
            }
        }
    }

    /// Runs the cluster for up to 20 seconds until all rings are equal, since a grant may still be under way.
    fn wait_until_rings_are_equal(&mut self) {
        for _ in 0..20 * 20 {
            let digests: BTreeSet<_> =
                self.peers.iter().filter_map(|peer| peer.allocator.as_ref().map(Allocator::digest)).collect();
            if digests.len() == 1 {
                return;
            }
            self.step();
        }
    }

    fn restart_due(&mut self) {
        for n in 0..self.peers.len() {
            let mut seed = [0; 32];
            self.rng.fill_bytes(&mut seed);
            let uptime = self.uptime(n);
            let peer = &mut self.peers[n];
            if peer.allocator.is_none() && peer.back_at <= self.now {
                let saved = peer.disk.as_ref().map(|saved| SavedPool::parse(&saved.emit()).unwrap());
                let config = Config { uptime, ..peer.config.clone() };
                let allocator = Allocator::new(config, saved.clone(), seed, self.now).unwrap();
                if let Some(saved) = saved {
                    assert_eq!(allocator.saved().ring, saved.ring);
                }
                peer.allocator = Some(allocator);
                self.handle_events(n);
                self.update_links();
            }
        }
    }

    /// Restarts a peer from an earlier state of its disk.
    pub(super) fn restore(&mut self, n: usize, disk: Option<SavedPool>) {
        self.crash(n, Duration::ZERO);
        self.peers[n].disk = disk;
        // The peer's containers now hold only the addresses on the old disk.
        self.running.retain(|(at, _), _| *at != n);
        self.update_links();
    }

    fn crash(&mut self, n: usize, down: Duration) {
        let peer = &mut self.peers[n];
        peer.allocator = None;
        peer.back_at = self.now + down;
        self.asked.retain(|(at, _), _| *at != n);
    }

    fn is_up(&self, n: usize) -> bool {
        self.peers[n].allocator.is_some()
    }

    fn is_linked(&self, a: usize, b: usize) -> bool {
        self.is_up(a) && self.is_up(b) && self.links.contains(&(a.min(b), a.max(b)))
    }

    fn is_open(&self, a: usize, b: usize) -> bool {
        self.is_linked(a, b) && self.peers[a].synced.contains(&b) && self.peers[b].synced.contains(&a)
    }

    /// Returns the connected components of the peers, where `joined` says which pairs are connected.
    fn groups(&self, joined: impl Fn(usize, usize) -> bool) -> Vec<BTreeSet<usize>> {
        let mut groups: Vec<BTreeSet<usize>> = Vec::new();
        for n in 0..self.peers.len() {
            let (connected, mut separate): (Vec<_>, Vec<_>) =
                groups.into_iter().partition(|group| group.iter().any(|other| joined(n, *other)));
            let mut group: BTreeSet<_> = connected.into_iter().flatten().collect();
            group.insert(n);
            separate.push(group);
            groups = separate;
        }
        groups
    }

    /// Notifies the peers of new and lost connections, and of the peers that are reachable.
    fn update_links(&mut self) {
        self.islands = self.groups(|a, b| self.is_linked(a, b));
        self.publish_topology(self.slow_topology);
        if self.slow_topology {
            let due = self.now + Duration::from_secs(1);
            self.topology_due.get_or_insert(due);
        }
        let now = self.now;
        for n in 0..self.peers.len() {
            let linked = self.linked(n);
            let before = std::mem::replace(&mut self.peers[n].connected, linked.clone());
            if !self.is_up(n) {
                self.peers[n].synced.clear();
                continue;
            }
            for gone in before.difference(&linked) {
                self.peers[n].synced.remove(gone);
                self.with_events_deferred(n, |allocator| allocator.handle_disconnected(name(*gone), now));
            }
            for new in linked.difference(&before) {
                self.with_events_deferred(n, |allocator| allocator.handle_connected(name(*new), now));
            }
        }
        for n in 0..self.peers.len() {
            self.handle_events(n);
        }
    }

    fn linked(&self, n: usize) -> BTreeSet<usize> {
        (0..self.peers.len()).filter(|other| *other != n && self.is_linked(n, *other)).collect()
    }

    /// Gives each peer its set of reachable peers. While the topology lags, the set includes only its neighbours and
    /// the peers that were in it before.
    fn publish_topology(&mut self, lagging: bool) {
        let now = self.now;
        for n in 0..self.peers.len() {
            let linked = self.linked(n);
            let group = self.islands.iter().find(|island| island.contains(&n)).unwrap();
            let known: BTreeSet<_> = group
                .iter()
                .filter(|other| **other != n)
                .filter(|other| {
                    let before = &self.peers[n].reachable;
                    !lagging || linked.contains(other) || before.contains(other)
                })
                .copied()
                .collect();
            let reachable = known.iter().map(|other| name(*other)).collect();
            self.peers[n].reachable = known;
            self.with_events_deferred(n, |allocator| allocator.set_reachable(reachable, now));
        }
    }

    /// Calls a method of peer `n`'s allocator if the peer is up, and leaves the resulting events queued.
    fn with_events_deferred(&mut self, n: usize, call: impl FnOnce(&mut Allocator)) {
        let uptime = self.uptime(n);
        let now = self.now;
        if let Some(allocator) = &mut self.peers[n].allocator {
            allocator.set_uptime(uptime, now);
            call(allocator);
        }
    }

    fn deliver(&mut self) {
        let now = self.now;
        let (mut due, later): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.wire).into_iter().partition(|packet| packet.at <= now);
        self.wire = later;
        due.sort_by_key(|packet| packet.at);
        for packet in due {
            if self.islands.iter().any(|island| island.contains(&packet.from) && island.contains(&packet.to)) {
                let from = name(packet.from);
                self.with(packet.to, |allocator| {
                    allocator.handle_message(from, &packet.bytes, now).unwrap();
                });
            }
        }
    }

    fn gossip(&mut self) {
        let now = self.now;
        for group in self.islands.clone() {
            for n in &group {
                for other in group.iter().filter(|other| *other != n) {
                    let digest = self.peers[*other].announced;
                    if self.is_up(*n) && self.is_up(*other) && digest != Digest::NONE {
                        self.with(*n, |allocator| allocator.handle_digest(name(*other), digest, now));
                    }
                }
            }
        }
    }

    fn chance(&mut self, per_mille: u64) -> bool {
        per_mille > 0 && self.rng.next_u64() % 1000 < per_mille
    }

    /// Handles all queued events of peer `n`, which may crash before any of them.
    fn handle_events(&mut self, n: usize) {
        while let Some(event) = self.peers[n].allocator.as_mut().and_then(Allocator::poll_event) {
            if self.chance(self.faults.crash) {
                let down = Duration::from_millis(self.rng.next_u64() % 5_000);
                self.crash(n, down);
                self.update_links();
                return;
            }
            self.handle_event(n, event);
        }
    }

    fn handle_event(&mut self, n: usize, event: Event) {
        match event {
            Event::Persist(saved) => self.peers[n].disk = Some(saved),
            Event::Send { to, bytes } => self.post(n, to, &bytes),
            Event::Answer { id, result } => self.record_answer(n, id, result),
            Event::Announce { digest, .. } => self.peers[n].announced = digest,
            Event::Joined(pool) | Event::Forget(pool) => panic!("a single allocator joined or forgot the pool {pool}"),
            Event::Synced { peer } => {
                let other = (0..self.peers.len()).find(|index| name(*index) == peer).unwrap();
                assert!(self.peers[n].synced.insert(other), "synced twice");
                self.synced.push((n, other));
            }
            Event::Conflict { container, addr, holder } => {
                self.running.remove(&(n, container.clone()));
                self.conflicts.push((n, container, addr, holder));
            }
        }
    }

    fn post(&mut self, from: usize, to: PeerName, bytes: &[u8]) {
        let to = (0..self.peers.len()).find(|index| name(*index) == to).unwrap();
        self.check_sent(from, bytes);
        let copies = if self.chance(self.faults.loss) {
            0
        } else if self.chance(self.faults.repeat) {
            2
        } else {
            1
        };
        for _ in 0..copies {
            let delay = self.rng.next_u64() % (self.faults.delay + 1);
            let at = self.now + Duration::from_millis(delay);
            self.wire.push(Packet { at, from, to, bytes: bytes.to_vec() });
        }
    }

    /// Asserts that the promises, votes and ring in a message are on the sender's disk, so that a crash cannot undo
    /// them.
    fn check_sent(&self, n: usize, bytes: &[u8]) {
        let disk = self.peers[n].disk.as_ref();
        let acceptor = disk.map_or_default(|saved| saved.acceptor.clone());
        let votes = disk.map_or_default(|saved| saved.votes.clone());
        let promised = votes.acceptor.promised;
        let accepted = votes.acceptor.accepted.map(|(ballot, _)| ballot);
        let saved_number = votes.about.map_or(0, |(_, number)| number);
        match Message::parse(bytes, self.peers[n].config.pool).unwrap() {
            Message::Elector { message, .. } => match message {
                ElectorMessage::Promise { number, ballot, .. } => {
                    assert!(saved_number > number || promised >= Some(ballot));
                }
                ElectorMessage::Accepted { number, ballot, .. } => {
                    assert!(saved_number > number || accepted >= Some(ballot));
                }
                ElectorMessage::RenewLease { .. }
                | ElectorMessage::Acked { .. }
                | ElectorMessage::Refused { .. }
                | ElectorMessage::Used { .. }
                | ElectorMessage::Prepare { .. }
                | ElectorMessage::Accept { .. }
                | ElectorMessage::Outbid { .. } => {}
            },
            Message::Promise { ballot, .. } => assert!(acceptor.promised >= Some(ballot)),
            Message::Accepted { ballot } => {
                assert!(acceptor.accepted.is_some_and(|(saved, _)| saved >= ballot));
            }
            Message::Ring { ring: Some(ring), .. } => {
                let saved = disk.and_then(|saved| saved.ring.clone()).unwrap();
                let saved = crate::ring::Ring::from_parts(self.peers[n].config.pool, saved).unwrap();
                // The saved ring may be newer than the one that was sent, but not older.
                assert!(saved.id() <= ring.id());
                if saved.id() == ring.id() {
                    let mut both = saved.clone();
                    both.merge(&ring);
                    assert_eq!(both.digest(), saved.digest());
                }
            }
            Message::Sync { .. }
            | Message::Same { .. }
            | Message::Ring { ring: None, .. }
            | Message::Space { .. }
            | Message::NoSpace { .. }
            | Message::Claim { .. }
            | Message::Taken { .. }
            | Message::Adopted { .. }
            | Message::Settled { .. }
            | Message::Start
            | Message::Prepare { .. }
            | Message::Accept { .. }
            | Message::Outbid { .. }
            | Message::Abstain => {}
        }
    }

    fn record_answer(&mut self, n: usize, id: RequestId, result: Result<RequestOutcome, RequestError>) {
        let Some((container, claimed)) = self.asked.remove(&(n, id)) else {
            panic!("the request is unknown or was already answered");
        };
        let addr = match &result {
            Ok(RequestOutcome::Address { addr, .. }) => Some(*addr),
            Ok(RequestOutcome::Claimed) => claimed,
            Ok(RequestOutcome::Primed | RequestOutcome::Removed) | Err(_) => None,
        };
        if let Some(addr) = addr {
            // An answer must be on the disk before the container gets it.
            let disk = self.peers[n].disk.as_ref().expect("persisted");
            let is_saved = disk.allocations.iter().any(|saved| saved.container == container && saved.addr == addr);
            assert!(is_saved, "{addr} is not on disk");
            let allocator = self.peers[n].allocator.as_ref().unwrap();
            if allocator.lookup(&container).iter().any(|(held, _)| *held == addr) {
                self.running.insert((n, container), addr);
            }
        }
        self.answers.insert(id, result);
    }
}
