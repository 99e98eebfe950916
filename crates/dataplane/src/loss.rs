//! Decides when a receiver reports the loss of packets sent in pieces to its neighbour.
//!
//! Without parity it reports the first loss. With parity, packets that lose two pieces still fail, but that costs TCP
//! less than losing every dropped datagram would. So a token bucket tolerates a small share of these failures.
//!
//! Pure: the caller passes the time.

use std::time::{Duration, Instant};

/// The least time between two reports, unless the neighbour has reacted to the first.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// One packet in this many may be lost despite parity. Random loss of 0.6 % of datagrams reaches that rate.
const TOKENS_PER_LOSS: usize = 32;
/// Enough for two losses, which may date from before the parity.
const FIRST_TOKENS: usize = 2 * TOKENS_PER_LOSS;
/// Enough for eight losses in a row.
const MAX_TOKENS: usize = 8 * TOKENS_PER_LOSS;
/// After so many packets without parity the neighbour has stopped sending it. Each of its threads may be one packet ahead.
const MAX_WITHOUT_PARITY: u8 = 5;

/// Losses of one session.
#[derive(Debug, Default)]
pub(super) struct LossReports {
    tokens: usize,
    /// Packets until parity counts as stopped; 0 if it has.
    parity_left: u8,
    reported: Option<Instant>,
}

impl LossReports {
    /// A packet is complete.
    pub(super) fn note_packet(&mut self) {
        self.parity_left = self.parity_left.saturating_sub(1);
        if self.parity_left == 0 {
            self.tokens = 0;
        }
    }

    /// A parity piece arrived, whether it was needed or not.
    pub(super) fn note_parity(&mut self) {
        if self.parity_left == 0 {
            (self.tokens, self.reported) = (FIRST_TOKENS, None);
        }
        self.parity_left = MAX_WITHOUT_PARITY;
        self.tokens = MAX_TOKENS.min(self.tokens + 1);
    }

    /// Counts lost packets, and returns whether to report them.
    pub(super) fn note_lost(&mut self, count: usize, now: Instant) -> bool {
        if let Some(left) = self.tokens.checked_sub(count * TOKENS_PER_LOSS) {
            self.tokens = left;
            return false;
        }
        let is_due = self.reported.is_none_or(|at| now >= at + REPORT_INTERVAL);
        if is_due {
            self.reported = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_parity(reports: &mut LossReports, packets: usize) {
        for _ in 0..packets {
            reports.note_packet();
            reports.note_parity();
        }
    }

    #[test]
    fn without_parity_the_first_loss_is_reported_and_the_next_after_a_while() {
        let (mut reports, now) = (LossReports::default(), Instant::now());
        assert!(!reports.note_lost(0, now));
        assert!(reports.note_lost(1, now));
        assert!(!reports.note_lost(1, now + REPORT_INTERVAL / 2));
        assert!(reports.note_lost(1, now + REPORT_INTERVAL));
    }

    #[test]
    fn with_parity_rare_losses_are_tolerated_and_frequent_ones_reported() {
        let (mut reports, now) = (LossReports::default(), Instant::now());
        for _ in 0..100 {
            with_parity(&mut reports, TOKENS_PER_LOSS);
            assert!(!reports.note_lost(1, now));
        }
        with_parity(&mut reports, 10 * MAX_TOKENS);
        assert!(!reports.note_lost(8, now));
        assert!(reports.note_lost(1, now));
    }

    #[test]
    fn parity_that_does_not_help_is_reported_without_delay() {
        let (mut reports, now) = (LossReports::default(), Instant::now());
        assert!(reports.note_lost(1, now));
        reports.note_parity();
        assert!(!reports.note_lost(2, now));
        assert!(reports.note_lost(1, now));
    }

    #[test]
    fn nothing_is_tolerated_once_parity_has_stopped() {
        let (mut reports, now) = (LossReports::default(), Instant::now());
        with_parity(&mut reports, MAX_TOKENS);
        for _ in 0..MAX_WITHOUT_PARITY {
            reports.note_packet();
        }
        assert!(reports.note_lost(1, now));
    }
}
