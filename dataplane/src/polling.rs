//! Waits for frames by busy-polling for up to 100 microseconds, then sleeping.
//!
//! A sleeping thread has to be woken, and so does an idle processor. Under load that takes longer than the gap between
//! frames. So a thread polls while frames arrive at short intervals, yielding between polls. With less traffic it
//! sleeps and costs nothing.
//!
//! When all processors are busy, a thread that yields is scheduled late, while one that is woken runs first. So after a
//! slow yield, polling is also suspended for a while.

use std::io;
use std::thread;
use std::time::{Duration, Instant};

/// The longest time to poll, and the longest gap between frames for which polling pays off.
const LONGEST: Duration = Duration::from_micros(100);
/// How long polling is suspended after a yield that took longer than that: other threads need the processor.
const BUSY: Duration = Duration::from_millis(20);

/// Polling state, based on earlier waits.
pub(super) struct Polling {
    /// Whether there is more than one processor for this process. On a single one, polling would keep senders from
    /// sending.
    possible: bool,
    expected_soon: bool,
    /// When polling may begin again.
    from: Instant,
}

impl Polling {
    pub(super) fn new() -> Self {
        Self {
            possible: thread::available_parallelism().is_ok_and(|count| count.get() > 1),
            expected_soon: false,
            from: Instant::now(),
        }
    }

    /// Returns the result of `look`, whose argument says whether to block.
    pub(super) fn wait<T>(
        &mut self,
        mut look: impl FnMut(bool) -> io::Result<Option<T>>,
    ) -> io::Result<Option<T>> {
        if !self.possible {
            // Avoids reading the clock, which is a system call on some virtual machines.
            return look(true);
        }
        let begin = Instant::now();
        let polls = self.expected_soon && begin >= self.from;
        let mut now = begin;
        while polls && now < begin + LONGEST {
            if let Some(found) = look(false)? {
                return Ok(Some(found));
            }
            let before = Instant::now();
            thread::yield_now();
            now = Instant::now();
            if now > before + LONGEST {
                self.from = now + BUSY;
            }
        }
        let found = look(true);
        self.expected_soon = begin.elapsed() < LONGEST;
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The looks of one wait that finds something at the look with this number, or once it sleeps.
    fn looks(polling: &mut Polling, at: usize, sleep: Duration) -> Vec<bool> {
        let mut looks = Vec::new();
        let found = polling.wait(|wait| {
            looks.push(wait);
            if wait {
                thread::sleep(sleep);
            }
            Ok((wait || looks.len() == at).then_some(()))
        });
        assert_eq!(found.unwrap(), Some(()));
        looks
    }

    #[test]
    fn it_polls_while_frames_come_soon_and_sleeps_otherwise() {
        let mut polling = Polling {
            possible: true,
            expected_soon: true,
            from: Instant::now(),
        };
        assert_eq!(looks(&mut polling, 1, Duration::ZERO), [false]);
        // Nothing comes for long: it sleeps, and does so at once the next time.
        let all = looks(&mut polling, usize::MAX, 2 * LONGEST);
        assert_eq!(all.last(), Some(&true));
        assert_eq!(looks(&mut polling, 1, 2 * LONGEST), [true]);
        polling.possible = false;
        polling.expected_soon = true;
        assert_eq!(looks(&mut polling, 1, Duration::ZERO), [true]);
    }
}
