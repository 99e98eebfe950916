//! Replay protection: a window over the counters of the packets that a session has received.
//!
//! A ring of bits, as in RFC 6479: one bit for each counter, and when the window moves on whole
//! words are cleared instead of bits shifted. The word being filled is the reason why
//! [`ReplayWindow::SIZE`] is one word short of the ring.
//!
//! Invariant: a counter is marked only after its packet was found authentic. A forger could
//! otherwise move the window past packets that are still to come. Hence the two steps,
//! [`ReplayWindow::check`] and [`ReplayWindow::mark`].

use weft_wire::packet::Counter;

use crate::frames::drop_reason::DropReason;

/// A sliding window that records which of the latest packet counters were received.
#[derive(Debug, Clone)]
pub struct ReplayWindow {
    newest: Option<u64>,
    ring: Box<[u64; WORDS as usize]>,
}

impl ReplayWindow {
    /// The number of counters that the window covers, the newest included.
    ///
    /// Packets are reordered by at most a few batches (a batch is up to 64 packets); at a million
    /// packets a second this is 8 ms of delay between two paths.
    pub const SIZE: u64 = (WORDS - 1) * WORD_BITS;

    /// Creates a window that has seen nothing.
    pub fn new() -> Self {
        Self { newest: None, ring: Box::new([0; WORDS as usize]) }
    }

    /// Creates a window that has seen all counters below `next`.
    pub(crate) fn starting_at(next: u64) -> Self {
        let mut window = Self::new();
        if let Some(newest) = next.checked_sub(1) {
            window.newest = Some(newest);
            window.ring.fill(u64::MAX);
            let (word, bit) = bit_position(newest);
            if let Some(word) = window.ring.get_mut(word) {
                *word = bit | (bit - 1);
            }
        }
        window
    }

    /// Returns the counter after the newest one received.
    pub(crate) fn next(&self) -> u64 {
        self.newest.map_or(0, |newest| newest + 1)
    }

    /// Checks that `counter` may belong to a new packet, without marking it.
    ///
    /// # Errors
    /// The counter was marked before, or is too old for the window.
    pub fn check(&self, Counter(counter): Counter) -> Result<(), DropReason> {
        let Some(behind) = self.newest.and_then(|newest| newest.checked_sub(counter)) else {
            return Ok(());
        };
        if behind >= Self::SIZE {
            return Err(DropReason::TooOld);
        }
        let (word, bit) = bit_position(counter);
        match self.ring.get(word) {
            Some(word) if word & bit == 0 => Ok(()),
            Some(_) | None => Err(DropReason::Replayed),
        }
    }

    /// Marks the counter of an authentic packet. Checks it again, since with several threads the
    /// same packet may have been opened twice meanwhile.
    ///
    /// # Errors
    /// The counter was marked before, or is too old for the window; the packet must be dropped.
    pub fn mark(&mut self, Counter(counter): Counter) -> Result<(), DropReason> {
        self.check(Counter(counter))?;
        if self.newest.is_none_or(|newest| newest < counter) {
            self.advance(counter);
        }
        let (word, bit) = bit_position(counter);
        if let Some(word) = self.ring.get_mut(word) {
            *word |= bit;
        }
        Ok(())
    }

    /// Advances the window to a newer counter.
    fn advance(&mut self, to: u64) {
        let from = self.newest.unwrap_or(0);
        let words = (to / WORD_BITS - from / WORD_BITS).min(WORDS);
        for step in 1..=words {
            let (word, _) = bit_position((from / WORD_BITS + step) * WORD_BITS);
            if let Some(word) = self.ring.get_mut(word) {
                *word = 0;
            }
        }
        self.newest = Some(to);
    }
}

impl Default for ReplayWindow {
    fn default() -> Self {
        Self::new()
    }
}

/// Returns the index of the word and the mask of the bit that stand for a counter in the ring.
fn bit_position(counter: u64) -> (usize, u64) {
    // Below WORDS, so the cast keeps the value.
    let word = (counter / WORD_BITS % WORDS) as usize;
    (word, 1 << (counter % WORD_BITS))
}

const WORD_BITS: u64 = u64::BITS as u64;
/// The number of words in the ring, which makes one kilobyte for each session.
const WORDS: u64 = 128;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_replay_window_agrees_with_a_reference_model(
            start in prop_oneof![0..3_u64, any::<u64>()],
            steps in prop::collection::vec(step(), 0..300),
        ) {
            let mut window = ReplayWindow::new();
            let mut reference = ReferenceWindow::default();
            let mut at = start;
            for step in steps {
                at = at.saturating_add_signed(step);
                let expected = reference.check(at);
                prop_assert_eq!(window.check(Counter(at)), expected);
                prop_assert_eq!(window.mark(Counter(at)), expected);
                reference.mark(at);
            }
        }
    }

    #[test]
    fn checking_a_counter_does_not_mark_it() {
        let mut window = ReplayWindow::new();
        assert_eq!(window.check(Counter(9)), Ok(()));
        assert_eq!(window.check(Counter(9)), Ok(()));
        assert_eq!(window.mark(Counter(9)), Ok(()));
        assert_eq!(window.check(Counter(9)), Err(DropReason::Replayed));
        assert_eq!(window.mark(Counter(9)), Err(DropReason::Replayed));
    }

    #[test]
    fn a_counter_a_full_window_behind_is_too_old() {
        let mut window = ReplayWindow::new();
        let newest = 3 * ReplayWindow::SIZE;
        assert_eq!(window.mark(Counter(newest)), Ok(()));
        let last = Counter(newest - (ReplayWindow::SIZE - 1));
        assert_eq!(window.check(last), Ok(()));
        let gone = Counter(newest - ReplayWindow::SIZE);
        assert_eq!(window.check(gone), Err(DropReason::TooOld));
    }

    #[test]
    fn replays_are_detected_at_the_largest_counters() {
        let mut window = ReplayWindow::new();
        assert_eq!(window.mark(Counter(0)), Ok(()));
        assert_eq!(window.mark(Counter(u64::MAX)), Ok(()));
        assert_eq!(window.mark(Counter(u64::MAX - 1)), Ok(()));
        assert_eq!(window.mark(Counter(u64::MAX)), Err(DropReason::Replayed));
        assert_eq!(window.mark(Counter(0)), Err(DropReason::TooOld));
    }

    /// A model of the replay window without a ring: it keeps all marked counters.
    #[derive(Default)]
    struct ReferenceWindow {
        marked: BTreeSet<u64>,
    }

    impl ReferenceWindow {
        fn check(&self, counter: u64) -> Result<(), DropReason> {
            let newest = self.marked.last().copied().unwrap_or(0);
            if newest.saturating_sub(counter) >= ReplayWindow::SIZE {
                Err(DropReason::TooOld)
            } else if self.marked.contains(&counter) {
                Err(DropReason::Replayed)
            } else {
                Ok(())
            }
        }

        fn mark(&mut self, counter: u64) {
            if self.check(counter).is_ok() {
                self.marked.insert(counter);
            }
        }
    }

    /// Generates steps between counters: mostly small, sometimes about a window long, sometimes arbitrary.
    fn step() -> impl Strategy<Value = i64> {
        let size = ReplayWindow::SIZE as i64;
        prop_oneof![
            6 => -70..90_i64,
            2 => -size - 70..size + 70,
            1 => size - 2..size + 67,
            1 => -size - 1..-size + 2,
            1 => any::<i64>(),
        ]
    }
}
