//! Measures how long each turn of the event loop takes, since neighbours, names and commands wait for it.

use std::time::{Duration, Instant};

use tracing::warn;

/// A turn longer than this delays neighbours and commands noticeably.
const SLOW_TURN: Duration = Duration::from_secs(1);
/// The shortest time for which the longest turn is remembered.
const TURN_WINDOW: Duration = Duration::from_secs(60);

/// The longest turns of the event loop in the current minute and the previous one.
#[derive(Debug)]
pub(super) struct TurnTimer {
    turn_started: Instant,
    window_started: Instant,
    longest: Duration,
    longest_before: Duration,
}

impl TurnTimer {
    pub(super) fn new(now: Instant) -> Self {
        Self { turn_started: now, window_started: now, longest: Duration::ZERO, longest_before: Duration::ZERO }
    }

    /// Records that the loop has woken up.
    pub(super) fn begin(&mut self, now: Instant) {
        self.turn_started = now;
    }

    /// Records that the loop is about to wait again, and warns if the turn was slow.
    pub(super) fn end(&mut self, now: Instant) {
        let took = now.saturating_duration_since(self.turn_started);
        if took > SLOW_TURN {
            warn!(?took, "the event loop was too busy to respond");
        }
        let window_age = now.saturating_duration_since(self.window_started);
        if window_age >= TURN_WINDOW {
            let last = std::mem::take(&mut self.longest);
            self.longest_before = if window_age < 2 * TURN_WINDOW { last } else { Duration::ZERO };
            self.window_started = now;
        }
        self.longest = self.longest.max(took);
    }

    /// Returns the duration of the longest turn of the last minute or two.
    pub(super) fn longest(&self) -> Duration {
        self.longest.max(self.longest_before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_turn_is_reported_for_one_to_two_minutes() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut turns = TurnTimer::new(start);
        turns.begin(at(50));
        turns.end(at(53));
        for (seconds, longest) in [(60, 3), (100, 3), (119, 3), (121, 0)] {
            turns.begin(at(seconds));
            turns.end(at(seconds));
            assert_eq!(turns.longest().as_secs(), longest, "after {seconds} s");
        }
    }
}
