//! Takeover of dead peers: the electors decide who is dead, who gets their ranges, and who is an elector.
//!
//! Decision `k` is made by a majority of the electors that decision `k - 1` named: by Paxos like the first
//! ring, with a new acceptor for each `k`. An elector proposes one when a peer has been silent for long enough,
//! or when another peer can become an elector. Any elector completes a decision that was left unfinished.
//!
//! Invariants: an acceptor saves its state before it replies. It votes to take ranges over only after their
//! owners have been silent for long enough. A decision names the ranges, so it has the same effect in every
//! ring.
//!
//! Invariant: as an elector we vote to take ranges over only if by our ring their owners are among the peers taken over, and
//! those are out of reach and have been silent for long enough; or if we have acknowledged none of the ranges
//! to anybody for as long.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use weft_wire::PeerName;

use crate::addr::{Addr, Span};
use crate::allocator::Allocator;
use crate::allocator::lease::elector::Opposed;
use crate::decision::{Decision, MAX_SPANS, MAX_TAKEN};
use crate::digest::Digest;
use crate::lease_rules::Rule;
use crate::message::{ElectorMessage, MAX_ADDRS, Message};
use crate::paxos::{Ballot, Promises, Proposer, accepted_before};
use crate::ring::{MAX_ELECTORS, MAX_EPOCHS, Ring, RingId, majority};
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
        Self { proposer: Proposer::new(&votes.acceptor), votes, used: BTreeSet::new(), due: None, looked: None }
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
        let votes = Votes { about, ..Votes::default() };
        *self = Self::new(votes);
        true
    }

    pub(crate) fn accepted(&self) -> Option<&Decision> {
        self.votes.acceptor.accepted.as_ref().map(|(_, decision)| decision)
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
        let next = self.ring.as_ref().and_then(|ring| self.next_silence(ring, now));
        let Some(decision) = self.next_decision(now) else {
            self.takeover.proposer.stop();
            self.takeover.due = next;
            return;
        };
        let turns = u32::try_from(self.turn()).unwrap_or(u32::MAX);
        self.takeover.proposer.begin_at(now + PROPOSER_DELAY.saturating_mul(turns));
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

    fn proposal(&self, ring: &Ring, electors: &BTreeSet<PeerName>, now: Instant) -> Option<Decision> {
        let new_owner = self.config.us;
        let waits = self.config.rules.is_enforced(Rule::TakeoverAge);
        let silent = |peer: &PeerName| !waits || self.silence(*peer, now) >= self.config.times.takeover;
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
        let more = self.candidate(ring, now).filter(|_| electors.len() < MAX_ELECTORS)?;
        let mut electors = electors.clone();
        electors.insert(more);
        Some(Decision { taken: BTreeSet::new(), new_owner, electors, spans: Vec::new() })
    }

    pub(crate) fn electors_here(&self, electors: &BTreeSet<PeerName>) -> usize {
        let us = self.config.us;
        electors.iter().filter(|e| **e == us || self.is_live(**e)).count()
    }

    pub(crate) fn votes_needed(&self, electors: &BTreeSet<PeerName>) -> usize {
        if self.config.rules.is_enforced(Rule::ElectorQuorum) { majority(electors.len()) } else { 1 }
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
        let ballot = takeover.proposer.prepare(self.config.us, acceptor, &mut self.rng, now);
        let Some(ballot) = ballot else {
            return;
        };
        self.dirty();
        let digest = self.digest;
        self.send_to_electors(|number| ElectorMessage::Prepare { number, ballot, digest });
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
        self.send_to_electors(|number| ElectorMessage::Accept { number, ballot, decision: decision.clone() });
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
    pub(crate) fn handle_elector_message(&mut self, from: PeerName, id: RingId, message: ElectorMessage, now: Instant) {
        match message {
            ElectorMessage::RenewLease { renewal } => self.handle_renewal(from, id, renewal, now),
            ElectorMessage::Acked { nonce, wants_addresses } if self.has_ring(id) => {
                self.handle_acked(from, nonce, wants_addresses)
            }
            ElectorMessage::Refused { nonce } if self.has_ring(id) => self.handle_refused(from, nonce),
            ElectorMessage::Used { mark, addrs } => self.handle_used(from, id, mark, addrs),
            ElectorMessage::Prepare { number, ballot, digest } => self.handle_ballot(from, id, number, ballot, digest),
            ElectorMessage::Accept { number, ballot, decision } => {
                if self.in_step(from, id, number) {
                    self.handle_vote(from, ballot, &decision, now);
                }
            }
            ElectorMessage::Promise { number, ballot, accepted } if self.is_about(id, number) => {
                self.takeover.proposer.handle_promise(from, ballot, accepted);
            }
            ElectorMessage::Accepted { number, ballot, used } if self.is_about(id, number) => {
                if self.takeover.proposer.handle_accepted(from, ballot) {
                    self.takeover.used.extend(used);
                    self.enact_if_agreed(now);
                }
            }
            ElectorMessage::Outbid { number, ballot, promised } if self.is_about(id, number) => {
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
        let enough = |accepted: &BTreeSet<PeerName>| accepted.intersection(&electors).count() >= needed;
        let Some(decision) = self.takeover.proposer.chosen(enough).cloned() else {
            return;
        };
        let used = std::mem::take(&mut self.takeover.used);
        let number = ring.electorate().next_decision();
        let new_epoch = self.config.rules.is_enforced(Rule::Epoch);
        let mut ring = ring.clone();
        let spans = decision.ranges();
        ring.enact(number, &decision.electors, &spans, decision.new_owner, new_epoch);
        if decision.new_owner == self.config.us {
            let until = self.clock.uptime(now) + self.config.times.quarantine;
            self.space.quarantines.add(decision.taken, used, until);
        }
        // A peer that was taken over may be within reach. It claims what its containers hold first.
        self.await_settling_of(&ring, now);
        self.publish_ring(ring, now);
    }

    /// Accepts a decision if allowed; returns whether it did.
    fn vote(&mut self, ballot: Ballot, decision: &Decision, now: Instant) -> bool {
        let again = self.takeover.accepted() == Some(decision);
        if !again && !self.may_vote_for(decision, now) {
            return false;
        }
        let acceptor = &mut self.takeover.votes.acceptor;
        if acceptor.accept(ballot, decision).is_err() {
            return false;
        }
        self.dirty();
        true
    }

    fn may_vote_for(&mut self, decision: &Decision, now: Instant) -> bool {
        if decision.taken.contains(&self.config.us) {
            return false;
        }
        if !self.config.rules.is_enforced(Rule::TakeoverAge) {
            return true;
        }
        let ring = self.ring.as_ref();
        let owners = ring.map(|ring| ring.owners_within(&decision.ranges()));
        let mut owners = owners.iter().flatten();
        let back = decision.taken.iter().any(|peer| self.is_live(*peer));
        let wrong = back || owners.any(|owner| !decision.taken.contains(owner));
        let age = self.config.times.takeover;
        if wrong && self.opposing(decision, now) < age {
            return false;
        }
        decision.taken.iter().all(|peer| self.silence(*peer, now) >= age)
    }

    /// How long we have withheld our vote, because a peer to be taken over came back during the vote or had granted one
    /// of the ranges. If a majority may have accepted already, the decision cannot be revoked. So we stop renewing
    /// leases on its ranges, and vote for it once they have expired.
    fn opposing(&mut self, decision: &Decision, now: Instant) -> Duration {
        let uptime = self.clock.uptime(now);
        let opposed = &mut self.renewals.opposed;
        opposed.take_if(|opposed| opposed.decision != *decision);
        let opposed = opposed.get_or_insert_with(|| Opposed { decision: decision.clone(), since: uptime });
        uptime.saturating_sub(opposed.since)
    }

    /// Whether the proposer and we are at the same decision, and we are an elector. If one of us is behind, it
    /// gets the ring of the other.
    fn in_step(&mut self, from: PeerName, id: RingId, number: u32) -> bool {
        let Some(ring) = self.ring_with(id) else {
            self.send_ring(from, 0);
            return false;
        };
        let ours = ring.electorate().next_decision();
        let votes = ring.electorate().electors().contains(&self.config.us);
        if number < ours {
            self.send_ring(from, 0);
        } else if number > ours {
            self.pull(from);
        }
        number == ours && votes
    }

    /// Asks for a peer's ring, outside of any barrier.
    fn pull(&mut self, from: PeerName) {
        let (nonce, digest) = (0, self.digest);
        self.send(from, &Message::Sync { nonce, digest });
    }

    fn handle_ballot(&mut self, from: PeerName, id: RingId, number: u32, ballot: Ballot, digest: Digest) {
        if !self.in_step(from, id, number) {
            return;
        }
        if digest != self.digest {
            // Before our promise, so that its proposal is based on what we know.
            self.send_ring(from, 0);
        }
        self.takeover.proposer.note(ballot);
        let message = match self.takeover.votes.acceptor.promise(ballot) {
            Ok(accepted) => ElectorMessage::Promise { number, ballot, accepted },
            Err(promised) => ElectorMessage::Outbid { number, ballot, promised },
        };
        self.dirty();
        self.send(from, &Message::Elector { ring: id, message });
    }

    fn handle_vote(&mut self, from: PeerName, ballot: Ballot, decision: &Decision, now: Instant) {
        let Some((ring, number)) = self.takeover.votes.about else {
            return;
        };
        self.takeover.proposer.note(ballot);
        if self.vote(ballot, decision, now) {
            let used = self.used_by(&decision.taken).into_iter();
            let message = ElectorMessage::Accepted { number, ballot, used: used.take(MAX_ADDRS).collect() };
            self.send(from, &Message::Elector { ring, message });
        } else if let Some(promised) = self.takeover.votes.acceptor.promised {
            if promised > ballot {
                let message = ElectorMessage::Outbid { number, ballot, promised };
                self.send(from, &Message::Elector { ring, message });
            }
        }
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
fn may_be_chosen(decision: &Decision, promises: &Promises<Decision>, ring: &Ring, needed: usize) -> bool {
    let free = |peer: &PeerName| promises.get(peer).is_some_and(Option::is_none);
    let electors = ring.electorate().named().iter();
    electors.filter(|peer| !free(peer) && !decision.taken.contains(peer)).count() >= needed
}
