//! The allocator of one pool as the caller sees it: calls in, events out.
//!
//! Each call stores its input and then runs [`Allocator::advance`], which does everything that has become possible:
//! create a ring, settle addresses, answer requests, ask other peers, open barriers. So these steps always happen in
//! the same order.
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
pub(crate) mod pool_removal;
mod reconcile;
mod renewals;
mod replica;
mod reuse_without_lease;
mod shares;
pub(crate) mod status;
mod takeover;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use weft_wire::{Malformed, PeerName};

use self::bootstrap::Bootstrap;
use self::bootstrap::election::Election;
use self::lease::Lease;
use self::pool_removal::{PoolDemand, PoolRemoval};
use self::reconcile::Settling;
use self::renewals::Renewals;
use self::replica::Replica;
use self::reuse_without_lease::ReleasedAddresses;
use self::takeover::TakeoverConsensus;
use crate::ContainerId;
use crate::addr::{Addr, Span, Subnet, UnfitRange};
use crate::allocations::{HoldStatus, Holding};
use crate::codec::unknown;
use crate::digest::Digest;
use crate::event::{BootstrapMode, Config, Event};
use crate::lease_rules::{Clock, Rule};
use crate::listing::Listing;
use crate::message::Message;
use crate::quarantine::Quarantines;
use crate::requests::{AddressRequest, FreeError, Pending, RequestError, RequestId};
use crate::ring::{Ring, SavedRing, Takeover};
use crate::space_requests::SpaceRequests;
use crate::state::{Allocation, LoadError, SavedPool, Votes};

/// The state machine that allocates the addresses of one pool.
#[derive(Debug, Clone)]
pub struct Allocator {
    pub(crate) replica: Replica,
    pub(crate) pending: Vec<Pending>,
    space_requests: SpaceRequests,
    /// True if the last request for space was refused because the ring has too many entries.
    ring_full: bool,
    /// True while this peer is leaving, and so asks for no addresses.
    pub(crate) is_leaving: bool,
    /// True once another peer was reachable. Until then the ring may be that of an old backup.
    has_met_peer: bool,
    bootstrap: Bootstrap,
    settling: Settling,
    pub(crate) lease: Lease,
    renewals: Renewals,
    pub(crate) takeover: TakeoverConsensus,
    released: ReleasedAddresses,
    pub(crate) removal: PoolRemoval,
    /// The number of malformed messages received since the start.
    malformed: u64,
}

impl Allocator {
    /// Creates an allocator, from its saved state if there is one. All randomness comes from the seed.
    ///
    /// With a saved state, the first events announce its ring and report its conflicts again.
    ///
    /// # Errors
    /// The saved state is damaged or belongs to another pool or peer, or the configuration is invalid.
    pub fn new(config: Config, saved: Option<SavedPool>, seed: [u8; 32], now: Instant) -> Result<Self, LoadError> {
        check_config(&config)?;
        let mut allocator = Self {
            pending: Vec::new(),
            space_requests: SpaceRequests::default(),
            ring_full: false,
            is_leaving: false,
            has_met_peer: false,
            bootstrap: Bootstrap::new(config.targets),
            settling: Settling::default(),
            lease: Lease::default(),
            renewals: Renewals::default(),
            takeover: TakeoverConsensus::new(Votes::default()),
            released: ReleasedAddresses::default(),
            removal: PoolRemoval::default(),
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
        self.submit(id, AddressRequest::Claim { container, addr, prefix }, now);
    }

    /// Requests that the ring be created. The answer comes as soon as there is a ring.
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
    /// The container does not hold the address.
    pub fn free(&mut self, container: &ContainerId, addr: Addr, now: Instant) -> Result<(), FreeError> {
        if !self.release_address(container, addr, now) {
            return Err(FreeError::NotHeld { container: container.clone(), addr });
        }
        self.replica.mark_dirty();
        self.advance(now);
        Ok(())
    }

    /// Frees all addresses of a container and cancels its requests. Returns the addresses with their prefix lengths.
    pub fn free_all(&mut self, container: &ContainerId, now: Instant) -> Vec<(Addr, u8)> {
        let error = RequestError::Freed { container: container.clone() };
        self.fail_pending(|pending| pending.is_for(container), &error);
        let held: Vec<_> = self.replica.allocations.held_by(container).collect();
        for (addr, _) in &held {
            self.release_address(container, *addr, now);
            self.replica.mark_dirty();
        }
        self.advance(now);
        held.into_iter().map(|(addr, holding)| (addr, holding.prefix)).collect()
    }

    /// Returns a container's addresses with their prefix lengths, except those that it lost to another peer.
    pub fn lookup(&self, container: &ContainerId) -> Vec<(Addr, u8)> {
        self.replica
            .allocations
            .held_by(container)
            .filter(|(_, holding)| !matches!(holding.hold, HoldStatus::Conflict(_)))
            .map(|(addr, holding)| (addr, holding.prefix))
            .collect()
    }

    /// Returns all addresses held on this host with their containers and prefix lengths, lost ones included.
    pub fn holders(&self) -> impl Iterator<Item = (&ContainerId, Addr, u8)> {
        self.replica.allocations.iter().map(|(container, addr, holding)| (container, addr, holding.prefix))
    }

    /// Sets the host's uptime, sleep included. Call this before each call of another method.
    pub fn set_uptime(&mut self, uptime: Duration, now: Instant) {
        self.replica.clock = Clock::new(uptime.max(self.replica.clock.last_uptime()), now);
    }

    /// Sets the neighbours that are behind metered links. The lease is renewed less often with them.
    pub fn set_metered(&mut self, metered: &BTreeSet<PeerName>) {
        self.replica.metered.clone_from(metered);
    }

    /// Sets the lease exemptions and restrictions that follow from a list of hosts.
    pub fn set_listing(&mut self, listing: Listing, now: Instant) {
        self.replica.listing = listing;
        self.advance(now);
    }

    /// Returns whether no reachable peer is known to have a ring that differs from ours.
    pub fn is_in_sync(&self) -> bool {
        !self.replica.sync.has_divergent_peer(|peer| self.replica.is_live(peer))
    }

    /// Sets how many peers the operator named as targets.
    pub fn set_targets(&mut self, targets: usize) {
        self.bootstrap.targets = targets;
    }

    /// Sets the reachable peers, excluding this one.
    pub fn set_reachable(&mut self, peers: BTreeSet<PeerName>, now: Instant) {
        let has_new_peers = peers.difference(&self.replica.reachable).next().is_some();
        self.has_met_peer |= has_new_peers;
        self.replica.reachable = peers;
        self.handle_reachability_change(has_new_peers, now);
    }

    /// Handles a new connection to a neighbour. Its barrier is closed until [`Event::Synced`].
    pub fn handle_connected(&mut self, neighbour: PeerName, now: Instant) {
        self.replica.sync.connect(neighbour, now);
        self.replica.forget_synced(neighbour);
        self.settling.start_grace_period(now);
        self.handle_reachability_change(true, now);
    }

    /// Handles the loss of the connection to a neighbour.
    pub fn handle_disconnected(&mut self, neighbour: PeerName, now: Instant) {
        self.replica.sync.disconnect(neighbour);
        self.replica.forget_synced(neighbour);
        self.handle_reachability_change(false, now);
    }

    /// Handles the ring digest that a peer announced. The peer's ring is requested if it differs from ours.
    pub fn handle_digest(&mut self, peer: PeerName, digest: Digest, now: Instant) {
        if peer != self.replica.config.us {
            self.replica.sync.handle_digest(peer, digest, self.replica.digest, now);
            self.advance(now);
        }
    }

    /// Handles a message from another peer's allocator.
    ///
    /// # Errors
    /// The message is malformed. It is counted, and nothing else changes.
    pub fn handle_message(&mut self, from: PeerName, bytes: &[u8], now: Instant) -> Result<(), Malformed> {
        let result = match Message::parse(bytes, self.replica.config.pool) {
            // A peer with our own name: its state must not be mixed up with ours.
            Ok(_) if from == self.replica.config.us => Err(unknown("sender, which has our own name", 0)),
            Ok(message) => self.dispatch(from, message, now),
            Err(malformed) => Err(malformed),
        };
        if result.is_err() {
            self.malformed = self.malformed.saturating_add(1);
        }
        self.advance(now);
        result
    }

    /// Runs the timers that are due. Call this when the deadline from [`Self::poll_timeout`] is reached.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.advance(now);
    }

    /// Returns the next event for the caller to handle.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.replica.poll_event()
    }

    /// Returns the time at which to call [`Self::handle_timeout`], and the reason for that deadline.
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        let sync = self.replica.sync.deadline(|peer| self.replica.is_live(peer));
        let space_requests = if self.replica.ring.is_some() { self.space_requests.deadline() } else { None };
        let timers = [
            (self.bootstrap.deadline(&self.replica, &self.pending), "make a ring"),
            (sync, "ask for a peer's ring"),
            (self.settling.deadline(), "wait for addresses to settle"),
            (space_requests, "ask for space again"),
            (self.lease.deadline(&self.replica), "renew the lease"),
            (self.takeover.deadline(), "decide about a dead peer"),
            (self.quarantine_deadline(), "end a quarantine"),
            (self.removal.deadline(&self.replica), "give up a range that nobody needs"),
        ];
        timers.into_iter().filter_map(|(at, why)| at.map(|at| (at, why))).min_by_key(|(at, _)| *at)
    }

    /// Returns the address range that this allocator manages.
    pub const fn pool(&self) -> Subnet {
        self.replica.config.pool
    }

    /// Returns the owner of an address according to our ring; `None` outside of the pool, or without a ring.
    pub fn owner_of(&self, addr: Addr) -> Option<PeerName> {
        self.replica.ring.as_ref()?.owner_of(addr)
    }

    /// Returns the digest of our ring, or [`Digest::NONE`] if there is no ring.
    pub const fn digest(&self) -> Digest {
        self.replica.digest
    }

    /// Does everything that has become possible, then releases the resulting events.
    pub(crate) fn advance(&mut self, now: Instant) {
        if let Some(ring) = self.bootstrap.seek_ring(&mut self.replica, &self.pending, now) {
            self.publish_ring(ring, now);
        }
        if let Some(ring) = self.settling.update_claims(&mut self.replica, now) {
            self.set_ring(ring, now);
        }
        self.settling.exchange_progress(&mut self.replica, now);

        self.step_takeover(now);
        self.expire_quarantines(now);
        self.prune_released(now);
        self.lease.ask_electors(&mut self.replica, &self.takeover, &self.released, now);

        self.serve_pending(now);
        self.request_shortages(now);
        self.request_rings(now);
        self.open_barriers(now);

        let demand = self.demand();
        self.removal.step(&mut self.replica, demand, now);
        self.flush();
    }

    /// Sends the ring requests that are due, to new neighbours and to peers whose ring differs from ours.
    fn request_rings(&mut self, now: Instant) {
        let live = self.replica.live_peers();
        let digest = self.replica.digest;
        for (peer, nonce) in self.replica.sync.due_requests(digest, |peer| live.contains(&peer), now) {
            self.replica.send(peer, &Message::Sync { nonce, digest });
        }
    }

    /// Opens the barriers of the neighbours that have our ring, unless addresses or claims are still being settled.
    fn open_barriers(&mut self, now: Instant) {
        if self.settling.is_waiting(&self.replica, now) || self.settling.has_contested_claim(&self.replica, now) {
            return;
        }
        for peer in self.replica.sync.open() {
            self.replica.emit(Event::Synced { peer });
        }
    }

    /// Replaces our ring, and updates all that depends on it.
    fn set_ring(&mut self, ring: Ring, now: Instant) {
        self.replica.digest = ring.digest();
        self.settling.record_merged(self.replica.digest);
        self.replica.ring = Some(ring);
        self.bootstrap.stop();
        self.replica.mark_dirty();
        self.update_electorate(now);
        self.settling.update_holdings(&mut self.replica, now);
        self.reconsider_requests(now);
        self.replica.announce();
    }

    /// Adopts a ring that was created or changed here, and sends it to every reachable peer.
    fn publish_ring(&mut self, ring: Ring, now: Instant) {
        self.set_ring(ring, now);
        for peer in self.replica.live_peers() {
            self.replica.send_ring(peer, 0);
        }
    }

    /// Publishes the ring that results from a decision of the electors.
    fn enact(&mut self, ring: Ring, now: Instant) {
        // A peer that was taken over may be reachable. It must first claim the addresses that its containers hold.
        self.settling.await_settling_of(&self.replica, &ring, now);
        self.publish_ring(ring, now);
    }

    fn step_takeover(&mut self, now: Instant) {
        if !self.takeover.start_check(now) {
            return;
        }
        let next_takeover = self.renewals.next_takeover(&self.replica, now);
        if let Some(ring) = self.takeover.step(&mut self.replica, &self.renewals, now) {
            self.enact(ring, now);
        }
        self.takeover.schedule(next_takeover);
    }

    /// Updates the parts that depend on the electors, after the ring was replaced or restored.
    fn update_electorate(&mut self, now: Instant) {
        let Some(ring) = &self.replica.ring else {
            return;
        };
        if self.renewals.apply_ring(&self.replica, ring, now) {
            self.lease.clear();
        }
        if self.takeover.start_decision(ring.id(), ring.electorate().next_decision()) {
            self.replica.mark_dirty();
        }
        self.lease.renew_soon(&self.replica, &self.takeover, now);
    }

    /// Returns the first and the last address of each part of our ranges that we have a lease on. For simulations.
    pub fn usable_ranges(&self, now: Instant) -> Vec<(Addr, Addr)> {
        self.usable(now).into_iter().filter_map(Span::ends).collect()
    }

    /// Returns the parts of our ranges that we have a lease on.
    fn usable(&self, now: Instant) -> Vec<Span> {
        self.lease.usable(&self.replica, &self.takeover, now)
    }

    /// Returns whether we have a lease on all our ranges.
    fn is_leased(&self, now: Instant) -> bool {
        self.lease.is_leased(&self.replica, &self.takeover, now)
    }

    /// Frees an address of a container. Returns whether the container held it.
    fn release_address(&mut self, container: &ContainerId, addr: Addr, now: Instant) -> bool {
        let holding = self.replica.allocations.get(container, addr);
        if !self.replica.allocations.free(container, addr) {
            return false;
        }
        if holding.is_some_and(|holding| holding.hold == HoldStatus::Settled) {
            self.released.remember(addr);
            self.prune_released(now);
        }
        true
    }

    fn prune_released(&mut self, now: Instant) {
        self.released.prune(&self.replica, || self.lease.usable(&self.replica, &self.takeover, now), now);
    }

    /// Asks the other peers at once whether the pool may be removed.
    pub(crate) fn request_removal(&mut self, now: Instant) {
        self.removal.request_now();
        self.advance(now);
    }

    /// Returns the time at which the peers agreed to remove the pool, unless it is needed again.
    pub(crate) fn removal_agreed_at(&self) -> Option<Instant> {
        self.removal.removal_agreed_at(&self.replica, self.demand())
    }

    fn demand(&self) -> PoolDemand {
        PoolDemand { has_requests: !self.pending.is_empty(), has_released_addresses: !self.released.is_empty() }
    }

    fn handle_reachability_change(&mut self, has_new_peers: bool, now: Instant) {
        self.reconsider_requests(now);
        if has_new_peers {
            self.bootstrap.hurry(&mut self.replica.rng, now);
            self.settling.hurry(now);
        }
        self.advance(now);
    }

    fn expire_quarantines(&mut self, now: Instant) {
        if self.replica.allocations.quarantines.expire(self.replica.clock.uptime(now)) {
            self.replica.mark_dirty();
        }
    }

    fn quarantine_deadline(&self) -> Option<Instant> {
        self.replica.allocations.quarantines.next_expiry().map(|uptime| self.replica.clock.instant(uptime))
    }

    fn reconsider_requests(&mut self, now: Instant) {
        let live = self.replica.live_peers();
        if let Some(ring) = &self.replica.ring {
            self.space_requests.reconsider(ring, |peer| live.contains(&peer), now);
        }
    }

    /// Releases the queued events, preceded by the state to save if that has changed.
    pub(crate) fn flush(&mut self) {
        let changed = if self.replica.is_dirty() { Some(self.saved()) } else { None };
        self.replica.flush(changed);
    }

    /// Takes over the ranges of a peer that is gone for good, and removes it from the electors. Returns the number of
    /// addresses taken over. Does nothing if the peer is reachable, or is this one.
    pub fn take_over(&mut self, peer: PeerName, now: Instant) -> u128 {
        if peer == self.replica.config.us || self.replica.is_live(peer) {
            return 0;
        }
        let Some(mut ring) = self.replica.ring.clone() else {
            return 0;
        };

        let taken = ring.take_over(peer, self.replica.config.us, Takeover::Operator);
        ring.mark_removed(peer, self.replica.config.us);
        if ring.digest() != self.replica.digest {
            self.set_ring(ring, now);
            self.advance(now);
        }
        taken
    }

    /// Hands all our ranges to a reachable peer, cancels all requests and drops all holdings in the pool. A new owner
    /// is preferred that is not `ephemeral` and owns ranges already. Returns the new owner, or `None`, with nothing
    /// changed, if no peer is reachable or we own nothing.
    pub fn hand_over(&mut self, ephemeral: &BTreeSet<PeerName>, now: Instant) -> Option<PeerName> {
        let mut ring = self.replica.ring.clone()?;
        let live = self.replica.live_peers();
        let live_owners = ring.entries().values().map(|entry| entry.owner).filter(|owner| live.contains(owner));
        let new_owner = live_owners.chain(live.iter().copied()).min_by_key(|peer| ephemeral.contains(peer))?;
        if ring.take_over(self.replica.config.us, new_owner, Takeover::Owner) == 0 {
            return None;
        }
        ring.mark_removed(self.replica.config.us, new_owner);

        self.replica.allocations.clear();
        self.fail_pending(|_| true, &RequestError::HandedOver);
        self.set_ring(ring, now);

        // We may be gone before the new owner can ask for the ring, so the neighbours get it too.
        let recipients: BTreeSet<_> = self.replica.sync.neighbours().chain([new_owner]).collect();
        for peer in recipients {
            self.replica.send_ring(peer, 0);
        }
        self.advance(now);
        Some(new_owner)
    }

    /// Returns a snapshot of the state that must be saved.
    pub(crate) fn saved(&self) -> SavedPool {
        let allocations = self.replica.allocations.iter().map(|(container, addr, holding)| {
            let conflict = match holding.hold {
                HoldStatus::Settled | HoldStatus::Unsettled => None,
                HoldStatus::Conflict(peer) => Some(peer),
            };
            Allocation { container: container.clone(), addr, prefix: holding.prefix, conflict }
        });
        SavedPool {
            us: self.replica.config.us,
            pool: self.replica.config.pool,
            ring: self.replica.ring.as_ref().map(SavedRing::from_ring),
            allocations: allocations.collect(),
            acceptor: self.bootstrap.election.acceptor.clone(),
            votes: self.takeover.votes().clone(),
            quarantines: self.replica.allocations.quarantines.saved(self.replica.clock.last_uptime()),
        }
    }

    /// Restores a saved state into a new allocator.
    fn load(&mut self, saved: SavedPool, now: Instant) -> Result<(), LoadError> {
        let us = self.replica.config.us;
        let pool = self.replica.config.pool;
        if saved.us != us {
            return Err(LoadError::OtherPeer { saved: saved.us, us });
        }
        if saved.pool != pool {
            return Err(LoadError::OtherPool { saved: saved.pool, pool });
        }

        for allocation in saved.allocations {
            self.load_allocation(allocation)?;
        }
        self.bootstrap.election = Election::new(saved.acceptor);
        if self.replica.config.rules.is_enforced(Rule::Votes) {
            self.takeover = TakeoverConsensus::new(saved.votes);
        }
        self.replica.allocations.quarantines = Quarantines::load(saved.quarantines, self.replica.clock.uptime(now));

        if let Some(ring) = saved.ring {
            let ring = Ring::from_parts(pool, ring)?;
            self.replica.digest = ring.digest();
            self.replica.ring = Some(ring);
            self.update_electorate(now);
            self.settling.update_holdings(&mut self.replica, now);
            self.replica.announce();
        }

        self.released.start_restart_window(now);
        self.flush();
        Ok(())
    }

    /// Takes the addresses of this pool from another allocator's holdings, as if they had been restored: those
    /// that another peer owns are claimed.
    pub(crate) fn take_holdings(&mut self, other: &mut Self, now: Instant) {
        let pool = self.replica.config.pool;
        let held: Vec<_> = other
            .replica
            .allocations
            .iter()
            .filter(|(_, addr, _)| pool.contains(*addr))
            .map(|(container, addr, holding)| (container.clone(), addr, holding))
            .collect();
        if held.is_empty() {
            return;
        }

        for (container, addr, holding) in held {
            // Two containers may have the same address outside of all pools; the first one keeps it.
            if self.replica.allocations.holder(addr).is_none_or(|holder| *holder == container) {
                let hold = match holding.hold {
                    HoldStatus::Settled | HoldStatus::Unsettled => HoldStatus::Settled,
                    lost @ HoldStatus::Conflict(_) => lost,
                };
                other.replica.allocations.free(&container, addr);
                self.replica.allocations.hold(&container, addr, Holding { hold, ..holding });
            }
        }

        self.replica.mark_dirty();
        self.settling.update_holdings(&mut self.replica, now);
        self.advance(now);
        other.replica.mark_dirty();
        other.advance(now);
    }

    fn load_allocation(&mut self, allocation: Allocation) -> Result<(), LoadError> {
        let Allocation { container, addr, prefix, conflict } = allocation;
        let is_duplicate =
            self.replica.allocations.holder(addr).is_some() || self.replica.allocations.get(&container, addr).is_some();
        if is_duplicate || Subnet::containing(addr, prefix).is_none() {
            return Err(LoadError::Allocation { addr });
        }
        let hold = conflict.map_or(HoldStatus::Settled, HoldStatus::Conflict);
        self.replica.allocations.hold(&container, addr, Holding { prefix, hold });
        if let Some(holder) = conflict {
            self.replica.emit(Event::Conflict { container, addr, holder });
        }
        Ok(())
    }
}

/// Checks that the pool, the default subnet and the seed list of a configuration are usable.
fn check_config(config: &Config) -> Result<(), LoadError> {
    let pool = config.pool;
    let subnet = config.default_subnet;
    // A pool in a reserved range is tolerated: an earlier release may have created it, and taking part in it does no
    // harm.
    if let Some(why) = pool.unfit().filter(|why| *why != UnfitRange::Reserved) {
        return Err(LoadError::Unfit { pool, why });
    }
    if subnet.size() < Subnet::MIN_SUBNET || !subnet.overlaps(pool) {
        return Err(LoadError::DefaultSubnet { subnet, pool });
    }
    if matches!(&config.init, BootstrapMode::Seed(names) if names.is_empty()) {
        return Err(LoadError::NoSeeds);
    }
    Ok(())
}
