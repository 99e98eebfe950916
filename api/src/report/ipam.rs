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
    /// Where addresses come from unless another subnet is asked for.
    pub default_subnet: Cidr,
    /// Each peer's share, this peer first; empty before the ring exists.
    pub owners: Vec<Owner>,
    /// How many addresses are held on this host.
    pub active: u64,
    /// Who holds which address on this host.
    pub holders: Vec<Holder>,
    /// Requests that are still waiting.
    pub pending: Vec<Pending>,
    /// Local containers whose address belongs to another container.
    pub conflicts: Vec<Conflict>,
    /// The peers that decide whether a peer is dead, and who gets its addresses.
    #[serde(default)]
    pub electors: Vec<Elector>,
    /// Too few electors have recently acknowledged what this peer owns, so it makes no new allocations.
    #[serde(default)]
    pub fenced: bool,
    /// Peers out of reach that will be taken over; empty unless this peer is an elector.
    #[serde(default)]
    pub reclaims: Vec<Reclaim>,
}

/// A peer that votes on takeovers of dead peers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Elector {
    /// The peer's name.
    pub peer: PeerName,
    /// Its nickname.
    pub nickname: String,
    /// Whether it is reachable.
    pub reachable: bool,
    /// Seconds since we sent the last request that it acknowledged; none if it never did, or is this peer.
    pub acked_s: Option<u64>,
    /// It refuses, because a pending decision may affect what we own.
    pub refuses: bool,
}

/// An unreachable peer whose addresses will be taken over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reclaim {
    /// The peer's name.
    pub peer: PeerName,
    /// Its nickname.
    pub nickname: String,
    /// Seconds since we last heard of it.
    pub silent_s: u64,
    /// Seconds until we may vote to take it over.
    pub left_s: u64,
    /// Whether enough electors are within reach to decide it.
    pub quorum: bool,
}

/// A peer's part of the ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The peer's name.
    pub peer: PeerName,
    /// Its nickname.
    pub nickname: String,
    /// How many addresses it owns, allocated or not.
    pub addresses: u64,
    /// The same in thousandths of the pool.
    pub permille: u16,
    /// Whether it can be asked for addresses.
    pub reachable: bool,
}

/// An address in use on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// Who holds it.
    pub container: ContainerId,
    /// The address and the prefix length of its subnet.
    pub cidr: Cidr,
}

/// A pending request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    /// The container that it is for.
    pub container: ContainerId,
    /// What it asks for, in words.
    pub wants: String,
    /// Why it is not answered, in words: `waiting for …`.
    pub waits_for: String,
}

/// A container that lost its address to another when two rings were reconciled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflict {
    /// The container that is disconnected from the network.
    pub container: ContainerId,
    /// Its address.
    pub cidr: Cidr,
    /// The peer whose container keeps it.
    pub holder: PeerName,
    /// That peer's nickname.
    pub nickname: String,
}
