//! Compares each router's records with the containers that are really there.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_api::endpoint::{Endpoints, Owner};

use super::{HOSTS, Life, name};
use crate::world::World;

/// Longer than a reservation waits for its interface, and then one that it has overlapped.
const EXPIRY: Duration = Duration::from_secs(60);

impl World {
    /// A container on the network has all of its record, and one whose attach was cut short has none.
    pub(super) fn check_running(&self) {
        for n in (0..HOSTS).filter(|n| self.peers[*n].up.is_some()) {
            let records = self.peers[n].up().status().endpoints();
            for c in self.model.engines.on(n) {
                self.model.checked(1);
                if let Some(lack) = self.lack(c, &records) {
                    panic!("w{c} runs on n{n} and has lost its {lack} {}", self.replay());
                }
                let container = &self.model.engines.containers[c];
                let is_over = container.cut.is_some_and(|cut| cut + EXPIRY <= self.now) && !container.may_have_record;
                let left = records.get(&self.model.engines.id(c)).filter(|_| is_over);
                assert_eq!(left, None, "the attach of w{c} was cut short and has left a record {}", self.replay());
            }
        }
    }

    fn lack(&self, c: usize, records: &Endpoints) -> Option<&'static str> {
        let engines = &self.model.engines;
        let container = &engines.containers[c];
        let address = container.interface.filter(|_| container.is_attached)?;
        if records.get(&engines.holder(c)).is_none_or(|holder| holder.addresses != [address]) {
            return Some("address");
        }
        let record = records.get(&engines.id(c));
        if record.is_none_or(|record| record.interfaces.iter().all(|one| one.addresses != [address.addr()])) {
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

    /// All is quiet: whatever a router holds or has saved belongs to a container that may use it.
    pub(super) fn check_nothing_is_left(&self) {
        let engines = &self.model.engines;
        let mut running = BTreeSet::new();
        for n in 0..HOSTS {
            let mut existing = BTreeSet::new();
            for c in engines.on(n) {
                let container = &engines.containers[c];
                let ids = [engines.id(c), engines.holder(c)].map(|id| id.to_string());
                if container.life == Life::Running {
                    running.insert(format!("{}.weft.local.", name(c)));
                    existing.extend(ids);
                } else if container.life == Life::Stopped && container.owner != Owner::DockerEndpoint {
                    existing.extend(ids);
                }
            }
            for (what, id) in self.kept_by(n) {
                self.model.checked(1);
                let is_there = existing
                    .iter()
                    .any(|whole| *whole == id || Owner::of(&id) == Owner::DockerEndpoint && whole.starts_with(&id));
                assert!(is_there, "on n{n} the {what} of {id} outlives its container {}", self.replay());
            }
        }
        for n in 0..HOSTS {
            let up = self.peers[n].up();
            for record in up.names.records() {
                self.model.checked(1);
                let name = record.name.to_string();
                assert!(running.contains(&name), "on n{n} the name {name} outlives its container {}", self.replay());
            }
            let listed = up.status().endpoints().names().count();
            assert_eq!(listed, up.names.own().count(), "the records of n{n} and its table differ {}", self.replay());
        }
    }

    /// All that a router has of any container, in memory and on its disk, each with the container's id.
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
