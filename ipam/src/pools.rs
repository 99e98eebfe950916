//! All pools of one peer, with an [`Allocator`] for each.
//!
//! Some pools are configured, and the first of them is the *default* one. Others are added while the peer runs, for
//! networks with a subnet of their own. A peer also *joins* each pool that it learns of, even if no container here
//! needs it: a barrier must hold back frames until the addresses in all pools are settled. A peer without a configured
//! pool joins as an observer.
//!
//! Of two pools that overlap, one lies inside the other. The smaller one is *dissolved* in the larger one as
//! soon as a peer knows both: the addresses of its containers are claimed there, as in a reconciliation. A
//! configured pool is never dissolved; peers whose configured pools overlap refuse each other.
//!
//! Invariants: no two pools here overlap. A connection is synced when all its pools are. An address that moves from
//! one pool to another is saved in the new pool before the old pool's state is deleted.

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
use crate::addr::{Addr, Subnet, UnfitRange};
use crate::allocator::Allocator;
use crate::allocator::lease::HandedLease;
use crate::digest::Digest;
use crate::event::{BootstrapMode, Config, Event};
use crate::lease_rules::{Clock, LeaseTimes, SafetyRules};
use crate::listing::Listing;
use crate::message::pool_of;
use crate::paxos::Acceptor;
use crate::requests::{FreeError, RequestError, RequestId, RequestOutcome};
use crate::state::{Allocation, LoadError, SavedPool, Votes};

/// The maximum number of pools of a peer. The ring of each can take up to a megabyte.
pub const MAX_POOLS: usize = 128;

/// The maximum number of conflicting pools that are recorded for [`Pools::conflicting`], counted once for each peer
/// that announces them. It bounds the memory that other peers' announcements can take.
pub const MAX_CONFLICTING: usize = 1024;

/// The settings for all pools of a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoolsConfig {
    /// The name of this peer.
    pub us: PeerName,
    /// The configured pools, the default one first; none if this host gives out no addresses.
    pub pools: Vec<Subnet>,
    /// The subnets for requests that name none. Each applies to the configured pool that it overlaps; a pool without
    /// one uses its whole range.
    pub default_subnets: Vec<Subnet>,
    /// The method by which the first ring of each pool is created.
    pub init: BootstrapMode,
    /// The number of peers that the operator named as targets.
    pub targets: usize,
    /// True if another system gives out addresses of the configured pools too; see [`crate::Config::shared`].
    pub shared: bool,
    /// The durations of leases and takeovers; the same on every peer.
    pub times: LeaseTimes,
    /// The safety rules; only tests switch one off.
    pub rules: SafetyRules,
    /// The host's uptime, sleep included (CLOCK_BOOTTIME).
    pub uptime: Duration,
}

/// The reason why a pool cannot be added.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum AddPoolError {
    /// The range cannot be used for container addresses.
    #[error("no addresses can be given out of the range {pool}: {why}")]
    Unfit {
        /// The pool that was to be added.
        pool: Subnet,
        /// The reason why the range is unsuitable.
        why: UnfitRange,
    },
    /// The range overlaps an existing pool that cannot be dissolved in it.
    #[error(
        "the range {pool} overlaps the range {with}, which is in use; if no container has an address of it, `weft network remove-range {with}` removes it"
    )]
    Overlaps {
        /// The pool that was to be added.
        pool: Subnet,
        /// The existing pool that the new one overlaps.
        with: Subnet,
    },
    /// This peer has [`MAX_POOLS`] pools already.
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
    /// The neighbours whose barrier is closed, each with the pools that it waits for.
    unsynced: BTreeMap<PeerName, BTreeSet<Subnet>>,
    /// The pending [`Self::prime`] requests, each of which waits for the answers of several pools.
    priming: BTreeMap<RequestId, PrimeProgress>,
    /// The pending requests to remove a pool, each with its pool.
    removal_requests: BTreeMap<RequestId, Subnet>,
    neighbours: BTreeSet<PeerName>,
    reachable: BTreeSet<PeerName>,
    listing: Listing,
    is_leaving: bool,
    /// The pools of other peers that this peer cannot join, each with the reason.
    conflicting: BTreeMap<(Subnet, PeerName), AddPoolError>,
    /// The number of conflicting pools that were not recorded because of [`MAX_CONFLICTING`].
    unrecorded_conflicts: u64,
    /// The recently removed pools, each with the time until which only an objection makes this peer join it again.
    recently_removed: BTreeMap<Subnet, Instant>,
    /// Events that are delivered after those of the allocators. So an address that moved to another pool is saved there
    /// before the old pool's state is deleted.
    out: VecDeque<Event>,
}

impl Pools {
    /// Creates the configured pools and restores the saved ones. All randomness comes from the seed.
    ///
    /// # Errors
    /// A saved state is another peer's or damaged, or the configuration is invalid.
    pub fn new(config: PoolsConfig, saved: Vec<SavedPool>, seed: [u8; 32], now: Instant) -> Result<Self, LoadError> {
        let mut pools = Self {
            rng: ChaCha20Rng::from_seed(seed),
            clock: Clock::new(config.uptime, now),
            allocators: BTreeMap::new(),
            unsynced: BTreeMap::new(),
            priming: BTreeMap::new(),
            removal_requests: BTreeMap::new(),
            listing: Listing::default(),
            is_leaving: false,
            neighbours: BTreeSet::new(),
            reachable: BTreeSet::new(),
            conflicting: BTreeMap::new(),
            unrecorded_conflicts: 0,
            recently_removed: BTreeMap::new(),
            out: VecDeque::new(),
            config,
        };

        let mut saved: BTreeMap<Subnet, SavedPool> = saved.into_iter().map(|state| (state.pool, state)).collect();
        for pool in pools.config.pools.clone() {
            if let Some(other) = pools.overlapping(pool) {
                return Err(LoadError::Overlap { pool, other });
            }
            let state = saved.remove(&pool);
            pools.insert(pool, state, now)?;
        }

        // Larger pools are restored first, so that smaller ones can be dissolved in them. A saved pool that contains
        // a configured one stays on the disk, for a start with other arguments.
        let mut saved: Vec<SavedPool> = saved.into_values().collect();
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

    /// Adds a pool for a subnet, unless an existing pool contains it. Returns the pool that contains the subnet.
    ///
    /// # Errors
    /// See [`AddPoolError`]; nothing was changed.
    pub fn add(&mut self, subnet: Subnet, now: Instant) -> Result<Subnet, AddPoolError> {
        match self.overlapping(subnet) {
            Some(pool) if pool.prefix() <= subnet.prefix() => Ok(pool),
            Some(pool) => Err(AddPoolError::Overlaps { pool: subnet, with: pool }),
            None => self.join(subnet, now).map(|()| subnet),
        }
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
            None => self.answer(id, Ok(RequestOutcome::Claimed)),
        }
    }

    /// Withdraws a request; there will be no answer to it.
    pub fn cancel(&mut self, id: RequestId) {
        self.priming.remove(&id);
        self.removal_requests.remove(&id);
        for allocator in self.allocators.values_mut() {
            allocator.cancel(id);
        }
    }

    /// Frees an address of a container.
    ///
    /// # Errors
    /// The container does not hold the address.
    pub fn free(&mut self, container: &ContainerId, addr: Addr, now: Instant) -> Result<(), FreeError> {
        match self
            .allocators
            .values_mut()
            .find(|allocator| allocator.replica.allocations.get(container, addr).is_some())
        {
            Some(allocator) => allocator.free(container, addr, now),
            None => Err(FreeError::NotHeld { container: container.clone(), addr }),
        }
    }

    /// Gives an address out only after all others, as if it had just been freed. The order of freed addresses is not saved.
    pub fn give_out_last(&mut self, addr: Addr) {
        for allocator in self.allocators.values_mut() {
            allocator.replica.allocations.give_out_last(addr);
        }
    }

    /// Frees all addresses of a container and cancels its requests. Returns the addresses with their prefix lengths, in
    /// order.
    pub fn free_all(&mut self, container: &ContainerId, now: Instant) -> Vec<(Addr, u8)> {
        let mut freed: Vec<_> =
            self.allocators.values_mut().flat_map(|allocator| allocator.free_all(container, now)).collect();
        freed.sort_unstable();
        freed
    }

    /// Returns a container's addresses with their prefix lengths in order, except those that it lost to another peer.
    pub fn lookup(&self, container: &ContainerId) -> Vec<(Addr, u8)> {
        let mut held: Vec<_> = self.allocators.values().flat_map(|allocator| allocator.lookup(container)).collect();
        held.sort_unstable();
        held
    }

    /// Returns all addresses held on this host with their containers and prefix lengths, lost ones included.
    pub fn holders(&self) -> impl Iterator<Item = (&ContainerId, Addr, u8)> {
        self.allocators.values().flat_map(Allocator::holders)
    }

    /// Takes over the ranges of a peer that is gone for good, in every pool. Returns the number of addresses taken
    /// over. See [`Allocator::take_over`].
    pub fn take_over(&mut self, peer: PeerName, now: Instant) -> u128 {
        self.allocators.values_mut().map(|allocator| allocator.take_over(peer, now)).sum()
    }

    /// Hands all our ranges to other peers. Returns the new owner in the first pool where we had any. See
    /// [`Allocator::hand_over`].
    pub fn hand_over(&mut self, ephemeral: &BTreeSet<PeerName>, now: Instant) -> Option<PeerName> {
        let new_owners: Vec<_> =
            self.allocators.values_mut().filter_map(|allocator| allocator.hand_over(ephemeral, now)).collect();
        new_owners.first().copied()
    }

    /// Sets whether this peer is leaving. Meanwhile it asks no other for addresses, which would be lost with it.
    pub fn set_leaving(&mut self, is_leaving: bool, now: Instant) {
        self.is_leaving = is_leaving;
        for allocator in self.allocators.values_mut() {
            allocator.is_leaving = is_leaving;
            allocator.advance(now);
        }
    }

    /// Sets the neighbours that are behind metered links. Pools that are added later do not inherit the setting.
    pub fn set_metered(&mut self, metered: &BTreeSet<PeerName>) {
        for allocator in self.allocators.values_mut() {
            allocator.set_metered(metered);
        }
    }

    /// Sets the lease exemptions and restrictions that follow from a list of hosts.
    pub fn set_listing(&mut self, listing: Listing, now: Instant) {
        if listing != self.listing {
            for allocator in self.allocators.values_mut() {
                allocator.set_listing(listing.clone(), now);
            }
            self.listing = listing;
        }
    }

    /// Sets how many peers the operator named as targets.
    pub fn set_targets(&mut self, targets: usize) {
        self.config.targets = targets;
        for allocator in self.allocators.values_mut() {
            allocator.set_targets(targets);
        }
    }

    /// Sets the host's uptime, sleep included. Call this before each call of another method.
    pub fn set_uptime(&mut self, uptime: Duration, now: Instant) {
        self.clock = Clock::new(uptime.max(self.clock.last_uptime()), now);
        for allocator in self.allocators.values_mut() {
            allocator.set_uptime(uptime, now);
        }
    }

    /// Sets the reachable peers, excluding this one.
    pub fn set_reachable(&mut self, peers: BTreeSet<PeerName>, now: Instant) {
        for allocator in self.allocators.values_mut() {
            allocator.set_reachable(peers.clone(), now);
        }
        self.reachable = peers;
    }

    /// Handles a new connection to a neighbour. Its barrier is closed until [`Event::Synced`].
    pub fn handle_connected(&mut self, neighbour: PeerName, now: Instant) {
        self.forget_synced(neighbour);
        self.neighbours.insert(neighbour);
        let pools = self.allocators.keys().copied().collect();
        self.unsynced.insert(neighbour, pools);
        for allocator in self.allocators.values_mut() {
            allocator.handle_connected(neighbour, now);
        }
        self.open_barrier(neighbour);
    }

    /// Returns the leases of all pools, for a successor that starts from the current state in a handover.
    pub fn leases(&self) -> Vec<HandedLease> {
        self.allocators.iter().flat_map(|(pool, allocator)| allocator.lease.hand_over(*pool)).collect()
    }

    /// Takes over the [`Self::leases`] of a predecessor.
    pub fn resume_leases(&mut self, leases: &[HandedLease], now: Instant) {
        for lease in leases {
            if let Some(allocator) = self.allocators.get_mut(&lease.pool) {
                allocator.lease.resume(lease, now);
            }
        }
    }

    /// Handles the loss of the connection to a neighbour.
    pub fn handle_disconnected(&mut self, neighbour: PeerName, now: Instant) {
        self.forget_synced(neighbour);
        self.neighbours.remove(&neighbour);
        self.unsynced.remove(&neighbour);
        for allocator in self.allocators.values_mut() {
            allocator.handle_disconnected(neighbour, now);
        }
    }

    /// Handles the digest that a peer announced for its ring of a pool, and joins the pool if necessary.
    pub fn handle_digest(&mut self, peer: PeerName, pool: Subnet, digest: Digest, now: Instant) {
        if let Some(allocator) = self.allocator_for(peer, pool, now) {
            allocator.handle_digest(peer, digest, now);
        }
    }

    /// Handles the withdrawal of a peer's digest for a pool, which ends any conflict with that pool.
    pub fn handle_digest_gone(&mut self, peer: PeerName, pool: Subnet) {
        self.conflicting.remove(&(pool, peer));
    }

    /// Handles a message from another peer's allocator. A message about a pool that this peer cannot join is dropped;
    /// see [`Self::conflicting`].
    ///
    /// # Errors
    /// The message is malformed. It is counted, and nothing else changes.
    pub fn handle_message(&mut self, from: PeerName, bytes: &[u8], now: Instant) -> Result<(), Malformed> {
        let pool = pool_of(bytes)?;
        if self.handle_unknown_pool(from, pool, bytes) {
            return Ok(());
        }
        match self.allocator_for(from, pool, now) {
            Some(allocator) => allocator.handle_message(from, bytes, now),
            None => Ok(()),
        }
    }

    /// Runs the timers that are due. Call this when the deadline from [`Self::poll_timeout`] is reached.
    pub fn handle_timeout(&mut self, now: Instant) {
        for allocator in self.allocators.values_mut() {
            allocator.handle_timeout(now);
        }
    }

    /// Returns the next event for the caller to handle.
    pub fn poll_event(&mut self) -> Option<Event> {
        loop {
            let next = self.allocators.iter_mut().find_map(|(pool, allocator)| Some((*pool, allocator.poll_event()?)));
            let Some((pool, event)) = next else {
                self.forget_unused();
                return self.out.pop_front();
            };
            match event {
                Event::Synced { peer } => {
                    if let Some(pools) = self.unsynced.get_mut(&peer) {
                        pools.remove(&pool);
                    }
                    self.open_barrier(peer);
                }
                Event::Answer { id, result } => {
                    if let Some(result) = self.combine_answer(id, result) {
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

    /// Returns the time at which to call [`Self::handle_timeout`], and the reason for that deadline.
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        self.allocators.values().filter_map(Allocator::poll_timeout).min_by_key(|(at, _)| *at)
    }

    /// Returns all allocators, starting with that of the default pool.
    pub fn iter(&self) -> impl Iterator<Item = &Allocator> {
        let default = self.default_pool();
        let others = self.allocators.values().filter(move |allocator| Some(allocator.pool()) != default);
        self.default_allocator().into_iter().chain(others)
    }

    /// Returns the allocator of the default pool, if any pool is configured.
    pub fn default_allocator(&self) -> Option<&Allocator> {
        self.allocators.get(&self.default_pool()?)
    }

    /// Returns the pools of reachable peers that this peer cannot join, each with one of those peers and the reason. No
    /// frames flow to those peers.
    pub fn conflicting(&self) -> impl Iterator<Item = (Subnet, PeerName, AddPoolError)> {
        let mut previous_pool = None;
        // An unreachable peer's entries are kept but not shown, since the peer does not repeat its announcements.
        self.conflicting.iter().filter_map(move |(&(pool, peer), &why)| {
            // The entries are ordered by pool, and each pool is returned once.
            if !self.is_live(&peer) || previous_pool == Some(pool) {
                return None;
            }
            previous_pool = Some(pool);
            Some((pool, peer, why))
        })
    }

    /// Returns the number of conflicting pools that were not recorded because of [`MAX_CONFLICTING`]. No frames flow to
    /// their peers either, but the reason is not shown.
    pub fn unrecorded_conflicts(&self) -> u64 {
        self.unrecorded_conflicts
    }

    /// Returns whether a peer is reachable or is a neighbour.
    fn is_live(&self, peer: &PeerName) -> bool {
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
    fn open_barrier(&mut self, peer: PeerName) {
        if self.unsynced.get(&peer).is_some_and(BTreeSet::is_empty) {
            self.unsynced.remove(&peer);
            self.out.push_back(Event::Synced { peer });
        }
    }

    /// Drops events of an earlier connection, which must not open the barrier of a later one.
    fn forget_synced(&mut self, neighbour: PeerName) {
        self.out.retain(|event| !matches!(event, Event::Synced { peer } if *peer == neighbour));
    }

    fn answer(&mut self, id: RequestId, result: Result<RequestOutcome, RequestError>) {
        self.out.push_back(Event::Answer { id, result });
    }

    /// Forgets everything learned from other peers: rings, votes, conflicts, and pools that are neither configured nor
    /// used here. Containers keep their addresses, which are claimed in the ring that arrives next, and requests keep
    /// waiting.
    pub fn forget_rings(&mut self, now: Instant) {
        self.conflicting.clear();
        self.out.retain(|event| !matches!(event, Event::Send { .. }));
        for pool in self.allocators.keys().copied().collect::<Vec<_>>() {
            let is_configured = self.is_configured(pool);
            // A vote for the first ring must not be forgotten.
            if is_configured && self.allocators.get(&pool).is_some_and(|allocator| allocator.replica.ring.is_none()) {
                continue;
            }
            let Some(mut old) = self.allocators.remove(&pool) else {
                continue;
            };
            let events = std::iter::from_fn(|| old.poll_event());
            self.out.extend(events.filter(|event| matches!(event, Event::Answer { .. })));

            let saved = without_ring(old.saved());
            let is_used = !saved.allocations.is_empty() || !old.pending.is_empty();
            if (is_configured || is_used) && self.insert(pool, Some(saved), now).is_ok() {
                if let Some(allocator) = self.allocators.get_mut(&pool) {
                    allocator.pending = old.pending;
                    allocator.replica.mark_dirty();
                    allocator.advance(now);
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
            self.answer(id, Err(RequestError::NoPool));
            return;
        }
        self.priming.insert(id, PrimeProgress { left: pools.len(), failed: None });
        for pool in pools {
            if let Some(allocator) = self.allocators.get_mut(&pool) {
                allocator.prime(id, now);
            }
        }
    }

    /// Records the answer of one pool. Returns the answer to the whole request once all its pools have answered.
    fn combine_answer(
        &mut self,
        id: RequestId,
        result: Result<RequestOutcome, RequestError>,
    ) -> Option<Result<RequestOutcome, RequestError>> {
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

    /// Returns the allocator for a pool that another peer has, and joins the pool first if necessary. Returns `None` if
    /// this peer cannot or need not join it.
    fn allocator_for(&mut self, peer: PeerName, pool: Subnet, now: Instant) -> Option<&mut Allocator> {
        let is_inside_added_pool = self
            .allocators
            .keys()
            .any(|other| other.overlaps(pool) && other.prefix() < pool.prefix() && !self.is_configured(*other));
        if is_inside_added_pool {
            // The peer dissolves its pool when it learns of our larger one.
            return None;
        }

        if !self.allocators.contains_key(&pool) {
            if self.recently_removed.get(&pool).is_some_and(|until| now < *until) {
                return None;
            }
            if let Err(why) = self.join(pool, now) {
                self.record_conflicting(pool, peer, why);
                return None;
            }
        }
        self.allocators.get_mut(&pool)
    }

    /// Records a peer's pool that we cannot join. At the limit, the entries of unreachable peers are dropped first.
    fn record_conflicting(&mut self, pool: Subnet, peer: PeerName, why: AddPoolError) {
        if self.conflicting.len() >= MAX_CONFLICTING {
            self.conflicting.retain(|(_, peer), _| self.reachable.contains(peer) || self.neighbours.contains(peer));
        }
        if self.conflicting.len() < MAX_CONFLICTING || self.conflicting.contains_key(&(pool, peer)) {
            self.conflicting.insert((pool, peer), why);
        } else {
            self.unrecorded_conflicts += 1;
        }
    }

    /// Joins a pool, and dissolves those inside of it.
    fn join(&mut self, pool: Subnet, now: Instant) -> Result<(), AddPoolError> {
        let overlapping: Vec<_> = self.allocators.keys().filter(|other| other.overlaps(pool)).copied().collect();
        for &other in &overlapping {
            if other.prefix() <= pool.prefix() || self.is_configured(other) {
                return Err(AddPoolError::Overlaps { pool, with: other });
            }
        }
        if self.allocators.len() >= MAX_POOLS {
            return Err(AddPoolError::TooMany);
        }
        if let Some(why) = pool.unfit() {
            return Err(AddPoolError::Unfit { pool, why });
        }

        self.insert(pool, None, now).map_err(|_| AddPoolError::TooMany)?;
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

    /// Adds an allocator for a pool and gives it the current neighbours and reachable peers. Addresses of the pool that
    /// were only recorded so far are claimed.
    fn insert(&mut self, pool: Subnet, saved: Option<SavedPool>, now: Instant) -> Result<(), LoadError> {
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
        self.update_crowding();
        self.out.push_back(Event::Joined(pool));
        Ok(())
    }

    fn build(&mut self, pool: Subnet, saved: Option<SavedPool>, now: Instant) -> Result<Allocator, LoadError> {
        let subnet = if self.is_configured(pool) {
            self.config.default_subnets.iter().copied().find(|subnet| subnet.overlaps(pool))
        } else {
            None
        };
        let config = Config {
            us: self.config.us,
            pool,
            default_subnet: subnet.unwrap_or(pool),
            init: if self.config.pools.is_empty() { BootstrapMode::Observer } else { self.config.init.clone() },
            targets: self.config.targets,
            shared: self.config.shared && self.is_configured(pool),
            times: self.config.times,
            rules: self.config.rules,
            uptime: self.clock.uptime(now),
        };

        let mut seed = [0; 32];
        self.rng.fill_bytes(&mut seed);
        let mut allocator = Allocator::new(config, saved, seed, now)?;
        allocator.is_leaving = self.is_leaving;
        allocator.removal.is_allowed = !self.is_configured(pool);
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

fn without_ring(saved: SavedPool) -> SavedPool {
    SavedPool {
        ring: None,
        allocations: saved
            .allocations
            .into_iter()
            .map(|allocation| Allocation { conflict: None, ..allocation })
            .collect(),
        acceptor: Acceptor::default(),
        votes: Votes::default(),
        quarantines: Vec::new(),
        ..saved
    }
}

/// The progress of a [`Pools::prime`] request, which several pools answer.
#[derive(Debug, Clone)]
struct PrimeProgress {
    /// The number of pools that have not answered yet.
    left: usize,
    failed: Option<RequestError>,
}
