//! The state that all parts of an allocator share: this peer's copy of the ring, the addresses held here, the reachable
//! peers, and the events for the caller.
//!
//! A part that changes the ring returns the new one to the allocator, which notifies all parts of the change.

use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;

use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng;
use weft_wire::PeerName;

use crate::ContainerId;
use crate::addr::{Addr, Subnet};
use crate::allocations::{Allocations, HoldStatus};
use crate::digest::Digest;
use crate::event::{Config, Event};
use crate::lease_rules::{Clock, Rule};
use crate::listing::Listing;
use crate::message::Message;
use crate::requests::{RequestError, RequestId, RequestOutcome};
use crate::ring::{Ring, RingId, majority};
use crate::state::SavedPool;
use crate::sync::RingSync;

/// This peer's replica of one pool.
#[derive(Debug, Clone)]
pub(crate) struct Replica {
    pub(crate) config: Config,
    pub(crate) rng: ChaCha20Rng,
    pub(crate) ring: Option<Ring>,
    /// The digest of `ring`, kept up to date with it.
    pub(crate) digest: Digest,
    pub(crate) allocations: Allocations,
    pub(crate) sync: RingSync,
    pub(crate) clock: Clock,
    pub(crate) reachable: BTreeSet<PeerName>,
    /// The neighbours that are behind metered links.
    pub(crate) metered: BTreeSet<PeerName>,
    pub(crate) listing: Listing,
    out: EventQueue,
}

/// The events for the caller. An event waits in `held_back` until the state that it depends on is queued in `events`.
#[derive(Debug, Clone, Default)]
struct EventQueue {
    events: VecDeque<Event>,
    held_back: Vec<Event>,
    is_dirty: bool,
}

impl Replica {
    pub(crate) fn new(config: Config, seed: [u8; 32], now: Instant) -> Self {
        Self {
            rng: ChaCha20Rng::from_seed(seed),
            ring: None,
            digest: Digest::NONE,
            allocations: Allocations::new(config.pool),
            sync: RingSync::default(),
            clock: Clock::new(config.uptime, now),
            reachable: BTreeSet::new(),
            metered: BTreeSet::new(),
            listing: Listing::default(),
            out: EventQueue::default(),
            config,
        }
    }

    /// Returns whether the state has changed since it was last saved.
    pub(crate) const fn is_dirty(&self) -> bool {
        self.out.is_dirty
    }

    /// Releases the events that were held back, after an event that saves the changed state if there is one.
    pub(crate) fn flush(&mut self, changed: Option<SavedPool>) {
        self.out.is_dirty = false;
        self.out.events.extend(changed.map(Event::Persist));
        self.out.events.extend(self.out.held_back.drain(..));
    }

    pub(crate) fn poll_event(&mut self) -> Option<Event> {
        self.out.events.pop_front()
    }

    pub(crate) fn mark_dirty(&mut self) {
        self.out.is_dirty = true;
    }

    /// Queues an event, which is held back until the next [`Self::flush`].
    pub(crate) fn emit(&mut self, event: Event) {
        self.out.held_back.push(event);
    }

    /// Announces the digest of our ring, in place of an earlier one that is still held back.
    pub(crate) fn announce(&mut self) {
        self.out.held_back.retain(|event| !matches!(event, Event::Announce { .. }));
        self.emit(Event::Announce { pool: self.config.pool, digest: self.digest });
    }

    pub(crate) fn answer(&mut self, id: RequestId, result: Result<RequestOutcome, RequestError>) {
        self.emit(Event::Answer { id, result });
    }

    pub(crate) fn send(&mut self, to: PeerName, message: &Message) {
        let bytes = message.emit(self.config.pool);
        self.emit(Event::Send { to, bytes });
    }

    pub(crate) fn send_all(&mut self, message: &Message) {
        for peer in self.live_peers() {
            self.send(peer, message);
        }
    }

    /// Sends our ring with fresh free-space hints, or a message that we have no ring.
    pub(crate) fn send_ring(&mut self, to: PeerName, nonce: u32) {
        if let Some(ring) = &mut self.ring {
            ring.set_free(self.config.us, |span| self.allocations.free_in(span));
        }
        let ring = self.ring.clone();
        self.send(to, &Message::Ring { nonce, ring });
    }

    /// Returns whether a peer is reachable or is a neighbour. The topology may lag behind a new connection.
    pub(crate) fn is_live(&self, peer: PeerName) -> bool {
        self.reachable.contains(&peer) || self.sync.is_neighbour(peer)
    }

    /// Returns all peers that are reachable or are neighbours, excluding this one.
    pub(crate) fn live_peers(&self) -> BTreeSet<PeerName> {
        let mut live = self.reachable.clone();
        live.extend(self.sync.neighbours());
        live.remove(&self.config.us);
        live
    }

    /// Drops events of an earlier connection, which must not open the barrier of a later one.
    pub(crate) fn forget_synced(&mut self, neighbour: PeerName) {
        self.out.events.retain(|event| !matches!(event, Event::Synced { peer } if *peer == neighbour));
    }

    /// Returns whether allocation in a subnet is left to another system that shares the pool.
    pub(crate) fn leaves_to_others(&self, subnet: Subnet) -> bool {
        self.config.shared && subnet.prefix() <= self.config.default_subnet.prefix()
    }

    pub(crate) fn has_ring(&self, id: RingId) -> bool {
        self.ring_with(id).is_some()
    }

    /// Returns our ring if it has the given id.
    pub(crate) fn ring_with(&self, id: RingId) -> Option<&Ring> {
        self.ring.as_ref().filter(|ring| ring.id() == id)
    }

    /// Returns the owners and electors that are unreachable.
    fn unreachable_members(&self, ring: &Ring) -> BTreeSet<PeerName> {
        let mut peers: BTreeSet<_> = ring.owners().into_keys().collect();
        peers.extend(ring.electorate().electors());
        peers.retain(|peer| *peer != self.config.us && !self.is_live(*peer));
        peers
    }

    /// Returns the unreachable owners and electors that a timer may take over.
    pub(crate) fn expiring_members(&self, ring: &Ring) -> BTreeSet<PeerName> {
        &self.unreachable_members(ring) - &self.listing.protected
    }

    /// Returns whether a peer may propose a decision or become an elector. An unprotected one may not while a
    /// protected peer is away, since it would work towards that peer's takeover.
    pub(crate) fn may_decide(&self, peer: PeerName) -> bool {
        let protected = &self.listing.protected;
        protected.contains(&peer) || self.ring.iter().all(|ring| self.unreachable_members(ring).is_disjoint(protected))
    }

    /// Returns the number of electors that are reachable, this peer included.
    pub(crate) fn reachable_electors(&self, electors: &BTreeSet<PeerName>) -> usize {
        let us = self.config.us;
        electors.iter().filter(|elector| **elector == us || self.is_live(**elector)).count()
    }

    pub(crate) fn votes_needed(&self, electors: &BTreeSet<PeerName>) -> usize {
        if self.config.rules.is_enforced(Rule::ElectorQuorum) { majority(electors.len()) } else { 1 }
    }

    /// Returns the addresses held here that another peer owns, each with its container and owner.
    pub(crate) fn unsettled(&self) -> impl Iterator<Item = (&ContainerId, Addr, PeerName)> {
        self.allocations.iter().filter(|(_, _, holding)| holding.hold == HoldStatus::Unsettled).filter_map(
            |(container, addr, _)| {
                let owner = self.ring.as_ref()?.owner_of(addr)?;
                Some((container, addr, owner))
            },
        )
    }

    /// Records that a container has lost its address to another peer, and reports the conflict.
    pub(crate) fn record_conflict(&mut self, container: ContainerId, addr: Addr, holder: PeerName) {
        self.allocations.set_hold(&container, addr, HoldStatus::Conflict(holder));
        self.mark_dirty();
        self.emit(Event::Conflict { container, addr, holder });
    }
}
