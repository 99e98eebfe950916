//! A router's identity: its persistent name, its nickname and the ID of its current run.

use std::fmt;
use std::str::FromStr;

use serde_with::{DeserializeFromStr, SerializeDisplay};
use thiserror::Error;

use crate::MacAddr;

/// A peer's lasting identity: 48 bits from a hash of its static key, printed like a MAC.
///
/// The name is used for routing and display, never for authentication: the 32-byte static key does that.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, SerializeDisplay, DeserializeFromStr)]
pub struct PeerName([u8; 6]);

impl PeerName {
    /// Creates a peer name from its bytes in wire order.
    pub const fn from_bytes(bytes: [u8; 6]) -> Self {
        Self(bytes)
    }

    /// Creates a peer name from the first bytes of a hash. The name is a locally administered unicast address, so that
    /// it can also serve as the MAC of the bridge.
    pub const fn from_hash(hash: [u8; 6]) -> Self {
        let [a, b, c, d, e, f] = hash;
        Self([(a & 0xfc) | 0x02, b, c, d, e, f])
    }

    /// Returns the peer name's bytes in wire order.
    pub const fn to_bytes(self) -> [u8; 6] {
        self.0
    }

    /// Returns the peer name as an Ethernet address, which is the MAC of this peer's bridge.
    pub const fn to_mac(self) -> MacAddr {
        MacAddr::from_bytes(self.0)
    }
}

impl fmt::Display for PeerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.to_mac(), f)
    }
}

impl fmt::Debug for PeerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The error for text that is not a valid peer name.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0:?} is not a peer name, such as 3a:01:02:03:04:05 or ::1")]
pub struct ParsePeerNameError(String);

impl FromStr for PeerName {
    type Err = ParsePeerNameError;

    /// Parses six hex groups with colons between; one run of zero groups may be left out as `::`, and a group
    /// may be one digit, as Weave Net allowed (`::1`). A trailing nickname in brackets, as shown to
    /// users, is ignored.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let name = match text.strip_suffix(')').and_then(|rest| rest.split_once('(')) {
            Some((name, _nickname)) => name,
            None => text,
        };
        parse_name(name).map(Self).ok_or_else(|| ParsePeerNameError(text.to_owned()))
    }
}

/// Parses the six bytes of a peer name, in which `::` stands for one or more zero bytes.
fn parse_name(text: &str) -> Option<[u8; 6]> {
    let Some((head, tail)) = text.split_once("::") else {
        return parse_groups(text)?.try_into().ok();
    };
    let mut bytes = parse_groups(head)?;
    let tail = parse_groups(tail)?;
    if bytes.len() + tail.len() >= 6 {
        return None;
    }
    bytes.resize(6 - tail.len(), 0);
    bytes.extend(tail);
    bytes.try_into().ok()
}

/// Parses any number of groups of one or two hex digits, separated by colons.
fn parse_groups(text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    if text.is_empty() {
        return Some(bytes);
    }
    for group in text.split(':') {
        if !(1..=2).contains(&group.len()) || !group.bytes().all(|c| c.is_ascii_hexdigit()) {
            return None;
        }
        bytes.push(u8::from_str_radix(group, 16).ok()?);
    }
    Some(bytes)
}

/// The ID of one run of a router: random at each start, so that restarts and clones can be detected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerUid(pub u64);

impl fmt::Display for PeerUid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A peer's name for people, usually its host name; printable, at most [`Nickname::MAX`] bytes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Nickname(String);

impl Nickname {
    /// The longest nickname in bytes: what Linux allows a host name (`HOST_NAME_MAX`).
    pub const MAX: usize = 64;

    /// Creates a nickname, dropping control characters and truncating to [`Self::MAX`] bytes.
    pub fn new(text: &str) -> Self {
        let mut kept = String::new();
        for c in text.chars().filter(|c| !c.is_control()) {
            if kept.len() + c.len_utf8() > Self::MAX {
                break;
            }
            kept.push(c);
        }
        Self(kept)
    }

    /// Returns the nickname as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Nickname {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_names_are_parsed_in_the_short_form_of_weave_net_too() {
        let one = PeerName::from_bytes([0, 0, 0, 0, 0, 1]);
        assert_eq!("::1".parse(), Ok(one));
        assert_eq!("00:00:00:00:00:01".parse(), Ok(one));
        assert_eq!("::1(host (1))".parse(), Ok(one));
        assert_eq!("1::".parse(), Ok(PeerName::from_bytes([1, 0, 0, 0, 0, 0])));
        for text in ["", ":", ":::", "1:2:3:4:5:6::", "1:2:3:4:5", "g::1", "1::2::3", "host1", "::1(host1"] {
            assert!(text.parse::<PeerName>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_name_from_a_hash_is_a_local_unicast_mac() {
        let name = PeerName::from_hash([0xff; 6]);
        assert!(!name.to_mac().is_multicast());
        assert_eq!(name.to_bytes()[0] & 2, 2);
    }

    #[test]
    fn nicknames_are_bounded_and_printable() {
        assert_eq!(Nickname::new("a\x1b[2Jb").as_str(), "a[2Jb");
        assert_eq!(Nickname::new(&"é".repeat(60)).as_str().len(), 64);
    }
}
