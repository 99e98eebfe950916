//! Takeover of dead peers: the electors decide which peers are dead, who gets their ranges, and which peers are
//! electors.
//!
//! Decision `k` is made by a majority of the electors that decision `k - 1` named: by Paxos like the first
//! ring, with a new acceptor for each `k`. An elector proposes one when a peer has been silent for long enough,
//! or when another peer can become an elector. Any elector completes a decision that was left unfinished.
//!
//! Invariants: an acceptor saves its state before it replies. A decision names the ranges, so it has the same effect in
//! every ring. An elector votes to take ranges over only in one of two cases:
//!
//! * By its ring, their owners are among the peers to be taken over, and those peers are unreachable and have been
//!   silent for the takeover delay.
//! * It has acknowledged none of the ranges to any peer for the takeover delay.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use weft_wire::PeerName;

use crate::addr::{Addr, Span};
use crate::allocator::renewals::Renewals;
use crate::allocator::replica::Replica;
use crate::decision::{Decision, MAX_PEERS_PER_TAKEOVER, MAX_RANGES_PER_TAKEOVER};
use crate::digest::Digest;
use crate::lease_rules::Rule;
use crate::message::{ElectorMessage, MAX_ADDRS_PER_MESSAGE, Message};
use crate::paxos::{Ballot, Promises, Proposer, accepted_before};
use crate::ring::{MAX_ELECTORS, MAX_EPOCHS, Ring, RingId};
use crate::state::Votes;

/// The shortest time between two checks for peers to take over. Each check scans the whole ring.
const TAKEOVER_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The time that an elector waits for each reachable elector with a smaller name before it proposes, so that usually
/// only one proposes.
const TAKEOVER_PROPOSER_DELAY: Duration = Duration::from_secs(2);

/// This peer's state in the electors' consensus on the next decision.
#[derive(Debug, Clone)]
pub(crate) struct TakeoverConsensus {
    votes: Votes,
    proposer: Proposer<Decision>,
    /// Addresses in use at the peers that our proposal takes over, as far as the electors that accepted it
    /// know.
    used: BTreeSet<Addr>,
    /// The time at which the consensus next needs attention.
    due: Option<Instant>,
    /// The time of the last check for something to decide.
    last_check: Option<Instant>,
    opposed: Option<OpposedDecision>,
}

/// A decision that we withhold our vote from, because it takes over a peer that is alive.
#[derive(Debug, Clone)]
struct OpposedDecision {
    decision: Decision,
    /// Our uptime when we were first asked to vote for the decision.
    since: Duration,
}

impl TakeoverConsensus {
    pub(crate) fn new(votes: Votes) -> Self {
        Self {
            proposer: Proposer::new(&votes.acceptor),
            votes,
            used: BTreeSet::new(),
            due: None,
            last_check: None,
            opposed: None,
        }
    }

    pub(crate) const fn votes(&self) -> &Votes {
        &self.votes
    }

    /// Resets the votes for a new decision. Returns `false`, and changes nothing, if that decision is under way
    /// already.
    pub(crate) fn start_decision(&mut self, ring: RingId, number: u32) -> bool {
        let about = Some((ring, number));
        if self.votes.about == about {
            return false;
        }
        *self = Self::new(Votes { about, ..Votes::default() });
        true
    }

    pub(crate) fn accepted(&self) -> Option<&Decision> {
        self.votes.acceptor.accepted.as_ref().map(|(_, decision)| decision)
    }

    /// Returns whether the decision that we accepted, if any, leaves the electors unchanged.
    fn electors_stay(&self, electors: &BTreeSet<PeerName>) -> bool {
        self.accepted().is_none_or(|decision| decision.electors == *electors)
    }

    pub(crate) const fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Returns whether we are an elector and may acknowledge our own lease. Like any other peer, we have to wait for
    /// the outcome of a decision that we voted for and that changes the electors.
    pub(crate) fn acknowledges_itself(&self, replica: &Replica, electors: &BTreeSet<PeerName>) -> bool {
        let is_electorate_certain = self.electors_stay(electors) || !replica.config.rules.is_enforced(Rule::Outcome);
        electors.contains(&replica.config.us) && is_electorate_certain
    }

    /// Returns the decisions that we voted for or oppose, and whose outcome we do not know.
    pub(crate) fn decisions_under_way(&self) -> impl Iterator<Item = &Decision> {
        self.opposed.iter().map(|opposed| &opposed.decision).chain(self.accepted())
    }

    /// Returns whether the decisions under way allow us to acknowledge a peer's lease.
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
        !self.decisions_under_way().any(|decision| decision.concerns(from, &owned))
    }

    /// Starts a check for something to decide if one is due, and returns whether it did. The caller then calls
    /// [`Self::step`] and [`Self::schedule`].
    pub(crate) fn start_check(&mut self, now: Instant) -> bool {
        let next_check = self.last_check.map(|at| at + TAKEOVER_CHECK_INTERVAL);
        if next_check.is_some_and(|at| at > now) && !self.proposer.is_active() {
            self.due = next_check;
            return false;
        }
        self.last_check = Some(now);
        true
    }

    /// Proposes a decision if there is something to decide, and goes on with the current one. Returns the new ring if
    /// the decision is made.
    pub(crate) fn step(&mut self, replica: &mut Replica, renewals: &Renewals, now: Instant) -> Option<Ring> {
        let Some(decision) = self.next_decision(replica, renewals, now) else {
            self.proposer.stop();
            return None;
        };
        let rank = u32::try_from(proposer_rank(replica)).unwrap_or(u32::MAX);
        self.proposer.begin_at(now + TAKEOVER_PROPOSER_DELAY.saturating_mul(rank));
        if self.proposer.is_due(now) {
            self.prepare_decision(replica, now);
        }
        self.propose_decision(replica, renewals, decision, now)
    }

    /// Sets the deadline: that of the proposer, or the moment at which the next peer will have been silent long enough.
    pub(crate) fn schedule(&mut self, next_takeover: Option<Instant>) {
        self.due = self.proposer.deadline().into_iter().chain(next_takeover).min();
    }

    /// Returns the decision that we would propose, if there is one and enough electors are reachable.
    fn next_decision(&self, replica: &Replica, renewals: &Renewals, now: Instant) -> Option<Decision> {
        let ring = replica.ring.as_ref()?;
        let us = replica.config.us;
        let electors = ring.electorate().electors();
        if !electors.contains(&us) || replica.reachable_electors(&electors) < replica.votes_needed(&electors) {
            return None;
        }
        if let Some(decision) = self.proposal(replica, renewals, ring, &electors, now) {
            return Some(decision);
        }
        if self.accepted().is_some() {
            // There is nothing new, but an unfinished decision must be completed.
            return Some(Decision { taken: BTreeSet::new(), new_owner: us, electors, spans: Vec::new() });
        }
        None
    }

    /// Returns a decision that takes over the silent peers, or else one that adds an elector, if either is possible.
    fn proposal(
        &self,
        replica: &Replica,
        renewals: &Renewals,
        ring: &Ring,
        electors: &BTreeSet<PeerName>,
        now: Instant,
    ) -> Option<Decision> {
        let new_owner = replica.config.us;
        let requires_silence = replica.config.rules.is_enforced(Rule::TakeoverAge);
        let taken: BTreeSet<_> = replica
            .expiring_members(ring)
            .into_iter()
            .filter(|peer| !requires_silence || renewals.silence(replica, *peer, now) >= replica.config.times.takeover)
            .take(MAX_PEERS_PER_TAKEOVER)
            .collect();
        let has_epoch_capacity = ring.epochs().len() < MAX_EPOCHS / 2;
        if !taken.is_empty() && has_epoch_capacity && !replica.listing.defers_takeovers {
            return Some(Decision {
                electors: electors.difference(&taken).copied().collect(),
                new_owner,
                spans: ranges_of(ring, &taken),
                taken,
            });
        }

        if electors.len() >= MAX_ELECTORS {
            return None;
        }
        let candidate = renewals.candidate(replica, ring, now)?;
        let mut electors = electors.clone();
        electors.insert(candidate);
        Some(Decision { taken: BTreeSet::new(), new_owner, electors, spans: Vec::new() })
    }

    fn prepare_decision(&mut self, replica: &mut Replica, now: Instant) {
        let ballot = self.proposer.prepare(replica.config.us, &mut self.votes.acceptor, &mut replica.rng, now);
        let Some(ballot) = ballot else {
            return;
        };
        replica.mark_dirty();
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
        let reachable = replica.reachable_electors(&electors);
        let (ballot, promises) = self.proposer.promises(needed, |promises| promises.len() >= reachable, now)?;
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
                self.handle_prepare(replica, from, id, number, ballot, digest)
            }
            ElectorMessage::Accept { number, ballot, decision } => {
                if sync_with_proposer(replica, from, id, number) {
                    self.handle_accept(replica, renewals, from, ballot, &decision, now);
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
        let decision = self.proposer.chosen(|accepted| accepted.intersection(&electors).count() >= needed)?.clone();

        let used = std::mem::take(&mut self.used);
        let number = ring.electorate().next_decision();
        let new_epoch = replica.config.rules.is_enforced(Rule::Epoch);
        let mut ring = ring.clone();
        let spans = decision.ranges();
        ring.enact(number, &decision.electors, &spans, decision.new_owner, new_epoch);
        if decision.new_owner == replica.config.us {
            let until = replica.clock.uptime(now) + replica.config.times.quarantine;
            replica.allocations.quarantines.add(decision.taken, used, until);
        }
        Some(ring)
    }

    /// Accepts a decision if the safety rules and our promise allow it. Returns whether it was accepted.
    fn vote(
        &mut self,
        replica: &mut Replica,
        renewals: &Renewals,
        ballot: Ballot,
        decision: &Decision,
        now: Instant,
    ) -> bool {
        let is_repeated = self.accepted() == Some(decision);
        if !is_repeated && !self.may_vote_for(replica, renewals, decision, now) {
            return false;
        }
        if self.votes.acceptor.accept(ballot, decision).is_err() {
            return false;
        }
        replica.mark_dirty();
        true
    }

    fn may_vote_for(&mut self, replica: &Replica, renewals: &Renewals, decision: &Decision, now: Instant) -> bool {
        if decision.taken.contains(&replica.config.us) || !decision.taken.is_disjoint(&replica.listing.protected) {
            return false;
        }
        if replica.listing.defers_takeovers && !decision.taken.is_empty() {
            return false;
        }
        if !replica.config.rules.is_enforced(Rule::TakeoverAge) {
            return true;
        }

        let owners = replica.ring.as_ref().map_or_default(|ring| ring.owners_within(&decision.ranges()));
        let takes_live_peer = decision.taken.iter().any(|peer| replica.is_live(*peer));
        let takes_from_other_owner = !owners.is_subset(&decision.taken);
        let takeover_delay = replica.config.times.takeover;
        if (takes_live_peer || takes_from_other_owner) && self.oppose(replica, decision, now) < takeover_delay {
            return false;
        }
        decision.taken.iter().all(|peer| renewals.silence(replica, *peer, now) >= takeover_delay)
    }

    /// Records that we withhold our vote for a decision, and returns for how long we have done so. We withhold it if a
    /// peer to be taken over came back during the vote or had granted one of the ranges. If a majority may have
    /// accepted already, the decision cannot be revoked. So we stop renewing leases on its ranges, and vote for it once
    /// they have expired.
    fn oppose(&mut self, replica: &Replica, decision: &Decision, now: Instant) -> Duration {
        let uptime = replica.clock.uptime(now);
        self.opposed.take_if(|opposed| opposed.decision != *decision);
        let opposed = self.opposed.get_or_insert_with(|| OpposedDecision { decision: decision.clone(), since: uptime });
        uptime.saturating_sub(opposed.since)
    }

    fn handle_prepare(
        &mut self,
        replica: &mut Replica,
        from: PeerName,
        id: RingId,
        number: u32,
        ballot: Ballot,
        digest: Digest,
    ) {
        if !sync_with_proposer(replica, from, id, number) || !replica.may_decide(from) {
            return;
        }
        if digest != replica.digest {
            // The ring is sent before the promise, so that the proposal takes our knowledge into account.
            replica.send_ring(from, 0);
        }
        self.proposer.observe_ballot(ballot);
        let message = match self.votes.acceptor.promise(ballot) {
            Ok(accepted) => ElectorMessage::Promise { number, ballot, accepted },
            Err(promised) => ElectorMessage::Outbid { number, ballot, promised },
        };
        replica.mark_dirty();
        replica.send(from, &Message::Elector { ring: id, message });
    }

    fn handle_accept(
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
        self.proposer.observe_ballot(ballot);
        if self.vote(replica, renewals, ballot, decision, now) {
            let used = renewals.used_by(&decision.taken).into_iter().take(MAX_ADDRS_PER_MESSAGE).collect();
            let message = ElectorMessage::Accepted { number, ballot, used };
            replica.send(from, &Message::Elector { ring, message });
        } else if let Some(promised) = self.votes.acceptor.promised
            && promised > ballot
        {
            let message = ElectorMessage::Outbid { number, ballot, promised };
            replica.send(from, &Message::Elector { ring, message });
        }
    }
}

/// Returns the number of reachable electors whose name is smaller than ours.
fn proposer_rank(replica: &Replica) -> usize {
    let Some(ring) = &replica.ring else {
        return 0;
    };
    let electors = ring.electorate().electors();
    electors.into_iter().filter(|elector| *elector < replica.config.us && replica.is_live(*elector)).count()
}

fn send_to_electors(replica: &mut Replica, message: impl Fn(u32) -> ElectorMessage) {
    let Some(ring) = &replica.ring else {
        return;
    };
    let id = ring.id();
    let number = ring.electorate().next_decision();
    for elector in ring.electorate().electors() {
        if elector != replica.config.us && replica.is_live(elector) {
            replica.send(elector, &Message::Elector { ring: id, message: message(number) });
        }
    }
}

/// Returns whether we are an elector and are at the same decision as the proposer. If either peer is behind, this
/// starts the transfer of the other's ring to it.
fn sync_with_proposer(replica: &mut Replica, from: PeerName, id: RingId, number: u32) -> bool {
    let Some(ring) = replica.ring_with(id) else {
        replica.send_ring(from, 0);
        return false;
    };
    let ours = ring.electorate().next_decision();
    let is_elector = ring.electorate().electors().contains(&replica.config.us);
    if number < ours {
        replica.send_ring(from, 0);
    } else if number > ours {
        // Asks for the peer's ring, outside of any barrier.
        replica.send(from, &Message::Sync { nonce: 0, digest: replica.digest });
    }
    number == ours && is_elector
}

/// Returns the ranges of the given peers with adjacent ones joined, up to the limit for one decision.
fn ranges_of(ring: &Ring, peers: &BTreeSet<PeerName>) -> Vec<(Addr, Addr)> {
    let owned = ring.ranges().filter(|(_, entry)| peers.contains(&entry.owner));
    let mut spans = Span::coalesce(owned.map(|(span, _)| span));
    spans.truncate(MAX_RANGES_PER_TAKEOVER);
    spans.into_iter().filter_map(Span::ends).collect()
}

/// Returns whether a quorum may have accepted a decision. Any elector may have, removed ones included, except those
/// that promised without having accepted anything and those that the decision takes over, which never accept it.
fn may_be_chosen(decision: &Decision, promises: &Promises<Decision>, ring: &Ring, needed: usize) -> bool {
    let possible_acceptors = ring.electorate().named().iter().filter(|elector| {
        let has_accepted_nothing = matches!(promises.get(elector), Some(None));
        !has_accepted_nothing && !decision.taken.contains(elector)
    });
    possible_acceptors.count() >= needed
}
