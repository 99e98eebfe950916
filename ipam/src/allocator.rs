//! The allocator of one pool as the caller sees it: calls in, events out.
//!
//! Each call stores its input and then runs [`Allocator::work`], which does everything that has become
//! possible: make a ring, settle addresses, answer requests, ask other peers, open barriers. So things always
//! happen in the same order.
//!
//! Each protocol is a part with its own state, which works on the shared [`Replica`]. The allocator answers requests,
//! passes messages to the parts, and is the only one to replace the ring.
//!
//! Invariants: an answer or a message comes after the [`Event::Persist`] with the state that it depends on. An
//! address given to a container is in a range that this peer owns. Creating an allocator allocates nothing.

mod allocate;
mod bootstrap;
mod exchange;
pub(crate) mod lease;
mod reconcile;
mod renewals;
mod replica;
pub(crate) mod retire;
mod reuse_without_lease;
pub(crate) mod status;
mod takeover;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use weft_wire::{Malformed, PeerName};

use self::bootstrap::Bootstrap;
use self::bootstrap::election::Election;
use self::lease::Lease;
use self::reconcile::Settling;
use self::renewals::Renewals;
use self::replica::Replica;
use self::retire::{Demand, Retiring};
use self::reuse_without_lease::Returning;
use self::takeover::TakeoverConsensus;
use crate::ContainerId;
use crate::addr::{Addr, Span, Subnet, Unfit};
use crate::allocations::{Hold, Holding};
use crate::codec::unknown;
use crate::digest::Digest;
use crate::event::{Config, Event, Init};
use crate::lease_rules::{Clock, Rule};
use crate::listing::Listing;
use crate::message::Message;
use crate::quarantine::Quarantines;
use crate::requests::{AddressRequest, FreeError, Pending, RequestError, RequestId};
use crate::ring::{Ring, SavedRing, Takeover};
use crate::space_requests::SpaceRequests;
use crate::state::{Allocation, LoadError, Saved, Votes};

/// Gives out the addresses of one pool.
#[derive(Debug, Clone)]
pub struct Allocator {
    pub(crate) replica: Replica,
    pub(crate) pending: Vec<Pending>,
    space_requests: SpaceRequests,
    /// The last request for space was refused because the ring has too many entries.
    ring_full: bool,
    bootstrap: Bootstrap,
    settling: Settling,
    pub(crate) lease: Lease,
    renewals: Renewals,
    pub(crate) takeover: TakeoverConsensus,
    returning: Returning,
    pub(crate) retiring: Retiring,
    malformed: u64,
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
        let mut allocator = Self {
            pending: Vec::new(),
            space_requests: SpaceRequests::default(),
            ring_full: false,
            bootstrap: Bootstrap::new(config.targets),
            settling: Settling::default(),
            lease: Lease::default(),
            renewals: Renewals::default(),
            takeover: TakeoverConsensus::new(Votes::default()),
            returning: Returning::default(),
            retiring: Retiring::default(),
            malformed: 0,
            replica: Replica::new(config, seed, now),
        };
        if let Some(saved) = saved {
            allocator.load(saved, now)?;
        }
        Ok(allocator)
    }

    /// Requests an address of a subnet, the default one if none is given. A container that has one there gets
    /// the same again.
    pub fn allocate(&mut self, id: RequestId, container: ContainerId, subnet: Option<Subnet>, now: Instant) {
        let subnet = subnet.unwrap_or(self.replica.config.default_subnet);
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
        self.replica.dirty();
        self.work(now);
        Ok(())
    }

    /// Frees all addresses of a container and ends its requests. Returns the addresses with their prefix
    /// lengths.
    pub fn free_all(&mut self, container: &ContainerId, now: Instant) -> Vec<(Addr, u8)> {
        let error = RequestError::Freed { container: container.clone() };
        self.answer_all(|pending| pending.is_of(container), &error);
        let held: Vec<_> = self.replica.space.of(container).collect();
        for (addr, _) in &held {
            self.release_address(container, *addr, now);
            self.replica.dirty();
        }
        self.work(now);
        held.into_iter().map(|(a, h)| (a, h.prefix)).collect()
    }

    /// A container's addresses and their prefix lengths, without those it lost to another peer.
    pub fn lookup(&self, container: &ContainerId) -> Vec<(Addr, u8)> {
        self.replica
            .space
            .of(container)
            .filter(|(_, h)| !matches!(h.hold, Hold::Conflict(_)))
            .map(|(addr, holding)| (addr, holding.prefix))
            .collect()
    }

    /// All addresses held on this host with their prefix lengths, lost ones included.
    pub fn holders(&self) -> impl Iterator<Item = (&ContainerId, Addr, u8)> {
        self.replica.space.iter().map(|(container, addr, holding)| (container, addr, holding.prefix))
    }

    /// Sets the host's uptime, sleep included; to be called before any other method.
    pub fn set_uptime(&mut self, uptime: Duration, now: Instant) {
        self.replica.clock = Clock::new(uptime.max(self.replica.clock.last()), now);
    }

    /// Sets the neighbours to which bytes cost money. The lease is renewed less often with them.
    pub fn set_metered(&mut self, metered: &BTreeSet<PeerName>) {
        self.replica.metered.clone_from(metered);
    }

    /// Sets what follows from the list of a Kubernetes cluster's nodes.
    pub fn set_listing(&mut self, listing: Listing, now: Instant) {
        self.replica.listing = listing;
        self.work(now);
    }

    /// Whether every peer within reach has announced the ring that we have.
    pub fn is_in_sync(&self) -> bool {
        !self.replica.sync.has_suspect(|peer| self.replica.is_live(peer))
    }

    /// Sets how many peers the operator named as targets.
    pub fn set_targets(&mut self, targets: usize) {
        self.bootstrap.targets = targets;
    }

    /// Sets the peers within reach, without us.
    pub fn set_reachable(&mut self, peers: BTreeSet<PeerName>, now: Instant) {
        let more = peers.difference(&self.replica.reachable).next().is_some();
        self.replica.reachable = peers;
        self.reach_changed(more, now);
    }

    /// A connection came up. Its barrier is closed until [`Event::Synced`].
    pub fn handle_connected(&mut self, neighbour: PeerName, now: Instant) {
        self.replica.sync.connect(neighbour, now);
        self.replica.forget_synced(neighbour);
        self.settling.assume_reachable(now);
        self.reach_changed(true, now);
    }

    /// A connection is gone.
    pub fn handle_disconnected(&mut self, neighbour: PeerName, now: Instant) {
        self.replica.sync.disconnect(neighbour);
        self.replica.forget_synced(neighbour);
        self.reach_changed(false, now);
    }

    /// A peer announced the digest of its ring.
    pub fn handle_digest(&mut self, peer: PeerName, digest: Digest, now: Instant) {
        if peer != self.replica.config.us {
            self.replica.sync.suspect(peer, digest, self.replica.digest, now);
            self.work(now);
        }
    }

    /// Handles a message from another peer's allocator.
    ///
    /// # Errors
    /// The message is malformed. It is counted, and nothing else changes.
    pub fn handle_message(&mut self, from: PeerName, bytes: &[u8], now: Instant) -> Result<(), Malformed> {
        let done = match Message::parse(bytes, self.replica.config.pool) {
            // A peer with our own name: its state must not be mixed up with ours.
            Ok(_) if from == self.replica.config.us => Err(unknown("sender, which has our own name", 0)),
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
        self.replica.poll_event()
    }

    /// When to call [`Self::handle_timeout`], and what for.
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        let sync = self.replica.sync.deadline(|peer| self.replica.is_live(peer));
        let has_ring = self.replica.ring.is_some();
        let timers = [
            (self.bootstrap.deadline(&self.replica, &self.pending), "make a ring"),
            (sync, "ask for a peer's ring"),
            (self.settling.deadline(), "wait for addresses to settle"),
            (self.space_requests.deadline().filter(|_| has_ring), "ask for space again"),
            (self.lease.deadline(&self.replica), "renew the lease"),
            (self.takeover.deadline(), "decide about a dead peer"),
            (self.quarantine_deadline(), "end a quarantine"),
            (self.retiring.deadline(&self.replica), "give up a range that nobody needs"),
        ];
        timers.into_iter().filter_map(|(at, why)| at.map(|at| (at, why))).min_by_key(|(at, _)| *at)
    }

    /// The pool.
    pub const fn pool(&self) -> Subnet {
        self.replica.config.pool
    }

    /// The peer to which our ring gives an address; `None` outside of the pool, or without a ring.
    pub fn owner_of(&self, addr: Addr) -> Option<PeerName> {
        self.replica.ring.as_ref()?.owner_of(addr)
    }

    /// The digest of our ring, [`Digest::NONE`] without one.
    pub const fn digest(&self) -> Digest {
        self.replica.digest
    }

    /// Does everything that has become possible, then releases the resulting events.
    pub(crate) fn work(&mut self, now: Instant) {
        if let Some(ring) = self.bootstrap.seek_ring(&mut self.replica, &self.pending, now) {
            self.publish_ring(ring, now);
        }
        if let Some(ring) = self.settling.reconcile_claims(&mut self.replica, now) {
            self.set_ring(ring, now);
        }
        self.settling.ask_and_answer(&mut self.replica, now);
        self.step_takeover(now);
        self.release_quarantined(now);
        self.review_returning(now);
        self.lease.ask_electors(&mut self.replica, &self.takeover, &self.returning, now);
        self.serve(now);
        self.ask(now);
        let live = self.replica.live();
        let questions = self.replica.sync.questions(self.replica.digest, |peer| live.contains(&peer), now);
        for (peer, nonce) in questions {
            let digest = self.replica.digest;
            self.replica.send(peer, &Message::Sync { nonce, digest });
        }
        if !self.settling.is_waiting(&self.replica, now) && !self.settling.undecided(&self.replica, now) {
            for peer in self.replica.sync.open() {
                self.replica.effect(Event::Synced { peer });
            }
        }
        let demand = self.demand();
        self.retiring.step(&mut self.replica, demand, now);
        self.flush();
    }

    /// Replaces our ring, and updates all that depends on it.
    fn set_ring(&mut self, ring: Ring, now: Instant) {
        self.replica.digest = ring.digest();
        self.settling.know(self.replica.digest);
        self.replica.ring = Some(ring);
        self.bootstrap.end();
        self.replica.dirty();
        self.review_electorate(now);
        self.settling.review_holdings(&mut self.replica, now);
        self.reconsider_requests(now);
        self.replica.announce();
    }

    /// Adopts a ring that was made here, and sends it to every live peer.
    fn publish_ring(&mut self, ring: Ring, now: Instant) {
        self.set_ring(ring, now);
        for peer in self.replica.live() {
            self.replica.send_ring(peer, 0);
        }
    }

    /// Publishes the ring that a decision of the electors has made.
    fn enact(&mut self, ring: Ring, now: Instant) {
        // A peer that was taken over may be within reach. It claims what its containers hold first.
        self.settling.await_settling_of(&self.replica, &ring, now);
        self.publish_ring(ring, now);
    }

    fn step_takeover(&mut self, now: Instant) {
        if !self.takeover.begin_look(now) {
            return;
        }
        let next_silence = self.renewals.next_silence(&self.replica, now);
        if let Some(ring) = self.takeover.step(&mut self.replica, &self.renewals, now) {
            self.enact(ring, now);
        }
        self.takeover.schedule(next_silence);
    }

    /// Tells the parts that depend on the electors that the ring was replaced or restored.
    fn review_electorate(&mut self, now: Instant) {
        let Some(ring) = &self.replica.ring else {
            return;
        };
        if self.renewals.follow_ring(&self.replica, ring, now) {
            self.lease.clear();
        }
        if self.takeover.begin(ring.id(), ring.electorate().next_decision()) {
            self.replica.dirty();
        }
        self.lease.renew_soon(&self.replica, &self.takeover, now);
    }

    /// First and last address of each part of our ranges that we may use, for simulations.
    pub fn usable_ranges(&self, now: Instant) -> Vec<(Addr, Addr)> {
        self.usable(now).into_iter().filter_map(Span::ends).collect()
    }

    /// The parts of our ranges that we have a lease on.
    fn usable(&self, now: Instant) -> Vec<Span> {
        self.lease.usable(&self.replica, &self.takeover, now)
    }

    /// Whether we have a lease on all that we own.
    fn is_leased(&self, now: Instant) -> bool {
        self.lease.is_leased(&self.replica, &self.takeover, now)
    }

    /// Frees an address of a container; returns whether the container held it.
    fn release_address(&mut self, container: &ContainerId, addr: Addr, now: Instant) -> bool {
        let holding = self.replica.space.get(container, addr);
        if !self.replica.space.free(container, addr) {
            return false;
        }
        if holding.is_some_and(|holding| holding.hold == Hold::Settled) {
            self.returning.remember(addr);
            self.review_returning(now);
        }
        true
    }

    fn review_returning(&mut self, now: Instant) {
        self.returning.review(&self.replica, || self.lease.usable(&self.replica, &self.takeover, now), now);
    }

    /// Asks the other peers at once whether the pool may be removed.
    pub(crate) fn retire_now(&mut self, now: Instant) {
        self.retiring.order();
        self.work(now);
    }

    /// When the peers agreed to remove the pool, unless it is needed again.
    pub(crate) fn gone_since(&self) -> Option<Instant> {
        self.retiring.gone_since(&self.replica, self.demand())
    }

    fn demand(&self) -> Demand {
        Demand { has_requests: !self.pending.is_empty(), has_returning: !self.returning.is_empty() }
    }

    fn reach_changed(&mut self, more: bool, now: Instant) {
        self.reconsider_requests(now);
        if more {
            self.bootstrap.hurry(&mut self.replica.rng, now);
            self.settling.hurry(now);
        }
        self.work(now);
    }

    fn release_quarantined(&mut self, now: Instant) {
        if self.replica.space.quarantines.expire(self.replica.clock.uptime(now)) {
            self.replica.dirty();
        }
    }

    fn quarantine_deadline(&self) -> Option<Instant> {
        self.replica.space.quarantines.next().map(|uptime| self.replica.clock.instant(uptime))
    }

    fn reconsider_requests(&mut self, now: Instant) {
        let live = self.replica.live();
        if let Some(ring) = &self.replica.ring {
            self.space_requests.reconsider(ring, |peer| live.contains(&peer), now);
        }
    }

    pub(crate) fn flush(&mut self) {
        let changed = self.replica.is_dirty().then(|| self.saved());
        self.replica.flush(changed);
    }

    /// Takes over the ranges of a peer that is gone for good, and removes it from the electors. Returns how
    /// many addresses those are. Does nothing if the peer is within reach, or is this one.
    pub fn take_over(&mut self, peer: PeerName, now: Instant) -> u128 {
        let Some(mut ring) = self.replica.ring.clone().filter(|_| !self.replica.is_live(peer)) else {
            return 0;
        };
        if peer == self.replica.config.us {
            return 0;
        }
        let taken = ring.take_over(peer, self.replica.config.us, Takeover::Stranger);
        ring.mark_removed(peer, self.replica.config.us);
        if ring.digest() != self.replica.digest {
            self.set_ring(ring, now);
            self.work(now);
        }
        taken
    }

    /// Hands all our ranges to a peer within reach, and ends all requests and holdings in the pool. If possible, that
    /// peer is not `ephemeral` and owns some ranges already. Returns the new owner. `None` if no peer is within reach
    /// or we own nothing; then nothing has changed.
    pub fn hand_over(&mut self, ephemeral: &BTreeSet<PeerName>, now: Instant) -> Option<PeerName> {
        let mut ring = self.replica.ring.clone()?;
        let live = self.replica.live();
        let live_owners = ring.entries().values().map(|entry| entry.owner).filter(|owner| live.contains(owner));
        let new_owner = live_owners.chain(live.iter().copied()).min_by_key(|peer| ephemeral.contains(peer))?;
        if ring.take_over(self.replica.config.us, new_owner, Takeover::Owner) == 0 {
            return None;
        }
        ring.mark_removed(self.replica.config.us, new_owner);
        self.replica.space.clear();
        self.answer_all(|_| true, &RequestError::HandedOver);
        self.set_ring(ring, now);
        // We may be gone before the new owner can ask for the ring, so the neighbours get it too.
        let recipients: BTreeSet<_> = self.replica.sync.neighbours().chain([new_owner]).collect();
        for peer in recipients {
            self.replica.send_ring(peer, 0);
        }
        self.work(now);
        Some(new_owner)
    }

    /// The state to save.
    pub(crate) fn saved(&self) -> Saved {
        let allocations = self.replica.space.iter().map(|(container, addr, holding)| {
            let conflict = match holding.hold {
                Hold::Settled | Hold::Unsettled => None,
                Hold::Conflict(peer) => Some(peer),
            };
            Allocation { container: container.clone(), addr, prefix: holding.prefix, conflict }
        });
        Saved {
            us: self.replica.config.us,
            pool: self.replica.config.pool,
            ring: self.replica.ring.as_ref().map(SavedRing::from_ring),
            allocations: allocations.collect(),
            acceptor: self.bootstrap.election.acceptor.clone(),
            votes: self.takeover.votes().clone(),
            quarantines: self.replica.space.quarantines.saved(self.replica.clock.last()),
        }
    }

    /// Restores a saved state into a new allocator.
    fn load(&mut self, saved: Saved, now: Instant) -> Result<(), LoadError> {
        let (us, pool) = (self.replica.config.us, self.replica.config.pool);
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
        self.bootstrap.election = Election::new(saved.acceptor);
        if self.replica.config.rules.is_enforced(Rule::Votes) {
            self.takeover = TakeoverConsensus::new(saved.votes);
        }
        self.replica.space.quarantines = Quarantines::load(saved.quarantines, self.replica.clock.uptime(now));
        if let Some(ring) = saved.ring {
            let ring = Ring::from_parts(pool, ring)?;
            self.replica.digest = ring.digest();
            self.replica.ring = Some(ring);
            self.review_electorate(now);
            self.settling.review_holdings(&mut self.replica, now);
            self.replica.announce();
        }
        self.returning.begin(now);
        self.flush();
        Ok(())
    }

    /// Takes the addresses of this pool from another allocator's holdings, as if they had been restored: those
    /// that another peer owns are claimed.
    pub(crate) fn take_holdings(&mut self, other: &mut Self, now: Instant) {
        let pool = self.replica.config.pool;
        let held: Vec<_> = other
            .replica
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
            if self.replica.space.holder(addr).is_none_or(|by| *by == container) {
                let hold = match holding.hold {
                    Hold::Settled | Hold::Unsettled => Hold::Settled,
                    lost @ Hold::Conflict(_) => lost,
                };
                other.replica.space.free(&container, addr);
                self.replica.space.hold(&container, addr, Holding { hold, ..holding });
            }
        }
        self.replica.dirty();
        self.settling.review_holdings(&mut self.replica, now);
        self.work(now);
        other.replica.dirty();
        other.work(now);
    }

    fn load_allocation(&mut self, allocation: Allocation) -> Result<(), LoadError> {
        let Allocation { container, addr, prefix, conflict } = allocation;
        let twice = self.replica.space.holder(addr).is_some() || self.replica.space.get(&container, addr).is_some();
        if twice || Subnet::containing(addr, prefix).is_none() {
            return Err(LoadError::Allocation { addr });
        }
        let hold = conflict.map_or(Hold::Settled, Hold::Conflict);
        self.replica.space.hold(&container, addr, Holding { prefix, hold });
        if let Some(holder) = conflict {
            self.replica.effect(Event::Conflict { container, addr, holder });
        }
        Ok(())
    }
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
    if subnet.size() < Subnet::MIN_SUBNET || !subnet.overlaps(pool) {
        return Err(LoadError::DefaultSubnet { subnet, pool });
    }
    if matches!(&config.init, Init::Seed(names) if names.is_empty()) {
        return Err(LoadError::NoSeeds);
    }
    Ok(())
}
