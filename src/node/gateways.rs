//! Gateways as they concern this host: whether it carries them, and which of its containers use them.
//!
//! ```text
//!   every half second   what the host and other peers say ──▶ Candidacy ──▶ addresses, and word to other peers
//!   on a change         objects and containers ──▶ rules, and routes in containers
//! ```
//!
//! Rules are installed before the host carries a gateway and stay when it steps down, so no packet bypasses them.

mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::info;
use weft_api::Cidr;
use weft_api::gateway as api;
use weft_desired::gateway::{Carried, Gateway, Rank};
use weft_desired::policy::Labels;
use weft_gossip::{CarrierEntry, Entry};
use weft_linux::Netlink;
use weft_linux::gateway::routes::Reconciler as RouteReconciler;
use weft_linux::gateway::{Instance, Reconciler, UplinkSpec};
use weft_linux::ruleset::{Ordered, Ruleset};
use weft_peer::objects::candidacy::{Candidacy, Own, Rival};
use weft_wire::PeerName;

use super::Node;
use super::shared::{Published, SharedObjects};
use crate::event::Failure;
use crate::run::unix_seconds;
use crate::state::State;

/// How long the rules of an earlier run stay, until other peers have published again which containers use gateways.
const OLD_RULES_LIFETIME: Duration = Duration::from_secs(3);
/// How long a gateway's addresses are announced to LAN neighbours after another host had them: an announcement may be
/// lost.
const ANNOUNCE_TIME: Duration = Duration::from_secs(6);

/// Gateways, and what this host does for them.
#[derive(Debug)]
pub(crate) struct Gateways {
    pub(super) shared: SharedObjects<Gateway>,
    /// The state of the gateways that this host may carry.
    local_gateways: BTreeMap<String, LocalGateway>,
    /// What other peers say of those that they may carry.
    others: BTreeMap<(String, PeerName), CarrierEntry>,
    reported: Published,
    reconciler: Reconciler,
    routes: RouteReconciler,
    rules: Ruleset,
    /// The gateways that there are rules for, and whether the host was exposed when they were made first.
    ruled: Option<(Vec<Arc<Gateway>>, bool)>,
    ordered: Option<Ordered>,
}

/// This host's state for one gateway.
#[derive(Debug, Clone, Default)]
struct LocalGateway {
    candidacy: Candidacy,
    /// Whether it was checked that this host can carry it.
    is_known: bool,
    /// Its uplink is up, regardless of the rules.
    has_way: bool,
    trouble: Option<String>,
    /// It has the gateway's addresses: from when its rules are in force.
    is_active: bool,
    /// When it began or ceased to carry it, Unix seconds.
    since: u64,
    /// Until when announcements are sent to neighbours.
    announced_until: Option<Instant>,
    /// When each of the others began or ceased to carry it.
    heard: BTreeMap<Rank, u64>,
}

impl Gateways {
    /// Restores the gateways of the last run. Call on a tokio runtime.
    pub(crate) fn at_start(state: &State, netlink: &Netlink, bridge: &str) -> Self {
        Self {
            shared: SharedObjects::at_start(&state.gateways),
            local_gateways: BTreeMap::new(),
            others: BTreeMap::new(),
            reported: Published::default(),
            reconciler: Reconciler::start(netlink.clone(), bridge),
            routes: RouteReconciler::start(netlink.clone()),
            rules: Ruleset::start(
                weft_desired::gateway::rules::TABLE,
                weft_desired::gateway::LIST_COMMAND,
                OLD_RULES_LIFETIME,
            ),
            // Rules of the last run may be there.
            ruled: None,
            ordered: None,
        }
    }

    fn all(&self) -> Vec<Arc<Gateway>> {
        self.shared.all().cloned().collect()
    }

    /// The labels by which they choose containers.
    pub(super) fn label_keys(&self) -> impl Iterator<Item = &str> {
        let all = self.shared.all();
        all.flat_map(|gateway| gateway.spec().labels.keys().map(String::as_str))
    }

    /// The addresses in the network that this host has or may get.
    pub(super) fn own_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let own = self.local_gateways.keys();
        own.filter_map(|name| Some(self.shared.get(name)?.inner().addr()))
    }

    /// Whether this host may carry any.
    pub(super) fn is_host(&self) -> bool {
        !self.local_gateways.is_empty()
    }

    /// The gateways that this host may carry and whose uplink is up, which therefore need rules.
    fn ruled_for(&self) -> BTreeSet<String> {
        let able =
            { self.local_gateways.iter() }.filter(|(_, local_gateway)| local_gateway.has_way);
        able.map(|(name, _)| name.clone()).collect()
    }

    /// Another peer published or withdrew its state for a gateway.
    pub(super) fn on_carrier(
        &mut self,
        peer: PeerName,
        name: String,
        reported: Option<CarrierEntry>,
    ) {
        match reported {
            Some(reported) => self.others.insert((name, peer), reported),
            None => self.others.remove(&(name, peer)),
        };
    }

    /// A peer is gone.
    pub(super) fn forget(&mut self, peer: PeerName) {
        self.shared.forget(peer);
        self.others.retain(|(_, other), _| *other != peer);
    }
}

impl LocalGateway {
    /// Reviews the candidates; returns whether this host carries the gateway from now on.
    fn review(&mut self, own: Own, rivals: &[(Rival, u64)], now: Instant) -> bool {
        let carried = self.candidacy.carries();
        let candidates: Vec<Rival> = rivals.iter().map(|(rival, _)| *rival).collect();
        let carries = self.candidacy.review(own, &candidates, now);
        let mut has_moved = carries && !carried;
        for (rival, since) in rivals {
            // It may have carried the gateway while it was out of reach, and neighbours believe so still.
            has_moved |= self.heard.insert(rival.rank, *since) != Some(*since);
        }
        if has_moved {
            self.announced_until = Some(now + ANNOUNCE_TIME);
        }
        if carries != carried {
            self.since = unix_seconds();
        }
        carries
    }

    /// The gossip entry for this state.
    fn entry(&self, now: Instant) -> Option<CarrierEntry> {
        self.is_known.then(|| CarrierEntry {
            ready: self.candidacy.is_ready(now),
            carries: self.candidacy.carries(),
            since: self.since,
            trouble: self.trouble.clone(),
        })
    }

    /// What the host has to do for it.
    fn instance(&self, gateway: &Gateway, now: Instant) -> Instance {
        let (spec, inner) = (gateway.spec(), gateway.inner());
        let to = spec.to.iter().map(|to| (to.addr(), to.prefix()));
        Instance {
            way: UplinkSpec {
                to: to.collect(),
                address: spec.address,
                interface: spec.interface.clone(),
            },
            inner: (inner.addr(), inner.prefix()),
            is_active: self.is_active,
            announces: self.announced_until.is_some_and(|until| now < until),
        }
    }
}

impl Node {
    /// Decides which gateways this host carries, and acts on that. Call twice a second.
    pub(super) fn review_gateways(&mut self, now: Instant) {
        let gateways = self.gateways.all();
        if gateways.is_empty() && self.gateways.local_gateways.is_empty() {
            return;
        }
        self.watch_carriers(now);
        let before = (self.gateways.is_host(), self.gateways.ruled_for());
        let mut local_gateways = std::mem::take(&mut self.gateways.local_gateways);
        let (mut instances, mut reported) = (BTreeMap::new(), Vec::new());
        for gateway in &gateways {
            let name = &gateway.spec().name;
            let local_gateway = local_gateways.remove(name).unwrap_or_default();
            if let Some(local_gateway) = self.review_gateway(gateway, local_gateway, now) {
                instances.insert(name.clone(), local_gateway.instance(gateway, now));
                let entry = local_gateway.entry(now);
                reported.extend(entry.map(|entry| Entry::Carrier(name.clone(), entry)));
                self.gateways
                    .local_gateways
                    .insert(name.clone(), local_gateway);
            }
        }
        if (self.gateways.is_host(), self.gateways.ruled_for()) != before {
            self.containers.note_change();
        }
        self.gateways.reconciler.set(instances);
        self.gateways
            .reported
            .replace(reported, &mut self.peer, now);
    }

    /// Updates this host's state for a gateway; `None` if it may not carry it.
    fn review_gateway(
        &self,
        gateway: &Gateway,
        mut local_gateway: LocalGateway,
        now: Instant,
    ) -> Option<LocalGateway> {
        let name = &gateway.spec().name;
        let rank = gateway.rank(self.config.name, self.config.nickname.as_str())?;
        let found = self.gateways.reconciler.found(name);
        let rules = self.gateways.rules.trouble().map(|why| why.to_string());
        local_gateway.is_known = found.is_some();
        local_gateway.has_way = { found.as_ref() }.is_none_or(|found| found.trouble.is_none());
        local_gateway.trouble = { found.as_ref() }
            .and_then(|found| found.trouble.clone())
            .or(rules);
        let own = Own {
            rank,
            can: local_gateway.is_known && local_gateway.trouble.is_none(),
            has: found.is_some_and(|found| found.has),
        };
        let carried = local_gateway.candidacy.carries();
        let carries = local_gateway.review(own, &self.rivals(gateway), now);
        if carries != carried {
            info!(gateway = name, carries, "this host's role has changed");
        }
        let ordered = self.gateways.ordered.as_ref();
        let is_ruled = ordered.is_none_or(Ordered::is_in_force);
        local_gateway.is_active = carries && (local_gateway.is_active || is_ruled);
        Some(local_gateway)
    }

    /// Probes the peers that carry gateways frequently, so that their failure is noticed within seconds.
    fn watch_carriers(&mut self, now: Instant) {
        let others = self.gateways.others.iter();
        let carriers: BTreeSet<PeerName> = others
            .filter(|(_, reported)| reported.carries)
            .map(|((_, peer), _)| *peer)
            .collect();
        for peer in carriers {
            self.peer.router.watch_closely(peer, now);
            if self.gateways.is_host() {
                self.peer.router.handle_demand(peer, now);
            }
        }
    }

    /// The other hosts within reach that may carry a gateway, and since when each does or does not carry it.
    fn rivals(&self, gateway: &Gateway) -> Vec<(Rival, u64)> {
        let reported = self.within_reach(&gateway.spec().name);
        let rival = |(peer, reported): (PeerName, &CarrierEntry)| {
            let rank = gateway.rank(peer, &self.nickname_of(peer))?;
            let rival = Rival {
                rank,
                can: reported.trouble.is_none(),
                is_ready: reported.ready,
            };
            Some((rival, reported.since))
        };
        reported.filter_map(rival).collect()
    }

    fn within_reach(&self, name: &str) -> impl Iterator<Item = (PeerName, &CarrierEntry)> {
        let reached = &self.peer.router.routes().unicast;
        let first = (name.to_owned(), PeerName::from_bytes([0; 6]));
        let reported = self.gateways.others.range(first..);
        reported
            .take_while(move |((of, _), _)| of == name)
            .filter(|((_, peer), _)| reached.contains_key(peer))
            .map(|((_, peer), reported)| (*peer, reported))
    }

    fn nickname_of(&self, peer: PeerName) -> String {
        if peer == self.config.name {
            return self.config.nickname.to_string();
        }
        let info = self.peer.links().info().get(&peer);
        info.map_or_else(String::new, |info| info.nickname.to_string())
    }

    /// Updates rules and container routes to match objects, labels and addresses.
    pub(super) fn follow_gateways(&mut self) {
        let gateways = self.gateways.all();
        if gateways.is_empty() && self.gateways.shared.revisions().next().is_none() {
            return;
        }
        self.order_rules(&gateways);
        let is_host = self.gateways.is_host();
        let exposed = &self.persisted.state.exposed;
        if self.host.be_gateway(is_host, exposed) {
            self.bind_host();
        }
        let bindings = self.persisted.state.bindings.iter();
        let routes = bindings
            .filter(|b| b.is_on_default_network())
            .map(|binding| {
                let labels = self.containers.labels.of(&binding.container);
                let routes = routes(&gateways, labels.as_ref(), &binding.addresses).into_iter();
                let routes = routes.map(|(to, via)| ((to.addr(), to.prefix()), via));
                (binding.port.clone(), routes.collect())
            });
        self.gateways.routes.set(routes.collect());
    }

    fn order_rules(&mut self, gateways: &[Arc<Gateway>]) {
        let names = self.gateways.ruled_for();
        let ours = { gateways.iter() }.filter(|gateway| names.contains(&gateway.spec().name));
        let ours: Vec<Arc<Gateway>> = ours.cloned().collect();
        let is_exposed = !self.persisted.state.exposed.is_empty();
        let ruled = Some((ours.clone(), is_exposed));
        let is_new = self.gateways.ruled != ruled;
        if ours.is_empty() && !is_new {
            return;
        }
        let (bridge, containers) = (self.config.host.bridge.clone(), self.all_containers());
        let make = move || {
            let carried = ours.iter().map(|gateway| {
                let users = containers.iter().filter_map(|container| {
                    gateway.user(container.labels.as_ref()?, &container.addresses)
                });
                Carried {
                    users: users.collect(),
                    gateway: Gateway::clone(gateway),
                }
            });
            weft_desired::gateway::rules(&bridge, &carried.collect::<Vec<_>>(), is_exposed)
        };
        let ordered = self.gateways.rules.order(make);
        // A gateway does not wait for the rules of each container that comes.
        if is_new {
            (self.gateways.ruled, self.gateways.ordered) = (ruled, Some(ordered));
        }
    }

    /// The routes that a container of this host gets by way of gateways.
    pub(super) fn gateway_routes(&self, container: &str) -> api::GatewayRoutes {
        let labels = self.containers.labels.of(container);
        let bindings = { self.persisted.state.bindings.iter() }
            .filter(|binding| binding.container == container && binding.is_on_default_network());
        let addresses: Vec<IpAddr> = bindings.flat_map(|b| b.addresses.clone()).collect();
        let routes = routes(&self.gateways.all(), labels.as_ref(), &addresses).into_iter();
        let routes = routes.map(|(to, via)| api::GatewayRoute { to, via });
        api::GatewayRoutes {
            routes: routes.collect(),
        }
    }

    /// Applies a gateway on all hosts.
    pub(super) fn apply_gateway(&mut self, gateway: Gateway) -> Result<(), Failure> {
        if let Some(owner) = gateway.spec().address.and_then(|addr| self.host_at(addr)) {
            let error = format!(
                "the host {} has this address itself",
                self.nickname_of(owner)
            );
            let hint = "give the gateway a free address of the hosts' LAN";
            return Err(Failure::taken(error).hint(hint));
        }
        self.gateways.shared.apply(vec![gateway])?;
        self.containers.note_change();
        Ok(())
    }

    /// The peer that some host is connected to at this address.
    fn host_at(&self, addr: IpAddr) -> Option<PeerName> {
        let links = self.peer.links();
        let theirs = links.info().keys().flat_map(|peer| links.of(*peer));
        let mut all = links.published().chain(theirs);
        let found = all.find(|(_, link)| link.address.ip().to_canonical() == addr);
        found.map(|(peer, _)| peer)
    }

    /// Removes a gateway on all hosts.
    pub(super) fn remove_gateway(&mut self, name: &str) -> Result<(), Failure> {
        self.gateways.shared.remove(name)?;
        self.containers.note_change();
        Ok(())
    }
}

/// The gateway routes for a container with these labels and addresses; of two gateways to one subnet, the first by name
/// wins.
fn routes(
    gateways: &[Arc<Gateway>],
    labels: Option<&Labels>,
    addresses: &[IpAddr],
) -> BTreeMap<Cidr, IpAddr> {
    let mut routes = BTreeMap::new();
    for gateway in gateways {
        if labels.is_some_and(|labels| gateway.user(labels, addresses).is_some()) {
            for to in &gateway.spec().to {
                routes.entry(*to).or_insert(gateway.inner().addr());
            }
        }
    }
    routes
}
