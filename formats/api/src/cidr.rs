//! An address with a prefix length, in CIDR notation: `10.32.0.7/12`.
//!
//! Used both for a container's address (host bits set) and for a subnet (host bits clear). Each field defines which one
//! it holds, and `ipam` checks that.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

use serde_with::{DeserializeFromStr, SerializeDisplay};
use thiserror::Error;
use weft_wire::masked;

use crate::values::{listed, unquoted};

/// An IP address and its prefix length.
///
/// Invariant: the prefix is at most 32 for IPv4 and 128 for IPv6.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, SerializeDisplay, DeserializeFromStr)]
pub struct Cidr {
    addr: IpAddr,
    prefix: u8,
}

/// An invalid CIDR.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ParseCidrError {
    /// The text does not have the form `ADDRESS/LENGTH`.
    #[error("{}", explain_invalid_form(.0))]
    Form(String),
    /// The prefix is longer than the address.
    #[error("{addr}/{prefix} is invalid: an {} prefix is /0 to /{}", if .addr.is_ipv4() { "IPv4" } else { "IPv6" }, bits(*.addr))]
    Prefix {
        /// The address.
        addr: IpAddr,
        /// The prefix length that does not fit it.
        prefix: u8,
    },
}

impl Cidr {
    /// Creates a CIDR from an address and its prefix length in bits.
    ///
    /// # Errors
    /// The prefix is longer than the address.
    pub fn new(addr: IpAddr, prefix: u8) -> Result<Self, ParseCidrError> {
        if prefix > bits(addr) {
            return Err(ParseCidrError::Prefix { addr, prefix });
        }
        Ok(Self { addr, prefix })
    }

    /// Creates a CIDR from an address and its prefix length in bits, which is clamped to the length of the address.
    pub fn of(addr: IpAddr, prefix: u8) -> Self {
        Self { addr, prefix: prefix.min(bits(addr)) }
    }

    /// Returns the address, host bits included.
    pub const fn addr(self) -> IpAddr {
        self.addr
    }

    /// Returns the prefix length in bits.
    pub const fn prefix(self) -> u8 {
        self.prefix
    }

    /// Returns whether `addr` lies in the subnet. An address of the other family never does.
    pub fn contains(self, addr: IpAddr) -> bool {
        masked(addr, self.prefix) == masked(self.addr, self.prefix)
    }

    /// Returns whether all addresses of another subnet lie in this one.
    pub fn covers(self, inner: Self) -> bool {
        self.prefix <= inner.prefix && self.contains(inner.addr)
    }

    /// Returns whether the two subnets have an address in common.
    pub fn overlaps(self, other: Self) -> bool {
        self.contains(other.addr) || other.contains(self.addr)
    }

    /// Returns the enclosing subnet: the same prefix, with the host bits cleared.
    #[must_use]
    pub fn subnet(self) -> Self {
        let addr = masked(self.addr, self.prefix);
        Self { addr, ..self }
    }

    /// Returns the number of addresses in the subnet, or `u128::MAX` for an IPv6 /0.
    pub fn size(self) -> u128 {
        1_u128.checked_shl((bits(self.addr) - self.prefix).into()).unwrap_or(u128::MAX)
    }
}

/// Returns the length of an address in bits.
const fn bits(addr: IpAddr) -> u8 {
    if addr.is_ipv4() { 32 } else { 128 }
}

/// Explains why `text` is not a valid CIDR, and shows the correct form.
fn explain_invalid_form(text: &str) -> String {
    if listed(text).count() > 1 {
        return format!("{text:?} is more than one address: give each as a word of its own");
    }
    if let Some((addr, mask)) = text.split_once('/')
        && let Ok(mask) = mask.trim().parse::<Ipv4Addr>()
    {
        let prefix = mask.to_bits().leading_ones();
        if prefix == mask.to_bits().count_ones() {
            return format!("{mask} is a netmask: write {}/{prefix}", addr.trim());
        }
    }
    format!("{text:?} is not an address with a prefix length, such as 10.32.0.7/12")
}

/// Parses `ADDRESS/LENGTH`, without checking that the length fits the address. An IPv6 address may be in brackets.
fn parse_address_and_prefix(text: &str) -> Option<(IpAddr, u8)> {
    let (addr, prefix) = unquoted(text).split_once('/')?;

    let prefix = prefix.trim();
    // `parse` alone would accept a leading `+`.
    if !prefix.bytes().all(|c| c.is_ascii_digit()) {
        return None;
    }

    let addr = addr.trim();
    let addr = match addr.strip_circumfix('[', ']') {
        Some(inner) => IpAddr::V6(inner.parse().ok()?),
        None => addr.parse().ok()?,
    };
    Some((addr, prefix.parse().ok()?))
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.addr, self.prefix)
    }
}

impl FromStr for Cidr {
    type Err = ParseCidrError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (addr, prefix) = parse_address_and_prefix(text).ok_or_else(|| ParseCidrError::Form(text.to_owned()))?;
        Self::new(addr, prefix)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn cidr_round_trips_through_text(addr: IpAddr, prefix in 0_u8..=32) {
            let cidr = Cidr::new(addr, prefix).unwrap();
            prop_assert_eq!(cidr.to_string().parse(), Ok(cidr));
            prop_assert!(cidr.contains(addr));
        }

        #[test]
        fn parsing_arbitrary_text_never_panics(text in "[0-9a-f.:/]{0,24}") {
            let _ = text.parse::<Cidr>();
        }
    }

    #[test]
    fn malformed_cidrs_are_rejected() {
        for text in ["", "10.0.0.1", "10.0.0.1/", "10.0.0.1/33", "10.0.0/8", "::1/129", "10.0.0.1/+8"] {
            assert!(text.parse::<Cidr>().is_err(), "{text}");
        }
    }

    #[test]
    fn blanks_quotes_and_brackets_in_a_cidr_are_accepted() {
        for (text, meant) in
            [(" 10.0.0.1/8\r\n", "10.0.0.1/8"), ("'10.0.0.1 / 8'", "10.0.0.1/8"), ("[FD00::1]/64", "fd00::1/64")]
        {
            assert_eq!(text.parse::<Cidr>().unwrap().to_string(), meant, "{text:?}");
        }
    }

    #[test]
    fn parse_errors_show_the_correct_form() {
        for (text, expected) in [
            ("10.0.0.1/33", "an IPv4 prefix is /0 to /32"),
            ("fd00::/129", "an IPv6 prefix is /0 to /128"),
            ("10.50.0.0/255.255.0.0", "write 10.50.0.0/16"),
            ("10.0.0.1/8,10.0.0.2/8", "more than one address"),
            ("10.0.0.0/255.0.255.0", "such as 10.32.0.7/12"),
        ] {
            let error = text.parse::<Cidr>().unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn subnet_clears_the_host_bits() {
        for (text, subnet) in [
            ("10.77.1.9/24", "10.77.1.0/24"),
            ("10.77.1.9/0", "0.0.0.0/0"),
            ("10.77.1.9/32", "10.77.1.9/32"),
            ("fd00::1:2/112", "fd00::1:0/112"),
        ] {
            let cidr: Cidr = text.parse().unwrap();
            assert_eq!(cidr.subnet().to_string(), subnet);
        }
    }

    #[test]
    fn a_subnet_contains_its_own_family_only() {
        let pool: Cidr = "10.32.0.0/12".parse().unwrap();
        assert!(pool.contains("10.47.255.255".parse().unwrap()));
        assert!(!pool.contains("10.48.0.0".parse().unwrap()));
        assert!(!pool.contains("::".parse().unwrap()));
        assert_eq!(pool.size(), 1 << 20);
        assert_eq!("::/0".parse::<Cidr>().unwrap().size(), u128::MAX);
    }
}
