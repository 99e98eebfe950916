//! How long to wait before the next try.

use std::time::Duration;

/// The first wait, and the longest.
const WAITS: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(10)];

/// Counts failures in a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Backoff(u32);

impl Backoff {
    /// Records a failure and returns the delay, which doubles each time. `random` subtracts up to half as jitter, so
    /// that a thousand nodes do not retry at once.
    pub(crate) fn next(&mut self, random: u32) -> Duration {
        let [first, longest] = WAITS;
        let whole = first.saturating_mul(1 << self.0.min(16)).min(longest);
        self.0 = self.0.saturating_add(1);
        whole - (whole / 2).mul_f64(f64::from(random) / f64::from(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_grow_up_to_a_bound() {
        let mut backoff = Backoff::default();
        let waits: Vec<_> = (0..40).map(|_| backoff.next(0)).collect();
        assert_eq!(waits[..2], [WAITS[0], WAITS[0] * 2]);
        assert!(waits.is_sorted() && waits.last() == Some(&WAITS[1]));
        assert_eq!(backoff.next(u32::MAX), WAITS[1] / 2);
    }
}
