//! What a waiting request waits for, and which peers it depends on.
//!
//! Computed on demand, like the rest of the status.

use std::collections::BTreeSet;
use std::fmt;

use weft_wire::PeerName;

use crate::addr::{Addr, Cidr, Span};
use crate::allocator::Allocator;
use crate::event::Init;
use crate::requests::AddressRequest;
use crate::ring::{Ring, blocking};
use crate::space_requests::{Shortage, SpaceRequest};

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
        subnet: Cidr,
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
            Self::Bootstrap {
                quorum,
                known,
                from,
            } => {
                write!(f, "waiting for {quorum} peers to divide the pool")?;
                if known < quorum {
                    let lacking = quorum - known;
                    write!(
                        f,
                        ": {lacking} more must be within reach, see 'weft status targets'"
                    )?;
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
            Self::Space {
                subnet,
                from,
                unreachable,
                ring_full,
                no_lease,
            } => {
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
            Self::Electors {
                lacking,
                from,
                unreachable,
            } => {
                write!(
                    f,
                    "waiting for {lacking} more of the electors to acknowledge what this peer owns"
                )?;
                if !from.is_empty() {
                    write!(f, ": asked {}", listed(from))?;
                }
                if !unreachable.is_empty() {
                    write!(f, "; unreachable: {}", listed(unreachable))?;
                }
                Ok(())
            }
            Self::Owner {
                addr,
                owner,
                reachable,
                no_lease,
            } => {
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

impl Allocator {
    pub(crate) fn waits_for(&self, request: &AddressRequest) -> WaitsFor {
        let Some(ring) = &self.ring else {
            return self.waits_for_bootstrap();
        };
        let ours = match request {
            AddressRequest::Prime => false,
            AddressRequest::Allocate { subnet, .. } => {
                let own = ring.owned_by(self.config.us);
                own.iter().any(|s| s.overlaps(Span::hosts(*subnet)))
            }
            AddressRequest::Claim { addr, .. } => ring.owner_of(*addr) == Some(self.config.us),
        };
        let now = self.clock.read_at();
        if ours && !self.settling(now) && !self.is_leased(now) {
            return self.waits_for_electors(ring);
        }
        match request {
            // There is a ring already.
            AddressRequest::Prime => WaitsFor::Settling,
            // There is a request for space unless addresses are settling.
            AddressRequest::Allocate { subnet, .. } => {
                match self.space_requests.get(Shortage::Space(*subnet)) {
                    None => WaitsFor::Settling,
                    Some(request) => self.waits_for_space(ring, *subnet, request),
                }
            }
            AddressRequest::Claim { addr, .. } => {
                match (
                    self.space_requests.get(Shortage::Exact(*addr)),
                    ring.owner_of(*addr),
                ) {
                    (Some(request), Some(owner)) if owner != self.config.us => WaitsFor::Owner {
                        addr: *addr,
                        owner,
                        reachable: self.is_live(owner),
                        no_lease: request.waits_for_lease(),
                    },
                    (_, _) => WaitsFor::Settling,
                }
            }
        }
    }

    fn waits_for_electors(&self, ring: &Ring) -> WaitsFor {
        let now = self.clock.read_at();
        let us = self.config.us;
        let electors = ring.electorate().electors();
        let words = electors.iter().filter(|peer| self.has_renewed(**peer, now));
        let known = words.count() + usize::from(self.counts_itself(&electors));
        let lacking = blocking(electors.len()).saturating_sub(known);
        let others = electors
            .iter()
            .copied()
            .filter(|peer| *peer != us && !self.has_renewed(*peer, now));
        let (from, unreachable) = others.partition(|peer| self.is_live(*peer));
        WaitsFor::Electors {
            lacking: lacking.max(1),
            from,
            unreachable,
        }
    }

    fn waits_for_bootstrap(&self) -> WaitsFor {
        let live = self.live();
        if matches!(self.config.init, Init::Observer) {
            let from = live.into_iter().collect();
            return WaitsFor::Others { from };
        }
        let agreed = self.election.proposer.agreed();
        let voters = live.difference(&self.election.abstained);
        WaitsFor::Bootstrap {
            quorum: self.quorum(),
            known: 1 + voters.clone().count(),
            from: voters
                .filter(|peer| !agreed.contains(*peer))
                .copied()
                .collect(),
        }
    }

    fn waits_for_space(&self, ring: &Ring, subnet: Cidr, request: &SpaceRequest) -> WaitsFor {
        let overlaps = ring
            .ranges()
            .filter(|(span, _)| span.overlaps(Span::hosts(subnet)));
        let owners: BTreeSet<_> = overlaps.map(|(_, entry)| entry.owner).collect();
        let others = owners.into_iter().filter(|peer| *peer != self.config.us);
        let (live, unreachable): (Vec<_>, Vec<_>) = others.partition(|peer| self.is_live(*peer));
        WaitsFor::Space {
            subnet,
            from: request.to.map_or(live, |peer| vec![peer]),
            unreachable,
            ring_full: self.settling.ring_full,
            no_lease: request.waits_for_lease(),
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
    use crate::allocations::ContainerId;
    use crate::event::Event;
    use crate::message::Message;
    use crate::requests::RequestId;
    use crate::simulation::cluster::{config, name};

    const POOL: &str = "10.32.0.0/24";

    #[expect(
        clippy::disallowed_methods,
        reason = "an Instant can only be had from the clock"
    )]
    fn waiting(init: Init, targets: usize, reach: &[usize]) -> Allocator {
        let now = std::time::Instant::now();
        let config = config(0, POOL.parse().unwrap(), init, targets);
        let mut allocator = Allocator::new(config, None, [1; 32], now).unwrap();
        for n in reach {
            allocator.handle_connected(name(*n), now);
        }
        allocator.allocate(RequestId(1), ContainerId::new("c"), None, now);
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
             see 'weft status targets'; not agreed so far: 02:00:00:00:00:02"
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
        let later = allocator.clock.read_at() + Duration::from_millis(10);
        allocator.handle_message(name(1), &promise, later).unwrap();
        assert_eq!(
            words(&allocator),
            "waiting for 3 peers to divide the pool: 1 more must be within reach, see 'weft status targets'"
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
