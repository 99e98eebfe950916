//! The desired state, and how far the kernel has followed it.

use std::collections::BTreeMap;

use weft_desired::{Applied, Desired, Part, Subject, Tracker, Trouble};

/// What the kernel should hold, and what its driver has reported.
#[derive(Debug, Default)]
pub(crate) struct Kernel {
    pub(crate) desired: Desired,
    applied: BTreeMap<Part, Applied>,
    /// How many reports the driver has sent on each part.
    reports: BTreeMap<Part, u64>,
    /// How full the tables of tracked flows are, in percent.
    pub(crate) tracking: BTreeMap<Tracker, u8>,
}

impl Kernel {
    pub(crate) fn handle_applied(&mut self, applied: Applied) {
        *self.reports.entry(applied.part).or_default() += 1;
        self.applied.insert(applied.part, applied);
    }

    /// Counts the driver's reports on a part.
    pub(crate) fn reports(&self, part: Part) -> u64 {
        self.reports.get(&part).copied().unwrap_or(0)
    }

    /// Counts the changes of the desired state.
    pub(crate) fn changes(&self) -> u64 {
        Part::ALL.iter().map(|part| self.desired.version(*part)).sum()
    }

    /// Whether this version of a part, or a later one, is in force or has failed.
    pub(crate) fn has_applied(&self, part: Part, version: u64) -> bool {
        self.applied.get(&part).is_some_and(|applied| applied.version >= version)
    }

    /// Whether the present version of a part is in force or has failed.
    pub(crate) fn is_current(&self, part: Part) -> bool {
        self.has_applied(part, self.desired.version(part))
    }

    /// All that is not as desired in a part.
    pub(crate) fn troubles(&self, part: Part) -> &[Trouble] {
        self.applied.get(&part).map_or(&[], |applied| &applied.trouble)
    }

    /// The policies, services or gateways that have trouble of their own in a part, each by its name with the cause.
    pub(crate) fn object_troubles(&self, part: Part) -> impl Iterator<Item = (&str, &str)> {
        self.troubles(part).iter().filter_map(|trouble| match &trouble.subject {
            Subject::Object(name) => Some((name.as_str(), trouble.why.as_str())),
            Subject::Host | Subject::Exposed | Subject::Tracking | Subject::Routes(_) | Subject::Services(_) => None,
        })
    }

    /// Why something in a part is not as desired, if so.
    pub(crate) fn trouble(&self, part: Part, subject: &Subject) -> Option<&str> {
        let trouble = self.troubles(part).iter().find(|trouble| trouble.subject == *subject)?;
        Some(&trouble.why)
    }
}
