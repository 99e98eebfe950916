//! The desired state of the kernel, and how much of it has been applied.

use std::collections::{BTreeMap, BTreeSet};

use weft_rules::{Applied, Desired, Part, ReconcileFault, Subject, Tracker};

/// The desired state of the kernel, and the reports of the reconciler that applies it.
#[derive(Debug, Default)]
pub(crate) struct Kernel {
    pub(crate) desired: Desired,
    applied: BTreeMap<Part, Applied>,
    /// The number of reports that the reconciler has sent on each part.
    reports: BTreeMap<Part, u64>,
    /// The fill level of each table of tracked flows, in percent.
    pub(crate) tracking: BTreeMap<Tracker, u8>,
    /// The ports whose other ends are in a container.
    pub(crate) ports_in_containers: BTreeSet<String>,
}

impl Kernel {
    pub(crate) fn handle_applied(&mut self, applied: Applied) {
        *self.reports.entry(applied.part).or_default() += 1;
        self.applied.insert(applied.part, applied);
    }

    /// Counts the reconciler's reports on a part.
    pub(crate) fn reports(&self, part: Part) -> u64 {
        self.reports.get(&part).copied().unwrap_or(0)
    }

    /// Counts the changes of the desired state.
    pub(crate) fn changes(&self) -> u64 {
        Part::ALL.iter().map(|part| self.desired.version(*part)).sum()
    }

    /// Returns whether this version of a part, or a later one, is in force or has failed.
    pub(crate) fn has_applied(&self, part: Part, version: u64) -> bool {
        self.applied.get(&part).is_some_and(|applied| applied.version >= version)
    }

    /// Returns the last version of a part that is in force or has failed; 0 before the first.
    pub(crate) fn applied_version(&self, part: Part) -> u64 {
        self.applied.get(&part).map_or(0, |applied| applied.version)
    }

    /// Returns whether the current version of a part is in force or has failed.
    pub(crate) fn is_current(&self, part: Part) -> bool {
        self.has_applied(part, self.desired.version(part))
    }

    /// Returns all errors that the reconciler has reported for a part.
    pub(crate) fn errors(&self, part: Part) -> &[ReconcileFault] {
        self.applied.get(&part).map_or(&[], |applied| &applied.faults)
    }

    /// Returns the name and the error of each policy, service or gateway that could not be applied in a part.
    pub(crate) fn object_errors(&self, part: Part) -> impl Iterator<Item = (&str, &str)> {
        self.errors(part).iter().filter_map(|error| match &error.subject {
            Subject::Object(name) => Some((name.as_str(), error.message.as_str())),
            Subject::Host
            | Subject::Exposed
            | Subject::Tracking
            | Subject::Routes(_)
            | Subject::Services(_)
            | Subject::Floods(_) => None,
        })
    }

    /// Returns the error that the reconciler has reported for a subject in a part, if any.
    pub(crate) fn error(&self, part: Part, subject: &Subject) -> Option<&str> {
        let error = self.errors(part).iter().find(|error| error.subject == *subject)?;
        Some(&error.message)
    }
}
