//! An IP address of either family as one number.
//!
//! An [`Addr`] has 128 bits. IPv4 addresses are those of ::ffff:0:0/96 (RFC 4291 §2.5.5.2), so only parsing and
//! printing tell the two families apart.

use std::fmt;
use std::net::{AddrParseError, IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use serde_with::{DeserializeFromStr, SerializeDisplay};

/// An IPv4 or IPv6 address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, SerializeDisplay, DeserializeFromStr)]
pub struct Addr(u128);

impl Addr {
    /// Creates an address from its 128 bits; IPv4 addresses are at ::ffff:0:0/96.
    pub const fn from_bits(bits: u128) -> Self {
        Self(bits)
    }

    /// Returns the address as a 128-bit number.
    pub const fn to_bits(self) -> u128 {
        self.0
    }

    /// Returns the address as an IPv4 address, or `None` if it is IPv6.
    pub const fn to_v4(self) -> Option<Ipv4Addr> {
        Ipv6Addr::from_bits(self.0).to_ipv4_mapped()
    }

    /// Returns whether this is an IPv6 address.
    pub const fn is_ipv6(self) -> bool {
        self.to_v4().is_none()
    }

    /// Returns the number of bits in an address of this family: 32 or 128.
    pub(crate) const fn width(self) -> u8 {
        if self.is_ipv6() { 128 } else { 32 }
    }
}

impl From<Ipv4Addr> for Addr {
    fn from(ip: Ipv4Addr) -> Self {
        ip.to_ipv6_mapped().into()
    }
}

impl From<Ipv6Addr> for Addr {
    fn from(ip: Ipv6Addr) -> Self {
        Self(ip.to_bits())
    }
}

impl From<IpAddr> for Addr {
    fn from(ip: IpAddr) -> Self {
        match ip {
            IpAddr::V4(v4) => v4.into(),
            IpAddr::V6(v6) => v6.into(),
        }
    }
}

impl From<Addr> for IpAddr {
    fn from(addr: Addr) -> Self {
        Ipv6Addr::from_bits(addr.0).to_canonical()
    }
}

impl fmt::Display for Addr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&IpAddr::from(*self), f)
    }
}

impl fmt::Debug for Addr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Addr {
    type Err = AddrParseError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse::<IpAddr>().map(Self::from)
    }
}
