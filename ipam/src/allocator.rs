//! The allocator of one pool as the node sees it: calls in, events out.
//!
//! Each call stores its input and then runs [`Allocator::work`], which does everything that has become
//! possible: make a ring, settle addresses, answer requests, ask other peers, open barriers. So things always
//! happen in the same order.
//!
//! Invariants: an answer or a message comes after the [`Event::Persist`] with the state that it depends on. An
//! address given to a container is in a range that this peer owns. Creating an allocator allocates nothing.

mod allocate;
pub(crate) mod bootstrap;
pub(crate) mod exchange;
mod handover;
pub(crate) mod lease;
pub(crate) mod reconcile;
mod restore;
pub(crate) mod retire;
pub(crate) mod reuse_without_lease;
pub(crate) mod status;
pub(crate) mod takeover;
pub(crate) mod waiting;

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};
use weft_wire::{Malformed, PeerName};

use self::bootstrap::election::Election;
use self::lease::Lease;
use self::lease::elector::Renewals;
use self::reconcile::Settling;
use self::restore::check_config;
use self::retire::Retiring;
use self::reuse_without_lease::Returning;
use self::takeover::TakeoverConsensus;
use crate::addr::{Addr, Cidr};
use crate::allocations::{ContainerId, Hold, Space};
use crate::codec::unknown;
use crate::digest::Digest;
use crate::event::{Config, Event};
use crate::lease_rules::Clock;
use crate::message::Message;
use crate::paxos::Acceptor;
use crate::requests::{AddressRequest, Answer, FreeError, Pending, RequestError, RequestId};
use crate::ring::Ring;
use crate::space_requests::SpaceRequests;
use crate::state::{LoadError, Saved, Votes};
use crate::sync::Sync;

/// The shortest delay before a peer that came within reach is asked to vote. Up to as much again is added at
/// random.
const PROPOSAL_DELAY_MS: u64 = 50;

/// Gives out the addresses of one pool.
#[derive(Debug, Clone)]
pub struct Allocator {
    pub(crate) config: Config,
    pub(crate) rng: ChaCha20Rng,
    pub(crate) ring: Option<Ring>,
    /// Always the digest of `ring`.
    pub(crate) digest: Digest,
    pub(crate) space: Space,
    pub(crate) returning: Returning,
    pub(crate) retiring: Retiring,
    pub(crate) pending: Vec<Pending>,
    pub(crate) election: Election,
    /// An observer asked for a ring.
    pub(crate) ring_requested: bool,
    /// When we, as an observer, ask for a ring again.
    pub(crate) ask_again_at: Option<Instant>,
    pub(crate) space_requests: SpaceRequests,
    pub(crate) settling: Settling,
    pub(crate) sync: Sync,
    pub(crate) clock: Clock,
    pub(crate) lease: Lease,
    pub(crate) renewals: Renewals,
    pub(crate) takeover: TakeoverConsensus,
    pub(crate) reachable: BTreeSet<PeerName>,
    pub(crate) targets: usize,
    pub(crate) malformed: u64,
    out: Out,
}

/// The events to deliver. `effects` are held back until the state that they depend on is among `events`.
#[derive(Debug, Clone, Default)]
struct Out {
    events: VecDeque<Event>,
    effects: Vec<Event>,
    dirty: bool,
}

impl Allocator {
    /// Creates an allocator, from its saved state if there is one. All randomness comes from the seed.
    ///
    /// The first events may be an announcement and conflicts from before.
    ///
    /// # Errors
    /// The saved state is damaged or belongs to another pool or peer, or the configuration is invalid.
    pub fn new(
        config: Config,
        saved: Option<Saved>,
        seed: [u8; 32],
        now: Instant,
    ) -> Result<Self, LoadError> {
        check_config(&config)?;
        let space = Space::new(config.pool);
        let mut allocator = Self {
            rng: ChaCha20Rng::from_seed(seed),
            ring: None,
            digest: Digest::NONE,
            space,
            returning: Returning::default(),
            retiring: Retiring::default(),
            pending: Vec::new(),
            election: Election::new(Acceptor::default()),
            ring_requested: false,
            ask_again_at: None,
            space_requests: SpaceRequests::default(),
            settling: Settling::default(),
            sync: Sync::default(),
            clock: Clock::new(config.uptime, now),
            lease: Lease::default(),
            renewals: Renewals::default(),
            takeover: TakeoverConsensus::new(Votes::default()),
            reachable: BTreeSet::new(),
            targets: config.targets,
            malformed: 0,
            out: Out::default(),
            config,
        };
        if let Some(saved) = saved {
            allocator.load(saved, now)?;
        }
        Ok(allocator)
    }

    /// Requests an address of a subnet, the default one if none is given. A container that has one there gets
    /// the same again.
    pub fn allocate(
        &mut self,
        id: RequestId,
        container: ContainerId,
        subnet: Option<Cidr>,
        now: Instant,
    ) {
        let subnet = subnet.unwrap_or(self.config.default_subnet);
        self.submit(id, AddressRequest::Allocate { container, subnet }, now);
    }

    /// Claims one particular address. An address outside of the pool is only recorded.
    pub fn claim(
        &mut self,
        id: RequestId,
        container: ContainerId,
        addr: Addr,
        prefix: u8,
        now: Instant,
    ) {
        let request = AddressRequest::Claim {
            container,
            addr,
            prefix,
        };
        self.submit(id, request, now);
    }

    /// Requests a ring.
    pub fn prime(&mut self, id: RequestId, now: Instant) {
        self.submit(id, AddressRequest::Prime, now);
    }

    /// Withdraws a request; there will be no answer to it.
    pub fn cancel(&mut self, id: RequestId) {
        self.pending.retain(|pending| pending.id != id);
    }

    /// Frees an address of a container.
    ///
    /// # Errors
    /// The container does not hold it.
    pub fn free(
        &mut self,
        container: &ContainerId,
        addr: Addr,
        now: Instant,
    ) -> Result<(), FreeError> {
        if !self.release_address(container, addr, now) {
            let container = container.clone();
            return Err(FreeError::NotHeld { container, addr });
        }
        self.dirty();
        self.work(now);
        Ok(())
    }

    /// Frees all addresses of a container and ends its requests. Returns the addresses with their prefix
    /// lengths.
    pub fn free_all(&mut self, container: &ContainerId, now: Instant) -> Vec<(Addr, u8)> {
        let error = RequestError::Freed {
            container: container.clone(),
        };
        self.answer_all(|pending| pending.is_of(container), &error);
        let held: Vec<_> = self.space.of(container).collect();
        for (addr, _) in &held {
            self.release_address(container, *addr, now);
            self.dirty();
        }
        self.work(now);
        held.into_iter().map(|(a, h)| (a, h.prefix)).collect()
    }

    /// A container's addresses and their prefix lengths, without those it lost to another peer.
    pub fn lookup(&self, container: &ContainerId) -> Vec<(Addr, u8)> {
        self.space
            .of(container)
            .filter(|(_, h)| !matches!(h.hold, Hold::Conflict(_)))
            .map(|(addr, holding)| (addr, holding.prefix))
            .collect()
    }

    /// All addresses held on this host with their prefix lengths, lost ones included.
    pub fn holders(&self) -> impl Iterator<Item = (&ContainerId, Addr, u8)> {
        self.space
            .iter()
            .map(|(container, addr, holding)| (container, addr, holding.prefix))
    }

    /// Sets the host's uptime, sleep included; to be called before any other method.
    pub fn set_uptime(&mut self, uptime: Duration, now: Instant) {
        self.clock = Clock::new(uptime.max(self.clock.last()), now);
    }

    /// Sets how many peers the operator named as targets.
    pub fn set_targets(&mut self, targets: usize) {
        self.targets = targets;
    }

    /// Sets the peers within reach, without us.
    pub fn set_reachable(&mut self, peers: BTreeSet<PeerName>, now: Instant) {
        let more = peers.difference(&self.reachable).next().is_some();
        self.reachable = peers;
        self.reach_changed(more, now);
    }

    /// A connection came up. Its barrier is closed until [`Event::Synced`].
    pub fn handle_connected(&mut self, neighbour: PeerName, now: Instant) {
        self.sync.connect(neighbour, now);
        self.forget_synced(neighbour);
        self.assume_reachable(now);
        self.reach_changed(true, now);
    }

    /// A connection is gone.
    pub fn handle_disconnected(&mut self, neighbour: PeerName, now: Instant) {
        self.sync.disconnect(neighbour);
        self.forget_synced(neighbour);
        self.reach_changed(false, now);
    }

    /// A peer announced the digest of its ring.
    pub fn handle_digest(&mut self, peer: PeerName, digest: Digest, now: Instant) {
        if peer != self.config.us {
            self.sync.suspect(peer, digest, self.digest, now);
            self.work(now);
        }
    }

    /// Handles a message from another peer's allocator.
    ///
    /// # Errors
    /// The message is malformed. It is counted, and nothing else changes.
    pub fn handle_message(
        &mut self,
        from: PeerName,
        bytes: &[u8],
        now: Instant,
    ) -> Result<(), Malformed> {
        let done = match Message::parse(bytes, self.config.pool) {
            // A peer with our own name: its state must not be mixed up with ours.
            Ok(_) if from == self.config.us => Err(unknown("sender, which has our own name", 0)),
            Ok(message) => self.dispatch(from, message, now),
            Err(malformed) => Err(malformed),
        };
        if done.is_err() {
            self.malformed = self.malformed.saturating_add(1);
        }
        self.work(now);
        done
    }

    /// Call this when the deadline from [`Self::poll_timeout`] is reached.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.work(now);
    }

    /// What the node has to do next.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.out.events.pop_front()
    }

    /// When to call [`Self::handle_timeout`], and what for.
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        let sync = self.sync.deadline(|peer| self.is_live(peer));
        let has_ring = self.ring.is_some();
        let timers = [
            (self.bootstrap_deadline(), "make a ring"),
            (sync, "ask for a peer's ring"),
            (self.settle_deadline(), "wait for addresses to settle"),
            (
                self.space_requests.deadline().filter(|_| has_ring),
                "ask for space again",
            ),
            (self.lease_deadline(), "renew the lease"),
            (self.takeover.deadline(), "decide about a dead peer"),
            (self.quarantine_deadline(), "end a quarantine"),
            (self.retire_deadline(), "give up a range that nobody needs"),
        ];
        timers
            .into_iter()
            .filter_map(|(at, why)| at.map(|at| (at, why)))
            .min_by_key(|(at, _)| *at)
    }

    /// The pool.
    pub const fn pool(&self) -> Cidr {
        self.config.pool
    }

    /// The digest of our ring, [`Digest::NONE`] without one.
    pub const fn digest(&self) -> Digest {
        self.digest
    }

    /// Does everything that has become possible, then releases the resulting events.
    pub(crate) fn work(&mut self, now: Instant) {
        self.seek_ring(now);
        self.settle(now);
        self.step_takeover(now);
        self.release_quarantined(now);
        self.review_returning(now);
        self.ask_electors(now);
        self.serve(now);
        self.ask(now);
        let live = self.live();
        let questions = self
            .sync
            .questions(self.digest, |peer| live.contains(&peer), now);
        for (peer, nonce) in questions {
            let digest = self.digest;
            self.send(peer, &Message::Sync { nonce, digest });
        }
        if !self.settling(now) && !self.undecided(now) {
            for peer in self.sync.open() {
                self.effect(Event::Synced { peer });
            }
        }
        self.retire(now);
        self.flush();
    }

    /// Replaces our ring, and updates all that depends on it.
    pub(crate) fn set_ring(&mut self, ring: Ring, now: Instant) {
        self.digest = ring.digest();
        self.settling.know(self.digest);
        self.ring = Some(ring);
        self.ring_requested = false;
        self.election.proposer.stop();
        self.dirty();
        self.review_electorate(now);
        self.review_holdings(now);
        self.reconsider_requests(now);
        self.out
            .effects
            .retain(|e| !matches!(e, Event::Announce { .. }));
        self.announce();
    }

    /// Adopts a ring that was made here, and sends it to every live peer.
    pub(crate) fn publish_ring(&mut self, ring: Ring, now: Instant) {
        self.set_ring(ring, now);
        for peer in self.live() {
            self.send_ring(peer, 0);
        }
    }

    pub(crate) fn dirty(&mut self) {
        self.out.dirty = true;
    }

    pub(crate) fn effect(&mut self, event: Event) {
        self.out.effects.push(event);
    }

    pub(crate) fn announce(&mut self) {
        let (pool, digest) = (self.config.pool, self.digest);
        self.effect(Event::Announce { pool, digest });
    }

    pub(crate) fn answer(&mut self, id: RequestId, result: Result<Answer, RequestError>) {
        self.effect(Event::Answer { id, result });
    }

    pub(crate) fn send(&mut self, to: PeerName, message: &Message) {
        let bytes = message.emit(self.config.pool);
        self.effect(Event::Send { to, bytes });
    }

    pub(crate) fn send_all(&mut self, message: &Message) {
        for peer in self.live() {
            self.send(peer, message);
        }
    }

    /// Sends our ring, with how much is free here, or that we have none.
    pub(crate) fn send_ring(&mut self, to: PeerName, nonce: u32) {
        if let Some(ring) = &mut self.ring {
            ring.set_free(self.config.us, |span| self.space.free_in(span));
        }
        let ring = self.ring.clone();
        self.send(to, &Message::Ring { nonce, ring });
    }

    pub(crate) fn is_live(&self, peer: PeerName) -> bool {
        self.reachable.contains(&peer) || self.sync.is_neighbour(peer)
    }

    /// All peers within reach, without us.
    pub(crate) fn live(&self) -> BTreeSet<PeerName> {
        let mut live = self.reachable.clone();
        live.extend(self.sync.neighbours());
        live.remove(&self.config.us);
        live
    }

    /// Drops events of an earlier connection, which must not open the barrier of a later one.
    fn forget_synced(&mut self, neighbour: PeerName) {
        let stale = |event: &Event| matches!(event, Event::Synced { peer } if *peer == neighbour);
        self.out.events.retain(|event| !stale(event));
    }

    fn reach_changed(&mut self, more: bool, now: Instant) {
        self.reconsider_requests(now);
        if more {
            let jitter = PROPOSAL_DELAY_MS + self.rng.next_u64() % PROPOSAL_DELAY_MS;
            self.election
                .proposer
                .hurry(now + Duration::from_millis(jitter));
            self.ask_again_at = None;
            if !self.settling.awaited.is_empty() {
                self.settling.ask_again = Some(now);
            }
        }
        self.work(now);
    }

    fn release_quarantined(&mut self, now: Instant) {
        if self.space.quarantines.expire(self.clock.uptime(now)) {
            self.dirty();
        }
    }

    fn quarantine_deadline(&self) -> Option<Instant> {
        self.space
            .quarantines
            .next()
            .map(|uptime| self.clock.instant(uptime))
    }

    fn reconsider_requests(&mut self, now: Instant) {
        let live = self.live();
        if let Some(ring) = &self.ring {
            self.space_requests
                .reconsider(ring, |peer| live.contains(&peer), now);
        }
    }

    pub(crate) fn flush(&mut self) {
        if std::mem::take(&mut self.out.dirty) {
            let saved = self.saved();
            self.out.events.push_back(Event::Persist(saved));
        }
        self.out.events.extend(self.out.effects.drain(..));
    }
}
