//! The schedule of one destination: when the next attempt is due, and how the last one ended.
//!
//! ```text
//!             due                 the peer is connected               ended
//!   Waiting ───────▶ Dialling ──────────────────────────▶ Connected ─────────▶ Waiting
//!      ▲                │ failed
//!      └────────────────┴──── it is ourselves ────▶ Suspended
//! ```
//!
//! Invariant: at most one dial at a time, and none while the peer has a connection.

use std::time::{Duration, Instant};

use rand_core::Rng;
use weft_wire::control::RefusalReason;

use crate::dialling::backoff::DialBackoff;
use crate::{ConnId, Reason};

/// The dial state of a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TargetState {
    /// The target waits for its next dial.
    Waiting,
    /// The target is being dialled, or its handshake is running.
    Dialling,
    /// The target's peer is connected.
    Connected,
    /// The target is not dialled, because it leads to this router itself.
    Suspended,
}

/// The dial state of one destination.
#[derive(Debug)]
pub(crate) struct Dial {
    state: State,
    backoff: DialBackoff,
    error: Option<Reason>,
    /// The number of passwords that the destination has refused.
    refused: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Waiting { at: Instant },
    Dialling(ConnId),
    Connected,
    Suspended,
}

/// The outcome of a dial, or of the connection that it made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DialOutcome {
    pub(crate) why: Reason,
    /// The refusal reason, if either end gave one.
    pub(crate) reason: Option<RefusalReason>,
    /// The time for which the peer was connected, if it was.
    pub(crate) connected_for: Option<Duration>,
    /// True if the address leads to this router itself.
    pub(crate) is_own_address: bool,
    /// True if the peer has announced that its router exits.
    pub(crate) has_exited: bool,
    /// The minimum delay before the next dial.
    pub(crate) min_delay: Duration,
}

impl DialOutcome {
    /// Returns an outcome that calls for an ordinary retry.
    pub(crate) fn because(why: Reason) -> Self {
        Self {
            why,
            reason: None,
            connected_for: None,
            is_own_address: false,
            has_exited: false,
            min_delay: Duration::ZERO,
        }
    }
}

impl Dial {
    /// Creates a schedule whose first dial is due at this time.
    pub(crate) fn at(at: Instant) -> Self {
        Self { state: State::Waiting { at }, backoff: DialBackoff::new(), error: None, refused: 0 }
    }

    /// Makes the dial due now and resets the back-off, unless the destination is being dialled or is connected.
    pub(crate) fn make_due(&mut self, now: Instant) {
        match self.state {
            State::Waiting { .. } | State::Suspended => {
                self.state = State::Waiting { at: now };
                self.backoff = DialBackoff::new();
            }
            State::Dialling(_) | State::Connected => {}
        }
    }

    /// Moves a waiting dial forward to this time, unless it is due sooner.
    pub(crate) fn hurry(&mut self, to: Instant) {
        if let State::Waiting { at } = &mut self.state {
            *at = to.min(*at);
        }
    }

    /// Suspends a waiting dial until [`Self::wake`] or [`Self::make_due`] is called.
    pub(crate) fn suspend(&mut self) {
        if let State::Waiting { .. } = self.state {
            self.state = State::Suspended;
        }
    }

    /// Schedules a suspended dial for this time.
    pub(crate) fn wake(&mut self, at: Instant) {
        if self.state == State::Suspended {
            self.state = State::Waiting { at };
        }
    }

    /// Records that a dial has started.
    pub(crate) fn begin(&mut self, conn: ConnId) {
        self.state = State::Dialling(conn);
    }

    /// Postpones the dial until this time, for a local reason.
    pub(crate) fn postpone(&mut self, until: Instant, why: Option<Reason>) {
        self.state = State::Waiting { at: until };
        if let Some(why) = why {
            self.error = Some(why);
        }
    }

    /// Records that the destination's peer is connected by `conn`.
    pub(crate) fn connected(&mut self, conn: ConnId) {
        // Another dial to the same peer runs on, and will be refused as a duplicate.
        if !matches!(self.state, State::Dialling(dial) if dial != conn) {
            self.set_connected();
        }
    }

    /// Records that the dial led to a peer that already has another connection.
    pub(crate) fn superfluous(&mut self, conn: ConnId) {
        if self.state == State::Dialling(conn) {
            self.set_connected();
        }
    }

    /// Schedules the next dial after the peer has disconnected.
    pub(crate) fn disconnected(&mut self, outcome: &DialOutcome, rng: &mut impl Rng, now: Instant) {
        if self.state == State::Connected {
            self.schedule_retry(outcome, rng, now);
        }
    }

    /// Schedules a retry after the dial failed, or its connection ended before it became the peer's active one.
    pub(crate) fn failed(&mut self, conn: ConnId, outcome: &DialOutcome, rng: &mut impl Rng, now: Instant) {
        if self.state == State::Dialling(conn) {
            self.schedule_retry(outcome, rng, now);
        }
    }

    /// Returns the time of the next dial, if one is scheduled.
    pub(crate) fn due_at(&self) -> Option<Instant> {
        match self.state {
            State::Waiting { at } => Some(at),
            State::Dialling(_) | State::Connected | State::Suspended => None,
        }
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.due_at().is_some_and(|at| at <= now)
    }

    /// Returns the ID of the dial in progress.
    pub(crate) fn conn(&self) -> Option<ConnId> {
        match self.state {
            State::Dialling(conn) => Some(conn),
            State::Waiting { .. } | State::Connected | State::Suspended => None,
        }
    }

    pub(crate) fn state(&self) -> TargetState {
        match self.state {
            State::Waiting { .. } => TargetState::Waiting,
            State::Dialling(_) => TargetState::Dialling,
            State::Connected => TargetState::Connected,
            State::Suspended => TargetState::Suspended,
        }
    }

    /// Returns the number of passwords that the destination has refused; each retry uses the next password.
    pub(crate) fn refused(&self) -> usize {
        self.refused
    }

    /// Returns the reason why the destination is not connected.
    pub(crate) fn error(&self) -> Option<&Reason> {
        self.error.as_ref()
    }

    fn set_connected(&mut self) {
        self.state = State::Connected;
        self.error = None;
    }

    fn schedule_retry(&mut self, outcome: &DialOutcome, rng: &mut impl Rng, now: Instant) {
        self.error = Some(outcome.why.clone());
        if outcome.reason == Some(RefusalReason::WrongPassword) {
            self.refused = self.refused.wrapping_add(1);
        }
        let wait = self.backoff.wait_after(outcome.connected_for, rng).max(outcome.min_delay);
        self.state = if outcome.is_own_address { State::Suspended } else { State::Waiting { at: now + wait } };
    }
}

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha20Rng;
    use rand_core::SeedableRng;

    use super::*;

    #[test]
    fn a_failed_dial_is_tried_again_later_with_its_error_kept() {
        let (mut dial, mut rng, now) = start();
        assert!(dial.is_due(now));
        dial.begin(ConnId(1));
        assert!(!dial.is_due(now));
        dial.failed(ConnId(1), &DialOutcome::because(Reason::Evicted), &mut rng, now);
        assert_eq!(dial.error(), Some(&Reason::Evicted));
        assert!(!dial.is_due(now));
        assert!(dial.is_due(now + Duration::from_secs(2)));
    }

    #[test]
    fn an_outcome_can_set_a_minimum_retry_delay() {
        let (mut dial, mut rng, now) = start();
        dial.begin(ConnId(1));
        let min_delay = Duration::from_secs(40);
        dial.failed(ConnId(1), &DialOutcome { min_delay, ..DialOutcome::because(Reason::Evicted) }, &mut rng, now);
        assert_eq!(dial.due_at(), Some(now + min_delay));
        dial.make_due(now);
        assert!(dial.is_due(now));
    }

    #[test]
    fn an_old_dial_that_fails_late_changes_nothing() {
        let (mut dial, mut rng, now) = start();
        dial.begin(ConnId(2));
        dial.failed(ConnId(1), &DialOutcome::because(Reason::Evicted), &mut rng, now);
        dial.superfluous(ConnId(1));
        assert_eq!(dial.conn(), Some(ConnId(2)));
        dial.connected(ConnId(1));
        assert_eq!(dial.state(), TargetState::Dialling);
    }

    #[test]
    fn a_duplicate_dial_is_not_retried_until_the_peer_disconnects() {
        let (mut dial, mut rng, now) = start();
        dial.begin(ConnId(1));
        dial.superfluous(ConnId(1));
        assert_eq!((dial.state(), dial.due_at()), (TargetState::Connected, None));
        dial.disconnected(&DialOutcome::because(Reason::RelayClosed), &mut rng, now);
        assert_eq!((dial.state(), dial.error()), (TargetState::Waiting, Some(&Reason::RelayClosed)));
    }

    fn start() -> (Dial, ChaCha20Rng, Instant) {
        let now = crate::clock::start();
        (Dial::at(now), ChaCha20Rng::seed_from_u64(1), now)
    }
}
