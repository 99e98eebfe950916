//! One record for each container of this host, from its first address until it is freed.
//!
//! ```text
//!             Attach                    its port goes, or Detach::Stop
//!   nothing ────────▶ reserved ──▶ attached ◀────────▶ stopped: keeps its addresses, and suspends its names
//!      ▲                 │            │                   │
//!      └─────────────────┴────────────┴───────────────────┘  Detach, or its owner no longer has it
//! ```
//!
//! `record` defines a record, and `commands` has all that changes one. `attach` takes a request through its steps, and
//! `cleanup` frees the records of containers that are gone. The state file has the same data in several sections.
//!
//! Invariants: the name table has exactly the names of the records that are not closed, and the MAC table the interfaces
//! of all. The allocator keeps a record's addresses, under its id.

mod attach;
mod cleanup;
mod cni;
mod commands;
mod interface;
mod labels;
mod record;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use tracing::{debug, warn};
use weft_api::ContainerId;
use weft_api::cni::CniSettings;
use weft_api::docker_ports::{DockerPorts, PortRange};
use weft_api::endpoint::{self as api, Owner};
use weft_api::types::{Bind, ENDPOINT_PREFIX};
use weft_router::networks::Networks;
use weft_rules::Ports;
use weft_rules::policy::Labels;

pub(crate) use self::attach::Attaches;
pub(crate) use self::cni::{host_ports, ignored_keys};
pub(crate) use self::commands::AddressRequest;
pub use self::commands::EndpointCommands;
pub(crate) use self::commands::ensure_assignable;
pub(crate) use self::interface::Interface;
use self::labels::ContainerLabels;
pub use self::labels::check_labels;
pub(crate) use self::record::Endpoint;
use self::record::{ContainerState, Reservation};
use crate::convert;
use crate::counted::Counted;
use crate::mesh::Mesh;
use crate::scope::Scope;
use crate::state::{NameState, Sections};

/// The length of Docker's short ids. An endpoint of a Docker network has its names under its short id.
const SHORT_ENDPOINT_ID_DIGITS: usize = 12;

/// The records of this host's containers.
#[derive(Debug, Default)]
pub(crate) struct Endpoints {
    /// The records, by the [`key`] of their ids.
    records: BTreeMap<String, Endpoint>,
    /// The kernel's last list of ports; none until it has sent one.
    ports: Option<Ports>,
    /// The ids of the records that were edited since [`Self::take_edited`].
    edited: BTreeSet<String>,
    /// The services that the labels of Docker's containers declare, whether those run or not.
    pub(crate) docker_services: Counted<BTreeSet<String>>,
    /// The ports that Docker publishes; `None` until its plugin has reported them.
    pub(crate) docker_ports: Option<Vec<DockerPorts>>,
    /// The containers that ran when Docker's plugin reported those ports.
    docker_running: BTreeSet<ContainerId>,
    /// The number of changes of what Docker's plugin reports, and of the ports that are starting or have settled.
    pub(crate) path_changes: u64,
    /// This host's scope, if it has one.
    pub(crate) scope: Option<Scope>,
}

/// Returns the key of the record that an id belongs to. An endpoint of a Docker network has a long and a short id,
/// which share a key.
fn key(id: &str) -> &str {
    if Owner::of(id) != Owner::DockerEndpoint {
        return id;
    }
    id.get(..ENDPOINT_PREFIX.len() + SHORT_ENDPOINT_ID_DIGITS).unwrap_or(id)
}

impl Endpoints {
    /// Restores the records of the last run. `ports` are those that exist, if that is known. Their interfaces are
    /// registered by [`Self::renumber`].
    pub(crate) fn new(state: &Sections, ports: Option<&BTreeSet<String>>, mesh: &Mesh, now: Instant) -> Self {
        let mut endpoints = Self { docker_services: Counted::new(state.docker_services.clone()), ..Self::default() };
        for (holder, ..) in mesh.ipam.holders() {
            // The holder's attach may have been under way, unless the state has an interface for it.
            endpoints.restore(holder.as_str(), now, |record| record.awaits_interface = true);
        }
        for saved in &state.bindings {
            endpoints.restore(&saved.container, now, |record| {
                record.awaits_interface = false;
                if ports.is_none_or(|ports| ports.contains(&saved.port)) {
                    record.interfaces.extend(Interface::restore(saved));
                }
            });
        }
        for name in mesh.names().own_primary_first() {
            endpoints.restore(&name.container, now, |record| record.names.push(NameState::from(name)));
        }
        for name in &state.suspended_names {
            endpoints.restore(&name.container, now, |record| record.suspended_names.push(name.clone()));
        }
        for (id, attachments) in &state.attachments {
            endpoints.restore(id, now, |record| record.attachments.clone_from(attachments));
        }
        for (id, labels) in &state.operator_labels {
            endpoints.restore(id, now, |record| record.labels.operator.clone_from(labels));
        }
        for (id, labels) in &state.engine_labels {
            endpoints.restore(id, now, |record| {
                let labels = record.labels.engine.insert(labels.clone());
                if record.owner == Owner::Cni {
                    record.cni = CniSettings::take(labels);
                }
            });
        }
        for user in state.networks.values().flat_map(|network| network.users.keys()) {
            endpoints.restore(user, now, |_| {});
        }
        endpoints
    }

    /// Fills in a record from the state file. An invalid id, as in a file that was edited by hand, gets no record.
    fn restore(&mut self, id: &str, now: Instant, fill: impl FnOnce(&mut Endpoint)) {
        if let Ok(id) = ContainerId::new(id) {
            fill(self.edit(&id, now));
        }
    }

    /// Writes the records into the sections of the state, all but their addresses and active names.
    pub(crate) fn save(&self, state: &mut Sections, has_selectors: bool) {
        for record in self.iter() {
            let id = record.id.to_string();
            state.bindings.extend(record.interfaces.iter().map(Interface::saved));
            state.suspended_names.extend_from_slice(&record.suspended_names);
            if !record.attachments.is_empty() {
                state.attachments.insert(id.clone(), record.attachments.clone());
            }
            if !record.labels.operator.is_empty() {
                state.operator_labels.insert(id.clone(), record.labels.operator.clone());
            }
            if let Some(labels) = record.saved_engine_labels(has_selectors) {
                state.engine_labels.insert(id, labels);
            }
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Endpoint> {
        self.records.values()
    }

    pub(crate) fn get(&self, id: &str) -> Option<&Endpoint> {
        self.records.get(key(id))
    }

    /// Returns the record with this id for a change, and creates it if there is none. Every change of a record goes
    /// through here, so the derivation sees it, and an owner's earlier reports no longer apply to the record.
    fn edit(&mut self, id: &ContainerId, now: Instant) -> &mut Endpoint {
        let record = self.records.entry(key(id.as_str()).to_owned()).or_insert_with(|| Endpoint::new(id.clone(), now));
        if id.as_str().len() > record.id.as_str().len() {
            record.id = id.clone();
        }
        record.edited = now;
        record.absence = None;
        self.edited.insert(record.id.to_string());
        record
    }

    fn remove(&mut self, id: &ContainerId) {
        if let Some(record) = self.records.remove(key(id.as_str())) {
            self.edited.insert(record.id.to_string());
        }
    }

    /// Returns the slot for a record's reservation. Nothing is derived from it, so changing it is not an edit.
    fn reservation(&mut self, id: &ContainerId) -> Option<&mut Option<Reservation>> {
        Some(&mut self.records.get_mut(key(id.as_str()))?.reservation)
    }

    fn take_reservation(&mut self, id: &ContainerId) -> Option<Reservation> {
        self.reservation(id)?.take()
    }

    /// Records the state that the owner reports for a container without an interface, or clears it. Returns the time
    /// since which the owner has reported that state.
    fn record_absence(&mut self, id: &ContainerId, state: Option<ContainerState>, now: Instant) -> Instant {
        let Some(record) = self.records.get_mut(key(id.as_str())) else {
            return now;
        };
        if record.absence.map(|(before, _)| before) != state {
            record.absence = state.map(|state| (state, now));
        }
        record.absence.map_or(now, |(_, since)| since)
    }

    /// Returns whether the kernel has a port or can restore it, or has not listed its ports yet.
    fn may_have_port(&self, port: &str) -> bool {
        self.ports.as_ref().is_none_or(|ports| ports.present.contains(port) || ports.restorable.contains(port))
    }

    /// Returns the ids of the records that match.
    pub(crate) fn ids(&self, matches: impl Fn(&Endpoint) -> bool) -> Vec<ContainerId> {
        self.iter().filter(|record| matches(record)).map(|record| record.id.clone()).collect()
    }

    /// Returns whether [`Self::take_edited`] would return any id.
    pub(crate) fn has_edits(&self) -> bool {
        !self.edited.is_empty()
    }

    /// Takes the ids of the records that were edited or removed since the last call.
    pub(crate) fn take_edited(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.edited)
    }

    /// Returns the labels by which a container is selected; `None` while they are not known, or if it is outside this
    /// host's scope.
    pub(crate) fn labels(&self, id: &str) -> Option<Labels> {
        let labels = self.given_labels(id)?;
        match &self.scope {
            Some(scope) => scope.admit(labels),
            None => Some(labels),
        }
    }

    /// Returns the namespace of a container, if that is outside this host's scope.
    pub(crate) fn foreign_namespace(&self, id: &str) -> Option<String> {
        let scope = self.scope.as_ref()?;
        let labels = self.given_labels(id)?;
        let namespace = scope.namespace_of(Some(&labels));
        if scope.contains(namespace) {
            return None;
        }
        Some(namespace.to_owned())
    }

    /// Returns the labels that a container's engine and the operator have given it; `None` while they are not known.
    pub(crate) fn given_labels(&self, id: &str) -> Option<Labels> {
        match self.get(id) {
            Some(record) => record.labels.selectable(),
            None => ContainerLabels::new(Owner::of(id)).selectable(),
        }
    }

    /// Returns the records as the API lists them.
    pub(crate) fn list(&self, mesh: &Mesh) -> Vec<api::Endpoint> {
        let mut all: BTreeMap<&str, _> =
            self.records.iter().map(|(key, record)| (key.as_str(), record.listed())).collect();
        for (holder, addr, prefix) in mesh.ipam.holders() {
            if let Some(listed) = all.get_mut(key(holder.as_str())) {
                listed.addresses.push(convert::cidr(addr, prefix));
            }
        }
        all.into_values().collect()
    }

    pub(crate) fn interfaces(&self) -> impl Iterator<Item = &Interface> {
        self.iter().flat_map(|record| &record.interfaces)
    }

    /// Returns the interfaces of one container.
    pub(crate) fn interfaces_of(&self, id: &str) -> impl Iterator<Item = &Interface> + use<'_> {
        self.get(id).into_iter().flat_map(|record| &record.interfaces)
    }

    /// Returns the interfaces whose ports pass BIG TCP packets whole.
    pub(crate) fn with_big_tcp(&self) -> impl Iterator<Item = &Interface> {
        self.interfaces()
            .filter(|interface| self.ports.as_ref().is_some_and(|ports| ports.big_tcp.contains(&interface.port)))
    }

    /// Returns the ports that are registered and have not been seen yet.
    pub(crate) fn expected_ports(&self) -> BTreeSet<String> {
        self.interfaces().filter(|interface| interface.is_expected()).map(|interface| interface.port.clone()).collect()
    }

    /// Waits for the ports that a predecessor expected.
    pub(crate) fn expect(&mut self, ports: &BTreeSet<String>, now: Instant) {
        self.edit_interfaces(now, |interface| ports.contains(&interface.port), |interface| interface.expect(0, now));
    }

    /// Registers the interfaces whose networks have a new number.
    pub(crate) fn renumber(&mut self, networks: &Networks, mesh: &mut Mesh, now: Instant) {
        self.edit_interfaces(
            now,
            |interface| interface.has_outdated_number(networks),
            |interface| {
                if let Err(failure) = interface.register(networks, mesh, now) {
                    warn!(why = failure.error, "other peers do not know a container's MAC");
                }
            },
        );
    }

    /// Stores the kernel's list of ports. Returns whether the set of ports that pass BIG TCP has changed.
    pub(crate) fn set_ports(&mut self, ports: Ports) -> bool {
        let is_new = self.ports.as_ref().is_none_or(|before| before.big_tcp != ports.big_tcp);
        let is_same = |before: &Ports| {
            before.starting == ports.starting
                && before.settled == ports.settled
                && before.awaits_adoption == ports.awaits_adoption
        };
        self.path_changes += u64::from(!self.ports.as_ref().is_some_and(is_same));
        self.ports = Some(ports);
        is_new
    }

    /// Returns the interfaces that are about to be created, or whose containers have just started.
    pub(crate) fn starting(&self) -> impl Iterator<Item = &Interface> {
        self.interfaces().filter(|interface| {
            self.ports.as_ref().is_some_and(|ports| interface.is_expected() || ports.starting.contains(&interface.port))
        })
    }

    /// Returns whether a container starts on one of Docker's bridges, and has no record yet.
    pub(crate) fn awaits_adoption(&self) -> bool {
        self.ports.as_ref().is_some_and(|ports| ports.awaits_adoption)
    }

    /// Returns the engines' ports that are too old to belong to a starting container.
    pub(crate) fn settled_ports(&self) -> BTreeSet<String> {
        self.ports.as_ref().map_or_default(|ports| ports.settled.clone())
    }

    /// Returns whether a container's engine has yet to report its labels.
    pub(crate) fn awaits_labels(&self, id: &ContainerId) -> bool {
        self.get(id.as_str()).is_some_and(|record| record.labels.are_awaited())
    }

    /// Replaces the ports that Docker publishes, and has the containers rebuilt whose ports have changed.
    fn set_docker_ports(&mut self, all: &[DockerPorts], running: &[ContainerId]) {
        let before = self.docker_ports.replace(all.to_vec());
        let running = BTreeSet::from_iter(running.iter().cloned());
        self.path_changes += u64::from(before.as_deref() != Some(all) || self.docker_running != running);
        self.docker_running = running;
        let before = before.unwrap_or_default();
        let ended = before.iter().filter(|ports| !all.contains(ports));
        for id in ended.chain(all.iter().filter(|ports| !before.contains(ports))).flat_map(|ports| &ports.records) {
            if let Some(record) = self.records.get(key(id.as_str())) {
                self.edited.extend(record.interfaces.iter().map(|interface| interface.container.to_string()));
            }
        }
    }

    /// Returns whether Docker's plugin has reported a container as running, and with that its ports.
    pub(crate) fn knows_docker_ports(&self, id: &ContainerId) -> bool {
        self.docker_running.contains(id)
    }

    /// Returns the ports that Docker publishes for a container.
    pub(crate) fn docker_ports_of(&self, id: &ContainerId) -> &[PortRange] {
        let mut all = self.docker_ports.iter().flatten();
        let found = all.find(|ports| ports.records.iter().any(|record| key(record.as_str()) == key(id.as_str())));
        found.map_or(&[], |ports| &ports.ranges)
    }

    /// Removes the interfaces whose ports are missing, unless they are about to be created.
    fn apply_ports(&mut self, mesh: &mut Mesh, now: Instant) {
        let Some(ports) = self.ports.take() else {
            return;
        };
        self.edit_interfaces(now, |interface| interface.is_wait_over(&ports, now), Interface::end_wait);
        self.remove_interfaces(mesh, now, |interface| {
            !interface.is_expected()
                && !ports.present.contains(&interface.port)
                && !ports.restorable.contains(&interface.port)
        });
        self.ports = Some(ports);
    }

    /// Returns the interface of another container id that has the same MAC as `new`, and no addresses that `new` lacks.
    fn same_interface_under_other_id(&self, new: &Bind) -> Option<&Interface> {
        self.interfaces().find(|old| {
            old.container != new.container
                && old.mac == new.mac
                && !old.addresses.is_empty()
                && old.addresses.iter().all(|addr| new.addresses.contains(addr))
        })
    }

    fn edit_interfaces(
        &mut self,
        now: Instant,
        matches: impl Fn(&Interface) -> bool,
        mut change: impl FnMut(&mut Interface),
    ) {
        for id in self.ids(|record| record.interfaces.iter().any(&matches)) {
            self.edit(&id, now).interfaces.iter_mut().filter(|interface| matches(interface)).for_each(&mut change);
        }
    }

    fn remove_interfaces(&mut self, mesh: &mut Mesh, now: Instant, matches: impl Fn(&Interface) -> bool) {
        for id in self.ids(|record| record.interfaces.iter().any(&matches)) {
            let record = self.edit(&id, now);
            for interface in record.interfaces.iter().filter(|interface| matches(interface)) {
                debug!(container = %id, mac = %interface.mac, "the container has lost its interface");
                if let Some(key) = interface.key {
                    mesh.unregister_mac(key, now);
                }
            }
            record.interfaces.retain(|interface| !matches(interface));
        }
    }
}
