//! Compares each router's records with the containers that are really there.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_api::endpoint::{Endpoints, Owner};

use super::{ContainerState, HOSTS, name};
use crate::world::World;

/// The time after which an attach that was cut short must have left no record. It covers a reservation's wait for its
/// interface, and that of an overlapping one.
const ABORTED_ATTACH_EXPIRY: Duration = Duration::from_secs(60);

impl World {
    /// Checks that each attached container has its whole record, and that an attach that was cut short has left none.
    pub(super) fn check_running(&self) {
        for n in (0..HOSTS).filter(|n| self.peers[*n].up.is_some()) {
            let records = self.peers[n].up().status().endpoints();
            for c in self.model.engines.containers_on(n) {
                self.model.count_checks(1);
                if let Some(part) = self.missing_part(c, &records) {
                    panic!("w{c} runs on n{n} and has lost its {part} {}", self.replay_hint());
                }
                let container = &self.model.engines.containers[c];
                let has_expired = container.cut.is_some_and(|cut| cut + ABORTED_ATTACH_EXPIRY <= self.now);
                if has_expired && !container.may_have_record {
                    let left = records.get(&self.model.engines.id(c));
                    assert_eq!(
                        left,
                        None,
                        "the attach of w{c} was cut short and has left a record {}",
                        self.replay_hint()
                    );
                }
            }
        }
    }

    /// Returns the first part that is missing from the record of an attached container, if any.
    fn missing_part(&self, c: usize, records: &Endpoints) -> Option<&'static str> {
        let engines = &self.model.engines;
        let container = &engines.containers[c];
        if !container.is_attached {
            return None;
        }
        let address = container.interface?;
        if records.get(&engines.holder(c)).is_none_or(|holder| holder.addresses != [address]) {
            return Some("address");
        }
        let record = records.get(&engines.id(c));
        if record.is_none_or(|record| record.interfaces.iter().all(|interface| interface.addresses != [address.addr()]))
        {
            return Some("interface");
        }
        // The names and labels of the plugin's containers follow with Docker's next report.
        if container.owner == Owner::DockerEndpoint {
            return None;
        }
        let status = self.peers[container.host].up().status();
        if !status.find_name(&name(c)).is_ok_and(|found| found.addresses == [address.addr()]) {
            return Some("name");
        }
        let labels = self.peers[container.host].disk.sections.operator_labels.get(engines.id(c).as_str());
        labels.is_none().then_some("labels")
    }

    /// Checks, once all is quiet, that everything that a router holds or has saved belongs to a container that may use
    /// it.
    pub(super) fn check_nothing_is_left(&self) {
        let engines = &self.model.engines;
        let mut running = BTreeSet::new();
        for n in 0..HOSTS {
            let mut existing = BTreeSet::new();
            for c in engines.containers_on(n) {
                let container = &engines.containers[c];
                let ids = [engines.id(c), engines.holder(c)].map(|id| id.to_string());
                if container.state == ContainerState::Running {
                    running.insert(format!("{}.weft.local.", name(c)));
                    existing.extend(ids);
                } else if container.state == ContainerState::Stopped && container.owner != Owner::DockerEndpoint {
                    existing.extend(ids);
                }
            }
            for (what, id) in self.kept_by(n) {
                self.model.count_checks(1);
                let is_there = existing
                    .iter()
                    .any(|whole| *whole == id || Owner::of(&id) == Owner::DockerEndpoint && whole.starts_with(&id));
                assert!(is_there, "on n{n} the {what} of {id} outlives its container {}", self.replay_hint());
            }
        }
        for n in 0..HOSTS {
            let up = self.peers[n].up();
            for record in up.names.records() {
                self.model.count_checks(1);
                let name = record.name.to_string();
                assert!(
                    running.contains(&name),
                    "on n{n} the name {name} outlives its container {}",
                    self.replay_hint()
                );
            }
            let listed = up.status().endpoints().names().count();
            assert_eq!(
                listed,
                up.names.own().count(),
                "the records of n{n} and its table differ {}",
                self.replay_hint()
            );
        }
    }

    /// Returns everything that a router has of containers, in memory and on its disk, as the kind of item and the
    /// container's id.
    fn kept_by(&self, n: usize) -> Vec<(&'static str, String)> {
        let peer = &self.peers[n];
        let saved = peer.disk.load();
        let mut kept = Vec::new();
        kept.extend(peer.up().status().endpoints().endpoints.iter().map(|record| ("record", record.id.to_string())));
        kept.extend(
            saved.pools.iter().flat_map(|pool| &pool.allocations).map(|held| ("address", held.container.to_string())),
        );
        kept.extend(
            saved.names.iter().chain(&saved.sections.suspended_names).map(|name| ("name", name.container.clone())),
        );
        kept.extend(saved.sections.bindings.iter().map(|binding| ("interface", binding.container.clone())));
        let labelled = saved.sections.operator_labels.keys().chain(saved.sections.engine_labels.keys());
        kept.extend(labelled.map(|id| ("label", id.clone())));
        kept
    }
}
