//! The events that the mesh reports to the rest of the peer.

use std::net::IpAddr;

use thiserror::Error;
use weft_gossip::{Entry, PublishError};
use weft_wire::{Malformed, PeerName};

use weft_router::frames::macs::local::Key;

/// An event from [`super::Mesh::poll_event`]. Events must be handled in order.
#[derive(Debug)]
pub(crate) enum Event {
    /// A router event about connections, keys, the data plane or a peer.
    Router(weft_router::Event),
    /// An allocator event: something to persist, send or answer, or news of a pool or an address.
    Ipam(Box<weft_ipam::Event>),
    /// A MAC has moved in the MAC table or become registered, so the bridge must be updated.
    MacMoved(Key),
    /// An address has passed to this MAC of another host, whose own announcement of it may have been dropped.
    AddressMoved(Key, IpAddr),
    /// A request to look up the bridge ports of these MACs, and to pass each to [`super::Mesh::handle_port`].
    FindPorts(Vec<Key>),
    /// A peer publishes an entry that the mesh does not handle itself, such as a network, a password or an object.
    Published(PeerName, Entry),
    /// A peer withdrew this entry.
    Withdrawn(PeerName, Entry),
    /// Gossip has reported all that this new neighbour knew. Its connection carries no frames until the host enforces
    /// that and calls [`super::Mesh::handle_enforced`].
    CaughtUp(PeerName),
    /// The peer is gone or is about to republish everything: forget what it published.
    Forget(PeerName),
    /// The routes to peers have changed, or a peer has published new information about itself.
    PeersChanged,
    /// The frames to a peer take another path or route. The text says which, and why.
    PathChanged(PeerName, String),
    /// An error that the operator should know of.
    Error(MeshError),
}

/// An error in the mesh that is reported to the operator.
#[derive(Debug, Error)]
pub(crate) enum MeshError {
    /// A peer's allocator sent a message that ours cannot parse.
    #[error("malformed address message of {0}")]
    Message(PeerName, #[source] Malformed),
    /// A container's name that another peer published is not answered here.
    #[error("a published name is ignored")]
    Name(#[from] weft_dns::SetError),
    /// An entry of this peer could not be published.
    #[error("not published")]
    Publish(#[from] PublishError),
    /// The MAC table is full.
    #[error("the MAC table is full")]
    MacTableFull,
}

impl From<MeshError> for Event {
    fn from(error: MeshError) -> Self {
        Self::Error(error)
    }
}
