//! Decides when a worker polls for a moment before it sleeps.
//!
//! Waking a thread on an idle processor takes from a few to a hundred microseconds, depending on the hypervisor.
//! Polling saves that, but costs processor time, so a worker polls in two cases only:
//!
//! * **Bulk traffic.** The next batch is close, and between polls the processor goes to the flows' own applications.
//! * **After it has delivered a frame,** for about as long as a sleep would cost, since a container often answers at
//!   once. This pauses while containers do not answer that soon, and while other work fills the processors: there a
//!   thread that yields is scheduled late, while one that is woken runs first.
//!
//! Invariant: outside bulk traffic a worker never polls for the network, so its processor time is proportional to its
//! frames.

use std::thread;
use std::time::{Duration, Instant};

/// The longest time to poll during bulk traffic.
const BULK_POLL_WINDOW: Duration = Duration::from_micros(200);
/// The longest time to poll for a container's answer: about the cost of sleeping and being woken.
const ANSWER_POLL_WINDOW: Duration = Duration::from_micros(50);
/// Polling for answers pauses once this many more polls have missed than hit.
const MAX_MISSES: u8 = 4;
/// The pause in polling after [`MAX_MISSES`] misses. Polls that all miss thus cost half a percent of a processor.
const PAUSE_AFTER_MISSES: Duration = Duration::from_millis(40);
/// A yield that takes longer has given another thread a whole time slice.
const SLOW_YIELD: Duration = Duration::from_micros(500);
/// The pause in polling after a yield that took longer than [`SLOW_YIELD`]: about a hundred time slices.
const PAUSE_AFTER_SLOW_YIELD: Duration = Duration::from_millis(300);
/// The time over which traffic is averaged.
const TRAFFIC_RATE_PERIOD: Duration = Duration::from_millis(20);
/// The lowest rate of bulk traffic, in bytes per microsecond: 1 Gbit/s.
const BULK_RATE: u128 = 125;

/// The state that decides whether a worker polls, based on the traffic and on earlier polls.
pub(super) struct Polling {
    /// True if this process may use more than one processor, considering its CPU quota too. On a single processor,
    /// polling would keep senders from sending.
    is_possible: bool,
    misses: u8,
    paused_until: Instant,
    is_bulk: bool,
    period_start: Instant,
    /// The bytes that this worker had forwarded when the period began.
    bytes_before: u64,
}

impl Polling {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            is_possible: thread::available_parallelism().is_ok_and(|count| count.get() > 1),
            misses: 0,
            paused_until: now,
            is_bulk: false,
            period_start: now,
            bytes_before: 0,
        }
    }

    /// Calls `is_ready` until it returns true or the polling window ends. Returns whether it returned true.
    pub(super) fn poll(&mut self, expects_answer: bool, mut is_ready: impl FnMut() -> bool) -> bool {
        let mut now = Instant::now();
        let Some(window) = self.window(expects_answer, now) else {
            return false;
        };
        let end = now + window;
        while !is_ready() {
            if now >= end {
                self.record_miss(now);
                return false;
            }
            // The receiver of the last frame may be waiting for this processor.
            thread::yield_now();
            let before = std::mem::replace(&mut now, Instant::now());
            self.record_yield(now - before, now);
        }
        self.misses = self.misses.saturating_sub(1);
        true
    }

    /// Measures the traffic by the bytes that this worker has `forwarded` so far. Returns `Some(true)` when bulk
    /// traffic starts, and `Some(false)` when it stops.
    pub(super) fn record_traffic(&mut self, forwarded: impl FnOnce() -> u64, now: Instant) -> Option<bool> {
        let elapsed = now - self.period_start;
        if elapsed < TRAFFIC_RATE_PERIOD {
            return None;
        }
        let total = forwarded();
        let is_bulk = u128::from(total.wrapping_sub(self.bytes_before)) >= BULK_RATE * elapsed.as_micros();
        self.period_start = now;
        self.bytes_before = total;
        let was_bulk = std::mem::replace(&mut self.is_bulk, is_bulk);
        if is_bulk == was_bulk { None } else { Some(is_bulk) }
    }

    /// Returns how long to poll, or `None` if the worker should sleep at once.
    fn window(&self, expects_answer: bool, now: Instant) -> Option<Duration> {
        if !self.is_possible {
            None
        } else if self.is_bulk {
            Some(BULK_POLL_WINDOW)
        } else if expects_answer && now >= self.paused_until {
            Some(ANSWER_POLL_WINDOW)
        } else {
            None
        }
    }

    fn record_miss(&mut self, now: Instant) {
        self.misses += 1;
        if self.misses == MAX_MISSES {
            self.misses = 0;
            self.paused_until = self.paused_until.max(now + PAUSE_AFTER_MISSES);
        }
    }

    fn record_yield(&mut self, took: Duration, now: Instant) {
        if took > SLOW_YIELD {
            self.paused_until = now + PAUSE_AFTER_SLOW_YIELD;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn light_traffic_is_polled_only_for_an_answer_and_never_on_one_processor() {
        let (mut polling, now) = on_several_processors();
        assert_eq!(polling.window(false, now), None);
        assert_eq!(polling.window(true, now), Some(ANSWER_POLL_WINDOW));
        polling.is_possible = false;
        assert_eq!(polling.window(true, now), None);
    }

    #[test]
    fn polls_that_all_miss_cost_half_a_percent_of_the_time() {
        let (mut polling, start) = on_several_processors();
        let mut polled = Duration::ZERO;
        for frame in 0..10_000 {
            let now = start + frame * Duration::from_micros(100);
            if let Some(window) = polling.window(true, now) {
                polled += window;
                polling.record_miss(now + window);
            }
        }
        assert_eq!(polled, Duration::from_secs(1) / 200);
    }

    #[test]
    fn successful_polls_offset_misses_so_that_polling_continues() {
        let (mut polling, now) = on_several_processors();
        for _ in 0..100 {
            polling.record_miss(now);
            assert!(polling.poll(true, || true));
        }
    }

    #[test]
    fn a_poll_that_finds_nothing_ends() {
        let (mut polling, _) = on_several_processors();
        assert!(!polling.poll(true, || false));
        assert_eq!(polling.misses, 1);
    }

    #[test]
    fn a_slow_yield_pauses_polling() {
        let (mut polling, now) = on_several_processors();
        polling.record_yield(SLOW_YIELD, now);
        assert!(polling.window(true, now).is_some());
        polling.record_yield(2 * SLOW_YIELD, now);
        assert!(polling.window(true, now).is_none());
        assert!(polling.window(true, now + PAUSE_AFTER_SLOW_YIELD).is_some());
    }

    #[test]
    fn polling_does_not_pause_during_bulk_traffic() {
        let (mut polling, start) = on_several_processors();
        // The bytes of one period at 1 Gbit/s, and then one less.
        for (period, total, is_bulk) in [(1, 2_500_000, true), (2, 4_999_999, false)] {
            let now = start + period * TRAFFIC_RATE_PERIOD;
            polling.record_yield(2 * SLOW_YIELD, now);
            assert_eq!(polling.record_traffic(|| total, now), Some(is_bulk));
            assert_eq!(polling.window(false, now), is_bulk.then_some(BULK_POLL_WINDOW));
        }
    }

    fn on_several_processors() -> (Polling, Instant) {
        let now = Instant::now();
        (Polling { is_possible: true, ..Polling::new(now) }, now)
    }
}
