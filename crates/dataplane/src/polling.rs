//! Waits for datagrams by polling for a moment before sleeping.
//!
//! Waking a thread on an idle processor takes from a few to a hundred microseconds, depending on the hypervisor. So
//! while datagrams come at short intervals, the thread polls, and yields between polls. Intervals are measured while it
//! sleeps, when those wake-ups lengthen them, so it also tries at intervals that are too long, and pauses if it misses.
//!
//! When all processors are busy, a thread that yields is scheduled late, while one that is woken runs first. So it also
//! pauses after a slow yield.
//!
//! Bulk traffic is the exception to both. There the processor goes to the flows' own applications, and coming late
//! makes batches larger. If that slows the traffic down, it is no longer bulk.
//!
//! Invariant: without traffic the thread sleeps.

use std::io;
use std::thread;
use std::time::{Duration, Instant};

/// The longest time to poll.
const WINDOW: Duration = Duration::from_micros(200);
/// A yield that takes longer has given another thread a whole time slice.
const SLOW_YIELD: Duration = Duration::from_micros(500);
/// The longest wait after which polling is tried.
const NEAR: Duration = Duration::from_millis(1);
/// Polling pauses once this many more polls have missed than hit.
const MAX_MISSES: u8 = 4;
/// How long it pauses. Polls that all miss thus cost a fiftieth of a processor.
const PAUSE: Duration = Duration::from_millis(40);
/// The time over which traffic is averaged.
const PERIOD: Duration = Duration::from_millis(20);
/// From this many bytes a microsecond on, traffic is bulk: 1 Gbit/s.
const BULK_RATE: u128 = 125;

/// Whether to poll, based on earlier waits.
pub(super) struct Polling {
    /// Whether there is more than one processor for this process. On a single one, polling would keep senders from
    /// sending.
    possible: bool,
    last_wait: Duration,
    misses: u8,
    paused_until: Instant,
    bulk: bool,
    /// When the period began, and the bytes forwarded until then.
    period: (Instant, u64),
}

impl Polling {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            possible: thread::available_parallelism().is_ok_and(|count| count.get() > 1),
            last_wait: Duration::MAX,
            misses: 0,
            paused_until: now,
            bulk: false,
            period: (now, 0),
        }
    }

    /// Calls `receive`, whose argument says whether to block, until it has received something or has blocked.
    /// `forwarded` returns the bytes that this host has sent and received so far.
    pub(super) fn wait(
        &mut self,
        forwarded: impl FnOnce() -> u64,
        mut receive: impl FnMut(bool) -> io::Result<bool>,
    ) -> io::Result<bool> {
        if !self.possible {
            // Avoids reading the clock, which is a system call on some virtual machines.
            return receive(true);
        }
        let begin = Instant::now();
        self.note_traffic(forwarded, begin);
        if self.polls(begin) {
            // The receiver of the last frame may be waiting for this processor. In bulk traffic more is usually there.
            let mut now = if self.bulk { begin } else { self.yield_now(begin) };
            let end = now + WINDOW;
            while now < end {
                if receive(false)? {
                    self.note_hit();
                    return Ok(true);
                }
                now = self.yield_now(now);
            }
            self.note_miss(now);
        }
        let received = receive(true);
        self.last_wait = begin.elapsed();
        received
    }

    /// Lets other threads run, and returns the time afterwards.
    fn yield_now(&mut self, before: Instant) -> Instant {
        thread::yield_now();
        let now = Instant::now();
        self.note_yield(now - before, now);
        now
    }

    fn polls(&self, now: Instant) -> bool {
        self.last_wait < NEAR && (self.bulk || now >= self.paused_until)
    }

    fn note_traffic(&mut self, forwarded: impl FnOnce() -> u64, now: Instant) {
        let (since, before) = self.period;
        if now >= since + PERIOD {
            let total = forwarded();
            let bytes = u128::from(total.wrapping_sub(before));
            self.bulk = bytes >= BULK_RATE * (now - since).as_micros();
            self.period = (now, total);
        }
    }

    fn note_hit(&mut self) {
        self.misses = self.misses.saturating_sub(1);
    }

    fn note_miss(&mut self, now: Instant) {
        self.misses += 1;
        if self.misses == MAX_MISSES {
            (self.misses, self.paused_until) = (0, now + PAUSE);
        }
    }

    fn note_yield(&mut self, took: Duration, now: Instant) {
        if took > SLOW_YIELD {
            self.paused_until = now + PAUSE;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After a wait that was longer than the window, as is a round trip between sleeping threads.
    fn after_short_wait() -> (Polling, Instant) {
        let now = Instant::now();
        let polling = Polling { possible: true, last_wait: 2 * WINDOW, ..Polling::new(now) };
        (polling, now)
    }

    #[test]
    fn it_polls_after_a_short_wait_and_sleeps_after_a_long_one() {
        let (mut polling, now) = after_short_wait();
        assert!(polling.polls(now));
        polling.last_wait = NEAR;
        assert!(!polling.polls(now));
        polling.bulk = true;
        assert!(!polling.polls(now));
    }

    #[test]
    fn polls_that_all_miss_cost_a_fiftieth_of_the_time() {
        let (mut polling, begin) = after_short_wait();
        let mut polled = Duration::ZERO;
        for wait in 0..2500 {
            let now = begin + wait * polling.last_wait;
            if polling.polls(now) {
                polled += WINDOW;
                polling.note_miss(now + WINDOW);
            }
        }
        assert_eq!(polled, Duration::from_secs(1) / 50);
    }

    #[test]
    fn hits_make_up_for_misses() {
        let (mut polling, now) = after_short_wait();
        for _ in 0..100 {
            polling.note_miss(now);
            polling.note_hit();
        }
        assert!(polling.polls(now));
    }

    #[test]
    fn a_slow_yield_pauses_polling() {
        let (mut polling, now) = after_short_wait();
        polling.note_yield(SLOW_YIELD, now);
        assert!(polling.polls(now));
        polling.note_yield(2 * SLOW_YIELD, now);
        assert!(!polling.polls(now));
        assert!(polling.polls(now + PAUSE));
    }

    #[test]
    fn there_is_no_pause_while_traffic_is_bulk() {
        let (mut polling, begin) = after_short_wait();
        // The bytes of one period at 1 Gbit/s, and then one less.
        for (period, total, polls) in [(1, 2_500_000, true), (2, 4_999_999, false)] {
            let now = begin + period * PERIOD;
            polling.note_yield(NEAR, now);
            polling.note_traffic(|| total, now);
            assert_eq!(polling.polls(now), polls);
        }
    }

    #[test]
    fn a_wait_ends_with_a_hit_or_by_blocking() {
        let calls = |polling: &mut Polling, hits: bool| {
            let mut calls = Vec::new();
            let receive = |block| {
                calls.push(block);
                Ok(block || hits)
            };
            assert!(polling.wait(|| 0, receive).unwrap());
            calls
        };
        let (mut polling, _) = after_short_wait();
        assert_eq!(calls(&mut polling, true), [false]);
        polling.possible = false;
        assert_eq!(calls(&mut polling, true), [true]);
        // A slow yield may have paused the first one.
        let (mut polling, _) = after_short_wait();
        assert!(calls(&mut polling, false).ends_with(&[false, true]));
    }
}
