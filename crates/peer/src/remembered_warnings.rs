//! The warnings that a peer remembers, because an event has raised them or they are costly to find.

use std::collections::BTreeSet;

use tracing::warn;
use weft_api::ContainerId;

use crate::warning::Warning;
use crate::{Failure, Mesh};

/// How many warnings stay, and how many refused names are remembered.
const MAX_REMEMBERED: usize = 1000;

/// The warnings that cannot be derived from the present state at little cost.
#[derive(Debug, Default)]
pub(crate) struct Warnings {
    /// They stay until the router ends.
    pub(crate) lasting: Vec<Warning>,
    pub(crate) duplicate_macs: BTreeSet<Warning>,
    /// Container names whose refusal has been logged.
    refused_names: BTreeSet<String>,
}

impl Warnings {
    /// Logs a warning, once, and shows it in the status from now on.
    pub(crate) fn add(&mut self, warning: Warning) {
        if !self.lasting.contains(&warning) && self.lasting.len() < MAX_REMEMBERED {
            warn!("{warning}");
            self.lasting.push(warning);
        }
    }

    /// No longer shows a warning that was added.
    pub(crate) fn remove(&mut self, warning: &Warning) {
        self.lasting.retain(|other| other != warning);
    }

    /// Logs that a container's name is refused, unless that was logged lately.
    pub(crate) fn log_refused_name(&mut self, container: &ContainerId, name: &str, failure: &Failure) {
        if self.refused_names.len() >= MAX_REMEMBERED {
            self.refused_names.clear();
        }
        if self.refused_names.insert(name.to_owned()) {
            warn!(container = container.short(), why = failure.error, "cannot register one of a container's names");
        }
    }

    /// Looks for MACs that containers on several hosts share, which takes a walk through the table.
    pub(crate) fn review_macs(&mut self, mesh: &Mesh) {
        let found = mesh.macs().table().contested().map(|(_, mac, places)| {
            let hosts = mesh.display_names(places.into_iter().map(|at| at.peer().unwrap_or(mesh.name())));
            Warning::DuplicateMac { hosts, mac }
        });
        let found: BTreeSet<Warning> = found.collect();
        for warning in found.difference(&self.duplicate_macs) {
            warn!("{warning}");
        }
        self.duplicate_macs = found;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_names_and_lasting_warnings_are_bounded() {
        let (mut warnings, container) = (Warnings::default(), ContainerId::new("c1").unwrap());
        for number in 0..3 * MAX_REMEMBERED {
            warnings.log_refused_name(&container, &number.to_string(), &Failure::bad("too long"));
            warnings.add(Warning::Kernel { why: number.to_string() });
        }
        assert!(warnings.refused_names.len() <= MAX_REMEMBERED && warnings.lasting.len() <= MAX_REMEMBERED);
    }
}
