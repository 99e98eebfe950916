//! A ring as plain lists, for messages and the saved state.

use serde::{Deserialize, Serialize};
use weft_wire::PeerName;

use super::{Claim, Entry, Ring, RingId};
use crate::addr::Addr;

/// A ring as plain lists, in the form in which it is sent and saved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedRing {
    /// The id of the ring.
    pub id: RingId,
    /// The peers that got a part of the pool when the ring was created, in order.
    pub founders: Vec<PeerName>,
    /// The number of decisions that the electors have made.
    pub decisions: u32,
    /// The electors that the last decision named, in order.
    pub electors: Vec<PeerName>,
    /// The electors removed since the last decision, each with the peer that replaces it if no elector is left.
    pub removed: Vec<(PeerName, PeerName)>,
    /// The epochs in order: first and last address of the range, and the decision that took it over.
    pub epochs: Vec<(Addr, Addr, u32)>,
    /// The tokens in order, with their entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub entries: Vec<(Addr, Entry)>,
    /// The claims, in order of address and claimant.
    pub claims: Vec<(Addr, PeerName, Claim)>,
}

impl SavedRing {
    pub(crate) fn from_ring(ring: &Ring) -> Self {
        let electorate = ring.electorate();
        let epochs = ring.epochs().iter().filter_map(|(span, decision)| {
            let (first, last) = span.ends()?;
            Some((first, last, decision))
        });
        Self {
            id: ring.id(),
            founders: ring.founders().to_vec(),
            decisions: electorate.decisions(),
            electors: electorate.named().iter().copied().collect(),
            removed: electorate.removed().clone().into_iter().collect(),
            epochs: epochs.collect(),
            entries: ring.entries().iter().map(|(token, entry)| (*token, *entry)).collect(),
            claims: ring.claims().iter().map(|((addr, claimant), claim)| (*addr, *claimant, *claim)).collect(),
        }
    }
}
