//! A subnet: an address pool, a part of one, or a range of underlay addresses.
//!
//! Invariants: the host bits of a [`Subnet`] are zero, and it contains addresses of one family only. The very last
//! IPv6 address (a multicast one) has no successor, so it is in no subnet.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;
use std::str::FromStr;

use serde_with::{DeserializeFromStr, SerializeDisplay};
use thiserror::Error;

use crate::{Addr, masked};

/// A pool or subnet: a first address and how many of its bits are fixed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, SerializeDisplay, DeserializeFromStr)]
pub struct Subnet {
    first: Addr,
    /// The prefix length: up to 32 for IPv4, up to 128 for IPv6.
    prefix: u8,
}

/// The reason why a string, or an address and prefix length, is not a valid subnet.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SubnetError {
    /// The text does not have the form `ADDRESS/PREFIX`.
    #[error("{text:?} is not a subnet, such as 10.32.0.0/12 or fd57:1::/64")]
    Form {
        /// The text that could not be parsed.
        text: String,
    },
    /// A prefix length that is too long, or so short that both families would be in it.
    #[error("invalid subnet - {}", PrefixFault { addr: *addr, prefix: *prefix })]
    Prefix {
        /// The address before the slash.
        addr: Addr,
        /// The prefix length that was given.
        prefix: u8,
    },
    /// The address has bits set after the prefix.
    #[error("invalid subnet - bits after network prefix are not all zero: {addr}/{prefix}")]
    HostBits {
        /// The address before the slash.
        addr: Addr,
        /// The prefix length that was given.
        prefix: u8,
    },
}

/// An address with an invalid prefix length. Its `Display` explains why the length is invalid.
pub struct PrefixFault {
    /// The address before the slash.
    pub addr: Addr,
    /// The prefix length that was given.
    pub prefix: u8,
}

impl fmt::Display for PrefixFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { addr, prefix } = self;
        let longest = addr.width();
        if *prefix > longest {
            return write!(f, "prefix length {prefix} of {addr} is above {longest}");
        }
        write!(f, "{addr}/{prefix} would contain all IPv4 addresses (::ffff:0:0/96)")
    }
}

/// The reason why a range cannot be used for container addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum UnfitRange {
    /// The range has too few addresses for two containers.
    #[error("it has fewer than {} addresses", Subnet::MIN_SUBNET)]
    TooSmall,
    /// The range lies in 0.0.0.0/8, 127.0.0.0/8 or 224.0.0.0/4, which are reserved.
    #[error(
        "addresses in 0.0.0.0/8, 127.0.0.0/8 and 224.0.0.0/4 are reserved for special use (RFC 6890): choose a range in 10.0.0.0/8"
    )]
    Reserved,
    /// An IPv6 range with too short a prefix.
    #[error("an IPv6 range needs a prefix of at least {} bits", Subnet::MIN_PREFIX)]
    TooLarge,
    /// The range lies in ::/8, which is reserved.
    #[error("addresses in ::/8 are reserved for special use (RFC 4291): choose a range in fd00::/8")]
    Special,
    /// The range overlaps the link-local addresses, fe80::/10.
    #[error("addresses in fe80::/10 are link-local (RFC 4291): choose a range in fd00::/8")]
    LinkLocal,
    /// The range lies in the multicast addresses, ff00::/8.
    #[error("addresses in ff00::/8 are for multicast (RFC 4291): choose a range in fd00::/8")]
    Multicast,
}

impl Subnet {
    /// The size of the smallest subnet to allocate from: two of its four addresses are for containers.
    pub const MIN_SUBNET: u128 = 4;
    /// The shortest prefix an IPv6 pool may have.
    pub const MIN_PREFIX: u8 = 8;

    /// Creates a subnet from its first address and prefix length.
    ///
    /// # Errors
    /// The prefix is invalid for [`Self::containing`], or host bits are set.
    pub fn new(first: Addr, prefix: u8) -> Result<Self, SubnetError> {
        let addr = first;
        let subnet = Self::containing(addr, prefix).ok_or(SubnetError::Prefix { addr, prefix })?;
        if subnet.first == first { Ok(subnet) } else { Err(SubnetError::HostBits { addr, prefix }) }
    }

    /// Returns the subnet of this prefix length that contains an address. Returns `None` if the prefix is longer than
    /// the address, and for an IPv6 subnet that would contain all IPv4 addresses.
    pub fn containing(addr: Addr, prefix: u8) -> Option<Self> {
        let subnet = Self::around(addr.into(), prefix)?;
        let any_ipv4 = Addr::from(Ipv4Addr::UNSPECIFIED);
        let spans_both_families = subnet.is_ipv6() && subnet.bounds().contains(&any_ipv4.to_bits());
        if spans_both_families { None } else { Some(subnet) }
    }

    /// Returns the subnet that contains an address, like [`Self::containing`], but also allows an IPv6 subnet such as
    /// `::/0`, which then leaves out the IPv4 addresses. Such a subnet suits a filter, but not a pool, whose addresses
    /// must be consecutive.
    pub fn around(ip: IpAddr, prefix: u8) -> Option<Self> {
        if prefix > Addr::from(ip).width() {
            return None;
        }
        Some(Self { first: masked(ip.to_canonical(), prefix).into(), prefix })
    }

    /// Returns the subnet's first address, in which all host bits are zero.
    pub const fn first(self) -> Addr {
        self.first
    }

    /// Returns the prefix length: up to 32 for IPv4, up to 128 for IPv6.
    pub const fn prefix(self) -> u8 {
        self.prefix
    }

    /// Returns whether this is an IPv6 subnet.
    pub const fn is_ipv6(self) -> bool {
        self.first.is_ipv6()
    }

    /// Returns the subnet's addresses as a range of 128-bit numbers.
    pub fn bounds(self) -> Range<u128> {
        let start = self.first.to_bits();
        let host_bits = self.first.width() - self.prefix;
        let size = 1_u128.checked_shl(host_bits.into()).unwrap_or(u128::MAX);
        start..start.saturating_add(size)
    }

    /// Returns the number of addresses in the subnet, including those that no container gets.
    pub fn size(self) -> u128 {
        self.bounds().end - self.first.to_bits()
    }

    /// Returns whether an address is in the subnet.
    pub fn contains(self, addr: Addr) -> bool {
        addr.is_ipv6() == self.is_ipv6() && self.bounds().contains(&addr.to_bits())
    }

    /// Returns whether two subnets have an address in common.
    pub fn overlaps(self, other: Self) -> bool {
        self.contains(other.first) || other.contains(self.first)
    }

    /// Returns the first IPv4 subnet and the first IPv6 subnet of a list.
    pub fn first_of_each_family(all: &[Self]) -> Vec<Self> {
        let ipv4 = all.iter().find(|subnet| !subnet.is_ipv6());
        let ipv6 = all.iter().find(|subnet| subnet.is_ipv6());
        ipv4.into_iter().chain(ipv6).copied().collect()
    }

    /// Returns the reason why the subnet cannot be an address pool, or `None` if it can.
    pub fn unfit(self) -> Option<UnfitRange> {
        if self.size() < Self::MIN_SUBNET {
            return Some(UnfitRange::TooSmall);
        }
        if let Some(first) = self.first.to_v4() {
            let reserved_prefix = match first.octets() {
                [0 | 127, ..] => 8,
                [224..=239, ..] => 4,
                _ => return None,
            };
            return if self.prefix >= reserved_prefix { Some(UnfitRange::Reserved) } else { None };
        }

        if self.prefix < Self::MIN_PREFIX {
            return Some(UnfitRange::TooLarge);
        }
        let first_group = self.first.to_bits() >> 112;
        match first_group >> 8 {
            0 => return Some(UnfitRange::Special),
            0xff => return Some(UnfitRange::Multicast),
            _ => {}
        }

        // The subnet overlaps fe80::/10 if the two agree in all bits of the shorter prefix.
        let shared_bits = self.prefix.min(10);
        let is_link_local = (first_group ^ 0xfe80) >> (16 - shared_bits) == 0;
        if is_link_local { Some(UnfitRange::LinkLocal) } else { None }
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.first, self.prefix)
    }
}

impl fmt::Debug for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Subnet {
    type Err = SubnetError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (addr, prefix) = parse_cidr(text).ok_or_else(|| SubnetError::Form { text: text.to_owned() })?;
        Self::new(addr, prefix)
    }
}

fn parse_cidr(text: &str) -> Option<(Addr, u8)> {
    let (addr, prefix) = text.split_once('/')?;
    // `parse` alone would accept a sign.
    if !prefix.bytes().all(|c| c.is_ascii_digit()) {
        return None;
    }
    Some((addr.parse().ok()?, prefix.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn subnet_of(text: &str) -> Subnet {
        text.parse().unwrap()
    }

    #[test]
    fn a_subnet_is_read_and_printed() {
        for text in ["10.32.0.0/12", "0.0.0.0/0", "255.255.255.255/32", "fd57:1::/64", "8000::/1", "::1/128"] {
            assert_eq!(subnet_of(text).to_string(), text);
        }
        assert_eq!(subnet_of("fd57:1::/64").size(), 1 << 64);
        assert_eq!(subnet_of("0.0.0.0/0").size(), 1 << 32);
        assert_eq!(subnet_of("10.32.0.0/12").size(), 1 << 20);
    }

    #[test]
    fn the_error_for_an_invalid_subnet_says_what_is_wrong() {
        for text in ["", "10.0.0.0", "10.0.0.0/", "/8", "10.0.0.0/+8", "10.0.0/8", "fd57::1::/64", "fd57:1::"] {
            assert!(matches!(text.parse::<Subnet>(), Err(SubnetError::Form { .. })), "{text}");
        }
        assert_eq!(
            "10.32.0.1/12".parse::<Subnet>().unwrap_err().to_string(),
            "invalid subnet - bits after network prefix are not all zero: 10.32.0.1/12"
        );
        for (text, why) in [
            ("10.0.0.0/33", "prefix length 33 of 10.0.0.0 is above 32"),
            ("fd57::/129", "prefix length 129 of fd57:: is above 128"),
            ("::/0", "::/0 would contain all IPv4 addresses (::ffff:0:0/96)"),
            ("::/80", "::/80 would contain all IPv4 addresses (::ffff:0:0/96)"),
        ] {
            let error = text.parse::<Subnet>().unwrap_err().to_string();
            assert_eq!(error, format!("invalid subnet - {why}"));
        }
    }

    #[test]
    fn reserved_and_wrongly_sized_ranges_cannot_be_pools() {
        for (text, why) in [
            ("10.0.0.0/31", Some(UnfitRange::TooSmall)),
            ("fd57::/127", Some(UnfitRange::TooSmall)),
            ("f000::/4", Some(UnfitRange::TooLarge)),
            ("::/112", Some(UnfitRange::Special)),
            ("64:ff9b::/96", Some(UnfitRange::Special)),
            ("fe80::/64", Some(UnfitRange::LinkLocal)),
            ("febf:1::/64", Some(UnfitRange::LinkLocal)),
            ("fe00::/8", Some(UnfitRange::LinkLocal)),
            ("ff02::/16", Some(UnfitRange::Multicast)),
            ("ff00::/8", Some(UnfitRange::Multicast)),
            ("fec0::/10", None),
            ("fe00::/9", None),
            ("fd00::/8", None),
            ("fd57::/126", None),
            ("2001:db8::/32", None),
            ("0.0.0.0/0", None),
            ("10.0.0.0/30", None),
            ("0.0.0.0/8", Some(UnfitRange::Reserved)),
            ("127.1.0.0/16", Some(UnfitRange::Reserved)),
            ("224.0.0.0/4", Some(UnfitRange::Reserved)),
            ("239.1.0.0/16", Some(UnfitRange::Reserved)),
            ("240.0.0.0/4", None),
        ] {
            assert_eq!(subnet_of(text).unfit(), why, "{text}");
        }
    }

    #[test]
    fn an_ipv4_mapped_address_equals_its_ipv4_address() {
        let addr: Addr = "10.32.0.1".parse().unwrap();
        assert_eq!("::ffff:10.32.0.1".parse(), Ok(addr));
        assert_eq!(addr.to_string(), "10.32.0.1");
        assert_eq!(addr.to_v4(), Some(Ipv4Addr::new(10, 32, 0, 1)));
        let other: Addr = "fd57::1".parse().unwrap();
        assert_eq!((other.to_v4(), other.to_string()), (None, "fd57::1".into()));
        assert!(!subnet_of("0.0.0.0/0").contains(other));
        assert!(!subnet_of("8000::/1").overlaps(subnet_of("0.0.0.0/0")));
    }

    #[test]
    fn subnets_overlap_when_one_holds_the_other() {
        assert!(subnet_of("10.0.0.0/8").overlaps(subnet_of("10.32.0.0/12")));
        assert!(subnet_of("10.32.0.0/12").overlaps(subnet_of("10.0.0.0/8")));
        assert!(!subnet_of("10.32.0.0/12").overlaps(subnet_of("10.48.0.0/12")));
    }

    #[test]
    fn a_subnet_contains_its_addresses_and_no_others() {
        let subnet = subnet_of("10.32.0.0/12");
        assert!(subnet.contains("10.47.255.255".parse().unwrap()));
        assert!(subnet.contains("::ffff:10.32.0.1".parse().unwrap()));
        assert!(!subnet.contains("10.48.0.0".parse().unwrap()));
        assert!(!subnet.contains("fd00::1".parse().unwrap()));
        let all = subnet_of("0.0.0.0/0");
        assert!(all.contains("203.0.113.9".parse().unwrap()));
        let v6 = subnet_of("fd00::/8");
        assert!(v6.contains("fdff::1".parse().unwrap()));
    }

    #[test]
    fn an_invalid_subnet_is_rejected() {
        for text in ["", "10.0.0.0", "10.0.0.0/33", "x/8", "fd00::/129", "10.0.0.0/-1", "10.0.0.1/8"] {
            assert!(text.parse::<Subnet>().is_err(), "{text}");
        }
    }

    #[test]
    fn the_whole_ipv6_range_contains_no_ipv4_address() {
        let all = Subnet::around("fd00::1".parse().unwrap(), 0).unwrap();
        assert!(all.contains("2001:db8::1".parse().unwrap()));
        assert!(!all.contains("10.0.0.1".parse().unwrap()));
        assert!(!all.overlaps(subnet_of("10.0.0.0/8")));
        assert_eq!(all.unfit(), Some(UnfitRange::TooLarge));
    }

    proptest! {
        #[test]
        fn an_address_lies_in_the_subnet_derived_from_it(ip: IpAddr, prefix in 1_u8..=32) {
            let addr = Addr::from(ip);
            prop_assert_eq!(IpAddr::from(addr), ip.to_canonical());
            let with_ipv4 = (addr.to_bits() ^ 0xffff << 32).leading_zeros() >= prefix.into();
            let subnet = Subnet::containing(addr, prefix);
            if addr.is_ipv6() && with_ipv4 {
                prop_assert_eq!(subnet, None);
                return Ok(());
            }
            let subnet = subnet.unwrap();
            prop_assert!(subnet.contains(addr) || addr.to_bits() == u128::MAX);
            prop_assert_eq!(Subnet::new(subnet.first(), prefix), Ok(subnet));
            prop_assert_eq!(subnet.to_string().parse(), Ok(subnet));
        }
    }
}
