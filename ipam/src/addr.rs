//! Ranges of addresses, and the arithmetic on them.
//!
//! An [`Addr`] is a number of 128 bits in either family, and a [`Subnet`] is a subnet as people write it. A [`Span`]
//! is any half-open range, possibly empty.
//!
//! Invariants: a `Span` never ends before it starts. The very last address (a multicast one) has no successor, so
//! it is in no span.

use std::fmt;
use std::ops::Range;

pub use weft_wire::{Addr, Subnet, SubnetError, UnfitRange};

/// An address, or the end of a range, as a number.
pub(crate) type Position = u128;

/// The addresses from `start` up to, but not including, `end`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Span {
    pub(crate) start: Position,
    pub(crate) end: Position,
}

impl Span {
    pub(crate) fn one(addr: Addr) -> Self {
        Self::between(addr, addr)
    }

    /// Returns the span from `first` to `last` inclusive, or only `first` if they are out of order.
    pub(crate) fn between(first: Addr, last: Addr) -> Self {
        let start = first.to_bits();
        let end = last.to_bits().max(start).saturating_add(1);
        Self { start, end }
    }

    /// Returns the span of all addresses of a subnet.
    pub(crate) fn of(subnet: Subnet) -> Self {
        let Range { start, end } = subnet.bounds();
        Self { start, end }
    }

    /// Returns the addresses of a subnet that containers can have: all but the first, which is the network or anycast
    /// address (RFC 4291 §2.6.1), and the last of an IPv4 subnet, the broadcast address. A subnet smaller than
    /// [`Subnet::MIN_SUBNET`] reserves neither.
    pub(crate) fn hosts(subnet: Subnet) -> Self {
        let all = Self::of(subnet);
        if all.size() < Subnet::MIN_SUBNET {
            return all;
        }
        let broadcast = if subnet.is_ipv6() { 0 } else { 1 };
        Self { start: all.start + 1, end: all.end - broadcast }
    }

    pub(crate) fn size(self) -> u128 {
        self.end - self.start
    }

    pub(crate) fn is_empty(self) -> bool {
        self.start == self.end
    }

    pub(crate) fn contains(self, addr: Addr) -> bool {
        (self.start..self.end).contains(&addr.to_bits())
    }

    /// Returns the addresses that are in both spans.
    pub(crate) fn intersect(self, other: Self) -> Self {
        let start = self.start.max(other.start);
        let end = self.end.min(other.end).max(start);
        Self { start, end }
    }

    /// Returns whether two spans have an address in common.
    pub(crate) fn overlaps(self, other: Self) -> bool {
        !self.intersect(other).is_empty()
    }

    /// Joins the adjacent spans of an ordered list.
    pub(crate) fn coalesce(ordered: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut spans: Vec<Self> = Vec::new();
        for span in ordered {
            match spans.last_mut() {
                Some(last) if last.end == span.start => last.end = span.end,
                Some(_) | None => spans.push(span),
            }
        }
        spans
    }

    /// Returns the first and the last address, or `None` if the span is empty.
    pub(crate) fn ends(self) -> Option<(Addr, Addr)> {
        let last = self.end.checked_sub(1).filter(|last| *last >= self.start)?;
        Some((Addr::from_bits(self.start), Addr::from_bits(last)))
    }

    /// Returns the start of the span as an address, even if the span is empty.
    pub(crate) const fn first(self) -> Addr {
        Addr::from_bits(self.start)
    }

    /// Returns the largest part whose size is a power of two and that is aligned to its size, or `None` if the span is
    /// empty.
    pub(crate) fn largest_aligned(self) -> Option<Self> {
        let max_bits = self.size().checked_ilog2()?;
        (0..=max_bits).rev().find_map(|bits| {
            let size = 1_u128 << bits;
            let start = self.start.checked_next_multiple_of(size)?;
            let end = start.checked_add(size)?;
            (end <= self.end).then_some(Self { start, end })
        })
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.ends() {
            Some((first, last)) => write!(f, "{first}-{last}"),
            None => f.write_str("nothing"),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn cidr(text: &str) -> Subnet {
        text.parse().unwrap()
    }

    #[test]
    fn host_addresses_exclude_the_network_and_ipv4_broadcast_addresses() {
        let hosts = Span::hosts(cidr("10.0.0.0/30"));
        assert_eq!((hosts.start & 0xff, hosts.end & 0xff), (1, 3));
        assert_eq!(Span::hosts(cidr("10.0.0.0/31")).size(), 2);
        // There is no broadcast address in IPv6.
        let hosts = Span::hosts(cidr("fd57::/126"));
        assert_eq!((hosts.start & 0xff, hosts.end & 0xff), (1, 4));
        assert_eq!(Span::hosts(cidr("fd57::/127")).size(), 2);
    }

    #[test]
    fn spans_at_the_highest_address_do_not_overflow() {
        let last = Addr::from_bits(u128::MAX);
        assert!(Span::one(last).is_empty());
        assert_eq!(Span::one(last).ends(), None);
        let all = cidr("8000::/1");
        assert_eq!(Span::of(all).ends().unwrap().1, Addr::from_bits(u128::MAX - 1));
        assert!(Span::of(all).largest_aligned().is_some());
    }

    proptest! {
        #[test]
        fn largest_aligned_returns_a_maximal_aligned_block_inside_the_span(
            start in 0_u128..5000, len in 1_u128..5000,
        ) {
            let span = Span { start, end: start + len };
            let part = span.largest_aligned().unwrap();
            prop_assert!(part.size().is_power_of_two());
            prop_assert_eq!(part.start % part.size(), 0);
            prop_assert_eq!(part.intersect(span), part);
            let twice = part.size() * 2;
            prop_assert!(span.start.next_multiple_of(twice) + twice > span.end);
        }
    }
}
