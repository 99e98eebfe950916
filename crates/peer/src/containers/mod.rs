//! The containers of all hosts, with the labels and addresses by which objects select them.
//!
//! ```text
//!   records of endpoints ──▶ local containers ──▶ gossip, with the labels that something selects by
//!   gossip ────────────────▶ remote containers, as far as the scopes of their hosts allow
//! ```
//!
//! A container is rebuilt only when it changes, and keeps its `Arc` otherwise, so that rules can be built incrementally.

pub(crate) mod declared;
pub(crate) mod projects;
pub(crate) mod scoping;
mod selectors;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use weft_api::ContainerId;
use weft_api::bypass::{Bypass, OTHER_NETWORKS_LABEL, OtherNetwork};
use weft_api::endpoint::Owner;
use weft_api::policy::NAMESPACE_LABEL;
use weft_api::project::project_of;
use weft_api::service::NAME_LABEL;
use weft_desired::OtherLink;
use weft_desired::policy::{Container, Direction, Labels, Namespaces};
use weft_dns::{Client, Domain, Name};
use weft_gossip::{Binding, ContainerEntry, Entry, Topic};
use weft_wire::PeerName;

use self::declared::{ADDRESSES_LABEL, Allocator, Declared, Running};
use self::projects::{Membership, Projects};
use self::scoping::{Described, Scoping};
pub(crate) use self::selectors::{Selectors, Wanted};
use crate::counted::Counted;
use crate::endpoints::{self, Endpoints, Interface};
use crate::mesh::Mesh;
use crate::state::Sections;
use crate::warning::Warning;
use crate::{Config, Now};

/// How many containers are named in warnings of one kind.
const MAX_WARNINGS: usize = 8;

/// Local and remote containers.
#[derive(Debug)]
pub(crate) struct Containers {
    pub(crate) endpoints: Endpoints,
    pub(crate) wanted: Wanted,
    pub(crate) declared: Declared,
    projects: Projects,
    /// The interfaces of local containers to networks that are not weft's, by the containers' ports.
    other_links: BTreeMap<String, Vec<OtherLink>>,
    /// One for each interface, by container id.
    local: BTreeMap<String, Vec<Arc<Container>>>,
    /// As their hosts describe them.
    remote: Counted<BTreeMap<(PeerName, String), Arc<Container>>>,
    pub(crate) scoping: Scoping,
    /// What takes the place of remote containers because of scopes.
    restricted: Counted<BTreeMap<(PeerName, String), Arc<Container>>>,
    /// The local containers that declare a service whose name this host does not get.
    refused_declarers: BTreeSet<String>,
    /// The local containers that have to be rebuilt for a reason other than their records.
    changed: BTreeSet<String>,
    /// How often local containers were rebuilt.
    rebuilds: u64,
    /// How often the declared services or their addresses have changed.
    declarations: u64,
}

/// How often each subject of [`Containers`] has changed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Changes {
    /// Anything that links and rules read of local containers, as of the last [`Containers::rebuild`].
    pub(crate) local: u64,
    /// The containers of other hosts, as those describe them.
    pub(crate) described: u64,
    /// The containers of other hosts, as they count.
    pub(crate) remote: u64,
    /// The services that containers declare.
    pub(crate) declared: u64,
    /// The services of which Docker has containers, running or not.
    pub(crate) stopped: u64,
    /// Anything that [`Containers::save`] writes.
    pub(crate) saved: u64,
}

impl Containers {
    /// Restores the containers of the last run. `ports` are those that exist, if that is known.
    pub(crate) fn new(state: &Sections, ports: Option<&BTreeSet<String>>, mesh: &Mesh, now: Instant) -> Self {
        Self {
            endpoints: Endpoints::new(state, ports, mesh, now),
            wanted: Wanted::default(),
            declared: Declared::new(state),
            projects: Projects::default(),
            other_links: BTreeMap::new(),
            local: BTreeMap::new(),
            remote: Counted::default(),
            scoping: Scoping::default(),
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
            described: self.remote.changes(),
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
            self.endpoints.docker_services.iter().filter(|name| records.contains_key(*name)).cloned().collect();
    }

    /// The labels of a local container; `None` while they are not known.
    pub(crate) fn labels(&self, container: &ContainerId) -> Option<Labels> {
        self.endpoints.labels(container.as_str())
    }

    pub(crate) fn set_other_links(&mut self, links: BTreeMap<String, Vec<OtherLink>>) {
        let changed = self.endpoints.interfaces().filter(|one| links.get(&one.port) != self.other_links.get(&one.port));
        self.changed.extend(changed.map(|interface| interface.container.to_string()));
        self.other_links = links;
    }

    /// Sets or removes a container that another peer publishes.
    pub(crate) fn set_remote(&mut self, peer: PeerName, id: String, entry: Option<ContainerEntry>) {
        match entry {
            Some(ContainerEntry { labels, addresses }) => {
                self.remote.insert((peer, id), Arc::new(Container { labels: Some(labels), addresses, port: None }))
            }
            None => self.remote.remove(&(peer, id)),
        };
    }

    /// A peer is gone, and its containers with it.
    pub(crate) fn forget(&mut self, peer: PeerName) {
        self.remote.retain(|(of, _), _| *of != peer);
        self.declared.records.forget(peer);
    }

    /// Rebuilds the local containers that have changed, and returns their ids.
    pub(crate) fn rebuild(&mut self) -> BTreeSet<String> {
        let mut ids = self.endpoints.take_edited();
        ids.append(&mut self.changed);
        self.rebuilds += u64::from(!ids.is_empty());
        for id in &ids {
            let interfaces = self.endpoints.interfaces_of(id).filter(|interface| interface.container.as_str() == id);
            let built: Vec<_> = interfaces.map(|interface| Arc::new(self.build(interface))).collect();
            if built.is_empty() {
                self.local.remove(id);
            } else if self.local.get(id) != Some(&built) {
                self.local.insert(id.clone(), built);
            }
        }
        ids
    }

    /// Applies the scopes of all hosts. Call [`Self::rebuild`] afterwards.
    pub(crate) fn review_scopes(&mut self, mesh: &Mesh, config: &Config, now: Instant) {
        let (us, scopes) = (mesh.name(), mesh.scopes());
        if self.endpoints.scope.as_ref() != scopes.of(us) {
            self.endpoints.scope = scopes.of(us).cloned();
            self.changed.extend(self.local.keys().cloned());
        }
        let mut own = Vec::new();
        let mut described = Vec::new();
        if scopes.are_in_use() {
            own.extend(
                self.endpoints.interfaces().filter_map(|interface| {
                    Some((interface, self.endpoints.given_labels(interface.container.as_str())?))
                }),
            );
            described.extend(own.iter().map(|(one, labels)| Described { host: us, labels, addresses: &one.addresses }));
            described.extend(self.remote.iter().filter_map(|((host, _), one)| {
                Some(Described { host: *host, labels: one.labels.as_ref()?, addresses: &one.addresses })
            }));
        }
        self.scoping.review(&described, mesh, config, now);

        let refused = own.iter().filter(|(_, labels)| self.scoping.refuses_service(us, labels, config));
        let refused: BTreeSet<String> = refused.map(|(interface, _)| interface.container.to_string()).collect();
        self.changed.extend(refused.symmetric_difference(&self.refused_declarers).cloned());
        self.refused_declarers = refused;

        let mut restricted = BTreeMap::new();
        for (key, container) in self.remote.iter().take_while(|_| scopes.are_in_use()) {
            if let Some(container) = self.scoping.restrict(key.0, container, mesh, config) {
                let unchanged = self.restricted.get(key).filter(|before| ***before == container);
                restricted.insert(key.clone(), unchanged.cloned().unwrap_or_else(|| Arc::new(container)));
            }
        }
        self.restricted.update(restricted);
    }

    /// As [`Declared::find_running`].
    pub(crate) fn find_running_services(
        &mut self,
        us: PeerName,
        added: impl Fn(&str) -> bool,
        allocator: &mut impl Allocator,
    ) -> Running {
        let mut declared = std::mem::take(&mut self.declared);
        let before = declared.local().clone();
        let all = self.local().map(|container| (us, container)).chain(self.remote());
        let running = declared.find_running(us, all, added, allocator);
        self.declared = declared;
        self.declarations += u64::from(before != *self.declared.local());
        running
    }

    /// As [`Declared::review`].
    pub(crate) fn review_declared(
        &mut self,
        running: Running,
        added: impl Fn(&str) -> bool,
        knows_others: bool,
        mesh: &mut Mesh,
        now: Now,
    ) {
        let unplugged = self.endpoints.iter().filter(|record| record.interfaces.is_empty());
        let mut stopped: BTreeSet<&str> = unplugged.filter_map(|record| record.labels.get(NAME_LABEL)).collect();
        stopped.extend(self.endpoints.docker_services.iter().map(String::as_str));
        self.declarations += u64::from(self.declared.review(running, &stopped, added, knows_others, mesh, now));
    }

    /// Publishes these local containers, or `all` if the selectors have changed.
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
        let filter = (!ids.is_empty()).then(|| selectors.filter(&self.wanted)).flatten();
        for id in ids {
            let entry = filter.as_ref().zip(self.local.get(&id)).and_then(|(filter, interfaces)| {
                let addresses = interfaces.iter().flat_map(|one| one.addresses.iter().copied());
                let labels = match &interfaces.first()?.labels {
                    Some(own) => {
                        let mut labels = filter.apply(own);
                        labels.remove(ADDRESSES_LABEL);
                        labels.extend(self.declared.published(own));
                        labels
                    }
                    // Other hosts need its namespace to hide its names, and to say why.
                    None => [(NAMESPACE_LABEL.to_owned(), self.endpoints.foreign_namespace(&id)?)].into(),
                };
                Some(ContainerEntry { labels, addresses: addresses.take(Binding::MAX_ADDRESSES).collect() })
            });
            match entry {
                Some(entry) => mesh.publish(Entry::Container(id, entry), now),
                None => mesh.withdraw(&Topic::Container(id), now),
            }
        }
    }

    /// An interface as selectors see it, with the label for its container's other networks.
    fn build(&self, interface: &Interface) -> Container {
        let mut labels = self.labels(&interface.container);
        if let Some(labels) = &mut labels {
            // An image has no say in it.
            labels.remove(OTHER_NETWORKS_LABEL);
            if self.refused_declarers.contains(interface.container.as_str()) {
                labels.remove(NAME_LABEL);
            }
            if let Some(links) = self.other_links.get(&interface.port) {
                let networks: Vec<_> =
                    links.iter().map(|link| OtherNetwork::new(link.network.clone(), link.address)).collect();
                labels.insert(OTHER_NETWORKS_LABEL.to_owned(), serde_json::to_string(&networks).unwrap_or_default());
            }
        }
        Container { labels, addresses: interface.addresses.clone(), port: Some(interface.port.clone()) }
    }

    /// This host's containers, one for each interface.
    pub(crate) fn local(&self) -> impl Iterator<Item = &Arc<Container>> {
        self.local.values().flatten()
    }

    /// The containers of other hosts, each with its peer.
    pub(crate) fn remote(&self) -> impl Iterator<Item = (PeerName, &Arc<Container>)> {
        self.remote.iter().map(|(key, described)| (key.0, self.restricted.get(key).unwrap_or(described)))
    }

    /// The addresses that keep a `name` although a service of that name is declared: those of hosts that do not declare it.
    ///
    /// A backend often has its service's name, and that comes before its labels and goes after its interface. So a
    /// container counts only while its labels are known.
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

    /// The addresses of the containers whose labels are known, each with its host.
    fn labelled(&self, us: PeerName) -> BTreeSet<(PeerName, IpAddr)> {
        let all = self.local().map(|container| (us, container)).chain(self.remote());
        let known = all.filter(|(_, container)| container.labels.is_some());
        known.flat_map(|(host, container)| container.addresses.iter().map(move |addr| (host, *addr))).collect()
    }

    /// The containers of all hosts.
    pub(crate) fn all(&self) -> Vec<Arc<Container>> {
        self.local().chain(self.remote().map(|(_, container)| container)).cloned().collect()
    }

    /// The local containers whose Compose project decides what some names mean, by their addresses.
    pub(crate) fn clients(&mut self, mesh: &Mesh, domain: &Domain, now: Instant) -> BTreeMap<IpAddr, Client> {
        let mut local = BTreeMap::new();
        for record in self.endpoints.iter() {
            let membership = match &record.labels.engine {
                Some(labels) => project_of(labels).map(Membership::Project),
                None => record.labels.are_awaited().then_some(Membership::Unknown),
            };
            if let Some(membership) = membership {
                let addresses = record.interfaces.iter().flat_map(|interface| &interface.addresses);
                local.extend(addresses.map(|addr| (*addr, membership.clone())));
            }
        }
        let is_reachable = |peer| peer == mesh.name() || mesh.router().routes().control.contains_key(&peer);
        self.projects.update(local, (mesh.names(), domain), is_reachable, now)
    }

    /// Whether [`Self::clients`] can change by time alone.
    pub(crate) fn have_clients_timers(&self) -> bool {
        self.projects.is_active()
    }

    /// Warnings about local containers that selectors cannot match as their labels were written, or that have a way round
    /// their policies, or that did not get all that their network's configuration says.
    pub(crate) fn warnings(&self, selectors: &Selectors, namespaces: &Namespaces) -> Vec<Warning> {
        let ignored = self.not_obeyed().map(|why| Warning::IgnoredSettings { why });
        if selectors.is_empty() {
            return ignored.collect();
        }
        let unmatched = self.endpoints.interfaces().filter_map(|interface| {
            let trouble = self.endpoints.get(interface.container.as_str())?.labels.trouble()?;
            Some(Warning::LabelsUnmatched { address: *interface.addresses.first()?, why: trouble.to_string() })
        });
        let bypasses = self.local().filter_map(|container| {
            let labels = container.labels.as_ref()?;
            let bypass = Bypass::of(&container.addresses, labels)?;
            let selecting =
                selectors.policies.iter().filter(|policy| policy.isolates() && policy.selects(labels, namespaces));
            let has_egress = selecting.map(|policy| policy.restricts(Direction::Egress)).max()?;
            Some(Warning::PolicyBypass { why: bypass.round(has_egress)?.to_string() })
        });
        unmatched.take(MAX_WARNINGS).chain(bypasses.take(MAX_WARNINGS)).chain(ignored).collect()
    }

    /// Warnings about networks whose configuration has keys that their running containers did not get.
    fn not_obeyed(&self) -> impl Iterator<Item = String> {
        endpoints::ignored_keys(&self.endpoints).into_iter().take(MAX_WARNINGS).map(|(network, keys)| {
            format!(
                "these settings of the container network {network} are not obeyed: {keys}; correct or remove them, and restart its containers"
            )
        })
    }
}
