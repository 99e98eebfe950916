//! What all parts of an allocator work on: this peer's copy of the ring, the addresses held here, the peers within
//! reach, and the events for the caller.
//!
//! A part that wants another ring returns it to the allocator, which tells all parts of the change.

use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;

use rand_chacha::ChaCha20Rng;
use rand_core::SeedableRng;
use weft_wire::PeerName;

use crate::ContainerId;
use crate::addr::{Addr, Subnet};
use crate::allocations::{Hold, Space};
use crate::digest::Digest;
use crate::event::{Config, Event};
use crate::lease_rules::{Clock, Rule};
use crate::listing::Listing;
use crate::message::Message;
use crate::requests::{Answer, RequestError, RequestId};
use crate::ring::{Ring, RingId, majority};
use crate::state::Saved;
use crate::sync::Sync;

/// This peer's replica of one pool.
#[derive(Debug, Clone)]
pub(crate) struct Replica {
    pub(crate) config: Config,
    pub(crate) rng: ChaCha20Rng,
    pub(crate) ring: Option<Ring>,
    /// Always the digest of `ring`.
    pub(crate) digest: Digest,
    pub(crate) space: Space,
    pub(crate) sync: Sync,
    pub(crate) clock: Clock,
    pub(crate) reachable: BTreeSet<PeerName>,
    /// The neighbours to which bytes cost money.
    pub(crate) metered: BTreeSet<PeerName>,
    pub(crate) listing: Listing,
    out: Out,
}

/// The events to deliver. `effects` are held back until the state that they depend on is among `events`.
#[derive(Debug, Clone, Default)]
struct Out {
    events: VecDeque<Event>,
    effects: Vec<Event>,
    dirty: bool,
}

impl Replica {
    pub(crate) fn new(config: Config, seed: [u8; 32], now: Instant) -> Self {
        Self {
            rng: ChaCha20Rng::from_seed(seed),
            ring: None,
            digest: Digest::NONE,
            space: Space::new(config.pool),
            sync: Sync::default(),
            clock: Clock::new(config.uptime, now),
            reachable: BTreeSet::new(),
            metered: BTreeSet::new(),
            listing: Listing::default(),
            out: Out::default(),
            config,
        }
    }

    /// Whether the state has changed since it was last saved.
    pub(crate) const fn is_dirty(&self) -> bool {
        self.out.dirty
    }

    /// Releases the effects that were held back, after the changed state if there is one.
    pub(crate) fn flush(&mut self, changed: Option<Saved>) {
        self.out.dirty = false;
        self.out.events.extend(changed.map(Event::Persist));
        self.out.events.extend(self.out.effects.drain(..));
    }

    pub(crate) fn poll_event(&mut self) -> Option<Event> {
        self.out.events.pop_front()
    }

    pub(crate) fn dirty(&mut self) {
        self.out.dirty = true;
    }

    pub(crate) fn effect(&mut self, event: Event) {
        self.out.effects.push(event);
    }

    /// Announces the digest of our ring, in place of an earlier one that is still held back.
    pub(crate) fn announce(&mut self) {
        self.out.effects.retain(|event| !matches!(event, Event::Announce { .. }));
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
    pub(crate) fn forget_synced(&mut self, neighbour: PeerName) {
        let stale = |event: &Event| matches!(event, Event::Synced { peer } if *peer == neighbour);
        self.out.events.retain(|event| !stale(event));
    }

    /// Whether requests for this subnet are left to another system.
    pub(crate) fn leaves_to_others(&self, subnet: Subnet) -> bool {
        self.config.shared && subnet.prefix() <= self.config.default_subnet.prefix()
    }

    pub(crate) fn has_ring(&self, id: RingId) -> bool {
        self.ring_with(id).is_some()
    }

    /// Our ring, if it has this id.
    pub(crate) fn ring_with(&self, id: RingId) -> Option<&Ring> {
        self.ring.as_ref().filter(|ring| ring.id() == id)
    }

    /// Owners and electors out of reach.
    pub(crate) fn missing(&self, ring: &Ring) -> BTreeSet<PeerName> {
        let mut peers: BTreeSet<_> = ring.owners().into_keys().collect();
        peers.extend(ring.electorate().electors());
        peers.retain(|peer| *peer != self.config.us && !self.is_live(*peer));
        peers
    }

    pub(crate) fn electors_here(&self, electors: &BTreeSet<PeerName>) -> usize {
        let us = self.config.us;
        electors.iter().filter(|e| **e == us || self.is_live(**e)).count()
    }

    pub(crate) fn votes_needed(&self, electors: &BTreeSet<PeerName>) -> usize {
        if self.config.rules.is_enforced(Rule::ElectorQuorum) { majority(electors.len()) } else { 1 }
    }

    /// The addresses held here that another peer owns, and that owner.
    pub(crate) fn unsettled(&self) -> impl Iterator<Item = (&ContainerId, Addr, PeerName)> {
        self.space.iter().filter(|(_, _, holding)| holding.hold == Hold::Unsettled).filter_map(
            |(container, addr, _)| {
                let owner = self.ring.as_ref()?.owner_of(addr)?;
                Some((container, addr, owner))
            },
        )
    }

    /// A container must give its address up.
    pub(crate) fn lose(&mut self, container: ContainerId, addr: Addr, holder: PeerName) {
        self.space.set_hold(&container, addr, Hold::Conflict(holder));
        self.dirty();
        self.effect(Event::Conflict { container, addr, holder });
    }
}
