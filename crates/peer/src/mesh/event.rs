//! What the mesh reports to the rest of the peer.

use std::net::IpAddr;

use thiserror::Error;
use weft_gossip::{Entry, PublishError};
use weft_wire::{Malformed, PeerName};

use weft_router::frames::macs::local::Key;

use crate::warning::Warning;

/// News from [`super::Mesh::poll_event`], to be handled in order.
#[derive(Debug)]
pub(crate) enum Event {
    /// A router event about connections, keys, the data plane or a peer.
    Router(weft_router::Event),
    /// An allocator event: something to persist, send or answer, or news of a pool or an address.
    Ipam(Box<weft_ipam::Event>),
    /// This MAC moved in the MAC table or became registered: update the bridge.
    Place(Key),
    /// An address has passed to this MAC of another host, whose own announcement of it was dropped.
    Moved(Key, IpAddr),
    /// Look up the bridge ports of these MACs, for [`super::Mesh::handle_port`].
    FindPorts(Vec<Key>),
    /// A peer publishes this: a network, a password, a policy, or a container's labels.
    Published(PeerName, Entry),
    /// A peer withdrew this entry.
    Withdrawn(PeerName, Entry),
    /// All that this new neighbour knew has been reported. Its connection carries no frames until the host enforces
    /// that, and calls [`super::Mesh::handle_enforced`].
    CaughtUp(PeerName),
    /// The peer is gone or is about to republish everything: forget what it published.
    Forget(PeerName),
    /// Other peers are in reach, or one says something new of itself.
    PeersChanged,
    /// Something went wrong.
    Trouble(Trouble),
}

/// A problem to report to the operator.
#[derive(Debug, Error)]
pub(crate) enum Trouble {
    /// A peer's allocator sent a message that ours cannot parse.
    #[error("malformed address message of {0}")]
    Message(PeerName, #[source] Malformed),
    /// A container's name that another peer published is not answered here.
    #[error("a published name is ignored")]
    Name(#[from] weft_dns::SetError),
    /// An entry of this peer could not be published.
    #[error("not published")]
    Publish(#[from] PublishError),
    /// There are more MACs than the table has room for.
    #[error("{}", Warning::MacTableFull)]
    MacTableFull,
}

impl From<Trouble> for Event {
    fn from(trouble: Trouble) -> Self {
        Self::Trouble(trouble)
    }
}
