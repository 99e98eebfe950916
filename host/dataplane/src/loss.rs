//! Decides when a receiver reports the loss of packets sent in pieces to its neighbour.
//!
//! Without parity it reports the first loss. With parity, packets that lose two pieces still fail, but that costs TCP
//! less than losing every dropped datagram would. So a token bucket tolerates a small share of these failures.
//!
//! Pure: the caller passes the time.

use std::time::{Duration, Instant};

/// The least time between two loss reports, unless the neighbour has reacted to the first.
const LOSS_REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// One packet in this many may be lost despite parity. Random loss of 0.6 % of datagrams reaches that rate.
const TOKENS_PER_LOSS: usize = 32;
/// The tokens in the bucket when parity starts: enough for two losses, which may date from before that.
const INITIAL_TOKENS: usize = 2 * TOKENS_PER_LOSS;
/// The capacity of the token bucket: enough for eight losses in a row.
const MAX_TOKENS: usize = 8 * TOKENS_PER_LOSS;
/// After so many packets without parity the neighbour has stopped sending it. Each of its threads may be one packet
/// ahead.
const MAX_WITHOUT_PARITY: u8 = 5;

/// The state that decides which losses of one receive session are reported.
#[derive(Debug, Default)]
pub(super) struct LossReports {
    tokens: usize,
    /// The number of further packets without parity after which parity is considered stopped; 0 if it has stopped.
    parity_left: u8,
    reported_at: Option<Instant>,
}

impl LossReports {
    /// Records that a packet arrived complete.
    pub(super) fn record_packet(&mut self) {
        self.parity_left = self.parity_left.saturating_sub(1);
        if self.parity_left == 0 {
            self.tokens = 0;
        }
    }

    /// Records that a parity piece arrived, whether it was needed or not.
    pub(super) fn record_parity(&mut self) {
        if self.parity_left == 0 {
            self.tokens = INITIAL_TOKENS;
            self.reported_at = None;
        }
        self.parity_left = MAX_WITHOUT_PARITY;
        self.tokens = MAX_TOKENS.min(self.tokens + 1);
    }

    /// Counts lost packets, and returns whether to report them.
    pub(super) fn record_lost(&mut self, count: usize, now: Instant) -> bool {
        if let Some(left) = self.tokens.checked_sub(count * TOKENS_PER_LOSS) {
            self.tokens = left;
            return false;
        }
        let is_due = self.reported_at.is_none_or(|at| now >= at + LOSS_REPORT_INTERVAL);
        if is_due {
            self.reported_at = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_parity(reports: &mut LossReports, packets: usize) {
        for _ in 0..packets {
            reports.record_packet();
            reports.record_parity();
        }
    }

    #[test]
    fn without_parity_the_first_loss_is_reported_and_the_next_after_a_while() {
        let mut reports = LossReports::default();
        let now = Instant::now();
        assert!(!reports.record_lost(0, now));
        assert!(reports.record_lost(1, now));
        assert!(!reports.record_lost(1, now + LOSS_REPORT_INTERVAL / 2));
        assert!(reports.record_lost(1, now + LOSS_REPORT_INTERVAL));
    }

    #[test]
    fn with_parity_rare_losses_are_tolerated_and_frequent_ones_reported() {
        let mut reports = LossReports::default();
        let now = Instant::now();
        for _ in 0..100 {
            with_parity(&mut reports, TOKENS_PER_LOSS);
            assert!(!reports.record_lost(1, now));
        }
        with_parity(&mut reports, 10 * MAX_TOKENS);
        assert!(!reports.record_lost(8, now));
        assert!(reports.record_lost(1, now));
    }

    #[test]
    fn continued_loss_after_parity_starts_is_reported_without_delay() {
        let mut reports = LossReports::default();
        let now = Instant::now();
        assert!(reports.record_lost(1, now));
        reports.record_parity();
        assert!(!reports.record_lost(2, now));
        assert!(reports.record_lost(1, now));
    }

    #[test]
    fn the_first_loss_after_parity_has_stopped_is_reported() {
        let mut reports = LossReports::default();
        let now = Instant::now();
        with_parity(&mut reports, MAX_TOKENS);
        for _ in 0..MAX_WITHOUT_PARITY {
            reports.record_packet();
        }
        assert!(reports.record_lost(1, now));
    }
}
