//! Which neighbours forward a change to a peer that has no link to its author.
//!
//! In a sparse mesh some twenty neighbours hear of the change at about the same time. Only three forward it, and each
//! works out by itself which three: first those that hear of it first, then in the order of a hash that differs for
//! each pair of peers, so that the load is shared. With two forwarders there are meshes in which three peers each rely
//! on the other two, and none gets the change.
//!
//! A connection that carries no frames does not count. Usually it is new, but it may be dead, and the first peer to
//! notice would then send to a peer that receives nothing and does not know it.
//!
//! Invariant: where all agree on who is connected with whom, three forward, or all if there are fewer.

use weft_wire::PeerName;

use super::View;
use crate::run::forwarder_rank;

/// How many neighbours forward a change to a peer.
const FORWARDERS: usize = 3;

impl View {
    /// Whether `a` and `b` hear each other: both publish a connection over which frames flow.
    pub(crate) fn are_linked(&self, a: PeerName, b: PeerName) -> bool {
        [self.link(a, b), self.link(b, a)] == [Some(true); 2]
    }

    /// The peers that are [linked](View::are_linked) with `peer`, in order.
    pub(crate) fn linked_peers_of(&self, peer: PeerName) -> Vec<PeerName> {
        let says = self.peers.get(&peer);
        let links = says.into_iter().flat_map(|peer| peer.links.keys().copied());
        let hearers = links.filter(|other| self.are_linked(*other, peer));
        hearers.collect()
    }

    /// Whether other peers forward the changes of `of` to `to`, so that we need not. `near` are the
    /// [`View::linked_peers_of`] `of`.
    pub(crate) fn is_forwarded_by_others(&self, of: PeerName, near: &[PeerName], to: PeerName) -> bool {
        let Some(peer) = self.peers.get(&to).filter(|peer| peer.counts()) else {
            return false;
        };
        if of == self.us {
            return false;
        }
        let (ours, we_are_near) = (forwarder_rank(of, to, self.us), self.neighbours.contains(&of));
        let is_before = |other| {
            let ranks_before = forwarder_rank(of, to, other) < ours;
            let is_near = || near.binary_search(&other).is_ok();
            if we_are_near { ranks_before && is_near() } else { ranks_before || is_near() }
        };
        let others = peer.links.keys().copied().filter(|other| *other != self.us);
        let mut before = others.filter(|other| is_before(*other) && self.are_linked(*other, to));
        before.nth(FORWARDERS - 1).is_some()
    }
}
