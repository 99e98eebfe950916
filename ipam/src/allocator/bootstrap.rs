//! Bootstrap: makes the first ring when one is needed, in the way that the operator chose.
//!
//! That is by consensus if there are targets or other peers, at once from a seed list, and alone if there are
//! neither. An observer never makes a ring but asks the others to.

pub(crate) mod election;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use weft_wire::PeerName;

use crate::allocator::Allocator;
use crate::decision::Decree;
use crate::event::Init;
use crate::message::Message;
use crate::paxos::Ballot;
use crate::ring::{Ring, RingId, RingKind};
use election::{Outbox, Participants, random_bits};

/// How often an observer asks other peers to make a ring.
const START_INTERVAL: Duration = Duration::from_secs(5);

impl Allocator {
    /// Makes a ring if there is none and one is needed.
    pub(crate) fn seek_ring(&mut self, now: Instant) {
        if !self.needs_ring() {
            return;
        }
        let live = self.live();
        match &self.config.init {
            Init::Seed(names) => self.publish_ring(self.seeded_ring(names), now),
            Init::Observer => {
                if self.ask_again_at.is_none_or(|at| at <= now) {
                    self.ask_again_at = Some(now + START_INTERVAL);
                    self.send_all(&Message::Start);
                }
            }
            Init::Consensus(given) => {
                if given.is_none() && self.targets == 0 && live.is_empty() {
                    let founders = BTreeSet::from([self.config.us]);
                    let bits = random_bits(&mut self.rng);
                    self.found(RingKind::Standalone, &founders, bits, now);
                } else {
                    self.elect(&live, now);
                }
            }
        }
    }

    /// Whether there is no ring, and a request or an observer needs one.
    pub(crate) fn needs_ring(&self) -> bool {
        let pool = self.config.pool;
        let mut pending = self.pending.iter();
        self.ring.is_none() && (self.ring_requested || pending.any(|p| p.needs_ring(pool)))
    }

    /// When [`Self::seek_ring`] has something to do again.
    pub(crate) fn bootstrap_deadline(&self) -> Option<Instant> {
        if !self.needs_ring() {
            return None;
        }
        match &self.config.init {
            Init::Seed(_) => None,
            Init::Observer => self.ask_again_at,
            Init::Consensus(_) => self.election.proposer.deadline(),
        }
    }

    /// How many peers must agree.
    pub(crate) fn quorum(&self) -> usize {
        let expected = match &self.config.init {
            Init::Consensus(Some(given)) => *given,
            Init::Consensus(None) | Init::Seed(_) | Init::Observer => {
                let live = self.live();
                let voters = live.difference(&self.election.abstained).count();
                1 + self.targets.max(voters)
            }
        };
        expected / 2 + 1
    }

    /// An observer asks for a ring.
    pub(crate) fn handle_start(&mut self, from: PeerName) {
        match (&self.ring, &self.config.init) {
            (Some(_), _) => self.send_ring(from, 0),
            (None, Init::Seed(_) | Init::Consensus(_)) => self.ring_requested = true,
            (None, Init::Observer) => {}
        }
    }

    pub(crate) fn handle_prepare(&mut self, from: PeerName, ballot: Ballot, now: Instant) {
        if self.may_vote(from, now) {
            let reply = self.election.handle_prepare(ballot);
            self.dirty();
            self.send(from, &reply);
        }
    }

    pub(crate) fn handle_accept(&mut self, from: PeerName, ballot: Ballot, decree: &Decree, now: Instant) {
        if self.may_vote(from, now) {
            let reply = self.election.handle_accept(ballot, decree);
            self.dirty();
            self.send(from, &reply);
        }
    }

    pub(crate) fn handle_accepted(&mut self, from: PeerName, ballot: Ballot, now: Instant) {
        let quorum = self.quorum();
        let chosen = self.election.handle_accepted(from, ballot, quorum);
        if let Some(decree) = chosen.filter(|_| self.ring.is_none()) {
            self.found_decreed(&decree, now);
        }
    }

    /// Whether we vote; if not, the proposer is told why.
    fn may_vote(&mut self, from: PeerName, now: Instant) -> bool {
        if self.ring.is_none() {
            match &self.config.init {
                Init::Consensus(_) => return true,
                Init::Observer => {
                    self.send(from, &Message::Abstain);
                    return false;
                }
                Init::Seed(names) => self.publish_ring(self.seeded_ring(names), now),
            }
        }
        self.send_ring(from, 0);
        false
    }

    fn elect(&mut self, live: &BTreeSet<PeerName>, now: Instant) {
        let participants = Participants { us: self.config.us, reachable: live, quorum: self.quorum() };
        let mut out = Outbox::new();
        let before = self.election.acceptor.clone();
        let chosen = self.election.step(participants, &mut self.rng, &mut out, now);
        if self.election.acceptor != before {
            self.dirty();
        }
        for (to, message) in out {
            self.send(to, &message);
        }
        if let Some(decree) = chosen {
            self.found_decreed(&decree, now);
        }
    }

    fn found_decreed(&mut self, decree: &Decree, now: Instant) {
        self.found(RingKind::Consensus, &decree.founders, decree.bits.0, now);
    }

    fn seeded_ring(&self, names: &[PeerName]) -> Ring {
        Ring::seeded(self.config.pool, &names.iter().copied().collect())
    }

    fn found(&mut self, kind: RingKind, founders: &BTreeSet<PeerName>, bits: u128, now: Instant) {
        let ring = Ring::bootstrap(self.config.pool, RingId { kind, bits }, founders);
        self.publish_ring(ring, now);
    }
}
