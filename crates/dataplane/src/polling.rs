//! Decides when a worker polls for a moment before it sleeps.
//!
//! Waking a thread on an idle processor takes from a few to a hundred microseconds, depending on the hypervisor. Polling
//! saves that, but costs processor time, so a worker polls in two cases only:
//!
//! * **Bulk traffic.** The next batch is close, and between polls the processor goes to the flows' own applications.
//! * **After it has delivered a frame,** for about as long as a sleep would cost, since a container often answers at once.
//!   This pauses while containers do not answer that soon, and while other work fills the processors: there a thread
//!   that yields is scheduled late, while one that is woken runs first.
//!
//! Invariant: outside bulk traffic a worker never polls for the network, so its processor time follows its frames.

use std::thread;
use std::time::{Duration, Instant};

/// The longest time to poll in bulk traffic, and for a container's answer.
const BULK_WINDOW: Duration = Duration::from_micros(200);
const ANSWER_WINDOW: Duration = Duration::from_micros(50);
/// Polling for answers pauses once this many more polls have missed than hit.
const MAX_MISSES: u8 = 4;
/// How long it pauses then. Polls that all miss thus cost half a percent of a processor.
const PAUSE_AFTER_MISSES: Duration = Duration::from_millis(40);
/// A yield that takes longer has given another thread a whole time slice.
const SLOW_YIELD: Duration = Duration::from_micros(500);
/// How long polling pauses after such a yield: about a hundred time slices.
const PAUSE_AFTER_SLOW_YIELD: Duration = Duration::from_millis(300);
/// The time over which traffic is averaged.
const PERIOD: Duration = Duration::from_millis(20);
/// From this many bytes a microsecond on, traffic is bulk: 1 Gbit/s.
const BULK_RATE: u128 = 125;

/// Whether to poll, based on the traffic and on earlier polls.
pub(super) struct Polling {
    /// Whether this process may use more than one processor, also by its quota. On a single one, polling would keep
    /// senders from sending.
    is_possible: bool,
    misses: u8,
    paused_until: Instant,
    is_bulk: bool,
    period_start: Instant,
    /// The bytes that this host had forwarded when the period began.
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

    /// Calls `is_ready` for as long as that pays, and returns whether it said yes.
    pub(super) fn poll(&mut self, expects_answer: bool, mut is_ready: impl FnMut() -> bool) -> bool {
        let mut now = Instant::now();
        let Some(window) = self.window(expects_answer, now) else {
            return false;
        };
        let end = now + window;
        while !is_ready() {
            if now >= end {
                self.note_miss(now);
                return false;
            }
            // The receiver of the last frame may be waiting for this processor.
            thread::yield_now();
            let before = std::mem::replace(&mut now, Instant::now());
            self.note_yield(now - before, now);
        }
        self.misses = self.misses.saturating_sub(1);
        true
    }

    /// Measures the traffic by the bytes that this host has `forwarded` so far. Returns whether it is bulk, if that has
    /// changed.
    pub(super) fn note_traffic(&mut self, forwarded: impl FnOnce() -> u64, now: Instant) -> Option<bool> {
        let elapsed = now - self.period_start;
        if elapsed < PERIOD {
            return None;
        }
        let total = forwarded();
        let is_bulk = u128::from(total.wrapping_sub(self.bytes_before)) >= BULK_RATE * elapsed.as_micros();
        self.period_start = now;
        self.bytes_before = total;
        let was_bulk = std::mem::replace(&mut self.is_bulk, is_bulk);
        (is_bulk != was_bulk).then_some(is_bulk)
    }

    /// How long to poll now, if at all.
    fn window(&self, expects_answer: bool, now: Instant) -> Option<Duration> {
        if !self.is_possible {
            None
        } else if self.is_bulk {
            Some(BULK_WINDOW)
        } else {
            (expects_answer && now >= self.paused_until).then_some(ANSWER_WINDOW)
        }
    }

    fn note_miss(&mut self, now: Instant) {
        self.misses += 1;
        if self.misses == MAX_MISSES {
            self.misses = 0;
            self.paused_until = self.paused_until.max(now + PAUSE_AFTER_MISSES);
        }
    }

    fn note_yield(&mut self, took: Duration, now: Instant) {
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
        assert_eq!(polling.window(true, now), Some(ANSWER_WINDOW));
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
                polling.note_miss(now + window);
            }
        }
        assert_eq!(polled, Duration::from_secs(1) / 200);
    }

    #[test]
    fn hits_make_up_for_misses() {
        let (mut polling, now) = on_several_processors();
        for _ in 0..100 {
            polling.note_miss(now);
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
        polling.note_yield(SLOW_YIELD, now);
        assert!(polling.window(true, now).is_some());
        polling.note_yield(2 * SLOW_YIELD, now);
        assert!(polling.window(true, now).is_none());
        assert!(polling.window(true, now + PAUSE_AFTER_SLOW_YIELD).is_some());
    }

    #[test]
    fn there_is_no_pause_while_traffic_is_bulk() {
        let (mut polling, start) = on_several_processors();
        // The bytes of one period at 1 Gbit/s, and then one less.
        for (period, total, is_bulk) in [(1, 2_500_000, true), (2, 4_999_999, false)] {
            let now = start + period * PERIOD;
            polling.note_yield(2 * SLOW_YIELD, now);
            assert_eq!(polling.note_traffic(|| total, now), Some(is_bulk));
            assert_eq!(polling.window(false, now), is_bulk.then_some(BULK_WINDOW));
        }
    }

    fn on_several_processors() -> (Polling, Instant) {
        let now = Instant::now();
        (Polling { is_possible: true, ..Polling::new(now) }, now)
    }
}
