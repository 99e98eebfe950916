//! Published links, indexed by both ends.
//!
//! Both directions are needed: a peer's links to others, and their links to it. Searching all peers for the
//! second would cost O(peers) per entry.
//!
//! Invariant: a peer is in `seen` if and only if its link is in `said`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::RangeInclusive;

use weft_wire::PeerName;

use crate::Link;

/// The links that each peer has published.
#[derive(Debug, Clone, Default)]
pub struct Links {
    /// Keyed by publisher and remote peer: a single map, since per-peer maps would be half empty.
    said: BTreeMap<(PeerName, PeerName), Link>,
    /// The same the other way round.
    seen: BTreeSet<(PeerName, PeerName)>,
}

impl Links {
    /// `peer` published a link to `to`.
    pub fn set(&mut self, peer: PeerName, to: PeerName, link: Link) {
        self.said.insert((peer, to), link);
        self.seen.insert((to, peer));
    }

    /// `peer` withdrew its link to `to`.
    pub fn unset(&mut self, peer: PeerName, to: PeerName) {
        self.said.remove(&(peer, to));
        self.seen.remove(&(to, peer));
    }

    /// Removes all links published by `peer`.
    pub fn forget(&mut self, peer: PeerName) {
        let all: Vec<_> = self.of(peer).map(|(to, _)| to).collect();
        for to in all {
            self.unset(peer, to);
        }
    }

    /// The links published by `peer`.
    pub fn of(&self, peer: PeerName) -> impl Iterator<Item = (PeerName, &Link)> {
        let said = self.said.range(pairs(peer));
        said.map(|((_, to), link)| (*to, link))
    }

    /// The links to `peer` published by others.
    pub fn with(&self, peer: PeerName) -> impl Iterator<Item = &Link> {
        let by = self.seen.range(pairs(peer));
        by.filter_map(|(peer, by)| self.said.get(&(*by, *peer)))
    }

    /// The addresses at which others have dialled `peer` or know that it listens, sorted and
    /// deduplicated. Relayed links are skipped, since they cannot be dialled.
    pub fn dialled(&self, peer: PeerName) -> Vec<SocketAddr> {
        let dialled = self.with(peer).filter(|link| !link.relayed);
        distinct(dialled.map(|link| link.address))
    }

    /// Where others see the datagrams of `peer` come from, each once and in order.
    pub fn datagrams(&self, peer: PeerName) -> Vec<SocketAddr> {
        distinct(self.with(peer).filter_map(|link| match link.relayed {
            true => Some(link.address),
            false => link.datagrams,
        }))
    }
}

/// All pairs that begin with this peer.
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

    #[test]
    fn links_are_found_by_either_end_until_they_are_gone() {
        let peer = |n| PeerName::from_bytes([2, 0, 0, 0, 0, n]);
        let link = |n| Link {
            established: true,
            outbound: true,
            address: ([10, 0, 0, n], 6783).into(),
            datagrams: None,
            relayed: false,
            cost: None,
        };
        let mut links = Links::default();
        links.set(peer(1), peer(3), link(3));
        links.set(peer(2), peer(3), link(4));
        links.set(peer(1), peer(2), link(2));
        let at = |links: &Links, n| links.with(peer(n)).map(|l| l.address).collect::<Vec<_>>();
        assert_eq!(at(&links, 3), [link(3).address, link(4).address]);
        assert_eq!(links.of(peer(1)).count(), 2);
        links.unset(peer(2), peer(3));
        assert_eq!(at(&links, 3), [link(3).address]);
        links.forget(peer(1));
        assert_eq!((at(&links, 3), links.of(peer(1)).count()), (vec![], 0));
        assert!(links.said.is_empty() && links.seen.is_empty());
    }
}
