//! Bootstrap: creates the first ring when one is needed, by the method that the operator chose.
//!
//! A peer with a seed list creates the ring at once. Otherwise it uses consensus if there are targets or other peers,
//! and creates the ring alone if there are neither. An observer never creates a ring but asks the other peers to.

pub(crate) mod election;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rand_core::Rng;
use weft_wire::PeerName;

use crate::addr::Subnet;
use crate::allocator::replica::Replica;
use crate::decision::Decree;
use crate::event::BootstrapMode;
use crate::message::Message;
use crate::paxos::{Acceptor, Ballot};
use crate::requests::Pending;
use crate::ring::{Ring, RingId, RingKind};
use election::{Election, Outbox, Participants, random_bits};

/// The interval at which an observer repeats its request that other peers create a ring, in case it was lost.
const OBSERVER_RING_REQUEST_INTERVAL: Duration = Duration::from_secs(5);
/// The shortest delay before a newly reachable peer is asked to vote. Up to as much again is added at random, so that
/// two peers rarely propose at the same time.
const BOOTSTRAP_PROPOSAL_DELAY_MS: u64 = 50;

/// This peer's state in the creation of the first ring. Methods that create the ring return it, for the allocator to
/// publish.
#[derive(Debug, Clone)]
pub(crate) struct Bootstrap {
    pub(crate) election: Election,
    /// The number of peers that the operator named as targets.
    pub(crate) targets: usize,
    /// True if an observer has asked this peer to create a ring.
    ring_requested: bool,
    /// The time at which this peer, as an observer, next asks for a ring.
    ask_again_at: Option<Instant>,
}

impl Bootstrap {
    pub(crate) fn new(targets: usize) -> Self {
        Self { election: Election::new(Acceptor::default()), targets, ring_requested: false, ask_again_at: None }
    }

    /// Stops the bootstrap, because there is a ring.
    pub(crate) fn stop(&mut self) {
        self.ring_requested = false;
        self.election.proposer.stop();
    }

    /// Brings the next proposal or request for a ring forward, because more peers have become reachable.
    pub(crate) fn hurry(&mut self, rng: &mut impl Rng, now: Instant) {
        let jitter = BOOTSTRAP_PROPOSAL_DELAY_MS + rng.next_u64() % BOOTSTRAP_PROPOSAL_DELAY_MS;
        self.election.proposer.hurry(now + Duration::from_millis(jitter));
        self.ask_again_at = None;
    }

    /// Creates a ring, or takes the next step towards one, if there is none and one is needed.
    pub(crate) fn seek_ring(&mut self, replica: &mut Replica, pending: &[Pending], now: Instant) -> Option<Ring> {
        if !self.needs_ring(replica, pending) {
            return None;
        }
        let live = replica.live_peers();
        match replica.config.init {
            BootstrapMode::Seed(_) => seeded_ring(replica),
            BootstrapMode::Observer => {
                if self.ask_again_at.is_none_or(|at| at <= now) {
                    self.ask_again_at = Some(now + OBSERVER_RING_REQUEST_INTERVAL);
                    replica.send_all(&Message::Start);
                }
                None
            }
            BootstrapMode::Consensus(None) if self.targets == 0 && live.is_empty() => {
                let id = RingId { kind: RingKind::Standalone, bits: random_bits(&mut replica.rng) };
                Some(Ring::bootstrap(replica.config.pool, id, &BTreeSet::from([replica.config.us])))
            }
            BootstrapMode::Consensus(_) => self.elect(replica, &live, now),
        }
    }

    /// Returns whether there is no ring although a request or an observer needs one.
    pub(crate) fn needs_ring(&self, replica: &Replica, pending: &[Pending]) -> bool {
        let pool = replica.config.pool;
        replica.ring.is_none() && (self.ring_requested || pending.iter().any(|request| request.needs_ring(pool)))
    }

    /// Returns the time at which [`Self::seek_ring`] is next due.
    pub(crate) fn deadline(&self, replica: &Replica, pending: &[Pending]) -> Option<Instant> {
        if !self.needs_ring(replica, pending) {
            return None;
        }
        match &replica.config.init {
            BootstrapMode::Seed(_) => None,
            BootstrapMode::Observer => self.ask_again_at,
            BootstrapMode::Consensus(_) => self.election.proposer.deadline(),
        }
    }

    /// Returns the number of peers that must agree on the first ring.
    pub(crate) fn quorum(&self, replica: &Replica) -> usize {
        let expected = match &replica.config.init {
            BootstrapMode::Consensus(Some(given)) => *given,
            BootstrapMode::Consensus(None) | BootstrapMode::Seed(_) | BootstrapMode::Observer => {
                let live = replica.live_peers();
                let voters = live.difference(&self.election.abstained).count();
                1 + self.targets.max(voters)
            }
        };
        expected / 2 + 1
    }

    /// Handles an observer's request for a ring.
    pub(crate) fn handle_start(&mut self, replica: &mut Replica, from: PeerName) {
        match (&replica.ring, &replica.config.init) {
            (Some(_), _) => replica.send_ring(from, 0),
            (None, BootstrapMode::Seed(_) | BootstrapMode::Consensus(_)) => self.ring_requested = true,
            (None, BootstrapMode::Observer) => {}
        }
    }

    pub(crate) fn handle_prepare(&mut self, replica: &mut Replica, from: PeerName, ballot: Ballot) {
        if may_vote(replica, from) {
            let reply = self.election.handle_prepare(ballot);
            replica.mark_dirty();
            replica.send(from, &reply);
        }
    }

    pub(crate) fn handle_accept(&mut self, replica: &mut Replica, from: PeerName, ballot: Ballot, decree: &Decree) {
        if may_vote(replica, from) {
            let reply = self.election.handle_accept(ballot, decree);
            replica.mark_dirty();
            replica.send(from, &reply);
        }
    }

    pub(crate) fn handle_accepted(&mut self, replica: &Replica, from: PeerName, ballot: Ballot) -> Option<Ring> {
        let quorum = self.quorum(replica);
        let decree = self.election.handle_accepted(from, ballot, quorum)?;
        if replica.ring.is_some() {
            return None;
        }
        Some(decreed_ring(replica.config.pool, &decree))
    }

    fn elect(&mut self, replica: &mut Replica, live: &BTreeSet<PeerName>, now: Instant) -> Option<Ring> {
        let participants = Participants { us: replica.config.us, reachable: live, quorum: self.quorum(replica) };
        let mut out = Outbox::new();
        let before = self.election.acceptor.clone();
        let chosen = self.election.step(participants, &mut replica.rng, &mut out, now);
        if self.election.acceptor != before {
            replica.mark_dirty();
        }
        for (to, message) in out {
            replica.send(to, &message);
        }
        chosen.map(|decree| decreed_ring(replica.config.pool, &decree))
    }
}

/// Returns the ring for the operator's seed list, if there is such a list and no ring yet.
pub(crate) fn seeded_ring(replica: &Replica) -> Option<Ring> {
    match (&replica.ring, &replica.config.init) {
        (None, BootstrapMode::Seed(names)) => Some(Ring::seeded(replica.config.pool, &names.iter().copied().collect())),
        (Some(_), _) | (None, BootstrapMode::Consensus(_) | BootstrapMode::Observer) => None,
    }
}

fn decreed_ring(pool: Subnet, decree: &Decree) -> Ring {
    Ring::bootstrap(pool, RingId { kind: RingKind::Consensus, bits: decree.bits.0 }, &decree.founders)
}

/// Returns whether this peer votes on the first ring. If it does not, it sends the proposer an abstention or its ring.
fn may_vote(replica: &mut Replica, proposer: PeerName) -> bool {
    match (&replica.ring, &replica.config.init) {
        (None, BootstrapMode::Consensus(_)) => return true,
        (None, BootstrapMode::Observer) => replica.send(proposer, &Message::Abstain),
        (Some(_), _) | (None, BootstrapMode::Seed(_)) => replica.send_ring(proposer, 0),
    }
    false
}
