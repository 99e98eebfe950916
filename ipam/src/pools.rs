//! All pools of one peer, with an [`Allocator`] for each.
//!
//! Some pools are configured, and the first of them is the *default* one. Others are added while the peer runs,
//! for networks with a subnet of their own. A peer also *joins* each pool that it hears of, even if no
//! container here needs it: a barrier must hold back frames until all addresses in them are settled. A peer
//! without a configured pool joins as an observer.
//!
//! Of two pools that overlap, one lies inside the other. The smaller one is *dissolved* in the larger one as
//! soon as a peer knows both: the addresses of its containers are claimed there, as in a reconciliation. A
//! configured pool is never dissolved; peers whose configured pools overlap refuse each other.
//!
//! Invariants: no two pools here overlap. A connection is synced when all its pools are.
//!
//! Pools are joined, and those inside of larger ones dissolved. Invariant: what moves from one pool to another is saved in its new place before it is deleted in the old
//! one.

mod removing;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};
use thiserror::Error;
use weft_wire::{Malformed, PeerName};

use crate::ContainerId;
use crate::addr::{Addr, Subnet, Unfit};
use crate::allocator::Allocator;
use crate::allocator::lease::HandedLease;
use crate::digest::Digest;
use crate::event::{Config, Event, Init};
use crate::lease_rules::{Clock, Rules, Times};
use crate::listing::Listing;
use crate::message::pool_of;
use crate::paxos::Acceptor;
use crate::requests::{Answer, FreeError, RequestError, RequestId};
use crate::state::{Allocation, LoadError, Saved, Votes};

/// The most pools of a peer. The ring of each can take up to a megabyte.
pub const MAX_POOLS: usize = 128;

/// The settings for all pools of a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoolsConfig {
    /// Who we are.
    pub us: PeerName,
    /// The configured pools, the default one first; none if this host gives out no addresses.
    pub pools: Vec<Subnet>,
    /// The subnets for requests that name none: each is for the configured pool that it overlaps. Without one,
    /// that is the whole pool.
    pub default_subnets: Vec<Subnet>,
    /// How the first ring of each pool is made.
    pub init: Init,
    /// How many peers the operator named as targets.
    pub targets: usize,
    /// Whether another system gives out addresses of the configured pools too; see [`crate::Config::shared`].
    pub shared: bool,
    /// The durations of leases and takeovers; the same on every peer.
    pub times: Times,
    /// The safety rules; only tests switch one off.
    pub rules: Rules,
    /// The host's uptime, sleep included (CLOCK_BOOTTIME).
    pub uptime: Duration,
}

/// Why a pool cannot be added.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum AddPoolError {
    /// It cannot be used for container addresses.
    #[error("no addresses can be given out of the range {pool}: {why}")]
    Unfit {
        /// The pool.
        pool: Subnet,
        /// Why not.
        why: Unfit,
    },
    /// It would contain an existing pool.
    #[error("the range {pool} overlaps the range {with}, which is in use")]
    Overlaps {
        /// The pool.
        pool: Subnet,
        /// The existing pool.
        with: Subnet,
    },
    /// There are [`MAX_POOLS`].
    #[error("there are {MAX_POOLS} address ranges already, and no more can be kept")]
    TooMany,
}

/// The allocators of all pools.
#[derive(Debug, Clone)]
pub struct Pools {
    config: PoolsConfig,
    rng: ChaCha20Rng,
    clock: Clock,
    allocators: BTreeMap<Subnet, Allocator>,
    /// Neighbours whose barrier is closed, and the pools it waits for.
    unsynced: BTreeMap<PeerName, BTreeSet<Subnet>>,
    /// Requests for rings of several pools, each of which answers.
    priming: BTreeMap<RequestId, Priming>,
    /// Requests to remove a pool.
    removing: BTreeMap<RequestId, Subnet>,
    neighbours: BTreeSet<PeerName>,
    reachable: BTreeSet<PeerName>,
    listing: Listing,
    /// Pools of other peers that cannot be ours too, and why.
    conflicting: BTreeMap<(Subnet, PeerName), AddPoolError>,
    /// How many conflicting pools were not recorded for lack of room.
    left_out: u64,
    /// Pools that were removed, and until when only an objection brings them back.
    gone: BTreeMap<Subnet, Instant>,
    /// Delivered after the events of the allocators. So what moved from one pool to another is saved in its new
    /// place before it is deleted in the old one.
    out: VecDeque<Event>,
}

impl Pools {
    /// Creates the configured pools and restores the saved ones. All randomness comes from the seed.
    ///
    /// # Errors
    /// A saved state is another peer's or damaged, or the configuration is invalid.
    pub fn new(config: PoolsConfig, saved: Vec<Saved>, seed: [u8; 32], now: Instant) -> Result<Self, LoadError> {
        let mut pools = Self {
            rng: ChaCha20Rng::from_seed(seed),
            clock: Clock::new(config.uptime, now),
            allocators: BTreeMap::new(),
            unsynced: BTreeMap::new(),
            priming: BTreeMap::new(),
            removing: BTreeMap::new(),
            listing: Listing::default(),
            neighbours: BTreeSet::new(),
            reachable: BTreeSet::new(),
            conflicting: BTreeMap::new(),
            left_out: 0,
            gone: BTreeMap::new(),
            out: VecDeque::new(),
            config,
        };
        let mut saved: BTreeMap<Subnet, Saved> = saved.into_iter().map(|s| (s.pool, s)).collect();
        for pool in pools.config.pools.clone() {
            if let Some(other) = pools.overlapping(pool) {
                return Err(LoadError::Overlap { pool, other });
            }
            let state = saved.remove(&pool);
            pools.insert(pool, state, now)?;
        }
        // The largest first, so that smaller ones can be dissolved in it. A saved pool around a configured one
        // stays on the disk, for a start with other arguments.
        let mut saved: Vec<Saved> = saved.into_values().collect();
        saved.sort_by_key(|state| state.pool.prefix());
        for state in saved {
            let pool = state.pool;
            match pools.overlapping(pool) {
                None => pools.insert(pool, Some(state), now)?,
                Some(around) if around.prefix() < pool.prefix() => {
                    let old = pools.build(pool, Some(state), now)?;
                    pools.dissolve(old, around, now);
                }
                Some(_) => {}
            }
        }
        Ok(pools)
    }

    /// Adds a pool for a subnet, unless there is one that contains it; returns the pool.
    ///
    /// # Errors
    /// See [`AddPoolError`]; nothing was changed.
    pub fn add(&mut self, subnet: Subnet, now: Instant) -> Result<Subnet, AddPoolError> {
        if let Some(pool) = self.overlapping(subnet) {
            return if pool.prefix() <= subnet.prefix() {
                Ok(pool)
            } else {
                Err(AddPoolError::Overlaps { pool: subnet, with: pool })
            };
        }
        self.join(subnet, now)?;
        Ok(subnet)
    }

    /// Requests an address of a subnet, the default one if none is given; see [`Allocator::allocate`].
    pub fn allocate(&mut self, id: RequestId, container: ContainerId, subnet: Option<Subnet>, now: Instant) {
        let pool = subnet.and_then(|subnet| self.overlapping(subnet)).or_else(|| self.default_pool());
        match pool.and_then(|pool| self.allocators.get_mut(&pool)) {
            Some(allocator) => allocator.allocate(id, container, subnet, now),
            None => self.answer(id, Err(RequestError::NoPool)),
        }
    }

    /// Claims one particular address; see [`Allocator::claim`]. Addresses outside of all pools are up to the
    /// operator.
    pub fn claim(&mut self, id: RequestId, container: ContainerId, addr: Addr, prefix: u8, now: Instant) {
        let pool = self.pool_with(addr).or_else(|| self.default_pool());
        match pool.and_then(|pool| self.allocators.get_mut(&pool)) {
            Some(allocator) => allocator.claim(id, container, addr, prefix, now),
            None => self.answer(id, Ok(Answer::Claimed)),
        }
    }

    /// Withdraws a request; there will be no answer to it.
    pub fn cancel(&mut self, id: RequestId) {
        self.priming.remove(&id);
        self.removing.remove(&id);
        self.allocators.values_mut().for_each(|a| a.cancel(id));
    }

    /// Frees an address of a container.
    ///
    /// # Errors
    /// The container does not hold it.
    pub fn free(&mut self, container: &ContainerId, addr: Addr, now: Instant) -> Result<(), FreeError> {
        let mut held = self.allocators.values_mut();
        match held.find(|a| a.replica.space.get(container, addr).is_some()) {
            Some(allocator) => allocator.free(container, addr, now),
            None => Err(FreeError::NotHeld { container: container.clone(), addr }),
        }
    }

    /// Frees all addresses of a container and ends its requests. Returns the addresses with their prefix
    /// lengths, in order.
    pub fn free_all(&mut self, container: &ContainerId, now: Instant) -> Vec<(Addr, u8)> {
        let all = self.allocators.values_mut();
        let mut freed: Vec<_> = all.flat_map(|a| a.free_all(container, now)).collect();
        freed.sort_unstable();
        freed
    }

    /// A container's addresses and their prefix lengths in order, without those it lost.
    pub fn lookup(&self, container: &ContainerId) -> Vec<(Addr, u8)> {
        let all = self.allocators.values();
        let mut held: Vec<_> = all.flat_map(|a| a.lookup(container)).collect();
        held.sort_unstable();
        held
    }

    /// All addresses held on this host with their prefix lengths, lost ones included.
    pub fn holders(&self) -> impl Iterator<Item = (&ContainerId, Addr, u8)> {
        self.allocators.values().flat_map(Allocator::holders)
    }

    /// Takes over the ranges of a peer that is gone for good, in every pool; returns how many addresses those
    /// are. See [`Allocator::take_over`].
    pub fn take_over(&mut self, peer: PeerName, now: Instant) -> u128 {
        self.allocators.values_mut().map(|a| a.take_over(peer, now)).sum()
    }

    /// Hands all our ranges to other peers. Returns the new owner in the first pool where we had any. See
    /// [`Allocator::hand_over`].
    pub fn hand_over(&mut self, ephemeral: &BTreeSet<PeerName>, now: Instant) -> Option<PeerName> {
        let all = self.allocators.values_mut();
        let new_owners: Vec<_> = all.filter_map(|a| a.hand_over(ephemeral, now)).collect();
        new_owners.first().copied()
    }

    /// Sets the neighbours to which bytes cost money, for the pools that there are.
    pub fn set_metered(&mut self, metered: &BTreeSet<PeerName>) {
        self.allocators.values_mut().for_each(|a| a.set_metered(metered));
    }

    /// Sets what follows from the list of a Kubernetes cluster's nodes.
    pub fn set_listing(&mut self, listing: Listing, now: Instant) {
        if listing != self.listing {
            self.allocators.values_mut().for_each(|allocator| allocator.set_listing(listing.clone(), now));
            self.listing = listing;
        }
    }

    /// Sets how many peers the operator named as targets.
    pub fn set_targets(&mut self, targets: usize) {
        self.config.targets = targets;
        self.allocators.values_mut().for_each(|a| a.set_targets(targets));
    }

    /// Sets the host's uptime, sleep included; to be called before any other method.
    pub fn set_uptime(&mut self, uptime: Duration, now: Instant) {
        self.clock = Clock::new(uptime.max(self.clock.last()), now);
        for allocator in self.allocators.values_mut() {
            allocator.set_uptime(uptime, now);
        }
    }

    /// Sets the peers within reach, without us.
    pub fn set_reachable(&mut self, peers: BTreeSet<PeerName>, now: Instant) {
        for allocator in self.allocators.values_mut() {
            allocator.set_reachable(peers.clone(), now);
        }
        self.reachable = peers;
    }

    /// A connection came up. Its barrier is closed until [`Event::Synced`].
    pub fn handle_connected(&mut self, neighbour: PeerName, now: Instant) {
        self.forget_synced(neighbour);
        self.neighbours.insert(neighbour);
        let pools = self.allocators.keys().copied().collect();
        self.unsynced.insert(neighbour, pools);
        for allocator in self.allocators.values_mut() {
            allocator.handle_connected(neighbour, now);
        }
        self.open(neighbour);
    }

    /// The leases, for a successor that starts from the state as it is now.
    pub fn leases(&self) -> Vec<HandedLease> {
        let all = self.allocators.iter();
        all.flat_map(|(pool, one)| one.lease.hand_over(*pool)).collect()
    }

    /// Takes over the [`Self::leases`] of a predecessor.
    pub fn resume_leases(&mut self, leases: &[HandedLease], now: Instant) {
        for lease in leases {
            if let Some(allocator) = self.allocators.get_mut(&lease.pool) {
                allocator.lease.resume(lease, now);
            }
        }
    }

    /// A connection is gone.
    pub fn handle_disconnected(&mut self, neighbour: PeerName, now: Instant) {
        self.forget_synced(neighbour);
        self.neighbours.remove(&neighbour);
        self.unsynced.remove(&neighbour);
        for allocator in self.allocators.values_mut() {
            allocator.handle_disconnected(neighbour, now);
        }
    }

    /// A peer announced the digest of its ring of a pool.
    pub fn handle_digest(&mut self, peer: PeerName, pool: Subnet, digest: Digest, now: Instant) {
        if let Some(allocator) = self.allocator_for(peer, pool, now) {
            allocator.handle_digest(peer, digest, now);
        }
    }

    /// A peer no longer announces a ring for this pool.
    pub fn handle_digest_gone(&mut self, peer: PeerName, pool: Subnet) {
        self.conflicting.remove(&(pool, peer));
    }

    /// Handles a message from another peer's allocator. A message about a pool that cannot be ours too is
    /// dropped; see [`Self::conflicting`].
    ///
    /// # Errors
    /// The message is malformed. It is counted, and nothing else changes.
    pub fn handle_message(&mut self, from: PeerName, bytes: &[u8], now: Instant) -> Result<(), Malformed> {
        let pool = pool_of(bytes)?;
        if self.answer_without(from, pool, bytes) {
            return Ok(());
        }
        match self.allocator_for(from, pool, now) {
            Some(allocator) => allocator.handle_message(from, bytes, now),
            None => Ok(()),
        }
    }

    /// Call this when the deadline from [`Self::poll_timeout`] is reached.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.allocators.values_mut().for_each(|a| a.handle_timeout(now));
    }

    /// What the caller has to do next.
    pub fn poll_event(&mut self) -> Option<Event> {
        loop {
            let mut all = self.allocators.iter_mut();
            let next = all.find_map(|(pool, a)| Some((*pool, a.poll_event()?)));
            let Some((pool, event)) = next else {
                self.forget_unused();
                return self.out.pop_front();
            };
            match event {
                Event::Synced { peer } => {
                    if let Some(pools) = self.unsynced.get_mut(&peer) {
                        pools.remove(&pool);
                    }
                    self.open(peer);
                }
                Event::Answer { id, result } => {
                    if let Some(result) = self.answered(id, result) {
                        return Some(Event::Answer { id, result });
                    }
                }
                other @ (Event::Persist(_)
                | Event::Joined(_)
                | Event::Forget(_)
                | Event::Send { .. }
                | Event::Announce { .. }
                | Event::Conflict { .. }) => return Some(other),
            }
        }
    }

    /// When to call [`Self::handle_timeout`], and what for.
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        self.allocators.values().filter_map(Allocator::poll_timeout).min_by_key(|(at, _)| *at)
    }

    /// All allocators, that of the default pool first.
    pub fn iter(&self) -> impl Iterator<Item = &Allocator> {
        let default = self.default_pool();
        let all = self.allocators.values();
        let others = all.filter(move |a| Some(a.pool()) != default);
        self.default_allocator().into_iter().chain(others)
    }

    /// The allocator of the default pool.
    pub fn default_allocator(&self) -> Option<&Allocator> {
        self.allocators.get(&self.default_pool()?)
    }

    /// Pools of other peers that cannot be ours too, each with one of the peers and the reason. No frames flow
    /// to those peers.
    pub fn conflicting(&self) -> impl Iterator<Item = (Subnet, PeerName, AddPoolError)> {
        let mut here = self.conflicting.iter().filter(|((_, peer), _)| self.is_here(peer)).peekable();
        std::iter::from_fn(move || {
            let ((pool, peer), why) = here.next()?;
            while here.next_if(|((next, _), _)| next == pool).is_some() {}
            Some((*pool, *peer, *why))
        })
    }

    /// How many such pools were not recorded because of [`MAX_CONFLICTING`]. No frames flow to their peers
    /// either, but the reason is not shown.
    pub fn left_out(&self) -> u64 {
        self.left_out
    }

    /// Whether a peer is within reach. What it announced is kept while it is not, since it is not repeated.
    fn is_here(&self, peer: &PeerName) -> bool {
        self.reachable.contains(peer) || self.neighbours.contains(peer)
    }

    fn default_pool(&self) -> Option<Subnet> {
        self.config.pools.first().copied()
    }

    fn overlapping(&self, subnet: Subnet) -> Option<Subnet> {
        self.allocators.keys().copied().find(|pool| pool.overlaps(subnet))
    }

    fn pool_with(&self, addr: Addr) -> Option<Subnet> {
        self.allocators.keys().copied().find(|pool| pool.contains(addr))
    }

    /// Opens the barrier of a neighbour if it waits for no pool any more.
    fn open(&mut self, peer: PeerName) {
        if self.unsynced.get(&peer).is_some_and(BTreeSet::is_empty) {
            self.unsynced.remove(&peer);
            self.out.push_back(Event::Synced { peer });
        }
    }

    /// Drops events of an earlier connection, which must not open the barrier of a later one.
    fn forget_synced(&mut self, neighbour: PeerName) {
        let stale = |event: &Event| matches!(event, Event::Synced { peer } if *peer == neighbour);
        self.out.retain(|event| !stale(event));
    }

    fn answer(&mut self, id: RequestId, result: Result<Answer, RequestError>) {
        self.out.push_back(Event::Answer { id, result });
    }

    /// Forgets all that other peers have told this one: rings, votes, conflicts, and pools that are neither
    /// configured nor used here. Containers keep their addresses, which are claimed in the ring that arrives next,
    /// and requests keep waiting.
    pub fn forget_rings(&mut self, now: Instant) {
        self.conflicting.clear();
        self.out.retain(|e| !matches!(e, Event::Send { .. }));
        for pool in self.allocators.keys().copied().collect::<Vec<_>>() {
            let is_configured = self.is_configured(pool);
            // A vote for the first ring must not be forgotten.
            if is_configured && self.allocators.get(&pool).is_some_and(|a| a.replica.ring.is_none()) {
                continue;
            }
            let Some(mut old) = self.allocators.remove(&pool) else {
                continue;
            };
            let events = std::iter::from_fn(|| old.poll_event());
            self.out.extend(events.filter(|e| matches!(e, Event::Answer { .. })));
            let saved = without_ring(old.saved());
            let is_used = !saved.allocations.is_empty() || !old.pending.is_empty();
            if (is_configured || is_used) && self.insert(pool, Some(saved), now).is_ok() {
                if let Some(allocator) = self.allocators.get_mut(&pool) {
                    allocator.pending = old.pending;
                    allocator.replica.dirty();
                    allocator.work(now);
                }
            } else {
                for pools in self.unsynced.values_mut() {
                    pools.remove(&pool);
                }
                self.out.push_back(Event::Forget(pool));
            }
        }
        for neighbour in self.neighbours.clone() {
            self.handle_connected(neighbour, now);
        }
    }

    /// Requests a ring for the default pool of each family. Other pools get theirs at the first request for an
    /// address.
    pub fn prime(&mut self, id: RequestId, now: Instant) {
        let pools = Subnet::first_of_each_family(&self.config.pools);
        if pools.is_empty() {
            return self.answer(id, Err(RequestError::NoPool));
        }
        let (left, failed) = (pools.len(), None);
        self.priming.insert(id, Priming { left, failed });
        for pool in pools {
            if let Some(allocator) = self.allocators.get_mut(&pool) {
                allocator.prime(id, now);
            }
        }
    }

    /// Takes the answer of one pool. Returns the answer to the whole request once all pools have answered.
    fn answered(
        &mut self,
        id: RequestId,
        result: Result<Answer, RequestError>,
    ) -> Option<Result<Answer, RequestError>> {
        let Some(priming) = self.priming.get_mut(&id) else {
            return Some(result);
        };
        priming.left -= 1;
        if priming.left > 0 {
            priming.failed = result.err();
            return None;
        }
        let failed = self.priming.remove(&id)?.failed;
        Some(failed.map_or(result, Err))
    }

    /// The allocator of a pool that another peer has. We join the pool if we have not yet.
    fn allocator_for(&mut self, peer: PeerName, pool: Subnet, now: Instant) -> Option<&mut Allocator> {
        let inside = |other: &Subnet| other.overlaps(pool) && other.prefix() < pool.prefix();
        // The peer dissolves its pool when it hears of ours.
        if self.allocators.keys().any(|other| inside(other) && !self.is_configured(*other)) {
            return None;
        }
        let is_here = self.allocators.contains_key(&pool);
        if !is_here && self.gone.get(&pool).is_some_and(|until| now < *until) {
            return None;
        }
        let joined = if is_here { Ok(()) } else { self.join(pool, now).map(drop) };
        if let Err(why) = joined {
            if self.conflicting.len() >= MAX_CONFLICTING {
                let (reachable, neighbours) = (&self.reachable, &self.neighbours);
                let is_here = |peer: &PeerName| reachable.contains(peer) || neighbours.contains(peer);
                self.conflicting.retain(|(_, peer), _| is_here(peer));
            }
            if self.conflicting.len() < MAX_CONFLICTING || self.conflicting.contains_key(&(pool, peer)) {
                self.conflicting.insert((pool, peer), why);
            } else {
                self.left_out += 1;
            }
            return None;
        }
        self.allocators.get_mut(&pool)
    }

    /// Joins a pool, and dissolves those inside of it.
    fn join(&mut self, pool: Subnet, now: Instant) -> Result<(), AddPoolError> {
        let overlapping: Vec<_> = self.allocators.keys().filter(|other| other.overlaps(pool)).copied().collect();
        let larger = |other: &&Subnet| other.prefix() <= pool.prefix() || self.is_configured(**other);
        if let Some(with) = overlapping.iter().find(larger) {
            return Err(AddPoolError::Overlaps { pool, with: *with });
        }
        if self.allocators.len() >= MAX_POOLS {
            return Err(AddPoolError::TooMany);
        }
        if let Some(why) = pool.unfit() {
            return Err(AddPoolError::Unfit { pool, why });
        }
        let full = |_| AddPoolError::TooMany;
        self.insert(pool, None, now).map_err(full)?;
        for inside in overlapping {
            if let Some(old) = self.allocators.remove(&inside) {
                self.dissolve(old, pool, now);
            }
        }
        Ok(())
    }

    fn is_configured(&self, pool: Subnet) -> bool {
        self.config.pools.contains(&pool)
    }

    /// Adds an allocator that knows what the others know. Addresses of the pool that were only recorded so far
    /// are claimed.
    fn insert(&mut self, pool: Subnet, saved: Option<Saved>, now: Instant) -> Result<(), LoadError> {
        let mut allocator = self.build(pool, saved, now)?;
        allocator.set_reachable(self.reachable.clone(), now);
        for neighbour in &self.neighbours {
            allocator.handle_connected(*neighbour, now);
        }
        for pools in self.unsynced.values_mut() {
            pools.insert(pool);
        }
        for other in self.allocators.values_mut() {
            allocator.take_holdings(other, now);
        }
        self.allocators.insert(pool, allocator);
        self.review_room();
        self.out.push_back(Event::Joined(pool));
        Ok(())
    }

    fn build(&mut self, pool: Subnet, saved: Option<Saved>, now: Instant) -> Result<Allocator, LoadError> {
        let mut subnets = self.config.default_subnets.iter().copied();
        let subnet = subnets.find(|subnet| subnet.overlaps(pool) && self.is_configured(pool));
        let config = Config {
            us: self.config.us,
            pool,
            default_subnet: subnet.unwrap_or(pool),
            init: if self.config.pools.is_empty() { Init::Observer } else { self.config.init.clone() },
            targets: self.config.targets,
            shared: self.config.shared && self.is_configured(pool),
            times: self.config.times,
            rules: self.config.rules,
            uptime: self.clock.uptime(now),
        };
        let mut seed = [0; 32];
        self.rng.fill_bytes(&mut seed);
        let mut allocator = Allocator::new(config, saved, seed, now)?;
        allocator.retiring.allowed = !self.is_configured(pool);
        allocator.replica.listing = self.listing.clone();
        // A configured pool is announced before it has a ring: distant peers have no other way to learn that
        // theirs overlaps it.
        if self.is_configured(pool) && allocator.digest() == Digest::NONE {
            allocator.replica.announce();
            allocator.flush();
        }
        Ok(allocator)
    }

    /// Moves the holdings and requests of a pool to the one around it.
    fn dissolve(&mut self, mut old: Allocator, around: Subnet, now: Instant) {
        let pool = old.replica.config.pool;
        for pools in self.unsynced.values_mut() {
            pools.remove(&pool);
        }
        if let Some(allocator) = self.allocators.get_mut(&around) {
            allocator.take_holdings(&mut old, now);
            for pending in std::mem::take(&mut old.pending) {
                allocator.submit(pending.id, pending.request, now);
            }
        }
        while let Some(event) = old.poll_event() {
            if matches!(event, Event::Answer { .. }) {
                self.out.push_back(event);
            }
        }
        self.out.push_back(Event::Forget(pool));
    }
}

fn without_ring(saved: Saved) -> Saved {
    let uncontested = |allocation| Allocation { conflict: None, ..allocation };
    Saved {
        ring: None,
        allocations: saved.allocations.into_iter().map(uncontested).collect(),
        acceptor: Acceptor::default(),
        votes: Votes::default(),
        quarantines: Vec::new(),
        ..saved
    }
}

/// What the pools have answered so far to one request.
#[derive(Debug, Clone)]
struct Priming {
    /// How many pools have not answered.
    left: usize,
    failed: Option<RequestError>,
}

/// The most pools that [`Pools::conflicting`] records.
pub const MAX_CONFLICTING: usize = 1024;
