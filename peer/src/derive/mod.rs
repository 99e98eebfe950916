//! Updates all state that is derived from a peer's parts, once at the end of each round.
//!
//! ```text
//!   objects, Kubernetes ──▶ selectors ──▶ published containers ──┐
//!   networks, exposure, gateways ──▶ links and the host's filter ├──▶ Desired
//!   containers, routes, registered addresses ──▶ rules ──────────┘
//!   claims ──▶ homes ──▶ closed containers ──▶ the fence in Desired
//!   all parts ──▶ the saved state ──▶ the outbox releases what waited
//! ```
//!
//! Events and commands only change parts, which count their changes. Each [`Step`] lists the counts of all that it
//! reads, and runs when one of them has moved. The simulation checks those lists with [`Peer::derive_in_full`].

mod homes;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::info;
use weft_api::Cidr;
use weft_api::docker_ports::PortRange;
use weft_dns::{Clients, FixedNames, Name};
use weft_gossip::Kind;
use weft_router::frames::macs::bindings::BindingView;
use weft_rules::gateway::Gateway;
use weft_rules::{FastDatapath, HostPort, Part, Subject};
use weft_wire::{Network, NetworkKey, PeerName};

use self::rules::Sources;
use crate::admission::Admission;
use crate::containers::Selectors;
use crate::containers::reuse::{Confirmations, Quarantines};
use crate::counted::{Counted, Step};
use crate::exposure::Exposure;
use crate::gateways::{Roles, floating};
use crate::kernel::Kernel;
use crate::kubernetes::Cluster;
use crate::mesh::Mesh;
use crate::objects::{outside_name, service};
use crate::pairing::Pairing;
use crate::services::{self, ServiceAllocator};
use crate::state::Sections;
use crate::trust::{ConversionContext, Registrar};
use crate::{Config, Effect, Now, Peer, Rule, endpoints};

/// The time that a new run waits for its peers and the API server to bring it up to date. The tables of the last run
/// stay until then.
const STARTUP_GRACE: Duration = Duration::from_secs(3);

/// The state that is derived from a peer's parts, and the input counts with which each step last ran.
#[derive(Debug, Default)]
pub(crate) struct Derived {
    steps: Steps,
    pub(crate) selectors: Counted<Selectors>,
    /// The gateways, and the halves of gateways by which this host publishes services.
    pub(crate) all_gateways: Counted<Vec<Arc<Gateway>>>,
    roles: Counted<Roles>,
    /// The containers outside the default network that this host's gateways and published ports serve, each with the
    /// bridge of its network.
    routed: Counted<BTreeMap<IpAddr, String>>,
    /// True if containers were attached before this run.
    has_older_containers: bool,
    pub(crate) service_names: Counted<Arc<FixedNames>>,
    /// The host's addresses on all its links.
    pub(crate) host_addresses: Counted<BTreeSet<IpAddr>>,
    /// The subnets of Docker's bridges on this host.
    pub(crate) docker_subnets: Counted<Vec<Cidr>>,
    /// The registered addresses from which the rules were last built.
    registered: BindingView,
    /// The peers that were reachable when the rules were last built.
    reachable: BTreeSet<PeerName>,
    /// The numbers of this host's networks, under which their MACs were placed.
    numbers: BTreeMap<NetworkKey, Network>,
    clients: Clients,
    pub(crate) quarantines: Quarantines,
    pub(crate) confirmations: Confirmations,
    /// The end of the startup grace; `None` once it has passed.
    grace_until: Option<Instant>,
    /// True if a neighbour has brought the policies up to date.
    has_caught_up: bool,
    /// The host's ports that lead to containers; none while there never were any.
    host_ports: Counted<Option<Vec<HostPort>>>,
    /// True if a predecessor has handed over all that other peers publish.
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
    claims: Step,
    unaware_homes: Step,
    closed: Step,
    compose_services: Step,
    fence: Step,
    scopes: Step,
    reservations: Step,
    services: Step,
    selectors: Step,
    following_pace: Step,
    following: Step,
    fleet: Step,
    journal_objects: Step,
    journal_hosts: Step,
    journal_gateways: Step,
    published_labels: Step,
    service_names: Step,
    gateways: Step,
    access: Step,
    routed: Step,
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
        Self { has_older_containers, grace_until: Some(now + STARTUP_GRACE), ..Self::default() }
    }

    /// Records that the predecessor was up to date. Its policies are taken as current too, unless newer ones may be
    /// about to arrive.
    pub(crate) fn inherit(&mut self, are_policies_behind: bool) {
        self.is_inherited = true;
        self.has_caught_up = !are_policies_behind;
    }

    /// Returns whether the containers of other hosts are known, because the startup grace is over or a predecessor knew
    /// them.
    pub(crate) fn is_up_to_date(&self) -> bool {
        self.grace_until.is_none() || self.is_inherited
    }

    /// Returns whether other hosts may have names that are about to arrive.
    pub(crate) fn awaits_names(&self) -> bool {
        !self.is_up_to_date() && !self.has_caught_up
    }

    /// Returns the addresses at which containers reach this host itself. Those that weft assigns are included before
    /// the kernel reports them.
    pub(crate) fn own_addresses(&self, config: &Config, exposure: &Exposure, kernel: &Kernel) -> BTreeSet<IpAddr> {
        let mut addresses = BTreeSet::clone(&self.host_addresses);
        addresses.extend(exposure.cidrs().iter().map(|cidr| cidr.addr()));
        addresses.extend(config.dns.as_ref().map(|dns| IpAddr::from(*dns.listen.ip())));
        addresses.extend(kernel.desired.gateways.iter().filter_map(|instance| Some(instance.gateway.inner()?.addr())));
        addresses
    }

    /// Returns the ports that this host publishes for CNI containers, by the address that they lead to. Returns none in
    /// Kubernetes, whose egress policies see the pod behind such a port.
    pub(crate) fn cni_ports(&self, cluster: &Cluster) -> BTreeMap<IpAddr, Vec<PortRange>> {
        if cluster.is_node() {
            return BTreeMap::new();
        }
        let mut ports = BTreeMap::<_, Vec<_>>::new();
        for port in self.host_ports.iter().flatten() {
            ports.entry(port.target.addr()).or_default().push(port.range());
        }
        ports.into_iter().map(|(target, singles)| (target, PortRange::join(singles))).collect()
    }

    /// Keeps a neighbour's connection closed until the policies that are known now are in force.
    pub(crate) fn hold_connection(&mut self, peer: PeerName) {
        self.held.insert(peer, None);
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.grace_until
    }

    /// Returns whether the routes or registered addresses have changed since the rules were built, in a way that
    /// affects the rules.
    fn has_outdated_routes(&self, mesh: &Mesh) -> bool {
        let has_services = !self.selectors.services.is_empty();
        let has_policies = !self.selectors.policies.is_empty();
        if (has_services || has_policies) && !self.registered.is_same(&mesh.macs().bindings().view()) {
            return true;
        }
        has_services && !mesh.router.routes().unicast.keys().eq(&self.reachable)
    }
}

impl Peer {
    /// Runs the steps whose inputs have changed.
    pub(crate) fn derive(&mut self, now: Now) {
        let at = now.instant;
        self.derived.grace_until.take_if(|until| *until <= at);
        let policies_are_known = self.derived.grace_until.is_none() || !self.cluster.is_behind();
        let has_new_held = policies_are_known && self.derived.held.values().any(Option::is_none);
        self.derived.has_caught_up |= has_new_held;

        self.update_admission(now);
        self.objects.publish(&mut self.mesh, at);
        if self.derived.steps.networks.begin(&[self.networks.changes()]) {
            self.update_networks(now);
        }
        self.update_homes(now);
        self.update_selectors(now);
        self.update_fence();
        self.update_provisional_addresses(now);
        self.update_service_names();
        self.update_access(at);
        self.update_routed(at);
        self.update_gateways(now);
        self.update_quarantines(at);
        self.update_links_and_rules(at);
        self.confirm_reused_addresses(at);
        self.release_held_connections(has_new_held, at);

        let reports = self.kernel.reports(Part::FastDatapath);
        let inputs = [self.datapaths.admitted_changes(), reports, self.mesh.changes().pools, self.networks.changes()];
        if self.derived.steps.fast_datapath.begin(&inputs) {
            self.derive_fast_datapath(now);
        }
        self.update_dns_clients(at);
        let inputs = [self.objects.changes(), self.trust.changes(), self.upkeep.peer_changes, self.upkeep.maintenances];
        if self.derived.steps.fleet.begin(&inputs) {
            self.update_fleet(now);
        }
        self.discovery.update(self.upkeep.refreshes, self.derived.is_up_to_date(), &mut self.mesh, at);
        self.update_saved_state();
        self.update_journal(now);
        self.announce_changes();
    }

    /// Derives selectors, links, rules and the saved state again, ignoring the change counts, and returns the names of
    /// those that differ. None does, unless a step misses an input. The simulation calls this after
    /// [`Self::poll_effect`] has returned `None`.
    pub fn derive_in_full(&mut self, now: Now) -> Vec<String> {
        let desired = self.kernel.desired.clone();
        let selectors = self.derived.selectors.changes() + self.derived.all_gateways.changes();
        let state = self.outbox.disk.last_change();
        let hidden = self.containers.scoping.hidden.changes();

        self.containers.apply_scopes(&self.mesh, &self.config, now.instant);
        self.derive_selectors();
        self.derive_links(now.instant);
        self.derive_rules(now.instant);
        self.derive_fence();
        self.derive_state();

        let parts = Part::ALL.into_iter().filter(|part| desired.version(*part) != self.kernel.desired.version(*part));
        let mut differences: Vec<String> = parts.map(|part| format!("{part:?}")).collect();
        if selectors != self.derived.selectors.changes() + self.derived.all_gateways.changes() {
            differences.push("the selectors".to_owned());
        }
        if !self.containers.is_index_current() {
            differences.push("the index of containers".to_owned());
        }
        if hidden != self.containers.scoping.hidden.changes() {
            differences.push("the hidden names".to_owned());
        }
        if state != self.outbox.disk.last_change() {
            differences.push("the saved state".to_owned());
        }
        differences
    }

    /// Updates the trusted keys and hosts, and advances a conversion, a rotation, the roster or a rejoin.
    fn update_admission(&mut self, now: Now) {
        if self.derived.steps.trust.begin(&[self.objects.changes()]) {
            self.derive_trust(now);
        }
        let inputs = [
            self.objects.saved_changes(),
            self.mesh.changes().certificates,
            self.trust.changes(),
            self.passwords.saved_changes(),
            self.pairing.as_ref().map_or(0, Pairing::changes),
            self.passwords.rejoining.progress(),
            self.upkeep.maintenances,
            u64::from(self.outbox.disk.failure().is_some()),
        ];
        if self.derived.steps.admission.begin(&inputs) {
            let admission = self.admission();
            let is_node = self.cluster.is_node();
            let from = ConversionContext { pairing: self.pairing.as_ref(), passwords: &self.passwords, is_node };
            let can_save = self.outbox.disk.failure().is_none();
            self.trust.advance_conversion(from, can_save, &mut self.objects, &mut self.mesh, now);
            self.trust.reconcile_keys(can_save, &mut self.objects, &mut self.mesh, &self.config, now);
            if can_save {
                Registrar::reconcile(&self.trust, &mut self.objects, &self.mesh, &self.config, now);
            }
            if admission == Admission::Password
                && let Some(warning) = self.membership(now).finish_rejoining()
            {
                self.warnings.add(warning);
            }
        }
    }

    /// Passes the trusted keys and hosts to the router, gossip and the objects.
    pub(crate) fn derive_trust(&mut self, now: Now) {
        self.config.mesh.password |= self.objects.trust.is_some();
        self.trust.apply(&mut self.objects, &mut self.mesh, &self.config, now.instant);
        if self.trust.is_enforced() && self.pairing.take().is_some() {
            self.mesh.router.stop_pairing(now.instant);
        }
    }

    /// Registers interfaces under their networks' new numbers, and places the MACs that those numbers have.
    fn update_networks(&mut self, now: Now) {
        self.containers.endpoints.renumber(self.networks.numbers(), &mut self.mesh, now.instant);
        let numbers: BTreeMap<_, _> = self.networks.up().map(|(key, number, _)| (key.clone(), number)).collect();
        let before = std::mem::replace(&mut self.derived.numbers, numbers.clone());
        for (key, number) in numbers {
            if before.get(&key) == Some(&number) {
                continue;
            }
            if before.contains_key(&key) {
                info!(network = %key, %number, "the number of a network has changed, because of a collision with another one");
            }
            // Other peers may have published MACs under this number long ago.
            self.place_network(&key);
        }
    }

    /// Updates scopes, services and all objects that select containers, and publishes the labels that they select by.
    fn update_selectors(&mut self, now: Now) {
        let at = now.instant;
        let mut rebuilt = self.containers.rebuild();
        let mesh = self.mesh.changes();
        let containers = self.containers.changes();
        let is_alone = u64::from(self.mesh.links().info().is_empty());
        let inputs = [mesh.scopes, mesh.names, mesh.owners, containers.local, containers.remote_as_published, is_alone];
        if self.derived.steps.scopes.begin(&inputs) {
            self.containers.apply_scopes(&self.mesh, &self.config, at);
            rebuilt.append(&mut self.containers.rebuild());
        }

        let objects = self.objects.changes();
        if self.derived.steps.reservations.begin(&[objects]) {
            self.upkeep.reservations.set_object_addresses(self.objects.addresses().collect(), &mut self.mesh.ipam, at);
        }

        let inputs = [
            objects,
            self.containers.changes().local,
            self.containers.changes().remote,
            self.containers.changes().stopped,
            self.containers.declared.records.changes(),
            self.containers.declared.records.published.remote_changes(),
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
                checks_addresses: self.config.is_rule_enabled(Rule::ServiceAddresses),
                reservations: &mut self.upkeep.reservations,
                mesh: &mut self.mesh,
                outbox: &mut self.outbox,
                now,
            };
            self.services.reconcile(&self.objects, &mut self.containers, allocator);
        }

        let declared = self.containers.changes().declared;
        let inputs = [objects, declared, mesh.scopes, self.cluster.policy_changes(), self.services.changes()];
        if self.derived.steps.selectors.begin(&inputs) {
            self.derive_selectors();
        }

        let inputs = [self.derived.selectors.changes(), declared, self.containers.dry_run_labels.changes()];
        let republish_all = self.derived.steps.published_labels.begin(&inputs);
        self.containers.publish(rebuilt, &self.derived.selectors, republish_all, &mut self.mesh, at);
    }

    fn derive_selectors(&mut self) {
        let kubernetes_policies = self.cluster.policies().iter().map(|policy| policy.policy.clone());
        self.derived.selectors.update(Selectors {
            policies: self.objects.all().chain(kubernetes_policies).collect(),
            gateways: self.objects.all().collect(),
            services: services::all(&self.objects, &self.containers),
            has_scopes: self.mesh.scopes().are_in_use(),
        });
        self.derived.all_gateways.update(self.objects.all().chain(self.services.publishing_gateways()).collect());
    }

    /// Moves addresses to their objects' first containers, at most once in each refresh.
    fn update_provisional_addresses(&mut self, now: Now) {
        let containers = self.containers.changes();
        let inputs = [
            containers.local,
            containers.remote,
            self.objects.changes(),
            self.kernel.desired.ranges.version(),
            self.upkeep.reservations.answers(),
            self.upkeep.maintenances,
        ];
        let steps = &mut self.derived.steps;
        if steps.following_pace.begin(&[self.upkeep.refreshes]) && steps.following.begin(&inputs) {
            self.follow_containers(now);
        }
    }

    /// Updates the DNS names of services, and the containers that share them.
    fn update_service_names(&mut self) {
        let containers = self.containers.changes();
        let inputs = [
            self.objects.changes(),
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
            let names = service::names(
                &self.derived.selectors.services,
                &self.containers.declared.awaited,
                outside_name::names(&self.objects, &dns.domain),
                self.mesh.names(),
                &dns.domain,
                |service: &str, name: &Name| self.containers.namesakes(service, name, &self.mesh),
            );
            self.derived.service_names.update(Arc::new(names));
        }
    }

    /// Updates the host's access to the containers that other hosts have on Docker's bridges.
    fn update_access(&mut self, now: Instant) {
        let mesh = self.mesh.changes();
        let reservations = &mut self.upkeep.reservations;
        let inputs =
            [self.networks.changes(), mesh.owners, mesh.pools, reservations.answers(), self.upkeep.maintenances];
        if self.derived.steps.access.begin(&inputs) {
            self.access.reconcile(&self.networks, reservations, &mut self.mesh, &mut self.outbox, now);
        }
    }

    /// Joins the networks of the containers that this host's gateways and published ports serve.
    fn update_routed(&mut self, now: Instant) {
        let containers = self.containers.changes();
        let is_up_to_date = self.derived.is_up_to_date();
        let inputs = [
            containers.local,
            containers.remote,
            self.mesh.changes().owners,
            self.networks.changes(),
            self.services.changes(),
            self.derived.all_gateways.changes(),
            self.derived.roles.changes(),
            u64::from(is_up_to_date),
        ];
        if !self.derived.steps.routed.begin(&inputs) {
            return;
        }
        let served = self.sources().served_elsewhere();
        if is_up_to_date {
            self.networks.set_routed(&served.values().copied().collect(), &mut self.mesh, now);
        }
        let bridges: BTreeMap<Network, &str> = self.networks.up().map(|(_, number, bridge)| (number, bridge)).collect();
        let routed =
            served.into_iter().filter_map(|(addr, network)| Some((addr, (*bridges.get(&network)?).to_owned())));
        self.derived.routed.update(routed.collect());
    }

    /// Decides which gateways this host is active for.
    fn update_gateways(&mut self, now: Now) {
        let all = &self.derived.all_gateways;
        let inputs = [
            all.changes(),
            self.derived.routed.changes(),
            self.gateways.reports(),
            self.kernel.reports(Part::GatewayRules),
            self.upkeep.refreshes,
        ];
        if !self.derived.steps.gateways.begin(&inputs) {
            return;
        }
        self.gateways.reconcile(all, &self.kernel, self.config.is_rule_enabled(Rule::Ranks), &mut self.mesh, now);
        self.kernel.desired.gateways.set(self.gateways.instances(
            all,
            &self.derived.routed,
            || self.containers.all(),
            now.instant,
        ));
        self.derived.roles.update(self.gateways.roles(all));
    }

    /// Closes the containers that other hosts may take for the former holders of their addresses.
    fn update_quarantines(&mut self, now: Instant) {
        let turnover = std::mem::take(&mut self.containers.turnover);
        if self.config.is_rule_enabled(Rule::Reuse) {
            let policies = &self.derived.selectors.policies;
            self.derived.quarantines.update(turnover, policies, || self.containers.all(), &mut self.mesh, now);
        }
    }

    /// Tells other hosts that the rules here no longer have the former holders of their addresses.
    fn confirm_reused_addresses(&mut self, now: Instant) {
        let us = self.mesh.name();
        let containers = self.containers.local().map(|container| (us, container)).chain(self.containers.remote());
        self.derived.confirmations.send(containers, &self.kernel, &mut self.mesh, now);
    }

    /// Updates the links and rules that the kernel should have.
    fn update_links_and_rules(&mut self, now: Instant) {
        let containers = self.containers.changes();
        let host = self.networks.changes()
            + self.exposure.changes()
            + self.derived.roles.changes()
            + self.derived.routed.changes();
        let enforces_owners = u64::from(self.mesh.macs().owners().is_enforced());
        let inputs = [
            host,
            containers.local,
            self.mesh.changes().pools,
            u64::from(self.cluster.is_node()),
            enforces_owners,
            self.access.changes(),
            u64::from(self.derived.is_up_to_date()),
            self.derived.selectors.changes(),
        ];
        if self.derived.steps.links.begin(&inputs) {
            self.derive_links(now);
        }

        self.services.expire(now);
        let inputs = [
            host,
            if self.config.is_rule_enabled(Rule::Counts) { containers.local } else { 0 },
            if self.config.is_rule_enabled(Rule::RemoteLabels) { containers.remote } else { 0 },
            self.objects.changes(),
            self.cluster.policy_changes(),
            self.services.changes(),
            self.mesh.changes().scopes,
            self.derived.selectors.changes(),
            self.derived.host_addresses.changes() + self.derived.docker_subnets.changes(),
            self.derived.host_ports.changes(),
            self.containers.endpoints.path_changes + u64::from(self.kernel.has_applied(Part::Containers, 1)),
            self.derived.quarantines.ports.changes(),
            self.kernel.desired.ranges.version(),
            u64::from(self.derived.grace_until.is_none()),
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
        let enforces_owners = self.mesh.macs().owners().is_enforced();
        let ingress: Vec<IpAddr> = if enforces_owners { self.services.ingress().collect() } else { Vec::new() };
        self.exposure.register(self.gateways.is_candidate(), &ingress, &mut self.mesh, now);

        let ports = endpoints::host_ports(&self.containers.endpoints, &self.exposure.cidrs());
        if !ports.is_empty() || self.derived.host_ports.is_some() {
            self.derived.host_ports.update(Some(ports));
        }
        self.kernel.desired = self.sources().with_links();
    }

    fn derive_rules(&mut self, now: Instant) {
        self.derived.registered = self.mesh.macs().bindings().view();
        self.derived.reachable = self.mesh.router.routes().unicast.keys().copied().collect();
        let has_services = !self.derived.selectors.services.is_empty();
        let mut lost_hosts = BTreeSet::new();
        if has_services {
            lost_hosts.extend(self.containers.hosts().filter(|peer| !self.derived.reachable.contains(peer)));
        }
        self.services.set_lost(lost_hosts, &self.containers, &self.mesh, now);

        // A declared service leaves no tombstone, so the host and any container that is older than this run may have a
        // table.
        if has_services
            || self.objects.ever_had(Kind::Service)
            || self.derived.has_older_containers
            || self.exposure.is_exposed()
        {
            self.services.mark_tables_in_use();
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
            access: &self.access,
            gateways: &self.gateways,
            services: &self.services,
            cluster: &self.cluster,
            derived: &self.derived,
            kernel: &self.kernel,
        }
    }

    /// Opens the held connections whose policies and fence are in force, or have failed. If `start_waiting` is set, those that do
    /// not yet wait for a version of the policies wait for the current one.
    fn release_held_connections(&mut self, start_waiting: bool, now: Instant) {
        let current = self.kernel.desired.policies.version();
        let is_fenced = self.kernel.desired.fence.is_empty() || self.kernel.is_current(Part::Fence);
        self.derived.held.retain(|peer, version| {
            if start_waiting && version.is_none() {
                *version = Some(current);
            }
            let is_enforced =
                is_fenced && version.is_some_and(|version| self.kernel.has_applied(Part::Policies, version));
            if is_enforced {
                self.mesh.handle_enforced(*peer, now);
            }
            !is_enforced
        });
    }

    pub(crate) fn derive_fast_datapath(&mut self, now: Now) {
        let port = self.config.fast_datapath();
        let mut networks = BTreeMap::new();
        for (key, number, _) in self.networks.up().filter(|(key, ..)| **key != NetworkKey::Default) {
            if self.config.may_be_fast(key) {
                networks.insert(key.clone(), number);
            }
        }
        for changed in self.datapaths.networks.publish(networks.keys(), &mut self.mesh, now.instant) {
            self.place_network(&changed);
        }
        let desired = FastDatapath { is_enabled: port.is_ok(), admitted: self.datapaths.admitted(), networks };
        self.kernel.desired.fast_datapath.set(desired);

        let support = if !self.status().conflicts().is_empty() {
            // The kernel does not know which addresses a container must not send from.
            Err("a container was cut off, see `weft network ranges` there")
        } else if let Some(why) = self.kernel.error(Part::FastDatapath, &Subject::Host) {
            port.and(Err(why))
        } else {
            port
        };
        self.mesh.router.set_fast_datapath(support.map_err(str::to_owned), now.instant);
    }

    /// Updates the resolver's list of the containers that are in a Compose project, or cut off from the outside.
    fn update_dns_clients(&mut self, now: Instant) {
        let Some(dns) = &self.config.dns else {
            return;
        };
        let refreshes = if self.containers.has_client_timers() { self.upkeep.refreshes } else { 0 };
        let selectors = &self.derived.selectors;
        let inputs = [self.containers.changes().local, self.mesh.changes().names, selectors.changes(), refreshes];
        if !self.derived.steps.clients.begin(&inputs) {
            return;
        }
        let clients = self.containers.clients(&selectors.gateways, &self.config, &self.mesh, &dns.domain, now);
        if clients != self.derived.clients {
            self.derived.clients = clients.clone();
            self.effects.push_back(Effect::Clients(clients));
        }
    }

    /// Records the changes of objects, hosts and gateways as events.
    fn update_journal(&mut self, now: Now) {
        let steps = &mut self.derived.steps;
        if steps.journal_objects.begin(&[self.objects.changes()]) {
            self.journal.observe_objects(&self.objects, &self.trust, &self.mesh, now);
        }
        if steps.journal_hosts.begin(&[self.upkeep.peer_changes, self.upkeep.maintenances]) {
            self.journal.observe_hosts(&self.mesh, now);
        }
        if steps.journal_gateways.begin(&[self.upkeep.refreshes]) {
            let Selectors { gateways, services, .. } = &*self.derived.selectors;
            let floating = services.iter().filter_map(|service| floating(service)).map(Arc::new);
            let active = gateways.iter().cloned().chain(floating).filter_map(|gateway| {
                Some((gateway.spec().name.replace(':', " "), self.gateways.active_host(&gateway, &self.mesh)?.nickname))
            });
            self.journal.observe_gateways(active.collect(), now);
        }
    }

    /// Updates the state that is to be written to the disk.
    fn update_saved_state(&mut self) {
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
            self.pairing.as_ref().map_or(u64::MAX, Pairing::changes),
            self.containers.changes().saved,
            self.homes.changes(),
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
        sections.pairing = self.pairing.as_ref().map(|pairing| pairing.saved(&self.mesh));
        self.passwords.save(&mut sections, &mut history);
        self.containers.save(&mut sections, &self.derived.selectors);
        history.homes = self.homes.saved();
        self.networks.save(&mut sections);
        self.exposure.save(&mut sections);
        self.cluster.save(self.mesh.name(), &mut sections);
        if !self.config.is_rule_enabled(Rule::Tombstones) {
            for kind in Kind::ALL {
                sections.objects_mut(kind).retain(|_, saved| saved.manifest.is_some());
            }
        }
        self.outbox.disk.set(sections, history);
    }

    /// Notifies the host of changes to forwarding, names and the desired state.
    fn announce_changes(&mut self) {
        let mesh = self.mesh.changes();
        if self.derived.steps.forwarding.begin(&[
            mesh.forwarding,
            self.networks.changes(),
            self.networks.member_changes,
        ]) {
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
