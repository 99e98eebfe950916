//! Answers requests from what this peer owns. Those that cannot be answered yet wait.

use std::collections::BTreeSet;
use std::time::Instant;

use weft_wire::PeerName;

use super::Allocator;
use crate::addr::{Addr, Cidr, Span};
use crate::allocations::{ContainerId, Hold, Holding};
use crate::message::Denial;
use crate::requests::{AddressRequest, Answer, MAX_PENDING, Pending, RequestError, RequestId};

/// State shared by all requests of one pass.
struct Pass {
    /// Addresses are settling, so nothing new is given out.
    settling: bool,
    /// Addresses that other peers claim in the ring.
    claimed: BTreeSet<Addr>,
    /// The parts of our ranges that we have a lease on.
    usable: Vec<Span>,
    /// Subnets without a free address.
    exhausted: BTreeSet<Cidr>,
}

type Outcome = Result<Answer, RequestError>;

impl Allocator {
    /// Accepts a request, or refuses it at once.
    pub(crate) fn submit(&mut self, id: RequestId, request: AddressRequest, now: Instant) {
        match self.refusal(&request) {
            Some(error) => self.answer(id, Err(error)),
            None => self.pending.push(Pending { id, request }),
        }
        self.work(now);
    }

    fn refusal(&self, request: &AddressRequest) -> Option<RequestError> {
        let pool = self.config.pool;
        let error = match request {
            AddressRequest::Allocate { subnet, .. } => {
                let subnet = *subnet;
                if subnet.size() < Cidr::MIN_SUBNET {
                    Some(RequestError::TooSmall { subnet })
                } else if !subnet.overlaps(pool) {
                    Some(RequestError::OutOfPool { subnet, pool })
                } else if self.leaves_to_others(subnet) {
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

    /// Whether requests for this subnet are left to another system.
    pub(crate) fn leaves_to_others(&self, subnet: Cidr) -> bool {
        self.config.shared && subnet.prefix() <= self.config.default_subnet.prefix()
    }

    /// Answers the requests that can be answered.
    pub(crate) fn serve(&mut self, now: Instant) {
        if self.pending.is_empty() {
            return;
        }
        let mut pass = Pass {
            settling: self.settling(now),
            claimed: self.claimed_by_others(now),
            usable: self.usable(now),
            exhausted: BTreeSet::new(),
        };
        for pending in std::mem::take(&mut self.pending) {
            match self.try_serve(&pending.request, &mut pass) {
                Some(outcome) => self.answer(pending.id, outcome),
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
                    return (holding.hold == Hold::Settled)
                        .then(|| Ok(self.give(container, addr, subnet.prefix())));
                }
                if pass.settling || pass.exhausted.contains(subnet) {
                    return None;
                }
                if let Some(addr) = self.returning.pick(*subnet, &pass.claimed) {
                    return Some(Ok(self.give(container, addr, subnet.prefix())));
                }
                let us = self.config.us;
                let own = &pass.usable;
                let Some(addr) = self.space.pick(us, own, *subnet, &pass.claimed) else {
                    pass.exhausted.insert(*subnet);
                    return None;
                };
                self.space.set_cursor(addr);
                Some(Ok(self.give(container, addr, subnet.prefix())))
            }
            AddressRequest::Claim {
                container,
                addr,
                prefix,
            } => {
                let outcome = self.try_claim(container, *addr, pass)?;
                Some(outcome.map(|()| {
                    self.give(container, *addr, *prefix);
                    Answer::Claimed
                }))
            }
            AddressRequest::Prime => self.ring.is_some().then_some(Ok(Answer::Primed)),
        }
    }

    /// Whether the container can have the address; `None` if that is not known yet.
    fn try_claim(
        &self,
        container: &ContainerId,
        addr: Addr,
        pass: &Pass,
    ) -> Option<Result<(), RequestError>> {
        if !self.config.pool.contains(addr) {
            return Some(Ok(()));
        }
        if let Some(by) = self.space.holder(addr).filter(|by| *by != container) {
            let by = by.clone();
            return Some(Err(RequestError::Held { addr, by }));
        }
        match self.space.get(container, addr).map(|h| h.hold) {
            Some(Hold::Settled) => Some(Ok(())),
            Some(Hold::Unsettled) => None,
            Some(Hold::Conflict(peer)) => Some(Err(RequestError::InUse { addr, peer })),
            None => {
                let ring = self.ring.as_ref()?;
                let rival = ring.claimants(addr).find(|peer| self.is_live(*peer));
                let us = self.config.us;
                let ours = ring.owner_of(addr) == Some(us);
                let kept = self
                    .space
                    .quarantines
                    .reserved_for_other(addr, us)
                    .filter(|_| ours);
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
    fn held_in(&self, container: &ContainerId, subnet: Cidr) -> Option<(Addr, Holding)> {
        self.space.of(container).find(|(addr, holding)| {
            let lost = matches!(holding.hold, Hold::Conflict(_));
            Span::hosts(subnet).contains(*addr) && !lost
        })
    }

    fn give(&mut self, container: &ContainerId, addr: Addr, prefix: u8) -> Answer {
        let hold = Hold::Settled;
        let holding = Holding { prefix, hold };
        self.returning.take(addr);
        if self.space.get(container, addr) != Some(holding) {
            self.space.hold(container, addr, holding);
            self.dirty();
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
        let (gone, kept) = std::mem::take(&mut self.pending)
            .into_iter()
            .partition(|pending| of(pending));
        self.pending = kept;
        for pending in gone {
            self.answer(pending.id, Err(error.clone()));
        }
    }
}

fn claim_refusal(addr: Addr, prefix: u8) -> Option<RequestError> {
    let Some(subnet) = Cidr::containing(addr, prefix) else {
        return Some(RequestError::Prefix { addr, prefix });
    };
    let is_host = Span::hosts(subnet).contains(addr);
    (!is_host).then_some(RequestError::NotAHost { addr, prefix })
}
