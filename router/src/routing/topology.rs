//! The connections that all peers have published, from which routes are computed.
//!
//! Each peer gossips which peers it is connected to and whether each connection is established. Two
//! peers may disagree about their connection, because one has not noticed a change yet or because
//! packets pass in one direction only. Routes use a connection only when both ends report it as
//! established ([`Topology::linked_both_ways`]).
//!
//! Invariant: our own links come from [`Topology::set_own`] alone; an echo of them from the mesh,
//! perhaps from an earlier run of ours, changes nothing.
//!
//! Next: [`crate::routing::routes`].

use std::collections::{BTreeMap, BTreeSet};

use weft_wire::PeerName;

/// The maximum number of other peers that are kept; further peers are ignored and counted.
///
/// About ten times the largest practical full mesh. It bounds the work that a misbehaving member
/// can cause for all others: routes for this many peers take under a second.
pub const MAX_PEERS: usize = 2048;

/// A connection's state as published by one end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct LinkState {
    /// True if frames may flow over the link.
    pub established: bool,
    /// True if the link's control connection is relayed: the link carries frames, but no control messages of other
    /// peers.
    pub relayed: bool,
    /// The link's cost above that of a perfect link, in milliseconds.
    pub cost: u16,
}

#[cfg(test)]
impl LinkState {
    /// Returns the state of a connection that is not relayed.
    pub(crate) const fn direct(established: bool) -> Self {
        Self { established, relayed: false, cost: 0 }
    }
}

/// The connections that each peer has published.
#[derive(Debug, Clone)]
pub struct Topology {
    us: PeerName,
    own: BTreeMap<PeerName, LinkState>,
    others: BTreeMap<PeerName, BTreeMap<PeerName, LinkState>>,
    left_out: u64,
}

impl Topology {
    /// Creates a topology that contains only us.
    pub fn new(us: PeerName) -> Self {
        Self { us, own: BTreeMap::new(), others: BTreeMap::new(), left_out: 0 }
    }

    /// Returns the name of the local peer.
    pub fn us(&self) -> PeerName {
        self.us
    }

    /// Replaces our own connections; returns whether that changed anything.
    pub fn set_own(&mut self, links: BTreeMap<PeerName, LinkState>) -> bool {
        let changed = self.own != links;
        self.own = links;
        changed
    }

    /// Replaces the connections of `peer`; returns whether that changed anything.
    ///
    /// The update is ignored if it uses our own name, comes from a peer beyond [`MAX_PEERS`], or
    /// lists more connections than that.
    pub fn set_links(&mut self, peer: PeerName, links: BTreeMap<PeerName, LinkState>) -> bool {
        if peer == self.us {
            return false;
        }
        let full = self.others.len() >= MAX_PEERS && !self.others.contains_key(&peer);
        if full || links.len() > MAX_PEERS {
            self.left_out += 1;
            return false;
        }
        let before = self.others.insert(peer, links);
        before.as_ref() != self.others.get(&peer)
    }

    /// Removes the connections of `peer`; returns whether the peer was known.
    pub fn remove(&mut self, peer: PeerName) -> bool {
        self.others.remove(&peer).is_some()
    }

    /// Returns whether one of our established connections is missing from `links`, or not established there.
    pub(crate) fn lacks_one_of_ours(&self, links: &BTreeMap<PeerName, LinkState>) -> bool {
        self.own
            .iter()
            .filter(|(_, link)| link.established)
            .any(|(to, _)| links.get(to).is_none_or(|link| !link.established))
    }

    /// Returns the number of peers, us included.
    pub fn count(&self) -> usize {
        self.others.len() + 1
    }

    /// Returns the names of all peers that have published their connections, and our own.
    pub fn peers(&self) -> BTreeSet<PeerName> {
        self.others.keys().copied().chain([self.us]).collect()
    }

    /// Returns the connections of `peer`; `None` if it has published nothing.
    pub fn links(&self, peer: PeerName) -> Option<&BTreeMap<PeerName, LinkState>> {
        if peer == self.us { Some(&self.own) } else { self.others.get(&peer) }
    }

    /// Returns whether both `a` and `b` report the connection between them as established.
    pub fn linked_both_ways(&self, a: PeerName, b: PeerName) -> bool {
        a != b && self.says_established(a, b) && self.says_established(b, a)
    }

    /// Returns the number of updates that were ignored because of [`MAX_PEERS`].
    pub fn ignored_updates(&self) -> u64 {
        self.left_out
    }

    fn says_established(&self, from: PeerName, to: PeerName) -> bool {
        self.links(from).and_then(|links| links.get(&to)).is_some_and(|link| link.established)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_peers_are_linked_only_if_both_report_the_link_as_established() {
        let mut topology = Topology::new(peer(1));
        topology.set_own(links(&[(2, true), (3, true), (4, false)]));
        topology.set_links(peer(2), links(&[(1, true)]));
        topology.set_links(peer(3), links(&[(1, false)]));
        topology.set_links(peer(4), links(&[(1, true)]));
        assert!(topology.linked_both_ways(peer(1), peer(2)));
        assert!(topology.linked_both_ways(peer(2), peer(1)));
        assert!(!topology.linked_both_ways(peer(1), peer(3)));
        assert!(!topology.linked_both_ways(peer(1), peer(4)));
        assert!(!topology.linked_both_ways(peer(1), peer(5)));
    }

    #[test]
    fn nobody_is_linked_to_itself() {
        let mut topology = Topology::new(peer(1));
        topology.set_own(links(&[(1, true)]));
        assert!(!topology.linked_both_ways(peer(1), peer(1)));
    }

    #[test]
    fn each_update_returns_whether_it_changed_the_topology() {
        let mut topology = Topology::new(peer(1));
        assert!(topology.set_own(links(&[(2, true)])));
        assert!(!topology.set_own(links(&[(2, true)])));
        assert!(topology.set_links(peer(2), links(&[])));
        assert!(!topology.set_links(peer(2), links(&[])));
        assert!(topology.remove(peer(2)));
        assert!(!topology.remove(peer(2)));
        assert_eq!(topology.peers(), BTreeSet::from([peer(1)]));
    }

    #[test]
    fn gossip_cannot_change_or_remove_our_own_links() {
        let mut topology = Topology::new(peer(1));
        topology.set_own(links(&[(2, true)]));
        assert!(!topology.set_links(peer(1), links(&[(3, true)])));
        assert!(!topology.remove(peer(1)));
        assert_eq!(topology.links(peer(1)), Some(&links(&[(2, true)])));
    }

    #[test]
    fn peers_beyond_the_bound_are_left_out_and_counted() {
        let mut topology = Topology::new(peer(0));
        for n in 0..MAX_PEERS + 3 {
            let name = PeerName::from_bytes([2, 0, 0, 0, (n >> 8) as u8, n as u8]);
            topology.set_links(name, links(&[]));
        }
        assert_eq!(topology.peers().len(), MAX_PEERS + 1);
        assert_eq!(topology.ignored_updates(), 3);
        let known = PeerName::from_bytes([2, 0, 0, 0, 0, 1]);
        assert!(topology.set_links(known, links(&[(9, true)])));
    }

    fn peer(n: u8) -> PeerName {
        PeerName::from_bytes([0, 0, 0, 0, 0, n])
    }

    fn links(to: &[(u8, bool)]) -> BTreeMap<PeerName, LinkState> {
        to.iter().map(|&(n, established)| (peer(n), LinkState::direct(established))).collect()
    }
}
