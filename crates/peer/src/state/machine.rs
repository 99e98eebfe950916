//! The marks of the machine on which a state was written, which tell a host from a clone of its disk.
//!
//! Any one of the three marks may change in a host's life. If two differ, the state was copied.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The readable marks of a machine. Stored in clear: only root reads the state, and an operator can see what has
/// changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Machine {
    /// `/etc/machine-id`.
    pub id: Option<String>,
    /// The firmware's UUID, or else the board's serial number.
    pub hardware: Option<String>,
    /// The factory MACs of physical links.
    pub macs: BTreeSet<String>,
}

impl Machine {
    /// Whether state written on `self` belongs to `here`.
    pub fn compare(&self, here: &Self) -> Verdict {
        let mark = |was: &Option<String>, is: &Option<String>| match (was, is) {
            (Some(was), Some(is)) if was != is => Mark::Differs,
            (Some(_), None) => Mark::Missing,
            (Some(_), Some(_)) | (None, _) => Mark::Fits,
        };
        let links = match (self.macs.is_empty(), here.macs.is_empty()) {
            (true, _) => Mark::Fits,
            (false, true) => Mark::Missing,
            // One card of several may be replaced.
            (false, false) if self.macs.is_disjoint(&here.macs) => Mark::Differs,
            (false, false) => Mark::Fits,
        };
        let marks = [mark(&self.id, &here.id), mark(&self.hardware, &here.hardware), links];
        let count = |wanted| marks.iter().filter(|mark| **mark == wanted).count();
        match (count(Mark::Differs), count(Mark::Missing)) {
            (2.., _) => Verdict::Another,
            (1, 1..) => Verdict::Open,
            // No readable mark differs, or only one does and none is missing.
            (0 | 1, _) => Verdict::Same,
        }
    }

    /// Merges these marks with earlier ones of the same machine: current values, or the last known ones for marks that
    /// cannot be read.
    #[must_use]
    pub fn or(self, before: Self) -> Self {
        let macs = match self.macs.is_empty() {
            true => before.macs,
            false => self.macs,
        };
        Self { id: self.id.or(before.id), hardware: self.hardware.or(before.hardware), macs }
    }
}

/// Whether a state belongs to the machine it was found on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// It is this machine's own.
    Same,
    /// It was copied here.
    Another,
    /// One mark differs, and one that would decide cannot be read, or not yet.
    Open,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mark {
    Fits,
    Differs,
    Missing,
}
