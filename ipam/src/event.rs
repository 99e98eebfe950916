//! The settings of an allocator, and the events that come out of it.

use std::time::Duration;

use weft_wire::PeerName;

use crate::ContainerId;
use crate::addr::{Addr, Subnet};
use crate::digest::Digest;
use crate::lease_rules::{Rules, Times};
use crate::requests::{Answer, RequestError, RequestId};
use crate::state::Saved;

/// The settings of an allocator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// Who we are.
    pub us: PeerName,
    /// The pool; the same on every peer.
    pub pool: Subnet,
    /// The subnet for requests that name none.
    pub default_subnet: Subnet,
    /// How the first ring is made.
    pub init: Init,
    /// How many peers the operator named as targets.
    pub targets: usize,
    /// Whether another system gives out addresses of the pool too. If so, addresses are given out, here and to
    /// other peers, only if they are requested one by one or from a subnet smaller than the default one.
    pub shared: bool,
    /// The durations of leases and takeovers; the same on every peer.
    pub times: Times,
    /// The safety rules; only tests switch one off.
    pub rules: Rules,
    /// The host's uptime, sleep included (CLOCK_BOOTTIME).
    pub uptime: Duration,
}

/// What the caller has to do, in the order of the events.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "few are alive at a time, and the caller takes each apart at once")]
pub enum Event {
    /// Save this before doing anything that follows.
    Persist(Saved),
    /// Send these bytes to another peer's allocator. They may get lost.
    Send {
        /// The peer.
        to: PeerName,
        /// The argument for its `handle_message`.
        bytes: Vec<u8>,
    },
    /// The only answer to a request.
    Answer {
        /// The request.
        id: RequestId,
        /// The address, or why there is none.
        result: Result<Answer, RequestError>,
    },
    /// Publish this digest of our ring, so that others see whether theirs differs.
    Announce {
        /// The pool of the ring.
        pool: Subnet,
        /// The digest.
        digest: Digest,
    },
    /// This peer has joined a pool.
    Joined(Subnet),
    /// The pool was removed: withdraw its digest and delete its saved state.
    Forget(Subnet),
    /// The barrier of this neighbour is open: as far as addresses are concerned, frames may flow.
    Synced {
        /// The neighbour.
        peer: PeerName,
    },
    /// A container lost its address to another peer and must stop using it.
    Conflict {
        /// The container.
        container: ContainerId,
        /// The address.
        addr: Addr,
        /// The peer that has it.
        holder: PeerName,
    },
}

/// How the first ring is made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Init {
    /// By consensus of this many peers. Without a number: of this host and its targets, or of this host and the
    /// voting peers within reach if those are more.
    Consensus(Option<usize>),
    /// At once, from these names, the same on every peer.
    Seed(Vec<PeerName>),
    /// By other peers: this one is an observer.
    Observer,
}
