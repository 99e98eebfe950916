//! The part of the report that describes one address pool.

use serde::{Deserialize, Serialize};
use weft_wire::PeerName;

use crate::{Cidr, ContainerId};

/// The state of one address pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ipam {
    /// The state of the ring, as `weft status` shows it.
    pub status: String,
    /// All addresses of the pool.
    pub range: Cidr,
    /// The subnet that addresses are allocated from unless a request names another.
    pub default_subnet: Cidr,
    /// Each peer's share, this peer first; empty before the ring exists.
    pub owners: Vec<Owner>,
    /// The number of addresses that are held on this host.
    pub active: u64,
    /// The addresses that are held on this host, each with its container.
    pub holders: Vec<Holder>,
    /// Requests that are still waiting.
    pub pending: Vec<Pending>,
    /// Local containers whose address belongs to another container.
    pub conflicts: Vec<Conflict>,
    /// The peers that decide whether a peer is dead, and who gets its addresses.
    #[serde(default)]
    pub electors: Vec<Elector>,
    /// True if this peer makes no new allocations, because too few electors have recently acknowledged what it owns.
    #[serde(default)]
    pub fenced: bool,
    /// The unreachable peers whose addresses will be taken over; empty unless this peer is an elector.
    #[serde(default)]
    pub reclaims: Vec<Reclaim>,
}

/// A peer that votes on takeovers of dead peers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Elector {
    /// The peer's name.
    pub peer: PeerName,
    /// The elector's nickname.
    pub nickname: String,
    /// True if the elector is reachable.
    pub reachable: bool,
    /// The seconds since this peer sent the last request that the elector acknowledged; `None` if the elector has
    /// acknowledged none, or is this peer.
    pub acked_s: Option<u64>,
    /// True if the elector refuses to renew this peer's lease, because a pending decision may affect what this peer
    /// owns.
    pub refuses: bool,
}

/// An unreachable peer whose addresses will be taken over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reclaim {
    /// The peer's name.
    pub peer: PeerName,
    /// The unreachable peer's nickname.
    pub nickname: String,
    /// The seconds since the last sign of life from the unreachable peer.
    pub silent_s: u64,
    /// The seconds until this peer may vote for the takeover.
    pub left_s: u64,
    /// True if enough electors are reachable to decide on the takeover.
    pub quorum: bool,
}

/// A peer's part of the ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The peer's name.
    pub peer: PeerName,
    /// The peer's nickname.
    pub nickname: String,
    /// The number of addresses that the peer owns, allocated or not.
    pub addresses: u64,
    /// The peer's share of the pool, in thousandths.
    pub permille: u16,
    /// True if the peer is reachable, and so can be asked for addresses.
    pub reachable: bool,
}

/// An address in use on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// The container that holds the address.
    pub container: ContainerId,
    /// The address and the prefix length of its subnet.
    pub cidr: Cidr,
}

/// A request for an address that is still waiting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    /// The container that the address is for.
    pub container: ContainerId,
    /// A description of the requested address, for people.
    pub wants: String,
    /// The reason why the request is not answered yet, for people: `waiting for …`.
    pub waits_for: String,
}

/// A container that lost its address to another when two rings were reconciled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflict {
    /// The container that is disconnected from the network.
    pub container: ContainerId,
    /// The address that both containers had.
    pub cidr: Cidr,
    /// The peer whose container keeps the address.
    pub holder: PeerName,
    /// The nickname of the peer whose container keeps the address.
    pub nickname: String,
}
