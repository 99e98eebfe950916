//! Whether a path loses more heartbeats than some share, as a verdict that changes only when the path does.
//!
//! Evidence against the verdict is a cumulative sum (CUSUM): a sample that speaks against it adds to the sum, and one that
//! speaks for it takes away. The verdict begins above one rate of loss and ends below a lower one, so that no rate makes
//! it flap.

use serde::{Deserialize, Serialize};

/// The rates at which a verdict begins and ends.
#[derive(Debug, Clone, Copy)]
pub(super) struct Threshold {
    /// How many clean samples make up for one loss while there is no verdict, and the sum at which it begins.
    weight_to_begin: u16,
    sum_to_begin: u16,
    /// The same while the verdict holds.
    weight_to_end: u16,
    sum_to_end: u16,
}

impl Threshold {
    /// Begins above 6.7 % and ends below 4.3 %. A loss of 20 % shows after some 85 samples, and one of 4 % passes for
    /// millions.
    pub(super) const LOSSY: Self = Self { weight_to_begin: 14, sum_to_begin: 168, weight_to_end: 22, sum_to_end: 250 };
    /// Begins above 25 % and ends below 17 %.
    pub(super) const HEAVY: Self = Self { weight_to_begin: 3, sum_to_begin: 40, weight_to_end: 5, sum_to_end: 120 };
}

/// One verdict on a path's loss, and the evidence against it.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct LossVerdict {
    holds: bool,
    evidence: u16,
}

impl LossVerdict {
    /// Takes one sample.
    pub(super) fn sample(&mut self, is_lost: bool, threshold: Threshold) {
        self.evidence = match (self.holds, is_lost) {
            (false, true) => self.evidence.saturating_add(threshold.weight_to_begin),
            (false, false) => self.evidence.saturating_sub(1),
            (true, true) => self.evidence.saturating_sub(threshold.weight_to_end),
            (true, false) => self.evidence.saturating_add(1),
        };
        let enough = if self.holds { threshold.sum_to_end } else { threshold.sum_to_begin };
        if self.evidence >= enough {
            *self = Self { holds: !self.holds, evidence: 0 };
        }
    }

    /// Whether the path counts as losing that much.
    pub(super) fn holds(self) -> bool {
        self.holds
    }

    /// Whether the samples of late speak against the verdict. A lossy path has short runs of clean samples all the time.
    pub(super) fn is_in_question(self) -> bool {
        self.evidence > if self.holds { CLEAN_RUN } else { 0 }
    }

    /// Whether the path is on its way to a verdict that it does not have yet.
    pub(super) fn is_suspect(self, threshold: Threshold) -> bool {
        !self.holds && self.evidence > threshold.sum_to_begin / 4
    }
}

/// Clean samples in a row that a path which loses a fifth has once in 35 tries.
const CLEAN_RUN: u16 = 16;
