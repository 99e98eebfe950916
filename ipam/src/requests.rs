//! Requests for addresses, their answers and their errors.
//!
//! Requests that cannot be answered yet wait in a bounded list. Whenever the ring or our free space changes,
//! all of them are tried again in order.

use std::fmt;

use thiserror::Error;
use weft_wire::{PeerName, PrefixFault};

use crate::ContainerId;
use crate::addr::{Addr, Subnet};

/// The maximum number of requests that may wait in one pool. It bounds the work of retrying all of them after each
/// change.
pub const MAX_PENDING: usize = 4_096;

/// The id of a request. The caller chooses a new one for each request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// A request to an allocator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AddressRequest {
    /// A request for any address of a subnet.
    Allocate {
        /// The container that the request is for.
        container: ContainerId,
        /// The requested subnet.
        subnet: Subnet,
    },
    /// A request for one particular address.
    Claim {
        /// The container that the request is for.
        container: ContainerId,
        /// The address that the request named.
        addr: Addr,
        /// The prefix length of the address's subnet.
        prefix: u8,
    },
    /// A request to create the ring if there is none yet.
    Prime,
}

impl fmt::Display for AddressRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Allocate { subnet, .. } => write!(f, "{subnet}"),
            Self::Claim { addr, prefix, .. } => write!(f, "{addr}/{prefix}"),
            Self::Prime => f.write_str("a ring"),
        }
    }
}

/// The reason why a request failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RequestError {
    /// Too many requests are waiting.
    #[error("{MAX_PENDING} requests wait for addresses already: see `weft network ranges`")]
    TooMany,
    /// This host has no pool to allocate from.
    #[error("no range of addresses to give out was set, so name a subnet of one that other peers have")]
    NoPool,
    /// The subnet has no address in common with the pool.
    #[error("range {subnet} out of bounds: {pool}")]
    OutOfPool {
        /// The requested subnet.
        subnet: Subnet,
        /// The pool that the allocator manages.
        pool: Subnet,
    },
    /// The subnet is too small to have addresses for containers.
    #[error("invalid subnet - smaller than minimum size {}: {subnet}", Subnet::MIN_SUBNET)]
    TooSmall {
        /// The requested subnet.
        subnet: Subnet,
    },
    /// Another system gives out the addresses of the subnet.
    #[error(
        "this host gives out no addresses of {subnet} automatically (--ipalloc-shared), because another system does: name the address, or a smaller subnet"
    )]
    Shared {
        /// The requested subnet.
        subnet: Subnet,
    },
    /// The address has no subnet of this prefix length.
    #[error("invalid subnet - {}", PrefixFault { addr: *addr, prefix: *prefix })]
    Prefix {
        /// The address that the request named.
        addr: Addr,
        /// The requested prefix length.
        prefix: u8,
    },
    /// The address is the network, anycast or broadcast address of its subnet.
    #[error("address {addr} is {} of its subnet /{prefix}: choose another", match addr.to_v4() {
        Some(_) => "the network or broadcast address",
        None => "the first one, which stands for the routers (RFC 4291),",
    })]
    NotAHost {
        /// The address that the request named.
        addr: Addr,
        /// The requested prefix length.
        prefix: u8,
    },
    /// A container of this host holds the address.
    #[error("address {addr} is already owned by {by}")]
    Held {
        /// The address that the request named.
        addr: Addr,
        /// The container that holds the address.
        by: ContainerId,
    },
    /// Another peer uses the address.
    #[error("address {addr} is owned by other peer {peer} - it is in use there")]
    InUse {
        /// The address that the request named.
        addr: Addr,
        /// The peer that owns the address.
        peer: PeerName,
    },
    /// The ring has too many entries for a grant of one address.
    #[error(
        "address {addr} is owned by other peer {peer} - the ring has reached its maximum number of ranges, and removing peers does not reduce that number: let weft choose the address instead"
    )]
    RingFull {
        /// The address that the request named.
        addr: Addr,
        /// The peer that owns the address.
        peer: PeerName,
    },
    /// The container's addresses were freed while the request was waiting.
    #[error("cancelled: the addresses of {container} were freed meanwhile")]
    Freed {
        /// The container that the request is for.
        container: ContainerId,
    },
    /// This peer handed its ranges over to another peer while the request was waiting.
    #[error("cancelled: this peer is handing its address ranges over to another peer")]
    HandedOver,
    /// A pool cannot be removed.
    #[error(transparent)]
    Remove(#[from] RemovePoolError),
}

/// The reason why a pool cannot be removed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RemovePoolError {
    /// The pool to be removed does not exist.
    #[error("there is no address range {pool}: `weft network ranges` lists the existing ones")]
    Unknown {
        /// The pool that was to be removed.
        pool: Subnet,
    },
    /// The pool was configured with `--ipalloc-range`.
    #[error("this host was launched with the address range {pool}: launch it without that --ipalloc-range first")]
    Configured {
        /// The pool that was to be removed.
        pool: Subnet,
    },
    /// A container of this host has an address in the pool.
    #[error("{by} holds {addr} of the address range {pool}: detach it first")]
    InUse {
        /// The pool that was to be removed.
        pool: Subnet,
        /// An address of the pool that is in use.
        addr: Addr,
        /// The container that holds the address.
        by: ContainerId,
    },
    /// A container of this host is waiting for an address in the pool.
    #[error("a container of this host waits for an address of {pool}: `weft network ranges` names it")]
    Awaited {
        /// The pool that was to be removed.
        pool: Subnet,
    },
    /// Another peer needs the pool, or did not answer.
    #[error(
        "the address range {pool} stays: {peer} has containers in it, or did not answer; see `weft network ranges` there"
    )]
    NeededByPeer {
        /// The pool that was to be removed.
        pool: Subnet,
        /// The peer that needs the pool or did not answer.
        peer: PeerName,
    },
}

/// The reason why an address could not be freed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum FreeError {
    /// The container does not hold the address.
    #[error("address {addr} not found for {container}")]
    NotHeld {
        /// The container that the request is for.
        container: ContainerId,
        /// The address that the request named.
        addr: Addr,
    },
}

/// A request that cannot be answered yet.
#[derive(Debug, Clone)]
pub(crate) struct Pending {
    pub(crate) id: RequestId,
    pub(crate) request: AddressRequest,
}

impl Pending {
    pub(crate) fn is_for(&self, wanted: &ContainerId) -> bool {
        match &self.request {
            AddressRequest::Allocate { container, .. } | AddressRequest::Claim { container, .. } => container == wanted,
            AddressRequest::Prime => false,
        }
    }

    /// Returns whether the request can be answered only once there is a ring.
    pub(crate) fn needs_ring(&self, pool: Subnet) -> bool {
        match &self.request {
            AddressRequest::Allocate { .. } | AddressRequest::Prime => true,
            AddressRequest::Claim { addr, .. } => pool.contains(*addr),
        }
    }
}

/// The answer to a successful request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestOutcome {
    /// An address was allocated.
    Address {
        /// The allocated address.
        addr: Addr,
        /// The prefix length of the requested subnet.
        prefix: u8,
    },
    /// The container now holds the address that it claimed.
    Claimed,
    /// The pool has a ring.
    Primed,
    /// The pool was removed.
    Removed,
}
