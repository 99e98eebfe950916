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
use crate::allocator::renewals::Renewals;
use crate::allocator::replica::Replica;
use crate::decision::{Decision, MAX_SPANS, MAX_TAKEN};
use crate::digest::Digest;
use crate::lease_rules::Rule;
use crate::message::{ElectorMessage, MAX_ADDRS, Message};
use crate::paxos::{Ballot, Promises, Proposer, accepted_before};
use crate::ring::{MAX_ELECTORS, MAX_EPOCHS, Ring, RingId};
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
    /// When there is something to do again.
    due: Option<Instant>,
    /// When we last looked for something to decide, which takes a walk through the ring.
    looked: Option<Instant>,
    opposed: Option<Opposed>,
}

/// A decision that we withhold our vote from, because it takes over a peer that is alive.
#[derive(Debug, Clone)]
struct Opposed {
    decision: Decision,
    /// Our uptime when we were first asked.
    since: Duration,
}

impl TakeoverConsensus {
    pub(crate) fn new(votes: Votes) -> Self {
        Self {
            proposer: Proposer::new(&votes.acceptor),
            votes,
            used: BTreeSet::new(),
            due: None,
            looked: None,
            opposed: None,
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
        let votes = Votes { about, ..Votes::default() };
        *self = Self::new(votes);
        true
    }

    pub(crate) fn accepted(&self) -> Option<&Decision> {
        self.votes.acceptor.accepted.as_ref().map(|(_, decision)| decision)
    }

    /// Whether the decision that we accepted, if any, keeps these electors.
    fn electors_stay(&self, electors: &BTreeSet<PeerName>) -> bool {
        let accepted = self.accepted();
        accepted.is_none_or(|decision| decision.electors == *electors)
    }

    pub(crate) const fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Whether we are an elector and acknowledge ourselves. Like any other peer, we have to wait for the
    /// outcome of a decision that we voted for and that changes the electors.
    pub(crate) fn counts_itself(&self, replica: &Replica, electors: &BTreeSet<PeerName>) -> bool {
        let knows = self.electors_stay(electors) || !replica.config.rules.is_enforced(Rule::Outcome);
        electors.contains(&replica.config.us) && knows
    }

    /// The decisions that we voted for or oppose, and whose outcome we do not know.
    pub(crate) fn decisions_under_way(&self) -> impl Iterator<Item = &Decision> {
        self.opposed.iter().map(|opposed| &opposed.decision).chain(self.accepted())
    }

    /// Whether we may acknowledge the lease of a peer, in view of the decisions under way.
    pub(crate) fn may_acknowledge(&self, replica: &Replica, from: PeerName) -> bool {
        let Some(ring) = &replica.ring else {
            return false;
        };
        let rules = replica.config.rules;
        let electors_stay = self.electors_stay(&ring.electorate().electors());
        if !electors_stay && rules.is_enforced(Rule::Outcome) {
            return false;
        }
        if !rules.is_enforced(Rule::Refusal) {
            return true;
        }
        let owned = ring.owned_by(from);
        let mut decisions = self.decisions_under_way();
        !decisions.any(|decision| decision.concerns(from, &owned))
    }

    /// Whether it is time to look for something to decide. If so, [`Self::step`] and [`Self::schedule`] follow.
    pub(crate) fn begin_look(&mut self, now: Instant) -> bool {
        let next_look = self.looked.map(|at| at + CHECK_INTERVAL);
        if next_look.is_some_and(|at| at > now) && !self.proposer.is_active() {
            self.due = next_look;
            return false;
        }
        self.looked = Some(now);
        true
    }

    /// Proposes a decision if there is something to decide, and goes on with the current one. Returns the new ring if
    /// the decision is made.
    pub(crate) fn step(&mut self, replica: &mut Replica, renewals: &Renewals, now: Instant) -> Option<Ring> {
        let Some(decision) = self.next_decision(replica, renewals, now) else {
            self.proposer.stop();
            return None;
        };
        let turns = u32::try_from(turn(replica)).unwrap_or(u32::MAX);
        self.proposer.begin_at(now + PROPOSER_DELAY.saturating_mul(turns));
        if self.proposer.is_due(now) {
            self.prepare_decision(replica, now);
        }
        self.propose_decision(replica, renewals, decision, now)
    }

    /// Sets the deadline: that of the proposer, or the moment at which the next peer will have been silent long enough.
    pub(crate) fn schedule(&mut self, next_silence: Option<Instant>) {
        self.due = self.proposer.deadline().into_iter().chain(next_silence).min();
    }

    /// The decision that we would propose, if there is one and enough electors are within reach.
    fn next_decision(&self, replica: &Replica, renewals: &Renewals, now: Instant) -> Option<Decision> {
        let ring = replica.ring.as_ref()?;
        let us = replica.config.us;
        let electors = ring.electorate().electors();
        if !electors.contains(&us) || replica.electors_here(&electors) < replica.votes_needed(&electors) {
            return None;
        }
        self.proposal(replica, renewals, ring, &electors, now).or_else(|| {
            // Nothing new, but an unfinished decision must be completed.
            self.accepted().map(|_| Decision { taken: BTreeSet::new(), new_owner: us, electors, spans: Vec::new() })
        })
    }

    fn proposal(
        &self,
        replica: &Replica,
        renewals: &Renewals,
        ring: &Ring,
        electors: &BTreeSet<PeerName>,
        now: Instant,
    ) -> Option<Decision> {
        let new_owner = replica.config.us;
        let waits = replica.config.rules.is_enforced(Rule::TakeoverAge);
        let silent = |peer: &PeerName| !waits || renewals.silence(replica, *peer, now) >= replica.config.times.takeover;
        let missing = replica.missing(ring).into_iter();
        let taken: BTreeSet<_> = missing.filter(silent).take(MAX_TAKEN).collect();
        let room = ring.epochs().len() < MAX_EPOCHS / 2;
        if !taken.is_empty() && room && !replica.listing.defers_takeovers {
            return Some(Decision {
                electors: electors.difference(&taken).copied().collect(),
                new_owner,
                spans: ranges_of(ring, &taken),
                taken,
            });
        }
        let more = renewals.candidate(replica, ring, now).filter(|_| electors.len() < MAX_ELECTORS)?;
        let mut electors = electors.clone();
        electors.insert(more);
        Some(Decision { taken: BTreeSet::new(), new_owner, electors, spans: Vec::new() })
    }

    fn prepare_decision(&mut self, replica: &mut Replica, now: Instant) {
        let ballot = self.proposer.prepare(replica.config.us, &mut self.votes.acceptor, &mut replica.rng, now);
        let Some(ballot) = ballot else {
            return;
        };
        replica.dirty();
        let digest = replica.digest;
        send_to_electors(replica, |number| ElectorMessage::Prepare { number, ballot, digest });
    }

    /// Proposes a decision once enough electors have promised: ours, or one that may have been chosen already.
    fn propose_decision(
        &mut self,
        replica: &mut Replica,
        renewals: &Renewals,
        ours: Decision,
        now: Instant,
    ) -> Option<Ring> {
        let ring = replica.ring.as_ref()?;
        let electors = ring.electorate().electors();
        let needed = replica.votes_needed(&electors);
        let here = replica.electors_here(&electors);
        let from_all = |promises: &Promises<Decision>| promises.len() >= here;
        let (ballot, promises) = self.proposer.promises(needed, from_all, now)?;
        let decision = match accepted_before(promises) {
            Some(decision) if may_be_chosen(decision, promises, ring, needed) => decision.clone(),
            Some(_) | None => ours,
        };
        if !self.vote(replica, renewals, ballot, &decision, now) {
            return None; // until the next attempt
        }
        self.used = renewals.used_by(&decision.taken);
        let accepted = BTreeSet::from([replica.config.us]);
        self.proposer.propose(decision.clone(), accepted);
        send_to_electors(replica, |number| ElectorMessage::Accept { number, ballot, decision: decision.clone() });
        self.enact_if_agreed(replica, now)
    }

    /// Handles a message of the consensus. Returns the new ring if the message completes a decision.
    pub(crate) fn handle_message(
        &mut self,
        replica: &mut Replica,
        renewals: &Renewals,
        from: PeerName,
        id: RingId,
        message: ElectorMessage,
        now: Instant,
    ) -> Option<Ring> {
        match message {
            ElectorMessage::Prepare { number, ballot, digest } => {
                self.handle_ballot(replica, from, id, number, ballot, digest)
            }
            ElectorMessage::Accept { number, ballot, decision } => {
                if in_step(replica, from, id, number) {
                    self.handle_vote(replica, renewals, from, ballot, &decision, now);
                }
            }
            ElectorMessage::Promise { number, ballot, accepted } if self.is_about(id, number) => {
                self.proposer.handle_promise(from, ballot, accepted);
            }
            ElectorMessage::Accepted { number, ballot, used } if self.is_about(id, number) => {
                if self.proposer.handle_accepted(from, ballot) {
                    self.used.extend(used);
                    return self.enact_if_agreed(replica, now);
                }
            }
            ElectorMessage::Outbid { number, ballot, promised } if self.is_about(id, number) => {
                self.proposer.handle_outbid(ballot, promised);
            }
            // Replies about another decision, and messages about leases.
            ElectorMessage::Promise { .. }
            | ElectorMessage::Accepted { .. }
            | ElectorMessage::Outbid { .. }
            | ElectorMessage::RenewLease { .. }
            | ElectorMessage::Acked { .. }
            | ElectorMessage::Refused { .. }
            | ElectorMessage::Used { .. } => {}
        }
        None
    }

    fn is_about(&self, id: RingId, number: u32) -> bool {
        self.votes.about == Some((id, number))
    }

    /// Returns the ring with the decision applied, once enough electors have accepted it.
    fn enact_if_agreed(&mut self, replica: &mut Replica, now: Instant) -> Option<Ring> {
        let ring = replica.ring.as_ref()?;
        let electors = ring.electorate().electors();
        let needed = replica.votes_needed(&electors);
        let enough = |accepted: &BTreeSet<PeerName>| accepted.intersection(&electors).count() >= needed;
        let decision = self.proposer.chosen(enough)?.clone();
        let used = std::mem::take(&mut self.used);
        let number = ring.electorate().next_decision();
        let new_epoch = replica.config.rules.is_enforced(Rule::Epoch);
        let mut ring = ring.clone();
        let spans = decision.ranges();
        ring.enact(number, &decision.electors, &spans, decision.new_owner, new_epoch);
        if decision.new_owner == replica.config.us {
            let until = replica.clock.uptime(now) + replica.config.times.quarantine;
            replica.space.quarantines.add(decision.taken, used, until);
        }
        Some(ring)
    }

    /// Accepts a decision if allowed; returns whether it did.
    fn vote(
        &mut self,
        replica: &mut Replica,
        renewals: &Renewals,
        ballot: Ballot,
        decision: &Decision,
        now: Instant,
    ) -> bool {
        let again = self.accepted() == Some(decision);
        if !again && !self.may_vote_for(replica, renewals, decision, now) {
            return false;
        }
        let acceptor = &mut self.votes.acceptor;
        if acceptor.accept(ballot, decision).is_err() {
            return false;
        }
        replica.dirty();
        true
    }

    fn may_vote_for(&mut self, replica: &Replica, renewals: &Renewals, decision: &Decision, now: Instant) -> bool {
        if decision.taken.contains(&replica.config.us) {
            return false;
        }
        if replica.listing.defers_takeovers && !decision.taken.is_empty() {
            return false;
        }
        if !replica.config.rules.is_enforced(Rule::TakeoverAge) {
            return true;
        }
        let ring = replica.ring.as_ref();
        let owners = ring.map(|ring| ring.owners_within(&decision.ranges()));
        let mut owners = owners.iter().flatten();
        let back = decision.taken.iter().any(|peer| replica.is_live(*peer));
        let wrong = back || owners.any(|owner| !decision.taken.contains(owner));
        let age = replica.config.times.takeover;
        if wrong && self.opposing(replica, decision, now) < age {
            return false;
        }
        decision.taken.iter().all(|peer| renewals.silence(replica, *peer, now) >= age)
    }

    /// How long we have withheld our vote, because a peer to be taken over came back during the vote or had granted one
    /// of the ranges. If a majority may have accepted already, the decision cannot be revoked. So we stop renewing
    /// leases on its ranges, and vote for it once they have expired.
    fn opposing(&mut self, replica: &Replica, decision: &Decision, now: Instant) -> Duration {
        let uptime = replica.clock.uptime(now);
        let opposed = &mut self.opposed;
        opposed.take_if(|opposed| opposed.decision != *decision);
        let opposed = opposed.get_or_insert_with(|| Opposed { decision: decision.clone(), since: uptime });
        uptime.saturating_sub(opposed.since)
    }

    fn handle_ballot(
        &mut self,
        replica: &mut Replica,
        from: PeerName,
        id: RingId,
        number: u32,
        ballot: Ballot,
        digest: Digest,
    ) {
        if !in_step(replica, from, id, number) {
            return;
        }
        if digest != replica.digest {
            // Before our promise, so that its proposal is based on what we know.
            replica.send_ring(from, 0);
        }
        self.proposer.note(ballot);
        let message = match self.votes.acceptor.promise(ballot) {
            Ok(accepted) => ElectorMessage::Promise { number, ballot, accepted },
            Err(promised) => ElectorMessage::Outbid { number, ballot, promised },
        };
        replica.dirty();
        replica.send(from, &Message::Elector { ring: id, message });
    }

    fn handle_vote(
        &mut self,
        replica: &mut Replica,
        renewals: &Renewals,
        from: PeerName,
        ballot: Ballot,
        decision: &Decision,
        now: Instant,
    ) {
        let Some((ring, number)) = self.votes.about else {
            return;
        };
        self.proposer.note(ballot);
        if self.vote(replica, renewals, ballot, decision, now) {
            let used = renewals.used_by(&decision.taken).into_iter();
            let message = ElectorMessage::Accepted { number, ballot, used: used.take(MAX_ADDRS).collect() };
            replica.send(from, &Message::Elector { ring, message });
        } else if let Some(promised) = self.votes.acceptor.promised {
            if promised > ballot {
                let message = ElectorMessage::Outbid { number, ballot, promised };
                replica.send(from, &Message::Elector { ring, message });
            }
        }
    }
}

/// How many electors within reach have a smaller name than ours.
fn turn(replica: &Replica) -> usize {
    let us = replica.config.us;
    let before = |elector: &&PeerName| **elector < us && replica.is_live(**elector);
    replica
        .ring
        .as_ref()
        .map(|ring| ring.electorate().electors())
        .map_or(0, |electors| electors.iter().filter(before).count())
}

fn send_to_electors(replica: &mut Replica, message: impl Fn(u32) -> ElectorMessage) {
    let Some(ring) = &replica.ring else {
        return;
    };
    let (id, number) = (ring.id(), ring.electorate().next_decision());
    let us = replica.config.us;
    let electors = ring.electorate().electors();
    for elector in electors.into_iter().filter(|e| *e != us) {
        if replica.is_live(elector) {
            let (ring, message) = (id, message(number));
            replica.send(elector, &Message::Elector { ring, message });
        }
    }
}

/// Whether the proposer and we are at the same decision, and we are an elector. If one of us is behind, it
/// gets the ring of the other.
fn in_step(replica: &mut Replica, from: PeerName, id: RingId, number: u32) -> bool {
    let Some(ring) = replica.ring_with(id) else {
        replica.send_ring(from, 0);
        return false;
    };
    let ours = ring.electorate().next_decision();
    let votes = ring.electorate().electors().contains(&replica.config.us);
    if number < ours {
        replica.send_ring(from, 0);
    } else if number > ours {
        // Asks for the peer's ring, outside of any barrier.
        replica.send(from, &Message::Sync { nonce: 0, digest: replica.digest });
    }
    number == ours && votes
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
