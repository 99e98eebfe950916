//! Brings all that follows from a peer's parts up to date, once at the end of each round.
//!
//! ```text
//!   objects, Kubernetes ──▶ selectors ──▶ published containers ──┐
//!   networks, exposure, gateways ──▶ links and the host's filter ├──▶ Desired
//!   containers, routes, registered addresses ──▶ rules ──────────┘
//!   all parts ──▶ the saved state ──▶ the outbox releases what waited
//! ```
//!
//! Events only mark what is [`Stale`]. Marking too much costs time and nothing else, since a value that comes out the same
//! makes no new version and no write.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::info;
use weft_desired::gateway::Gateway;
use weft_desired::policy::{Host, Interface};
use weft_desired::{
    ContainerPort, Containers, Exposed, FastDatapath, GatewayInstance, GatewayRules, HostFilter, HostFlows, HostPort,
    Links, Part, PolicyRules, ServiceRules, Subject,
};
use weft_dns::{Client, FixedNames};
use weft_gossip::Kind;
use weft_router::frames::macs::bindings::BindingView;
use weft_wire::{Network, NetworkKey, PeerName};

use crate::containers::Selectors;
use crate::exposure::Exposure;
use crate::kernel::Kernel;
use crate::mesh::Key;
use crate::objects::service;
use crate::state::Sections;
use crate::{Config, Effect, Now, Peer, Rule, convert, gateways, services};

/// How long a new run waits for its peers and the API server to bring it up to date. The tables of the last run stay until then.
const STARTUP_GRACE: Duration = Duration::from_secs(3);

/// What has been derived, and from what.
#[derive(Debug)]
pub(crate) struct Derived {
    pub(crate) stale: Stale,
    pub(crate) selectors: Selectors,
    /// The gateways, and the halves of gateways by which this host publishes services.
    pub(crate) carried: Vec<Arc<Gateway>>,
    /// Whether containers were attached before this run.
    pub(crate) has_older_containers: bool,
    pub(crate) service_names: Arc<FixedNames>,
    /// The host's addresses on all its links.
    pub(crate) host_addresses: BTreeSet<IpAddr>,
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
    host_ports: Option<Vec<HostPort>>,
    /// Whether a predecessor has passed on all that other peers publish.
    is_inherited: bool,
    /// The neighbours whose connections wait for the policies, each with the version that it waits for once that is known.
    held: BTreeMap<PeerName, Option<u64>>,
}

/// What has to be derived again.
#[derive(Debug, Default)]
pub(crate) struct Stale {
    pub(crate) selectors: bool,
    pub(crate) conversion: bool,
    pub(crate) services: bool,
    pub(crate) gateways: bool,
    pub(crate) links: bool,
    pub(crate) rules: bool,
    pub(crate) fast_datapath: bool,
    pub(crate) forwarding: bool,
    pub(crate) clients: bool,
    pub(crate) own_names: bool,
    pub(crate) state: bool,
}

impl Derived {
    pub(crate) fn new(has_older_containers: bool, now: Instant) -> Self {
        Self {
            carried: Vec::new(),
            has_older_containers,
            stale: Stale { fast_datapath: true, ..Stale::default() },
            selectors: Selectors::default(),
            service_names: Arc::default(),
            host_addresses: BTreeSet::new(),
            registered: BindingView::default(),
            reached: BTreeSet::new(),
            numbers: BTreeMap::new(),
            clients: BTreeMap::new(),
            grace: Some(now + STARTUP_GRACE),
            has_caught_up: false,
            host_ports: None,
            is_inherited: false,
            held: BTreeMap::new(),
        }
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
        let mut addresses = self.host_addresses.clone();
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
}

impl Peer {
    pub(crate) fn derive(&mut self, now: Now) {
        let at = now.instant;
        let mut stale = std::mem::take(&mut self.derived.stale);
        let mut have_names_changed = self.mesh.take_name_change();

        stale.selectors |= self.objects.take_change();
        if stale.selectors {
            self.derive_trust(now);
        }
        if stale.conversion || stale.selectors || stale.state {
            stale.state |= self.advance_conversion(now);
        }
        if (stale.selectors || stale.state) && self.objects.trust.is_none() {
            if let Some(warning) = self.membership(now).finish_rejoining() {
                self.warnings.add(warning);
            }
            stale.selectors |= self.objects.take_change();
        }
        self.objects.publish(&mut self.mesh, at);
        if self.networks.take_change() {
            self.follow_networks(now);
            (stale.links, stale.forwarding, stale.state) = (true, true, true);
        }
        let rebuilt = self.containers.rebuild();
        if !rebuilt.is_empty() {
            (stale.services, stale.links, stale.clients, stale.state) = (true, true, true, true);
        }
        let awaited_names = self.derived.awaits_names();
        if self.derived.grace.take_if(|until| *until <= at).is_some() {
            (stale.services, stale.rules) = (true, true);
        }
        if stale.selectors {
            self.upkeep.reservations.follow(self.objects.addresses().collect(), &mut self.mesh.ipam, at);
        }
        if stale.selectors || stale.services {
            stale.selectors |= self.review_services(at);
        }
        if stale.selectors {
            have_names_changed |= self.derive_selectors();
        }
        self.containers.publish(rebuilt, &self.derived.selectors, stale.selectors, &mut self.mesh, at);
        if stale.selectors || stale.gateways {
            stale.links |= self.review_gateways(now);
        }
        stale.links |= stale.selectors;
        if stale.links {
            self.derive_links(now);
        }
        if self.mesh.take_forwarding_change() {
            stale.forwarding = true;
            stale.rules |= self.have_routes_or_addresses_changed();
        }
        stale.rules |= self.services.expire(at);
        let are_held = self.derived.held.values().any(Option::is_none)
            && (self.derived.grace.is_none() || !self.cluster.is_behind());
        stale.rules |= are_held && !std::mem::replace(&mut self.derived.has_caught_up, true);
        have_names_changed |= awaited_names != self.derived.awaits_names();
        if stale.rules || stale.links {
            self.derive_rules(at);
        }
        self.release_held(are_held, at);
        if stale.fast_datapath {
            self.derive_fast_datapath(now);
        }
        if stale.clients || have_names_changed {
            self.derive_clients(at);
        }
        if self.upkeep.neighbours.is_empty() {
            // The first is remembered at once: it tells the next run that it is not alone.
            self.review_neighbours(at);
        }
        if stale.own_names {
            self.outbox.disk.set_names(self.mesh.names().clone());
        }
        if stale.state || stale.selectors {
            self.derive_state();
        }
        self.effects.extend(stale.forwarding.then_some(Effect::Forwarding));
        self.effects.extend(have_names_changed.then_some(Effect::Names));
        self.effects.extend(self.kernel.take_change().then_some(Effect::Reconcile));
    }

    /// Returns whether the names of services have changed.
    fn derive_selectors(&mut self) -> bool {
        let of_cluster = self.cluster.policies().iter().map(|one| one.policy.clone());
        self.derived.selectors = Selectors {
            policies: self.objects.all().chain(of_cluster).collect(),
            gateways: self.objects.all().collect(),
            services: services::all(&self.objects, &self.containers),
        };
        self.derived.carried = self.objects.all().chain(self.ways_in()).collect();
        let names = self
            .config
            .dns
            .as_ref()
            .map(|dns| service::names(&self.derived.selectors.services, &dns.domain))
            .unwrap_or_default();
        let before = std::mem::replace(&mut self.derived.service_names, Arc::new(names));
        before != self.derived.service_names
    }

    /// Registers interfaces under their networks' new numbers, and places the MACs that those numbers have.
    fn follow_networks(&mut self, now: Now) {
        self.containers.interfaces.renumber(self.networks.numbers(), &mut self.mesh, now.instant);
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

    /// Returns whether other gateways need rules here than before, or are active.
    fn review_gateways(&mut self, now: Now) -> bool {
        let (all, was_candidate) = (&self.derived.carried, self.gateways.is_candidate());
        self.gateways.review(all, &self.kernel, self.config.keeps(Rule::Ranks), &mut self.mesh, now);
        let instances = self.gateways.instances(all, || self.containers.all(), now.instant);
        let desired = &mut self.kernel.desired;
        let active = |all: &[GatewayInstance]| all.iter().map(|one| one.is_active).collect::<Vec<_>>();
        let has_moved = active(&instances) != active(&desired.gateways);
        desired.gateways.set(instances);
        has_moved
            || was_candidate != self.gateways.is_candidate()
            || desired.gateway_rules.gateways != self.gateways.with_uplink(all)
    }

    fn derive_links(&mut self, now: Now) {
        let is_gateway = self.gateways.is_candidate();
        self.exposure.register(is_gateway, &mut self.mesh, now.instant);
        let ranges: Vec<_> = self.mesh.ipam.iter().map(|pool| convert::api_cidr(&pool.pool())).collect();
        let ports = self.containers.host_ports(&self.exposure.cidrs());
        if !ports.is_empty() || self.derived.host_ports.is_some() {
            self.derived.host_ports = Some(ports.clone());
        }
        let desired = &mut self.kernel.desired;
        desired.links.set(Links { exposed: self.exposure.cidrs(), networks: self.networks.desired() });
        desired.filter.set(HostFilter {
            bridges: self.networks.up().map(|(.., bridge)| bridge.to_owned()).collect(),
            has_ipv6: ranges.iter().any(|range| range.addr().is_ipv6()),
            needs_bridge_netfilter: self.cluster.is_node() && self.containers.local().next().is_some(),
            exposed: (is_gateway || self.exposure.is_exposed()).then(|| Exposed {
                bridge: self.config.bridge.clone(),
                control_port: self.config.mesh.port,
                addresses: self.exposure.cidrs(),
                masqueraded: self.exposure.masqueraded(),
                ports,
            }),
        });
        desired.ranges.set(ranges);
    }

    /// Whether something that the rules rest on has changed with the forwarding state.
    fn have_routes_or_addresses_changed(&self) -> bool {
        let Derived { selectors, registered, reached, .. } = &self.derived;
        let has_services = !selectors.services.is_empty();
        (has_services || !selectors.policies.is_empty()) && !registered.is_same(&self.mesh.macs().bindings().view())
            || has_services && !self.mesh.router.routes().unicast.keys().eq(reached)
    }

    fn derive_rules(&mut self, now: Instant) {
        self.derived.registered = self.mesh.macs().bindings().view();
        self.derived.reached = self.mesh.router.routes().unicast.keys().copied().collect();
        let (policies, gateway_rules) = (self.policy_rules(), self.gateway_rules());
        let (had_services, had_gateways) = (self.note_lost_hosts(now), self.objects.ever_had(Kind::Gateway));
        let services = self.services.rules(
            &self.derived.selectors.services,
            self.derived.is_up_to_date(),
            &self.kernel,
            &self.containers,
            &self.mesh,
        );
        let (of_host, ports) = (self.host_service_rules(&services), self.container_ports());
        if had_gateways || self.objects.ever_had(Kind::Service) || self.exposure.is_exposed() {
            let flows = self.host_flows(of_host.clone());
            self.kernel.desired.flows.set(flows);
        }
        let desired = &mut self.kernel.desired;
        desired.policies.set(policies);
        desired.containers.set(Containers { ports, services: had_services.then_some(services) });
        if had_services {
            desired.services.set(of_host);
            desired.listeners.set(self.services.published_at_own_addresses());
        }
        if had_gateways || self.objects.ever_had(Kind::Service) {
            desired.gateway_rules.set(gateway_rules);
        }
    }

    fn host_flows(&self, services: ServiceRules) -> HostFlows {
        let gateways = &self.derived.selectors.gateways;
        let masqueraded = self.exposure.masqueraded();
        let exposed = self.exposure.cidrs().into_iter();
        HostFlows {
            services,
            ports: self.derived.host_ports.clone(),
            gateways: gateways.iter().map(|one| (one.clone(), self.gateways.is_active(one))).collect(),
            containers: if gateways.is_empty() { Vec::new() } else { self.containers.all() },
            exposed: exposed.map(|cidr| (cidr, masqueraded.iter().any(|it| it.cidr == cidr))).collect(),
        }
    }

    fn policy_rules(&self) -> PolicyRules {
        let is_complete = self.derived.has_caught_up || self.derived.grace.is_none();
        let policies = self.derived.selectors.policies.clone();
        if policies.is_empty() {
            return PolicyRules { is_complete, ..PolicyRules::default() };
        }
        let interfaces = self.containers.interfaces.iter().map(|interface| Interface {
            container: interface.container.clone(),
            port: interface.port.clone(),
            mac: interface.mac,
            addresses: interface.addresses.clone(),
            is_up: interface.is_up(),
        });
        let (known_addresses, known_macs) = self.derived.registered.iter().unzip();
        PolicyRules {
            policies,
            namespaces: self.cluster.namespaces(),
            containers: self.containers.all(),
            host: Host {
                addresses: self.derived.own_addresses(&self.config, &self.exposure, &self.kernel),
                interfaces: interfaces.collect(),
                known_addresses,
                known_macs,
            },
            is_complete,
        }
    }

    fn gateway_rules(&self) -> GatewayRules {
        let gateways = self.gateways.with_uplink(&self.derived.carried);
        GatewayRules {
            bridge: self.config.bridge.clone(),
            containers: if gateways.iter().all(|one| one.spec().to.is_empty()) {
                Vec::new()
            } else {
                self.containers.all()
            },
            gateways,
            is_candidate: self.gateways.is_candidate(),
            is_exposed: self.exposure.is_exposed(),
            is_complete: self.derived.is_up_to_date(),
        }
    }

    fn container_ports(&self) -> BTreeMap<String, ContainerPort> {
        let (all, has_routes) = (&self.derived.selectors.gateways, self.objects.ever_had(Kind::Gateway));
        let ports = self.containers.interfaces.iter().map(|interface| {
            let routes = (has_routes && interface.is_on_default_network()).then(|| {
                gateways::routes(all, self.containers.labels(&interface.container).as_ref(), &interface.addresses)
            });
            (
                interface.port.clone(),
                ContainerPort { network: interface.key.map(|(network, _)| network), mac: interface.mac, routes },
            )
        });
        ports.collect()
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

    fn derive_clients(&mut self, now: Instant) {
        let Some(dns) = &self.config.dns else {
            return;
        };
        let clients = self.containers.clients(&self.mesh, &dns.domain, now);
        if clients != self.derived.clients {
            self.derived.clients = clients.clone();
            self.effects.push_back(Effect::Clients(clients));
        }
    }

    fn derive_state(&mut self) {
        let mut sections = Sections {
            generation: self.mesh.generation(),
            stopped_cleanly: self.upkeep.is_stopping,
            targets: self.mesh.router.targets().iter().map(|status| status.target.to_string()).collect(),
            ..Sections::default()
        };
        let history = self.objects.save(&mut sections);
        self.containers.save(&mut sections, &self.derived.selectors);
        self.networks.save(&mut sections);
        self.exposure.save(&mut sections);
        self.cluster.save(&mut sections);
        if !self.config.keeps(Rule::Tombstones) {
            sections.objects.values_mut().for_each(|all| all.retain(|_, saved| saved.manifest.is_some()));
        }
        self.outbox.disk.set(sections, history);
    }

    /// Starts a write if one is due, and releases the messages and replies that waited for earlier ones.
    pub(crate) fn flush_outbox(&mut self, now: Now) {
        if let Some(changes) = self.outbox.disk.poll_write(now) {
            self.objects.handle_submitted();
            self.effects.push_back(Effect::Save(Box::new(changes)));
        }
        self.effects.extend(std::iter::from_fn(|| self.outbox.poll_message()).map(Effect::Release));
        self.effects.extend(std::iter::from_fn(|| self.surveys.poll_reply(now)));
        for (ticket, result) in self.outbox.poll_replies(&self.kernel, now) {
            if self.exposure.finish(ticket, result.is_err()) {
                (self.derived.stale.links, self.derived.stale.state) = (true, true);
            }
            self.effects.push_back(Effect::Reply(ticket, result));
        }
    }
}
