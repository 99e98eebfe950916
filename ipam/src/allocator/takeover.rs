//! Takeover of dead peers: the electors decide who is dead, who gets their ranges, and who is an elector.
//!
//! Decision `k` is made by a majority of the electors that decision `k - 1` named: by Paxos like the first
//! ring, with a new acceptor for each `k`. An elector proposes one when a peer has been silent for long enough,
//! or when another peer can become an elector. Any elector completes a decision that was left unfinished.
//!
//! Invariants: an acceptor saves its state before it replies. It votes to take ranges over only after their
//! owners have been silent for long enough. A decision names the ranges, so it has the same effect in every
//! ring.

mod voter;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use weft_wire::PeerName;

use crate::addr::{Addr, Span};
use crate::allocator::Allocator;
use crate::lease_rules::Rule;
use crate::message::{ElectorMessage, Message};
use crate::paxos::{Promises, Proposer, accepted_before};
use crate::ring::{MAX_ELECTORS, MAX_EPOCHS, Ring, RingId, majority};

use crate::decision::{Decision, MAX_SPANS, MAX_TAKEN};
use crate::state::Votes;

/// The shortest time between two searches for peers to take over.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long an elector waits for each elector with a smaller name, so that usually only one proposes.
const PROPOSER_DELAY: Duration = Duration::from_secs(2);

/// Our part in the consensus.
#[derive(Debug, Clone)]
pub(crate) struct TakeoverConsensus {
    votes: Votes,
    proposer: Proposer<Decision>,
    /// Addresses in use at the peers that our proposal takes over, as far as the electors that accepted it
    /// know.
    used: BTreeSet<Addr>,
    /// When [`Allocator::step_takeover`] has something to do again.
    due: Option<Instant>,
    /// When we last looked for something to decide, which takes a walk through the ring.
    looked: Option<Instant>,
}

impl TakeoverConsensus {
    pub(crate) fn new(votes: Votes) -> Self {
        Self {
            proposer: Proposer::new(&votes.acceptor),
            votes,
            used: BTreeSet::new(),
            due: None,
            looked: None,
        }
    }

    pub(crate) const fn votes(&self) -> &Votes {
        &self.votes
    }

    /// Starts on another decision; `false` if that one is under way already.
    pub(crate) fn begin(&mut self, ring: RingId, number: u32) -> bool {
        let about = Some((ring, number));
        if self.votes.about == about {
            return false;
        }
        let votes = Votes {
            about,
            ..Votes::default()
        };
        *self = Self::new(votes);
        true
    }

    pub(crate) fn accepted(&self) -> Option<&Decision> {
        self.votes
            .acceptor
            .accepted
            .as_ref()
            .map(|(_, decision)| decision)
    }

    /// Whether the decision that we accepted, if any, keeps these electors.
    pub(crate) fn electors_stay(&self, electors: &BTreeSet<PeerName>) -> bool {
        let accepted = self.accepted();
        accepted.is_none_or(|decision| decision.electors == *electors)
    }

    pub(crate) const fn deadline(&self) -> Option<Instant> {
        self.due
    }
}

impl Allocator {
    /// Proposes a decision if there is something to decide, and goes on with the current one.
    pub(crate) fn step_takeover(&mut self, now: Instant) {
        let next_look = self.takeover.looked.map(|at| at + CHECK_INTERVAL);
        if let Some(at) = next_look.filter(|at| *at > now && !self.takeover.proposer.is_active()) {
            self.takeover.due = Some(at);
            return;
        }
        self.takeover.looked = Some(now);
        let next = self
            .ring
            .as_ref()
            .and_then(|ring| self.next_silence(ring, now));
        let Some(decision) = self.next_decision(now) else {
            self.takeover.proposer.stop();
            self.takeover.due = next;
            return;
        };
        let turns = u32::try_from(self.turn()).unwrap_or(u32::MAX);
        self.takeover
            .proposer
            .begin_at(now + PROPOSER_DELAY.saturating_mul(turns));
        if self.takeover.proposer.is_due(now) {
            self.prepare_decision(now);
        }
        self.propose_decision(decision, now);
        let proposer = self.takeover.proposer.deadline();
        self.takeover.due = proposer.into_iter().chain(next).min();
    }

    /// The decision that we would propose, if there is one and enough electors are within reach.
    fn next_decision(&self, now: Instant) -> Option<Decision> {
        let ring = self.ring.as_ref()?;
        let us = self.config.us;
        let electors = ring.electorate().electors();
        if !electors.contains(&us) || self.electors_here(&electors) < self.votes_needed(&electors) {
            return None;
        }
        self.proposal(ring, &electors, now).or_else(|| {
            // Nothing new, but an unfinished decision must be completed.
            self.takeover.accepted().map(|_| Decision {
                taken: BTreeSet::new(),
                new_owner: us,
                electors,
                spans: Vec::new(),
            })
        })
    }

    fn proposal(
        &self,
        ring: &Ring,
        electors: &BTreeSet<PeerName>,
        now: Instant,
    ) -> Option<Decision> {
        let new_owner = self.config.us;
        let waits = self.config.rules.is_enforced(Rule::TakeoverAge);
        let silent =
            |peer: &PeerName| !waits || self.silence(*peer, now) >= self.config.times.takeover;
        let missing = self.missing(ring).into_iter();
        let taken: BTreeSet<_> = missing.filter(silent).take(MAX_TAKEN).collect();
        let room = ring.epochs().len() < MAX_EPOCHS / 2;
        if !taken.is_empty() && room {
            return Some(Decision {
                electors: electors.difference(&taken).copied().collect(),
                new_owner,
                spans: ranges_of(ring, &taken),
                taken,
            });
        }
        let more = self
            .candidate(ring, now)
            .filter(|_| electors.len() < MAX_ELECTORS)?;
        let mut electors = electors.clone();
        electors.insert(more);
        Some(Decision {
            taken: BTreeSet::new(),
            new_owner,
            electors,
            spans: Vec::new(),
        })
    }

    pub(crate) fn electors_here(&self, electors: &BTreeSet<PeerName>) -> usize {
        let us = self.config.us;
        electors
            .iter()
            .filter(|e| **e == us || self.is_live(**e))
            .count()
    }

    pub(crate) fn votes_needed(&self, electors: &BTreeSet<PeerName>) -> usize {
        if self.config.rules.is_enforced(Rule::ElectorQuorum) {
            majority(electors.len())
        } else {
            1
        }
    }

    /// How many electors within reach have a smaller name than ours.
    fn turn(&self) -> usize {
        let us = self.config.us;
        let before = |elector: &&PeerName| **elector < us && self.is_live(**elector);
        self.ring
            .as_ref()
            .map(|ring| ring.electorate().electors())
            .map_or(0, |electors| electors.iter().filter(before).count())
    }

    fn prepare_decision(&mut self, now: Instant) {
        let takeover = &mut self.takeover;
        let acceptor = &mut takeover.votes.acceptor;
        let ballot = takeover
            .proposer
            .prepare(self.config.us, acceptor, &mut self.rng, now);
        let Some(ballot) = ballot else {
            return;
        };
        self.dirty();
        let digest = self.digest;
        self.send_to_electors(|number| ElectorMessage::Prepare {
            number,
            ballot,
            digest,
        });
    }

    /// Proposes a decision once enough electors have promised: ours, or one that may have been chosen already.
    fn propose_decision(&mut self, ours: Decision, now: Instant) {
        let Some(ring) = &self.ring else {
            return;
        };
        let electors = ring.electorate().electors();
        let needed = self.votes_needed(&electors);
        let here = self.electors_here(&electors);
        let from_all = |promises: &Promises<Decision>| promises.len() >= here;
        let promises = self.takeover.proposer.promises(needed, from_all, now);
        let Some((ballot, promises)) = promises else {
            return;
        };
        let decision = match accepted_before(promises) {
            Some(decision) if may_be_chosen(decision, promises, ring, needed) => decision.clone(),
            Some(_) | None => ours,
        };
        if !self.vote(ballot, &decision, now) {
            return; // until the next attempt
        }
        self.takeover.used = self.used_by(&decision.taken);
        let accepted = BTreeSet::from([self.config.us]);
        self.takeover.proposer.propose(decision.clone(), accepted);
        self.send_to_electors(|number| ElectorMessage::Accept {
            number,
            ballot,
            decision: decision.clone(),
        });
        self.enact_if_agreed(now);
    }

    fn send_to_electors(&mut self, message: impl Fn(u32) -> ElectorMessage) {
        let Some(ring) = &self.ring else {
            return;
        };
        let (id, number) = (ring.id(), ring.electorate().next_decision());
        let us = self.config.us;
        let electors = ring.electorate().electors();
        for elector in electors.into_iter().filter(|e| *e != us) {
            if self.is_live(elector) {
                let (ring, message) = (id, message(number));
                self.send(elector, &Message::Elector { ring, message });
            }
        }
    }

    /// Handles a message to or from an elector.
    pub(crate) fn handle_elector_message(
        &mut self,
        from: PeerName,
        id: RingId,
        message: ElectorMessage,
        now: Instant,
    ) {
        match message {
            ElectorMessage::RenewLease { renewal } => self.handle_renewal(from, id, renewal, now),
            ElectorMessage::Acked {
                nonce,
                wants_addresses,
            } if self.has_ring(id) => self.handle_acked(from, nonce, wants_addresses),
            ElectorMessage::Refused { nonce } if self.has_ring(id) => {
                self.handle_refused(from, nonce)
            }
            ElectorMessage::Used { mark, addrs } => self.handle_used(from, id, mark, addrs),
            ElectorMessage::Prepare {
                number,
                ballot,
                digest,
            } => self.handle_ballot(from, id, number, ballot, digest),
            ElectorMessage::Accept {
                number,
                ballot,
                decision,
            } => {
                if self.in_step(from, id, number) {
                    self.handle_vote(from, ballot, &decision, now);
                }
            }
            ElectorMessage::Promise {
                number,
                ballot,
                accepted,
            } if self.is_about(id, number) => {
                self.takeover
                    .proposer
                    .handle_promise(from, ballot, accepted);
            }
            ElectorMessage::Accepted {
                number,
                ballot,
                used,
            } if self.is_about(id, number) => {
                if self.takeover.proposer.handle_accepted(from, ballot) {
                    self.takeover.used.extend(used);
                    self.enact_if_agreed(now);
                }
            }
            ElectorMessage::Outbid {
                number,
                ballot,
                promised,
            } if self.is_about(id, number) => {
                self.takeover.proposer.handle_outbid(ballot, promised);
            }
            ElectorMessage::Acked { .. }
            | ElectorMessage::Refused { .. }
            | ElectorMessage::Promise { .. }
            | ElectorMessage::Accepted { .. }
            | ElectorMessage::Outbid { .. } => {}
        }
    }

    fn is_about(&self, id: RingId, number: u32) -> bool {
        self.takeover.votes.about == Some((id, number))
    }

    /// Applies the decision to the ring once enough electors have accepted it.
    fn enact_if_agreed(&mut self, now: Instant) {
        let Some(ring) = &self.ring else {
            return;
        };
        let electors = ring.electorate().electors();
        let needed = self.votes_needed(&electors);
        let enough =
            |accepted: &BTreeSet<PeerName>| accepted.intersection(&electors).count() >= needed;
        let Some(decision) = self.takeover.proposer.chosen(enough).cloned() else {
            return;
        };
        let used = std::mem::take(&mut self.takeover.used);
        let number = ring.electorate().next_decision();
        let new_epoch = self.config.rules.is_enforced(Rule::Epoch);
        let mut ring = ring.clone();
        let spans = decision.ranges();
        ring.enact(
            number,
            &decision.electors,
            &spans,
            decision.new_owner,
            new_epoch,
        );
        if decision.new_owner == self.config.us {
            let until = self.clock.uptime(now) + self.config.times.quarantine;
            self.space.quarantines.add(decision.taken, used, until);
        }
        // A peer that was taken over may be within reach. It claims what its containers hold first.
        self.await_settling_of(&ring, now);
        self.publish_ring(ring, now);
    }
}

/// What these peers own, adjacent ranges joined; as much as one decision takes.
fn ranges_of(ring: &Ring, peers: &BTreeSet<PeerName>) -> Vec<(Addr, Addr)> {
    let owned = ring.ranges().filter(|(_, e)| peers.contains(&e.owner));
    let mut spans = Span::coalesce(owned.map(|(span, _)| span));
    spans.truncate(MAX_SPANS);
    spans.into_iter().filter_map(Span::ends).collect()
}

/// Whether enough electors may have accepted a decision: all but those that promised without having accepted
/// it, and those that it takes over, which never accept it. Removed electors count too.
fn may_be_chosen(
    decision: &Decision,
    promises: &Promises<Decision>,
    ring: &Ring,
    needed: usize,
) -> bool {
    let free = |peer: &PeerName| promises.get(peer).is_some_and(Option::is_none);
    let electors = ring.electorate().named().iter();
    electors
        .filter(|peer| !free(peer) && !decision.taken.contains(peer))
        .count()
        >= needed
}
