//! The status of an allocator, for people and for metrics.
//!
//! It is computed on demand.

use std::fmt;
use std::time::Duration;

use weft_wire::PeerName;

use crate::addr::{Addr, Cidr};
use crate::allocations::{ContainerId, Hold};
use crate::allocator::Allocator;
use crate::allocator::waiting::WaitsFor;
use crate::event::Init;
use crate::requests::{AddressRequest, RequestId};
use crate::ring::{Ring, RingId};

/// The status of the allocator of one pool.
#[derive(Debug, Clone, PartialEq)]
pub struct Status {
    /// A summary.
    pub state: State,
    /// The pool.
    pub pool: Cidr,
    /// The subnet for requests that name none.
    pub default_subnet: Cidr,
    /// The id of the ring, if there is one.
    pub ring: Option<RingId>,
    /// Who got a part of the pool when the ring was made.
    pub founders: Vec<PeerName>,
    /// The owners, ourselves first, then by name; empty without a ring.
    pub owners: Vec<Owner>,
    /// How many addresses of the pool are held on this host.
    pub active: usize,
    /// How many entries the ring has.
    pub ranges: usize,
    /// The peers within reach, without us.
    pub reachable: Vec<PeerName>,
    /// The requests that are waiting.
    pub pending: Vec<PendingRequest>,
    /// Addresses held here that are being claimed from their owner.
    pub unsettled: Vec<Unsettled>,
    /// Containers that lost their address to another peer.
    pub conflicts: Vec<Conflict>,
    /// The electors, and whether each acknowledges what we own.
    pub electors: Vec<Elector>,
    /// Whether we have a lease on all that we own.
    pub leased: bool,
    /// Peers out of reach whose addresses the electors will take over.
    pub takeovers: Vec<PendingTakeover>,
    /// Messages that were malformed, since the start.
    pub malformed: u64,
}

/// The state of an allocator; printed in Weave Net's terms where they exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// There is no ring, and none is needed yet.
    Idle,
    /// The peers are agreeing on the first ring.
    AwaitingConsensus {
        /// How many must agree.
        quorum: usize,
        /// How many there are, us included.
        known: usize,
    },
    /// An observer waits for others to make a ring.
    Priming,
    /// Addresses can be allocated.
    Ready,
    /// Requests wait for space or a lease.
    Waiting,
    /// Addresses are being claimed after a change of the ring.
    Settling {
        /// How many of ours.
        addresses: usize,
    },
    /// No owner is within reach.
    Unreachable,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Idle => f.write_str("idle"),
            Self::AwaitingConsensus { quorum, known } => {
                write!(f, "awaiting consensus (quorum: {quorum}, known: {known})")
            }
            Self::Priming => f.write_str("priming"),
            Self::Ready => f.write_str("ready"),
            Self::Waiting => f.write_str("waiting for IP(s) to become available"),
            Self::Settling { addresses } => {
                write!(
                    f,
                    "settling {addresses} address(es) after a change of the ring"
                )
            }
            Self::Unreachable => f.write_str(
                "all IP ranges owned by unreachable peers - use 'rmpeer' if they are dead",
            ),
        }
    }
}

/// A peer's part of the pool.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Owner {
    /// The peer.
    pub peer: PeerName,
    /// How many addresses it owns, given out or not.
    pub addresses: u128,
    /// The same in percent of the pool.
    pub percent: f64,
    /// Whether it is within reach; true for ourselves.
    pub reachable: bool,
}

/// An elector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Elector {
    /// The peer.
    pub peer: PeerName,
    /// Whether it is within reach; true for ourselves.
    pub reachable: bool,
    /// How long ago we asked for its last acknowledgement; `None` for ourselves.
    pub acked: Option<Duration>,
    /// Its last answer was a refusal.
    pub refuses: bool,
}

/// A peer out of reach that will be taken over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingTakeover {
    /// The peer.
    pub peer: PeerName,
    /// How long we, as an elector, have not heard from it.
    pub silent: Duration,
    /// How long until we vote to take it over.
    pub left: Duration,
    /// Whether enough electors are within reach to decide that.
    pub quorum: bool,
}

/// A request that is waiting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingRequest {
    /// Its number.
    pub id: RequestId,
    /// What is requested, and for which container.
    pub request: AddressRequest,
    /// What it waits for.
    pub waits_for: WaitsFor,
}

/// An address being claimed from its owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unsettled {
    /// The container that holds it.
    pub container: ContainerId,
    /// The address.
    pub addr: Addr,
    /// Its owner.
    pub owner: PeerName,
    /// Whether the owner can be reached.
    pub reachable: bool,
}

/// A container that lost its address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    /// The container.
    pub container: ContainerId,
    /// The address.
    pub addr: Addr,
    /// Prefix length of its subnet.
    pub prefix: u8,
    /// The peer that has it.
    pub holder: PeerName,
}

impl Allocator {
    /// The current status.
    pub fn status(&self) -> Status {
        let ring = self.ring.as_ref();
        Status {
            state: self.state(),
            pool: self.config.pool,
            default_subnet: self.config.default_subnet,
            ring: ring.map(Ring::id),
            founders: ring.map(|r| r.founders().to_vec()).unwrap_or_default(),
            owners: self.owners(),
            active: self.space.active(),
            ranges: ring.map_or(0, |ring| ring.entries().len()),
            reachable: self.live().into_iter().collect(),
            pending: self.pending_requests(),
            unsettled: self.unsettled_list(),
            conflicts: self.conflicts(),
            electors: self.elector_list(),
            leased: self.is_leased(self.clock.read_at()),
            takeovers: self.takeovers(),
            malformed: self.malformed,
        }
    }

    fn state(&self) -> State {
        let Some(ring) = &self.ring else {
            return match &self.config.init {
                _ if !self.needs_ring() => State::Idle,
                Init::Observer => State::Priming,
                Init::Consensus(_) | Init::Seed(_) => State::AwaitingConsensus {
                    quorum: self.quorum(),
                    known: 1 + self.live().len(),
                },
            };
        };
        let us = self.config.us;
        let mut owners = ring.owners().into_keys();
        if !owners.any(|owner| owner == us || self.is_live(owner)) {
            return State::Unreachable;
        }
        let addresses = self.unsettled().count();
        if addresses > 0 {
            State::Settling { addresses }
        } else if self.pending.is_empty() {
            State::Ready
        } else {
            State::Waiting
        }
    }

    fn owners(&self) -> Vec<Owner> {
        let us = self.config.us;
        let owners = self.ring.as_ref().map(Ring::owners).unwrap_or_default();
        // Floats are only for printing. A pool's size is a power of two, so it is exact.
        let size = self.config.pool.size() as f64;
        let mut owners: Vec<_> = owners
            .into_iter()
            .map(|(peer, addresses)| Owner {
                peer,
                addresses,
                percent: 100.0 * addresses as f64 / size,
                reachable: peer == us || self.is_live(peer),
            })
            .collect();
        owners.sort_by_key(|owner| owner.peer != us);
        owners
    }

    fn pending_requests(&self) -> Vec<PendingRequest> {
        self.pending
            .iter()
            .map(|pending| PendingRequest {
                id: pending.id,
                request: pending.request.clone(),
                waits_for: self.waits_for(&pending.request),
            })
            .collect()
    }

    fn elector_list(&self) -> Vec<Elector> {
        let now = self.clock.read_at();
        let us = self.config.us;
        self.ring
            .as_ref()
            .map(|ring| ring.electorate().electors())
            .into_iter()
            .flatten()
            .map(|peer| Elector {
                peer,
                reachable: peer == us || self.is_live(peer),
                acked: self.acked_age(peer, now),
                refuses: self.is_refused_by(peer),
            })
            .collect()
    }

    /// The owners and electors out of reach; empty if we are no elector.
    fn takeovers(&self) -> Vec<PendingTakeover> {
        let now = self.clock.read_at();
        let Some(ring) = &self.ring else {
            return Vec::new();
        };
        let electors = ring.electorate().electors();
        if !electors.contains(&self.config.us) {
            return Vec::new();
        }
        let quorum = self.electors_here(&electors) >= self.votes_needed(&electors);
        self.missing(ring)
            .into_iter()
            .map(|peer| PendingTakeover {
                peer,
                silent: self.silence(peer, now),
                left: self.until_takeover(peer, now),
                quorum,
            })
            .collect()
    }

    /// Addresses held here that are being claimed from their owner.
    pub fn unsettled_list(&self) -> Vec<Unsettled> {
        self.unsettled()
            .map(|(container, addr, owner)| Unsettled {
                container: container.clone(),
                addr,
                owner,
                reachable: self.is_live(owner),
            })
            .collect()
    }

    /// Containers that lost their address to another peer.
    pub fn conflicts(&self) -> Vec<Conflict> {
        let conflicts =
            self.space
                .iter()
                .filter_map(|(container, addr, holding)| match holding.hold {
                    Hold::Settled | Hold::Unsettled => None,
                    Hold::Conflict(holder) => Some(Conflict {
                        container: container.clone(),
                        addr,
                        prefix: holding.prefix,
                        holder,
                    }),
                });
        conflicts.collect()
    }
}
