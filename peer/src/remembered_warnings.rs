//! The warnings that a peer remembers, because an event has raised them or they are costly to find.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tracing::warn;
use weft_api::ContainerId;

use crate::warning::Warning;
use crate::{Failure, Mesh};

/// The maximum number of lasting warnings, and of refused names, that are remembered. It bounds their memory.
const MAX_REMEMBERED_WARNINGS: usize = 1000;
/// The time for which a MAC that found no room is a problem.
const REFUSED_MAC_MEMORY: Duration = Duration::from_secs(60);

/// The warnings that cannot be derived from the present state at little cost.
#[derive(Debug, Default)]
pub(crate) struct RememberedWarnings {
    /// The warnings that stay until they are removed or the router stops.
    pub(crate) lasting: Vec<Warning>,
    pub(crate) duplicate_macs: BTreeSet<Warning>,
    /// Container names whose refusal has been logged.
    refused_names: BTreeSet<String>,
    /// The last time at which the MAC table had no room.
    mac_refused_at: Option<Instant>,
}

impl RememberedWarnings {
    /// Logs a warning, once, and shows it in the status from now on.
    pub(crate) fn add(&mut self, warning: Warning) {
        if !self.lasting.contains(&warning) && self.lasting.len() < MAX_REMEMBERED_WARNINGS {
            warn!("{warning}");
            self.lasting.push(warning);
        }
    }

    /// Removes a warning from the status.
    pub(crate) fn remove(&mut self, warning: &Warning) {
        self.lasting.retain(|other| other != warning);
    }

    /// Records that the MAC table had no room for a MAC.
    pub(crate) fn note_refused_mac(&mut self, now: Instant) {
        if self.mac_refused_at.replace(now).is_none_or(|before| before + REFUSED_MAC_MEMORY <= now) {
            warn!("the MAC table is full");
        }
    }

    /// Names the host with the most MACs, if one has lately found no room.
    pub(crate) fn full_mac_table(&self, mesh: &Mesh, now: Instant) -> Option<Warning> {
        self.mac_refused_at.filter(|at| now < *at + REFUSED_MAC_MEMORY)?;
        let mut counts = BTreeMap::<_, usize>::new();
        for entry in mesh.macs().table().iter() {
            *counts.entry(entry.location.peer().unwrap_or(mesh.name())).or_default() += 1;
        }
        let (host, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        Some(Warning::MacTableFull { host: mesh.nickname(host).to_owned(), count })
    }

    /// Logs that a container's name is refused, unless that was logged lately.
    pub(crate) fn log_refused_name(&mut self, container: &ContainerId, name: &str, failure: &Failure) {
        if self.refused_names.len() >= MAX_REMEMBERED_WARNINGS {
            self.refused_names.clear();
        }
        if self.refused_names.insert(name.to_owned()) {
            warn!(container = container.short(), why = failure.error, "cannot register one of a container's names");
        }
    }

    /// Finds the MACs that containers on several hosts share, and logs the new ones. This scans the whole MAC table.
    pub(crate) fn find_duplicate_macs(&mut self, mesh: &Mesh) {
        let mut duplicates = BTreeSet::new();
        for (_, mac, locations) in mesh.macs().table().contested() {
            let peers = locations.into_iter().map(|location| location.peer().unwrap_or(mesh.name()));
            duplicates.insert(Warning::DuplicateMac { hosts: mesh.display_names(peers), mac });
        }
        for warning in duplicates.difference(&self.duplicate_macs) {
            warn!("{warning}");
        }
        self.duplicate_macs = duplicates;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_names_and_lasting_warnings_are_bounded() {
        let mut warnings = RememberedWarnings::default();
        let container = ContainerId::new("c1").unwrap();
        for number in 0..3 * MAX_REMEMBERED_WARNINGS {
            warnings.log_refused_name(&container, &number.to_string(), &Failure::bad("too long"));
            warnings.add(Warning::Kernel { why: number.to_string() });
        }
        assert!(
            warnings.refused_names.len() <= MAX_REMEMBERED_WARNINGS
                && warnings.lasting.len() <= MAX_REMEMBERED_WARNINGS
        );
    }
}
