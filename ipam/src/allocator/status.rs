//! The status of an allocator, for people and for metrics.
//!
//! It is computed on demand.
//!
//! So is what a waiting request waits for, and which peers it depends on.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use weft_wire::PeerName;

use crate::ContainerId;
use crate::addr::{Addr, Span, Subnet};
use crate::allocations::Hold;
use crate::allocator::Allocator;
use crate::event::Init;
use crate::requests::{AddressRequest, RequestId};
use crate::ring::{Ring, RingId, blocking};
use crate::space_requests::{Shortage, SpaceRequest};

/// The status of the allocator of one pool.
#[derive(Debug, Clone, PartialEq)]
pub struct Status {
    /// A summary.
    pub state: State,
    /// The pool.
    pub pool: Subnet,
    /// The subnet for requests that name none.
    pub default_subnet: Subnet,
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
    /// Whether our ring gives this peer any address.
    pub fn is_owner(&self) -> bool {
        self.replica.ring.as_ref().is_some_and(|ring| !ring.owned_by(self.replica.config.us).is_empty())
    }

    /// Whether this peer gives out no new address, because it lacks a lease.
    pub fn is_fenced(&self) -> bool {
        !self.is_leased(self.replica.clock.read_at())
    }

    /// The current status.
    pub fn status(&self) -> Status {
        let ring = self.replica.ring.as_ref();
        Status {
            state: self.state(),
            pool: self.replica.config.pool,
            default_subnet: self.replica.config.default_subnet,
            ring: ring.map(Ring::id),
            founders: ring.map(|r| r.founders().to_vec()).unwrap_or_default(),
            owners: self.owners(),
            active: self.replica.space.active(),
            ranges: ring.map_or(0, |ring| ring.entries().len()),
            reachable: self.replica.live().into_iter().collect(),
            pending: self.pending_requests(),
            unsettled: self.unsettled_list(),
            conflicts: self.conflicts(),
            electors: self.elector_list(),
            leased: self.is_leased(self.replica.clock.read_at()),
            takeovers: self.takeovers(),
            malformed: self.malformed,
        }
    }

    fn state(&self) -> State {
        let Some(ring) = &self.replica.ring else {
            return match &self.replica.config.init {
                _ if !self.bootstrap.needs_ring(&self.replica, &self.pending) => State::Idle,
                Init::Observer => State::Priming,
                Init::Consensus(_) | Init::Seed(_) => State::AwaitingConsensus {
                    quorum: self.bootstrap.quorum(&self.replica),
                    known: 1 + self.replica.live().len(),
                },
            };
        };
        let us = self.replica.config.us;
        let mut owners = ring.owners().into_keys();
        if !owners.any(|owner| owner == us || self.replica.is_live(owner)) {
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
        let owners = self.replica.ring.as_ref().map(Ring::owners).unwrap_or_default();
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
        self.replica
            .ring
            .as_ref()
            .map(|ring| ring.electorate().electors())
            .into_iter()
            .flatten()
            .map(|peer| Elector {
                peer,
                reachable: peer == us || self.replica.is_live(peer),
                acked: self.lease.acked_age(&self.replica, peer, now),
                refuses: self.lease.is_refused_by(peer),
            })
            .collect()
    }

    /// The owners and electors out of reach; empty if we are no elector.
    fn takeovers(&self) -> Vec<PendingTakeover> {
        let now = self.replica.clock.read_at();
        let Some(ring) = &self.replica.ring else {
            return Vec::new();
        };
        let electors = ring.electorate().electors();
        if !electors.contains(&self.replica.config.us) {
            return Vec::new();
        }
        let quorum = self.replica.electors_here(&electors) >= self.replica.votes_needed(&electors);
        self.replica
            .missing(ring)
            .into_iter()
            .map(|peer| PendingTakeover {
                peer,
                silent: self.renewals.silence(&self.replica, peer, now),
                left: self.renewals.until_takeover(&self.replica, peer, now),
                quorum,
            })
            .collect()
    }

    /// Addresses held here that are being claimed from their owner.
    pub fn unsettled_list(&self) -> Vec<Unsettled> {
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

    /// Containers that lost their address to another peer.
    pub fn conflicts(&self) -> Vec<Conflict> {
        let conflicts = self.replica.space.iter().filter_map(|(container, addr, holding)| match holding.hold {
            Hold::Settled | Hold::Unsettled => None,
            Hold::Conflict(holder) => {
                Some(Conflict { container: container.clone(), addr, prefix: holding.prefix, holder })
            }
        });
        conflicts.collect()
    }

    pub(crate) fn waits_for(&self, request: &AddressRequest) -> WaitsFor {
        let Some(ring) = &self.replica.ring else {
            return self.waits_for_bootstrap();
        };
        let ours = match request {
            AddressRequest::Prime => false,
            AddressRequest::Allocate { subnet, .. } => {
                let own = ring.owned_by(self.replica.config.us);
                own.iter().any(|s| s.overlaps(Span::hosts(*subnet)))
            }
            AddressRequest::Claim { addr, .. } => ring.owner_of(*addr) == Some(self.replica.config.us),
        };
        let now = self.replica.clock.read_at();
        if ours && !self.settling.is_waiting(&self.replica, now) && !self.is_leased(now) {
            return self.waits_for_electors(ring);
        }
        match request {
            // There is a ring already.
            AddressRequest::Prime => WaitsFor::Settling,
            // There is a request for space unless addresses are settling.
            AddressRequest::Allocate { subnet, .. } => match self.space_requests.get(Shortage::Space(*subnet)) {
                None => WaitsFor::Settling,
                Some(request) => self.waits_for_space(ring, *subnet, request),
            },
            AddressRequest::Claim { addr, .. } => {
                match (self.space_requests.get(Shortage::Exact(*addr)), ring.owner_of(*addr)) {
                    (Some(request), Some(owner)) if owner != self.replica.config.us => WaitsFor::Owner {
                        addr: *addr,
                        owner,
                        reachable: self.replica.is_live(owner),
                        no_lease: request.waits_for_lease(),
                    },
                    (_, _) => WaitsFor::Settling,
                }
            }
        }
    }

    fn waits_for_electors(&self, ring: &Ring) -> WaitsFor {
        let now = self.replica.clock.read_at();
        let us = self.replica.config.us;
        let electors = ring.electorate().electors();
        let words = electors.iter().filter(|peer| self.lease.has_renewed(&self.replica, **peer, now));
        let known = words.count() + usize::from(self.takeover.counts_itself(&self.replica, &electors));
        let lacking = blocking(electors.len()).saturating_sub(known);
        let others =
            electors.iter().copied().filter(|peer| *peer != us && !self.lease.has_renewed(&self.replica, *peer, now));
        let (from, unreachable) = others.partition(|peer| self.replica.is_live(*peer));
        WaitsFor::Electors { lacking: lacking.max(1), from, unreachable }
    }

    fn waits_for_bootstrap(&self) -> WaitsFor {
        let live = self.replica.live();
        if matches!(self.replica.config.init, Init::Observer) {
            let from = live.into_iter().collect();
            return WaitsFor::Others { from };
        }
        let agreed = self.bootstrap.election.proposer.agreed();
        let voters = live.difference(&self.bootstrap.election.abstained);
        WaitsFor::Bootstrap {
            quorum: self.bootstrap.quorum(&self.replica),
            known: 1 + voters.clone().count(),
            from: voters.filter(|peer| !agreed.contains(*peer)).copied().collect(),
        }
    }

    fn waits_for_space(&self, ring: &Ring, subnet: Subnet, request: &SpaceRequest) -> WaitsFor {
        let overlaps = ring.ranges().filter(|(span, _)| span.overlaps(Span::hosts(subnet)));
        let owners: BTreeSet<_> = overlaps.map(|(_, entry)| entry.owner).collect();
        let others = owners.into_iter().filter(|peer| *peer != self.replica.config.us);
        let (live, unreachable): (Vec<_>, Vec<_>) = others.partition(|peer| self.replica.is_live(*peer));
        WaitsFor::Space {
            subnet,
            from: request.to.map_or(live, |peer| vec![peer]),
            unreachable,
            ring_full: self.ring_full,
            no_lease: request.waits_for_lease(),
        }
    }
}

/// What a request waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WaitsFor {
    /// Enough peers to agree on the first ring.
    Bootstrap {
        /// How many must agree.
        quorum: usize,
        /// How many there are, us included.
        known: usize,
        /// Those that have not agreed so far.
        from: Vec<PeerName>,
    },
    /// Others to make a ring, since this peer is an observer.
    Others {
        /// The peers that were asked.
        from: Vec<PeerName>,
    },
    /// Addresses to settle after a change of the ring.
    Settling,
    /// Space in a subnet.
    Space {
        /// The subnet.
        subnet: Subnet,
        /// The peer that was asked last, or else all owners of part of it within reach.
        from: Vec<PeerName>,
        /// The owners of part of it out of reach.
        unreachable: Vec<PeerName>,
        /// The last refusal was because the ring has too many entries.
        ring_full: bool,
        /// An owner has space but no lease on it.
        no_lease: bool,
    },
    /// Electors to acknowledge what we own.
    Electors {
        /// How many more it takes.
        lacking: usize,
        /// Those within reach that have not.
        from: Vec<PeerName>,
        /// Those out of reach.
        unreachable: Vec<PeerName>,
    },
    /// The owner of an address.
    Owner {
        /// The address.
        addr: Addr,
        /// Its owner.
        owner: PeerName,
        /// Whether the owner is within reach.
        reachable: bool,
        /// The owner has no lease on it.
        no_lease: bool,
    },
}

impl fmt::Display for WaitsFor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bootstrap { quorum, known, from } => {
                write!(f, "waiting for {quorum} peers to divide the pool")?;
                if known < quorum {
                    let lacking = quorum - known;
                    write!(f, ": {lacking} more must be within reach, see 'weft host list'")?;
                }
                if !from.is_empty() {
                    write!(f, "; not agreed so far: {}", listed(from))?;
                }
                Ok(())
            }
            Self::Others { from } if from.is_empty() => f.write_str(
                "waiting for a peer that may divide the pool: an observer never does, and nobody else is within reach",
            ),
            Self::Others { from } => {
                write!(f, "waiting for the pool to be divided, which was asked of {}", listed(from))
            }
            Self::Settling => f.write_str("waiting for addresses to settle after two rings met"),
            Self::Space { subnet, from, unreachable, ring_full, no_lease } => {
                write!(f, "waiting for {subnet} space from {}", listed(from))?;
                if !unreachable.is_empty() {
                    write!(f, "; unreachable: {}", listed(unreachable))?;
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
                    write!(f, ": asked {}", listed(from))?;
                }
                if !unreachable.is_empty() {
                    write!(f, "; unreachable: {}", listed(unreachable))?;
                }
                Ok(())
            }
            Self::Owner { addr, owner, reachable, no_lease } => {
                let lack = match (reachable, no_lease) {
                    (false, _) => ", unreachable",
                    (true, true) => ", which waits for the electors itself",
                    (true, false) => "",
                };
                write!(f, "waiting for {addr} from its owner {owner}{lack}")
            }
        }
    }
}

fn listed(peers: &[PeerName]) -> String {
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
    fn waiting(init: Init, targets: usize, reach: &[usize]) -> Allocator {
        let now = std::time::Instant::now();
        let config = config(0, POOL.parse().unwrap(), init, targets);
        let mut allocator = Allocator::new(config, None, [1; 32], now).unwrap();
        for n in reach {
            allocator.handle_connected(name(*n), now);
        }
        allocator.allocate(RequestId(1), ContainerId::new("c").unwrap(), None, now);
        allocator
    }

    fn words(allocator: &Allocator) -> String {
        let pending = allocator.status().pending;
        pending.first().unwrap().waits_for.to_string()
    }

    #[test]
    fn a_bootstrap_says_how_many_are_missing_and_who_has_not_agreed() {
        let mut allocator = waiting(Init::Consensus(Some(5)), 4, &[1]);
        assert_eq!(
            words(&allocator),
            "waiting for 3 peers to divide the pool: 1 more must be within reach, \
             see 'weft host list'; not agreed so far: 02:00:00:00:00:02"
        );
        let events = std::iter::from_fn(|| allocator.poll_event());
        let mut ballots = events.filter_map(|event| {
            let Event::Send { bytes, .. } = event else {
                return None;
            };
            let message = Message::parse(&bytes, POOL.parse().unwrap());
            let Ok(Message::Prepare { ballot }) = message else {
                return None;
            };
            Some(ballot)
        });
        let ballot = ballots.next().unwrap();
        drop(ballots);
        let accepted = None;
        let promise = Message::Promise { ballot, accepted }.emit(POOL.parse().unwrap());
        let later = allocator.replica.clock.read_at() + Duration::from_millis(10);
        allocator.handle_message(name(1), &promise, later).unwrap();
        assert_eq!(
            words(&allocator),
            "waiting for 3 peers to divide the pool: 1 more must be within reach, see 'weft host list'"
        );
    }

    #[test]
    fn an_observer_says_whom_it_asked() {
        let alone = waiting(Init::Observer, 0, &[]);
        assert!(words(&alone).contains("nobody else is within reach"));
        let two = waiting(Init::Observer, 0, &[1, 2]);
        assert_eq!(
            words(&two),
            "waiting for the pool to be divided, which was asked of 02:00:00:00:00:02, 02:00:00:00:00:03"
        );
    }
}
