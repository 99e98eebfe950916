//! Published links, indexed by both ends.
//!
//! Both directions are needed: a peer's links to others, and their links to it. Searching all peers for the
//! second would cost O(peers) per entry.
//!
//! Invariant: a peer is in `by_remote` if and only if its link is in `by_publisher`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::RangeInclusive;

use weft_wire::PeerName;

use crate::Link;

/// The links that each peer has published.
#[derive(Debug, Clone, Default)]
pub struct Links {
    /// Keyed by publisher and remote peer: a single map, since per-peer maps would be half empty.
    by_publisher: BTreeMap<(PeerName, PeerName), Link>,
    /// The reverse index of the links: pairs of remote peer and publisher.
    by_remote: BTreeSet<(PeerName, PeerName)>,
}

impl Links {
    /// Records that `peer` published a link to `to`.
    pub fn set(&mut self, peer: PeerName, to: PeerName, link: Link) {
        self.by_publisher.insert((peer, to), link);
        self.by_remote.insert((to, peer));
    }

    /// Records that `peer` withdrew its link to `to`.
    pub fn unset(&mut self, peer: PeerName, to: PeerName) {
        self.by_publisher.remove(&(peer, to));
        self.by_remote.remove(&(to, peer));
    }

    /// Removes all links published by `peer`.
    pub fn forget(&mut self, peer: PeerName) {
        let remotes: Vec<_> = self.of(peer).map(|(to, _)| to).collect();
        for to in remotes {
            self.unset(peer, to);
        }
    }

    /// Returns the links published by `peer`, each with the peer at its other end.
    pub fn of(&self, peer: PeerName) -> impl Iterator<Item = (PeerName, &Link)> {
        self.by_publisher.range(pairs(peer)).map(|((_, to), link)| (*to, link))
    }

    /// Returns the links to `peer` published by others.
    pub fn with(&self, peer: PeerName) -> impl Iterator<Item = &Link> {
        self.by_remote
            .range(pairs(peer))
            .filter_map(|(remote, publisher)| self.by_publisher.get(&(*publisher, *remote)))
    }

    /// Returns the addresses at which others have dialled `peer` or know that it listens, sorted and
    /// deduplicated. Relayed links are skipped, since they cannot be dialled.
    pub fn dialled(&self, peer: PeerName) -> Vec<SocketAddr> {
        let dialled = self.with(peer).filter(|link| !link.relayed);
        distinct(dialled.map(|link| link.address))
    }

    /// Returns the source addresses that others see on the datagrams of `peer`, sorted and deduplicated.
    pub fn datagrams(&self, peer: PeerName) -> Vec<SocketAddr> {
        distinct(self.with(peer).filter_map(|link| if link.relayed { Some(link.address) } else { link.datagrams }))
    }
}

/// Returns the range of all pairs that begin with this peer.
fn pairs(peer: PeerName) -> RangeInclusive<(PeerName, PeerName)> {
    (peer, PeerName::from_bytes([0; 6]))..=(peer, PeerName::from_bytes([0xff; 6]))
}

fn distinct(addresses: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut all: Vec<_> = addresses.collect();
    all.sort_unstable();
    all.dedup();
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(n: u8) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, n])
    }

    fn link(n: u8) -> Link {
        let address = ([10, 0, 0, n], 6783).into();
        Link { established: true, outbound: true, address, datagrams: None, relayed: false, cost: 0 }
    }

    fn addresses_of(links: &Links, n: u8) -> Vec<SocketAddr> {
        links.with(peer(n)).map(|link| link.address).collect()
    }

    #[test]
    fn links_are_found_by_either_end_until_they_are_withdrawn() {
        let mut links = Links::default();
        links.set(peer(1), peer(3), link(3));
        links.set(peer(2), peer(3), link(4));
        links.set(peer(1), peer(2), link(2));
        assert_eq!(addresses_of(&links, 3), [link(3).address, link(4).address]);
        assert_eq!(links.of(peer(1)).count(), 2);
        links.unset(peer(2), peer(3));
        assert_eq!(addresses_of(&links, 3), [link(3).address]);
        links.forget(peer(1));
        assert_eq!((addresses_of(&links, 3), links.of(peer(1)).count()), (vec![], 0));
        assert!(links.by_publisher.is_empty() && links.by_remote.is_empty());
    }
}
