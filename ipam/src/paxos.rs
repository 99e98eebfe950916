//! Single-decree Paxos (Lamport, "Paxos Made Simple"): how peers agree on one value though messages are
//! lost and peers crash.
//!
//! A *proposer* asks all for a promise on its ballot. With promises from a quorum it proposes a value: the one
//! accepted under the highest ballot among the promises, else one of its own. Once a quorum has accepted a
//! value, it is chosen, and every later proposal has the same value.
//!
//! The caller sends the messages and knows the size of a quorum: `bootstrap` agrees on the first ring,
//! `takeover` on dead peers.
//!
//! Invariant: an acceptor never accepts anything below its promise, and the caller saves its state before it
//! sends a reply.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rand_core::Rng;
use serde::{Deserialize, Serialize};
use weft_wire::{Backoff, PeerName};

/// The time for which a proposer that has a quorum waits for the remaining promises: about one round trip between
/// distant hosts.
const PROMISE_GRACE: Duration = Duration::from_millis(300);
/// The first pause before another attempt. It doubles with each attempt.
const FIRST_PROPOSAL_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The longest pause before another attempt. An attempt waits for four writes to disks, each of which may take
/// seconds, and starts over if it is not done by then.
const MAX_PROPOSAL_RETRY_DELAY: Duration = Duration::from_secs(64);

/// The number of a proposal; later ones are larger.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ballot {
    /// A counter that grows with each attempt.
    pub round: u64,
    /// The peer that proposes.
    pub proposer: PeerName,
}

/// The state of a Paxos acceptor, which must survive a restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Acceptor<V> {
    /// The highest ballot promised.
    pub promised: Option<Ballot>,
    /// The last value accepted, and under which ballot.
    pub accepted: Option<(Ballot, V)>,
}

impl<V> Default for Acceptor<V> {
    fn default() -> Self {
        Self { promised: None, accepted: None }
    }
}

impl<V: Clone> Acceptor<V> {
    /// Promises to accept nothing below a ballot, and returns the value accepted before, if any. The error is a higher
    /// ballot that was promised already.
    pub(crate) fn promise(&mut self, ballot: Ballot) -> Result<Option<(Ballot, V)>, Ballot> {
        if let Some(promised) = self.promised.filter(|promised| *promised > ballot) {
            return Err(promised);
        }
        self.promised = Some(ballot);
        Ok(self.accepted.clone())
    }

    pub(crate) fn accept(&mut self, ballot: Ballot, value: &V) -> Result<(), Ballot> {
        self.promise(ballot)?;
        self.accepted = Some((ballot, value.clone()));
        Ok(())
    }
}

/// The peers that have promised, each with the value that it had accepted before.
pub(crate) type Promises<V> = BTreeMap<PeerName, Option<(Ballot, V)>>;

/// Returns the value that a proposer must adopt after these promises: the one accepted under the highest ballot.
pub(crate) fn accepted_before<V>(promises: &Promises<V>) -> Option<&V> {
    let accepted = promises.values().flatten();
    accepted.max_by_key(|(ballot, _)| *ballot).map(|(_, value)| value)
}

/// A proposer: one attempt at a time, each with a higher ballot than the last.
#[derive(Debug, Clone)]
pub(crate) struct Proposer<V> {
    attempt: Option<Attempt<V>>,
    highest_round: u64,
    /// The number of consecutive attempts, which determines the next pause.
    attempts: u32,
    retry: Option<Instant>,
}

#[derive(Debug, Clone)]
struct Attempt<V> {
    ballot: Ballot,
    phase: Phase<V>,
}

#[derive(Debug, Clone)]
enum Phase<V> {
    Preparing {
        promises: Promises<V>,
        /// The end of the wait for more promises than a quorum; `None` once it has passed.
        grace: Option<Instant>,
    },
    Accepting {
        value: V,
        accepted: BTreeSet<PeerName>,
    },
}

impl<V: Clone> Proposer<V> {
    /// Creates a proposer whose ballots are higher than any that the local acceptor has promised.
    pub(crate) fn new(acceptor: &Acceptor<V>) -> Self {
        Self {
            attempt: None,
            highest_round: acceptor.promised.map_or(0, |ballot| ballot.round),
            attempts: 0,
            retry: None,
        }
    }

    /// Returns whether another attempt is due.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.retry.is_none_or(|at| at <= now)
    }

    /// Schedules the first attempt, unless one is scheduled already.
    pub(crate) fn begin_at(&mut self, at: Instant) {
        self.retry.get_or_insert(at);
    }

    /// Brings the next attempt forward to `at` at the latest, because another peer has become reachable.
    pub(crate) fn hurry(&mut self, at: Instant) {
        if let Some(retry) = &mut self.retry {
            *retry = (*retry).min(at);
            self.attempts = 0;
        }
    }

    /// Stops all attempts, because there is nothing to propose.
    pub(crate) fn stop(&mut self) {
        self.attempt = None;
        self.retry = None;
        self.attempts = 0;
    }

    /// Returns whether an attempt is under way.
    pub(crate) const fn is_active(&self) -> bool {
        self.attempt.is_some()
    }

    /// Starts another attempt, with the promise of our own acceptor. Returns the ballot to send to the others,
    /// or `None` if no round is left.
    pub(crate) fn prepare(
        &mut self,
        us: PeerName,
        acceptor: &mut Acceptor<V>,
        rng: &mut impl Rng,
        now: Instant,
    ) -> Option<Ballot> {
        self.retry = Some(now + pause(self.attempts, rng));
        self.attempts = self.attempts.saturating_add(1);
        self.highest_round = self.highest_round.saturating_add(1);
        let ballot = Ballot { round: self.highest_round, proposer: us };
        let accepted = acceptor.promise(ballot).ok()?;
        self.attempt = Some(Attempt {
            ballot,
            phase: Phase::Preparing { promises: BTreeMap::from([(us, accepted)]), grace: Some(now + PROMISE_GRACE) },
        });
        Some(ballot)
    }

    /// Records a peer's promise, with the value that the peer had accepted before.
    pub(crate) fn handle_promise(&mut self, from: PeerName, ballot: Ballot, accepted: Option<(Ballot, V)>) {
        if let Some(Phase::Preparing { promises, .. }) = self.phase_of(ballot) {
            promises.insert(from, accepted);
        }
    }

    /// Returns the ballot and the promises once a value can be proposed: a quorum has promised, and the other peers
    /// have too or have taken too long.
    pub(crate) fn promises(
        &mut self,
        quorum: usize,
        from_all: impl Fn(&Promises<V>) -> bool,
        now: Instant,
    ) -> Option<(Ballot, &Promises<V>)> {
        let attempt = self.attempt.as_mut()?;
        let Phase::Preparing { promises, grace } = &mut attempt.phase else {
            return None;
        };
        *grace = grace.filter(|at| *at > now);
        if promises.len() < quorum {
            return None;
        }
        if grace.is_some() && !from_all(promises) {
            return None;
        }
        Some((attempt.ballot, promises))
    }

    /// Starts the accept phase for a value, which the peers in `accepted` have accepted already.
    pub(crate) fn propose(&mut self, value: V, accepted: BTreeSet<PeerName>) {
        if let Some(attempt) = &mut self.attempt {
            attempt.phase = Phase::Accepting { value, accepted };
        }
    }

    /// Records that a peer accepted our value. Returns whether the ballot is that of the current attempt.
    pub(crate) fn handle_accepted(&mut self, from: PeerName, ballot: Ballot) -> bool {
        match self.phase_of(ballot) {
            Some(Phase::Accepting { accepted, .. }) => {
                accepted.insert(from);
                true
            }
            Some(Phase::Preparing { .. }) | None => false,
        }
    }

    /// Returns the proposed value if enough peers have accepted it.
    pub(crate) fn chosen(&self, enough: impl Fn(&BTreeSet<PeerName>) -> bool) -> Option<&V> {
        match &self.attempt.as_ref()?.phase {
            Phase::Accepting { value, accepted } if enough(accepted) => Some(value),
            Phase::Accepting { .. } | Phase::Preparing { .. } => None,
        }
    }

    /// Abandons the current attempt because a peer has promised a higher ballot. Another attempt follows later.
    pub(crate) fn handle_outbid(&mut self, ballot: Ballot, promised: Ballot) {
        self.observe_ballot(promised);
        if self.phase_of(ballot).is_some() {
            self.attempt = None;
        }
    }

    /// Records another peer's ballot, so that our next one will be higher.
    pub(crate) fn observe_ballot(&mut self, ballot: Ballot) {
        self.highest_round = self.highest_round.max(ballot.round);
    }

    /// Returns the peers that have agreed to the current phase of the attempt.
    pub(crate) fn agreed(&self) -> BTreeSet<PeerName> {
        match self.attempt.as_ref().map(|attempt| &attempt.phase) {
            Some(Phase::Preparing { promises, .. }) => promises.keys().copied().collect(),
            Some(Phase::Accepting { accepted, .. }) => accepted.clone(),
            None => BTreeSet::new(),
        }
    }

    /// Returns the time of the next attempt, or the end of the wait for promises if that is earlier.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let grace = match self.attempt.as_ref().map(|attempt| &attempt.phase) {
            Some(Phase::Preparing { grace, .. }) => *grace,
            Some(Phase::Accepting { .. }) | None => None,
        };
        grace.into_iter().chain(self.retry).min()
    }

    fn phase_of(&mut self, ballot: Ballot) -> Option<&mut Phase<V>> {
        let attempt = self.attempt.as_mut().filter(|attempt| attempt.ballot == ballot)?;
        Some(&mut attempt.phase)
    }
}

/// Returns a random pause that doubles with each attempt, so that two proposers do not outbid each other for ever.
fn pause(attempts: u32, rng: &mut impl Rng) -> Duration {
    let full = Backoff::doubling(FIRST_PROPOSAL_RETRY_DELAY, MAX_PROPOSAL_RETRY_DELAY).pause_after(attempts);
    let half = full / 2;
    half + half.mul_f64(f64::from(rng.next_u32()) / f64::from(u32::MAX))
}

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha20Rng;
    use rand_core::SeedableRng;

    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a test may look at the clock")]
    fn proposal_retries_back_off_up_to_the_maximum_delay() {
        let mut rng = ChaCha20Rng::seed_from_u64(1);
        let mut acceptor = Acceptor::<u8>::default();
        let mut proposer = Proposer::new(&acceptor);
        let us = PeerName::from_bytes([2, 0, 0, 0, 0, 1]);
        let mut now = Instant::now();
        let mut pauses = Vec::new();
        for round in 1..=10 {
            assert!(proposer.is_due(now));
            let ballot = proposer.prepare(us, &mut acceptor, &mut rng, now);
            assert_eq!(ballot.map(|ballot| ballot.round), Some(round));
            let next = proposer.retry.unwrap();
            pauses.push(next - now);
            now = next;
        }
        assert!(pauses[0] <= FIRST_PROPOSAL_RETRY_DELAY);
        assert!(pauses[9] >= MAX_PROPOSAL_RETRY_DELAY / 2 && pauses[9] <= MAX_PROPOSAL_RETRY_DELAY);
    }
}
