//! Shares in a network with a roster: a host gets a small one of each pool, and more as it uses that up.
//!
//! A host thus has addresses when it is alone, and one that vanishes strands few.

use weft_wire::PeerName;

use crate::addr::{Span, Subnet};
use crate::allocator::Allocator;
use crate::ring::Ring;

/// The size of a first share. Those of a full roster, 8,192 hosts, take half of the default range.
const FIRST_SHARE: u128 = 64;
/// The least number of first shares that a subnet is cut into, which makes them smaller in a small one.
const MIN_SHARES: u128 = 16;
/// The number of first shares that a range must have free for its owner to be asked for a reserve. Hosts in a nearly
/// full subnet would otherwise pass the last addresses around for ever.
const SHARES_TO_SPARE: u128 = 3;

impl Allocator {
    /// Returns whether this peer should ask for space although no request waits for it.
    pub(super) fn lacks_reserve(&self) -> bool {
        self.could_get_reserve(|owner| self.replica.is_live(owner))
    }

    /// Returns whether this peer should have a share, and has none although the pool has room for one.
    pub fn lacks_share(&self) -> bool {
        let config = &self.replica.config;
        let has_none =
            self.replica.ring.as_ref().is_some_and(|ring| share_of(ring, config.us, config.default_subnet) == 0);
        has_none && !self.is_leaving && self.could_get_reserve(|_| true)
    }

    fn could_get_reserve(&self, may_ask: impl Fn(PeerName) -> bool) -> bool {
        let replica = &self.replica;
        let subnet = replica.config.default_subnet;
        let used = replica.allocations.active() as u128;
        if !replica.listing.keeps_reserve || replica.leaves_to_others(subnet) {
            return false;
        }
        let Some(ring) = &replica.ring else {
            return false;
        };
        let first = first_share(subnet);
        let share = share_of(ring, replica.config.us, subnet);
        if share.saturating_sub(used) > first.max(used) / 4 {
            return false;
        }
        // While the owner of most addresses is down, half of another host's share is better than none.
        let to_spare = if share == 0 { first / 2 + 2 } else { SHARES_TO_SPARE * first };
        ring.ranges()
            .any(|(span, entry)| may_ask(entry.owner) && entry.free_in(span.intersect(Span::hosts(subnet))) >= to_spare)
    }

    /// Returns the part of the `usable` ranges to grant to a peer: at most as much again as it has in the subnet.
    pub(super) fn next_share(&self, ring: &Ring, peer: PeerName, usable: &[Span], subnet: Subnet) -> Option<Span> {
        let free = self.replica.allocations.free_parts(usable, subnet);
        let largest =
            free.into_iter().map(|part| part.intersect(Span::hosts(subnet))).max_by_key(|part| part.size())?;
        let size = share_of(ring, peer, subnet).max(first_share(subnet)).min(largest.size().div_ceil(2));
        // Shares that lie side by side take one entry of the ring each.
        Some(Span { start: largest.end - size, ..largest })
    }
}

fn first_share(subnet: Subnet) -> u128 {
    (subnet.size() / MIN_SHARES).clamp(1, FIRST_SHARE)
}

/// Returns the number of addresses that a peer owns in a subnet.
fn share_of(ring: &Ring, peer: PeerName, subnet: Subnet) -> u128 {
    ring.owned_by(peer).iter().map(|span| span.intersect(Span::hosts(subnet)).size()).sum()
}
