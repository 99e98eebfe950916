//! The status of an allocator, for people and for metrics.
//!
//! The status is computed on demand. It includes the reason why each pending request waits, and the peers that the
//! request depends on.

use std::fmt;
use std::time::Duration;

use weft_wire::PeerName;

use crate::ContainerId;
use crate::addr::{Addr, Span, Subnet};
use crate::allocations::HoldStatus;
use crate::allocator::Allocator;
use crate::event::BootstrapMode;
use crate::requests::{AddressRequest, RequestId};
use crate::ring::{Ring, RingId, blocking};
use crate::space_requests::{Shortage, SpaceRequest};

/// The status of the allocator of one pool.
#[derive(Debug, Clone, PartialEq)]
pub struct Status {
    /// The overall state of the allocator.
    pub state: State,
    /// The address range that the allocator manages.
    pub pool: Subnet,
    /// The subnet for requests that name none.
    pub default_subnet: Subnet,
    /// The id of the ring, if there is one.
    pub ring: Option<RingId>,
    /// The peers that got a part of the pool when the ring was created.
    pub founders: Vec<PeerName>,
    /// The owners of the pool's ranges: this peer first, then the others by name. Empty without a ring.
    pub owners: Vec<Owner>,
    /// The number of addresses of the pool that are held on this host.
    pub active: usize,
    /// The number of entries in the ring.
    pub ranges: usize,
    /// The reachable peers, excluding this one.
    pub reachable: Vec<PeerName>,
    /// The requests that are waiting.
    pub pending: Vec<PendingRequest>,
    /// Addresses held here that are being claimed from their owner.
    pub unsettled: Vec<Unsettled>,
    /// Containers that lost their address to another peer.
    pub conflicts: Vec<Conflict>,
    /// The electors, each with the state of its acknowledgement of our lease.
    pub electors: Vec<Elector>,
    /// True if this peer has a lease on all its ranges.
    pub leased: bool,
    /// True if a roster protects the ranges of this peer from all electors, which then are of no concern to operators.
    pub is_protected: bool,
    /// The unreachable peers whose ranges the electors will take over. Empty unless this peer is an elector.
    pub takeovers: Vec<PendingTakeover>,
    /// The number of malformed messages received since the start.
    pub malformed: u64,
}

/// The state of an allocator; printed in Weave Net's terms where they exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// There is no ring, and none is needed yet.
    Idle,
    /// The peers are agreeing on the first ring.
    AwaitingConsensus {
        /// The number of peers that must agree on the first ring.
        quorum: usize,
        /// The number of known peers, this one included.
        known: usize,
    },
    /// This peer is an observer, and waits for other peers to create a ring.
    Priming,
    /// Addresses can be allocated.
    Ready,
    /// Requests wait for space or a lease.
    Waiting,
    /// Addresses are being claimed after a change of the ring.
    Settling {
        /// The number of addresses held here that are unsettled.
        addresses: usize,
    },
    /// No peer that owns a range is reachable.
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
                write!(f, "settling {addresses} address(es) after a change of the ring")
            }
            Self::Unreachable => {
                f.write_str("all IP ranges owned by unreachable peers - use 'rmpeer' if they are dead")
            }
        }
    }
}

/// A peer's part of the pool.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Owner {
    /// The name of the peer.
    pub peer: PeerName,
    /// The number of addresses that the peer owns, whether allocated or not.
    pub addresses: u128,
    /// The peer's share of the pool, in percent.
    pub percent: f64,
    /// True if the peer is reachable, or is this one.
    pub reachable: bool,
}

/// An elector, and the state of our lease with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Elector {
    /// The name of the peer.
    pub peer: PeerName,
    /// True if the peer is reachable, or is this one.
    pub reachable: bool,
    /// The age of the last renewal request that the elector acknowledged; `None` if there is none, as for this peer
    /// itself.
    pub acked: Option<Duration>,
    /// True if the elector's last answer was a refusal.
    pub refuses: bool,
}

/// An unreachable peer whose ranges will be taken over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingTakeover {
    /// The name of the peer.
    pub peer: PeerName,
    /// The time since the peer last renewed its lease with this elector.
    pub silent: Duration,
    /// The time until this elector votes to take the peer over.
    pub left: Duration,
    /// True if enough electors are reachable to decide on the takeover.
    pub quorum: bool,
}

/// A request that has not been answered yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingRequest {
    /// The id that the caller gave the request.
    pub id: RequestId,
    /// The request itself, with its container.
    pub request: AddressRequest,
    /// The reason why the request is waiting.
    pub waits_for: WaitReason,
}

/// An address being claimed from its owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unsettled {
    /// The container that holds the address.
    pub container: ContainerId,
    /// The address that is being claimed.
    pub addr: Addr,
    /// The peer that owns the address.
    pub owner: PeerName,
    /// True if the owner is reachable.
    pub reachable: bool,
}

/// A container that lost its address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    /// The container that lost the address.
    pub container: ContainerId,
    /// The address that was lost.
    pub addr: Addr,
    /// The prefix length of the address's subnet.
    pub prefix: u8,
    /// The peer that keeps the address.
    pub holder: PeerName,
}

impl Allocator {
    /// Returns whether this peer owns any address according to its ring.
    pub fn is_owner(&self) -> bool {
        self.replica.ring.as_ref().is_some_and(|ring| !ring.owned_by(self.replica.config.us).is_empty())
    }

    /// Returns whether this peer lacks a lease on some of its ranges, and so allocates no new address from those.
    pub fn is_fenced(&self) -> bool {
        !self.is_leased(self.replica.clock.read_at())
    }

    /// Returns a snapshot of the allocator's status.
    pub fn status(&self) -> Status {
        let ring = self.replica.ring.as_ref();
        Status {
            state: self.state(),
            pool: self.replica.config.pool,
            default_subnet: self.replica.config.default_subnet,
            ring: ring.map(Ring::id),
            founders: ring.map_or_default(|ring| ring.founders().to_vec()),
            owners: self.owners(),
            active: self.replica.allocations.active(),
            ranges: ring.map_or(0, |ring| ring.entries().len()),
            reachable: self.replica.live_peers().into_iter().collect(),
            pending: self.pending_requests(),
            unsettled: self.unsettled_addresses(),
            conflicts: self.conflicts(),
            electors: self.elector_list(),
            leased: self.is_leased(self.replica.clock.read_at()),
            is_protected: self.is_protected(),
            takeovers: self.takeovers(),
            malformed: self.malformed,
        }
    }

    fn is_protected(&self) -> bool {
        let listing = &self.replica.listing;
        let mut electors = self.replica.ring.iter().flat_map(|ring| ring.electorate().electors());
        listing.keeps_reserve
            && electors.all(|peer| peer == self.replica.config.us || listing.guarantors.contains(&peer))
    }

    fn state(&self) -> State {
        let Some(ring) = &self.replica.ring else {
            if !self.bootstrap.needs_ring(&self.replica, &self.pending) {
                return State::Idle;
            }
            return match &self.replica.config.init {
                BootstrapMode::Observer => State::Priming,
                BootstrapMode::Consensus(_) | BootstrapMode::Seed(_) => State::AwaitingConsensus {
                    quorum: self.bootstrap.quorum(&self.replica),
                    known: 1 + self.replica.live_peers().len(),
                },
            };
        };
        let us = self.replica.config.us;
        if !ring.owners().into_keys().any(|owner| owner == us || self.replica.is_live(owner)) {
            return State::Unreachable;
        }
        let addresses = self.replica.unsettled().count();
        if addresses > 0 {
            State::Settling { addresses }
        } else if self.pending.is_empty() {
            State::Ready
        } else {
            State::Waiting
        }
    }

    fn owners(&self) -> Vec<Owner> {
        let us = self.replica.config.us;
        let owners = self.replica.ring.as_ref().map_or_default(Ring::owners);
        // Floats are only for printing. A pool's size is a power of two, so it is exact.
        let size = self.replica.config.pool.size() as f64;
        let mut owners: Vec<_> = owners
            .into_iter()
            .map(|(peer, addresses)| Owner {
                peer,
                addresses,
                percent: 100.0 * addresses as f64 / size,
                reachable: peer == us || self.replica.is_live(peer),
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
        let now = self.replica.clock.read_at();
        let us = self.replica.config.us;
        let Some(ring) = &self.replica.ring else {
            return Vec::new();
        };
        ring.electorate()
            .electors()
            .into_iter()
            .map(|peer| Elector {
                peer,
                reachable: peer == us || self.replica.is_live(peer),
                acked: self.lease.acked_age(&self.replica, peer, now),
                refuses: self.lease.is_refused_by(peer),
            })
            .collect()
    }

    /// Returns the unreachable owners and electors, or nothing if this peer is not an elector.
    fn takeovers(&self) -> Vec<PendingTakeover> {
        let now = self.replica.clock.read_at();
        let Some(ring) = &self.replica.ring else {
            return Vec::new();
        };
        let electors = ring.electorate().electors();
        if !electors.contains(&self.replica.config.us) {
            return Vec::new();
        }
        let quorum = self.replica.reachable_electors(&electors) >= self.replica.votes_needed(&electors);
        self.replica
            .expiring_members(ring)
            .into_iter()
            .map(|peer| PendingTakeover {
                peer,
                silent: self.renewals.silence(&self.replica, peer, now),
                left: self.renewals.until_takeover(&self.replica, peer, now),
                quorum,
            })
            .collect()
    }

    /// Returns the addresses held here that are being claimed from their owner.
    pub fn unsettled_addresses(&self) -> Vec<Unsettled> {
        self.replica
            .unsettled()
            .map(|(container, addr, owner)| Unsettled {
                container: container.clone(),
                addr,
                owner,
                reachable: self.replica.is_live(owner),
            })
            .collect()
    }

    /// Returns the containers that lost their address to another peer.
    pub fn conflicts(&self) -> Vec<Conflict> {
        let mut conflicts = Vec::new();
        for (container, addr, holding) in self.replica.allocations.iter() {
            if let HoldStatus::Conflict(holder) = holding.hold {
                conflicts.push(Conflict { container: container.clone(), addr, prefix: holding.prefix, holder });
            }
        }
        conflicts
    }

    pub(crate) fn waits_for(&self, request: &AddressRequest) -> WaitReason {
        let Some(ring) = &self.replica.ring else {
            return self.waits_for_bootstrap();
        };
        let concerns_own_range = match request {
            AddressRequest::Prime => false,
            AddressRequest::Allocate { subnet, .. } => {
                let own = ring.owned_by(self.replica.config.us);
                own.iter().any(|span| span.overlaps(Span::hosts(*subnet)))
            }
            AddressRequest::Claim { addr, .. } => ring.owner_of(*addr) == Some(self.replica.config.us),
        };
        let now = self.replica.clock.read_at();
        if concerns_own_range && !self.settling.is_waiting(&self.replica, now) && !self.is_leased(now) {
            return self.waits_for_electors(ring);
        }

        match request {
            // There is a ring already.
            AddressRequest::Prime => WaitReason::Settling,
            // There is a request for space unless addresses are settling.
            AddressRequest::Allocate { subnet, .. } => match self.space_requests.get(Shortage::Space(*subnet)) {
                None => WaitReason::Settling,
                Some(request) => self.waits_for_space(ring, *subnet, request),
            },
            AddressRequest::Claim { addr, .. } => {
                match (self.space_requests.get(Shortage::Exact(*addr)), ring.owner_of(*addr)) {
                    (Some(request), Some(owner)) if owner != self.replica.config.us => WaitReason::Owner {
                        addr: *addr,
                        owner,
                        reachable: self.replica.is_live(owner),
                        no_lease: request.waits_for_lease(),
                    },
                    (_, _) => WaitReason::Settling,
                }
            }
        }
    }

    fn waits_for_electors(&self, ring: &Ring) -> WaitReason {
        let now = self.replica.clock.read_at();
        let us = self.replica.config.us;
        let electors = ring.electorate().electors();
        let renewed = electors.iter().filter(|peer| self.lease.has_renewed(&self.replica, **peer, now)).count();
        let acknowledgements = renewed + usize::from(self.takeover.acknowledges_itself(&self.replica, &electors));
        let lacking = blocking(electors.len()).saturating_sub(acknowledgements);
        let others =
            electors.iter().copied().filter(|peer| *peer != us && !self.lease.has_renewed(&self.replica, *peer, now));
        let (from, unreachable) = others.partition(|peer| self.replica.is_live(*peer));
        WaitReason::Electors { lacking: lacking.max(1), from, unreachable }
    }

    fn waits_for_bootstrap(&self) -> WaitReason {
        let live = self.replica.live_peers();
        if matches!(self.replica.config.init, BootstrapMode::Observer) {
            return WaitReason::Others { from: live.into_iter().collect() };
        }
        let agreed = self.bootstrap.election.proposer.agreed();
        let voters = live.difference(&self.bootstrap.election.abstained);
        WaitReason::Bootstrap {
            quorum: self.bootstrap.quorum(&self.replica),
            known: 1 + voters.clone().count(),
            from: voters.filter(|peer| !agreed.contains(*peer)).copied().collect(),
        }
    }

    fn waits_for_space(&self, ring: &Ring, subnet: Subnet, request: &SpaceRequest) -> WaitReason {
        let owners = ring.owners_within(&[Span::hosts(subnet)]);
        let others = owners.into_iter().filter(|peer| *peer != self.replica.config.us);
        let (live, unreachable): (Vec<_>, Vec<_>) = others.partition(|peer| self.replica.is_live(*peer));
        WaitReason::Space {
            subnet,
            from: request.to.map_or(live, |peer| vec![peer]),
            unreachable,
            ring_full: self.ring_full,
            no_lease: request.waits_for_lease(),
        }
    }
}

/// The reason why a request is still waiting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WaitReason {
    /// The request waits for enough peers to agree on the first ring.
    Bootstrap {
        /// The number of peers that must agree on the first ring.
        quorum: usize,
        /// The number of known peers, this one included.
        known: usize,
        /// The reachable voters that have not agreed yet.
        from: Vec<PeerName>,
    },
    /// The request waits for other peers to create a ring, because this peer is an observer.
    Others {
        /// The peers that were asked to create the ring.
        from: Vec<PeerName>,
    },
    /// The request waits for addresses to settle after a change of the ring.
    Settling,
    /// The request waits for another peer to grant space in a subnet.
    Space {
        /// The subnet in which this peer has no free address.
        subnet: Subnet,
        /// The peer that was asked last, or else all reachable peers that own part of the subnet.
        from: Vec<PeerName>,
        /// The unreachable peers that own part of the subnet.
        unreachable: Vec<PeerName>,
        /// True if the last refusal was because the ring has too many entries.
        ring_full: bool,
        /// True if an owner has space but no lease on it.
        no_lease: bool,
    },
    /// The request waits for electors to acknowledge this peer's lease.
    Electors {
        /// The number of acknowledgements that are still needed.
        lacking: usize,
        /// The reachable electors that have not acknowledged the lease.
        from: Vec<PeerName>,
        /// The unreachable electors that have not acknowledged the lease.
        unreachable: Vec<PeerName>,
    },
    /// The request waits for the owner of a claimed address to grant it.
    Owner {
        /// The address that is being claimed.
        addr: Addr,
        /// The peer that owns the address.
        owner: PeerName,
        /// True if the owner is reachable.
        reachable: bool,
        /// True if the owner has no lease on the address.
        no_lease: bool,
    },
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bootstrap { quorum, known, from } => {
                write!(f, "waiting for {quorum} peers to divide the pool")?;
                if known < quorum {
                    let lacking = quorum - known;
                    write!(f, ": {lacking} more must be within reach, see 'weft host list'")?;
                }
                if !from.is_empty() {
                    write!(f, "; not agreed so far: {}", join_names(from))?;
                }
                Ok(())
            }
            Self::Others { from } if from.is_empty() => f.write_str(
                "waiting for a peer that may divide the pool: an observer never does, and nobody else is within reach",
            ),
            Self::Others { from } => {
                write!(f, "waiting for the pool to be divided, which was asked of {}", join_names(from))
            }
            Self::Settling => f.write_str("waiting for addresses to settle after two rings met"),
            Self::Space { subnet, from, unreachable, ring_full: false, no_lease: false }
                if from.is_empty() && unreachable.is_empty() =>
            {
                write!(f, "waiting for {subnet} space: all its addresses are in use")
            }
            Self::Space { subnet, from, unreachable, ring_full, no_lease } => {
                write!(f, "waiting for {subnet} space from {}", join_names(from))?;
                if !unreachable.is_empty() {
                    write!(f, "; unreachable: {}", join_names(unreachable))?;
                }
                if *ring_full {
                    f.write_str("; the ring is cut into as many ranges as it may have")?;
                }
                if *no_lease {
                    f.write_str("; some of it waits for the electors itself")?;
                }
                Ok(())
            }
            Self::Electors { lacking, from, unreachable } => {
                write!(f, "waiting for {lacking} more of the electors to acknowledge what this peer owns")?;
                if !from.is_empty() {
                    write!(f, ": asked {}", join_names(from))?;
                }
                if !unreachable.is_empty() {
                    write!(f, "; unreachable: {}", join_names(unreachable))?;
                }
                Ok(())
            }
            Self::Owner { addr, owner, reachable, no_lease } => {
                let suffix = match (reachable, no_lease) {
                    (false, _) => ", unreachable",
                    (true, true) => ", which waits for the electors itself",
                    (true, false) => "",
                };
                write!(f, "waiting for {addr} from its owner {owner}{suffix}")
            }
        }
    }
}

fn join_names(peers: &[PeerName]) -> String {
    if peers.is_empty() {
        return "nobody: no owner can be reached".to_owned();
    }
    let names: Vec<_> = peers.iter().map(PeerName::to_string).collect();
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::ContainerId;
    use crate::event::Event;
    use crate::message::Message;
    use crate::requests::RequestId;
    use crate::simulation::cluster::{config, name};

    const POOL: &str = "10.32.0.0/24";

    #[expect(clippy::disallowed_methods, reason = "an Instant can only be had from the clock")]
    fn allocator_with_request(init: BootstrapMode, targets: usize, neighbours: &[usize]) -> Allocator {
        let now = std::time::Instant::now();
        let config = config(0, POOL.parse().unwrap(), init, targets);
        let mut allocator = Allocator::new(config, None, [1; 32], now).unwrap();
        for n in neighbours {
            allocator.handle_connected(name(*n), now);
        }
        allocator.allocate(RequestId(1), ContainerId::new("c").unwrap(), None, now);
        allocator
    }

    fn first_prepared_ballot(allocator: &mut Allocator) -> Option<crate::Ballot> {
        while let Some(event) = allocator.poll_event() {
            if let Event::Send { bytes, .. } = event
                && let Ok(Message::Prepare { ballot }) = Message::parse(&bytes, POOL.parse().unwrap())
            {
                return Some(ballot);
            }
        }
        None
    }

    fn wait_reason(allocator: &Allocator) -> String {
        let pending = allocator.status().pending;
        pending.first().unwrap().waits_for.to_string()
    }

    #[test]
    fn the_bootstrap_status_counts_missing_peers_and_names_those_that_have_not_agreed() {
        let mut allocator = allocator_with_request(BootstrapMode::Consensus(Some(5)), 4, &[1]);
        assert_eq!(
            wait_reason(&allocator),
            "waiting for 3 peers to divide the pool: 1 more must be within reach, \
             see 'weft host list'; not agreed so far: 02:00:00:00:00:02"
        );

        let ballot = first_prepared_ballot(&mut allocator).unwrap();
        let promise = Message::Promise { ballot, accepted: None }.emit(POOL.parse().unwrap());
        let later = allocator.replica.clock.read_at() + Duration::from_millis(10);
        allocator.handle_message(name(1), &promise, later).unwrap();
        assert_eq!(
            wait_reason(&allocator),
            "waiting for 3 peers to divide the pool: 1 more must be within reach, see 'weft host list'"
        );
    }

    #[test]
    fn an_observers_status_names_the_peers_asked_for_a_ring() {
        let alone = allocator_with_request(BootstrapMode::Observer, 0, &[]);
        assert!(wait_reason(&alone).contains("nobody else is within reach"));
        let two = allocator_with_request(BootstrapMode::Observer, 0, &[1, 2]);
        assert_eq!(
            wait_reason(&two),
            "waiting for the pool to be divided, which was asked of 02:00:00:00:00:02, 02:00:00:00:00:03"
        );
    }
}
