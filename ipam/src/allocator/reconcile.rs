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

use crate::addr::{Addr, Cidr};
use crate::allocations::{ContainerId, Hold};
use crate::allocator::Allocator;
use crate::digest::Digest;
use crate::event::Event;
use crate::message::{Denial, MAX_ADDRS, Message};
use crate::requests::AddressRequest;
use crate::ring::{Ring, RingId};
use crate::space_requests::{Shortage, SpaceRequest, choose_donor};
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
    pub(crate) grace: Option<Instant>,
    /// The peers to wait for. One that has settled its addresses has the digest of its ring at that time; it is
    /// awaited until our ring contains that one.
    pub(crate) awaited: BTreeMap<PeerName, Option<Digest>>,
    /// The digests of the last few rings that ours contains.
    known: VecDeque<Digest>,
    /// When to ask the awaited peers (again).
    pub(crate) ask_again: Option<Instant>,
    /// The peers to tell when we have settled.
    pub(crate) askers: BTreeSet<PeerName>,
    /// The last request for space was refused because the ring has too many entries.
    pub(crate) ring_full: bool,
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
}

impl Allocator {
    /// Switches to the ring that survives.
    pub(crate) fn adopt_ring(&mut self, ours: &Ring, theirs: Ring, now: Instant) {
        let us = self.config.us;
        let owners = ours.owners().into_keys().filter(|peer| *peer != us);
        let live = self.live();
        // What awaited peers said before was about another ring.
        let all = owners.chain(live).map(|peer| (peer, None));
        self.settling.awaited.extend(all);
        for settled in self.settling.awaited.values_mut() {
            *settled = None;
        }
        self.settling.known.clear();
        self.settling.ask_again = Some(now);
        self.settling.askers.clear();
        self.space_requests.clear();
        self.set_ring(theirs, now);
    }

    /// We hear of a takeover. Peers within reach that lost ranges are alive, and addresses of their containers
    /// may have been given out again by the new owner.
    pub(crate) fn await_settling_of(&mut self, merged: &Ring, now: Instant) {
        let Some(ring) = &self.ring else {
            return;
        };
        if merged.electorate().decisions() <= ring.electorate().decisions() {
            return;
        }
        let losers: Vec<_> = merged.losers(ring).into_iter().filter(|peer| self.is_live(*peer)).collect();
        if !losers.is_empty() {
            self.settling.ask_again = Some(now);
        }
        let all = losers.into_iter().map(|peer| (peer, None));
        self.settling.awaited.extend(all);
    }

    /// Compares the addresses held here with the ring.
    pub(crate) fn review_holdings(&mut self, now: Instant) {
        let Some(ring) = &self.ring else {
            return;
        };
        let mut changes: Vec<(ContainerId, Addr, Hold)> = Vec::new();
        for (container, addr, holding) in self.space.iter() {
            let Some(owner) = ring.owner_of(addr) else {
                continue; // outside of the pool
            };
            let ours = owner == self.config.us;
            match (holding.hold, ours) {
                (Hold::Settled, false) => changes.push((container.clone(), addr, Hold::Unsettled)),
                (Hold::Unsettled, true) => changes.push((container.clone(), addr, Hold::Settled)),
                (Hold::Settled, true) | (Hold::Unsettled, false) | (Hold::Conflict(_), _) => {}
            }
        }
        for (container, addr, hold) in changes {
            self.space.set_hold(&container, addr, hold);
            if hold == Hold::Unsettled {
                self.assume_reachable(now);
            }
        }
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

    /// Whether we wait for addresses to settle, here or at awaited peers.
    pub(crate) fn settling(&self, now: Instant) -> bool {
        let mut awaited = self.settling.awaited.keys();
        self.settling_own(now) || awaited.any(|peer| self.is_live(*peer))
    }

    /// Whether a claim in the ring is undecided: between its claimant and the owner of the address or another
    /// claimant. Only peers within reach count.
    pub(crate) fn undecided(&self, now: Instant) -> bool {
        let Some(ring) = &self.ring else {
            return false;
        };
        let near = |peer: PeerName| peer == self.config.us || self.is_near(peer, now);
        let held = ring.claims().iter().filter(|(_, claim)| claim.held);
        held.filter(|((_, claimant), _)| near(*claimant)).any(|((addr, claimant), _)| {
            let owner = ring.owner_of(*addr).filter(|owner| owner != claimant);
            let others = ring.claimants(*addr).filter(|other| other != claimant);
            owner.into_iter().chain(others).any(near)
        })
    }

    /// A claimant within reach that comes before `asker`.
    pub(crate) fn rival(&self, addr: Addr, asker: PeerName, now: Instant) -> Option<PeerName> {
        let ring = self.ring.as_ref()?;
        let claimed = ring.is_claimed_by(addr, asker);
        ring.claimants(addr)
            .filter(|peer| *peer != asker)
            .find(|peer| self.is_near(*peer, now) && !(claimed && asker < *peer))
    }

    /// Addresses that must not be given out, because a peer within reach claims them.
    pub(crate) fn claimed_by_others(&self, now: Instant) -> BTreeSet<Addr> {
        let us = self.config.us;
        let claims = self.ring.iter().flat_map(|ring| ring.claims());
        claims
            .filter(|((_, peer), claim)| claim.held && *peer != us)
            .filter(|((_, peer), _)| self.is_near(*peer, now))
            .map(|((addr, _), _)| *addr)
            .collect()
    }

    fn is_near(&self, peer: PeerName, now: Instant) -> bool {
        self.is_assumed_reachable(now) || self.is_live(peer)
    }

    fn is_assumed_reachable(&self, now: Instant) -> bool {
        self.settling.grace.is_some_and(|until| now < until)
    }

    fn settling_own(&self, now: Instant) -> bool {
        let grace = self.is_assumed_reachable(now);
        self.unsettled().any(|(_, addr, owner)| grace || self.is_live(owner) || !self.is_ours_for_now(addr))
    }

    /// Whether our claim is in the ring, and no other one within reach.
    fn is_ours_for_now(&self, addr: Addr) -> bool {
        let us = self.config.us;
        self.ring.as_ref().is_some_and(|ring| {
            let mut others = ring.claimants(addr).filter(|peer| *peer != us);
            ring.is_claimed_by(addr, us) && !others.any(|peer| self.is_live(peer))
        })
    }

    /// Updates our claims in the ring: there is one for each unsettled address whose owner is out of reach, and
    /// none for settled or lost ones. An address is lost to a claimant within reach with a smaller name.
    fn reconcile_claims(&mut self, now: Instant) {
        let us = self.config.us;
        let own = |ring: &Ring| ring.claims().iter().any(|((_, peer), claim)| *peer == us && claim.held);
        // Most often there is nothing to do, and a ring is costly to copy.
        if self.unsettled().next().is_none() && !self.ring.as_ref().is_some_and(own) {
            return;
        }
        let Some(mut ring) = self.ring.clone() else {
            return;
        };
        let resolution = self.resolve(&mut ring);
        let ours = ring.claims().keys().filter(|(_, peer)| *peer == us);
        let stale: Vec<_> = ours.map(|(addr, _)| *addr).filter(|addr| !resolution.kept.contains(addr)).collect();
        for addr in stale {
            ring.withdraw(addr, us);
        }
        for (container, addr, holder) in resolution.lost {
            self.lose(container, addr, holder);
        }
        if resolution.added {
            self.sync.restart(now);
            self.assume_reachable(now);
        }
        if ring.digest() != self.digest {
            self.set_ring(ring, now);
        }
    }

    /// Decides about each unsettled address as far as possible, and adds the missing claims to the ring.
    fn resolve(&self, ring: &mut Ring) -> Resolution {
        let us = self.config.us;
        let mut resolution = Resolution::default();
        for (container, addr, owner) in self.unsettled() {
            let smaller = ring.claimants(addr).find(|peer| *peer < us && self.is_live(*peer));
            let claimed = ring.is_claimed_by(addr, us);
            if let Some(holder) = smaller.filter(|_| claimed) {
                resolution.lost.push((container.clone(), addr, holder));
            } else if claimed || self.settling.grace.is_some() || self.is_live(owner) {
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

    /// A container must give its address up.
    pub(crate) fn lose(&mut self, container: ContainerId, addr: Addr, holder: PeerName) {
        self.space.set_hold(&container, addr, Hold::Conflict(holder));
        self.dirty();
        self.effect(Event::Conflict { container, addr, holder });
    }

    /// There may be peers within reach that we do not know of yet.
    pub(crate) fn assume_reachable(&mut self, now: Instant) {
        self.settling.grace = Some(now + REACH_DELAY);
    }

    /// A peer switched to this ring, or heard that we were taken over, and waits for us. If we do not have the
    /// ring yet, we ask for it like for any that was announced, so that many peers that switch at once do not
    /// all send it to each other.
    pub(crate) fn handle_adopted(&mut self, from: PeerName, id: RingId, digest: Digest, now: Instant) {
        let knows = digest == self.digest || self.settling.known.contains(&digest);
        if self.has_ring(id) && knows {
            self.settling.askers.insert(from);
        } else {
            self.sync.suspect(from, digest, self.digest, now);
        }
    }

    /// An awaited peer has settled its addresses. Its claims must be in our ring before a barrier here can
    /// open.
    pub(crate) fn handle_settled(&mut self, from: PeerName, id: RingId, digest: Digest, now: Instant) {
        if !self.has_ring(id) {
            return;
        }
        if let Some(settled) = self.settling.awaited.get_mut(&from) {
            *settled = Some(digest);
        }
        self.settling.forget_settled();
        if self.settling.awaited.contains_key(&from) {
            self.sync.suspect(from, digest, self.digest, now);
        }
    }

    pub(crate) fn note_denial(&mut self, why: Denial) {
        self.settling.ring_full = why == Denial::RingFull;
    }

    /// Asks awaited peers, and answers those that ask us.
    pub(crate) fn settle(&mut self, now: Instant) {
        if !self.is_assumed_reachable(now) {
            self.settling.grace = None;
        }
        let Some(id) = self.ring.as_ref().map(Ring::id) else {
            return;
        };
        self.reconcile_claims(now);
        if self.settling.ask_again.is_some_and(|at| at <= now) {
            let awaited: Vec<_> = self.settling.awaited.keys().copied().filter(|peer| self.is_live(*peer)).collect();
            self.settling.ask_again = (!awaited.is_empty()).then_some(now + REPLY_TIMEOUT);
            for peer in awaited {
                let (ring, digest) = (id, self.digest);
                self.send(peer, &Message::Adopted { ring, digest });
            }
        }
        if !self.settling_own(now) {
            for peer in std::mem::take(&mut self.settling.askers) {
                let (ring, digest) = (id, self.digest);
                self.send(peer, &Message::Settled { ring, digest });
            }
        }
    }

    /// When [`Self::settle`] has something to do again.
    pub(crate) fn settle_deadline(&self) -> Option<Instant> {
        self.settling.grace.into_iter().chain(self.settling.ask_again).min()
    }

    /// Asks other peers for what requests and unsettled addresses lack.
    pub(crate) fn ask(&mut self, now: Instant) {
        let Some(id) = self.ring.as_ref().map(Ring::id) else {
            return;
        };
        let shortages = self.shortages(now);
        self.space_requests.set_shortages(&shortages, now);
        let mut claims: BTreeMap<PeerName, Vec<Addr>> = BTreeMap::new();
        let mut space_requests = std::mem::take(&mut self.space_requests);
        for (shortage, request) in space_requests.due(now) {
            match shortage {
                Shortage::Exact(addr) => {
                    let owner = self.ring.as_ref().and_then(|ring| ring.owner_of(addr));
                    request.to = owner.filter(|owner| self.is_live(*owner));
                    if let Some(owner) = request.to {
                        claims.entry(owner).or_default().push(addr);
                    }
                }
                Shortage::Space(subnet) => {
                    request.to = self.donor(subnet, request);
                    match request.to {
                        Some(donor) => self.send(donor, &Message::Space { ring: id, subnet }),
                        None => request.start_over(now),
                    }
                }
            }
        }
        self.space_requests = space_requests;
        for (owner, addrs) in claims {
            for addrs in addrs.chunks(MAX_ADDRS) {
                let addrs = addrs.to_vec();
                self.send(owner, &Message::Claim { ring: id, addrs });
            }
        }
    }

    fn donor(&mut self, subnet: Cidr, request: &SpaceRequest) -> Option<PeerName> {
        let us = self.config.us;
        let live = self.live();
        let eligible = |peer: PeerName| peer != us && live.contains(&peer) && !request.skips(peer);
        choose_donor(self.ring.as_ref()?, subnet, eligible, &mut self.rng)
    }

    fn shortages(&self, now: Instant) -> BTreeSet<Shortage> {
        let mut shortages: BTreeSet<_> = self.unsettled().map(|(_, addr, _)| Shortage::Exact(addr)).collect();
        if self.settling(now) || self.pending.is_empty() {
            return shortages;
        }
        let no_lease = !self.is_leased(now);
        for pending in &self.pending {
            match &pending.request {
                // Without a lease, more space is of no use.
                AddressRequest::Allocate { subnet, .. } if no_lease && self.owns_free(*subnet, now) => {}
                AddressRequest::Allocate { subnet, .. } => {
                    shortages.insert(Shortage::Space(*subnet));
                }
                AddressRequest::Claim { addr, .. } => {
                    shortages.insert(Shortage::Exact(*addr));
                }
                AddressRequest::Prime => {}
            }
        }
        shortages
    }

    /// Whether we own an address of a subnet that we could give out if we had a lease.
    fn owns_free(&self, subnet: Cidr, now: Instant) -> bool {
        let us = self.config.us;
        let own = self.ring.as_ref().map(|ring| ring.owned_by(us));
        let claimed = self.claimed_by_others(now);
        let own = own.unwrap_or_default();
        self.space.pick(us, &own, subnet, &claimed).is_some()
    }
}
