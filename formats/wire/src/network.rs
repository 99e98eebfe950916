//! The cluster-wide identifier of a network.
//!
//! Hosts create networks independently, and recognise the same network by its key. The number on the
//! wire ([`Network`](crate::Network)) is derived from the key.
//!
//! Invariant: a key has one spelling, so two keys never stand for one network.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde_with::{DeserializeFromStr, SerializeDisplay};
use thiserror::Error;

use crate::masked;

/// A network's cluster-wide identifier, printed as `default`, `name:blue`, `subnet:10.50.0.0/16` or
/// `swarm:4xbcd1j2…`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, SerializeDisplay, DeserializeFromStr)]
pub enum NetworkKey {
    /// The network every container joins unless told otherwise.
    Default,
    /// A network identified by a user-given name.
    Name(Label),
    /// A network identified by its subnet: the first address and the prefix length.
    Subnet(IpAddr, u8),
    /// A network that a Docker swarm created, identified by its id there.
    Swarm(Label),
}

/// One item of a user's list of networks: `all`, or a network's name or key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NetworkPattern {
    /// Every network, also those that are created later.
    All,
    /// One network.
    Key(NetworkKey),
}

/// A name or id in a key: letters, digits, `.`, `_` and `-`, at most [`Label::MAX`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Label(String);

/// The reason why a string is not a valid network key.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NetworkKeyError {
    /// The text has none of the four forms of a network key.
    #[error("{0:?} is not a network: give default, name:NAME, subnet:A.B.C.D/N or swarm:ID")]
    Form(String),
    /// The name or id is empty, is too long, or contains a forbidden character.
    #[error(
        "{0:?} cannot be the name of a network: use 1 to {max} letters, digits, dots, dashes and underscores",
        max = Label::MAX
    )]
    Label(String),
    /// The text is not a subnet in canonical form.
    #[error("{0:?} is not a subnet: write it as A.B.C.D/N, with no bits set after the first N")]
    Subnet(String),
}

impl NetworkKey {
    /// Returns the key of the network with this name.
    ///
    /// # Errors
    /// The name is invalid.
    pub fn named(name: &str) -> Result<Self, NetworkKeyError> {
        name.parse().map(Self::Name)
    }

    /// Parses user input: a key, or just a name.
    ///
    /// # Errors
    /// The text is neither a key nor a valid name.
    pub fn from_user_input(text: &str) -> Result<Self, NetworkKeyError> {
        if text == DEFAULT || text.contains(':') { text.parse() } else { Self::named(text) }
    }

    /// Returns the key of the network that is identified by this subnet.
    ///
    /// # Errors
    /// Host bits are set, or the prefix is too long.
    pub fn of_subnet(first: IpAddr, prefix: u8) -> Result<Self, NetworkKeyError> {
        let longest = if first.is_ipv4() { 32 } else { 128 };
        if prefix <= longest && masked(first, prefix) == first {
            Ok(Self::Subnet(first, prefix))
        } else {
            Err(NetworkKeyError::Subnet(format!("{first}/{prefix}")))
        }
    }
}

impl NetworkPattern {
    /// Returns whether the pattern stands for this network.
    pub fn matches(&self, key: &NetworkKey) -> bool {
        match self {
            Self::All => true,
            Self::Key(own) => own == key,
        }
    }
}

impl FromStr for NetworkPattern {
    type Err = NetworkKeyError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "all" { Ok(Self::All) } else { NetworkKey::from_user_input(text).map(Self::Key) }
    }
}

impl Label {
    /// The longest network name or id, in bytes.
    pub const MAX: usize = 64;

    /// Returns the name or id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Label {
    type Err = NetworkKeyError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let has_valid_chars = text.bytes().all(|c| c.is_ascii_alphanumeric() || matches!(c, b'.' | b'_' | b'-'));
        if text.is_empty() || text.len() > Self::MAX || !has_valid_chars {
            return Err(NetworkKeyError::Label(text.to_owned()));
        }
        Ok(Self(text.to_owned()))
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for NetworkKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str(DEFAULT),
            Self::Name(name) => write!(f, "name:{name}"),
            Self::Subnet(first, prefix) => write!(f, "subnet:{first}/{prefix}"),
            Self::Swarm(id) => write!(f, "swarm:{id}"),
        }
    }
}

impl FromStr for NetworkKey {
    type Err = NetworkKeyError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once(':') {
            None if text == DEFAULT => Ok(Self::Default),
            Some(("name", name)) => Self::named(name),
            Some(("swarm", id)) => id.parse().map(Self::Swarm),
            Some(("subnet", subnet)) => {
                let (first, prefix) = parse_cidr(subnet).ok_or_else(|| NetworkKeyError::Subnet(subnet.to_owned()))?;
                let key = Self::of_subnet(first, prefix)?;
                // Addresses and numbers have several spellings, of which only the canonical one is accepted.
                if key.to_string() == text { Ok(key) } else { Err(NetworkKeyError::Subnet(subnet.to_owned())) }
            }
            None | Some(_) => Err(NetworkKeyError::Form(text.to_owned())),
        }
    }
}

fn parse_cidr(text: &str) -> Option<(IpAddr, u8)> {
    let (first, prefix) = text.split_once('/')?;
    Some((first.parse().ok()?, prefix.parse().ok()?))
}

const DEFAULT: &str = "default";

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn keys_are_read_back() {
        for text in [
            "default",
            "name:blue",
            "swarm:4xbcd1j2",
            "subnet:10.50.0.0/16",
            "subnet:0.0.0.0/0",
            "subnet:10.50.0.1/32",
            "subnet:fd57:1::/64",
        ] {
            let key: NetworkKey = text.parse().unwrap();
            assert_eq!(key.to_string(), text);
        }
        assert!("default".parse::<NetworkKey>().unwrap() < NetworkKey::named("a").unwrap());
    }

    #[test]
    fn user_input_may_be_a_bare_network_name() {
        assert_eq!(NetworkKey::from_user_input("blue"), NetworkKey::named("blue"));
        assert_eq!(NetworkKey::from_user_input("default"), Ok(NetworkKey::Default));
        assert_eq!(NetworkKey::from_user_input("swarm:a1"), "swarm:a1".parse());
        assert!(NetworkKey::from_user_input("color:blue").is_err());
    }

    #[test]
    fn a_malformed_network_key_is_rejected() {
        let long = format!("name:{}", "a".repeat(65));
        for text in [
            "",
            "blue",
            "name:",
            "name:a b",
            "name:ä",
            &long,
            "subnet:10.50.0.1/16",
            "subnet:10.50.0.0/33",
            "subnet:10.50.0.0/016",
            "subnet:fd57:0::/64",
            "subnet:10.50.0.0",
            "swarm:a/b",
            "color:blue",
        ] {
            assert!(text.parse::<NetworkKey>().is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_parsed_network_key_prints_as_the_same_text(text in "((name|swarm):[a-z0-9.:/_-]{0,66}|subnet:[0-9a-f:.]{0,20}/[0-9]{0,3}|.{0,12})") {
            if let Ok(key) = text.parse::<NetworkKey>() {
                prop_assert_eq!(key.to_string(), text);
            }
        }
    }
}
