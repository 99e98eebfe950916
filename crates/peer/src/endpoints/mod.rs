//! One record for each container of this host, from its first address to its end.
//!
//! ```text
//!             Attach                    its port goes, or Detach::Stop
//!   nothing ────────▶ reserved ──▶ attached ◀────────▶ stopped: keeps its addresses, and suspends its names
//!      ▲                 │            │                   │
//!      └─────────────────┴────────────┴───────────────────┘  Detach, or its owner no longer has it
//! ```
//!
//! `record` has what a record holds, and `commands` all that changes one. `attach` takes a request through its steps, and
//! `ending` has the one rule that frees what has ended. The state file has the same data in several sections.
//!
//! Invariants: the name table has exactly the records' names, and the MAC table their interfaces. The allocator keeps a
//! record's addresses, under its id.

mod attach;
mod cni;
mod commands;
mod ending;
mod interface;
mod labels;
mod record;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use tracing::{debug, warn};
use weft_api::ContainerId;
use weft_api::cni::CniSettings;
use weft_api::endpoint::{self as api, Owner};
use weft_api::types::{Bind, ENDPOINT_PREFIX};
use weft_desired::Ports;
use weft_desired::policy::Labels;
use weft_router::networks::Networks;

pub(crate) use self::attach::Attaches;
pub(crate) use self::cni::{host_ports, ignored_keys};
pub(crate) use self::commands::AddressRequest;
pub use self::commands::EndpointCommands;
pub(crate) use self::interface::Interface;
use self::labels::KnownLabels;
pub use self::labels::check_labels;
pub(crate) use self::record::Endpoint;
use self::record::{Reservation, Standing};
use crate::convert;
use crate::counted::Counted;
use crate::mesh::Mesh;
use crate::scope::Scope;
use crate::state::{NameState, Sections};

/// How many digits of its id an endpoint of a Docker network has its names under.
const NAMED_DIGITS: usize = 12;

/// The records of this host.
#[derive(Debug, Default)]
pub(crate) struct Endpoints {
    /// By [`key`].
    records: BTreeMap<String, Endpoint>,
    /// The kernel's last list of ports; none until it has sent one.
    ports: Option<Ports>,
    /// The ids of the records that were edited since [`Self::take_edited`].
    edited: BTreeSet<String>,
    /// The services that the labels of Docker's containers declare, whether those run or not.
    pub(crate) docker_services: Counted<BTreeSet<String>>,
    /// This host's scope, if it has one.
    pub(crate) scope: Option<Scope>,
}

/// The key of the record that an id belongs to. An endpoint of a Docker network goes by a long and a short id.
fn key(id: &str) -> &str {
    let short = id.get(..ENDPOINT_PREFIX.len() + NAMED_DIGITS);
    short.filter(|_| Owner::of(id) == Owner::DockerEndpoint).unwrap_or(id)
}

impl Endpoints {
    /// Restores the records of the last run. `ports` are those that exist, if that is known. Their interfaces are
    /// registered by [`Self::renumber`].
    pub(crate) fn new(state: &Sections, ports: Option<&BTreeSet<String>>, mesh: &Mesh, now: Instant) -> Self {
        let mut all = Self { docker_services: Counted::new(state.docker_services.clone()), ..Self::default() };
        for (holder, ..) in mesh.ipam.holders() {
            // Its attach may have been under way, unless the state has an interface of it.
            all.restore(holder.as_str(), now, |record| record.awaits_interface = true);
        }
        for saved in &state.bindings {
            all.restore(&saved.container, now, |record| {
                record.awaits_interface = false;
                if ports.is_none_or(|ports| ports.contains(&saved.port)) {
                    record.interfaces.extend(Interface::restore(saved));
                }
            });
        }
        for name in mesh.names().own_primary_first() {
            all.restore(&name.container, now, |record| record.names.push(NameState::from(name)));
        }
        for name in &state.suspended_names {
            all.restore(&name.container, now, |record| record.suspended_names.push(name.clone()));
        }
        for (id, attachments) in &state.attachments {
            all.restore(id, now, |record| record.attachments.clone_from(attachments));
        }
        for (id, labels) in &state.operator_labels {
            all.restore(id, now, |record| record.labels.operator.clone_from(labels));
        }
        for (id, labels) in &state.engine_labels {
            all.restore(id, now, |record| {
                let labels = record.labels.engine.insert(labels.clone());
                if record.owner == Owner::Cni {
                    record.cni = CniSettings::take(labels);
                }
            });
        }
        for user in state.networks.values().flat_map(|network| network.users.keys()) {
            all.restore(user, now, |_| {});
        }
        all
    }

    /// An id that is invalid, as it may be in a state file that was edited by hand, gets no record.
    fn restore(&mut self, id: &str, now: Instant, fill: impl FnOnce(&mut Endpoint)) {
        if let Ok(id) = ContainerId::new(id) {
            fill(self.edit(&id, now));
        }
    }

    /// Writes the records into the sections of the state, all but their addresses and present names.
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

    /// The record with this id, which is made if there is none. Every change of a record goes through here, so none
    /// escapes the derivation, and an owner's earlier reports no longer count against the record.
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

    /// A record's reservation. Nothing is derived from it, so changing it is no edit.
    fn reservation(&mut self, id: &ContainerId) -> Option<&mut Option<Reservation>> {
        Some(&mut self.records.get_mut(key(id.as_str()))?.reservation)
    }

    /// Notes what its owner says of a record that has no interface; returns since when the owner has said so.
    fn note_absence(&mut self, id: &ContainerId, standing: Option<Standing>, now: Instant) -> Instant {
        let Some(record) = self.records.get_mut(key(id.as_str())) else {
            return now;
        };
        if record.absence.map(|(before, _)| before) != standing {
            record.absence = standing.map(|standing| (standing, now));
        }
        record.absence.map_or(now, |(_, since)| since)
    }

    /// Whether the kernel has a port, or has not said which it has.
    fn may_have_port(&self, port: &str) -> bool {
        self.ports.as_ref().is_none_or(|ports| ports.present.contains(port) || ports.restorable.contains(port))
    }

    /// The ids of the records that match.
    fn ids(&self, matches: impl Fn(&Endpoint) -> bool) -> Vec<ContainerId> {
        self.iter().filter(|record| matches(record)).map(|record| record.id.clone()).collect()
    }

    /// The ids of the records that were edited or have ended since the last call.
    pub(crate) fn take_edited(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.edited)
    }

    /// The labels by which a container is selected; `None` while they are not known, or outside this host's scope.
    pub(crate) fn labels(&self, id: &str) -> Option<Labels> {
        let labels = self.given_labels(id)?;
        match &self.scope {
            Some(scope) => scope.admit(labels),
            None => Some(labels),
        }
    }

    /// The namespace of a container, if that is outside this host's scope.
    pub(crate) fn foreign_namespace(&self, id: &str) -> Option<String> {
        let (scope, labels) = (self.scope.as_ref()?, self.given_labels(id)?);
        let namespace = scope.namespace_of(Some(&labels));
        (!scope.contains(namespace)).then(|| namespace.to_owned())
    }

    /// The labels that its engine and the operator have given a container; `None` while they are not known.
    pub(crate) fn given_labels(&self, id: &str) -> Option<Labels> {
        match self.get(id) {
            Some(record) => record.labels.selectable(),
            None => KnownLabels::new(Owner::of(id)).selectable(),
        }
    }

    /// The records as the API lists them.
    pub(crate) fn list(&self, mesh: &Mesh) -> Vec<api::Endpoint> {
        let mut all: BTreeMap<&str, _> = self.records.iter().map(|(key, one)| (key.as_str(), one.listed())).collect();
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

    /// The interfaces of one container.
    pub(crate) fn interfaces_of(&self, id: &str) -> impl Iterator<Item = &Interface> + use<'_> {
        self.get(id).into_iter().flat_map(|record| &record.interfaces)
    }

    /// The interfaces whose ports pass BIG TCP packets whole.
    pub(crate) fn with_big_tcp(&self) -> impl Iterator<Item = &Interface> {
        self.interfaces().filter(|one| self.ports.as_ref().is_some_and(|ports| ports.big_tcp.contains(&one.port)))
    }

    /// The ports that are registered and have not been seen yet.
    pub(crate) fn expected_ports(&self) -> BTreeSet<String> {
        self.interfaces().filter(|one| one.is_expected()).map(|one| one.port.clone()).collect()
    }

    /// Waits for the ports that a predecessor expected.
    pub(crate) fn expect(&mut self, ports: &BTreeSet<String>, now: Instant) {
        self.edit_interfaces(now, |one| ports.contains(&one.port), |one| one.expect(0, now));
    }

    /// Registers the interfaces whose networks have a new number.
    pub(crate) fn renumber(&mut self, networks: &Networks, mesh: &mut Mesh, now: Instant) {
        let is_outdated = |one: &Interface| one.key.map(|(number, _)| number) != networks.number(&one.network);
        self.edit_interfaces(now, is_outdated, |one| {
            if let Err(failure) = one.register(networks, mesh, now) {
                warn!(why = failure.error, "other peers do not know a container's MAC");
            }
        });
    }

    /// Takes the kernel's list of ports; returns whether others pass BIG TCP than before.
    pub(crate) fn set_ports(&mut self, ports: Ports) -> bool {
        let is_new = self.ports.as_ref().is_none_or(|before| before.big_tcp != ports.big_tcp);
        self.ports = Some(ports);
        is_new
    }

    /// Removes the interfaces whose ports are missing, unless they are about to be made.
    fn follow_ports(&mut self, mesh: &mut Mesh, now: Instant) {
        let Some(ports) = self.ports.take() else {
            return;
        };
        self.edit_interfaces(now, |one| one.is_wait_over(&ports, now), Interface::end_wait);
        self.remove_interfaces(mesh, now, |one| {
            !one.is_expected() && !ports.present.contains(&one.port) && !ports.restorable.contains(&one.port)
        });
        self.ports = Some(ports);
    }

    /// The interface that a new one is under another container's id, if any.
    fn renamed(&self, new: &Bind) -> Option<&Interface> {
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
            self.edit(&id, now).interfaces.iter_mut().filter(|one| matches(one)).for_each(&mut change);
        }
    }

    fn remove_interfaces(&mut self, mesh: &mut Mesh, now: Instant, matches: impl Fn(&Interface) -> bool) {
        for id in self.ids(|record| record.interfaces.iter().any(&matches)) {
            let record = self.edit(&id, now);
            for interface in record.interfaces.iter().filter(|one| matches(one)) {
                debug!(container = %id, mac = %interface.mac, "the container has lost its interface");
                if let Some(key) = interface.key {
                    mesh.unregister_mac(key, now);
                }
            }
            record.interfaces.retain(|one| !matches(one));
        }
    }
}
