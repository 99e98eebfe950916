//! An Ethernet address.

use std::fmt;
use std::str::FromStr;

use serde_with::{DeserializeFromStr, SerializeDisplay};
use thiserror::Error;

/// Six bytes of Ethernet address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, SerializeDisplay, DeserializeFromStr)]
pub struct MacAddr([u8; 6]);

impl MacAddr {
    /// The broadcast MAC, `ff:ff:ff:ff:ff:ff`.
    pub const BROADCAST: Self = Self([0xff; 6]);

    /// Creates a MAC from its bytes in wire order.
    pub const fn from_bytes(bytes: [u8; 6]) -> Self {
        Self(bytes)
    }

    /// Returns the MAC's bytes in wire order.
    pub const fn to_bytes(self) -> [u8; 6] {
        self.0
    }

    /// Returns whether this is a multicast or broadcast MAC (IEEE 802, I/G bit).
    pub const fn is_multicast(self) -> bool {
        self.0[0] & 1 != 0
    }

    /// Returns whether this is the broadcast MAC.
    pub fn is_broadcast(self) -> bool {
        self == Self::BROADCAST
    }

    /// Returns whether the MAC is one of `01:80:c2:00:00:00` to `…:0f`, which a bridge must not forward (IEEE 802.1D,
    /// table 7-10).
    pub const fn is_link_local_group(self) -> bool {
        let [a, b, c, d, e, f] = self.0;
        a == 0x01 && b == 0x80 && c == 0xc2 && d == 0 && e == 0 && f < 0x10
    }
}

impl fmt::Display for MacAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl fmt::Debug for MacAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The error for text that is not six hex bytes with colons between.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0:?} is not a MAC address, such as 3a:01:02:03:04:05")]
pub struct ParseMacError(String);

impl FromStr for MacAddr {
    type Err = ParseMacError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_bytes(text).map(Self).ok_or_else(|| ParseMacError(text.to_owned()))
    }
}

/// Parses exactly six groups of two hex digits, separated by colons.
fn parse_bytes(text: &str) -> Option<[u8; 6]> {
    let mut bytes = [0; 6];
    let mut groups = text.split(':');
    for byte in &mut bytes {
        let group = groups.next()?;
        // `from_str_radix` alone would accept a sign.
        if group.len() != 2 || !group.bytes().all(|c| c.is_ascii_hexdigit()) {
            return None;
        }
        *byte = u8::from_str_radix(group, 16).ok()?;
    }
    if groups.next().is_some() {
        return None;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mac_is_printed_and_parsed_back() {
        let mac = MacAddr::from_bytes([0x3a, 1, 2, 3, 4, 0xff]);
        assert_eq!(mac.to_string(), "3a:01:02:03:04:ff");
        assert_eq!("3a:01:02:03:04:ff".parse(), Ok(mac));
    }

    #[test]
    fn a_malformed_mac_is_rejected() {
        for text in ["", "3a:01", "3a:01:02:03:04:05:06", "3a:1:02:03:04:05", "+a:01:02:03:04:05"] {
            assert!(text.parse::<MacAddr>().is_err(), "{text}");
        }
    }

    #[test]
    fn multicast_and_link_local_group_macs_are_recognised() {
        assert!(MacAddr::BROADCAST.is_multicast());
        let stp = MacAddr::from_bytes([1, 0x80, 0xc2, 0, 0, 0]);
        assert!(stp.is_link_local_group());
        assert!(!MacAddr::from_bytes([1, 0x80, 0xc2, 0, 0, 0x10]).is_link_local_group());
    }
}
