//! Assigns each network its number on the wire, as a function of the keys in use.
//!
//! A network's number is a hash of its key, so hosts agree on it without negotiation. If two keys
//! collide, the larger key moves on to its next number. Every peer publishes the networks it uses, so
//! all peers compute the same numbers once they know the same keys. There is no coordinator, and no
//! state is kept for unused networks.
//!
//! ```text
//!   keys in ascending order:   name:blue   name:green   subnet:10.50.0.0/16
//!   each takes the first of      1st          1st           1st ─ taken
//!   its numbers that is free                                2nd
//! ```
//!
//! With a hundred networks there is a collision with a probability of 0.0003; then, until a peer has learned
//! of the other network, frames of the two are mixed.
//!
//! Invariants: no two keys have one number; the default network is number 0, and no other is; at most
//! [`MAX_NETWORKS`] keys are known, and of one peer [`MAX_NETWORKS_OF_PEER`].

use std::collections::{BTreeMap, BTreeSet};

use ring::digest::{Context, SHA256};
use weft_wire::{Network, NetworkKey, PeerName};

/// The networks in use, with the peers that use them and their numbers on the wire.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Networks {
    users: BTreeMap<NetworkKey, BTreeSet<PeerName>>,
    /// The wire number of each network in `users`.
    numbers: BTreeMap<NetworkKey, Network>,
}

/// The limit on the number of networks is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("there are {0} networks already, which is the maximum: leave one first")]
pub struct TooManyNetworks(usize);

impl Networks {
    /// Records that `peer` uses the network; returns whether numbers changed. The default network is implicit.
    ///
    /// # Errors
    /// The limit on networks is reached, in total or for this peer.
    pub fn add(&mut self, peer: PeerName, key: &NetworkKey) -> Result<bool, TooManyNetworks> {
        if *key == NetworkKey::Default {
            return Ok(false);
        }
        if self.users.get(key).is_some_and(|users| users.contains(&peer)) {
            return Ok(false);
        }
        if self.of(peer).count() >= MAX_NETWORKS_OF_PEER {
            return Err(TooManyNetworks(MAX_NETWORKS_OF_PEER));
        }
        let is_new = !self.users.contains_key(key);
        if is_new && self.users.len() >= MAX_NETWORKS {
            return Err(TooManyNetworks(MAX_NETWORKS));
        }
        self.users.entry(key.clone()).or_default().insert(peer);
        Ok(is_new && self.renumber())
    }

    /// Records that `peer` no longer uses the network; returns whether numbers changed.
    pub fn remove(&mut self, peer: PeerName, key: &NetworkKey) -> bool {
        let Some(users) = self.users.get_mut(key) else {
            return false;
        };
        users.remove(&peer);
        let is_unused = users.is_empty();
        if is_unused {
            self.users.remove(key);
        }
        is_unused && self.renumber()
    }

    /// Removes `peer` from all networks; returns whether numbers changed.
    pub fn remove_peer(&mut self, peer: PeerName) -> bool {
        let before = self.users.len();
        self.users.retain(|_, users| {
            users.remove(&peer);
            !users.is_empty()
        });
        self.users.len() != before && self.renumber()
    }

    /// Returns a network's number on the wire; `None` if no peer uses the network.
    pub fn number(&self, key: &NetworkKey) -> Option<Network> {
        if *key == NetworkKey::Default {
            return Some(Network::DEFAULT);
        }
        self.numbers.get(key).copied()
    }

    /// Returns all networks in use, except the default one.
    pub fn keys(&self) -> impl Iterator<Item = &NetworkKey> {
        self.users.keys()
    }

    /// Returns the networks that a peer uses, except the default one.
    pub fn of(&self, peer: PeerName) -> impl Iterator<Item = &NetworkKey> {
        self.users.iter().filter(move |(_, users)| users.contains(&peer)).map(|(key, _)| key)
    }

    /// Returns the peers that use a network.
    pub fn users(&self, key: &NetworkKey) -> impl Iterator<Item = PeerName> {
        self.users.get(key).into_iter().flatten().copied()
    }

    /// Recomputes all numbers; returns whether a key's number changed, or a key was added or removed.
    fn renumber(&mut self) -> bool {
        let mut taken = BTreeSet::from([Network::DEFAULT]);
        let mut numbers = BTreeMap::new();
        for key in self.users.keys() {
            if let Some(number) = choices(key).find(|number| !taken.contains(number)) {
                taken.insert(number);
                numbers.insert(key.clone(), number);
            }
        }
        let before = std::mem::replace(&mut self.numbers, numbers);
        before != self.numbers
    }
}

/// Returns the numbers that a key may have, in order of preference. There are far more than networks, so one of them is
/// free.
pub fn choices(key: &NetworkKey) -> impl Iterator<Item = Network> {
    let text = key.to_string();
    (0..u32::MAX).map(move |round| {
        let mut hash = Context::new(&SHA256);
        hash.update(DOMAIN);
        hash.update(&round.to_be_bytes());
        hash.update(text.as_bytes());
        let hash = hash.finish();
        Network::from_bytes(hash.as_ref().first_chunk().copied().unwrap_or_default())
    })
}

/// The domain separator that keeps these hashes apart from all others.
const DOMAIN: &[u8] = b"weft network 1";
/// The maximum number of networks that all peers together may use.
pub const MAX_NETWORKS: usize = 4096;
/// The maximum number of networks of one peer; each needs a bridge and a TAP device there.
pub const MAX_NETWORKS_OF_PEER: usize = 256;

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;

    use proptest::prelude::*;

    use super::*;

    const US: PeerName = PeerName::from_bytes([2, 0, 0, 0, 0, 1]);
    const THEM: PeerName = PeerName::from_bytes([2, 0, 0, 0, 0, 2]);

    fn peer(n: u8) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, n])
    }

    fn key(number: usize) -> NetworkKey {
        NetworkKey::named(&format!("net-{number}")).unwrap()
    }

    /// Returns the first two keys whose numbers collide, the smaller one first. The search takes thousands of hashes,
    /// so it is cached.
    fn colliding() -> (NetworkKey, NetworkKey) {
        static FOUND: LazyLock<(NetworkKey, NetworkKey)> = LazyLock::new(find_colliding);
        FOUND.clone()
    }

    fn find_colliding() -> (NetworkKey, NetworkKey) {
        let mut first = BTreeMap::new();
        for key in (0..).map(key) {
            let number = choices(&key).next().unwrap();
            if let Some(other) = first.insert(number, key.clone()) {
                return if other < key { (other, key) } else { (key, other) };
            }
        }
        unreachable!("24 bits are used up some time")
    }

    #[test]
    fn a_network_number_depends_only_on_the_key() {
        let mut networks = Networks::default();
        assert_eq!(networks.add(US, &key(1)), Ok(true));
        assert_eq!(networks.number(&key(1)), choices(&key(1)).next());
        assert_eq!(networks.number(&key(2)), None);
        let blue = NetworkKey::named("blue").unwrap();
        assert_eq!(
            choices(&blue).next().map(Network::to_bytes),
            Some([0x85, 0x2d, 0x9c]),
            "another number on the wire cuts hosts of two versions off each other"
        );
    }

    #[test]
    fn the_default_network_is_number_0_whoever_uses_it() {
        let mut networks = Networks::default();
        assert_eq!(networks.number(&NetworkKey::Default), Some(Network::DEFAULT));
        assert_eq!(networks.add(US, &NetworkKey::Default), Ok(false));
        assert_eq!(networks.of(US).count(), 0);
    }

    #[test]
    fn the_larger_of_two_colliding_keys_is_renumbered_while_the_collision_lasts() {
        let (smaller, larger) = colliding();
        let number = choices(&smaller).next();
        let mut networks = Networks::default();
        networks.add(US, &larger).unwrap();
        assert_eq!(networks.number(&larger), number);
        assert_eq!(networks.add(THEM, &smaller), Ok(true));
        assert_eq!(networks.number(&smaller), number);
        assert_eq!(networks.number(&larger), choices(&larger).nth(1));
        assert!(networks.remove_peer(THEM));
        assert_eq!(networks.number(&larger), number);
    }

    #[test]
    fn a_network_is_known_as_long_as_anybody_uses_it() {
        let mut networks = Networks::default();
        assert_eq!(networks.add(US, &key(1)), Ok(true));
        assert_eq!(networks.add(THEM, &key(1)), Ok(false));
        assert_eq!(networks.users(&key(1)).collect::<Vec<_>>(), [US, THEM]);
        assert!(!networks.remove(US, &key(1)));
        assert!(networks.number(&key(1)).is_some());
        assert!(networks.remove(THEM, &key(1)));
        assert_eq!(networks, Networks::default());
        assert!(!networks.remove(THEM, &key(1)));
    }

    #[test]
    fn the_number_of_networks_of_one_peer_is_bounded() {
        let mut networks = Networks::default();
        for number in 0..MAX_NETWORKS_OF_PEER {
            networks.add(THEM, &key(number)).unwrap();
        }
        let more = key(MAX_NETWORKS_OF_PEER);
        let refused = networks.add(THEM, &more);
        assert_eq!(refused, Err(TooManyNetworks(MAX_NETWORKS_OF_PEER)));
        assert_eq!(networks.add(THEM, &key(0)), Ok(false));
        assert_eq!(networks.add(US, &more), Ok(true));
    }

    proptest! {
        #[test]
        fn peers_that_know_the_same_keys_compute_the_same_numbers(
            uses in prop::collection::vec((0_u8..4, 0_usize..40), 0..60),
            order in any::<prop::sample::Index>(),
        ) {
            let (colliding, moved) = colliding();
            let mut ours = Networks::default();
            let mut theirs = Networks::default();
            for key in [&colliding, &moved] {
                ours.add(US, key).unwrap();
            }
            for (by, number) in &uses {
                ours.add(peer(*by), &key(*number)).unwrap();
            }
            // The other peer learns the same keys in another order, and also one that is removed again.
            theirs.add(peer(9), &key(99)).unwrap();
            let (later, sooner) = uses.split_at(order.index(uses.len().max(1)).min(uses.len()));
            for (by, number) in sooner.iter().chain(later) {
                theirs.add(peer(*by), &key(*number)).unwrap();
            }
            for key in [&moved, &colliding] {
                theirs.add(US, key).unwrap();
            }
            theirs.remove_peer(peer(9));
            prop_assert_eq!(&ours, &theirs);
            let distinct: BTreeSet<_> = ours.numbers.values().collect();
            prop_assert_eq!(distinct.len(), ours.users.len());
        }
    }
}
