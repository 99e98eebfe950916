//! Whether a capture thread should run at a higher priority than usual.
//!
//! A thread that is far behind should: senders wait for it, and their processor time is spent before it has read the
//! frames. A thread that keeps up should not: it would wake for each frame instead of reading them in batches, and
//! take processor time from the sender. So it is raised when it falls far behind, until it finds few frames at each
//! wake, and not again for a while. Short frames do not count: the sender's socket buffer limits how many wait.
//!
//! Pure: the caller counts, and changes the priority.
//!
//! Invariant: the priority changes at most once in [`WINDOW`] frames, and is raised at most once in [`MIN_WINDOWS_BETWEEN`] windows.

/// Frames, including short ones, between decisions.
const WINDOW: u32 = 1024;
/// This many long frames per wait mean that the loop is far behind.
const BEHIND: u32 = 20;
/// This many mean that it keeps up.
const KEEPS_UP: u32 = 3;
/// Windows before the priority may be raised again.
const MIN_WINDOWS_BETWEEN: u32 = 16;

/// The loop's recent load.
#[derive(Debug, Default)]
pub(super) struct PriorityBoost {
    frames: u32,
    long: u32,
    waits: u32,
    boosted: bool,
    rest: u32,
}

impl PriorityBoost {
    /// Counts a burst of `frames`, `long` of them long; `no_more` says that the TAP was empty after it. Returns whether
    /// the thread should run at high priority, if that changes.
    pub(super) fn note(&mut self, frames: u32, long: u32, no_more: bool) -> Option<bool> {
        self.frames += frames;
        self.long += long;
        self.waits += u32::from(no_more);
        if self.frames < WINDOW {
            return None;
        }
        let each = self.long / self.waits.max(1);
        (self.frames, self.long, self.waits) = (0, 0, 0);
        self.rest = self.rest.saturating_sub(1);
        let boosted = if self.boosted { each >= KEEPS_UP } else { each >= BEHIND && self.rest == 0 };
        if boosted == self.boosted {
            return None;
        }
        if !boosted {
            self.rest = MIN_WINDOWS_BETWEEN;
        }
        self.boosted = boosted;
        Some(boosted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What one window of bursts like this comes to.
    fn window(boost: &mut PriorityBoost, frames: u32, long: u32, no_more: bool) -> Option<bool> {
        let bursts = WINDOW / frames;
        let changes: Vec<_> = (0..bursts).map(|_| boost.note(frames, long, no_more)).collect();
        let (last, before) = changes.split_last().unwrap();
        assert!(before.iter().all(Option::is_none), "{changes:?}");
        *last
    }

    #[test]
    fn a_loop_that_is_far_behind_is_boosted_until_it_keeps_up() {
        let mut boost = PriorityBoost::default();
        assert_eq!(window(&mut boost, 1, 1, true), None);
        assert_eq!(window(&mut boost, 16, 16, true), None);
        assert_eq!(window(&mut boost, 64, 64, false), Some(true));
        assert_eq!(window(&mut boost, 4, 4, true), None);
        assert_eq!(window(&mut boost, 64, 64, false), None);
        assert_eq!(window(&mut boost, 2, 2, true), Some(false));
    }

    #[test]
    fn it_is_not_raised_for_short_frames() {
        let mut boost = PriorityBoost::default();
        assert_eq!(window(&mut boost, 64, 0, true), None);
        assert_eq!(window(&mut boost, 64, 32, true), Some(true));
        assert_eq!(window(&mut boost, 64, 0, false), Some(false));
    }

    #[test]
    fn it_is_not_raised_again_at_once() {
        let mut boost = PriorityBoost::default();
        assert_eq!(window(&mut boost, 32, 32, true), Some(true));
        assert_eq!(window(&mut boost, 1, 1, true), Some(false));
        for _ in 1..MIN_WINDOWS_BETWEEN {
            assert_eq!(window(&mut boost, 64, 64, false), None);
        }
        assert_eq!(window(&mut boost, 64, 64, false), Some(true));
    }
}
