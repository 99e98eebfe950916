//! This host's containers: which of their ports exist, and what is inside their network namespaces.
//!
//! The kernel does not report changes inside those namespaces. Only the host's end shows when the other end went down
//! or was deleted. Such a container is checked at once, all others in turn, a few each second.
//!
//! ```text
//!   the host's ends ──▶ what is due ──▶ one thread visits those namespaces: interface, other links, routes, services
//!          └─ missing, though the peer lists it ──▶ attach again as before
//! ```

mod closed_ports;
mod container;
mod multicast;
mod other_links;
mod services;
mod setting;
mod startups;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tracing::debug;
use weft_rules::service::ReturnRoute;
use weft_rules::tables::docker_bridges::DOCKER_PORT_PREFIX;
use weft_rules::{self as desired, OtherLink, Ports, ReconcileFault, Report, Subject, Tracker, Versioned};
use weft_wire::{MacAddr, Network};

use super::links::Switches;
use super::reconciler::{Outcome, Pace, Reconcile, Reports, error_for};
use super::{Context, KernelConfig};
use crate::Netlink;
use crate::container::gateway_routes::Routes;
use crate::container::netns_lookup::{Location, locate};
use crate::container::sandboxes::is_claimed;
use crate::firewall::nftables::Batches;
use crate::net::link_cache::LinkCache;
use crate::net::links::name_of;
use crate::net::netns::NamespaceVisitor;
use crate::switch::fdb::{self, EntryKind};
use closed_ports::ClosedPorts;
use container::{NAMESPACE_NOT_FOUND, Port, ReconciledContainer, Visit};
pub(super) use multicast::Notice;
use multicast::{Membership, Multicast};
use services::{ServiceTable, ServiceTables};
use startups::Startups;

/// The part of the reconciler that maintains containers' interfaces, routes and tables of services.
pub(super) struct Containers {
    config: Arc<KernelConfig>,
    netlink: Netlink,
    reports: Reports,
    switches: watch::Receiver<Versioned<Switches>>,
    cache: LinkCache,
    /// The tracked container interfaces, by the names of their ports.
    containers: BTreeMap<String, ReconciledContainer>,
    closed_ports: ClosedPorts,
    startups: Startups,
    tables: ServiceTables,
    multicast: Multicast,
    notices: mpsc::Receiver<Notice>,
    /// The MACs that have announced a change of their multicast groups since the last run.
    announcers: BTreeSet<MacAddr>,
    last_round: Instant,
    reported_ports: Ports,
    reported_links: BTreeMap<String, Vec<OtherLink>>,
    /// The usage of the fullest container's connection tracking table that was reported last, in percent.
    reported_tracking: u8,
}

/// The desired state of one container namespace. If it has several ports, the first stands for all.
#[derive(Default)]
struct Namespace<'a> {
    ports: Vec<&'a str>,
    routes: Option<Routes>,
    return_routes: Option<BTreeSet<ReturnRoute>>,
    networks: BTreeSet<Network>,
    services: Option<Arc<ServiceTable>>,
}

impl Reconcile for Containers {
    type Spec = desired::Containers;
    const PACE: Pace = Pace { settle: Duration::from_millis(20), ..Pace::every(PORT_LIST_INTERVAL) };

    async fn reconcile(&mut self, spec: &Versioned<Self::Spec>) -> Outcome {
        let has_listed_all = match self.cache.refresh(&self.netlink).await {
            Ok(has_listed_all) => has_listed_all,
            // Defer the version: a waiting attach must not conclude that its container is ready.
            Err(error) => {
                debug!(%error, "cannot list the containers' veth interfaces");
                return Outcome {
                    next: Some(Instant::now() + CHECK_ROUND_INTERVAL),
                    is_deferred: true,
                    ..Outcome::default()
                };
            }
        };

        self.update_ports(spec).await;
        self.update_other_links(spec);
        let namespaces = self.namespaces(spec);
        let mut visits = self.plan(&namespaces);
        self.plan_announcers(spec, &mut visits);
        self.locate(&visits).await;
        let mut is_unfinished = self.visit(&visits);
        if let Some(rules) = &spec.services
            && self.containers.values().any(|container| container.is_table_refused)
        {
            is_unfinished |= self.tables.close_refused(rules);
        }

        for (name, _) in visits.iter().filter(|(_, visit)| visit.interface) {
            self.ensure_fdb_entry(name, spec).await;
        }
        for (name, mut container) in std::mem::take(&mut self.containers) {
            let is_desired = spec.ports.contains_key(&name);
            if container.restore_link(&name, is_desired, self.config.mtu).await {
                self.containers.insert(name, container);
            }
        }

        self.apply_groups().await;
        self.update_startups(spec);
        self.report(spec.version(), has_listed_all).await;

        let mut deadlines: Vec<Instant> =
            self.containers.values().filter_map(ReconciledContainer::next_attempt).collect();
        if !self.containers.is_empty() {
            deadlines.push(self.next_round());
        }
        deadlines.extend(self.startups.next_deadline());
        if is_unfinished {
            deadlines.push(Instant::now());
        }
        Outcome { errors: self.errors(&namespaces), next: deadlines.into_iter().min(), is_deferred: false }
    }

    async fn disturbed(&mut self) {
        tokio::select! {
            () = self.cache.link_changed() => {}
            Some(notice) = self.notices.recv() => self.handle_notice(notice),
        }
    }
}

impl Containers {
    pub(super) fn new(
        Context { config, netlink, reports }: Context,
        switches: watch::Receiver<Versioned<Switches>>,
        notices: mpsc::Receiver<Notice>,
    ) -> Self {
        Self {
            config,
            netlink,
            reports,
            switches,
            cache: LinkCache::new(0, PORT_LIST_INTERVAL),
            containers: BTreeMap::new(),
            closed_ports: ClosedPorts::default(),
            startups: Startups::default(),
            tables: ServiceTables::default(),
            multicast: Multicast::new(),
            notices,
            announcers: BTreeSet::new(),
            last_round: Instant::now(),
            reported_ports: Ports::default(),
            reported_links: BTreeMap::new(),
            reported_tracking: 0,
        }
    }

    /// Updates the tracked containers with the ports that appeared, changed or vanished.
    async fn update_ports(&mut self, spec: &desired::Containers) {
        let switches = self.switches.borrow().clone();
        let links = self.cache.links().filter(|link| self.config.is_port(link) || is_claimed(link));
        let mut ports: BTreeMap<&str, Port> = links.map(|link| (name_of(link), Port::of(link, &switches))).collect();

        self.closed_ports.update(self.cache.links(), &switches);
        let mut replugged = Vec::new();
        for (name, container) in &mut self.containers {
            let port = ports.remove(name.as_str());
            if port.as_ref().is_some_and(|port| port.master != container.port.master) {
                replugged.push(name.clone());
            }
            container.update_port(port);
        }
        for (name, port) in ports {
            let mut container = ReconciledContainer::new(port);
            // No attach is waiting for a container of an earlier run, so it is not visited first.
            if self.reported_ports.version == 0 {
                container.entered_at = Some(Instant::now());
                container.membership = Membership::All;
            }
            self.containers.insert(name.to_owned(), container);
        }
        for name in replugged {
            self.ensure_fdb_entry(&name, spec).await;
        }
    }

    /// Tells each container which ports of other bridges lead into it, and which of its interfaces are to be closed.
    fn update_other_links(&mut self, spec: &desired::Containers) {
        let ports = other_links::bridge_ports(&Vec::from_iter(self.cache.links()));
        for (name, container) in &mut self.containers {
            let own = container.namespace_id().and_then(|id| ports.get(&id)).cloned().unwrap_or_default();
            let closed = spec.ports.get(name).and_then(|port| port.closed_links.as_ref());
            container.other_links.update(own, closed);
            // Routing rules name the addresses of these interfaces.
            if container.other_links.is_outdated {
                container.routes.make_due();
            }
        }
    }

    /// Advances the ports that are starting. That of a container is ready once its engine has described it, and it has its
    /// routes.
    fn update_startups(&mut self, spec: &desired::Containers) {
        let ports = self.cache.links().filter(|link| {
            self.containers.contains_key(name_of(link)) || name_of(link).starts_with(DOCKER_PORT_PREFIX)
        });
        self.startups.update(ports, |name| {
            let Some((port, container)) = spec.ports.get(name).zip(self.containers.get(name)) else {
                return true;
            };
            let needs_routes = port.routes.as_ref().is_some_and(|routes| !routes.is_empty());
            !(port.awaits_engine || needs_routes && container.routes.error().is_some())
        });
    }

    /// Pins the bridge's entry for a container's MAC, as attaching does. A replugged port lacks one.
    async fn ensure_fdb_entry(&self, name: &str, spec: &desired::Containers) {
        let bridge = self.containers.get(name).and_then(|container| container.port.bridge.as_ref());
        let (Some(bridge), Some(port)) = (bridge, spec.ports.get(name)) else {
            return;
        };
        if let Ok(None | Some(EntryKind::Learned(_))) = fdb::fdb_find(&self.netlink, bridge, port.mac).await
            && let Err(error) = fdb::fdb_pin(&self.netlink, port.mac, name).await
        {
            debug!(mac = %port.mac, %error, "frames for a silent container are flooded");
        }
    }

    /// Returns the desired state of each container namespace, by the name of its first port.
    fn namespaces<'a>(&mut self, spec: &'a desired::Containers) -> BTreeMap<&'a str, Namespace<'a>> {
        let mut first_ports = BTreeMap::new();
        let mut all = BTreeMap::<_, Namespace>::new();
        for (name, port) in &spec.ports {
            let id = self.containers.get(name).and_then(ReconciledContainer::namespace_id);
            let first = id.map_or(name, |id| *first_ports.entry(id).or_insert(name));
            let namespace = all.entry(first.as_str()).or_default();
            namespace.ports.push(name);
            if let Some(routes) = &port.routes {
                namespace.routes.get_or_insert_default().extend(routes);
            }
            if let Some(routes) = &port.return_routes {
                namespace.return_routes.get_or_insert_default().extend(routes);
            }
            namespace.networks.extend(port.network);
        }
        if let Some(rules) = &spec.services {
            self.tables.build(rules, all.values().map(|namespace| &namespace.networks).collect());
            for namespace in all.values_mut() {
                namespace.services = self.tables.get(&namespace.networks);
            }
        }
        all
    }

    /// Returns the time of the next round of routine checks.
    fn next_round(&self) -> Instant {
        let is_in_flux = self.containers.values().any(ReconciledContainer::is_in_flux);
        self.last_round + CHECK_ROUND_INTERVAL * if is_in_flux { 1 } else { self.cache.slowdown() }
    }

    /// Passes the desired settings to the containers, and returns the visits that are due, by port name.
    fn plan(&mut self, namespaces: &BTreeMap<&str, Namespace>) -> BTreeMap<String, Visit> {
        let is_round = self.next_round() <= Instant::now();
        if is_round {
            self.last_round = Instant::now();
        }

        let mut checks: Vec<_> = self
            .containers
            .iter()
            .filter_map(|(name, container)| Some((container.check_order(is_round)?, name.clone())))
            .collect();
        checks.sort_unstable();
        checks.truncate(MAX_CHECKS_PER_RUN);

        let mut starting = 0;
        let mut visits = BTreeMap::new();
        for (name, container) in &mut self.containers {
            let namespace = namespaces.get(name.as_str());
            container.routes.set(namespace.and_then(|ns| ns.routes.as_ref()));
            container.return_routes.set(namespace.and_then(|ns| ns.return_routes.as_ref()));
            container.services.set(namespace.and_then(|ns| ns.services.as_ref()));
            let is_starting = is_round && starting < MAX_CHECKS_PER_RUN && container.is_starting();
            starting += usize::from(is_starting);
            let interface = checks.iter().any(|(_, due)| due == name);
            let visit = Visit { interface, other_links: interface || is_starting || container.other_links.is_outdated };
            if container.is_present() && (visit.other_links || container.has_due_settings()) {
                visits.insert(name.clone(), visit);
            }
        }
        visits
    }

    /// Adds visits to the containers that have announced a change of their multicast groups.
    fn plan_announcers(&mut self, spec: &desired::Containers, visits: &mut BTreeMap<String, Visit>) {
        for _ in 0..self.notices.len() {
            if let Ok(notice) = self.notices.try_recv() {
                self.handle_notice(notice);
            }
        }
        let announcers = std::mem::take(&mut self.announcers);
        for (name, _) in spec.ports.iter().filter(|(_, port)| announcers.contains(&port.mac)) {
            visits.entry(name.clone()).or_default().other_links = true;
        }
    }

    /// Finds the namespaces of the containers to visit whose location is unknown or out of date.
    async fn locate(&mut self, visits: &BTreeMap<String, Visit>) {
        let mut is_needed = false;
        for (name, container) in &mut self.containers {
            if visits.contains_key(name) && container.location.as_ref().and_then(Location::open).is_none() {
                container.location = None;
                is_needed = true;
                // The kernel does not announce that the other end has moved.
                self.cache.invalidate(container.port.index);
            }
        }
        if !is_needed {
            return;
        }

        // One search finds all containers without a location.
        let unknown = self.containers.values().filter(|container| container.location.is_none());
        let ids: BTreeSet<i32> = unknown.filter_map(ReconciledContainer::namespace_id).collect();
        if ids.is_empty() {
            return;
        }
        let taken = self.containers.values().filter_map(|container| Some(container.location.as_ref()?.path.as_path()));
        let found = locate(&self.netlink, ids, &taken.collect())
            .await
            .inspect_err(|error| debug!(%error, "cannot find this host's containers"))
            .unwrap_or_default();
        for container in self.containers.values_mut() {
            if let Some(location) = container.namespace_id().and_then(|id| found.get(&id)) {
                container.location = Some(location.clone());
            }
        }
    }

    /// Visits new containers, then the others in turn until the time slice ends; returns whether any have to wait.
    fn visit(&mut self, visits: &BTreeMap<String, Visit>) -> bool {
        let mut due: Vec<_> = self
            .containers
            .iter_mut()
            .filter_map(|(name, container)| Some((name, container, *visits.get(name)?)))
            .collect();
        if due.is_empty() {
            return false;
        }
        due.sort_by_key(|(_, container, _)| container.entered_at);

        let config = &self.config;
        let deadline = Instant::now() + VISIT_TIME_SLICE;
        let toured = NamespaceVisitor::run(async |tour| {
            let batches = Batches::default();
            let mut is_cut_short = false;
            for (name, container, visit) in &mut due {
                is_cut_short = container.entered_at.is_some() && deadline <= Instant::now();
                if is_cut_short {
                    break;
                }
                container.visit(tour, name, *visit, config, &batches).await;
            }
            // Close the sockets only now, because closing one right after a transaction takes milliseconds.
            drop(batches);
            let deadline = Instant::now() + SWEEP_TIME_SLICE;
            for (_, container, _) in &mut due {
                if deadline <= Instant::now() {
                    return true;
                }
                container.sweep_flows(tour);
            }
            is_cut_short
        });
        toured.unwrap_or_else(|error| {
            for (_, container, _) in due {
                container.fail_settings(&error.to_string());
            }
            false
        })
    }

    /// Reports the ports, other links and tracking usage if they changed. Ports are also reported after each full
    /// listing of links, by which the peer expires attaches that never created a port.
    async fn report(&mut self, version: u64, has_listed_all: bool) {
        let attached = self.containers.values().filter(|container| container.is_present() || container.may_return());
        let settled = self.startups.settled();
        let mut starting = self.port_names(ReconciledContainer::is_present);
        starting.retain(|name| !settled.contains(name.as_str()));
        let ports = Ports {
            starting,
            awaits_adoption: !self.closed_ports.is_empty(),
            settled: settled
                .into_iter()
                .filter(|name| name.starts_with(DOCKER_PORT_PREFIX))
                .map(str::to_owned)
                .collect(),
            version,
            containers: attached.map(|container| container.port.alias.clone()).collect(),
            present: self.port_names(ReconciledContainer::is_present),
            in_containers: self.port_names(|container| container.namespace_id().is_some()),
            restorable: self.port_names(ReconciledContainer::may_return),
            big_tcp: self.port_names(|container| container.is_present() && container.port.allows_big_tcp),
        };
        if has_listed_all || ports != self.reported_ports {
            self.reported_ports = ports.clone();
            self.reports.send(Report::Ports(ports)).await;
        }

        let links: BTreeMap<_, _> = self
            .containers
            .iter()
            .map(|(name, container)| (name.clone(), container.other_links.list()))
            .filter(|(_, links)| !links.is_empty())
            .collect();
        if links != self.reported_links {
            self.reported_links = links.clone();
            self.reports.send(Report::OtherLinks(links)).await;
        }

        let fullest = self.containers.values().map(|container| container.tracking.percent).max().unwrap_or(0);
        if self.reported_tracking != fullest {
            self.reported_tracking = fullest;
            self.reports.send(Report::Tracking(Tracker::Containers, fullest)).await;
        }
    }

    /// Returns the port names of the containers that satisfy a condition.
    fn port_names(&self, condition: fn(&ReconciledContainer) -> bool) -> BTreeSet<String> {
        self.containers.iter().filter(|(_, container)| condition(container)).map(|(name, _)| name.clone()).collect()
    }

    fn errors(&self, namespaces: &BTreeMap<&str, Namespace>) -> Vec<ReconcileFault> {
        let interfaces = self.containers.values().filter_map(ReconciledContainer::error);
        let mut errors: Vec<_> = interfaces.map(|message| error_for(Subject::Host, &message)).collect();
        let without_names =
            self.containers.values().filter_map(ReconciledContainer::names_warning).take(MAX_NAME_WARNINGS);
        errors.extend(without_names.map(|message| error_for(Subject::Host, &message)));
        let tracking: BTreeSet<_> = self.containers.values().flat_map(ReconciledContainer::tracking_warnings).collect();
        errors.extend(tracking.iter().map(|message| error_for(Subject::Tracking, message)));
        errors.extend(self.closed_ports.warnings().iter().map(|message| error_for(Subject::Host, message)));
        for container in self.containers.values() {
            if let Some(error) = &container.other_links.error {
                let message = format!("policies do not hold on all interfaces of {}: {error}", container.port.alias);
                errors.push(error_for(Subject::Host, &message));
            }
        }
        errors.extend(self.tables.errors());
        errors.extend(self.multicast.throttled_ports());
        for (first_port, namespace) in namespaces {
            errors.extend(self.setting_errors(first_port, namespace));
        }
        errors
    }

    /// Returns the errors for the routes and services that a namespace lacks. Empty settings cause none.
    fn setting_errors(&self, first_port: &str, namespace: &Namespace) -> Vec<ReconcileFault> {
        let mut errors = Vec::new();
        let container = self.containers.get(first_port);
        if namespace.return_routes.as_ref().is_some_and(|routes| !routes.is_empty())
            && let Some(error) = container.and_then(|container| container.return_routes.error())
        {
            let message =
                format!("the container behind {first_port} cannot answer the clients of published ports: {error}");
            errors.push(error_for(Subject::Host, &message));
        }

        let (routes_error, services_error) = match container.filter(|container| container.is_present()) {
            Some(container) => (container.routes.error(), container.services.error()),
            None => (Some(NAMESPACE_NOT_FOUND), Some(NAMESPACE_NOT_FOUND)),
        };
        let needs_routes = namespace.routes.as_ref().is_some_and(|routes| !routes.is_empty());
        let needs_services = namespace.services.as_ref().is_some_and(|services| services.table.is_some());
        for port in &namespace.ports {
            if needs_routes {
                errors.extend(routes_error.map(|error| error_for(Subject::Routes((*port).to_owned()), &error)));
            }
            if needs_services {
                errors.extend(services_error.map(|error| error_for(Subject::Services((*port).to_owned()), &error)));
            }
        }
        errors
    }
}

/// The time between two rounds of routine checks.
const CHECK_ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// The time for which containers are visited before new ones get their turn. A change of services reaches hundreds in
/// that time; reading or writing a whole table of hundreds of services takes some 20 ms in each.
const VISIT_TIME_SLICE: Duration = Duration::from_secs(2);
/// The time for which flows are swept before new containers get their turn. Each sweep takes some 10 ms.
const SWEEP_TIME_SLICE: Duration = Duration::from_millis(200);
/// The maximum number of interfaces that are checked in one run: a check takes a millisecond or two.
const MAX_CHECKS_PER_RUN: usize = 8;
/// The interval at which all links are listed.
const PORT_LIST_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of warnings about containers that lack weft's names, since they all have the same cause.
const MAX_NAME_WARNINGS: usize = 4;
