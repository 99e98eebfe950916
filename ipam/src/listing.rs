//! The effect of a list of hosts on leases and shares. The list is a roster, or the nodes of a Kubernetes cluster.
//!
//! Being listed is the lease: no listed host takes another over by a timer, so none needs an acknowledgement from
//! another. See `docs/internals/ipam-protocol.md`.

use std::collections::BTreeSet;

use weft_wire::PeerName;

/// The consequences of the list for this peer. The default is that of a network without a list.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Listing {
    /// The peers that will not take this peer over. Any elector among them is treated as having acknowledged all our
    /// ranges.
    pub guarantors: BTreeSet<PeerName>,
    /// True if this peer's node was deleted, so that its ranges may have been taken over. The peer then uses none of
    /// them.
    pub is_fenced: bool,
    /// True if a silent peer may belong to a listed node. This peer then votes for no takeover.
    pub defers_takeovers: bool,
    /// The peers that may have this one among their guarantors. Only an operator takes their ranges.
    pub protected: BTreeSet<PeerName>,
    /// True if space is granted in proportion to its use, since no timer brings it back.
    pub grants_small_shares: bool,
    /// True if this peer asks for space before a container needs it.
    pub keeps_reserve: bool,
}
