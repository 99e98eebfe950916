//! Detects that a path loses more than some share of its heartbeats, as a verdict that changes only when the path does.
//!
//! Evidence against the verdict is a cumulative sum (CUSUM): a sample that contradicts it adds to the sum, and one that
//! supports it subtracts. The verdict begins above one rate of loss and ends below a lower one, so that no rate makes
//! it flap.

use serde::{Deserialize, Serialize};

/// The rates of loss at which a verdict begins and ends.
#[derive(Debug, Clone, Copy)]
pub(super) struct Threshold {
    /// The number of clean samples that make up for one loss while the verdict does not hold.
    weight_to_begin: u16,
    /// The sum of evidence at which the verdict begins.
    sum_to_begin: u16,
    /// The number of clean samples that one loss cancels while the verdict holds.
    weight_to_end: u16,
    /// The sum of evidence at which the verdict ends.
    sum_to_end: u16,
}

impl Threshold {
    /// The threshold of a lossy path: the verdict begins above 6.7 % and ends below 4.3 %. A loss of 20 % shows after
    /// some 85 samples, and one of 4 % passes for millions.
    pub(super) const LOSSY: Self = Self { weight_to_begin: 14, sum_to_begin: 168, weight_to_end: 22, sum_to_end: 250 };
    /// The threshold of heavy loss: the verdict begins above 25 % and ends below 17 %.
    pub(super) const HEAVY: Self = Self { weight_to_begin: 3, sum_to_begin: 40, weight_to_end: 5, sum_to_end: 120 };
}

/// One verdict on a path's loss, and the evidence against it.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct LossVerdict {
    holds: bool,
    evidence: u16,
}

impl LossVerdict {
    /// Adds one heartbeat to the evidence, and reverses the verdict if the evidence against it suffices.
    pub(super) fn sample(&mut self, is_lost: bool, threshold: Threshold) {
        self.evidence = match (self.holds, is_lost) {
            (false, true) => self.evidence.saturating_add(threshold.weight_to_begin),
            (false, false) => self.evidence.saturating_sub(1),
            (true, true) => self.evidence.saturating_sub(threshold.weight_to_end),
            (true, false) => self.evidence.saturating_add(1),
        };
        let evidence_needed = if self.holds { threshold.sum_to_end } else { threshold.sum_to_begin };
        if self.evidence >= evidence_needed {
            *self = Self { holds: !self.holds, evidence: 0 };
        }
    }

    /// Returns whether the path's loss is judged to be above the threshold.
    pub(super) fn holds(self) -> bool {
        self.holds
    }

    /// Returns whether recent samples contradict the verdict. Short runs of clean samples do not, because a lossy path
    /// has them all the time.
    pub(super) fn is_in_question(self) -> bool {
        let tolerated = if self.holds { CLEAN_RUN } else { 0 };
        self.evidence > tolerated
    }

    /// Returns whether the verdict does not hold yet, but more than a quarter of the evidence for it has accumulated.
    pub(super) fn is_suspect(self, threshold: Threshold) -> bool {
        !self.holds && self.evidence > threshold.sum_to_begin / 4
    }
}

/// The longest run of clean samples that does not put a verdict of loss in question. A path that loses a fifth has such
/// a run once in 35 tries.
const CLEAN_RUN: u16 = 16;
