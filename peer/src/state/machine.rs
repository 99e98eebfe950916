//! The identifiers of the machine on which a state was written, which distinguish a host from a clone of its disk.
//!
//! Any one of the three identifiers may change in a host's life. If two differ, the state was copied.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The identifiers of a machine, as far as they can be read. They are stored in clear: only root reads the state, and
/// an operator can see what has changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Machine {
    /// The content of `/etc/machine-id`.
    pub id: Option<String>,
    /// The firmware's UUID, or else the board's serial number.
    pub hardware: Option<String>,
    /// The factory MACs of physical links.
    pub macs: BTreeSet<String>,
}

impl Machine {
    /// Decides whether a state that was written on `self` belongs to the machine `here`.
    pub fn compare(&self, here: &Self) -> MachineMatch {
        let comparisons = [
            IdComparison::of(self.id.as_deref(), here.id.as_deref()),
            IdComparison::of(self.hardware.as_deref(), here.hardware.as_deref()),
            IdComparison::of_macs(&self.macs, &here.macs),
        ];
        let differing = comparisons.iter().filter(|comparison| **comparison == IdComparison::Differs).count();
        let is_any_missing = comparisons.contains(&IdComparison::Missing);
        if differing >= 2 {
            MachineMatch::Another
        } else if differing == 1 && is_any_missing {
            MachineMatch::Undecided
        } else {
            MachineMatch::Same
        }
    }

    /// Merges these identifiers with earlier ones of the same machine. Each has its current value, or the last known
    /// one if it cannot be read.
    #[must_use]
    pub fn or(self, before: Self) -> Self {
        let macs = if self.macs.is_empty() { before.macs } else { self.macs };
        Self { id: self.id.or(before.id), hardware: self.hardware.or(before.hardware), macs }
    }
}

/// The result of checking whether a state belongs to the machine on which it was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MachineMatch {
    /// The state was written on this machine.
    Same,
    /// The state was copied from another machine.
    Another,
    /// Undecided: one identifier differs, and another that would decide cannot be read, or not yet.
    Undecided,
}

/// The result of comparing one saved identifier of a machine with its current value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum IdComparison {
    /// The values match, or none was saved.
    Fits,
    Differs,
    /// A value was saved, but the current one cannot be read.
    Missing,
}

impl IdComparison {
    fn of(saved: Option<&str>, current: Option<&str>) -> Self {
        match (saved, current) {
            (Some(saved), Some(current)) if saved != current => Self::Differs,
            (Some(_), None) => Self::Missing,
            (Some(_), Some(_)) | (None, _) => Self::Fits,
        }
    }

    /// Compares sets of MACs. One MAC in common is enough, since one network interface of several may be replaced.
    fn of_macs(saved: &BTreeSet<String>, current: &BTreeSet<String>) -> Self {
        if saved.is_empty() {
            Self::Fits
        } else if current.is_empty() {
            Self::Missing
        } else if saved.is_disjoint(current) {
            Self::Differs
        } else {
            Self::Fits
        }
    }
}
