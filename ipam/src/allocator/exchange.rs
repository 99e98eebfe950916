//! Handles the messages of other allocators.
//!
//! Invariants: a message that is malformed changes nothing; one about a ring that is not ours is
//! answered with our ring and does nothing else.

use std::collections::BTreeMap;
use std::time::Instant;

use weft_wire::{Malformed, PeerName};

use crate::addr::{Addr, Span, Subnet};
use crate::allocations::HoldStatus;
use crate::allocator::Allocator;
use crate::allocator::bootstrap::seeded_ring;
use crate::digest::Digest;
use crate::message::{Denial, ElectorMessage, Message};
use crate::ring::{GrantError, MAX_ENTRIES, Ring, RingId};
use crate::space_requests::Shortage;

impl Allocator {
    /// Passes a message to the part of the allocator that handles it.
    ///
    /// # Errors
    /// The merged ring would be larger than a ring may be.
    pub(crate) fn dispatch(&mut self, from: PeerName, message: Message, now: Instant) -> Result<(), Malformed> {
        let demand = self.demand();
        match message {
            Message::Sync { nonce, digest } => {
                if !self.removal.handle_request(&mut self.replica, demand, from, nonce, now) {
                    self.handle_sync(from, nonce, digest);
                }
            }
            Message::Same { nonce } => {
                self.removal.handle_answer(&mut self.replica, from, nonce, true, now);
                self.replica.sync.handle_answer(from, nonce);
            }
            Message::Ring { nonce, ring } => {
                self.removal.handle_answer(&mut self.replica, from, nonce, false, now);
                self.handle_ring(from, nonce, ring, now)?;
            }
            Message::Space { ring, subnet } => self.handle_space(from, ring, subnet, now),
            Message::NoSpace { ring, subnet, why } => self.handle_no_space(from, ring, subnet, why, now),
            Message::Claim { ring, addrs } => self.handle_claim(from, ring, &addrs, now),
            Message::Taken { ring, addrs, why } => self.handle_taken(from, ring, &addrs, why, now),
            Message::Adopted { ring, digest } => {
                self.settling.handle_adopted(&mut self.replica, from, ring, digest, now)
            }
            Message::Settled { ring, digest } => {
                self.settling.handle_settled(&mut self.replica, from, ring, digest, now)
            }
            Message::Start => self.bootstrap.handle_start(&mut self.replica, from),
            Message::Prepare { ballot } => {
                self.publish_seeded_ring(now);
                self.bootstrap.handle_prepare(&mut self.replica, from, ballot);
            }
            Message::Promise { ballot, accepted } => {
                self.bootstrap.election.proposer.handle_promise(from, ballot, accepted);
            }
            Message::Accept { ballot, decree } => {
                self.publish_seeded_ring(now);
                self.bootstrap.handle_accept(&mut self.replica, from, ballot, &decree);
            }
            Message::Accepted { ballot } => {
                if let Some(ring) = self.bootstrap.handle_accepted(&self.replica, from, ballot) {
                    self.publish_ring(ring, now);
                }
            }
            Message::Outbid { ballot, promised } => {
                self.bootstrap.election.proposer.handle_outbid(ballot, promised);
            }
            Message::Abstain => {
                self.bootstrap.election.abstained.insert(from);
            }
            Message::Elector { ring, message } => self.handle_elector_message(from, ring, message, now),
        }
        Ok(())
    }

    /// Creates the seeded ring if this peer has a seed list. Such a peer does not vote, but answers the proposer with
    /// that ring.
    fn publish_seeded_ring(&mut self, now: Instant) {
        if let Some(ring) = seeded_ring(&self.replica) {
            self.publish_ring(ring, now);
        }
    }

    /// Handles a message to or from an elector.
    fn handle_elector_message(&mut self, from: PeerName, id: RingId, message: ElectorMessage, now: Instant) {
        let replica = &mut self.replica;
        match message {
            ElectorMessage::RenewLease { renewal } => {
                let may_acknowledge = self.takeover.may_acknowledge(replica, from);
                self.renewals.handle_renewal(replica, from, id, renewal, may_acknowledge, now);
            }
            ElectorMessage::Acked { nonce, wants_addresses } if replica.has_ring(id) => {
                self.lease.handle_acked(replica, &self.released, from, nonce, wants_addresses);
            }
            ElectorMessage::Refused { nonce } if replica.has_ring(id) => self.lease.handle_refused(from, nonce),
            ElectorMessage::Acked { .. } | ElectorMessage::Refused { .. } => {}
            ElectorMessage::Used { mark, addrs } => self.renewals.handle_used(replica, from, id, mark, addrs),
            ElectorMessage::Prepare { .. }
            | ElectorMessage::Promise { .. }
            | ElectorMessage::Accept { .. }
            | ElectorMessage::Accepted { .. }
            | ElectorMessage::Outbid { .. } => {
                if let Some(ring) = self.takeover.handle_message(replica, &self.renewals, from, id, message, now) {
                    self.enact(ring, now);
                }
            }
        }
    }

    fn handle_sync(&mut self, from: PeerName, nonce: u32, digest: Digest) {
        if digest == self.replica.digest {
            self.replica.send(from, &Message::Same { nonce });
        } else {
            self.replica.send_ring(from, nonce);
        }
    }

    fn handle_ring(&mut self, from: PeerName, nonce: u32, theirs: Option<Ring>, now: Instant) -> Result<(), Malformed> {
        match (self.replica.ring.clone(), theirs) {
            (None, None) => self.replica.sync.handle_answer(from, nonce),
            (None, Some(theirs)) => {
                self.set_ring(theirs, now);
                self.replica.sync.handle_answer(from, nonce);
            }
            (Some(ours), Some(theirs)) if ours.id() == theirs.id() => {
                self.merge_ring(ours, &theirs, now)?;
                if self.replica.digest == theirs.digest() {
                    self.replica.sync.handle_answer(from, nonce);
                } else {
                    self.send_newer_ring(from, now);
                }
            }
            (Some(ours), Some(theirs)) if theirs.id() < ours.id() => {
                self.settling.await_all(&self.replica, &ours, now);
                self.space_requests.clear();
                self.set_ring(theirs, now);
                self.replica.sync.handle_answer(from, nonce);
            }
            (Some(_), _) => {
                self.send_newer_ring(from, now);
                // Without our ring, the peer could not answer our requests for space.
                self.space_requests.handle_peer_behind(from, now);
            }
        }
        Ok(())
    }

    /// Sends our ring to a peer that lacks part of it or has another one. The peer's barrier stays closed until it has
    /// our ring.
    fn send_newer_ring(&mut self, peer: PeerName, now: Instant) {
        self.replica.send_ring(peer, 0);
        self.replica.sync.handle_peer_behind(peer, now);
        self.lease.renew_soon_with(&self.replica, &self.takeover, peer, now);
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
        self.settling.record_merged(theirs.digest());
        self.settling.await_settling_of(&self.replica, &ours, now);
        if ours.digest() == self.replica.digest {
            self.replica.ring = Some(ours); // only the free space differs
        } else {
            self.set_ring(ours, now);
        }
        Ok(())
    }

    /// Handles a peer's request for space in a subnet: grants a range, or replies with the reason for refusing.
    fn handle_space(&mut self, from: PeerName, id: RingId, subnet: Subnet, now: Instant) {
        let Some(mut ring) = self.replica.ring_with(id).cloned() else {
            self.replica.send_ring(from, 0);
            return;
        };
        let us = self.replica.config.us;
        if self.replica.leaves_to_others(subnet) {
            self.replica.send(from, &Message::NoSpace { ring: id, subnet, why: Denial::InUse });
            return;
        }

        let usable = self.usable(now);
        let allocations = &self.replica.allocations;
        let spare = if self.replica.config.shared {
            // A peer that shares the pool with another system does not allocate from it, so it grants all that is free.
            allocations.free_parts(&usable, subnet)
        } else {
            // A stopped container may come back for an address that it has freed.
            let part = [allocations.without_freed(&usable), usable.clone()].iter().find_map(|own| {
                if self.replica.listing.grants_small_shares {
                    self.next_share(&ring, from, own, subnet)
                } else {
                    allocations.spare(own, subnet)
                }
            });
            Vec::from_iter(part)
        };
        // One granted part satisfies the request, even if the ring has no capacity for the others.
        let granted = spare.into_iter().map(|span| ring.grant(span, us, from));
        let why = match granted.reduce(Result::or) {
            Some(Ok(())) => {
                self.set_ring(ring, now);
                self.replica.send_ring(from, 0);
                return;
            }
            Some(Err(GrantError::Full)) => Denial::RingFull,
            Some(Err(GrantError::NotOwned)) | None => {
                let own = ring.owned_by(us);
                match self.replica.allocations.spare(&own, subnet) {
                    Some(_) => Denial::NoLease,
                    None => Denial::InUse,
                }
            }
        };

        if why != Denial::NoLease {
            // Our ring shows the peer how little is free here.
            self.replica.send_ring(from, 0);
        }
        self.replica.send(from, &Message::NoSpace { ring: id, subnet, why });
    }

    /// Handles a peer's refusal of our request for space.
    fn handle_no_space(&mut self, from: PeerName, id: RingId, subnet: Subnet, why: Denial, now: Instant) {
        if !self.replica.has_ring(id) {
            return;
        }
        self.ring_full = why == Denial::RingFull;
        match why {
            Denial::NoLease => self.space_requests.handle_no_lease(from, Shortage::Space(subnet), now),
            Denial::InUse | Denial::Reserved | Denial::RingFull => {
                self.space_requests.handle_no_space(from, subnet, now);
            }
        }
    }

    /// Handles a peer's claim to addresses that its containers hold or request: grants or refuses each one.
    fn handle_claim(&mut self, from: PeerName, id: RingId, addrs: &[Addr], now: Instant) {
        let Some(mut ring) = self.replica.ring_with(id).cloned() else {
            self.replica.send_ring(from, 0);
            return;
        };
        let us = self.replica.config.us;
        let usable = self.usable(now);

        let mut denied: BTreeMap<Denial, Vec<Addr>> = BTreeMap::new();
        let mut must_send_ring = false;
        for &addr in addrs {
            if ring.owner_of(addr) != Some(us) {
                must_send_ring = true; // the claimant does not know the current owner
            } else if self.replica.allocations.holder(addr).is_some()
                || self.settling.rival(&self.replica, addr, from, now).is_some()
                || self.replica.allocations.quarantines.reserved_for_other(addr, from).is_some()
            {
                denied.entry(Denial::InUse).or_default().push(addr);
            } else if !usable.iter().any(|span| span.contains(addr)) {
                denied.entry(Denial::NoLease).or_default().push(addr);
            } else if ring.grant(Span::one(addr), us, from).is_ok() {
                must_send_ring = true;
            } else {
                denied.entry(Denial::RingFull).or_default().push(addr);
            }
        }

        if self.replica.ring.as_ref() != Some(&ring) {
            self.set_ring(ring, now);
        }
        if must_send_ring {
            self.replica.send_ring(from, 0);
        }
        for (why, addrs) in denied {
            self.replica.send(from, &Message::Taken { ring: id, addrs, why });
        }
    }

    /// Handles an owner's refusal of addresses that we claimed. Containers that hold them lose them, unless the owner
    /// only lacks a lease.
    fn handle_taken(&mut self, from: PeerName, id: RingId, addrs: &[Addr], why: Denial, now: Instant) {
        if !self.replica.has_ring(id) {
            return;
        }
        if why == Denial::NoLease {
            // The claims are neither granted nor refused, so the owner is asked again.
            for addr in addrs {
                self.space_requests.handle_no_lease(from, Shortage::Exact(*addr), now);
            }
            return;
        }

        for addr in addrs {
            let owner = self.replica.ring.as_ref().and_then(|ring| ring.owner_of(*addr));
            if owner != Some(from) {
                continue; // the sender no longer owns the address
            }
            self.deny_claims(*addr, from, why);
            let Some(container) = self.replica.allocations.holder(*addr).cloned() else {
                continue;
            };
            let hold = self.replica.allocations.get(&container, *addr).map(|holding| holding.hold);
            if hold == Some(HoldStatus::Unsettled) {
                self.replica.record_conflict(container, *addr, from);
            }
        }
    }
}
