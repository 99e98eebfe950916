//! Which addresses the containers of this host hold, and which are free.
//!
//! The ring says which ranges this peer owns; this says which of their addresses are in use. Addresses outside
//! of the pool are only recorded: nobody allocates them, and two containers may have the same one.
//!
//! Invariants: an address of the pool has at most one holder. `used` has exactly the addresses of the pool that
//! are in `held`. None in `freed` is in use.

use std::collections::{BTreeMap, BTreeSet};

use weft_wire::{ContainerId, PeerName};

use crate::addr::{Addr, Position, Span, Subnet};
use crate::digest::Fnv;
use crate::quarantine::Quarantines;

/// How many freed addresses are remembered, so that they are reused last. Older ones count as never used.
const MAX_FREED: usize = 65_536;

/// An address that a container holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Holding {
    /// The prefix length of the requested subnet.
    pub(crate) prefix: u8,
    pub(crate) hold: Hold,
}

/// Whether a container can keep its address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hold {
    /// This peer owns the address, or it is outside of the pool.
    Settled,
    /// Another peer owns it, and we claim it from that peer.
    Unsettled,
    /// The owner uses it, so our container must give it up.
    Conflict(PeerName),
}

/// The addresses held on this host.
#[derive(Debug, Clone)]
pub(crate) struct Space {
    pool: Subnet,
    held: BTreeMap<ContainerId, BTreeMap<Addr, Holding>>,
    used: BTreeMap<Addr, ContainerId>,
    freed: BTreeMap<Addr, u64>,
    freed_order: BTreeMap<u64, Addr>,
    frees: u64,
    cursor: Option<Position>,
    pub(crate) quarantines: Quarantines,
}

impl Space {
    pub(crate) fn new(pool: Subnet) -> Self {
        Self {
            pool,
            held: BTreeMap::new(),
            used: BTreeMap::new(),
            freed: BTreeMap::new(),
            freed_order: BTreeMap::new(),
            frees: 0,
            cursor: None,
            quarantines: Quarantines::default(),
        }
    }

    /// Who holds an address of the pool.
    pub(crate) fn holder(&self, addr: Addr) -> Option<&ContainerId> {
        self.used.get(&addr)
    }

    pub(crate) fn get(&self, container: &ContainerId, addr: Addr) -> Option<Holding> {
        self.held.get(container)?.get(&addr).copied()
    }

    pub(crate) fn of(&self, container: &ContainerId) -> impl Iterator<Item = (Addr, Holding)> + use<'_> {
        self.held.get(container).into_iter().flatten().map(|(addr, holding)| (*addr, *holding))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&ContainerId, Addr, Holding)> {
        self.held
            .iter()
            .flat_map(|(container, held)| held.iter().map(move |(addr, holding)| (container, *addr, *holding)))
    }

    /// How many addresses of the pool are in use.
    pub(crate) fn active(&self) -> usize {
        self.used.len()
    }

    /// Gives an address to a container. No other container may hold it if it is in the pool.
    pub(crate) fn hold(&mut self, container: &ContainerId, addr: Addr, holding: Holding) {
        if self.pool.contains(addr) {
            let before = self.used.insert(addr, container.clone());
            debug_assert!(before.is_none_or(|b| b == *container), "{addr} held twice");
            if let Some(number) = self.freed.remove(&addr) {
                self.freed_order.remove(&number);
            }
        }
        let held = self.held.entry(container.clone()).or_default();
        held.insert(addr, holding);
    }

    pub(crate) fn set_hold(&mut self, container: &ContainerId, addr: Addr, hold: Hold) {
        let held = self.held.get_mut(container);
        if let Some(holding) = held.and_then(|held| held.get_mut(&addr)) {
            holding.hold = hold;
        }
    }

    /// Frees an address; returns whether the container held it.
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
            self.remember_freed(addr);
        }
        true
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

    /// The next address for a container, not in `avoid`: one of `own` that was never used, searched from the
    /// last one given and then from the start, or else the one that was freed first.
    pub(crate) fn pick(&self, us: PeerName, own: &[Span], subnet: Subnet, avoid: &BTreeSet<Addr>) -> Option<Addr> {
        let hosts = Span::hosts(subnet);
        let from = self
            .cursor
            .filter(|at| (hosts.start..hosts.end).contains(at))
            .unwrap_or_else(|| starting_point(us, subnet));
        let after = Span { start: from, ..hosts };
        let before = Span { end: from, ..hosts };
        let unused = [after, before].into_iter().find_map(|part| {
            own.iter().map(|span| span.intersect(part)).find_map(|span| self.first_unused(span, avoid))
        });
        let ours = |addr: Addr| own.iter().any(|span| span.contains(addr));
        unused.or_else(|| {
            self.freed_order.values().copied().find(|addr| {
                let free = !avoid.contains(addr) && !self.quarantines.addrs().contains(addr);
                hosts.contains(*addr) && ours(*addr) && free
            })
        })
    }

    /// Notes where the next search begins.
    pub(crate) fn set_cursor(&mut self, given: Addr) {
        self.cursor = Some(given.to_bits() + 1);
    }

    /// How many addresses of a range of ours are free.
    pub(crate) fn free_in(&self, span: Span) -> u128 {
        let busy = self.busy_in(span).len();
        span.size().saturating_sub(u128::try_from(busy).unwrap_or(u128::MAX))
    }

    /// What to grant to a peer that has no address left in a subnet: the largest free aligned part of `own` in
    /// it, or half of that part if it is more than half of all that is free there.
    pub(crate) fn spare(&self, own: &[Span], subnet: Subnet) -> Option<Span> {
        let within = own.iter().map(|span| span.intersect(Span::of(subnet)));
        let mut free = 0;
        let mut best: Option<Span> = None;
        for gap in within.flat_map(|span| self.gaps(span)) {
            free += gap.size();
            let part = gap.largest_aligned();
            let of_use = part.filter(|part| part.overlaps(Span::hosts(subnet)));
            if of_use.map(Span::size) > best.map(Span::size) {
                best = of_use;
            }
        }
        let best = best?;
        if best.size() * 2 <= free || best.size() == 1 {
            return Some(best);
        }
        let start = best.start + best.size() / 2;
        Some(Span { start, ..best })
    }

    /// All that is free of `own` in a subnet; nothing unless a container could use some of it. The pool's first
    /// address is left out: its owner gets the ranges of peers that leave.
    pub(crate) fn free_parts(&self, own: &[Span], subnet: Subnet) -> Vec<Span> {
        let wanted = Span::of(subnet).intersect(Span::hosts(self.pool));
        let within = own.iter().map(|span| span.intersect(wanted));
        let parts: Vec<Span> = within.flat_map(|span| self.gaps(span)).collect();
        let is_of_use = parts.iter().any(|part| part.overlaps(Span::hosts(subnet)));
        if is_of_use { parts } else { Vec::new() }
    }

    fn first_unused(&self, span: Span, avoid: &BTreeSet<Addr>) -> Option<Addr> {
        (span.start..span.end).map(Addr::from_bits).find(|addr| {
            !self.used.contains_key(addr)
                && !self.freed.contains_key(addr)
                && !self.quarantines.addrs().contains(addr)
                && !avoid.contains(addr)
        })
    }

    /// The addresses of a range that cannot be given out: those in use or in quarantine.
    fn busy_in(&self, span: Span) -> BTreeSet<Addr> {
        let Some((first, last)) = span.ends() else {
            return BTreeSet::new();
        };
        let used = self.used.range(first..=last).map(|(addr, _)| addr);
        let kept = self.quarantines.addrs().range(first..=last);
        used.chain(kept).copied().collect()
    }

    fn gaps(&self, span: Span) -> Vec<Span> {
        let busy = self.busy_in(span).into_iter().map(Addr::to_bits);
        let mut start = span.start;
        let mut gaps = Vec::new();
        for end in busy.chain([span.end]) {
            if start < end {
                gaps.push(Span { start, end });
            }
            start = end + 1;
        }
        gaps
    }

    fn remember_freed(&mut self, addr: Addr) {
        self.frees += 1;
        self.freed.insert(addr, self.frees);
        self.freed_order.insert(self.frees, addr);
        if self.freed.len() > MAX_FREED {
            if let Some((_, oldest)) = self.freed_order.pop_first() {
                self.freed.remove(&oldest);
            }
        }
    }
}

/// Where a peer starts its search. Each starts elsewhere, so that peers that allocated independently have
/// rarely chosen the same addresses when they meet.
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

    fn space() -> Space {
        Space::new(pool())
    }

    fn settled() -> Holding {
        Holding { prefix: 28, hold: Hold::Settled }
    }

    fn take(space: &mut Space, own: &[Span]) -> Option<Addr> {
        let addr = space.pick(us(), own, pool(), &BTreeSet::new())?;
        space.hold(&ContainerId::new(addr.to_string()).unwrap(), addr, settled());
        space.set_cursor(addr);
        Some(addr)
    }

    fn release(space: &mut Space, addr: Addr) {
        assert!(space.free(&ContainerId::new(addr.to_string()).unwrap(), addr));
    }

    #[test]
    fn all_hosts_are_given_once_and_nothing_else() {
        let mut space = space();
        let own = [Span::of(pool())];
        let mut given: Vec<_> = std::iter::from_fn(|| take(&mut space, &own)).collect();
        given.sort();
        // Neither the network address nor the broadcast address.
        assert_eq!(given, (1..15).map(addr).collect::<Vec<_>>());
        assert_eq!(space.free_in(Span::of(pool())), 2);
    }

    #[test]
    fn of_an_ipv6_subnet_all_but_the_first_are_given() {
        let pool: Subnet = "fd57:1::/124".parse().unwrap();
        let mut space = Space::new(pool);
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
    fn a_large_space_is_found_and_halved_like_a_small_one() {
        let pool: Subnet = "fd00::/8".parse().unwrap();
        let mut space = Space::new(pool);
        let own = [Span::of(pool)];
        let first = space.pick(us(), &own, pool, &BTreeSet::new()).unwrap();
        space.hold(&ContainerId::new("a").unwrap(), first, settled());
        assert_eq!(space.free_in(Span::of(pool)), (1 << 120) - 1);
        let half = space.spare(&own, pool).unwrap();
        assert_eq!(half.size(), 1 << 118);
    }

    #[test]
    fn the_address_freed_first_is_given_again_last_of_all_but_first_of_the_freed() {
        let mut space = space();
        let own = [Span::of(pool())];
        let first = take(&mut space, &own).unwrap();
        let second = take(&mut space, &own).unwrap();
        release(&mut space, second);
        release(&mut space, first);
        let given: Vec<_> = std::iter::from_fn(|| take(&mut space, &own)).collect();
        assert_eq!(given.len(), 14);
        assert_eq!(given[12..], [second, first]);
    }

    #[test]
    fn the_search_goes_on_behind_the_address_given_last() {
        let mut space = space();
        let all = [Span::of(pool())];
        let begin = starting_point(us(), pool());
        assert!((2..10).contains(&(begin - all[0].start)), "no room to tell");
        let third = Span { start: begin + 2, end: begin + 3 };
        assert_eq!(take(&mut space, &[third]), Some(Addr::from_bits(begin + 2)));
        assert_eq!(take(&mut space, &all), Some(Addr::from_bits(begin + 3)));
    }

    #[test]
    fn different_peers_start_at_different_places() {
        let subnet: Subnet = "10.32.0.0/12".parse().unwrap();
        let starts: BTreeSet<_> =
            (0..100).map(|n| starting_point(PeerName::from_bytes([2, 0, 0, 0, 0, n]), subnet)).collect();
        assert!(starts.len() > 95);
        let hosts = Span::hosts(subnet);
        let upper = starts.iter().filter(|s| **s > hosts.start + hosts.size() / 2);
        assert!((20..80).contains(&upper.count()));
    }

    #[test]
    fn a_peer_gives_away_half_of_its_largest_part_until_one_is_left() {
        let mut space = space();
        let base = Span::of(pool()).start;
        let mut own = vec![Span::of(pool())];
        let mut sizes = Vec::new();
        while let Some(given) = space.spare(&own, pool()) {
            sizes.push(given.size());
            let sides = |s: &Span| {
                let lower = Span { end: given.start.clamp(s.start, s.end), ..*s };
                let upper = Span { start: given.end.clamp(s.start, s.end), ..*s };
                [lower, upper]
            };
            own = own.iter().flat_map(sides).collect();
        }
        assert_eq!(sizes[0], 8);
        // The network address alone is of no use to anybody.
        let kept = own.iter().flat_map(|s| s.start..s.end);
        assert_eq!(kept.collect::<Vec<_>>(), [base]);
        space.hold(&ContainerId::new("c").unwrap(), addr(3), settled());
        let three = [Span { start: base + 3, end: base + 4 }];
        assert_eq!(space.spare(&three, pool()), None);
    }

    proptest! {
        #[test]
        fn what_is_spared_is_free_and_ours(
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
