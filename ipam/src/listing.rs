//! What a Kubernetes API server's list of nodes means for leases.
//!
//! In a cluster, a Node object that exists is the lease: no node takes over the peer of a listed node, so that peer needs
//! no acknowledgement from one. See `docs/internals/ipam-protocol.md`.

use std::collections::BTreeSet;

use weft_wire::PeerName;

/// The consequences of the list of nodes for this peer. The default is that of a host outside any cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Listing {
    /// The peers that will not take this one over. As electors they count as having acknowledged all that it owns.
    pub guarantors: BTreeSet<PeerName>,
    /// Whether this peer's node was deleted, so that its ranges may have been taken over. It then uses none of them.
    pub is_fenced: bool,
    /// Whether a silent peer may be that of a listed node. This peer then votes for no takeover.
    pub defers_takeovers: bool,
}
