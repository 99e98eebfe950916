//! The warnings that a peer remembers, because a source outside it has reported them, an event has raised them, or
//! they are costly to find.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tracing::warn;
use weft_api::ContainerId;
use weft_api::codes::Code;
use weft_api::monitoring::{Problem, SubjectKind};

use crate::warning::MAX_NAMED;
use crate::{Failure, Mesh};

/// The maximum number of lasting warnings, and of refused names, that are remembered. It bounds their memory.
const MAX_REMEMBERED_WARNINGS: usize = 1000;
/// The maximum number of sources at which a client can add another. The daemon and the plugin need a few each.
const MAX_SOURCES: usize = 32;
/// The time for which a MAC that found no room is a problem.
const REFUSED_MAC_MEMORY: Duration = Duration::from_secs(60);

/// The warnings that cannot be derived from the present state at little cost.
#[derive(Debug, Default)]
pub(crate) struct RememberedWarnings {
    /// The last report of each source that has any problems, by the source's name.
    reported: BTreeMap<String, Vec<Problem>>,
    /// The warnings that stay until the router stops.
    lasting: Vec<Problem>,
    pub(crate) duplicate_macs: BTreeSet<Problem>,
    /// Container names whose refusal has been logged.
    refused_names: BTreeSet<String>,
    /// The last time at which the MAC table had no room.
    mac_refused_at: Option<Instant>,
}

impl RememberedWarnings {
    /// Logs a warning, once, and shows it in the status from now on.
    pub(crate) fn add(&mut self, warning: Problem) {
        if !self.lasting.contains(&warning) && self.lasting.len() < MAX_REMEMBERED_WARNINGS {
            warn!("{warning}");
            self.lasting.push(warning);
        }
    }

    /// Replaces the problems of a source, and logs the new ones.
    pub(crate) fn replace(&mut self, source: &str, mut problems: Vec<Problem>) {
        problems.truncate(MAX_REMEMBERED_WARNINGS);
        let before = self.reported.remove(source).unwrap_or_default();
        for new in problems.iter().filter(|problem| !before.contains(problem)) {
            warn!("{new}");
        }
        if !problems.is_empty() {
            self.reported.insert(source.to_owned(), problems);
        }
    }

    /// Replaces the problems of a client of the API by the first few of each code.
    pub(crate) fn replace_from_client(&mut self, source: &str, mut problems: Vec<Problem>) -> Result<(), Failure> {
        if !problems.is_empty() && self.reported.len() >= MAX_SOURCES && !self.reported.contains_key(source) {
            return Err(Failure::taken(format!("{MAX_SOURCES} sources have problems already"))
                .hint("report an empty list for those that are gone"));
        }
        let mut counts = BTreeMap::<Code, usize>::new();
        problems.retain(|problem| {
            let count = counts.entry(problem.code()).or_default();
            *count += 1;
            *count <= MAX_NAMED
        });
        self.replace(source, problems);
        Ok(())
    }

    /// Returns the warnings that events have raised, and the problems of all sources.
    pub(crate) fn lasting(&self) -> impl Iterator<Item = &Problem> {
        self.lasting.iter().chain(self.reported.values().flatten())
    }

    /// Records that the MAC table had no room for a MAC.
    pub(crate) fn note_refused_mac(&mut self, now: Instant) {
        if self.mac_refused_at.replace(now).is_none_or(|before| before + REFUSED_MAC_MEMORY <= now) {
            warn!("the MAC table is full");
        }
    }

    /// Names the host with the most MACs, if one has lately found no room.
    pub(crate) fn full_mac_table(&self, mesh: &Mesh, now: Instant) -> Option<Problem> {
        self.mac_refused_at.filter(|at| now < *at + REFUSED_MAC_MEMORY)?;
        let mut counts = BTreeMap::<_, usize>::new();
        for entry in mesh.macs().table().iter() {
            *counts.entry(entry.location.peer().unwrap_or(mesh.name())).or_default() += 1;
        }
        let (host, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        let host = mesh.nickname(host);
        let text = format!(
            "the MAC table is full for {host}, whose containers use {count} MACs, so frames to further ones are flooded: stop the container whose port has most of them in `bridge fdb` there"
        );
        Some(Problem::new(Code::MacTableFull, SubjectKind::Host.named(host), text))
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
            let text = format!(
                "containers on {} have the same MAC {mac}, and only one of them gets frames from other hosts: start the others with another --mac-address, or without",
                mesh.display_names(peers).join(" and ")
            );
            duplicates.insert(Problem::new(Code::DuplicateMac, SubjectKind::Address.named(mac), text));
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
    fn a_source_replaces_only_its_own_problems() {
        let mut warnings = RememberedWarnings::default();
        for (source, texts) in [("a", &["a1", "a2"][..]), ("b", &["b1"]), ("c", &["c1"]), ("a", &["a3"]), ("c", &[])] {
            warnings.replace(source, texts.iter().map(|text| Problem::of_router(Code::Resolver, *text)).collect());
        }
        assert_eq!(Vec::from_iter(warnings.lasting().map(Problem::to_string)), ["a3", "b1"]);
    }

    #[test]
    fn the_sources_of_clients_and_their_problems_of_each_code_are_bounded() {
        let mut warnings = RememberedWarnings::default();
        let mut problems = vec![Problem::of_router(Code::ContainerSetting, "many"); 100];
        problems.push(Problem::of_router(Code::GatewayBridge, "one"));
        for source in 0..MAX_SOURCES {
            warnings.replace_from_client(&source.to_string(), problems.clone()).unwrap();
        }
        assert_eq!(warnings.lasting().count(), MAX_SOURCES * (MAX_NAMED + 1));
        assert!(warnings.replace_from_client("another", problems.clone()).is_err());
        assert!(warnings.replace_from_client("0", problems).is_ok());
    }

    #[test]
    fn refused_names_and_lasting_warnings_are_bounded() {
        let mut warnings = RememberedWarnings::default();
        let container = ContainerId::new("c1").unwrap();
        for number in 0..3 * MAX_REMEMBERED_WARNINGS {
            warnings.log_refused_name(&container, &number.to_string(), &Failure::bad("too long"));
            warnings.add(Problem::of_router(Code::Kernel, number.to_string()));
        }
        assert!(
            warnings.refused_names.len() <= MAX_REMEMBERED_WARNINGS
                && warnings.lasting.len() <= MAX_REMEMBERED_WARNINGS
        );
    }
}
