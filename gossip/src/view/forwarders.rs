//! Decides which neighbours forward a change to a peer that has no link to its author.
//!
//! In a sparse mesh some twenty neighbours receive the change at about the same time. Only three forward it, and each
//! works out by itself which three: first those with a link to the author, then in the order of a hash that differs for
//! each pair of peers, so that the load is shared. With two forwarders there are meshes in which three peers each rely
//! on the other two, and none gets the change.
//!
//! A connection that carries no frames is ignored. Usually it is new, but it may be dead, and the first peer to
//! notice would then send to a peer that receives nothing and does not know it.
//!
//! Invariant: where all agree on who is connected with whom, three forward, or all if there are fewer.

use weft_wire::PeerName;

use super::View;
use crate::run::forwarder_rank;

/// The number of neighbours that forward a change to a peer.
const FORWARDERS: usize = 3;

impl View {
    /// Returns whether `a` and `b` both publish an established link to each other.
    pub(crate) fn are_linked(&self, a: PeerName, b: PeerName) -> bool {
        self.link(a, b) == Some(true) && self.link(b, a) == Some(true)
    }

    /// Returns the peers that are [linked](View::are_linked) with `peer`, in order.
    pub(crate) fn linked_peers_of(&self, peer: PeerName) -> Vec<PeerName> {
        let Some(state) = self.peers.get(&peer) else {
            return Vec::new();
        };
        state.links.keys().copied().filter(|other| self.are_linked(*other, peer)).collect()
    }

    /// Returns whether enough other peers forward the changes of `author` to `to`, so that we need not.
    /// `linked_to_author` is the result of [`View::linked_peers_of`] for `author`.
    pub(crate) fn is_forwarded_by_others(&self, author: PeerName, linked_to_author: &[PeerName], to: PeerName) -> bool {
        let Some(recipient) = self.peers.get(&to).filter(|peer| peer.has_current_links()) else {
            return false;
        };
        if author == self.us {
            return false;
        }

        let our_rank = forwarder_rank(author, to, self.us);
        let we_are_linked = self.neighbours.contains(&author);
        let mut forwarders = 0;
        for &other in recipient.links.keys().filter(|other| **other != self.us) {
            let ranks_before = forwarder_rank(author, to, other) < our_rank;
            let precedes_us = if we_are_linked {
                ranks_before && linked_to_author.binary_search(&other).is_ok()
            } else {
                ranks_before || linked_to_author.binary_search(&other).is_ok()
            };
            if precedes_us && self.are_linked(other, to) {
                forwarders += 1;
                if forwarders == FORWARDERS {
                    return true;
                }
            }
        }
        false
    }
}
