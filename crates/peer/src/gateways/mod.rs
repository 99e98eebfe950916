//! Which host carries each gateway.
//!
//! ```text
//!   this host's uplink, and what other peers publish of theirs ──▶ Candidacy ──▶ addresses, and word to other peers
//! ```
//!
//! There is no election: the first candidate that is able and reachable carries a gateway. Each host decides locally, so
//! two hosts that cannot see each other may both carry it, each for the containers that it reaches.
//!
//! Rules are installed before the host carries a gateway and stay when it steps down, so no packet bypasses them.

mod backends;
mod candidacy;
mod handover;
mod holder;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::info;
use weft_api::report::Reach;
use weft_api::{Cidr, gateway as api};
use weft_desired::gateway::{Gateway, Rank};
use weft_desired::nft::Ip;
use weft_desired::policy::{Container, Labels};
use weft_desired::service::Service;
use weft_desired::{GatewayInstance, GatewayStatus, GatewayTrouble, Part, Subject};
use weft_gossip::{CarrierEntry, Entry, Topic};
use weft_wire::PeerName;

use self::backends::Backends;
use self::candidacy::{Candidacy, Own, Rival};
pub(crate) use self::handover::HandedGateway;
use self::holder::Holder;
use crate::kernel::Kernel;
use crate::mesh::Mesh;
use crate::objects::Objects;
use crate::{Failure, Now};

/// How long a gateway's addresses are announced to LAN neighbours after another host had them: an announcement may be lost.
const ANNOUNCE_TIME: Duration = Duration::from_secs(6);
/// How many hosts are named that cannot carry a gateway.
const MAX_NAMED: usize = 4;

/// The candidates for all gateways.
#[derive(Debug, Default)]
pub(crate) struct Gateways {
    /// Those that this host may carry, by name.
    local: BTreeMap<String, Local>,
    /// What the kernel reports of them.
    status: BTreeMap<String, GatewayStatus>,
    /// What other peers publish of those that they may carry.
    remote: BTreeMap<String, BTreeMap<PeerName, CarrierEntry>>,
    /// How often the kernel or a peer has reported.
    reports: u64,
}

/// This host's part in all gateways, as far as links and rules depend on it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Roles {
    /// The gateways that this host may carry, each with whether it has their addresses.
    candidacies: Vec<(Arc<Gateway>, bool)>,
    with_uplink: Vec<Arc<Gateway>>,
}

/// This host's state for one gateway.
#[derive(Debug, Default)]
struct Local {
    candidacy: Candidacy,
    /// Why it cannot carry it, if so.
    trouble: Option<GatewayTrouble>,
    backends: Backends,
    /// The first version of the gateways' table that has its rules, and the gateway that those are for.
    rules: Option<(u64, Arc<Gateway>)>,
    /// It has the gateway's addresses: from when its rules are in force.
    is_active: bool,
    /// When it began or ceased to carry it, Unix seconds.
    since: u64,
    /// Until when announcements are sent to neighbours.
    announced_until: Option<Instant>,
    /// When each of the others began or ceased to carry it.
    heard: BTreeMap<PeerName, u64>,
    holder: Holder,
}

impl Gateways {
    pub(crate) fn set_status(&mut self, status: BTreeMap<String, GatewayStatus>) {
        self.status = status;
        self.reports += 1;
    }

    /// Counts the reports that call for a review at once. A withdrawal waits for the periodic review, since its peer may
    /// be about to publish anew.
    pub(crate) fn reports(&self) -> u64 {
        self.reports
    }

    /// This host's part in `all` gateways, as of the last review.
    pub(crate) fn roles(&self, all: &[Arc<Gateway>]) -> Roles {
        let own = all.iter().filter(|gateway| self.local.contains_key(&gateway.spec().name));
        Roles {
            candidacies: own.map(|gateway| (gateway.clone(), self.is_active(gateway))).collect(),
            with_uplink: self.with_uplink(all),
        }
    }

    /// Another peer has published or withdrawn its state for a gateway.
    pub(crate) fn set_remote(&mut self, peer: PeerName, name: String, entry: Option<CarrierEntry>) {
        self.reports += u64::from(entry.is_some());
        let peers = self.remote.entry(name).or_default();
        match entry {
            Some(entry) => peers.insert(peer, entry),
            None => peers.remove(&peer),
        };
        self.remote.retain(|_, peers| !peers.is_empty());
    }

    /// A peer is gone.
    pub(crate) fn forget(&mut self, peer: PeerName) {
        self.remote.retain(|_, peers| {
            peers.remove(&peer);
            !peers.is_empty()
        });
    }

    /// Decides which of `all` gateways this host carries, and publishes that. `yields` is [`crate::Rule::Ranks`].
    pub(crate) fn review(&mut self, all: &[Arc<Gateway>], kernel: &Kernel, yields: bool, mesh: &mut Mesh, now: Now) {
        let mut before = std::mem::take(&mut self.local);
        for gateway in all {
            let name = &gateway.spec().name;
            let status = self.status.get(name);
            let rules = kernel
                .trouble(Part::GatewayRules, &Subject::Host)
                .or_else(|| kernel.trouble(Part::GatewayRules, &Subject::Object(name.clone())))
                .map(|why| GatewayTrouble::Other(why.to_owned()));
            let backends = Backends::of(gateway, &kernel.desired.services);
            let lacks_backends = match backends {
                Backends::Available => false,
                Backends::NoneLocal => true,
                // Who else has an IPv6 address cannot be asked, so any host that is missing may.
                Backends::NoneReached => {
                    gateway.ip() == Ip::V6
                        && mesh.other_hosts().into_iter().any(|host| mesh.reach(host) == Reach::Unreachable)
                }
            };
            let trouble =
                rules.or_else(|| status?.trouble.clone()).or(lacks_backends.then_some(GatewayTrouble::NoBackend));
            let Some(rank) = ranked(gateway, mesh.name(), trouble.as_ref(), mesh) else {
                continue;
            };
            let mut local = Local { trouble, backends, ..before.remove(name).unwrap_or_default() };
            let own = Own {
                rank,
                can: status.is_some() && is_able(local.trouble.as_ref()),
                // Nobody is waited for to give an ingress address up.
                has: gateway.is_ingress() || status.is_some_and(|status| status.has_address),
            };
            let rivals = if yields { self.rivals(gateway, mesh) } else { Vec::new() };
            local.review(gateway, own, &rivals, kernel, now);
            let others = self.within_reach(gateway, mesh).map(|(_, entry)| entry);
            local.holder.review(local.trouble.as_ref(), others, now.instant);
            if status.is_some() && !gateway.is_ingress() {
                mesh.publish(Entry::Carrier(name.clone(), local.entry(now.instant)), now.instant);
            }
            self.local.insert(name.clone(), local);
        }
        for name in before.into_keys() {
            mesh.withdraw(&Topic::Carrier(name), now.instant);
        }
        self.watch_carriers(mesh, now.instant);
    }

    /// Probes the peers that carry gateways frequently, so that their failure is noticed within seconds.
    fn watch_carriers(&self, mesh: &mut Mesh, now: Instant) {
        let entries = self.remote.values().flatten();
        let carriers: BTreeSet<PeerName> = entries.filter(|(_, entry)| entry.carries).map(|(peer, _)| *peer).collect();
        for peer in carriers {
            mesh.router.watch_closely(peer, now);
            if self.is_candidate() {
                mesh.router.handle_demand(peer, now);
            }
        }
    }

    /// The other hosts within reach that may carry a gateway, and since when each does or does not carry it.
    fn rivals(&self, gateway: &Gateway, mesh: &Mesh) -> Vec<(Rival, u64)> {
        let rival = |(peer, entry): (PeerName, &CarrierEntry)| {
            let trouble = trouble_of(entry);
            Some((
                Rival {
                    rank: ranked(gateway, peer, trouble.as_ref(), mesh)?,
                    can: is_able(trouble.as_ref()),
                    is_ready: entry.ready || trouble == Some(GatewayTrouble::LastResort),
                },
                entry.since,
            ))
        };
        self.within_reach(gateway, mesh).filter_map(rival).collect()
    }

    fn within_reach(&self, gateway: &Gateway, mesh: &Mesh) -> impl Iterator<Item = (PeerName, &CarrierEntry)> {
        let entries = self.remote.get(&gateway.spec().name).into_iter().flatten();
        let routes = &mesh.router().routes().unicast;
        let may_carry =
            |peer: PeerName| mesh.scopes().of(peer).is_none() || mesh.rank(&gateway.spec().hosts, peer).is_some();
        entries
            .filter(move |(peer, _)| routes.contains_key(peer) && may_carry(**peer))
            .map(|(peer, entry)| (*peer, entry))
    }

    /// Whether this host may carry any gateway.
    pub(crate) fn is_candidate(&self) -> bool {
        !self.local.is_empty()
    }

    /// Whether this host is to have a gateway's addresses.
    pub(crate) fn is_active(&self, gateway: &Gateway) -> bool {
        self.local.get(&gateway.spec().name).is_some_and(|local| local.is_active)
    }

    /// Why this host cannot carry a gateway, if so.
    pub(crate) fn own_trouble(&self, gateway: &Gateway) -> Option<&GatewayTrouble> {
        self.local.get(&gateway.spec().name)?.trouble.as_ref()
    }

    /// Those of `all` gateways that this host may carry.
    pub(crate) fn instances(
        &self,
        all: &[Arc<Gateway>],
        containers: impl Fn() -> Vec<Arc<Container>>,
        now: Instant,
    ) -> Vec<GatewayInstance> {
        let instance = |gateway: &Arc<Gateway>| {
            let local = self.local.get(&gateway.spec().name)?;
            Some(GatewayInstance {
                gateway: gateway.clone(),
                is_active: local.is_active,
                announces: local.announced_until.is_some_and(|until| now < until),
                probes: !local.holder.may_be_rival(now),
                yields: local.backends == Backends::NoneReached,
                users: match (local.is_active, gateway.spec().address, gateway.inner()) {
                    (true, Some(_), Some(_)) => gateway.users(&containers()).collect(),
                    _ => Vec::new(),
                },
            })
        };
        all.iter().filter_map(instance).collect()
    }

    /// Those of `all` gateways that need rules here: this host may carry them, and their uplinks are not known to be down.
    pub(crate) fn with_uplink(&self, all: &[Arc<Gateway>]) -> Vec<Arc<Gateway>> {
        let has_uplink = |name: &String| {
            self.local.contains_key(name) && self.status.get(name).is_none_or(|status| is_able(status.trouble.as_ref()))
        };
        all.iter().filter(|gateway| has_uplink(&gateway.spec().name)).cloned().collect()
    }

    /// Who carries a gateway, as far as this host is concerned.
    pub(crate) fn carrier(&self, gateway: &Gateway, mesh: &Mesh) -> Option<api::Carrier> {
        let own = self.local.get(&gateway.spec().name).filter(|local| local.candidacy.carries());
        let others = self.within_reach(gateway, mesh).filter(|(_, entry)| entry.carries);
        let (Rank(_, peer), since) = others
            .map(|(peer, entry)| (peer, entry.since))
            .chain(own.map(|local| (mesh.name(), local.since)))
            .filter_map(|(peer, since)| Some((mesh.rank(&gateway.spec().hosts, peer)?, since)))
            .min()?;
        Some(api::Carrier { peer, nickname: mesh.nickname(peer).to_owned(), since })
    }

    /// What is wrong with a gateway.
    pub(crate) fn trouble(&self, gateway: &Gateway, mesh: &Mesh) -> Vec<String> {
        let (spec, carrier) = (gateway.spec(), self.carrier(gateway, mesh).map(|carrier| carrier.peer));
        let is_carried = carrier.is_some();
        let mut trouble = Vec::new();
        if !is_carried {
            trouble.push("no host carries it".to_owned());
        }
        // If any host may carry it, most do not need to be able to.
        if !is_carried || !spec.hosts.is_empty() {
            let own = self.local.get(&spec.name).map(|local| (mesh.name(), local.trouble.clone()));
            let others = self.within_reach(gateway, mesh).map(|(peer, entry)| (peer, trouble_of(entry)));
            let all: Vec<_> = own.into_iter().chain(others).collect();
            // Where all go by their default routes, that is the way.
            let has_better = all.iter().any(|(peer, why)| Some(*peer) == carrier && why.is_none());
            let unable = |(peer, why): (PeerName, Option<GatewayTrouble>)| {
                let why = why.filter(|why| has_better || !is_able(Some(why)))?;
                if is_carried && why == GatewayTrouble::NoBackend {
                    return None;
                }
                Some(format!("{} cannot carry it: {why}", mesh.nickname(peer)))
            };
            trouble.extend(all.into_iter().filter_map(unable).take(MAX_NAMED));
        }
        if let Some(address) = spec.address.filter(|_| self.status.get(&spec.name).is_some_and(|own| own.is_contested))
        {
            trouble.push(format!(
                "another machine answers for {address} beside {}, so connections may fail: `arping {address}` from a third one shows its MAC",
                mesh.nickname(mesh.name())
            ));
        }
        trouble.extend(missing_hosts(&spec.hosts, mesh));
        trouble
    }
}

/// What is wrong with those of these hosts that are unknown or out of reach.
pub(crate) fn missing_hosts(hosts: &[String], mesh: &Mesh) -> Vec<String> {
    let nicknames = mesh.nicknames();
    let missing = |host: &String| match nicknames
        .iter()
        .find(|(name, nickname)| *nickname == host || name.to_string() == *host)
    {
        None => Some(format!("no host {host} is known: `weft host list` lists the known hosts")),
        Some((name, _)) => (mesh.reach(*name) == Reach::Unreachable).then(|| format!("{host} is not connected")),
    };
    hosts.iter().filter_map(missing).collect()
}

/// The trouble that another host publishes.
fn trouble_of(entry: &CarrierEntry) -> Option<GatewayTrouble> {
    entry.trouble.as_deref().map(GatewayTrouble::from_wire)
}

/// Whether a host that reports this can carry a gateway, if only as a last resort.
fn is_able(trouble: Option<&GatewayTrouble>) -> bool {
    trouble.is_none_or(|why| *why == GatewayTrouble::LastResort)
}

/// A host's rank, with the last resorts behind all others.
fn ranked(gateway: &Gateway, peer: PeerName, trouble: Option<&GatewayTrouble>, mesh: &Mesh) -> Option<Rank> {
    if gateway.is_ingress() {
        return Some(Rank(0, peer));
    }
    let Rank(place, peer) = mesh.rank(&gateway.spec().hosts, peer)?;
    let behind = if trouble == Some(&GatewayTrouble::LastResort) { gateway.spec().hosts.len() + 1 } else { 0 };
    Some(Rank(place + behind, peer))
}

impl Local {
    fn review(&mut self, gateway: &Arc<Gateway>, own: Own, rivals: &[(Rival, u64)], kernel: &Kernel, now: Now) {
        let carried = self.candidacy.carries();
        let candidates: Vec<Rival> = rivals.iter().map(|(rival, _)| *rival).collect();
        let carries = self.candidacy.review(own, &candidates, now.instant);
        let mut has_moved = carries && !carried;
        for (rival, since) in rivals {
            // It may have carried the gateway while it was out of reach, and neighbours believe so still.
            has_moved |= self.heard.insert(rival.rank.1, *since) != Some(*since);
        }
        if has_moved {
            self.announced_until = Some(now.instant + ANNOUNCE_TIME);
        }
        if carries != carried {
            info!(gateway = gateway.spec().name, carries, "this host's role has changed");
            self.since = now.unix_seconds();
        }
        // A gateway does not wait for the rules of each container that comes.
        let table = &kernel.desired.gateway_rules;
        let first = self.rules.take().filter(|(_, ruled)| ruled == gateway);
        self.rules =
            table.gateways.contains(gateway).then(|| first.unwrap_or_else(|| (table.version(), gateway.clone())));
        let is_ruled = self.rules.as_ref().is_some_and(|(version, _)| kernel.has_applied(Part::GatewayRules, *version));
        self.is_active = carries && (self.is_active || is_ruled);
    }

    fn entry(&self, now: Instant) -> CarrierEntry {
        CarrierEntry {
            // Release 0.2.0 would step back for a last resort that is ready, which steps back for it.
            ready: self.candidacy.is_ready(now) && self.trouble.is_none(),
            carries: self.candidacy.carries(),
            since: self.since,
            trouble: self.trouble.as_ref().map(ToString::to_string),
        }
    }
}

/// The gateway routes for a container with these labels and addresses; of two gateways to one subnet, the first by name wins.
pub(crate) fn routes(all: &[Arc<Gateway>], labels: Option<&Labels>, addresses: &[IpAddr]) -> BTreeMap<Cidr, IpAddr> {
    let mut routes = BTreeMap::new();
    for gateway in all.iter().filter(|gateway| labels.is_some_and(|labels| gateway.user(labels, addresses).is_some())) {
        for (to, inner) in gateway.spec().to.iter().filter_map(|to| Some((*to, gateway.inner()?))) {
            routes.entry(to).or_insert(inner.addr());
        }
    }
    routes
}

/// Refuses an outer address at which some host is connected to, or that a service and something else would share.
pub(crate) fn ensure_free_address(gateway: &Gateway, objects: &Objects, mesh: &Mesh) -> Result<(), Failure> {
    let floating = objects.all::<Service>().filter_map(|it| Gateway::floating(&it.spec().name, it.publication()?));
    let gateways = objects.all::<Gateway>().filter(|_| gateway.inner().is_none());
    let mut others = floating.map(Arc::new).chain(gateways).filter(|other| other.spec().name != gateway.spec().name);
    if let Some(other) =
        others.find(|other| other.spec().address.is_some_and(|addr| Some(addr) == gateway.spec().address))
    {
        let error = format!("{} has this address already", other.spec().name.replace(':', " "));
        return Err(Failure::taken(error).hint("choose a free address of the hosts' LAN"));
    }
    let links = mesh.links();
    let mut all = links.published().chain(links.info().keys().flat_map(|peer| links.of(*peer)));
    match all.find(|(_, link)| Some(link.address.ip().to_canonical()) == gateway.spec().address) {
        Some((owner, _)) => Err(Failure::taken(format!("the host {} has this address itself", mesh.nickname(owner)))
            .hint("choose a free address of the hosts' LAN")),
        None => Ok(()),
    }
}
