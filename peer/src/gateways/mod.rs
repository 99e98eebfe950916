//! Decides which host is active for each gateway.
//!
//! ```text
//!   this host's uplink, and what other peers publish of theirs ──▶ Candidacy ──▶ addresses, and this host's gossip entry
//! ```
//!
//! There is no election: the first candidate that is able and reachable is the active host. Each host decides locally, so
//! two hosts that cannot see each other may both be active, each for the containers that it reaches.
//!
//! Rules are installed before the host becomes active and stay when it steps down, so no packet bypasses them.

mod address_holder;
mod backends;
mod candidacy;
mod handover;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::info;
use weft_api::report::Reach;
use weft_api::{Cidr, gateway as api};
use weft_gossip::{Entry, GatewayEntry, Topic};
use weft_rules::gateway::{Gateway, Rank};
use weft_rules::nft::Ip;
use weft_rules::policy::{ContainerList, Labels};
use weft_rules::service::Service;
use weft_rules::{GatewayFault, GatewayInstance, GatewayStatus, Part, Subject};
use weft_wire::PeerName;

use self::address_holder::AddressHolder;
use self::backends::Backends;
use self::candidacy::{Candidacy, OwnCandidate, Rival};
pub(crate) use self::handover::HandedGateway;
use crate::kernel::Kernel;
use crate::mesh::Mesh;
use crate::{Failure, Now};

/// The time for which a gateway's addresses are announced to LAN neighbours after another host had them, since an
/// announcement may be lost.
const GATEWAY_ANNOUNCE_TIME: Duration = Duration::from_secs(6);
/// The maximum number of hosts that a gateway's status names as unable to forward its traffic.
const MAX_NAMED_HOSTS: usize = 4;

/// The candidates for all gateways.
#[derive(Debug, Default)]
pub(crate) struct Gateways {
    /// The gateways that this host is a candidate for, by name.
    local: BTreeMap<String, LocalGateway>,
    /// The kernel's status of this host's gateways, by name.
    status: BTreeMap<String, GatewayStatus>,
    /// The entries that other candidates publish, by gateway and peer.
    remote: BTreeMap<String, BTreeMap<PeerName, GatewayEntry>>,
    /// The number of reports from the kernel and from peers so far.
    reports: u64,
}

/// This host's part in all gateways, as far as links and rules depend on it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Roles {
    /// The gateways that this host is a candidate for, each with whether the host has its addresses.
    candidacies: Vec<(Arc<Gateway>, bool)>,
    with_uplink: Vec<Arc<Gateway>>,
}

/// This host's state for one gateway.
#[derive(Debug, Default)]
struct LocalGateway {
    candidacy: Candidacy,
    /// The reason why this host cannot forward the gateway's traffic, or only as a last resort.
    error: Option<GatewayFault>,
    backends: Backends,
    /// The first version of the gateways' table that has this gateway's rules, and the gateway as it was then.
    rules: Option<(u64, Arc<Gateway>)>,
    /// True if this host has the gateway's addresses: it is chosen, and the gateway's rules are in force.
    is_active: bool,
    /// The time at which this host was last chosen or stepped down, in Unix seconds.
    since: u64,
    /// The time until which the addresses are announced to LAN neighbours.
    announced_until: Option<Instant>,
    /// The time at which each other candidate last changed its role, as it has published, in Unix seconds.
    rival_role_changes: BTreeMap<PeerName, u64>,
    holder: AddressHolder,
}

impl Gateways {
    pub(crate) fn set_status(&mut self, status: BTreeMap<String, GatewayStatus>) {
        self.status = status;
        self.reports += 1;
    }

    /// Counts the reports that require [`Self::reconcile`] at once. A withdrawal waits for the periodic refresh, since
    /// its peer may be about to publish again.
    pub(crate) fn reports(&self) -> u64 {
        self.reports
    }

    /// Returns this host's roles in `all` gateways, as last reconciled.
    pub(crate) fn roles(&self, all: &[Arc<Gateway>]) -> Roles {
        let own = all.iter().filter(|gateway| self.local.contains_key(&gateway.spec().name));
        Roles {
            candidacies: own.map(|gateway| (gateway.clone(), self.is_active(gateway))).collect(),
            with_uplink: self.with_uplink(all),
        }
    }

    /// Records the state that another peer has published for a gateway, or (`None`) its withdrawal.
    pub(crate) fn set_remote(&mut self, peer: PeerName, name: String, entry: Option<GatewayEntry>) {
        self.reports += u64::from(entry.is_some());
        let peers = self.remote.entry(name).or_default();
        match entry {
            Some(entry) => peers.insert(peer, entry),
            None => peers.remove(&peer),
        };
        self.remote.retain(|_, peers| !peers.is_empty());
    }

    /// Removes the entries of a peer that is gone.
    pub(crate) fn forget(&mut self, peer: PeerName) {
        self.remote.retain(|_, peers| {
            peers.remove(&peer);
            !peers.is_empty()
        });
    }

    /// Decides which of `all` gateways this host is active for, and publishes that. `yields` is true unless the
    /// simulation has switched off [`crate::Rule::Ranks`].
    pub(crate) fn reconcile(&mut self, all: &[Arc<Gateway>], kernel: &Kernel, yields: bool, mesh: &mut Mesh, now: Now) {
        let mut before = std::mem::take(&mut self.local);
        for gateway in all {
            let name = &gateway.spec().name;
            let status = self.status.get(name);
            let backends = Backends::of(gateway, &kernel.desired.services);
            let error = local_error(gateway, status, backends, kernel, mesh);
            let Some(rank) = effective_rank(gateway, mesh.name(), error.as_ref(), mesh) else {
                continue;
            };

            let mut local = LocalGateway { error, backends, ..before.remove(name).unwrap_or_default() };
            let own = OwnCandidate {
                rank,
                is_able: status.is_some() && is_able(local.error.as_ref()),
                // No other host has to give an ingress address up first.
                has_address: gateway.is_ingress() || status.is_some_and(|status| status.has_address),
            };
            let rivals = if yields { self.rivals(gateway, mesh) } else { Vec::new() };
            local.update(gateway, own, &rivals, kernel, now);
            let others = self.reachable_candidates(gateway, mesh).map(|(_, entry)| entry);
            local.holder.update(local.error.as_ref(), others, now.instant);

            if status.is_some() && !gateway.is_ingress() {
                mesh.publish(Entry::Gateway(name.clone(), local.entry(now.instant)), now.instant);
            }
            self.local.insert(name.clone(), local);
        }

        for name in before.into_keys() {
            mesh.withdraw(&Topic::Gateway(name), now.instant);
        }
        self.watch_active_hosts(mesh, now.instant);
    }

    /// Probes the active hosts of gateways frequently, so that their failure is noticed within seconds.
    fn watch_active_hosts(&self, mesh: &mut Mesh, now: Instant) {
        let entries = self.remote.values().flatten();
        let active_hosts: BTreeSet<PeerName> =
            entries.filter(|(_, entry)| entry.is_active).map(|(peer, _)| *peer).collect();
        for peer in active_hosts {
            mesh.router.check_liveness(peer, now);
            if self.is_candidate() {
                mesh.router.handle_demand(peer, now);
            }
        }
    }

    /// Returns the other reachable candidates for a gateway, each with the time at which it last changed its role.
    fn rivals(&self, gateway: &Gateway, mesh: &Mesh) -> Vec<(Rival, u64)> {
        let mut rivals = Vec::new();
        for (peer, entry) in self.reachable_candidates(gateway, mesh) {
            let error = published_error(entry);
            let Some(rank) = effective_rank(gateway, peer, error.as_ref(), mesh) else {
                continue;
            };
            let is_ready = entry.ready || error == Some(GatewayFault::LastResort);
            rivals.push((Rival { rank, is_able: is_able(error.as_ref()), is_ready }, entry.since));
        }
        rivals
    }

    /// Returns the entries that reachable peers publish for a gateway. A scoped host is left out unless the gateway
    /// names it.
    fn reachable_candidates(&self, gateway: &Gateway, mesh: &Mesh) -> impl Iterator<Item = (PeerName, &GatewayEntry)> {
        let entries = self.remote.get(&gateway.spec().name).into_iter().flatten();
        let routes = &mesh.router().routes().unicast;
        entries.map(|(peer, entry)| (*peer, entry)).filter(move |(peer, _)| routes.contains_key(peer)).filter(
            move |(peer, _)| mesh.scopes().of(*peer).is_none() || mesh.rank(&gateway.spec().hosts, *peer).is_some(),
        )
    }

    /// Returns whether this host is a candidate for any gateway.
    pub(crate) fn is_candidate(&self) -> bool {
        !self.local.is_empty()
    }

    /// Returns whether this host is to have a gateway's addresses.
    pub(crate) fn is_active(&self, gateway: &Gateway) -> bool {
        self.local.get(&gateway.spec().name).is_some_and(|local| local.is_active)
    }

    /// Returns the reason why this host cannot forward a gateway's traffic, if there is one.
    pub(crate) fn own_error(&self, gateway: &Gateway) -> Option<&GatewayFault> {
        self.local.get(&gateway.spec().name)?.error.as_ref()
    }

    /// Returns the kernel's desired state for each of `all` gateways that this host is a candidate for.
    pub(crate) fn instances(
        &self,
        all: &[Arc<Gateway>],
        routed: &BTreeMap<IpAddr, String>,
        containers: impl Fn() -> ContainerList,
        now: Instant,
    ) -> Vec<GatewayInstance> {
        let mut instances = Vec::new();
        for gateway in all {
            let Some(local) = self.local.get(&gateway.spec().name) else {
                continue;
            };
            let needs_users = local.is_active && gateway.spec().address.is_some() && gateway.inner().is_some();
            let mut elsewhere = routed.clone();
            elsewhere.retain(|addr, _| gateway.inner().is_some_and(|inner| inner.contains(*addr)));
            instances.push(GatewayInstance {
                elsewhere,
                gateway: gateway.clone(),
                is_active: local.is_active,
                announces: local.announced_until.is_some_and(|until| now < until),
                probes: !local.holder.may_be_rival(now),
                yields: local.backends == Backends::NoneReached,
                users: if needs_users { gateway.users(&containers()).collect() } else { Vec::new() },
            });
        }
        instances
    }

    /// Returns the gateways that need rules here: this host is a candidate, and their uplinks are not known to be down.
    pub(crate) fn with_uplink(&self, all: &[Arc<Gateway>]) -> Vec<Arc<Gateway>> {
        all.iter()
            .filter(|gateway| {
                let name = &gateway.spec().name;
                self.local.contains_key(name)
                    && self.status.get(name).is_none_or(|status| is_able(status.fault.as_ref()))
            })
            .cloned()
            .collect()
    }

    /// Returns the active host of a gateway as this host sees it. Of several that claim the role, the best ranked is
    /// returned.
    pub(crate) fn active_host(&self, gateway: &Gateway, mesh: &Mesh) -> Option<api::Carrier> {
        let own = self.local.get(&gateway.spec().name).filter(|local| local.candidacy.is_chosen());
        let others = self.reachable_candidates(gateway, mesh).filter(|(_, entry)| entry.is_active);
        let (Rank(_, peer), since) = others
            .map(|(peer, entry)| (peer, entry.since))
            .chain(own.map(|local| (mesh.name(), local.since)))
            .filter_map(|(peer, since)| Some((mesh.rank(&gateway.spec().hosts, peer)?, since)))
            .min()?;
        Some(api::Carrier { peer, nickname: mesh.nickname(peer).to_owned(), since })
    }

    /// Returns a message for each fault of a gateway.
    pub(crate) fn errors(&self, gateway: &Gateway, mesh: &Mesh) -> Vec<String> {
        let spec = gateway.spec();
        let active = self.active_host(gateway, mesh).map(|host| host.peer);
        let mut errors = Vec::new();
        if active.is_none() {
            errors.push("no host carries it".to_owned());
        }

        // If any host may be active, most do not need to be able to.
        if active.is_none() || !spec.hosts.is_empty() {
            errors.extend(self.candidate_errors(gateway, active, mesh).into_iter().take(MAX_NAMED_HOSTS));
        }

        if let Some(address) = spec.address
            && self.status.get(&spec.name).is_some_and(|status| status.is_contested)
        {
            errors.push(format!(
                    "another machine answers for {address} beside {}, so connections may fail: `arping {address}` from a third one shows its MAC",
                    mesh.nickname(mesh.name())
                ));
        }
        errors.extend(missing_hosts(&spec.hosts, mesh));
        errors
    }

    /// Returns a message for each candidate that cannot forward a gateway's traffic, this host's first.
    fn candidate_errors(&self, gateway: &Gateway, active: Option<PeerName>, mesh: &Mesh) -> Vec<String> {
        let own = self.local.get(&gateway.spec().name).map(|local| (mesh.name(), local.error.clone()));
        let others = self.reachable_candidates(gateway, mesh).map(|(peer, entry)| (peer, published_error(entry)));
        let candidates: Vec<_> = own.into_iter().chain(others).collect();
        let is_active_host_sound = candidates.iter().any(|(peer, error)| Some(*peer) == active && error.is_none());

        let mut errors = Vec::new();
        for (peer, error) in candidates {
            match error {
                None => {}
                // Having only a default route is no fault, unless the active host has a better one.
                Some(GatewayFault::LastResort) if !is_active_host_sound => {}
                Some(GatewayFault::NoBackend) if active.is_some() => {}
                Some(why) => errors.push(format!("{} cannot carry it: {why}", mesh.nickname(peer))),
            }
        }
        errors
    }
}

/// Returns a message for each of these hosts that is unknown or unreachable.
pub(crate) fn missing_hosts(hosts: &[String], mesh: &Mesh) -> Vec<String> {
    let nicknames = mesh.nicknames();
    let mut errors = Vec::new();
    for host in hosts {
        match nicknames.iter().find(|(name, nickname)| *nickname == host || name.to_string() == *host) {
            None => errors.push(format!("no host {host} is known: `weft host list` lists the known hosts")),
            Some((name, _)) if mesh.reach(*name) == Reach::Unreachable => {
                errors.push(format!("{host} is not connected: bring it back, or name other hosts"))
            }
            Some(_) => {}
        }
    }
    errors
}

/// Determines why this host cannot forward a gateway's traffic: its rules have failed, the kernel reports a fault in its
/// `status`, or it has no backends.
fn local_error(
    gateway: &Gateway,
    status: Option<&GatewayStatus>,
    backends: Backends,
    kernel: &Kernel,
    mesh: &Mesh,
) -> Option<GatewayFault> {
    let rules_error = kernel
        .error(Part::GatewayRules, &Subject::Host)
        .or_else(|| kernel.error(Part::GatewayRules, &Subject::Object(gateway.spec().name.clone())));
    if let Some(why) = rules_error {
        return Some(GatewayFault::Other(why.to_owned()));
    }
    if let Some(error) = status.and_then(|status| status.fault.clone()) {
        return Some(error);
    }

    let lacks_backends = match backends {
        Backends::Available => false,
        Backends::NoneLocal => true,
        // The LAN cannot be probed for another holder of an IPv6 address, so any unreachable host may have it.
        Backends::NoneReached => {
            gateway.ip() == Ip::V6 && mesh.other_hosts().into_iter().any(|host| mesh.reach(host) == Reach::Unreachable)
        }
    };
    if lacks_backends { Some(GatewayFault::NoBackend) } else { None }
}

/// Parses the error in another candidate's gossip entry.
fn published_error(entry: &GatewayEntry) -> Option<GatewayFault> {
    entry.error.as_deref().map(GatewayFault::from_wire)
}

/// Returns whether a host with this error can forward a gateway's traffic, if only as a last resort.
fn is_able(error: Option<&GatewayFault>) -> bool {
    error.is_none_or(|why| *why == GatewayFault::LastResort)
}

/// Returns a host's rank for a gateway, with the last resorts behind all others; `None` if the host is no candidate.
fn effective_rank(gateway: &Gateway, peer: PeerName, error: Option<&GatewayFault>, mesh: &Mesh) -> Option<Rank> {
    if gateway.is_ingress() {
        return Some(Rank(0, peer));
    }
    let Rank(place, peer) = mesh.rank(&gateway.spec().hosts, peer)?;
    let penalty = if error == Some(&GatewayFault::LastResort) { gateway.spec().hosts.len() + 1 } else { 0 };
    Some(Rank(place + penalty, peer))
}

impl LocalGateway {
    fn update(
        &mut self,
        gateway: &Arc<Gateway>,
        own: OwnCandidate,
        rivals: &[(Rival, u64)],
        kernel: &Kernel,
        now: Now,
    ) {
        let was_chosen = self.candidacy.is_chosen();
        let candidates: Vec<Rival> = rivals.iter().map(|(rival, _)| *rival).collect();
        let is_chosen = self.candidacy.update(own, &candidates, now.instant);

        let mut has_moved = is_chosen && !was_chosen;
        for (rival, since) in rivals {
            // A rival may have been active while it was unreachable, and LAN neighbours may still send to it.
            has_moved |= self.rival_role_changes.insert(rival.rank.1, *since) != Some(*since);
        }
        if has_moved {
            self.announced_until = Some(now.instant + GATEWAY_ANNOUNCE_TIME);
        }
        if is_chosen != was_chosen {
            info!(gateway = gateway.spec().name, carries = is_chosen, "this host's role has changed");
            self.since = now.unix_seconds();
        }

        // The gateway waits only for the first table that has its rules, not for the updates that new containers cause.
        let table = &kernel.desired.gateway_rules;
        if !table.gateways.contains(gateway) {
            self.rules = None;
        } else if self.rules.as_ref().is_none_or(|(_, recorded)| recorded != gateway) {
            self.rules = Some((table.version(), gateway.clone()));
        }
        let has_rules =
            self.rules.as_ref().is_some_and(|(version, _)| kernel.has_applied(Part::GatewayRules, *version));
        self.is_active = is_chosen && (self.is_active || has_rules);
    }

    fn entry(&self, now: Instant) -> GatewayEntry {
        GatewayEntry {
            // A last resort never reports that it is ready. The other hosts recognise it by the text of its error.
            ready: self.candidacy.is_ready(now) && self.error.is_none(),
            is_active: self.candidacy.is_chosen(),
            since: self.since,
            error: self.error.as_ref().map(ToString::to_string),
        }
    }
}

/// Returns the gateway routes for a container with these labels and addresses. Of two gateways to one subnet, the first
/// by name wins.
pub(crate) fn routes(all: &[Arc<Gateway>], labels: Option<&Labels>, addresses: &[IpAddr]) -> BTreeMap<Cidr, IpAddr> {
    let mut routes = BTreeMap::new();
    let Some(labels) = labels else {
        return routes;
    };
    for gateway in all.iter().filter(|gateway| gateway.user(labels, addresses).is_some()) {
        let Some(inner) = gateway.inner() else {
            continue;
        };
        for subnet in &gateway.spec().to {
            routes.entry(*subnet).or_insert(inner.addr());
        }
    }
    routes
}

/// Returns the gateway that represents a service's floating address, if the service has one.
pub(crate) fn floating(service: &Service) -> Option<Gateway> {
    Gateway::floating(&service.spec().name, service.publication()?)
}

/// Refuses an outer address at which some host is connected, or that a service's floating address would share with
/// another service or a gateway.
pub(crate) fn ensure_free_address(
    gateway: &Gateway,
    services: &[Arc<Service>],
    gateways: &[Arc<Gateway>],
    mesh: &Mesh,
) -> Result<(), Failure> {
    const HINT: &str = "choose a free address of the hosts' LAN";
    let Some(address) = gateway.spec().address else {
        return Ok(());
    };

    let mut others: Vec<Arc<Gateway>> = services.iter().filter_map(|service| floating(service)).map(Arc::new).collect();
    // Only a floating address, which has no inner half, is compared with gateways: those may share an address.
    if gateway.inner().is_none() {
        others.extend_from_slice(gateways);
    }
    for other in others {
        if other.spec().name != gateway.spec().name && other.spec().address == Some(address) {
            let error = format!("{} has this address already", other.spec().name.replace(':', " "));
            return Err(Failure::taken(error).hint(HINT));
        }
    }

    let links = mesh.links();
    let remote_links = links.info().keys().flat_map(|peer| links.of(*peer));
    for (host, link) in links.published().chain(remote_links) {
        if link.address.ip().to_canonical() == address {
            return Err(Failure::taken(format!("the host {} has this address itself", mesh.nickname(host))).hint(HINT));
        }
    }
    Ok(())
}
