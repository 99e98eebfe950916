//! Measures how long each turn of the event loop takes, since neighbours, names and commands wait for it.

use std::time::{Duration, Instant};

use tracing::warn;

/// A turn longer than this delays neighbours and commands noticeably.
const SLOW_TURN: Duration = Duration::from_secs(1);
/// How long a turn is remembered, at least.
const MINUTE: Duration = Duration::from_secs(60);

/// The turns of the loop in this minute and the last one.
#[derive(Debug)]
pub(super) struct Turns {
    begun: Instant,
    minute: Instant,
    longest: Duration,
    longest_before: Duration,
}

impl Turns {
    pub(super) fn new(now: Instant) -> Self {
        Self { begun: now, minute: now, longest: Duration::ZERO, longest_before: Duration::ZERO }
    }

    /// The loop has something to do.
    pub(super) fn begin(&mut self, now: Instant) {
        self.begun = now;
    }

    /// It waits again.
    pub(super) fn end(&mut self, now: Instant) {
        let took = now.saturating_duration_since(self.begun);
        if took > SLOW_TURN {
            warn!(?took, "the event loop was too busy to respond");
        }
        let over = now.saturating_duration_since(self.minute);
        if over >= MINUTE {
            let last = std::mem::take(&mut self.longest);
            self.longest_before = if over < 2 * MINUTE { last } else { Duration::ZERO };
            self.minute = now;
        }
        self.longest = self.longest.max(took);
    }

    /// The longest turn of the last minute or two.
    pub(super) fn longest(&self) -> Duration {
        self.longest.max(self.longest_before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_turn_is_told_of_for_a_minute_at_least_and_two_at_most() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut turns = Turns::new(start);
        turns.begin(at(50));
        turns.end(at(53));
        for (seconds, longest) in [(60, 3), (100, 3), (119, 3), (121, 0)] {
            turns.begin(at(seconds));
            turns.end(at(seconds));
            assert_eq!(turns.longest().as_secs(), longest, "after {seconds} s");
        }
    }
}
