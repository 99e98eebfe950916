//! Time as the host reports it, and the run numbers that are made from it.
//!
//! A run number grows with each start of a peer, whatever the clock shows. It consists of the start time in seconds and 16
//! random bits. Of two hosts with the same disk, the one that started first wins, so a slow clock must not make a copy
//! look older: no run starts before those recorded in its state.

use std::time::{Duration, Instant};

/// One moment, by each of the host's clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// The monotonic clock, for timers.
    pub instant: Instant,
    /// The wall clock, since 1970. It may be wrong, and may jump.
    pub unix: Duration,
    /// The time since the host booted, including time suspended.
    pub uptime: Duration,
}

impl Now {
    /// Returns the wall clock in Unix seconds.
    pub fn unix_seconds(self) -> u64 {
        self.unix.as_secs()
    }

    /// Returns the wall clock in Unix milliseconds.
    pub(crate) fn unix_millis(self) -> u64 {
        self.unix.as_millis() as u64
    }

    /// Returns the time since `earlier`; zero if that is in the future.
    pub(crate) fn since(self, earlier: Instant) -> Duration {
        self.instant.saturating_duration_since(earlier)
    }

    /// Returns an arbitrary moment, for tests.
    #[cfg(test)]
    #[expect(clippy::disallowed_methods, reason = "an Instant cannot be made any other way")]
    pub(crate) fn for_test() -> Self {
        Self { instant: Instant::now(), unix: Duration::from_secs(MIN_UNIX_TIME), uptime: Duration::ZERO }
    }
}

impl std::ops::Add<Duration> for Now {
    type Output = Self;

    fn add(self, time: Duration) -> Self {
        Self { instant: self.instant + time, unix: self.unix + time, uptime: self.uptime + time }
    }
}

/// Returns the number of a run that starts now. It is greater than `before`, grows with the start time, and differs
/// from that of a clone of this host that starts in the same second.
///
/// `before` is ignored if no clock could have produced it: a member has forged it, and it would leave no greater
/// numbers.
pub fn run_number(now: u64, random: u64, before: u64) -> u64 {
    let started = if before <= max_run_number(now) { now.max(started(before) + 1) } else { now };
    (started << RUN_RANDOM_BITS) | (random & ((1 << RUN_RANDOM_BITS) - 1))
}

/// Returns the best estimate of when the run with this number started, in Unix seconds.
pub(crate) fn started(number: u64) -> u64 {
    number >> RUN_RANDOM_BITS
}

/// Returns the highest valid run number at this time. It grows faster than runs start, so an accepted number can always
/// be superseded.
pub(crate) fn max_run_number(now: u64) -> u64 {
    max_peer_timestamp(now) << RUN_RANDOM_BITS
}

/// Returns the latest timestamp that is accepted from a peer, in Unix seconds, allowing for wrong clocks. A later one
/// was forged by a member: nothing could supersede it.
pub(crate) fn max_peer_timestamp(now: u64) -> u64 {
    now.max(MIN_UNIX_TIME) + MAX_CLOCK_SKEW
}

/// The number of random low bits in a run number, below the start time.
const RUN_RANDOM_BITS: u32 = 16;
/// A Unix time in October 2025, when this code was written. No correct clock shows less.
const MIN_UNIX_TIME: u64 = 1_760_000_000;
/// The most that a peer's clock may be ahead, in seconds: a century.
const MAX_CLOCK_SKEW: u64 = 100 * 365 * 86_400;

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000;

    #[test]
    fn a_run_is_newer_than_the_last_one_whatever_the_clock_shows() {
        let first = run_number(NOW, 7, 0);
        assert_eq!(started(first), NOW);
        assert!(run_number(NOW + 60, 0, first) > first);
        for clock in [0, NOW - 86_400, NOW] {
            let copy = run_number(clock, 0, first);
            assert!(copy > first && started(copy) > started(first), "{clock}");
        }
    }

    #[test]
    fn a_forged_run_number_is_ignored_or_superseded() {
        for forged in [u64::MAX, max_run_number(NOW) + 1] {
            assert_eq!(started(run_number(NOW, 3, forged)), NOW);
        }
        // The highest number that peers accept can be superseded, and they accept its successor two seconds later.
        let next = run_number(NOW, 0, max_run_number(NOW));
        assert!(next > max_run_number(NOW) && next <= max_run_number(NOW + 2));
    }
}
