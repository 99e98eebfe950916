//! Pairing: two hosts without a common password connect when each has named the other.
//!
//! ```text
//!   A: weft connect B                                B: weft launch A
//!        dials B, and notes the key that answers       dials A, and notes the key that answers
//!        ◀──────── a handshake without a password, admitted since each has noted the other's key ────────▶
//! ```
//!
//! A source address proves nothing, since containers and hosts behind a NAT share it. So only the key that answers a
//! dial is trusted, as by a first `ssh`. Each host that answers also says which keys it has found at its own names, so
//! that a list with the name of a retired host admits no later holder of that address.
//!
//! This module has the records, and `router::pairing` applies them.
//!
//! Invariants: a name admits one key, until the operator gives it again. What another host says never admits anybody.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_with::{DeserializeFromStr, SerializeDisplay};
use weft_wire::PeerName;
use weft_wire::hex::{hex, unhex};

use crate::{Target, name_of_key};

/// The hosts that are admitted without a password, in the form of the state file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Acquaintances {
    /// The names of which anything is known. A name admits a host only while it is a target, and is kept longer, because
    /// the command line of the next boot may have it again.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub names: BTreeMap<Target, Naming>,
    /// The hosts that the network had while it was open.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub former: BTreeMap<PeerName, FormerHost>,
}

/// The state of a name that the operator has given.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Naming {
    /// This host or another has found this key there. No other key will be admitted, and this one not yet.
    Expects(KeyHash),
    /// The name admits this key.
    Admits(KeyHash),
    /// The name admits nobody: different keys were found there, or it is from the time of an open network.
    Spent,
    /// The operator has given the name again, so it admits the next key that answers, whatever others have found.
    Renewed,
}

/// The evidence by which a host from the time of an open network is recognised.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FormerHost {
    /// The host has connected with this key.
    Key(KeyHash),
    /// The host has yet to connect. Its key must yield its name; or, since `--name` gives a name that no key yields, it
    /// must claim its name from one of these last addresses.
    Unseen(BTreeSet<IpAddr>),
}

/// The first 128 bits of the SHA-256 of a host's static key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, SerializeDisplay, DeserializeFromStr)]
pub struct KeyHash([u8; 16]);

/// A host's statement in a handshake that it has found a key at a name: 4 bytes of the name's SHA-256, and a [`KeyHash`].
pub(crate) type Finding = [u8; 20];

impl Acquaintances {
    /// Records that a key was found at a name, by this host or another. Returns whether anything has changed.
    pub(crate) fn expect(&mut self, name: &Target, key: KeyHash) -> bool {
        let next = match self.names.get(name) {
            None => Naming::Expects(key),
            Some(Naming::Expects(other)) if *other != key => Naming::Spent,
            Some(_) => return false,
        };
        self.names.insert(name.clone(), next);
        true
    }

    /// Records what another host has found at a name. Returns whether anything has changed.
    pub(crate) fn hear(&mut self, name: &Target, findings: &[Finding]) -> bool {
        let hash = name_hash(name);
        let key = findings.iter().find(|finding| finding.starts_with(&hash)).and_then(|finding| finding.last_chunk());
        key.is_some_and(|key| self.expect(name, KeyHash(*key)))
    }

    /// Returns the keys that are known for names, for other hosts.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        let found = self.names.iter().filter_map(|(name, naming)| match naming {
            Naming::Expects(key) | Naming::Admits(key) => [&name_hash(name)[..], &key.0].concat().try_into().ok(),
            Naming::Spent | Naming::Renewed => None,
        });
        found.take(MAX_FINDINGS).collect()
    }

    /// Forgets the names that are no targets any more, as far as there are too many.
    pub(crate) fn trim(&mut self, is_target: impl Fn(&Target) -> bool) {
        let excess = self.names.len().saturating_sub(MAX_NAMES);
        self.names.extract_if(.., |name, _| !is_target(name)).take(excess).for_each(drop);
    }

    /// Returns whether a host that answers at this name may yet be admitted by it.
    pub(crate) fn is_unused(&self, name: &Target) -> bool {
        matches!(self.names.get(name), None | Some(Naming::Expects(_) | Naming::Renewed))
    }

    /// Returns whether a host was in the network while that was open. `claimed` is the name in its `Hello`, once that
    /// has come.
    pub(crate) fn is_former(&self, key: &[u8; 32], address: IpAddr, claimed: Option<PeerName>) -> bool {
        let hash = KeyHash::of(key);
        let derived = name_of_key(key);
        self.former.iter().any(|(name, host)| match host {
            FormerHost::Key(known) => *known == hash,
            FormerHost::Unseen(addresses) => {
                derived == *name
                    || addresses.contains(&address.to_canonical()) && claimed.is_none_or(|claimed| claimed == *name)
            }
        })
    }
}

impl KeyHash {
    pub(crate) fn of(key: &[u8; 32]) -> Self {
        Self(sha256_prefix(key))
    }
}

impl fmt::Display for KeyHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

impl FromStr for KeyHash {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bytes = unhex(text).and_then(|bytes| bytes.try_into().ok());
        bytes.map(Self).ok_or("the hash of a key has 32 hexadecimal digits")
    }
}

fn name_hash(name: &Target) -> [u8; 4] {
    sha256_prefix(name.to_string().as_bytes())
}

fn sha256_prefix<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let hash = digest(&SHA256, bytes);
    std::array::from_fn(|index| hash.as_ref()[index])
}

/// The most names that are remembered, unless more are targets. It is twice the size of the largest tested network.
const MAX_NAMES: usize = 1024;
/// The most findings in a handshake, whose messages must stay short.
const MAX_FINDINGS: usize = 128;
