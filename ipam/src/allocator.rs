//! The allocator of one pool as the caller sees it: calls in, events out.
//!
//! Each call stores its input and then runs [`Allocator::work`], which does everything that has become
//! possible: make a ring, settle addresses, answer requests, ask other peers, open barriers. So things always
//! happen in the same order.
//!
//! Invariants: an answer or a message comes after the [`Event::Persist`] with the state that it depends on. An
//! address given to a container is in a range that this peer owns. Creating an allocator allocates nothing.

pub(crate) mod bootstrap;
pub(crate) mod exchange;
pub(crate) mod lease;
pub(crate) mod reconcile;
pub(crate) mod retire;
pub(crate) mod reuse_without_lease;
pub(crate) mod status;
pub(crate) mod takeover;

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};
use weft_wire::{Malformed, PeerName};

use self::bootstrap::election::Election;
use self::lease::Lease;
use self::lease::elector::Renewals;
use self::reconcile::Settling;
use self::retire::Retiring;
use self::reuse_without_lease::Returning;
use self::takeover::TakeoverConsensus;
use crate::addr::{Addr, Cidr, Span, Unfit};
use crate::allocations::{ContainerId, Hold, Holding, Space};
use crate::codec::unknown;
use crate::digest::Digest;
use crate::event::{Config, Event, Init};
use crate::lease_rules::{Clock, Rule};
use crate::message::{Denial, Message};
use crate::paxos::Acceptor;
use crate::quarantine::Quarantines;
use crate::requests::{AddressRequest, Answer, FreeError, MAX_PENDING, Pending, RequestError, RequestId};
use crate::ring::{Ring, SavedRing, Takeover};
use crate::space_requests::SpaceRequests;
use crate::state::{Allocation, LoadError, Saved, Votes};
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
    pub fn new(config: Config, saved: Option<Saved>, seed: [u8; 32], now: Instant) -> Result<Self, LoadError> {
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
    pub fn allocate(&mut self, id: RequestId, container: ContainerId, subnet: Option<Cidr>, now: Instant) {
        let subnet = subnet.unwrap_or(self.config.default_subnet);
        self.submit(id, AddressRequest::Allocate { container, subnet }, now);
    }

    /// Claims one particular address. An address outside of the pool is only recorded.
    pub fn claim(&mut self, id: RequestId, container: ContainerId, addr: Addr, prefix: u8, now: Instant) {
        let request = AddressRequest::Claim { container, addr, prefix };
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
    pub fn free(&mut self, container: &ContainerId, addr: Addr, now: Instant) -> Result<(), FreeError> {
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
        let error = RequestError::Freed { container: container.clone() };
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
        self.space.iter().map(|(container, addr, holding)| (container, addr, holding.prefix))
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
    pub fn handle_message(&mut self, from: PeerName, bytes: &[u8], now: Instant) -> Result<(), Malformed> {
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

    /// What the caller has to do next.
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
            (self.space_requests.deadline().filter(|_| has_ring), "ask for space again"),
            (self.lease_deadline(), "renew the lease"),
            (self.takeover.deadline(), "decide about a dead peer"),
            (self.quarantine_deadline(), "end a quarantine"),
            (self.retire_deadline(), "give up a range that nobody needs"),
        ];
        timers.into_iter().filter_map(|(at, why)| at.map(|at| (at, why))).min_by_key(|(at, _)| *at)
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
        let questions = self.sync.questions(self.digest, |peer| live.contains(&peer), now);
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
        self.out.effects.retain(|e| !matches!(e, Event::Announce { .. }));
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
            self.election.proposer.hurry(now + Duration::from_millis(jitter));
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
        self.space.quarantines.next().map(|uptime| self.clock.instant(uptime))
    }

    fn reconsider_requests(&mut self, now: Instant) {
        let live = self.live();
        if let Some(ring) = &self.ring {
            self.space_requests.reconsider(ring, |peer| live.contains(&peer), now);
        }
    }

    pub(crate) fn flush(&mut self) {
        if std::mem::take(&mut self.out.dirty) {
            let saved = self.saved();
            self.out.events.push_back(Event::Persist(saved));
        }
        self.out.events.extend(self.out.effects.drain(..));
    }

    /// Accepts a request, or refuses it at once.
    pub(crate) fn submit(&mut self, id: RequestId, request: AddressRequest, now: Instant) {
        match self.refusal(&request) {
            Some(error) => self.answer(id, Err(error)),
            None => self.pending.push(Pending { id, request }),
        }
        self.work(now);
    }

    fn refusal(&self, request: &AddressRequest) -> Option<RequestError> {
        let pool = self.config.pool;
        let error = match request {
            AddressRequest::Allocate { subnet, .. } => {
                let subnet = *subnet;
                if subnet.size() < Cidr::MIN_SUBNET {
                    Some(RequestError::TooSmall { subnet })
                } else if !subnet.overlaps(pool) {
                    Some(RequestError::OutOfPool { subnet, pool })
                } else if self.leaves_to_others(subnet) {
                    Some(RequestError::Shared { subnet })
                } else {
                    None
                }
            }
            AddressRequest::Claim { addr, prefix, .. } => claim_refusal(*addr, *prefix),
            AddressRequest::Prime => None,
        };
        let full = self.pending.len() >= MAX_PENDING;
        error.or(full.then_some(RequestError::TooMany))
    }

    /// Whether requests for this subnet are left to another system.
    pub(crate) fn leaves_to_others(&self, subnet: Cidr) -> bool {
        self.config.shared && subnet.prefix() <= self.config.default_subnet.prefix()
    }

    /// Answers the requests that can be answered.
    pub(crate) fn serve(&mut self, now: Instant) {
        if self.pending.is_empty() {
            return;
        }
        let mut pass = Pass {
            settling: self.settling(now),
            claimed: self.claimed_by_others(now),
            usable: self.usable(now),
            exhausted: BTreeSet::new(),
        };
        for pending in std::mem::take(&mut self.pending) {
            match self.try_serve(&pending.request, &mut pass) {
                Some(outcome) => self.answer(pending.id, outcome),
                None => self.pending.push(pending),
            }
        }
    }

    /// The outcome of a request, if it has one yet.
    fn try_serve(&mut self, request: &AddressRequest, pass: &mut Pass) -> Option<Outcome> {
        match request {
            AddressRequest::Allocate { container, subnet } => {
                if let Some((addr, holding)) = self.held_in(container, *subnet) {
                    // Its own address again; an unsettled one once it is settled.
                    return (holding.hold == Hold::Settled).then(|| Ok(self.give(container, addr, subnet.prefix())));
                }
                if pass.settling || pass.exhausted.contains(subnet) {
                    return None;
                }
                let unused = self.space.pick(self.config.us, &pass.usable, *subnet, &pass.claimed);
                let Some(addr) = unused.or_else(|| self.returning.pick(*subnet, &pass.claimed)) else {
                    pass.exhausted.insert(*subnet);
                    return None;
                };
                if unused.is_some() {
                    self.space.set_cursor(addr);
                }
                Some(Ok(self.give(container, addr, subnet.prefix())))
            }
            AddressRequest::Claim { container, addr, prefix } => {
                let outcome = self.try_claim(container, *addr, pass)?;
                Some(outcome.map(|()| {
                    self.give(container, *addr, *prefix);
                    Answer::Claimed
                }))
            }
            AddressRequest::Prime => self.ring.is_some().then_some(Ok(Answer::Primed)),
        }
    }

    /// Whether the container can have the address; `None` if that is not known yet.
    fn try_claim(&self, container: &ContainerId, addr: Addr, pass: &Pass) -> Option<Result<(), RequestError>> {
        if !self.config.pool.contains(addr) {
            return Some(Ok(()));
        }
        if let Some(by) = self.space.holder(addr).filter(|by| *by != container) {
            let by = by.clone();
            return Some(Err(RequestError::Held { addr, by }));
        }
        match self.space.get(container, addr).map(|h| h.hold) {
            Some(Hold::Settled) => Some(Ok(())),
            Some(Hold::Unsettled) => None,
            Some(Hold::Conflict(peer)) => Some(Err(RequestError::InUse { addr, peer })),
            None => {
                let ring = self.ring.as_ref()?;
                let rival = ring.claimants(addr).find(|peer| self.is_live(*peer));
                let us = self.config.us;
                let ours = ring.owner_of(addr) == Some(us);
                let kept = self.space.quarantines.reserved_for_other(addr, us).filter(|_| ours);
                let usable = pass.usable.iter().any(|span| span.contains(addr));
                let usable = usable || self.returning.contains(addr);
                let free = !pass.settling && !pass.claimed.contains(&addr) && usable;
                match rival.or(kept) {
                    Some(peer) => Some(Err(RequestError::InUse { addr, peer })),
                    None => free.then_some(Ok(())),
                }
            }
        }
    }

    /// A container's address in a subnet, unless it lost it.
    fn held_in(&self, container: &ContainerId, subnet: Cidr) -> Option<(Addr, Holding)> {
        self.space.of(container).find(|(addr, holding)| {
            let lost = matches!(holding.hold, Hold::Conflict(_));
            Span::hosts(subnet).contains(*addr) && !lost
        })
    }

    fn give(&mut self, container: &ContainerId, addr: Addr, prefix: u8) -> Answer {
        let hold = Hold::Settled;
        let holding = Holding { prefix, hold };
        self.returning.take(addr);
        if self.space.get(container, addr) != Some(holding) {
            self.space.hold(container, addr, holding);
            self.dirty();
        }
        Answer::Address { addr, prefix }
    }

    /// Refuses the claims to an address that its owner keeps.
    pub(crate) fn deny_claims(&mut self, addr: Addr, peer: PeerName, why: Denial) {
        let error = match why {
            Denial::InUse | Denial::Reserved => RequestError::InUse { addr, peer },
            Denial::RingFull => RequestError::RingFull { addr, peer },
            Denial::NoLease => return, // it may yet grant it
        };
        let is_claim = |pending: &Pending| match &pending.request {
            AddressRequest::Claim { addr: claimed, .. } => *claimed == addr,
            AddressRequest::Allocate { .. } | AddressRequest::Prime => false,
        };
        self.answer_all(is_claim, &error);
    }

    /// Refuses the waiting requests that match.
    pub(crate) fn answer_all(&mut self, of: impl Fn(&Pending) -> bool, error: &RequestError) {
        let (gone, kept) = std::mem::take(&mut self.pending).into_iter().partition(|pending| of(pending));
        self.pending = kept;
        for pending in gone {
            self.answer(pending.id, Err(error.clone()));
        }
    }

    /// Takes over the ranges of a peer that is gone for good, and removes it from the electors. Returns how
    /// many addresses those are. Does nothing if the peer is within reach, or is this one.
    pub fn take_over(&mut self, peer: PeerName, now: Instant) -> u128 {
        let Some(mut ring) = self.ring.clone().filter(|_| !self.is_live(peer)) else {
            return 0;
        };
        if peer == self.config.us {
            return 0;
        }
        let taken = ring.take_over(peer, self.config.us, Takeover::Stranger);
        ring.mark_removed(peer, self.config.us);
        if ring.digest() != self.digest {
            self.set_ring(ring, now);
            self.work(now);
        }
        taken
    }

    /// Hands all our ranges to a peer within reach, if possible one that owns some already, and ends all
    /// requests and holdings in the pool. Returns the new owner. `None` if no peer is within reach or we own
    /// nothing; then nothing has changed.
    pub fn hand_over(&mut self, now: Instant) -> Option<PeerName> {
        let mut ring = self.ring.clone()?;
        let live = self.live();
        let mut owners = ring.entries().values().map(|entry| entry.owner);
        let new_owner = owners.find(|owner| live.contains(owner)).or_else(|| live.first().copied())?;
        if ring.take_over(self.config.us, new_owner, Takeover::Owner) == 0 {
            return None;
        }
        ring.mark_removed(self.config.us, new_owner);
        self.space.clear();
        self.answer_all(|_| true, &RequestError::HandedOver);
        self.set_ring(ring, now);
        // We may be gone before the new owner can ask for the ring, so the neighbours get it too.
        let recipients: BTreeSet<_> = self.sync.neighbours().chain([new_owner]).collect();
        for peer in recipients {
            self.send_ring(peer, 0);
        }
        self.work(now);
        Some(new_owner)
    }

    /// The state to save.
    pub(crate) fn saved(&self) -> Saved {
        let allocations = self.space.iter().map(|(container, addr, holding)| {
            let conflict = match holding.hold {
                Hold::Settled | Hold::Unsettled => None,
                Hold::Conflict(peer) => Some(peer),
            };
            Allocation { container: container.clone(), addr, prefix: holding.prefix, conflict }
        });
        Saved {
            us: self.config.us,
            pool: self.config.pool,
            ring: self.ring.as_ref().map(SavedRing::from_ring),
            allocations: allocations.collect(),
            acceptor: self.election.acceptor.clone(),
            votes: self.takeover.votes().clone(),
            quarantines: self.space.quarantines.saved(self.clock.last()),
        }
    }

    /// Restores a saved state into a new allocator.
    pub(crate) fn load(&mut self, saved: Saved, now: Instant) -> Result<(), LoadError> {
        let (us, pool) = (self.config.us, self.config.pool);
        if saved.us != us {
            let saved = saved.us;
            return Err(LoadError::OtherPeer { saved, us });
        }
        if saved.pool != pool {
            let saved = saved.pool;
            return Err(LoadError::OtherPool { saved, pool });
        }
        for allocation in saved.allocations {
            self.load_allocation(allocation)?;
        }
        self.election = Election::new(saved.acceptor);
        if self.config.rules.is_enforced(Rule::Votes) {
            self.takeover = TakeoverConsensus::new(saved.votes);
        }
        self.space.quarantines = Quarantines::load(saved.quarantines, self.clock.uptime(now));
        if let Some(ring) = saved.ring {
            let ring = Ring::from_parts(pool, ring)?;
            self.digest = ring.digest();
            self.ring = Some(ring);
            self.review_electorate(now);
            self.review_holdings(now);
            self.announce();
        }
        self.returning.begin(now);
        self.flush();
        Ok(())
    }

    /// Takes the addresses of this pool from another allocator's holdings, as if they had been restored: those
    /// that another peer owns are claimed.
    pub(crate) fn take_holdings(&mut self, other: &mut Self, now: Instant) {
        let pool = self.config.pool;
        let held: Vec<_> = other
            .space
            .iter()
            .filter(|(_, addr, _)| pool.contains(*addr))
            .map(|(container, addr, holding)| (container.clone(), addr, holding))
            .collect();
        if held.is_empty() {
            return;
        }
        for (container, addr, holding) in held {
            // Two containers may have the same address outside of all pools; the first one keeps it.
            if self.space.holder(addr).is_none_or(|by| *by == container) {
                let hold = match holding.hold {
                    Hold::Settled | Hold::Unsettled => Hold::Settled,
                    lost @ Hold::Conflict(_) => lost,
                };
                other.space.free(&container, addr);
                self.space.hold(&container, addr, Holding { hold, ..holding });
            }
        }
        self.dirty();
        self.review_holdings(now);
        self.work(now);
        other.dirty();
        other.work(now);
    }

    fn load_allocation(&mut self, allocation: Allocation) -> Result<(), LoadError> {
        let Allocation { container, addr, prefix, conflict } = allocation;
        let twice = self.space.holder(addr).is_some() || self.space.get(&container, addr).is_some();
        if twice || Cidr::containing(addr, prefix).is_none() {
            return Err(LoadError::Allocation { addr });
        }
        let hold = conflict.map_or(Hold::Settled, Hold::Conflict);
        self.space.hold(&container, addr, Holding { prefix, hold });
        if let Some(holder) = conflict {
            self.effect(Event::Conflict { container, addr, holder });
        }
        Ok(())
    }
}

/// State shared by all requests of one pass.
struct Pass {
    /// Addresses are settling, so nothing new is given out.
    settling: bool,
    /// Addresses that other peers claim in the ring.
    claimed: BTreeSet<Addr>,
    /// The parts of our ranges that we have a lease on.
    usable: Vec<Span>,
    /// Subnets without a free address.
    exhausted: BTreeSet<Cidr>,
}

type Outcome = Result<Answer, RequestError>;

fn claim_refusal(addr: Addr, prefix: u8) -> Option<RequestError> {
    let Some(subnet) = Cidr::containing(addr, prefix) else {
        return Some(RequestError::Prefix { addr, prefix });
    };
    let is_host = Span::hosts(subnet).contains(addr);
    (!is_host).then_some(RequestError::NotAHost { addr, prefix })
}

/// Checks a configuration.
fn check_config(config: &Config) -> Result<(), LoadError> {
    let pool = config.pool;
    let subnet = config.default_subnet;
    // An earlier release may have made such a pool. Taking part in it does no harm.
    let why = pool.unfit().filter(|why| *why != Unfit::Reserved);
    if let Some(why) = why {
        return Err(LoadError::Unfit { pool, why });
    }
    if subnet.size() < Cidr::MIN_SUBNET || !subnet.overlaps(pool) {
        return Err(LoadError::DefaultSubnet { subnet, pool });
    }
    if matches!(&config.init, Init::Seed(names) if names.is_empty()) {
        return Err(LoadError::NoSeeds);
    }
    Ok(())
}
