//! When a capture thread with a backlog of short frames lets other threads run.
//!
//! It forwards over a thousand of them in one time slice, and an application's socket holds about 250. Where hosts share
//! processors, as in a lab, the application may be waiting for this very one, and loses the rest. So the thread yields
//! after each full burst. A slow yield went to unrelated work, to which the scheduler gives its share anyway.
//!
//! Pure: the caller yields, and reads the clock.

use std::time::{Duration, Instant};

/// Longer than an application needs to read one burst.
const SLOW_YIELD: Duration = Duration::from_millis(1);
/// The time without yields after a slow one: more than two time slices.
const PAUSE: Duration = Duration::from_millis(10);

/// What came of the last yield.
#[derive(Debug, Default)]
pub(super) struct Yielding {
    paused_until: Option<Instant>,
}

impl Yielding {
    /// Whether to yield after a full burst.
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.paused_until.is_none_or(|until| now >= until)
    }

    /// Notes when a yield began and ended.
    pub(super) fn note(&mut self, begin: Instant, end: Instant) {
        self.paused_until = (end - begin > SLOW_YIELD).then(|| end + PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_yield_pauses_yielding() {
        let (mut yielding, begin) = (Yielding::default(), Instant::now());
        assert!(yielding.is_due(begin));
        yielding.note(begin, begin + SLOW_YIELD);
        assert!(yielding.is_due(begin + SLOW_YIELD));
        let end = begin + 2 * SLOW_YIELD;
        yielding.note(begin, end);
        assert!(!yielding.is_due(end + PAUSE / 2));
        assert!(yielding.is_due(end + PAUSE));
    }
}
