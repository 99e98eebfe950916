//! Answers requests for addresses, and asks other peers for the space or the addresses that they lack.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use weft_wire::PeerName;

use crate::ContainerId;
use crate::addr::{Addr, Span, Subnet};
use crate::allocations::{Hold, Holding};
use crate::allocator::Allocator;
use crate::message::{Denial, MAX_ADDRS, Message};
use crate::requests::{AddressRequest, Answer, MAX_PENDING, Pending, RequestError, RequestId};
use crate::ring::Ring;
use crate::space_requests::{Shortage, SpaceRequest, choose_donor};

impl Allocator {
    /// Accepts a request, or refuses it at once.
    pub(crate) fn submit(&mut self, id: RequestId, request: AddressRequest, now: Instant) {
        match self.refusal(&request) {
            Some(error) => self.replica.answer(id, Err(error)),
            None => self.pending.push(Pending { id, request }),
        }
        self.work(now);
    }

    fn refusal(&self, request: &AddressRequest) -> Option<RequestError> {
        let pool = self.replica.config.pool;
        let error = match request {
            AddressRequest::Allocate { subnet, .. } => {
                let subnet = *subnet;
                if subnet.size() < Subnet::MIN_SUBNET {
                    Some(RequestError::TooSmall { subnet })
                } else if !subnet.overlaps(pool) {
                    Some(RequestError::OutOfPool { subnet, pool })
                } else if self.replica.leaves_to_others(subnet) {
                    Some(RequestError::Shared { subnet })
                } else {
                    None
                }
            }
            AddressRequest::Claim { addr, prefix, .. } => claim_refusal(*addr, *prefix),
            AddressRequest::Prime => None,
        };
        let full = self.pending.len() >= MAX_PENDING;
        error.or(full.then_some(RequestError::TooMany))
    }

    /// Answers the requests that can be answered.
    pub(crate) fn serve(&mut self, now: Instant) {
        if self.pending.is_empty() {
            return;
        }
        let mut pass = Pass {
            settling: self.settling.is_waiting(&self.replica, now),
            claimed: self.settling.claimed_by_others(&self.replica, now),
            usable: self.usable(now),
            exhausted: BTreeSet::new(),
        };
        for pending in std::mem::take(&mut self.pending) {
            match self.try_serve(&pending.request, &mut pass) {
                Some(outcome) => self.replica.answer(pending.id, outcome),
                None => self.pending.push(pending),
            }
        }
    }

    /// The outcome of a request, if it has one yet.
    fn try_serve(&mut self, request: &AddressRequest, pass: &mut Pass) -> Option<Outcome> {
        match request {
            AddressRequest::Allocate { container, subnet } => {
                if let Some((addr, holding)) = self.held_in(container, *subnet) {
                    // Its own address again; an unsettled one once it is settled.
                    return (holding.hold == Hold::Settled).then(|| Ok(self.give(container, addr, subnet.prefix())));
                }
                if pass.settling || pass.exhausted.contains(subnet) {
                    return None;
                }
                let unused = self.replica.space.pick(self.replica.config.us, &pass.usable, *subnet, &pass.claimed);
                let Some(addr) = unused.or_else(|| self.returning.pick(*subnet, &pass.claimed)) else {
                    pass.exhausted.insert(*subnet);
                    return None;
                };
                if unused.is_some() {
                    self.replica.space.set_cursor(addr);
                }
                Some(Ok(self.give(container, addr, subnet.prefix())))
            }
            AddressRequest::Claim { container, addr, prefix } => {
                let outcome = self.try_claim(container, *addr, pass)?;
                Some(outcome.map(|()| {
                    self.give(container, *addr, *prefix);
                    Answer::Claimed
                }))
            }
            AddressRequest::Prime => self.replica.ring.is_some().then_some(Ok(Answer::Primed)),
        }
    }

    /// Whether the container can have the address; `None` if that is not known yet.
    fn try_claim(&self, container: &ContainerId, addr: Addr, pass: &Pass) -> Option<Result<(), RequestError>> {
        if !self.replica.config.pool.contains(addr) {
            return Some(Ok(()));
        }
        if let Some(by) = self.replica.space.holder(addr).filter(|by| *by != container) {
            let by = by.clone();
            return Some(Err(RequestError::Held { addr, by }));
        }
        match self.replica.space.get(container, addr).map(|h| h.hold) {
            Some(Hold::Settled) => Some(Ok(())),
            Some(Hold::Unsettled) => None,
            Some(Hold::Conflict(peer)) => Some(Err(RequestError::InUse { addr, peer })),
            None => {
                let ring = self.replica.ring.as_ref()?;
                let rival = ring.claimants(addr).find(|peer| self.replica.is_live(*peer));
                let us = self.replica.config.us;
                let ours = ring.owner_of(addr) == Some(us);
                let kept = self.replica.space.quarantines.reserved_for_other(addr, us).filter(|_| ours);
                let usable = pass.usable.iter().any(|span| span.contains(addr));
                let usable = usable || self.returning.contains(addr);
                let free = !pass.settling && !pass.claimed.contains(&addr) && usable;
                match rival.or(kept) {
                    Some(peer) => Some(Err(RequestError::InUse { addr, peer })),
                    None => free.then_some(Ok(())),
                }
            }
        }
    }

    /// A container's address in a subnet, unless it lost it.
    fn held_in(&self, container: &ContainerId, subnet: Subnet) -> Option<(Addr, Holding)> {
        self.replica.space.of(container).find(|(addr, holding)| {
            let lost = matches!(holding.hold, Hold::Conflict(_));
            Span::hosts(subnet).contains(*addr) && !lost
        })
    }

    fn give(&mut self, container: &ContainerId, addr: Addr, prefix: u8) -> Answer {
        let hold = Hold::Settled;
        let holding = Holding { prefix, hold };
        self.returning.take(addr);
        if self.replica.space.get(container, addr) != Some(holding) {
            self.replica.space.hold(container, addr, holding);
            self.replica.dirty();
        }
        Answer::Address { addr, prefix }
    }

    /// Refuses the claims to an address that its owner keeps.
    pub(crate) fn deny_claims(&mut self, addr: Addr, peer: PeerName, why: Denial) {
        let error = match why {
            Denial::InUse | Denial::Reserved => RequestError::InUse { addr, peer },
            Denial::RingFull => RequestError::RingFull { addr, peer },
            Denial::NoLease => return, // it may yet grant it
        };
        let is_claim = |pending: &Pending| match &pending.request {
            AddressRequest::Claim { addr: claimed, .. } => *claimed == addr,
            AddressRequest::Allocate { .. } | AddressRequest::Prime => false,
        };
        self.answer_all(is_claim, &error);
    }

    /// Refuses the waiting requests that match.
    pub(crate) fn answer_all(&mut self, of: impl Fn(&Pending) -> bool, error: &RequestError) {
        let (gone, kept) = std::mem::take(&mut self.pending).into_iter().partition(|pending| of(pending));
        self.pending = kept;
        for pending in gone {
            self.replica.answer(pending.id, Err(error.clone()));
        }
    }

    /// Asks other peers for what requests and unsettled addresses lack.
    pub(crate) fn ask(&mut self, now: Instant) {
        let Some(id) = self.replica.ring.as_ref().map(Ring::id) else {
            return;
        };
        let shortages = self.shortages(now);
        self.space_requests.set_shortages(&shortages, now);
        let mut claims: BTreeMap<PeerName, Vec<Addr>> = BTreeMap::new();
        let mut space_requests = std::mem::take(&mut self.space_requests);
        for (shortage, request) in space_requests.due(now) {
            match shortage {
                Shortage::Exact(addr) => {
                    let owner = self.replica.ring.as_ref().and_then(|ring| ring.owner_of(addr));
                    request.to = owner.filter(|owner| self.replica.is_live(*owner));
                    if let Some(owner) = request.to {
                        claims.entry(owner).or_default().push(addr);
                    }
                }
                Shortage::Space(subnet) => {
                    request.to = self.donor(subnet, request);
                    match request.to {
                        Some(donor) => self.replica.send(donor, &Message::Space { ring: id, subnet }),
                        None => request.start_over(now),
                    }
                }
            }
        }
        self.space_requests = space_requests;
        for (owner, addrs) in claims {
            for addrs in addrs.chunks(MAX_ADDRS) {
                let addrs = addrs.to_vec();
                self.replica.send(owner, &Message::Claim { ring: id, addrs });
            }
        }
    }

    fn donor(&mut self, subnet: Subnet, request: &SpaceRequest) -> Option<PeerName> {
        let us = self.replica.config.us;
        let live = self.replica.live();
        let eligible = |peer: PeerName| peer != us && live.contains(&peer) && !request.skips(peer);
        choose_donor(self.replica.ring.as_ref()?, subnet, eligible, &mut self.replica.rng)
    }

    fn shortages(&self, now: Instant) -> BTreeSet<Shortage> {
        let mut shortages: BTreeSet<_> = self.replica.unsettled().map(|(_, addr, _)| Shortage::Exact(addr)).collect();
        if self.settling.is_waiting(&self.replica, now) || self.pending.is_empty() {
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
    fn owns_free(&self, subnet: Subnet, now: Instant) -> bool {
        let us = self.replica.config.us;
        let own = self.replica.ring.as_ref().map(|ring| ring.owned_by(us));
        let claimed = self.settling.claimed_by_others(&self.replica, now);
        let own = own.unwrap_or_default();
        self.replica.space.pick(us, &own, subnet, &claimed).is_some()
    }
}

/// State shared by all requests of one pass.
struct Pass {
    /// Addresses are settling, so nothing new is given out.
    settling: bool,
    /// Addresses that other peers claim in the ring.
    claimed: BTreeSet<Addr>,
    /// The parts of our ranges that we have a lease on.
    usable: Vec<Span>,
    /// Subnets without a free address.
    exhausted: BTreeSet<Subnet>,
}

type Outcome = Result<Answer, RequestError>;

fn claim_refusal(addr: Addr, prefix: u8) -> Option<RequestError> {
    let Some(subnet) = Subnet::containing(addr, prefix) else {
        return Some(RequestError::Prefix { addr, prefix });
    };
    let is_host = Span::hosts(subnet).contains(addr);
    (!is_host).then_some(RequestError::NotAHost { addr, prefix })
}
