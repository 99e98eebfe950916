//! The values that peers agree on by consensus: the founders of the first ring, and the takeovers of dead peers.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use weft_wire::PeerName;

use crate::addr::{Addr, Span};
use crate::digest::Digest;
use crate::ring::MAX_EPOCHS;

/// The maximum number of peers that one decision takes over. It bounds the size of a decision's messages.
pub(crate) const MAX_PEERS_PER_TAKEOVER: usize = 256;
/// The maximum number of ranges that one decision takes over, so that it adds at most a quarter of [`MAX_EPOCHS`]. The
/// next decision takes the rest.
pub(crate) const MAX_RANGES_PER_TAKEOVER: usize = MAX_EPOCHS / 4;

/// The id and the founders of the first ring, as chosen by consensus.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Decree {
    /// The random part of the ring's id.
    pub bits: Digest,
    /// The peers that get a part of the pool.
    pub founders: BTreeSet<PeerName>,
}

/// A decision of the electors. It names everything that it changes, so it has the same effect in every ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Decision {
    /// The peers that are taken over; they stop being electors.
    pub taken: BTreeSet<PeerName>,
    /// The peer that receives the ranges that are taken over.
    pub new_owner: PeerName,
    /// The electors after this decision.
    pub electors: BTreeSet<PeerName>,
    /// The first and the last address of each range that is taken over, in order.
    pub spans: Vec<(Addr, Addr)>,
}

impl Decision {
    pub(crate) fn ranges(&self) -> Vec<Span> {
        self.spans.iter().map(|(first, last)| Span::between(*first, *last)).collect()
    }

    /// Returns whether the decision takes over `peer`, or any part of the ranges in `owned`.
    pub(crate) fn concerns(&self, peer: PeerName, owned: &[Span]) -> bool {
        if self.taken.contains(&peer) {
            return true;
        }
        self.ranges().iter().any(|range| owned.iter().any(|span| span.overlaps(*range)))
    }
}
