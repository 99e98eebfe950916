//! Handles the messages of other allocators.
//!
//! Invariants: a message that is malformed changes nothing; one about a ring that is not ours is
//! answered with our ring and does nothing else.

use std::collections::BTreeMap;
use std::time::Instant;

use weft_wire::{Malformed, PeerName};

use crate::addr::{Addr, Cidr, Span};
use crate::allocations::Hold;
use crate::allocator::Allocator;
use crate::digest::Digest;
use crate::message::{Denial, Message};
use crate::ring::{GrantError, MAX_ENTRIES, Ring, RingId};
use crate::space_requests::Shortage;

impl Allocator {
    /// Handles a message.
    ///
    /// # Errors
    /// The merged ring would be larger than a ring may be.
    pub(crate) fn dispatch(&mut self, from: PeerName, message: Message, now: Instant) -> Result<(), Malformed> {
        match message {
            Message::Sync { nonce, digest } => {
                if !self.handle_retiring(from, nonce, now) {
                    self.handle_sync(from, nonce, digest);
                }
            }
            Message::Same { nonce } => {
                self.note_retiring(from, nonce, true, now);
                self.sync.handle_answer(from, nonce);
            }
            Message::Ring { nonce, ring } => {
                self.note_retiring(from, nonce, false, now);
                self.handle_ring(from, nonce, ring, now)?;
            }
            Message::Space { ring, subnet } => self.handle_space(from, ring, subnet, now),
            Message::NoSpace { ring, subnet, why } => {
                if self.has_ring(ring) {
                    self.note_denial(why);
                    match why {
                        Denial::NoLease => {
                            let shortage = Shortage::Space(subnet);
                            self.space_requests.handle_no_lease(from, shortage, now);
                        }
                        Denial::InUse | Denial::Reserved | Denial::RingFull => {
                            self.space_requests.handle_no_space(from, subnet, now);
                        }
                    }
                }
            }
            Message::Claim { ring, addrs } => self.handle_claim(from, ring, &addrs, now),
            Message::Taken { ring, addrs, why } => self.handle_taken(from, ring, &addrs, why, now),
            Message::Adopted { ring, digest } => self.handle_adopted(from, ring, digest, now),
            Message::Settled { ring, digest } => self.handle_settled(from, ring, digest, now),
            Message::Start => self.handle_start(from),
            Message::Prepare { ballot } => self.handle_prepare(from, ballot, now),
            Message::Promise { ballot, accepted } => {
                self.election.proposer.handle_promise(from, ballot, accepted);
            }
            Message::Accept { ballot, decree } => self.handle_accept(from, ballot, &decree, now),
            Message::Accepted { ballot } => self.handle_accepted(from, ballot, now),
            Message::Outbid { ballot, promised } => {
                self.election.proposer.handle_outbid(ballot, promised);
            }
            Message::Abstain => {
                self.election.abstained.insert(from);
            }
            Message::Elector { ring, message } => self.handle_elector_message(from, ring, message, now),
        }
        Ok(())
    }

    pub(crate) fn has_ring(&self, id: RingId) -> bool {
        self.ring_with(id).is_some()
    }

    /// Our ring, if it has this id.
    pub(crate) fn ring_with(&self, id: RingId) -> Option<&Ring> {
        self.ring.as_ref().filter(|ring| ring.id() == id)
    }

    fn handle_sync(&mut self, from: PeerName, nonce: u32, digest: Digest) {
        if digest == self.digest {
            self.send(from, &Message::Same { nonce });
        } else {
            self.send_ring(from, nonce);
        }
    }

    fn handle_ring(&mut self, from: PeerName, nonce: u32, theirs: Option<Ring>, now: Instant) -> Result<(), Malformed> {
        match (self.ring.clone(), theirs) {
            (None, None) => self.sync.handle_answer(from, nonce),
            (None, Some(theirs)) => {
                self.set_ring(theirs, now);
                self.sync.handle_answer(from, nonce);
            }
            (Some(ours), Some(theirs)) if ours.id() == theirs.id() => {
                self.merge_ring(ours, &theirs, now)?;
                if self.digest == theirs.digest() {
                    self.sync.handle_answer(from, nonce);
                } else {
                    self.send_newer_ring(from, now);
                }
            }
            (Some(ours), Some(theirs)) if theirs.id() < ours.id() => {
                self.adopt_ring(&ours, theirs, now);
                self.sync.handle_answer(from, nonce);
            }
            (Some(_), _) => {
                self.send_newer_ring(from, now);
                // Without our ring it could not answer what we asked it for.
                self.space_requests.handle_peer_behind(from, now);
            }
        }
        Ok(())
    }

    /// A peer lacks part of our ring, or has another one. It is sent ours, and its barrier stays closed until
    /// it has it.
    fn send_newer_ring(&mut self, peer: PeerName, now: Instant) {
        self.send_ring(peer, 0);
        self.sync.handle_peer_behind(peer, now);
        self.renew_soon_with(peer, now);
    }

    fn merge_ring(&mut self, mut ours: Ring, theirs: &Ring, now: Instant) -> Result<(), Malformed> {
        ours.merge(theirs);
        if ours.is_too_large() {
            return Err(Malformed::TooLong {
                what: "merged ring",
                value: ours.entries().len() + ours.claims().len() + ours.epochs().len(),
                limit: MAX_ENTRIES,
            });
        }
        self.settling.know(theirs.digest());
        self.await_settling_of(&ours, now);
        if ours.digest() == self.digest {
            self.ring = Some(ours); // only the free space differs
        } else {
            self.set_ring(ours, now);
        }
        Ok(())
    }

    /// A peer has no address left in a subnet.
    fn handle_space(&mut self, from: PeerName, id: RingId, subnet: Cidr, now: Instant) {
        let Some(mut ring) = self.ring_with(id).cloned() else {
            return self.send_ring(from, 0);
        };
        let us = self.config.us;
        if self.leaves_to_others(subnet) {
            let (ring, why) = (id, Denial::InUse);
            return self.send(from, &Message::NoSpace { ring, subnet, why });
        }
        let usable = self.usable(now);
        let spare = if self.config.shared {
            // This peer has no use for any of it.
            self.space.free_parts(&usable, subnet)
        } else {
            Vec::from_iter(self.space.spare(&usable, subnet))
        };
        // One part that is granted serves the request, even if the ring has no room for the others.
        let granted = spare.into_iter().map(|span| ring.grant(span, us, from));
        let why = match granted.reduce(Result::or) {
            Some(Ok(())) => {
                self.set_ring(ring, now);
                return self.send_ring(from, 0);
            }
            Some(Err(GrantError::Full)) => Denial::RingFull,
            Some(Err(GrantError::NotOwned)) | None => {
                let own = ring.owned_by(us);
                match self.space.spare(&own, subnet) {
                    Some(_) => Denial::NoLease,
                    None => Denial::InUse,
                }
            }
        };
        if why != Denial::NoLease {
            // With our ring, which says how little is free here.
            self.send_ring(from, 0);
        }
        let ring = id;
        self.send(from, &Message::NoSpace { ring, subnet, why });
    }

    /// A peer claims addresses, for containers that hold or request them.
    fn handle_claim(&mut self, from: PeerName, id: RingId, addrs: &[Addr], now: Instant) {
        let Some(mut ring) = self.ring_with(id).cloned() else {
            return self.send_ring(from, 0);
        };
        let us = self.config.us;
        let mut taken: BTreeMap<Denial, Vec<Addr>> = BTreeMap::new();
        let mut keep = |addr, why| taken.entry(why).or_default().push(addr);
        let usable = self.usable(now);
        let mut deliver_ring = false;
        for addr in addrs {
            if ring.owner_of(*addr) != Some(us) {
                deliver_ring = true; // it does not know the owner
            } else if self.space.holder(*addr).is_some()
                || self.rival(*addr, from, now).is_some()
                || self.space.quarantines.reserved_for_other(*addr, from).is_some()
            {
                keep(*addr, Denial::InUse);
            } else if !usable.iter().any(|span| span.contains(*addr)) {
                keep(*addr, Denial::NoLease);
            } else if ring.grant(Span::one(*addr), us, from).is_ok() {
                deliver_ring = true;
            } else {
                keep(*addr, Denial::RingFull);
            }
        }
        if self.ring.as_ref() != Some(&ring) {
            self.set_ring(ring, now);
        }
        if deliver_ring {
            self.send_ring(from, 0);
        }
        for (why, addrs) in taken {
            let ring = id;
            self.send(from, &Message::Taken { ring, addrs, why });
        }
    }

    /// The owner did not grant addresses that we claimed. Containers that hold them lose them, unless the owner
    /// only lacks a lease.
    fn handle_taken(&mut self, from: PeerName, id: RingId, addrs: &[Addr], why: Denial, now: Instant) {
        if !self.has_ring(id) {
            return;
        }
        if why == Denial::NoLease {
            // Neither granted nor refused: it is asked again.
            for addr in addrs {
                let shortage = Shortage::Exact(*addr);
                self.space_requests.handle_no_lease(from, shortage, now);
            }
            return;
        }
        for addr in addrs {
            let owner = self.ring.as_ref().and_then(|ring| ring.owner_of(*addr));
            if owner != Some(from) {
                continue; // it has granted the address since
            }
            self.deny_claims(*addr, from, why);
            let Some(container) = self.space.holder(*addr).cloned() else {
                continue;
            };
            let hold = self.space.get(&container, *addr).map(|h| h.hold);
            if hold == Some(Hold::Unsettled) {
                self.lose(container, *addr, from);
            }
        }
    }
}
