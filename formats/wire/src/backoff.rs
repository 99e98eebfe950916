//! Exponential back-off: the pause before the next attempt grows with each failure, up to a limit.
//!
//! A [`Backoff`] reads no clock and draws no random numbers. Callers that need jitter add it to the pause.

use std::time::Duration;

/// An exponential back-off: a pause between attempts that grows from an initial length up to a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    /// The growth factor of each step, in halves: 4 doubles the pause.
    halves: u32,
    pause: Duration,
}

impl Backoff {
    /// Creates a back-off whose pause doubles with each step.
    pub const fn doubling(first: Duration, longest: Duration) -> Self {
        Self { first, longest, halves: 4, pause: first }
    }

    /// Creates a back-off whose pause grows by half with each step.
    pub const fn growing_by_half(first: Duration, longest: Duration) -> Self {
        Self { first, longest, halves: 3, pause: first }
    }

    /// Returns the current pause.
    pub fn pause(&self) -> Duration {
        self.pause.min(self.longest)
    }

    /// Lengthens the pause by one step.
    pub fn grow(&mut self) {
        self.pause = (self.pause.saturating_mul(self.halves) / 2).min(self.longest);
    }

    /// Returns the current pause, and lengthens it for the next call.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.pause();
        self.grow();
        pause
    }

    /// Resets the pause to its initial length.
    pub fn reset(&mut self) {
        self.pause = self.first;
    }

    /// Returns the pause after `steps` more steps, for callers that count their failures anyway.
    pub fn pause_after(mut self, steps: u32) -> Duration {
        for _ in 0..steps.min(MAX_STEPS) {
            self.grow();
        }
        self.pause()
    }
}

/// The most steps that [`Backoff::pause_after`] takes: enough to get from a microsecond to more than a day.
const MAX_STEPS: u32 = 64;

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn pauses_double_up_to_the_longest_and_start_again_after_a_reset() {
        let mut backoff = Backoff::doubling(SECOND, 5 * SECOND);
        let pauses: Vec<_> = (0..5).map(|_| backoff.next_pause().as_secs()).collect();
        assert_eq!(pauses, [1, 2, 4, 5, 5]);
        backoff.reset();
        assert_eq!(backoff.pause(), SECOND);
    }

    #[test]
    fn pauses_grow_by_half() {
        let mut backoff = Backoff::growing_by_half(SECOND, 3 * SECOND);
        let pauses: Vec<_> = (0..4).map(|_| backoff.next_pause().as_millis()).collect();
        assert_eq!(pauses, [1000, 1500, 2250, 3000]);
    }

    #[test]
    fn any_count_of_failures_gives_a_bounded_pause() {
        let backoff = Backoff::doubling(SECOND, 60 * SECOND);
        assert_eq!(backoff.pause_after(0), SECOND);
        assert_eq!(backoff.pause_after(3), 8 * SECOND);
        assert_eq!(backoff.pause_after(u32::MAX), 60 * SECOND);
    }
}
