//! Requests for addresses, their answers, and those that are waiting.
//!
//! Requests that cannot be answered yet wait in a bounded list. Whenever the ring or our free space changes,
//! all of them are tried again in order.

use std::fmt;

use thiserror::Error;
use weft_wire::{PeerName, PrefixFault};

use crate::ContainerId;
use crate::addr::{Addr, Subnet};

/// How many requests may wait at once.
pub const MAX_PENDING: usize = 4_096;

/// The number of a request. The caller chooses a new one for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// What a request asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AddressRequest {
    /// Any address of a subnet.
    Allocate {
        /// The container.
        container: ContainerId,
        /// The subnet.
        subnet: Subnet,
    },
    /// One particular address.
    Claim {
        /// The container.
        container: ContainerId,
        /// The address.
        addr: Addr,
        /// Prefix length of its subnet.
        prefix: u8,
    },
    /// A ring, if there is none yet.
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

/// Why there is no address.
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
        /// The subnet.
        subnet: Subnet,
        /// The pool.
        pool: Subnet,
    },
    /// The subnet has no room for containers.
    #[error("invalid subnet - smaller than minimum size {}: {subnet}", Subnet::MIN_SUBNET)]
    TooSmall {
        /// The subnet.
        subnet: Subnet,
    },
    /// Another system gives out the addresses of the subnet.
    #[error(
        "this host gives out no addresses of {subnet} automatically (--ipalloc-shared), because another system does: name the address, or a smaller subnet"
    )]
    Shared {
        /// The subnet.
        subnet: Subnet,
    },
    /// The address has no subnet of this prefix length.
    #[error("invalid subnet - {}", PrefixFault { addr: *addr, prefix: *prefix })]
    Prefix {
        /// The address.
        addr: Addr,
        /// The prefix length.
        prefix: u8,
    },
    /// It is the network, anycast or broadcast address of its subnet.
    #[error("address {addr} is {} of its subnet /{prefix}: choose another", match addr.to_v4() {
        Some(_) => "the network or broadcast address",
        None => "the first one, which stands for the routers (RFC 4291),",
    })]
    NotAHost {
        /// The address.
        addr: Addr,
        /// The prefix length.
        prefix: u8,
    },
    /// A container of this host holds the address.
    #[error("address {addr} is already owned by {by}")]
    Held {
        /// The address.
        addr: Addr,
        /// Its holder.
        by: ContainerId,
    },
    /// Another peer uses the address.
    #[error("address {addr} is owned by other peer {peer} - it is in use there")]
    InUse {
        /// The address.
        addr: Addr,
        /// Its owner.
        peer: PeerName,
    },
    /// The ring has too many entries for a grant of one address.
    #[error(
        "address {addr} is owned by other peer {peer} - the ring is cut into as many ranges as it may have, `weft host remove` or `weft reset` of peers that are gone does not change that: allocate instead of claiming"
    )]
    RingFull {
        /// The address.
        addr: Addr,
        /// Its owner.
        peer: PeerName,
    },
    /// The container's addresses were freed while it waited.
    #[error("cancelled: the addresses of {container} were freed meanwhile")]
    Freed {
        /// The container.
        container: ContainerId,
    },
    /// This peer handed its ranges over.
    #[error("cancelled: this peer hands its addresses over")]
    HandedOver,
    /// A pool cannot be removed.
    #[error(transparent)]
    Remove(#[from] RemovePoolError),
}

/// Why a pool cannot be removed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RemovePoolError {
    /// There is no such pool.
    #[error("there is no address range {pool}: `weft network ranges` lists the existing ones")]
    Unknown {
        /// The pool.
        pool: Subnet,
    },
    /// It was given with `--ipalloc-range`.
    #[error("this host was launched with the address range {pool}: launch it without that --ipalloc-range first")]
    Configured {
        /// The pool.
        pool: Subnet,
    },
    /// A container of this host has an address in the pool.
    #[error("{by} holds {addr} of the address range {pool}: detach it first")]
    InUse {
        /// The pool.
        pool: Subnet,
        /// An address of it.
        addr: Addr,
        /// The container that holds it.
        by: ContainerId,
    },
    /// A container of this host is waiting for an address in the pool.
    #[error("a container of this host waits for an address of {pool}: `weft network ranges` names it")]
    Awaited {
        /// The pool.
        pool: Subnet,
    },
    /// Another peer needs it, or did not answer.
    #[error(
        "the address range {pool} stays: {peer} has containers in it, or did not answer; see `weft network ranges` there"
    )]
    Kept {
        /// The pool.
        pool: Subnet,
        /// The peer.
        peer: PeerName,
    },
}

/// Why an address could not be freed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum FreeError {
    /// The container does not hold it.
    #[error("address {addr} not found for {container}")]
    NotHeld {
        /// The container.
        container: ContainerId,
        /// The address.
        addr: Addr,
    },
}

/// A request that is waiting.
#[derive(Debug, Clone)]
pub(crate) struct Pending {
    pub(crate) id: RequestId,
    pub(crate) request: AddressRequest,
}

impl Pending {
    pub(crate) fn is_of(&self, who: &ContainerId) -> bool {
        match &self.request {
            AddressRequest::Allocate { container, .. } | AddressRequest::Claim { container, .. } => container == who,
            AddressRequest::Prime => false,
        }
    }

    /// Whether it can only be answered with a ring.
    pub(crate) fn needs_ring(&self, pool: Subnet) -> bool {
        match &self.request {
            AddressRequest::Allocate { .. } | AddressRequest::Prime => true,
            AddressRequest::Claim { addr, .. } => pool.contains(*addr),
        }
    }
}

/// The answer to a successful request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// An address.
    Address {
        /// The address.
        addr: Addr,
        /// Prefix length of the subnet asked for.
        prefix: u8,
    },
    /// The claimed address.
    Claimed,
    /// There is a ring.
    Primed,
    /// The pool was removed.
    Removed,
}
