//! Answers requests for addresses, and asks other peers for the space or the addresses that this peer lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use weft_wire::PeerName;

use crate::ContainerId;
use crate::addr::{Addr, Span, Subnet};
use crate::allocations::{HoldStatus, Holding};
use crate::allocator::Allocator;
use crate::message::{Denial, MAX_ADDRS_PER_MESSAGE, Message};
use crate::requests::{AddressRequest, MAX_PENDING, Pending, RequestError, RequestId, RequestOutcome};
use crate::ring::Ring;
use crate::space_requests::{Shortage, SpaceRequest, choose_donor};

impl Allocator {
    /// Queues a request, or refuses it at once.
    pub(crate) fn submit(&mut self, id: RequestId, request: AddressRequest, now: Instant) {
        match self.refusal(&request) {
            Some(error) => self.replica.answer(id, Err(error)),
            None => self.pending.push(Pending { id, request }),
        }
        self.advance(now);
    }

    /// Returns the reason to refuse a request without queueing it, if there is one.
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
        if error.is_none() && self.pending.len() >= MAX_PENDING {
            return Some(RequestError::TooMany);
        }
        error
    }

    /// Answers every pending request that can be answered now, in order.
    pub(crate) fn serve_pending(&mut self, now: Instant) {
        if self.pending.is_empty() {
            return;
        }
        let mut pass = AllocationPass {
            is_settling: self.settling.is_waiting(&self.replica, now),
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

    /// Tries to serve a request. Returns `None` if it must keep waiting.
    fn try_serve(
        &mut self,
        request: &AddressRequest,
        pass: &mut AllocationPass,
    ) -> Option<Result<RequestOutcome, RequestError>> {
        match request {
            AddressRequest::Allocate { container, subnet } => self.try_allocate(container, *subnet, pass).map(Ok),
            AddressRequest::Claim { container, addr, prefix } => {
                if let Err(error) = self.try_claim(container, *addr, pass)? {
                    return Some(Err(error));
                }
                self.give(container, *addr, *prefix);
                Some(Ok(RequestOutcome::Claimed))
            }
            AddressRequest::Prime if self.replica.ring.is_some() => Some(Ok(RequestOutcome::Primed)),
            AddressRequest::Prime => None,
        }
    }

    /// Gives a container an address of a subnet. Returns `None` if the request must keep waiting.
    fn try_allocate(
        &mut self,
        container: &ContainerId,
        subnet: Subnet,
        pass: &mut AllocationPass,
    ) -> Option<RequestOutcome> {
        if let Some((addr, holding)) = self.held_in(container, subnet) {
            // The container gets the address that it already holds, as soon as that is settled.
            if holding.hold != HoldStatus::Settled {
                return None;
            }
            return Some(self.give(container, addr, subnet.prefix()));
        }
        if pass.is_settling || pass.exhausted.contains(&subnet) {
            return None;
        }

        if !self.has_met_peer && !self.replica.listing.guarantors.is_empty() {
            self.replica.allocations.start_at_lower_end(self.replica.config.us, subnet);
        }
        if let Some(addr) = self.replica.allocations.pick(self.replica.config.us, &pass.usable, subnet, &pass.claimed) {
            self.replica.allocations.set_cursor(addr);
            return Some(self.give(container, addr, subnet.prefix()));
        }
        if let Some(addr) = self.released.pick(subnet, &pass.claimed) {
            return Some(self.give(container, addr, subnet.prefix()));
        }
        pass.exhausted.insert(subnet);
        None
    }

    /// Checks whether a container can have an address. Returns `None` if the claim must keep waiting.
    fn try_claim(
        &self,
        container: &ContainerId,
        addr: Addr,
        pass: &AllocationPass,
    ) -> Option<Result<(), RequestError>> {
        if !self.replica.config.pool.contains(addr) {
            return Some(Ok(()));
        }
        if let Some(holder) = self.replica.allocations.holder(addr).filter(|holder| *holder != container) {
            return Some(Err(RequestError::Held { addr, by: holder.clone() }));
        }
        match self.replica.allocations.get(container, addr).map(|holding| holding.hold) {
            Some(HoldStatus::Settled) => Some(Ok(())),
            Some(HoldStatus::Unsettled) => None,
            Some(HoldStatus::Conflict(peer)) => Some(Err(RequestError::InUse { addr, peer })),
            None => self.try_claim_unheld(addr, pass),
        }
    }

    /// Checks a claim to an address of the pool that no container here holds. Returns `None` if it must keep waiting.
    fn try_claim_unheld(&self, addr: Addr, pass: &AllocationPass) -> Option<Result<(), RequestError>> {
        let ring = self.replica.ring.as_ref()?;
        let us = self.replica.config.us;
        if let Some(peer) = ring.claimants(addr).find(|peer| self.replica.is_live(*peer)) {
            return Some(Err(RequestError::InUse { addr, peer }));
        }
        if ring.owner_of(addr) == Some(us)
            && let Some(peer) = self.replica.allocations.quarantines.reserved_for_other(addr, us)
        {
            return Some(Err(RequestError::InUse { addr, peer }));
        }

        let is_usable = pass.usable.iter().any(|span| span.contains(addr)) || self.released.contains(addr);
        if pass.is_settling || pass.claimed.contains(&addr) || !is_usable {
            return None;
        }
        Some(Ok(()))
    }

    /// Returns the address that a container holds in a subnet, unless it was lost in a conflict.
    fn held_in(&self, container: &ContainerId, subnet: Subnet) -> Option<(Addr, Holding)> {
        self.replica.allocations.held_by(container).find(|(addr, holding)| {
            let lost = matches!(holding.hold, HoldStatus::Conflict(_));
            Span::hosts(subnet).contains(*addr) && !lost
        })
    }

    /// Records that a container holds a settled address, and returns the answer for it.
    fn give(&mut self, container: &ContainerId, addr: Addr, prefix: u8) -> RequestOutcome {
        let holding = Holding { prefix, hold: HoldStatus::Settled };
        self.released.remove(addr);
        if self.replica.allocations.get(container, addr) != Some(holding) {
            self.replica.allocations.hold(container, addr, holding);
            self.replica.mark_dirty();
        }
        RequestOutcome::Address { addr, prefix }
    }

    /// Refuses the claims to an address that its owner keeps.
    pub(crate) fn deny_claims(&mut self, addr: Addr, peer: PeerName, why: Denial) {
        let error = match why {
            Denial::InUse | Denial::Reserved => RequestError::InUse { addr, peer },
            Denial::RingFull => RequestError::RingFull { addr, peer },
            Denial::NoLease => return, // the owner may still grant the address
        };
        self.fail_pending(
            |pending| matches!(pending.request, AddressRequest::Claim { addr: claimed, .. } if claimed == addr),
            &error,
        );
    }

    /// Fails all pending requests that match a predicate.
    pub(crate) fn fail_pending(&mut self, matches: impl Fn(&Pending) -> bool, error: &RequestError) {
        let (failed, waiting) = std::mem::take(&mut self.pending).into_iter().partition(matches);
        self.pending = waiting;
        for pending in failed {
            self.replica.answer(pending.id, Err(error.clone()));
        }
    }

    /// Asks other peers for the space and the addresses that pending requests and unsettled holdings need.
    pub(crate) fn request_shortages(&mut self, now: Instant) {
        let Some(id) = self.replica.ring.as_ref().map(Ring::id) else {
            return;
        };
        let shortages = if self.is_leaving { BTreeSet::new() } else { self.shortages(now) };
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
            for chunk in addrs.chunks(MAX_ADDRS_PER_MESSAGE) {
                self.replica.send(owner, &Message::Claim { ring: id, addrs: chunk.to_vec() });
            }
        }
    }

    fn donor(&mut self, subnet: Subnet, request: &SpaceRequest) -> Option<PeerName> {
        let us = self.replica.config.us;
        let live = self.replica.live_peers();
        let ring = self.replica.ring.as_ref()?;
        choose_donor(
            ring,
            subnet,
            |peer| peer != us && live.contains(&peer) && !request.skips(peer),
            &mut self.replica.rng,
        )
    }

    fn shortages(&self, now: Instant) -> BTreeSet<Shortage> {
        let mut shortages: BTreeSet<_> = self.replica.unsettled().map(|(_, addr, _)| Shortage::Exact(addr)).collect();
        if self.settling.is_waiting(&self.replica, now) {
            return shortages;
        }
        if self.lacks_reserve() {
            shortages.insert(Shortage::Space(self.replica.config.default_subnet));
        }
        if self.pending.is_empty() {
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

    /// Returns whether we own an address of a subnet that we could give out if we had a lease.
    fn owns_free(&self, subnet: Subnet, now: Instant) -> bool {
        let us = self.replica.config.us;
        let own = self.replica.ring.as_ref().map_or_default(|ring| ring.owned_by(us));
        let claimed = self.settling.claimed_by_others(&self.replica, now);
        self.replica.allocations.pick(us, &own, subnet, &claimed).is_some()
    }
}

/// The state that all requests share during one pass over the pending ones.
struct AllocationPass {
    /// True while addresses are settling, in which case no new address is given out.
    is_settling: bool,
    /// Addresses that other peers claim in the ring.
    claimed: BTreeSet<Addr>,
    /// The parts of our ranges that we have a lease on.
    usable: Vec<Span>,
    /// The subnets that were found to have no free address.
    exhausted: BTreeSet<Subnet>,
}

/// Returns an error if an address is not a host address of a subnet with this prefix length.
fn claim_refusal(addr: Addr, prefix: u8) -> Option<RequestError> {
    let Some(subnet) = Subnet::containing(addr, prefix) else {
        return Some(RequestError::Prefix { addr, prefix });
    };
    if !Span::hosts(subnet).contains(addr) {
        return Some(RequestError::NotAHost { addr, prefix });
    }
    None
}
