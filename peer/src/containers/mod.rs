//! The containers of all hosts, with the labels and addresses by which objects select them.
//!
//! ```text
//!   records of endpoints ──▶ local containers ──▶ gossip, with the labels that something selects by
//!   gossip ────────────────▶ remote containers, as far as the scopes of their hosts allow
//! ```
//!
//! A container is rebuilt only when it changes, and keeps its `Arc` otherwise, so that rules can be built incrementally.

mod compose_services;
pub(crate) mod declared;
mod fence;
mod index;
mod other_paths;
mod project_networks;
pub(crate) mod projects;
pub(crate) mod reuse;
pub(crate) mod scoping;
mod selectors;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use weft_api::ContainerId;
use weft_api::codes::Code;
use weft_api::endpoint::Owner;
use weft_api::monitoring::{Problem, SubjectKind};
use weft_api::policy::{CONFLICTS_LABEL, INTERNAL_LABEL, NAMESPACE_LABEL};
use weft_api::project::{in_project, project_of};
use weft_api::service::{HEALTH_LABEL, NAME_LABEL, NOT_AT_HOME};
use weft_dns::{Client, Clients, Domain, Name, Outside};
use weft_gossip::{Binding, ContainerEntry, Entry, Topic};
use weft_rules::OtherLink;
use weft_rules::gateway::Gateway;
use weft_rules::policy::{Labels, PolicyContainer};
use weft_wire::PeerName;

use self::compose_services::ComposeServices;
use self::declared::{AddedNames, Allocator, DeclaredServices, RunningServices};
use self::index::Index;
pub(crate) use self::other_paths::PATH_LABELS;
use self::project_networks::ProjectNetworks;
use self::projects::{ProjectMembership, Projects};
use self::reuse::Turnover;
use self::scoping::{PublishedContainer, Scoping};
use self::selectors::LabelFilter;
pub(crate) use self::selectors::{DryRunLabels, Selectors};
use crate::counted::Counted;
use crate::endpoints::{self, Endpoint, Endpoints, Interface};
use crate::mesh::Mesh;
use crate::state::Sections;
use crate::{Config, Now, gateways};

/// The most containers that are named in warnings of one kind, so that the status stays short.
const MAX_CONTAINER_WARNINGS: usize = 8;

/// Local and remote containers.
#[derive(Debug)]
pub(crate) struct Containers {
    pub(crate) endpoints: Endpoints,
    pub(crate) dry_run_labels: DryRunLabels,
    pub(crate) declared: DeclaredServices,
    projects: Projects,
    pub(crate) project_networks: ProjectNetworks,
    pub(crate) compose_services: ComposeServices,
    /// The interfaces of local containers to networks that are not weft's, by the containers' ports.
    other_links: BTreeMap<String, Vec<OtherLink>>,
    /// The containers of this host by id, with one entry for each interface.
    local: BTreeMap<String, Vec<Arc<PolicyContainer>>>,
    /// The containers of other hosts as those publish them, by host and id.
    remote: Counted<BTreeMap<(PeerName, String), Arc<PolicyContainer>>>,
    index: Index,
    pub(crate) scoping: Scoping,
    /// The addresses that have changed hands since the quarantines were last updated.
    pub(crate) turnover: Turnover,
    /// The reduced versions of the remote containers whose labels or addresses are limited by scopes.
    restricted: Counted<BTreeMap<(PeerName, String), Arc<PolicyContainer>>>,
    /// The local containers that declare a service whose name is refused to this host because of its scope.
    refused_declarers: BTreeSet<String>,
    /// The local containers that have to be rebuilt for a reason other than their records.
    changed: BTreeSet<String>,
    /// The number of times that local containers were rebuilt.
    rebuilds: u64,
    /// The number of times that the declared services or their addresses have changed.
    declarations: u64,
}

/// The change counts of the parts of [`Containers`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct Changes {
    /// Changes of the local containers, as of the last [`Containers::rebuild`].
    pub(crate) local: u64,
    /// Changes of the containers of other hosts, as those publish them.
    pub(crate) remote_as_published: u64,
    /// Changes of the containers of other hosts, after scopes are applied.
    pub(crate) remote: u64,
    /// Changes of the services that containers declare.
    pub(crate) declared: u64,
    /// Changes of the set of services of which Docker has containers, running or not.
    pub(crate) stopped: u64,
    /// Changes of anything that [`Containers::save`] writes.
    pub(crate) saved: u64,
}

impl Containers {
    /// Restores the containers of the last run. `ports` are those that exist, if that is known.
    pub(crate) fn new(state: &Sections, ports: Option<&BTreeSet<String>>, mesh: &Mesh, now: Instant) -> Self {
        Self {
            endpoints: Endpoints::new(state, ports, mesh, now),
            dry_run_labels: DryRunLabels::default(),
            declared: DeclaredServices::new(state),
            projects: Projects::default(),
            project_networks: ProjectNetworks::default(),
            compose_services: ComposeServices::default(),
            other_links: BTreeMap::new(),
            local: BTreeMap::new(),
            remote: Counted::default(),
            index: Index::default(),
            scoping: Scoping::default(),
            turnover: Turnover::default(),
            restricted: Counted::default(),
            refused_declarers: BTreeSet::new(),
            changed: BTreeSet::new(),
            rebuilds: 0,
            declarations: 0,
        }
    }

    pub(crate) fn changes(&self) -> Changes {
        Changes {
            local: self.rebuilds,
            remote_as_published: self.remote.changes(),
            remote: self.remote.changes() + self.restricted.changes(),
            declared: self.declarations,
            stopped: self.endpoints.docker_services.changes(),
            saved: self.rebuilds
                + self.declarations
                + self.declared.records.changes()
                + self.endpoints.docker_services.changes(),
        }
    }

    pub(crate) fn save(&self, state: &mut Sections, selectors: &Selectors) {
        self.endpoints.save(state, !selectors.is_empty());
        let records = self.declared.records.all();
        state.declared_services.clone_from(self.declared.local());
        state.service_records.clone_from(records);
        state.docker_services =
            self.endpoints.docker_services.iter().filter(|name| self.declared.is_recorded(name)).cloned().collect();
    }

    /// Returns the labels of a local container; `None` while they are not known.
    pub(crate) fn labels(&self, container: &ContainerId) -> Option<Labels> {
        self.endpoints.labels(container.as_str())
    }

    /// Sets or removes a container that another peer publishes.
    pub(crate) fn set_remote(&mut self, peer: PeerName, id: String, entry: Option<ContainerEntry>) {
        let new = entry.map(|ContainerEntry { labels, addresses }| {
            Arc::new(PolicyContainer { labels: Some(labels), addresses, port: None })
        });
        let old = match &new {
            Some(new) => self.remote.insert((peer, id), new.clone()),
            None => self.remote.remove(&(peer, id)),
        };
        self.turnover.record(old.as_slice(), new.as_slice());
        self.index.outdated.insert(peer);
    }

    /// Forgets the containers and service records of a departed peer.
    pub(crate) fn forget(&mut self, peer: PeerName) {
        self.remote.retain(|(host, _), _| *host != peer);
        self.index.outdated.insert(peer);
    }

    /// Rebuilds the local containers that have changed, and returns their ids.
    pub(crate) fn rebuild(&mut self) -> BTreeSet<String> {
        let mut ids = self.endpoints.take_edited();
        ids.append(&mut self.changed);
        self.rebuilds += u64::from(!ids.is_empty());
        for id in &ids {
            let interfaces = self.endpoints.interfaces_of(id).filter(|interface| interface.container.as_str() == id);
            let built: Vec<_> = interfaces.map(|interface| Arc::new(self.build(interface))).collect();
            self.turnover.record(self.local.get(id).map_or(&[], Vec::as_slice), &built);
            if built.is_empty() {
                self.local.remove(id);
            } else if self.local.get(id) != Some(&built) {
                self.local.insert(id.clone(), built);
            }
        }
        if !ids.is_empty() {
            self.index.local = Arc::new(self.local().cloned().collect());
        }
        self.update_index();
        ids
    }

    /// Applies the scopes of all hosts. Call [`Self::rebuild`] afterwards.
    pub(crate) fn apply_scopes(&mut self, mesh: &Mesh, config: &Config, now: Instant) {
        let us = mesh.name();
        let scopes = mesh.scopes();
        if self.endpoints.scope.as_ref() != scopes.of(us) {
            self.endpoints.scope = scopes.of(us).cloned();
            self.changed.extend(self.local.keys().cloned());
        }

        let mut own = Vec::new();
        let mut published = Vec::new();
        if scopes.are_in_use() {
            for interface in self.endpoints.interfaces() {
                if let Some(labels) = self.endpoints.given_labels(interface.container.as_str()) {
                    own.push((interface, labels));
                }
            }
            for (interface, labels) in &own {
                published.push(PublishedContainer { host: us, labels, addresses: &interface.addresses });
            }
            for ((host, _), container) in self.remote.iter() {
                if let Some(labels) = &container.labels {
                    published.push(PublishedContainer { host: *host, labels, addresses: &container.addresses });
                }
            }
        }
        self.scoping.update(&published, mesh, config, now);

        let refused: BTreeSet<String> = own
            .iter()
            .filter(|(_, labels)| self.scoping.refuses_service(us, labels, config))
            .map(|(interface, _)| interface.container.to_string())
            .collect();
        self.changed.extend(refused.symmetric_difference(&self.refused_declarers).cloned());
        self.refused_declarers = refused;

        let mut restricted = BTreeMap::new();
        if scopes.are_in_use() {
            for (key, container) in self.remote.iter() {
                if let Some(container) = self.scoping.restrict(key.0, container, mesh, config) {
                    let unchanged = self.restricted.get(key).filter(|before| ***before == container);
                    restricted.insert(key.clone(), unchanged.cloned().unwrap_or_else(|| Arc::new(container)));
                }
            }
        }
        let changed = restricted
            .keys()
            .chain(self.restricted.keys())
            .filter(|key| restricted.get(key) != self.restricted.get(key));
        self.index.outdated.extend(changed.map(|(host, _)| *host));
        self.restricted.update(restricted);
    }

    /// Derives the services that the running containers of all hosts declare. See [`DeclaredServices::find_running`].
    pub(crate) fn find_running_services(
        &mut self,
        us: PeerName,
        added: &impl AddedNames,
        allocator: &mut impl Allocator,
    ) -> RunningServices {
        let mut declared = std::mem::take(&mut self.declared);
        let before = declared.local().clone();
        let all = self.local().map(|container| (us, container)).chain(self.remote_declarers());
        let running = declared.find_running(us, all, added, allocator);
        self.declared = declared;
        self.declarations += u64::from(before != *self.declared.local());
        running
    }

    /// Updates the records and the list of declared services. See [`DeclaredServices::update`].
    pub(crate) fn update_declared(
        &mut self,
        running: RunningServices,
        added: &impl AddedNames,
        knows_others: bool,
        mesh: &mut Mesh,
        now: Now,
    ) {
        let unplugged = self
            .endpoints
            .iter()
            .filter(|record| record.interfaces.is_empty() && record.labels.get(NAME_LABEL).is_some());
        let labels = unplugged.filter_map(|record| record.labels.selectable());
        let mut stopped: BTreeSet<_> = labels.filter_map(|own| Some(in_project(own.get(NAME_LABEL)?, &own))).collect();
        stopped.extend(self.endpoints.docker_services.iter().cloned());
        self.declarations += u64::from(self.declared.update(running, &stopped, added, knows_others, mesh, now));
    }

    /// Publishes or withdraws the local containers with these `ids`, or every one if `all` is true because the
    /// selectors have changed.
    pub(crate) fn publish(
        &self,
        mut ids: BTreeSet<String>,
        selectors: &Selectors,
        all: bool,
        mesh: &mut Mesh,
        now: Instant,
    ) {
        if all {
            ids.extend(self.local.keys().cloned());
        }
        if ids.is_empty() {
            return;
        }
        let filter = selectors.filter(&self.dry_run_labels);
        for id in ids {
            match filter.as_ref().and_then(|filter| self.gossip_entry(&id, filter)) {
                Some(entry) => mesh.publish(Entry::Container(id, entry), now),
                None => mesh.withdraw(&Topic::Container(id), now),
            }
        }
    }

    /// Returns the gossip entry of a local container; `None` if it has no interface, or its labels are not known.
    fn gossip_entry(&self, id: &str, filter: &LabelFilter<'_>) -> Option<ContainerEntry> {
        let interfaces = self.local.get(id)?;
        let labels = match &interfaces.first()?.labels {
            Some(own) => {
                let mut labels = filter.apply(own);
                self.declared.publish(own, &mut labels);
                labels
            }
            // Other hosts need the namespace of a container outside this host's scope to hide its names, and to say why.
            None => [(NAMESPACE_LABEL.to_owned(), self.endpoints.foreign_namespace(id)?)].into(),
        };
        let addresses = interfaces.iter().flat_map(|interface| interface.addresses.iter().copied());
        Some(ContainerEntry { labels, addresses: addresses.take(Binding::MAX_ADDRESSES).collect() })
    }

    /// Builds the container that selectors see for an interface, with the labels that describe its other paths.
    fn build(&self, interface: &Interface) -> PolicyContainer {
        let mut labels = self.labels(&interface.container);
        if let Some(labels) = &mut labels {
            self.label_paths(interface, labels);
            if self.refused_declarers.contains(interface.container.as_str()) {
                labels.remove(NAME_LABEL);
            }
            declared::add_project(labels);
            if self.endpoints.get(interface.container.as_str()).is_some_and(|record| record.is_closed) {
                labels.insert(HEALTH_LABEL.to_owned(), NOT_AT_HOME.to_owned());
            }
        }
        PolicyContainer { labels, addresses: interface.addresses.clone(), port: Some(interface.port.clone()) }
    }

    /// Returns this host's containers, one for each interface.
    pub(crate) fn local(&self) -> impl Iterator<Item = &Arc<PolicyContainer>> {
        self.local.values().flatten()
    }

    /// Returns the containers of other hosts with scopes applied, each with its peer.
    pub(crate) fn remote(&self) -> impl Iterator<Item = (PeerName, &Arc<PolicyContainer>)> {
        self.remote.iter().map(|(key, described)| (key.0, self.restricted.get(key).unwrap_or(described)))
    }

    /// Returns whether a container of another host has an address.
    pub(crate) fn is_in_use_on(&self, host: PeerName, addr: IpAddr) -> bool {
        self.remote().any(|(peer, container)| peer == host && container.addresses.contains(&addr))
    }

    /// Returns the addresses that keep a DNS `name` although a service of that name is declared: those on hosts that do
    /// not declare it.
    ///
    /// A backend often has its service's name, which is published before its labels and withdrawn after its interface.
    /// So a container is included only while its labels are known.
    pub(crate) fn namesakes(&self, service: &str, name: &Name, mesh: &Mesh) -> Vec<IpAddr> {
        let Some(declaring) = self.declared.hosts.get(service) else {
            return Vec::new();
        };
        let mut labelled: Option<BTreeSet<(PeerName, IpAddr)>> = None;
        let mut namesakes = Vec::new();
        for record in mesh.names().records_of(name) {
            if declaring.contains(&record.origin) || self.scoping.hidden.contains(record) {
                continue;
            }
            if Owner::of(&record.container) == Owner::Operator
                || labelled.get_or_insert_with(|| self.labelled(mesh.name())).contains(&(record.origin, record.addr))
            {
                namesakes.push(record.addr);
            }
        }
        namesakes
    }

    /// Returns the addresses of the containers whose labels are known, each with its host.
    fn labelled(&self, us: PeerName) -> BTreeSet<(PeerName, IpAddr)> {
        let all = self.local().map(|container| (us, container)).chain(self.remote());
        let known = all.filter(|(_, container)| container.labels.is_some());
        known.flat_map(|(host, container)| container.addresses.iter().map(move |addr| (host, *addr))).collect()
    }

    /// Returns the local containers for which names resolve in their own way.
    pub(crate) fn clients(
        &mut self,
        gateways: &[Arc<Gateway>],
        config: &Config,
        mesh: &Mesh,
        domain: &Domain,
        now: Instant,
    ) -> Clients {
        let mut local = BTreeMap::new();
        for record in self.endpoints.iter() {
            let membership = match &record.labels.engine {
                Some(labels) => project_of(labels).map(ProjectMembership::Project),
                None if record.labels.are_awaited() => Some(ProjectMembership::Unknown),
                None => None,
            };
            if let Some(membership) = membership {
                let addresses = record.interfaces.iter().flat_map(|interface| &interface.addresses);
                local.extend(addresses.map(|addr| (*addr, membership.clone())));
            }
        }

        let projects = self.projects.update(local, mesh.names(), domain, now);

        let mut outside = BTreeMap::new();
        for record in self.endpoints.iter().filter(|record| !self.has_way_out(record, gateways, config)) {
            for addr in record.interfaces.iter().flat_map(|interface| &interface.addresses) {
                let is_pending = matches!(projects.get(addr), Some(Client::Pending(_)));
                outside.insert(*addr, if is_pending { Outside::Unknown } else { Outside::Closed });
            }
        }
        Clients { projects, outside }
    }

    /// Returns whether a local container is known to have a way to the outside, by its engine or by a gateway.
    fn has_way_out(&self, record: &Endpoint, gateways: &[Arc<Gateway>], config: &Config) -> bool {
        if record.owner == Owner::DockerEndpoint && record.labels.are_awaited() {
            return record.interfaces.iter().any(|interface| self.other_links.contains_key(&interface.port));
        }
        if record.labels.get(INTERNAL_LABEL).is_none() {
            return true;
        }
        let labels = self.labels(&record.id);
        record.interfaces.iter().any(|interface| {
            interface.is_routed(config) && !gateways::routes(gateways, labels.as_ref(), &interface.addresses).is_empty()
        })
    }

    /// Returns whether the result of [`Self::clients`] can change by time alone.
    pub(crate) fn has_client_timers(&self) -> bool {
        self.projects.is_active()
    }

    /// Returns warnings about local containers that selectors cannot match as their labels were written, or whose
    /// network's configuration has ignored keys.
    pub(crate) fn warnings(&self, selectors: &Selectors) -> Vec<Problem> {
        let ignored = self.ignored_settings();
        if selectors.is_empty() {
            return ignored.collect();
        }
        let unmatched = self.endpoints.interfaces().filter_map(|interface| {
            let labels = &self.endpoints.get(interface.container.as_str())?.labels;
            let why = labels.why_unmatchable().or_else(|| selectors.why_ambiguous(labels.get(CONFLICTS_LABEL)?))?;
            let address = interface.addresses.first()?;
            let text = format!("the container at {address} {why}");
            Some(Problem::new(Code::LabelsUnmatched, SubjectKind::Address.named(address), text))
        });
        unmatched.take(MAX_CONTAINER_WARNINGS).chain(ignored).collect()
    }

    /// Returns a warning for each CNI network whose configuration has keys that were ignored for its running
    /// containers.
    fn ignored_settings(&self) -> impl Iterator<Item = Problem> {
        endpoints::ignored_keys(&self.endpoints).into_iter().take(MAX_CONTAINER_WARNINGS).map(|(network, keys)| {
            let text = format!(
                "these settings of the container network {network} are ignored: {keys}; correct or remove them, and restart its containers"
            );
            Problem::new(Code::IgnoredSettings, SubjectKind::Network.named(network), text)
        })
    }
}
