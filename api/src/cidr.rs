//! An address with a prefix length, in CIDR notation: `10.32.0.7/12`.
//!
//! Used both for a container's address (host bits set) and for a subnet (host bits clear). Each field defines which one
//! it holds, and `ipam` checks that.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

use thiserror::Error;
use weft_wire::masked;

use crate::values::{listed, unquoted};

/// An IP address and its prefix length.
///
/// Invariant: the prefix is at most 32 for IPv4 and 128 for IPv6.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Cidr {
    addr: IpAddr,
    prefix: u8,
}

/// An invalid CIDR.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ParseCidrError {
    /// Not `ADDRESS/LENGTH`.
    #[error("{}", misshapen(.0))]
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
    /// An address and its prefix length in bits.
    ///
    /// # Errors
    /// The prefix is longer than the address.
    pub fn new(addr: IpAddr, prefix: u8) -> Result<Self, ParseCidrError> {
        if prefix > bits(addr) {
            return Err(ParseCidrError::Prefix { addr, prefix });
        }
        Ok(Self { addr, prefix })
    }

    /// An address and its prefix length in bits, clamped to the length of the address.
    pub fn of(addr: IpAddr, prefix: u8) -> Self {
        Self { addr, prefix: prefix.min(bits(addr)) }
    }

    /// The address, host bits included.
    pub const fn addr(self) -> IpAddr {
        self.addr
    }

    /// The prefix length in bits.
    pub const fn prefix(self) -> u8 {
        self.prefix
    }

    /// Whether an address lies in the subnet; never across address families.
    pub fn contains(self, addr: IpAddr) -> bool {
        masked(addr, self.prefix) == masked(self.addr, self.prefix)
    }

    /// The enclosing subnet: the same prefix, with the host bits cleared.
    #[must_use]
    pub fn subnet(self) -> Self {
        let addr = masked(self.addr, self.prefix);
        Self { addr, ..self }
    }

    /// How many addresses the subnet has; a whole IPv6 /0 saturates.
    pub fn size(self) -> u128 {
        1_u128.checked_shl((bits(self.addr) - self.prefix).into()).unwrap_or(u128::MAX)
    }
}

/// How many bits an address has.
const fn bits(addr: IpAddr) -> u8 {
    if addr.is_ipv4() { 32 } else { 128 }
}

/// Explains why `text` is not a valid CIDR, and shows the correct form.
fn misshapen(text: &str) -> String {
    if listed(text).count() > 1 {
        return format!("{text:?} is more than one address: give each as a word of its own");
    }
    let parts = text.split_once('/');
    let parts = parts.and_then(|(addr, mask)| Some((addr, mask.trim().parse::<Ipv4Addr>().ok()?)));
    if let Some((addr, mask)) = parts {
        let prefix = mask.to_bits().leading_ones();
        if prefix == mask.to_bits().count_ones() {
            return format!("{mask} is a netmask: write {}/{prefix}", addr.trim());
        }
    }
    format!("{text:?} is not an address with a prefix length, such as 10.32.0.7/12")
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.addr, self.prefix)
    }
}

impl FromStr for Cidr {
    type Err = ParseCidrError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wrong = || ParseCidrError::Form(text.to_owned());
        let (addr, prefix) = unquoted(text).split_once('/').ok_or_else(wrong)?;
        let (addr, prefix) = (addr.trim(), prefix.trim());
        if !prefix.bytes().all(|c| c.is_ascii_digit()) {
            return Err(wrong());
        }
        let bracketed = addr.strip_prefix('[').and_then(|a| a.strip_suffix(']'));
        let addr = match bracketed {
            Some(inner) => inner.parse().map(IpAddr::V6),
            None => addr.parse(),
        };
        let addr = addr.map_err(|_| wrong())?;
        Self::new(addr, prefix.parse().map_err(|_| wrong())?)
    }
}

weft_wire::serde_as_text!(Cidr);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn text_form_is_read_back(addr: IpAddr, prefix in 0_u8..=32) {
            let cidr = Cidr::new(addr, prefix).unwrap();
            prop_assert_eq!(cidr.to_string().parse(), Ok(cidr));
            prop_assert!(cidr.contains(addr));
        }

        #[test]
        fn no_text_panics(text in "[0-9a-f.:/]{0,24}") {
            let _ = text.parse::<Cidr>();
        }
    }

    #[test]
    fn other_text_is_refused() {
        for text in ["", "10.0.0.1", "10.0.0.1/", "10.0.0.1/33", "10.0.0/8", "::1/129", "10.0.0.1/+8"] {
            assert!(text.parse::<Cidr>().is_err(), "{text}");
        }
    }

    #[test]
    fn other_ways_to_write_one_are_read() {
        for (text, meant) in
            [(" 10.0.0.1/8\r\n", "10.0.0.1/8"), ("'10.0.0.1 / 8'", "10.0.0.1/8"), ("[FD00::1]/64", "fd00::1/64")]
        {
            assert_eq!(text.parse::<Cidr>().unwrap().to_string(), meant, "{text:?}");
        }
    }

    #[test]
    fn a_mistake_is_named_with_the_right_form() {
        for (text, said) in [
            ("10.0.0.1/33", "an IPv4 prefix is /0 to /32"),
            ("fd00::/129", "an IPv6 prefix is /0 to /128"),
            ("10.50.0.0/255.255.0.0", "write 10.50.0.0/16"),
            ("10.0.0.1/8,10.0.0.2/8", "more than one address"),
            ("10.0.0.0/255.0.255.0", "such as 10.32.0.7/12"),
        ] {
            let error = text.parse::<Cidr>().unwrap_err().to_string();
            assert!(error.contains(said), "{text}: {error}");
        }
    }

    #[test]
    fn an_address_lies_in_its_subnet() {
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
