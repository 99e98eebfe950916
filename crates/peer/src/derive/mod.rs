//! Brings all that follows from a peer's parts up to date, once at the end of each round.
//!
//! ```text
//!   objects, Kubernetes ──▶ selectors ──▶ published containers ──┐
//!   networks, exposure, gateways ──▶ links and the host's filter ├──▶ Desired
//!   containers, routes, registered addresses ──▶ rules ──────────┘
//!   all parts ──▶ the saved state ──▶ the outbox releases what waited
//! ```
//!
//! Events and commands only change parts, which count their changes. Each [`Step`] lists the counts of all that it
//! reads, and runs when one of them has moved. The simulation checks those lists with [`Peer::derive_in_full`].

mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::info;
use weft_desired::gateway::Gateway;
use weft_desired::{FastDatapath, HostPort, Part, Subject};
use weft_dns::{Client, FixedNames, Name};
use weft_gossip::Kind;
use weft_router::frames::macs::bindings::BindingView;
use weft_wire::{Network, NetworkKey, PeerName};

use self::rules::Sources;
use crate::admission::Admission;
use crate::containers::Selectors;
use crate::counted::{Counted, Step};
use crate::exposure::Exposure;
use crate::gateways::Roles;
use crate::kernel::Kernel;
use crate::mesh::{Key, Mesh};
use crate::objects::service;
use crate::services::{self, ServiceAllocator};
use crate::state::Sections;
use crate::trust::{Founding, Registrar};
use crate::{Config, Effect, Now, Peer, Rule, endpoints};

/// How long a new run waits for its peers and the API server to bring it up to date. The tables of the last run stay until then.
const STARTUP_GRACE: Duration = Duration::from_secs(3);

/// What has been derived, and from what.
#[derive(Debug, Default)]
pub(crate) struct Derived {
    steps: Steps,
    pub(crate) selectors: Counted<Selectors>,
    /// The gateways, and the halves of gateways by which this host publishes services.
    pub(crate) carried: Counted<Vec<Arc<Gateway>>>,
    roles: Counted<Roles>,
    /// Whether containers were attached before this run.
    has_older_containers: bool,
    pub(crate) service_names: Counted<Arc<FixedNames>>,
    /// The host's addresses on all its links.
    pub(crate) host_addresses: Counted<BTreeSet<IpAddr>>,
    /// The registered addresses and the peers within reach, as the rules have them.
    registered: BindingView,
    reached: BTreeSet<PeerName>,
    /// The numbers of this host's networks, under which their MACs were placed.
    numbers: BTreeMap<NetworkKey, Network>,
    clients: BTreeMap<IpAddr, Client>,
    /// When the startup grace ends, unless it has.
    grace: Option<Instant>,
    /// Whether a neighbour has brought the policies up to date.
    has_caught_up: bool,
    /// The host's ports that lead to containers; none while there never were any.
    host_ports: Counted<Option<Vec<HostPort>>>,
    /// Whether a predecessor has passed on all that other peers publish.
    is_inherited: bool,
    /// The neighbours whose connections wait for the policies, each with the version that it waits for once that is known.
    held: BTreeMap<PeerName, Option<u64>>,
}

/// The steps of the derivation, in the order in which they run.
#[derive(Debug, Default)]
struct Steps {
    trust: Step,
    admission: Step,
    networks: Step,
    scopes: Step,
    reservations: Step,
    services: Step,
    selectors: Step,
    published_labels: Step,
    service_names: Step,
    gateways: Step,
    links: Step,
    routes: Step,
    rules: Step,
    fast_datapath: Step,
    clients: Step,
    own_names: Step,
    state: Step,
    forwarding: Step,
    names: Step,
    reconcile: Step,
}

impl Derived {
    pub(crate) fn new(has_older_containers: bool, now: Instant) -> Self {
        Self { has_older_containers, grace: Some(now + STARTUP_GRACE), ..Self::default() }
    }

    /// A predecessor was up to date. Its policies count too, unless newer ones may be about to arrive.
    pub(crate) fn inherit(&mut self, are_policies_behind: bool) {
        (self.is_inherited, self.has_caught_up) = (true, !are_policies_behind);
    }

    /// Whether the containers of other hosts are known, as far as they will be.
    pub(crate) fn is_up_to_date(&self) -> bool {
        self.grace.is_none() || self.is_inherited
    }

    /// Whether other hosts may have names that are about to arrive.
    pub(crate) fn awaits_names(&self) -> bool {
        !self.is_up_to_date() && !self.has_caught_up
    }

    /// The addresses by which containers talk to this host itself. Those that weft gives it count at once.
    pub(crate) fn own_addresses(&self, config: &Config, exposure: &Exposure, kernel: &Kernel) -> BTreeSet<IpAddr> {
        let mut addresses = BTreeSet::clone(&self.host_addresses);
        addresses.extend(exposure.cidrs().iter().map(|cidr| cidr.addr()));
        addresses.extend(config.dns.as_ref().map(|dns| IpAddr::from(*dns.listen.ip())));
        addresses.extend(kernel.desired.gateways.iter().filter_map(|instance| Some(instance.gateway.inner()?.addr())));
        addresses
    }

    /// Keeps a neighbour's connection closed until the policies that are known now are in force.
    pub(crate) fn hold(&mut self, peer: PeerName) {
        self.held.insert(peer, None);
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.grace
    }

    /// Whether the mesh has other routes or registered addresses than the rules were built from, as far as they matter.
    fn has_outdated_routes(&self, mesh: &Mesh) -> bool {
        let has_services = !self.selectors.services.is_empty();
        let has_policies = !self.selectors.policies.is_empty();
        (has_services || has_policies) && !self.registered.is_same(&mesh.macs().bindings().view())
            || has_services && !mesh.router.routes().unicast.keys().eq(&self.reached)
    }
}

impl Peer {
    /// Runs the steps whose inputs have changed.
    pub(crate) fn derive(&mut self, now: Now) {
        let at = now.instant;
        self.derived.grace.take_if(|until| *until <= at);
        let policies_are_known = self.derived.grace.is_none() || !self.cluster.is_behind();
        let are_held = policies_are_known && self.derived.held.values().any(Option::is_none);
        self.derived.has_caught_up |= are_held;

        self.follow_admission(now);
        self.objects.publish(&mut self.mesh, at);
        if self.derived.steps.networks.begin(&[self.networks.changes()]) {
            self.follow_networks(now);
        }
        self.follow_selectors(now);
        self.follow_service_names();
        self.follow_gateways(now);
        self.follow_kernel(at);
        self.release_held(are_held, at);
        let reports = self.kernel.reports(Part::FastDatapath);
        let inputs = [self.datapaths.admitted_changes(), reports, self.mesh.changes().pools];
        if self.derived.steps.fast_datapath.begin(&inputs) {
            self.derive_fast_datapath(now);
        }
        self.follow_clients(at);
        if self.upkeep.neighbours.is_empty() {
            // The first is remembered at once: it tells the next run that it is not alone.
            self.review_neighbours(at);
        }
        self.follow_state();
        self.announce_changes();
    }

    /// Derives selectors, links, rules and the saved state again whatever the counts say, and names what comes out
    /// differently. Nothing does, unless a step misses an input. The simulation calls this after [`Self::poll_effect`]
    /// has returned `None`.
    pub fn derive_in_full(&mut self, now: Now) -> Vec<String> {
        let desired = self.kernel.desired.clone();
        let selectors = self.derived.selectors.changes() + self.derived.carried.changes();
        let state = self.outbox.disk.last_change();
        let hidden = self.containers.scoping.hidden.changes();
        self.containers.review_scopes(&self.mesh, &self.config, now.instant);
        self.derive_selectors();
        self.derive_links(now.instant);
        self.derive_rules(now.instant);
        self.derive_state();

        let parts = Part::ALL.into_iter().filter(|part| desired.version(*part) != self.kernel.desired.version(*part));
        let mut differences: Vec<String> = parts.map(|part| format!("{part:?}")).collect();
        if selectors != self.derived.selectors.changes() + self.derived.carried.changes() {
            differences.push("the selectors".to_owned());
        }
        if hidden != self.containers.scoping.hidden.changes() {
            differences.push("the hidden names".to_owned());
        }
        if state != self.outbox.disk.last_change() {
            differences.push("the saved state".to_owned());
        }
        differences
    }

    /// Follows who is trusted, and advances a conversion, a rotation, the roster or a rejoin.
    fn follow_admission(&mut self, now: Now) {
        if self.derived.steps.trust.begin(&[self.objects.changes()]) {
            self.derive_trust(now);
        }
        let inputs = [
            self.objects.saved_changes(),
            self.mesh.changes().certificates,
            self.trust.changes(),
            self.passwords.saved_changes(),
            self.passwords.rejoining.progress(),
            self.upkeep.maintenances,
            u64::from(self.outbox.disk.failure().is_some()),
        ];
        if self.derived.steps.admission.begin(&inputs) {
            let admission = self.admission();
            let from = Founding { admission, passwords: &self.passwords, is_node: self.cluster.is_node() };
            let can_save = self.outbox.disk.failure().is_none();
            self.trust.advance_conversion(from, can_save, &mut self.objects, &mut self.mesh, now);
            self.trust.follow_keys(can_save, &mut self.objects, &mut self.mesh, &self.config, now);
            if can_save {
                Registrar::follow(&self.trust, &mut self.objects, &self.mesh, &self.config, now);
            }
            if admission == Admission::Password {
                if let Some(warning) = self.membership(now).finish_rejoining() {
                    self.warnings.add(warning);
                }
            }
        }
    }

    /// Tells router, gossip and objects whom to trust.
    pub(crate) fn derive_trust(&mut self, now: Now) {
        self.config.mesh.password |= self.objects.trust.is_some();
        self.trust.apply(&mut self.objects, &mut self.mesh, &self.config, now.instant);
    }

    /// Registers interfaces under their networks' new numbers, and places the MACs that those numbers have.
    fn follow_networks(&mut self, now: Now) {
        self.containers.endpoints.renumber(self.networks.numbers(), &mut self.mesh, now.instant);
        let numbers: BTreeMap<_, _> = self.networks.up().map(|(key, number, _)| (key.clone(), number)).collect();
        let before = std::mem::replace(&mut self.derived.numbers, numbers.clone());
        for (key, number) in numbers.into_iter().filter(|(key, number)| before.get(key) != Some(number)) {
            if before.contains_key(&key) {
                info!(network = %key, %number, "the number of a network has changed, because of a collision with another one");
            }
            // Other peers may have published them long ago.
            let remote = self
                .mesh
                .macs()
                .table()
                .iter()
                .filter(|entry| entry.network == number && entry.location.peer().is_some());
            let remote: Vec<Key> = remote.map(|entry| (number, entry.mac)).collect();
            remote.into_iter().for_each(|key| self.place(key));
        }
    }

    /// Follows services and all else that selects containers, and publishes the labels that they select by.
    fn follow_selectors(&mut self, time: Now) {
        let now = time.instant;
        let mut rebuilt = self.containers.rebuild();
        let (mesh, containers) = (self.mesh.changes(), self.containers.changes());
        let is_alone = u64::from(self.mesh.links().info().is_empty());
        let inputs = [mesh.scopes, mesh.names, mesh.owners, containers.local, containers.described, is_alone];
        if self.derived.steps.scopes.begin(&inputs) {
            self.containers.review_scopes(&self.mesh, &self.config, now);
            rebuilt.append(&mut self.containers.rebuild());
        }
        let objects = self.objects.changes();
        if self.derived.steps.reservations.begin(&[objects]) {
            self.upkeep.reservations.follow(self.objects.addresses().collect(), &mut self.mesh.ipam, now);
        }
        let inputs = [
            objects,
            self.containers.changes().local,
            self.containers.changes().remote,
            self.containers.changes().stopped,
            self.containers.declared.records.changes(),
            self.containers.declared.records.remote_changes(),
            self.cluster.policy_changes(),
            mesh.scopes,
            if self.mesh.macs().owners().is_enforced() { mesh.owners } else { 0 },
            self.upkeep.reservations.answers(),
            self.upkeep.maintenances,
            u64::from(self.derived.is_up_to_date()),
        ];
        if self.derived.steps.services.begin(&inputs) {
            let allocator = ServiceAllocator {
                knows_others: self.derived.is_up_to_date() && self.cluster.ensure_nodes_known(&self.mesh).is_ok(),
                checks_addresses: self.config.keeps(Rule::ServiceAddresses),
                reservations: &mut self.upkeep.reservations,
                mesh: &mut self.mesh,
                outbox: &mut self.outbox,
                now: time,
            };
            self.services.review(&self.objects, &mut self.containers, allocator);
        }
        let declared = self.containers.changes().declared;
        if self.derived.steps.selectors.begin(&[
            objects,
            declared,
            mesh.scopes,
            self.cluster.policy_changes(),
            self.services.changes(),
        ]) {
            self.derive_selectors();
        }
        let inputs = [self.derived.selectors.changes(), declared, self.containers.wanted.changes()];
        let all = self.derived.steps.published_labels.begin(&inputs);
        self.containers.publish(rebuilt, &self.derived.selectors, all, &mut self.mesh, now);
    }

    fn derive_selectors(&mut self) {
        let of_cluster = self.cluster.policies().iter().map(|policy| policy.policy.clone());
        self.derived.selectors.update(Selectors {
            policies: self.objects.all().chain(of_cluster).collect(),
            gateways: self.objects.all().collect(),
            services: services::all(&self.objects, &self.containers),
            has_scopes: self.mesh.scopes().are_in_use(),
        });
        self.derived.carried.update(self.objects.all().chain(self.services.ways_in()).collect());
    }

    /// Follows the names of services, and the containers that share them.
    fn follow_service_names(&mut self) {
        let containers = self.containers.changes();
        let inputs = [
            self.derived.selectors.changes(),
            self.mesh.changes().names,
            self.containers.scoping.hidden.changes(),
            containers.local,
            containers.remote,
            containers.declared,
        ];
        if !self.derived.steps.service_names.begin(&inputs) {
            return;
        }
        if let Some(dns) = &self.config.dns {
            let namesakes = |service: &str, name: &Name| self.containers.namesakes(service, name, &self.mesh);
            let names = service::names(&self.derived.selectors.services, &dns.domain, namesakes);
            self.derived.service_names.update(Arc::new(names));
        }
    }

    /// Decides which gateways this host carries.
    fn follow_gateways(&mut self, now: Now) {
        let all = &self.derived.carried;
        let inputs =
            [all.changes(), self.gateways.reports(), self.kernel.reports(Part::GatewayRules), self.upkeep.reviews];
        if !self.derived.steps.gateways.begin(&inputs) {
            return;
        }
        self.gateways.review(all, &self.kernel, self.config.keeps(Rule::Ranks), &mut self.mesh, now);
        self.kernel.desired.gateways.set(self.gateways.instances(all, || self.containers.all(), now.instant));
        self.derived.roles.update(self.gateways.roles(all));
    }

    /// Follows the links and rules that the kernel should hold.
    fn follow_kernel(&mut self, now: Instant) {
        let containers = self.containers.changes();
        let host = self.networks.changes() + self.exposure.changes() + self.derived.roles.changes();
        let is_guarded = u64::from(self.mesh.macs().owners().is_enforced());
        let inputs = [host, containers.local, self.mesh.changes().pools, u64::from(self.cluster.is_node()), is_guarded];
        if self.derived.steps.links.begin(&inputs) {
            self.derive_links(now);
        }
        self.services.expire(now);
        let inputs = [
            host,
            if self.config.keeps(Rule::Counts) { containers.local } else { 0 },
            if self.config.keeps(Rule::RemoteLabels) { containers.remote } else { 0 },
            self.objects.changes(),
            self.cluster.policy_changes(),
            self.services.changes(),
            self.mesh.changes().scopes,
            self.derived.selectors.changes(),
            self.derived.host_addresses.changes(),
            self.derived.host_ports.changes(),
            self.kernel.desired.ranges.version(),
            u64::from(self.derived.grace.is_none()),
            u64::from(self.derived.has_caught_up),
        ];
        // Most changes of forwarding are MACs that were learned, which no rule mentions.
        let has_new_routes = self.derived.steps.routes.begin(&[self.mesh.changes().forwarding])
            && self.derived.has_outdated_routes(&self.mesh);
        if self.derived.steps.rules.begin(&inputs) || has_new_routes {
            self.derive_rules(now);
        }
    }

    fn derive_links(&mut self, now: Instant) {
        // Only where addresses have owners does the registration of an ingress address guard anything.
        let is_guarded = self.mesh.macs().owners().is_enforced();
        let ingress = self.services.ingress().take_while(|_| is_guarded);
        self.exposure.register(self.gateways.is_candidate(), ingress, &mut self.mesh, now);
        let ports = endpoints::host_ports(&self.containers.endpoints, &self.exposure.cidrs());
        if !ports.is_empty() || self.derived.host_ports.is_some() {
            self.derived.host_ports.update(Some(ports));
        }
        self.kernel.desired = self.sources().with_links();
    }

    fn derive_rules(&mut self, now: Instant) {
        self.derived.registered = self.mesh.macs().bindings().view();
        self.derived.reached = self.mesh.router.routes().unicast.keys().copied().collect();
        let has_services = !self.derived.selectors.services.is_empty();
        let hosts = self.containers.remote().map(|(peer, _)| peer);
        self.services.set_lost(hosts.filter(|peer| has_services && !self.derived.reached.contains(peer)), now);
        // What is declared leaves no tombstone, so the host and any container that is older than this run may have a table.
        if has_services
            || self.objects.ever_had(Kind::Service)
            || self.derived.has_older_containers
            || self.exposure.is_exposed()
        {
            self.services.note_tables();
        }
        self.kernel.desired = self.sources().with_rules();
    }

    fn sources(&self) -> Sources<'_> {
        Sources {
            config: &self.config,
            mesh: &self.mesh,
            objects: &self.objects,
            containers: &self.containers,
            networks: &self.networks,
            exposure: &self.exposure,
            gateways: &self.gateways,
            services: &self.services,
            cluster: &self.cluster,
            derived: &self.derived,
            kernel: &self.kernel,
        }
    }

    /// Opens the connections whose policies are in force, or have failed. Those that `begin` to wait do so for the present ones.
    fn release_held(&mut self, begin: bool, now: Instant) {
        let present = self.kernel.desired.policies.version();
        self.derived.held.retain(|peer, version| {
            *version = version.or(begin.then_some(present));
            let is_enforced = version.is_some_and(|version| self.kernel.has_applied(Part::Policies, version));
            if is_enforced {
                self.mesh.handle_enforced(*peer, now);
            }
            !is_enforced
        });
    }

    pub(crate) fn derive_fast_datapath(&mut self, now: Now) {
        let port = self.config.fast_datapath();
        self.kernel
            .desired
            .fast_datapath
            .set(FastDatapath { is_enabled: port.is_ok(), admitted: self.datapaths.admitted() });
        let support = match self.kernel.trouble(Part::FastDatapath, &Subject::Host) {
            // The kernel does not know which addresses a container must not speak from.
            _ if !self.status().conflicts().is_empty() => {
                Err("a container was cut off, see `weft network ranges` there")
            }
            Some(why) => port.and(Err(why)),
            None => port,
        };
        self.mesh.router.set_fast_datapath(support.map_err(str::to_owned), now.instant);
    }

    /// Tells the resolver which containers belong to which Compose projects.
    fn follow_clients(&mut self, now: Instant) {
        let Some(dns) = &self.config.dns else {
            return;
        };
        let reviews = if self.containers.have_clients_timers() { self.upkeep.reviews } else { 0 };
        if !self.derived.steps.clients.begin(&[self.containers.changes().local, self.mesh.changes().names, reviews]) {
            return;
        }
        let clients = self.containers.clients(&self.mesh, &dns.domain, now);
        if clients != self.derived.clients {
            self.derived.clients = clients.clone();
            self.effects.push_back(Effect::Clients(clients));
        }
    }

    /// Follows what is to be on the disk.
    fn follow_state(&mut self) {
        let mesh = self.mesh.changes();
        // The saved names stay as they are until one changes, even those that this run does not answer for.
        if self.derived.steps.own_names.begin(&[mesh.own_names]) && mesh.own_names > 0 {
            self.outbox.disk.set_names(self.mesh.names().clone());
        }
        let inputs = [
            mesh.targets,
            self.mesh.generation(),
            self.objects.saved_changes(),
            self.passwords.saved_changes(),
            self.containers.changes().saved,
            self.derived.selectors.changes(),
            self.networks.changes(),
            self.exposure.changes(),
            self.cluster.saved_changes(),
            u64::from(self.upkeep.is_stopping),
        ];
        if self.derived.steps.state.begin(&inputs) {
            self.derive_state();
            // A command that repeats one whose write is under way changes nothing, and still waits for a write of its own.
            if self.objects.awaits_write() || self.passwords.awaits_write() {
                self.outbox.disk.touch();
            }
        }
    }

    fn derive_state(&mut self) {
        let mut sections = Sections {
            generation: self.mesh.generation(),
            stopped_cleanly: self.upkeep.is_stopping,
            targets: self.mesh.router.targets().iter().map(|status| status.target.to_string()).collect(),
            ..Sections::default()
        };
        let mut history = self.objects.save(&mut sections);
        if sections.trust.is_some() {
            sections.network_settings = self.mesh.network_settings(&self.config.mesh);
        }
        self.passwords.save(&mut sections, &mut history);
        self.containers.save(&mut sections, &self.derived.selectors);
        self.networks.save(&mut sections);
        self.exposure.save(&mut sections);
        self.cluster.save(self.mesh.name(), &mut sections);
        if !self.config.keeps(Rule::Tombstones) {
            for kind in Kind::ALL {
                sections.objects_mut(kind).retain(|_, saved| saved.manifest.is_some());
            }
        }
        self.outbox.disk.set(sections, history);
    }

    /// Tells the host which of its copies are out of date.
    fn announce_changes(&mut self) {
        let mesh = self.mesh.changes();
        if self.derived.steps.forwarding.begin(&[mesh.forwarding, self.networks.changes()]) {
            self.effects.push_back(Effect::Forwarding);
        }
        let inputs = [
            mesh.names,
            self.derived.service_names.changes(),
            self.containers.scoping.hidden.changes(),
            u64::from(self.derived.awaits_names()),
        ];
        if self.derived.steps.names.begin(&inputs) {
            self.effects.push_back(Effect::Names);
        }
        if self.derived.steps.reconcile.begin(&[self.kernel.changes()]) {
            self.effects.push_back(Effect::Reconcile);
        }
    }

    /// Starts a write if one is due, and releases the messages and replies that waited for earlier ones.
    pub(crate) fn flush_outbox(&mut self, now: Now) {
        if let Some(changes) = self.outbox.disk.poll_write(now) {
            self.objects.handle_submitted();
            self.passwords.handle_submitted();
            self.effects.push_back(Effect::Save(Box::new(changes)));
        }
        self.effects.extend(std::iter::from_fn(|| self.outbox.poll_message()).map(Effect::Release));
        for (ticket, result) in self.outbox.poll_replies(&self.kernel, now) {
            self.exposure.finish(ticket, result.is_err());
            self.effects.push_back(Effect::Reply(ticket, result));
        }
    }
}
