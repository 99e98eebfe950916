//! The settings of an allocator, and the events that come out of it.

use std::time::Duration;

use weft_wire::PeerName;

use crate::ContainerId;
use crate::addr::{Addr, Subnet};
use crate::digest::Digest;
use crate::lease_rules::{LeaseTimes, SafetyRules};
use crate::requests::{RequestError, RequestId, RequestOutcome};
use crate::state::SavedPool;

/// The settings of an allocator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The name of this peer.
    pub us: PeerName,
    /// The address range to allocate from. It must be the same on every peer.
    pub pool: Subnet,
    /// The subnet for requests that name none.
    pub default_subnet: Subnet,
    /// The method by which the first ring is created.
    pub init: BootstrapMode,
    /// The number of peers that the operator named as targets.
    pub targets: usize,
    /// True if another system gives out addresses of the pool too. Addresses are then given out, here and to other
    /// peers, only if they are claimed individually or requested from a subnet smaller than the default one.
    pub shared: bool,
    /// The durations of leases and takeovers; the same on every peer.
    pub times: LeaseTimes,
    /// The safety rules; only tests switch one off.
    pub rules: SafetyRules,
    /// The host's uptime, sleep included (CLOCK_BOOTTIME).
    pub uptime: Duration,
}

/// An action or notification for the allocator's caller, which must handle the events in order.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "few are alive at a time, and the caller takes each apart at once")]
pub enum Event {
    /// The state to save to disk before any later event is handled.
    Persist(SavedPool),
    /// A message to send to another peer's allocator. Delivery need not be reliable.
    Send {
        /// The peer to send the message to.
        to: PeerName,
        /// The encoded message, for the recipient's `handle_message`.
        bytes: Vec<u8>,
    },
    /// The answer to a request. Each request is answered at most once.
    Answer {
        /// The id that the caller gave the request.
        id: RequestId,
        /// The outcome of the request, or the reason why it failed.
        result: Result<RequestOutcome, RequestError>,
    },
    /// The digest of our ring, to be gossiped so that other peers see whether their ring differs.
    Announce {
        /// The pool of the ring.
        pool: Subnet,
        /// The current digest of the ring.
        digest: Digest,
    },
    /// This peer has joined a pool.
    Joined(Subnet),
    /// A pool was removed. The caller withdraws its digest and deletes its saved state.
    Forget(Subnet),
    /// The barrier of a neighbour has opened: as far as addresses are concerned, frames may flow.
    Synced {
        /// The neighbour whose barrier has opened.
        peer: PeerName,
    },
    /// A container lost its address to another peer and must stop using it.
    Conflict {
        /// The container that lost the address.
        container: ContainerId,
        /// The address that was lost.
        addr: Addr,
        /// The peer that keeps the address.
        holder: PeerName,
    },
}

/// The method by which the first ring is created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BootstrapMode {
    /// The ring is created by consensus in a cluster of the given size. Without a size, the cluster is this host and
    /// its targets, or this host and the reachable voting peers if those are more.
    Consensus(Option<usize>),
    /// The ring is created at once from a list of peer names, which must be the same on every peer.
    Seed(Vec<PeerName>),
    /// This peer only observes: other peers create the ring.
    Observer,
}
