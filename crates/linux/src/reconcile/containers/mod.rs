//! This host's containers: which of their ports exist, and what is inside their network namespaces.
//!
//! The kernel does not report changes in there. Only the host's end shows when the other end went down or was deleted.
//! Such a container is checked at once, all others in turn, a few a second.
//!
//! ```text
//!   the host's ends ──▶ what is due ──▶ one thread visits those namespaces: interface, other links, routes, services
//!          └─ missing, though the peer counts on it ──▶ attach, as it was
//! ```

mod container;
mod services;
mod setting;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tracing::debug;
use weft_desired::service::ReturnRoute;
use weft_desired::{self as desired, OtherLink, Ports, Report, Subject, Tracker, Trouble, Versioned};
use weft_wire::Network;

use super::driver::{Outcome, Pace, Reconcile, Reports, trouble};

use super::links::Switches;
use super::{Context, KernelConfig};
use crate::Netlink;
use crate::container::gateway_routes::Routes;
use crate::container::netns_lookup::{Location, locate};
use crate::firewall::nftables::Batches;
use crate::net::link_cache::LinkCache;
use crate::net::links::name_of;
use crate::net::netns::Tour;
use crate::switch::fdb::{self, Known};
use container::{Container, Port, Visit};
use services::{Services, Tables};

/// The part for containers.
pub(super) struct Containers {
    config: Arc<KernelConfig>,
    netlink: Netlink,
    reports: Reports,
    switches: watch::Receiver<Versioned<Switches>>,
    cache: LinkCache,
    /// By the names of their ports.
    known: BTreeMap<String, Container>,
    tables: Tables,
    next_round: Instant,
    reported_ports: Ports,
    reported_links: BTreeMap<String, Vec<OtherLink>>,
    /// The share of tracked flows that was reported last, in percent.
    reported_tracking: u8,
}

/// What one namespace should hold. If it has several ports, the first stands for all.
#[derive(Default)]
struct Namespace<'a> {
    ports: Vec<&'a str>,
    routes: Option<Routes>,
    return_routes: Option<BTreeSet<ReturnRoute>>,
    networks: BTreeSet<Network>,
    services: Option<Arc<Services>>,
}

impl Reconcile for Containers {
    type Spec = desired::Containers;
    const PACE: Pace = Pace { settle: Duration::from_millis(20), ..Pace::every(LIST_INTERVAL) };

    async fn reconcile(&mut self, spec: &Versioned<Self::Spec>) -> Outcome {
        let is_listed = match self.cache.refresh(&self.netlink).await {
            Ok(is_listed) => is_listed,
            // An attach must not be told that its container is ready.
            Err(error) => {
                debug!(%error, "cannot list the containers' veth interfaces");
                return Outcome { next: Some(Instant::now() + ROUND), is_deferred: true, ..Outcome::default() };
            }
        };
        self.follow_ports(spec).await;
        let namespaces = self.namespaces(spec);
        let visits = self.plan(&namespaces);
        self.locate(&visits).await;
        let mut is_unfinished = self.visit(&visits);
        if let Some(rules) = &spec.services {
            is_unfinished |=
                self.known.values().any(|container| container.is_table_refused) && self.tables.close_refused(rules);
        }
        for (name, _) in visits.iter().filter(|(_, visit)| visit.interface) {
            self.keep_mac(name, spec).await;
        }
        for (name, mut container) in std::mem::take(&mut self.known) {
            let is_bound = spec.ports.contains_key(&name);
            if container.keep_link(&name, is_bound, self.config.mtu).await {
                self.known.insert(name, container);
            }
        }
        self.report(spec.version(), is_listed).await;
        let urgent = self.known.values().filter_map(Container::next_attempt);
        let round = (!self.known.is_empty()).then_some(self.next_round);
        Outcome {
            trouble: self.trouble(&namespaces),
            next: urgent.chain(round).chain(is_unfinished.then(Instant::now)).min(),
            is_deferred: false,
        }
    }

    async fn disturbed(&mut self) {
        self.cache.changed().await;
    }
}

impl Containers {
    pub(super) fn new(
        Context { config, netlink, reports }: Context,
        switches: watch::Receiver<Versioned<Switches>>,
    ) -> Self {
        Self {
            config,
            netlink,
            reports,
            switches,
            cache: LinkCache::new(0, LIST_INTERVAL),
            known: BTreeMap::new(),
            tables: Tables::default(),
            next_round: Instant::now(),
            reported_ports: Ports::default(),
            reported_links: BTreeMap::new(),
            reported_tracking: 0,
        }
    }

    /// Notes which ports came, changed and went.
    async fn follow_ports(&mut self, spec: &desired::Containers) {
        let switches = self.switches.borrow().clone();
        let links = self.cache.links().filter(|link| self.config.is_port(link));
        let mut ports: BTreeMap<&str, Port> = links.map(|link| (name_of(link), Port::of(link, &switches))).collect();
        let mut replugged = Vec::new();
        for (name, container) in &mut self.known {
            let port = ports.remove(name.as_str());
            if port.as_ref().is_some_and(|port| port.master != container.port.master) {
                replugged.push(name.clone());
            }
            container.follow(port);
        }
        for (name, port) in ports {
            let mut container = Container::new(port);
            // Those of an earlier run are not waited for.
            container.entered = (self.reported_ports.version == 0).then(Instant::now);
            self.known.insert(name.to_owned(), container);
        }
        for name in replugged {
            self.keep_mac(&name, spec).await;
        }
    }

    /// Ties a container's MAC to its port, as attaching does: a replugged port and one of an earlier release lack that.
    async fn keep_mac(&self, name: &str, spec: &desired::Containers) {
        let bridge = self.known.get(name).and_then(|known| known.port.bridge.as_ref());
        let (Some(bridge), Some(port)) = (bridge, spec.ports.get(name)) else {
            return;
        };
        if let Ok(None | Some(Known::Learned(_))) = fdb::fdb_find(&self.netlink, bridge, port.mac).await {
            if let Err(error) = fdb::fdb_keep(&self.netlink, port.mac, name).await {
                debug!(mac = %port.mac, %error, "frames for a silent container are flooded");
            }
        }
    }

    /// What the namespaces behind the desired ports should hold, by their first ports.
    fn namespaces<'a>(&mut self, spec: &'a desired::Containers) -> BTreeMap<&'a str, Namespace<'a>> {
        let (mut first_ports, mut all) = (BTreeMap::new(), BTreeMap::<_, Namespace>::new());
        for (name, port) in &spec.ports {
            let id = self.known.get(name).and_then(Container::namespace_id);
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

    /// What is due in which containers.
    fn plan(&mut self, namespaces: &BTreeMap<&str, Namespace>) -> BTreeMap<String, Visit> {
        let is_round = self.next_round <= Instant::now();
        if is_round {
            self.next_round = Instant::now() + ROUND;
        }
        let mut checks: Vec<_> = self
            .known
            .iter()
            .filter_map(|(name, container)| Some((container.check_order(is_round)?, name.clone())))
            .collect();
        checks.sort_unstable();
        checks.truncate(CHECKS_AT_ONCE);
        let mut starting = 0;
        let mut visits = BTreeMap::new();
        for (name, container) in &mut self.known {
            let namespace = namespaces.get(name.as_str());
            container.routes.set(namespace.and_then(|ns| ns.routes.as_ref()));
            container.return_routes.set(namespace.and_then(|ns| ns.return_routes.as_ref()));
            container.services.set(namespace.and_then(|ns| ns.services.as_ref()));
            let is_starting = is_round && starting < CHECKS_AT_ONCE && container.is_starting();
            starting += usize::from(is_starting);
            let interface = checks.iter().any(|(_, due)| due == name);
            let visit = Visit { interface, other_links: interface || is_starting };
            if container.is_present() && (visit.other_links || container.has_due_settings()) {
                visits.insert(name.clone(), visit);
            }
        }
        visits
    }

    /// Finds the namespaces to visit that are not known, or not where they were.
    async fn locate(&mut self, visits: &BTreeMap<String, Visit>) {
        let mut is_needed = false;
        for (name, container) in &mut self.known {
            if visits.contains_key(name) && container.location.as_ref().and_then(Location::open).is_none() {
                (container.location, is_needed) = (None, true);
                // The kernel does not announce that the other end has moved.
                self.cache.invalidate(container.port.index);
            }
        }
        // One search finds all that are not known yet.
        let unknown = self.known.values().filter(|container| is_needed && container.location.is_none());
        let ids: BTreeSet<i32> = unknown.filter_map(Container::namespace_id).collect();
        if ids.is_empty() {
            return;
        }
        let taken = self.known.values().filter_map(|container| Some(container.location.as_ref()?.path.as_path()));
        let found = locate(&self.netlink, ids, &taken.collect()).await;
        let found = found.inspect_err(|error| debug!(%error, "cannot find this host's containers"));
        let found = found.unwrap_or_default();
        for container in self.known.values_mut() {
            if let Some(location) = container.namespace_id().and_then(|id| found.get(&id)) {
                container.location = Some(location.clone());
            }
        }
    }

    /// Visits new containers, then the others in turn until the time slice ends; returns whether any have to wait.
    fn visit(&mut self, visits: &BTreeMap<String, Visit>) -> bool {
        let mut due: Vec<_> =
            self.known.iter_mut().filter_map(|(name, container)| Some((name, container, *visits.get(name)?))).collect();
        if due.is_empty() {
            return false;
        }
        due.sort_by_key(|(_, container, _)| container.entered);
        let config = &self.config;
        let until = Instant::now() + TIME_SLICE;
        let toured = Tour::run(async |tour| {
            let (batches, mut is_cut_short) = (Batches::default(), false);
            for (name, container, visit) in &mut due {
                is_cut_short = container.entered.is_some() && until <= Instant::now();
                if is_cut_short {
                    break;
                }
                container.visit(tour, name, *visit, config, &batches).await;
            }
            // Only now, because closing any socket right after a transaction takes milliseconds.
            drop(batches);
            for (_, container, _) in &mut due {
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

    /// Reports ports, other links and tracking if they changed; ports also after each list, by which the peer ends attaches that
    /// never made one.
    async fn report(&mut self, version: u64, is_listed: bool) {
        let names = |has: fn(&Container) -> bool| {
            let those = self.known.iter().filter(|(_, container)| has(container));
            those.map(|(name, _)| name.clone()).collect()
        };
        let attached = self.known.values().filter(|container| container.is_present() || container.may_be_back());
        let ports = Ports {
            version,
            containers: attached.map(|container| container.port.note.clone()).collect(),
            present: names(Container::is_present),
            restorable: names(Container::may_be_back),
            big_tcp: names(|container| container.is_present() && container.port.allows_big_tcp),
        };
        if is_listed || ports != self.reported_ports {
            self.reported_ports = ports.clone();
            self.reports.send(Report::Ports(ports)).await;
        }
        let links: BTreeMap<_, _> = self
            .known
            .iter()
            .filter(|(_, container)| !container.other_links.is_empty())
            .map(|(name, container)| (name.clone(), container.other_links.clone()))
            .collect();
        if links != self.reported_links {
            self.reported_links = links.clone();
            self.reports.send(Report::OtherLinks(links)).await;
        }
        let fullest = self.known.values().map(|known| known.tracking.percent).max().unwrap_or(0);
        if std::mem::replace(&mut self.reported_tracking, fullest) != fullest {
            self.reports.send(Report::Tracking(Tracker::Containers, fullest)).await;
        }
    }

    fn trouble(&self, namespaces: &BTreeMap<&str, Namespace>) -> Vec<Trouble> {
        let interfaces = self.known.values().filter_map(Container::trouble);
        let mut troubles: Vec<_> = interfaces.map(|why| trouble(Subject::Host, &why)).collect();
        let without_names = self.known.values().filter_map(Container::names_warning).take(MAX_NAMED);
        troubles.extend(without_names.map(|why| trouble(Subject::Host, &why)));
        let tracking: BTreeSet<_> = self.known.values().flat_map(Container::tracking_warnings).collect();
        troubles.extend(tracking.iter().map(|why| trouble(Subject::Tracking, why)));
        troubles.extend(self.tables.troubles());
        for (first, namespace) in namespaces {
            let (routes, services) = match self.known.get(*first).filter(|known| known.is_present()) {
                Some(known) => (known.routes.trouble(), known.services.trouble()),
                None => (Some(container::NOT_FOUND), Some(container::NOT_FOUND)),
            };
            let routes = routes.filter(|_| namespace.routes.iter().any(|routes| !routes.is_empty()));
            let services = services.filter(|_| namespace.services.iter().any(|built| built.table.is_some()));
            let unanswered = self.known.get(*first).and_then(|known| known.return_routes.trouble());
            if let Some(why) = unanswered.filter(|_| namespace.return_routes.iter().any(|routes| !routes.is_empty())) {
                let why = format!("the container behind {first} cannot answer the clients of published ports: {why}");
                troubles.push(trouble(Subject::Host, &why));
            }
            for port in &namespace.ports {
                troubles.extend(routes.map(|why| trouble(Subject::Routes((*port).to_owned()), &why)));
                troubles.extend(services.map(|why| trouble(Subject::Services((*port).to_owned()), &why)));
            }
        }
        troubles
    }
}

/// The time between two rounds of routine checks.
const ROUND: Duration = Duration::from_secs(1);
/// How long containers are visited before new ones get their turn. A change of services reaches hundreds in that time;
/// reading or writing a whole table of hundreds of services takes some 20 ms in each.
const TIME_SLICE: Duration = Duration::from_secs(2);
/// The most interfaces that are checked in one run: a check takes a millisecond or two.
const CHECKS_AT_ONCE: usize = 8;
/// How often all links are listed.
const LIST_INTERVAL: Duration = Duration::from_secs(10);
/// How many containers without names are warned of. They have one cause.
const MAX_NAMED: usize = 4;
