//! The addresses that the containers of this host hold, and the search for free ones.
//!
//! The ring records which ranges this peer owns; this module records which of their addresses are in use. Addresses
//! outside of the pool are only recorded: nobody allocates them, and two containers may have the same one.
//!
//! Invariants: an address of the pool has at most one holder. `used` has exactly the addresses of the pool that
//! are in `held`. None in `freed` is in use.

use std::collections::{BTreeMap, BTreeSet};

use weft_wire::{ContainerId, PeerName};

use crate::addr::{Addr, Position, Span, Subnet};
use crate::address_reuse::FreedAddresses;
use crate::digest::Fnv;
use crate::quarantine::Quarantines;

/// An address that a container holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Holding {
    /// The prefix length of the requested subnet.
    pub(crate) prefix: u8,
    pub(crate) hold: HoldStatus,
}

/// The status of a held address with respect to its owner in the ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HoldStatus {
    /// This peer owns the address, or it is outside of the pool.
    Settled,
    /// Another peer owns the address, and we are claiming it from that peer.
    Unsettled,
    /// The address was lost to the given peer, so our container must give it up.
    Conflict(PeerName),
}

/// The addresses held on this host.
#[derive(Debug, Clone)]
pub(crate) struct Allocations {
    pool: Subnet,
    held: BTreeMap<ContainerId, BTreeMap<Addr, Holding>>,
    /// The holder of each address of the pool that is in use.
    used: BTreeMap<Addr, ContainerId>,
    freed: FreedAddresses,
    /// The position at which the next search for an unused address starts.
    cursor: Option<Position>,
    pub(crate) quarantines: Quarantines,
}

impl Allocations {
    pub(crate) fn new(pool: Subnet) -> Self {
        Self {
            pool,
            held: BTreeMap::new(),
            used: BTreeMap::new(),
            freed: FreedAddresses::default(),
            cursor: None,
            quarantines: Quarantines::default(),
        }
    }

    /// Returns the container that holds an address of the pool.
    pub(crate) fn holder(&self, addr: Addr) -> Option<&ContainerId> {
        self.used.get(&addr)
    }

    pub(crate) fn get(&self, container: &ContainerId, addr: Addr) -> Option<Holding> {
        self.held.get(container)?.get(&addr).copied()
    }

    pub(crate) fn held_by(&self, container: &ContainerId) -> impl Iterator<Item = (Addr, Holding)> + use<'_> {
        self.held.get(container).into_iter().flatten().map(|(addr, holding)| (*addr, *holding))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&ContainerId, Addr, Holding)> {
        self.held
            .iter()
            .flat_map(|(container, held)| held.iter().map(move |(addr, holding)| (container, *addr, *holding)))
    }

    /// Returns the number of addresses of the pool that are in use.
    pub(crate) fn active(&self) -> usize {
        self.used.len()
    }

    /// Gives an address to a container. No other container may hold it if it is in the pool.
    pub(crate) fn hold(&mut self, container: &ContainerId, addr: Addr, holding: Holding) {
        if self.pool.contains(addr) {
            let previous = self.used.insert(addr, container.clone());
            debug_assert!(previous.is_none_or(|holder| holder == *container), "{addr} held twice");
            self.freed.remove(addr);
        }
        self.held.entry(container.clone()).or_default().insert(addr, holding);
    }

    pub(crate) fn set_hold(&mut self, container: &ContainerId, addr: Addr, hold: HoldStatus) {
        if let Some(holding) = self.held.get_mut(container).and_then(|held| held.get_mut(&addr)) {
            holding.hold = hold;
        }
    }

    /// Frees an address. Returns whether the container held it.
    pub(crate) fn free(&mut self, container: &ContainerId, addr: Addr) -> bool {
        let Some(held) = self.held.get_mut(container) else {
            return false;
        };
        if held.remove(&addr).is_none() {
            return false;
        }
        if held.is_empty() {
            self.held.remove(container);
        }
        if self.used.remove(&addr).is_some() {
            self.freed.push(addr);
        }
        true
    }

    /// Counts an unused address of the pool as freed just now.
    pub(crate) fn give_out_last(&mut self, addr: Addr) {
        if self.pool.contains(addr) && !self.used.contains_key(&addr) {
            self.freed.remove(addr);
            self.freed.push(addr);
        }
    }

    /// Drops all holdings in the pool.
    pub(crate) fn clear(&mut self) {
        let used = std::mem::take(&mut self.used);
        for (addr, container) in used {
            if let Some(held) = self.held.get_mut(&container) {
                held.remove(&addr);
            }
        }
        self.held.retain(|_, held| !held.is_empty());
    }

    /// Returns the next address to allocate from the ranges in `own`, skipping those in `avoid`. Addresses that were
    /// never used go first, searched from the cursor and then from the start of the subnet. Freed addresses follow,
    /// oldest first.
    pub(crate) fn pick(&self, us: PeerName, own: &[Span], subnet: Subnet, avoid: &BTreeSet<Addr>) -> Option<Addr> {
        let hosts = Span::hosts(subnet);
        let from = self
            .cursor
            .filter(|at| (hosts.start..hosts.end).contains(at))
            .unwrap_or_else(|| starting_point(us, subnet));
        let after = Span { start: from, ..hosts };
        let before = Span { end: from, ..hosts };
        for part in [after, before] {
            for span in own {
                if let Some(addr) = self.first_unused(span.intersect(part), avoid) {
                    return Some(addr);
                }
            }
        }

        self.freed.oldest_first().find(|addr| {
            let is_owned = own.iter().any(|span| span.contains(*addr));
            let is_reserved = avoid.contains(addr) || self.quarantines.addrs().contains(addr);
            hosts.contains(*addr) && is_owned && !is_reserved
        })
    }

    /// Makes the next search start after the address that was just given out.
    pub(crate) fn set_cursor(&mut self, given: Addr) {
        self.cursor = Some(given.to_bits() + 1);
    }

    /// Makes the first search start at the lower end of a run of free addresses. Shares are cut from the upper end, so
    /// this peer is the least likely to have given those away in a time that it does not remember.
    pub(crate) fn start_at_lower_end(&mut self, us: PeerName, subnet: Subnet) {
        let used_below = self.used.range(..=Addr::from_bits(starting_point(us, subnet))).next_back();
        self.cursor.get_or_insert(used_below.map_or(0, |(addr, _)| addr.to_bits()).max(Span::hosts(subnet).start));
    }

    /// Returns the number of free addresses in a range that we own.
    pub(crate) fn free_in(&self, span: Span) -> u128 {
        let busy = self.busy_in(span).len();
        span.size().saturating_sub(u128::try_from(busy).unwrap_or(u128::MAX))
    }

    /// Returns the range to grant to a peer that has no address left in a subnet: the largest free aligned part of
    /// `own` in the subnet, or half of that part if it is more than half of the free space there.
    pub(crate) fn spare(&self, own: &[Span], subnet: Subnet) -> Option<Span> {
        let within = own.iter().map(|span| span.intersect(Span::of(subnet)));
        let mut free = 0;
        let mut best: Option<Span> = None;
        for gap in within.flat_map(|span| self.gaps(span)) {
            free += gap.size();
            let Some(part) = gap.largest_aligned() else {
                continue;
            };
            if part.overlaps(Span::hosts(subnet)) && best.is_none_or(|best| part.size() > best.size()) {
                best = Some(part);
            }
        }

        let best = best?;
        if best.size() * 2 <= free || best.size() == 1 {
            return Some(best);
        }
        let start = best.start + best.size() / 2;
        Some(Span { start, ..best })
    }

    /// Returns all free parts of `own` in a subnet, or none if no container could use any of them. The pool's first
    /// address is excluded, because its owner gets the ranges of peers that leave.
    pub(crate) fn free_parts(&self, own: &[Span], subnet: Subnet) -> Vec<Span> {
        let wanted = Span::of(subnet).intersect(Span::hosts(self.pool));
        let within = own.iter().map(|span| span.intersect(wanted));
        let parts: Vec<Span> = within.flat_map(|span| self.gaps(span)).collect();
        let has_host_address = parts.iter().any(|part| part.overlaps(Span::hosts(subnet)));
        if has_host_address { parts } else { Vec::new() }
    }

    /// Returns the parts of `own` that lie between the freed addresses.
    pub(crate) fn without_freed(&self, own: &[Span]) -> Vec<Span> {
        own.iter().flat_map(|span| runs_between(*span, self.freed.within(*span))).collect()
    }

    fn first_unused(&self, span: Span, avoid: &BTreeSet<Addr>) -> Option<Addr> {
        (span.start..span.end).map(Addr::from_bits).find(|addr| {
            !self.used.contains_key(addr)
                && !self.freed.contains(*addr)
                && !self.quarantines.addrs().contains(addr)
                && !avoid.contains(addr)
        })
    }

    /// Returns the addresses of a range that cannot be given out because they are in use or in quarantine.
    fn busy_in(&self, span: Span) -> BTreeSet<Addr> {
        let Some((first, last)) = span.ends() else {
            return BTreeSet::new();
        };
        let used = self.used.range(first..=last).map(|(addr, _)| addr);
        let quarantined = self.quarantines.addrs().range(first..=last);
        used.chain(quarantined).copied().collect()
    }

    /// Returns the runs of free addresses in a range.
    fn gaps(&self, span: Span) -> Vec<Span> {
        runs_between(span, self.busy_in(span).into_iter())
    }
}

/// Returns what is left of a range without some of its addresses, which come in ascending order.
fn runs_between(span: Span, addresses: impl Iterator<Item = Addr>) -> Vec<Span> {
    let mut start = span.start;
    let mut runs = Vec::new();
    for end in addresses.map(Addr::to_bits).chain([span.end]) {
        if start < end {
            runs.push(Span { start, end });
        }
        start = end + 1;
    }
    runs
}

/// Returns the position at which a peer starts to search a subnet. It differs between peers, so that peers that
/// allocated independently rarely have the same addresses when they meet.
fn starting_point(us: PeerName, subnet: Subnet) -> Position {
    let hosts = Span::hosts(subnet);
    let hash = Fnv::new().write(&us.to_bytes()).write_addr(subnet.first()).write(&[subnet.prefix()]).finish();
    // The upper half of the hash is mixed better.
    hosts.start + (hash >> 64).checked_rem(hosts.size()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn us() -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, 1])
    }

    fn pool() -> Subnet {
        "10.0.0.0/28".parse().unwrap()
    }

    fn addr(host: u128) -> Addr {
        Addr::from_bits(pool().first().to_bits() + host)
    }

    fn space() -> Allocations {
        Allocations::new(pool())
    }

    fn settled() -> Holding {
        Holding { prefix: 28, hold: HoldStatus::Settled }
    }

    fn allocate(space: &mut Allocations, own: &[Span]) -> Option<Addr> {
        let addr = space.pick(us(), own, pool(), &BTreeSet::new())?;
        space.hold(&ContainerId::new(addr.to_string()).unwrap(), addr, settled());
        space.set_cursor(addr);
        Some(addr)
    }

    fn release(space: &mut Allocations, addr: Addr) {
        assert!(space.free(&ContainerId::new(addr.to_string()).unwrap(), addr));
    }

    #[test]
    fn every_host_address_is_allocated_exactly_once() {
        let mut space = space();
        let own = [Span::of(pool())];
        let mut given: Vec<_> = std::iter::from_fn(|| allocate(&mut space, &own)).collect();
        given.sort();
        // Neither the network address nor the broadcast address.
        assert_eq!(given, (1..15).map(addr).collect::<Vec<_>>());
        assert_eq!(space.free_in(Span::of(pool())), 2);
    }

    #[test]
    fn all_ipv6_addresses_but_the_first_are_allocated() {
        let pool: Subnet = "fd57:1::/124".parse().unwrap();
        let mut space = Allocations::new(pool);
        let own = [Span::of(pool)];
        let mut given = BTreeSet::new();
        while let Some(addr) = space.pick(us(), &own, pool, &BTreeSet::new()) {
            space.hold(&ContainerId::new(addr.to_string()).unwrap(), addr, settled());
            given.insert(addr.to_string());
        }
        let expected = (1..16).map(|n| format!("fd57:1::{n:x}"));
        assert_eq!(given, expected.collect());
    }

    #[test]
    fn a_huge_ipv6_pool_can_be_allocated_from_and_split() {
        let pool: Subnet = "fd00::/8".parse().unwrap();
        let mut space = Allocations::new(pool);
        let own = [Span::of(pool)];
        let first = space.pick(us(), &own, pool, &BTreeSet::new()).unwrap();
        space.hold(&ContainerId::new("a").unwrap(), first, settled());
        assert_eq!(space.free_in(Span::of(pool)), (1 << 120) - 1);
        let half = space.spare(&own, pool).unwrap();
        assert_eq!(half.size(), 1 << 118);
    }

    #[test]
    fn freed_addresses_are_reused_after_unused_ones_and_oldest_first() {
        let mut space = space();
        let own = [Span::of(pool())];
        let first = allocate(&mut space, &own).unwrap();
        let second = allocate(&mut space, &own).unwrap();
        release(&mut space, second);
        release(&mut space, first);
        let given: Vec<_> = std::iter::from_fn(|| allocate(&mut space, &own)).collect();
        assert_eq!(given.len(), 14);
        assert_eq!(given[12..], [second, first]);
    }

    #[test]
    fn the_search_continues_after_the_last_allocated_address() {
        let mut space = space();
        let all = [Span::of(pool())];
        let begin = starting_point(us(), pool());
        assert!((2..10).contains(&(begin - all[0].start)), "the starting point is too close to an end of the pool");
        let third = Span { start: begin + 2, end: begin + 3 };
        assert_eq!(allocate(&mut space, &[third]), Some(Addr::from_bits(begin + 2)));
        assert_eq!(allocate(&mut space, &all), Some(Addr::from_bits(begin + 3)));
    }

    #[test]
    fn different_peers_start_allocating_at_different_addresses() {
        let subnet: Subnet = "10.32.0.0/12".parse().unwrap();
        let starts: BTreeSet<_> =
            (0..100).map(|n| starting_point(PeerName::from_bytes([2, 0, 0, 0, 0, n]), subnet)).collect();
        assert!(starts.len() > 95);
        let hosts = Span::hosts(subnet);
        let upper = starts.iter().filter(|start| **start > hosts.start + hosts.size() / 2);
        assert!((20..80).contains(&upper.count()));
    }

    #[test]
    fn a_peer_grants_its_free_space_by_halves_until_only_the_network_address_is_left() {
        let mut space = space();
        let base = Span::of(pool()).start;
        let mut own = vec![Span::of(pool())];
        let mut sizes = Vec::new();
        while let Some(given) = space.spare(&own, pool()) {
            sizes.push(given.size());
            let mut remaining = Vec::new();
            for span in own {
                remaining.push(Span { end: given.start.clamp(span.start, span.end), ..span });
                remaining.push(Span { start: given.end.clamp(span.start, span.end), ..span });
            }
            own = remaining;
        }
        assert_eq!(sizes[0], 8);
        // The network address alone is of no use to anybody.
        let remaining = own.iter().flat_map(|span| span.start..span.end);
        assert_eq!(remaining.collect::<Vec<_>>(), [base]);
        space.hold(&ContainerId::new("c").unwrap(), addr(3), settled());
        let three = [Span { start: base + 3, end: base + 4 }];
        assert_eq!(space.spare(&three, pool()), None);
    }

    proptest! {
        #[test]
        fn a_range_chosen_for_a_grant_is_free_and_owned(
            used in proptest::collection::btree_set(0..16_u128, 0..16),
            start in 0..16_u128, len in 0..16_u128,
        ) {
            let mut space = space();
            for host in &used {
                space.hold(&ContainerId::new("c").unwrap(), addr(*host), settled());
            }
            let base = Span::of(pool()).start;
            let own = [Span { start: base + start, end: base + (start + len).min(16) }];
            if let Some(spare) = space.spare(&own, pool()) {
                prop_assert!(!spare.is_empty());
                prop_assert_eq!(spare.intersect(own[0]), spare);
                prop_assert_eq!(space.free_in(spare), spare.size());
            }
        }
    }
}
