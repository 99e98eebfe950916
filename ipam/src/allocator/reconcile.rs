//! Settles addresses that another peer owns, after two rings met or our ranges were taken over.
//!
//! Whenever the ring changes, each address held here that another peer owns becomes *unsettled*: we claim it
//! from that owner. If the address is free there, the owner grants just this one. If not, that is a *conflict*,
//! and our container has lost it. Until all are settled, this host gives out no new address and opens no
//! barrier.
//!
//! A peer that switches to another ring also *awaits* the owners in the old ring and all peers then within
//! reach, because their containers are reachable through it. Each of them that is within reach is asked until
//! it says that it has settled its own addresses. A peer that hears of a takeover does the same with those
//! within reach that were taken over.
//!
//! An owner out of reach delays nothing, since its containers are out of reach too. But other peers may hold
//! the same address and wait for the same owner. So each puts a claim in the ring, asks the neighbours behind
//! closed barriers for their ring again, and waits until no other claimant is within reach: the one with the
//! smallest name keeps the address, the others lose it and withdraw their claims. If the owner returns and uses
//! the address itself, it opens no barrier before the claimant knows.
//!
//! For [`REACH_DELAY`] after an address became unsettled, a claim was added or a connection came up, every peer
//! counts as within reach. In that time we learn of changes in the topology, and others of our claim.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use weft_wire::PeerName;

use crate::ContainerId;
use crate::addr::Addr;
use crate::allocations::Hold;
use crate::allocator::replica::Replica;
use crate::digest::Digest;
use crate::message::Message;
use crate::ring::{Ring, RingId};
use crate::sync::REPLY_TIMEOUT;

/// How long every peer counts as within reach after a change: twice the longest time in which a change of the
/// ring or the topology spreads.
const REACH_DELAY: Duration = Duration::from_secs(3);

/// How many digests of rings that ours contains are remembered. A ring changes a few times a second
/// at most, while many addresses settle.
const MAX_KNOWN: usize = 64;

/// The peers and addresses that have yet to settle.
#[derive(Debug, Clone, Default)]
pub(crate) struct Settling {
    /// Until when every peer counts as within reach.
    grace: Option<Instant>,
    /// The peers to wait for. One that has settled its addresses has the digest of its ring at that time; it is
    /// awaited until our ring contains that one.
    awaited: BTreeMap<PeerName, Option<Digest>>,
    /// The digests of the last few rings that ours contains.
    known: VecDeque<Digest>,
    /// When to ask the awaited peers (again).
    ask_again: Option<Instant>,
    /// The peers to tell when we have settled.
    askers: BTreeSet<PeerName>,
}

/// What happens to the unsettled addresses.
#[derive(Default)]
struct Resolution {
    /// Containers that lose theirs, and to which peer.
    lost: Vec<(ContainerId, Addr, PeerName)>,
    /// Addresses that stay unsettled.
    kept: BTreeSet<Addr>,
    /// A claim was added to the ring.
    added: bool,
}

impl Settling {
    /// Our ring contains the one of this digest.
    pub(crate) fn know(&mut self, digest: Digest) {
        if !self.known.contains(&digest) {
            self.known.push_back(digest);
            if self.known.len() > MAX_KNOWN {
                self.known.pop_front();
            }
        }
        self.forget_settled();
    }

    fn forget_settled(&mut self) {
        let known = |digest: Digest| self.known.contains(&digest);
        self.awaited.retain(|_, settled| settled.is_none_or(|settled| !known(settled)));
    }

    /// We switch from `ours` to the ring that survives, and await the peers whose containers are reachable through us.
    pub(crate) fn await_all(&mut self, replica: &Replica, ours: &Ring, now: Instant) {
        let us = replica.config.us;
        let owners = ours.owners().into_keys().filter(|peer| *peer != us);
        let live = replica.live();
        // What awaited peers said before was about another ring.
        let all = owners.chain(live).map(|peer| (peer, None));
        self.awaited.extend(all);
        for settled in self.awaited.values_mut() {
            *settled = None;
        }
        self.known.clear();
        self.ask_again = Some(now);
        self.askers.clear();
    }

    /// We hear of a takeover. Peers within reach that lost ranges are alive, and addresses of their containers
    /// may have been given out again by the new owner.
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
        let all = losers.into_iter().map(|peer| (peer, None));
        self.awaited.extend(all);
    }

    /// Compares the addresses held here with the ring.
    pub(crate) fn review_holdings(&mut self, replica: &mut Replica, now: Instant) {
        let Some(ring) = &replica.ring else {
            return;
        };
        let mut changes: Vec<(ContainerId, Addr, Hold)> = Vec::new();
        for (container, addr, holding) in replica.space.iter() {
            let Some(owner) = ring.owner_of(addr) else {
                continue; // outside of the pool
            };
            let ours = owner == replica.config.us;
            match (holding.hold, ours) {
                (Hold::Settled, false) => changes.push((container.clone(), addr, Hold::Unsettled)),
                (Hold::Unsettled, true) => changes.push((container.clone(), addr, Hold::Settled)),
                (Hold::Settled, true) | (Hold::Unsettled, false) | (Hold::Conflict(_), _) => {}
            }
        }
        for (container, addr, hold) in changes {
            replica.space.set_hold(&container, addr, hold);
            if hold == Hold::Unsettled {
                self.assume_reachable(now);
            }
        }
    }

    /// Whether we wait for addresses to settle, here or at awaited peers.
    pub(crate) fn is_waiting(&self, replica: &Replica, now: Instant) -> bool {
        let mut awaited = self.awaited.keys();
        self.is_settling_own(replica, now) || awaited.any(|peer| replica.is_live(*peer))
    }

    /// Whether a claim in the ring is undecided: between its claimant and the owner of the address or another
    /// claimant. Only peers within reach count.
    pub(crate) fn undecided(&self, replica: &Replica, now: Instant) -> bool {
        let Some(ring) = &replica.ring else {
            return false;
        };
        let near = |peer: PeerName| peer == replica.config.us || self.is_near(replica, peer, now);
        let held = ring.claims().iter().filter(|(_, claim)| claim.held);
        held.filter(|((_, claimant), _)| near(*claimant)).any(|((addr, claimant), _)| {
            let owner = ring.owner_of(*addr).filter(|owner| owner != claimant);
            let others = ring.claimants(*addr).filter(|other| other != claimant);
            owner.into_iter().chain(others).any(near)
        })
    }

    /// A claimant within reach that comes before `asker`.
    pub(crate) fn rival(&self, replica: &Replica, addr: Addr, asker: PeerName, now: Instant) -> Option<PeerName> {
        let ring = replica.ring.as_ref()?;
        let claimed = ring.is_claimed_by(addr, asker);
        ring.claimants(addr)
            .filter(|peer| *peer != asker)
            .find(|peer| self.is_near(replica, *peer, now) && !(claimed && asker < *peer))
    }

    /// Addresses that must not be given out, because a peer within reach claims them.
    pub(crate) fn claimed_by_others(&self, replica: &Replica, now: Instant) -> BTreeSet<Addr> {
        let us = replica.config.us;
        let claims = replica.ring.iter().flat_map(|ring| ring.claims());
        claims
            .filter(|((_, peer), claim)| claim.held && *peer != us)
            .filter(|((_, peer), _)| self.is_near(replica, *peer, now))
            .map(|((addr, _), _)| *addr)
            .collect()
    }

    fn is_near(&self, replica: &Replica, peer: PeerName, now: Instant) -> bool {
        self.is_assumed_reachable(now) || replica.is_live(peer)
    }

    fn is_assumed_reachable(&self, now: Instant) -> bool {
        self.grace.is_some_and(|until| now < until)
    }

    fn is_settling_own(&self, replica: &Replica, now: Instant) -> bool {
        let grace = self.is_assumed_reachable(now);
        replica.unsettled().any(|(_, addr, owner)| grace || replica.is_live(owner) || !is_ours_for_now(replica, addr))
    }

    /// Updates our claims in the ring: there is one for each unsettled address whose owner is out of reach, and
    /// none for settled or lost ones. An address is lost to a claimant within reach with a smaller name.
    /// Returns the ring if that changes it.
    pub(crate) fn reconcile_claims(&mut self, replica: &mut Replica, now: Instant) -> Option<Ring> {
        if !self.is_assumed_reachable(now) {
            self.grace = None;
        }
        let us = replica.config.us;
        let own = |ring: &Ring| ring.claims().iter().any(|((_, peer), claim)| *peer == us && claim.held);
        // Most often there is nothing to do, and a ring is costly to copy.
        if replica.unsettled().next().is_none() && !replica.ring.as_ref().is_some_and(own) {
            return None;
        }
        let mut ring = replica.ring.clone()?;
        let resolution = self.resolve(replica, &mut ring);
        let ours = ring.claims().keys().filter(|(_, peer)| *peer == us);
        let stale: Vec<_> = ours.map(|(addr, _)| *addr).filter(|addr| !resolution.kept.contains(addr)).collect();
        for addr in stale {
            ring.withdraw(addr, us);
        }
        for (container, addr, holder) in resolution.lost {
            replica.lose(container, addr, holder);
        }
        if resolution.added {
            replica.sync.restart(now);
            self.assume_reachable(now);
        }
        (ring.digest() != replica.digest).then_some(ring)
    }

    /// Decides about each unsettled address as far as possible, and adds the missing claims to the ring.
    fn resolve(&self, replica: &Replica, ring: &mut Ring) -> Resolution {
        let us = replica.config.us;
        let mut resolution = Resolution::default();
        for (container, addr, owner) in replica.unsettled() {
            let smaller = ring.claimants(addr).find(|peer| *peer < us && replica.is_live(*peer));
            let claimed = ring.is_claimed_by(addr, us);
            if let Some(holder) = smaller.filter(|_| claimed) {
                resolution.lost.push((container.clone(), addr, holder));
            } else if claimed || self.grace.is_some() || replica.is_live(owner) {
                resolution.kept.insert(addr);
            } else if ring.claim(addr, us).is_ok() {
                resolution.kept.insert(addr);
                resolution.added = true;
            } else {
                // The ring has no room for our claim, so others could not hear of it.
                resolution.lost.push((container.clone(), addr, owner));
            }
        }
        resolution
    }

    /// More peers came within reach, so the awaited ones are asked at once.
    pub(crate) fn hurry(&mut self, now: Instant) {
        if !self.awaited.is_empty() {
            self.ask_again = Some(now);
        }
    }

    /// There may be peers within reach that we do not know of yet.
    pub(crate) fn assume_reachable(&mut self, now: Instant) {
        self.grace = Some(now + REACH_DELAY);
    }

    /// A peer switched to this ring, or heard that we were taken over, and waits for us. If we do not have the
    /// ring yet, we ask for it like for any that was announced, so that many peers that switch at once do not
    /// all send it to each other.
    pub(crate) fn handle_adopted(
        &mut self,
        replica: &mut Replica,
        from: PeerName,
        id: RingId,
        digest: Digest,
        now: Instant,
    ) {
        let knows = digest == replica.digest || self.known.contains(&digest);
        if replica.has_ring(id) && knows {
            self.askers.insert(from);
        } else {
            replica.sync.suspect(from, digest, replica.digest, now);
        }
    }

    /// An awaited peer has settled its addresses. Its claims must be in our ring before a barrier here can
    /// open.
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
            replica.sync.suspect(from, digest, replica.digest, now);
        }
    }

    /// Asks awaited peers, and answers those that ask us.
    pub(crate) fn ask_and_answer(&mut self, replica: &mut Replica, now: Instant) {
        let Some(id) = replica.ring.as_ref().map(Ring::id) else {
            return;
        };
        if self.ask_again.is_some_and(|at| at <= now) {
            let awaited: Vec<_> = self.awaited.keys().copied().filter(|peer| replica.is_live(*peer)).collect();
            self.ask_again = (!awaited.is_empty()).then_some(now + REPLY_TIMEOUT);
            for peer in awaited {
                let (ring, digest) = (id, replica.digest);
                replica.send(peer, &Message::Adopted { ring, digest });
            }
        }
        if !self.is_settling_own(replica, now) {
            for peer in std::mem::take(&mut self.askers) {
                let (ring, digest) = (id, replica.digest);
                replica.send(peer, &Message::Settled { ring, digest });
            }
        }
    }

    /// When [`Self::reconcile_claims`] or [`Self::ask_and_answer`] has something to do again.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.grace.into_iter().chain(self.ask_again).min()
    }
}

/// Whether our claim is in the ring, and no other one within reach.
fn is_ours_for_now(replica: &Replica, addr: Addr) -> bool {
    let us = replica.config.us;
    replica.ring.as_ref().is_some_and(|ring| {
        let mut others = ring.claimants(addr).filter(|peer| *peer != us);
        ring.is_claimed_by(addr, us) && !others.any(|peer| replica.is_live(peer))
    })
}
