//! The effect of a Kubernetes API server's list of nodes on leases.
//!
//! In a cluster, a Node object that exists is the lease: no node takes over the peer of a listed node, so that peer
//! needs no acknowledgement from one. See `docs/internals/ipam-protocol.md`.

use std::collections::BTreeSet;

use weft_wire::PeerName;

/// The consequences of the list of nodes for this peer. The default is that of a host outside any cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeListing {
    /// The peers that will not take this peer over. Any elector among them is treated as having acknowledged all our
    /// ranges.
    pub guarantors: BTreeSet<PeerName>,
    /// True if this peer's node was deleted, so that its ranges may have been taken over. The peer then uses none of
    /// them.
    pub is_fenced: bool,
    /// True if a silent peer may belong to a listed node. This peer then votes for no takeover.
    pub defers_takeovers: bool,
}
