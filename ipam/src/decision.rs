//! What the peers agree on: the founders of the first ring, and who takes over the ranges of dead peers.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use weft_wire::PeerName;

use crate::addr::{Addr, Span};
use crate::digest::Digest;
use crate::ring::MAX_EPOCHS;

/// The most peers one decision takes over.
pub(crate) const MAX_TAKEN: usize = 256;
/// The most ranges that one decision takes over; the next one takes the rest.
pub(crate) const MAX_SPANS: usize = MAX_EPOCHS / 4;

/// What the first ring is made of, as the peers agree on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Decree {
    /// The random part of the ring's id.
    pub bits: Digest,
    /// Who gets a part of the pool.
    pub founders: BTreeSet<PeerName>,
}

/// A decision of the electors. It names everything that it changes, so it has the same effect in every ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Decision {
    /// The peers that are taken over; they stop being electors.
    pub taken: BTreeSet<PeerName>,
    /// Who gets their ranges.
    pub new_owner: PeerName,
    /// The electors from then on.
    pub electors: BTreeSet<PeerName>,
    /// First and last address of each range that is taken over, in order.
    pub spans: Vec<(Addr, Addr)>,
}

impl Decision {
    pub(crate) fn ranges(&self) -> Vec<Span> {
        self.spans.iter().map(|(first, last)| Span::between(*first, *last)).collect()
    }

    /// Whether it takes over a peer, or part of what that peer owns.
    pub(crate) fn concerns(&self, peer: PeerName, owned: &[Span]) -> bool {
        let ranges = self.ranges();
        let meets = |span: &Span| ranges.iter().any(|r| r.overlaps(*span));
        self.taken.contains(&peer) || owned.iter().any(meets)
    }
}
