//! Settles addresses that another peer owns, after two rings met or our ranges were taken over.
//!
//! Whenever the ring changes, each address held here that another peer owns becomes *unsettled*: we claim it
//! from that owner. If the address is free there, the owner grants just this one. If not, that is a *conflict*,
//! and our container has lost it. Until all are settled, this host gives out no new address and opens no
//! barrier.
//!
//! A peer that switches to another ring also *awaits* the owners in the old ring and all peers that are reachable at
//! that time, because their containers are reachable through it. It asks each reachable one until that peer reports
//! that it has settled its own addresses. A peer that learns of a takeover does the same with the reachable peers that
//! were taken over.
//!
//! An unreachable owner delays nothing, since its containers are unreachable too. But other peers may hold the same
//! address and wait for the same owner. So each puts a claim in the ring, asks the neighbours behind closed barriers
//! for their ring again, and waits until no other claimant is reachable: the one with the smallest name keeps the
//! address, the others lose it and withdraw their claims. If the owner returns and uses the address itself, it opens no
//! barrier before the claimant knows.
//!
//! For [`SETTLING_GRACE_PERIOD`] after an address became unsettled, a claim was added or a connection came up, every
//! peer is assumed to be reachable. In that time we learn of changes in the topology, and other peers learn of our
//! claim.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use weft_wire::PeerName;

use crate::ContainerId;
use crate::addr::Addr;
use crate::allocations::HoldStatus;
use crate::allocator::replica::Replica;
use crate::digest::Digest;
use crate::message::Message;
use crate::ring::{Ring, RingId};
use crate::sync::REPLY_TIMEOUT;

/// The time after a change for which every peer is assumed to be reachable: twice the longest time that a change of the
/// ring or the topology takes to spread.
const SETTLING_GRACE_PERIOD: Duration = Duration::from_secs(3);

/// The number of digests remembered of rings that were merged into ours. A ring changes a few times a second at most,
/// while many addresses settle.
const MAX_MERGED_DIGESTS: usize = 64;

/// The peers and addresses that have yet to settle.
#[derive(Debug, Clone, Default)]
pub(crate) struct Settling {
    /// The end of the grace period, in which every peer is assumed to be reachable.
    grace: Option<Instant>,
    /// The peers to wait for. Once a peer has settled its addresses, its value is the digest of its ring at that time,
    /// and it is awaited until that ring is merged into ours.
    awaited: BTreeMap<PeerName, Option<Digest>>,
    /// The digests of the last few rings that were merged into ours.
    merged_digests: VecDeque<Digest>,
    /// The time at which the awaited peers are next asked.
    ask_again: Option<Instant>,
    /// The peers to notify once our addresses are settled.
    waiting_for_us: BTreeSet<PeerName>,
}

/// The outcome of one pass over the unsettled addresses.
#[derive(Default)]
struct Resolution {
    /// The containers that lose their address, each with the address and the peer that keeps it.
    lost: Vec<(ContainerId, Addr, PeerName)>,
    /// Addresses that stay unsettled.
    still_unsettled: BTreeSet<Addr>,
    /// True if a claim was added to the ring.
    has_added_claim: bool,
}

impl Settling {
    /// Records that the ring with this digest has been merged into ours.
    pub(crate) fn record_merged(&mut self, digest: Digest) {
        if !self.merged_digests.contains(&digest) {
            self.merged_digests.push_back(digest);
            if self.merged_digests.len() > MAX_MERGED_DIGESTS {
                self.merged_digests.pop_front();
            }
        }
        self.forget_settled();
    }

    fn forget_settled(&mut self) {
        self.awaited.retain(|_, settled| settled.is_none_or(|digest| !self.merged_digests.contains(&digest)));
    }

    /// Starts to await the peers whose containers are reachable through us, as we switch from `ours` to the winning
    /// ring.
    pub(crate) fn await_all(&mut self, replica: &Replica, ours: &Ring, now: Instant) {
        let us = replica.config.us;
        let owners = ours.owners().into_keys().filter(|peer| *peer != us);
        let live = replica.live_peers();
        // Earlier reports of awaited peers were about another ring, so they are discarded.
        self.awaited.extend(owners.chain(live).map(|peer| (peer, None)));
        for settled in self.awaited.values_mut() {
            *settled = None;
        }
        self.merged_digests.clear();
        self.ask_again = Some(now);
        self.waiting_for_us.clear();
    }

    /// Starts to await the reachable peers that lost ranges in a takeover that `merged` contains. They are alive, and
    /// the new owner may have given out the addresses of their containers again.
    pub(crate) fn await_settling_of(&mut self, replica: &Replica, merged: &Ring, now: Instant) {
        let Some(ring) = &replica.ring else {
            return;
        };
        if merged.electorate().decisions() <= ring.electorate().decisions() {
            return;
        }
        let losers: Vec<_> = merged.losers(ring).into_iter().filter(|peer| replica.is_live(*peer)).collect();
        if !losers.is_empty() {
            self.ask_again = Some(now);
        }
        self.awaited.extend(losers.into_iter().map(|peer| (peer, None)));
    }

    /// Marks each address held here as settled or unsettled, according to its owner in the ring.
    pub(crate) fn update_holdings(&mut self, replica: &mut Replica, now: Instant) {
        let Some(ring) = &replica.ring else {
            return;
        };
        let mut changes: Vec<(ContainerId, Addr, HoldStatus)> = Vec::new();
        for (container, addr, holding) in replica.allocations.iter() {
            let Some(owner) = ring.owner_of(addr) else {
                continue; // outside of the pool
            };
            let is_ours = owner == replica.config.us;
            match (holding.hold, is_ours) {
                (HoldStatus::Settled, false) => changes.push((container.clone(), addr, HoldStatus::Unsettled)),
                (HoldStatus::Unsettled, true) => changes.push((container.clone(), addr, HoldStatus::Settled)),
                (HoldStatus::Settled, true) | (HoldStatus::Unsettled, false) | (HoldStatus::Conflict(_), _) => {}
            }
        }

        for (container, addr, hold) in changes {
            replica.allocations.set_hold(&container, addr, hold);
            if hold == HoldStatus::Unsettled {
                self.start_grace_period(now);
            }
        }
    }

    /// Returns whether we are waiting for addresses to settle, here or at awaited peers.
    pub(crate) fn is_waiting(&self, replica: &Replica, now: Instant) -> bool {
        self.is_settling_own(replica, now) || self.awaited.keys().any(|peer| replica.is_live(*peer))
    }

    /// Returns whether a claim in the ring is still contested between its claimant and the owner of the address or
    /// another claimant. Unreachable peers are ignored.
    pub(crate) fn has_contested_claim(&self, replica: &Replica, now: Instant) -> bool {
        let Some(ring) = &replica.ring else {
            return false;
        };
        for (&(addr, claimant), claim) in ring.claims() {
            if !claim.held || !self.is_us_or_maybe_reachable(replica, claimant, now) {
                continue;
            }
            let mut contenders = ring.owner_of(addr).into_iter().chain(ring.claimants(addr));
            if contenders.any(|peer| peer != claimant && self.is_us_or_maybe_reachable(replica, peer, now)) {
                return true;
            }
        }
        false
    }

    /// Returns a reachable claimant of an address whose claim takes precedence over that of `asker`.
    pub(crate) fn rival(&self, replica: &Replica, addr: Addr, asker: PeerName, now: Instant) -> Option<PeerName> {
        let ring = replica.ring.as_ref()?;
        let claimed = ring.is_claimed_by(addr, asker);
        ring.claimants(addr)
            .filter(|peer| *peer != asker)
            .find(|peer| self.is_maybe_reachable(replica, *peer, now) && !(claimed && asker < *peer))
    }

    /// Returns the addresses that must not be given out, because a reachable peer claims them.
    pub(crate) fn claimed_by_others(&self, replica: &Replica, now: Instant) -> BTreeSet<Addr> {
        let us = replica.config.us;
        let claims = replica.ring.iter().flat_map(|ring| ring.claims());
        claims
            .filter(|((_, peer), claim)| claim.held && *peer != us)
            .filter(|((_, peer), _)| self.is_maybe_reachable(replica, *peer, now))
            .map(|((addr, _), _)| *addr)
            .collect()
    }

    fn is_us_or_maybe_reachable(&self, replica: &Replica, peer: PeerName, now: Instant) -> bool {
        peer == replica.config.us || self.is_maybe_reachable(replica, peer, now)
    }

    fn is_maybe_reachable(&self, replica: &Replica, peer: PeerName, now: Instant) -> bool {
        self.is_in_grace_period(now) || replica.is_live(peer)
    }

    fn is_in_grace_period(&self, now: Instant) -> bool {
        self.grace.is_some_and(|until| now < until)
    }

    fn is_settling_own(&self, replica: &Replica, now: Instant) -> bool {
        replica.unsettled().any(|(_, addr, owner)| {
            self.is_maybe_reachable(replica, owner, now) || !is_only_reachable_claimant(replica, addr)
        })
    }

    /// Updates our claims in the ring: there is one for each unsettled address whose owner is unreachable, and none for
    /// settled or lost ones. An address is lost to a reachable claimant with a smaller name. Returns the new ring if it
    /// has changed.
    pub(crate) fn update_claims(&mut self, replica: &mut Replica, now: Instant) -> Option<Ring> {
        if !self.is_in_grace_period(now) {
            self.grace = None;
        }
        let us = replica.config.us;
        let ring = replica.ring.as_ref()?;
        let has_own_claims = ring.claims().iter().any(|((_, peer), claim)| *peer == us && claim.held);
        // Most often there is nothing to do, and a ring is costly to copy.
        if !has_own_claims && replica.unsettled().next().is_none() {
            return None;
        }

        let mut ring = ring.clone();
        let resolution = self.resolve(replica, &mut ring);
        let ours = ring.claims().keys().filter(|(_, peer)| *peer == us);
        let stale: Vec<_> =
            ours.map(|(addr, _)| *addr).filter(|addr| !resolution.still_unsettled.contains(addr)).collect();
        for addr in stale {
            ring.withdraw(addr, us);
        }

        for (container, addr, holder) in resolution.lost {
            replica.record_conflict(container, addr, holder);
        }
        if resolution.has_added_claim {
            replica.sync.restart(now);
            self.start_grace_period(now);
        }
        if ring.digest() == replica.digest { None } else { Some(ring) }
    }

    /// Decides about each unsettled address as far as possible, and adds the missing claims to the ring.
    fn resolve(&self, replica: &Replica, ring: &mut Ring) -> Resolution {
        let us = replica.config.us;
        let mut resolution = Resolution::default();
        for (container, addr, owner) in replica.unsettled() {
            let claimed = ring.is_claimed_by(addr, us);
            let winner =
                if claimed { ring.claimants(addr).find(|peer| *peer < us && replica.is_live(*peer)) } else { None };
            if let Some(holder) = winner {
                resolution.lost.push((container.clone(), addr, holder));
            } else if claimed || self.grace.is_some() || replica.is_live(owner) {
                resolution.still_unsettled.insert(addr);
            } else if ring.claim(addr, us).is_ok() {
                resolution.still_unsettled.insert(addr);
                resolution.has_added_claim = true;
            } else {
                // The ring has no capacity for our claim, so other peers could not learn of it.
                resolution.lost.push((container.clone(), addr, owner));
            }
        }
        resolution
    }

    /// Asks the awaited peers at once, because more peers have become reachable.
    pub(crate) fn hurry(&mut self, now: Instant) {
        if !self.awaited.is_empty() {
            self.ask_again = Some(now);
        }
    }

    /// Starts the grace period, because there may be reachable peers that we do not know of yet.
    pub(crate) fn start_grace_period(&mut self, now: Instant) {
        self.grace = Some(now + SETTLING_GRACE_PERIOD);
    }

    /// Handles the message of a peer that waits for us to settle, because it switched to this ring or learned that we
    /// were taken over. If we do not have the ring yet, we request it like any announced ring, so that many peers that
    /// switch at once do not all send it to each other.
    pub(crate) fn handle_adopted(
        &mut self,
        replica: &mut Replica,
        from: PeerName,
        id: RingId,
        digest: Digest,
        now: Instant,
    ) {
        let is_merged = digest == replica.digest || self.merged_digests.contains(&digest);
        if replica.has_ring(id) && is_merged {
            self.waiting_for_us.insert(from);
        } else {
            replica.sync.handle_digest(from, digest, replica.digest, now);
        }
    }

    /// Handles an awaited peer's report that it has settled its addresses. Its claims must be in our ring before a
    /// barrier here can open.
    pub(crate) fn handle_settled(
        &mut self,
        replica: &mut Replica,
        from: PeerName,
        id: RingId,
        digest: Digest,
        now: Instant,
    ) {
        if !replica.has_ring(id) {
            return;
        }
        if let Some(settled) = self.awaited.get_mut(&from) {
            *settled = Some(digest);
        }
        self.forget_settled();
        if self.awaited.contains_key(&from) {
            replica.sync.handle_digest(from, digest, replica.digest, now);
        }
    }

    /// Asks the awaited peers whether they have settled, and notifies the peers that wait for us once we have.
    pub(crate) fn exchange_progress(&mut self, replica: &mut Replica, now: Instant) {
        let Some(id) = replica.ring.as_ref().map(Ring::id) else {
            return;
        };
        if self.ask_again.is_some_and(|at| at <= now) {
            let awaited: Vec<_> = self.awaited.keys().copied().filter(|peer| replica.is_live(*peer)).collect();
            self.ask_again = if awaited.is_empty() { None } else { Some(now + REPLY_TIMEOUT) };
            for peer in awaited {
                replica.send(peer, &Message::Adopted { ring: id, digest: replica.digest });
            }
        }
        if !self.is_settling_own(replica, now) {
            for peer in std::mem::take(&mut self.waiting_for_us) {
                replica.send(peer, &Message::Settled { ring: id, digest: replica.digest });
            }
        }
    }

    /// Returns the time at which [`Self::update_claims`] or [`Self::exchange_progress`] is next due.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.grace.into_iter().chain(self.ask_again).min()
    }
}

/// Returns whether our claim to an address is in the ring, and no other claimant is reachable.
fn is_only_reachable_claimant(replica: &Replica, addr: Addr) -> bool {
    let us = replica.config.us;
    replica.ring.as_ref().is_some_and(|ring| {
        let mut others = ring.claimants(addr).filter(|peer| *peer != us);
        ring.is_claimed_by(addr, us) && !others.any(|peer| replica.is_live(peer))
    })
}
