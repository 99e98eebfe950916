//! The vote of an elector.
//!
//! Invariant: we vote to take ranges over only if by our ring their owners are among the peers taken over, and
//! those are out of reach and have been silent for long enough; or if we have acknowledged none of the ranges
//! to anybody for as long.

use std::time::{Duration, Instant};

use weft_wire::PeerName;

use super::Decision;
use crate::allocator::Allocator;
use crate::allocator::lease::elector::Opposed;
use crate::digest::Digest;
use crate::lease_rules::Rule;
use crate::message::{ElectorMessage, MAX_ADDRS, Message};
use crate::paxos::Ballot;
use crate::ring::RingId;

impl Allocator {
    /// Accepts a decision if allowed; returns whether it did.
    pub(super) fn vote(&mut self, ballot: Ballot, decision: &Decision, now: Instant) -> bool {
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
        decision
            .taken
            .iter()
            .all(|peer| self.silence(*peer, now) >= age)
    }

    /// How long we have withheld our vote, because a peer to be taken over came back during the vote or had granted one
    /// of the ranges. If a majority may have accepted already, the decision cannot be revoked. So we stop renewing
    /// leases on its ranges, and vote for it once they have expired.
    fn opposing(&mut self, decision: &Decision, now: Instant) -> Duration {
        let uptime = self.clock.uptime(now);
        let opposed = &mut self.renewals.opposed;
        opposed.take_if(|opposed| opposed.decision != *decision);
        let opposed = opposed.get_or_insert_with(|| Opposed {
            decision: decision.clone(),
            since: uptime,
        });
        uptime.saturating_sub(opposed.since)
    }

    /// Whether the proposer and we are at the same decision, and we are an elector. If one of us is behind, it
    /// gets the ring of the other.
    pub(super) fn in_step(&mut self, from: PeerName, id: RingId, number: u32) -> bool {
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

    pub(super) fn handle_ballot(
        &mut self,
        from: PeerName,
        id: RingId,
        number: u32,
        ballot: Ballot,
        digest: Digest,
    ) {
        if !self.in_step(from, id, number) {
            return;
        }
        if digest != self.digest {
            // Before our promise, so that its proposal is based on what we know.
            self.send_ring(from, 0);
        }
        self.takeover.proposer.note(ballot);
        let message = match self.takeover.votes.acceptor.promise(ballot) {
            Ok(accepted) => ElectorMessage::Promise {
                number,
                ballot,
                accepted,
            },
            Err(promised) => ElectorMessage::Outbid {
                number,
                ballot,
                promised,
            },
        };
        self.dirty();
        self.send(from, &Message::Elector { ring: id, message });
    }

    pub(super) fn handle_vote(
        &mut self,
        from: PeerName,
        ballot: Ballot,
        decision: &Decision,
        now: Instant,
    ) {
        let Some((ring, number)) = self.takeover.votes.about else {
            return;
        };
        self.takeover.proposer.note(ballot);
        if self.vote(ballot, decision, now) {
            let used = self.used_by(&decision.taken).into_iter();
            let message = ElectorMessage::Accepted {
                number,
                ballot,
                used: used.take(MAX_ADDRS).collect(),
            };
            self.send(from, &Message::Elector { ring, message });
        } else if let Some(promised) = self.takeover.votes.acceptor.promised {
            if promised > ballot {
                let message = ElectorMessage::Outbid {
                    number,
                    ballot,
                    promised,
                };
                self.send(from, &Message::Elector { ring, message });
            }
        }
    }
}
