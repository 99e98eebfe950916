//! Cleans up after containers attached by process or network namespace, whose exit is never reported.
//!
//! A process's resources are freed once it and its interface are gone, since its id is not reused. A namespace
//! recreated at the same path is the same container, so it keeps its addresses; until then its names lead nowhere.

use std::collections::BTreeSet;
use std::time::Instant;

use tracing::info;
use weft_api::ContainerId;
use weft_engines::find::{Ended, ended};

use super::Node;
use crate::convert;

impl Node {
    /// Frees the resources of exited containers. A process is checked twice, as it may be being attached from somewhere
    /// we cannot see it.
    pub(super) async fn review_ended(&mut self) {
        let mut suspects = BTreeSet::new();
        for container in self.unbound() {
            match ended(&container) {
                None => {}
                Some(Ended::ForNow) => self.suspend_names(container.as_str(), &[]),
                Some(Ended::ForGood) if self.ended.contains(&container) => {
                    let id = container.as_str();
                    info!(
                        container = id,
                        "the process has ended: its addresses and names are freed"
                    );
                    self.remove_names_of(id);
                    let held = convert::container(&container);
                    self.peer.ipam.free_all(&held, Instant::now());
                    self.forget_labels_if_bare(&container);
                    self.leave_if_bare(&container).await;
                }
                Some(Ended::ForGood) => drop(suspects.insert(container)),
            }
        }
        self.ended = suspects;
    }

    /// All that have addresses or names, but no interface.
    fn unbound(&self) -> BTreeSet<ContainerId> {
        let bindings = self.persisted.state.bindings.iter();
        let bound: BTreeSet<&str> = bindings.map(|binding| binding.container.as_str()).collect();
        let holders = self.peer.ipam.holders().map(|(id, _, _)| id.as_str());
        let named = self
            .peer
            .names()
            .own()
            .map(|record| record.container.as_str());
        let all = holders.chain(named).filter(|id| !bound.contains(id));
        all.filter_map(|id| ContainerId::new(id).ok()).collect()
    }
}
