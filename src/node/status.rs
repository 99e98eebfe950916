//! The status report: the state machines' data, converted to the API's types.
//!
//! It is built on request in one pass, so that its parts are consistent. Nothing here changes any state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use crate::resolver::Resolver;
use weft_api::report as out;
use weft_api::types::Network;
use weft_api::{Cidr, ContainerId, Report};
use weft_cli::greeting::OPEN;
use weft_ipam::Allocator;
use weft_peer::Duplicate;
use weft_router::TargetState;
use weft_router::frames::macs::table::{Kind, MacEntry};
use weft_wire::{NetworkKey, PeerName};

use super::{Node, default_ranges};
use crate::convert::{self, Reasons};
use crate::metrics::{self, Counts};

pub(super) const ALONE: &str =
    "no peer is connected: containers of this host reach only each other";
/// How many lost peers are named.
const MAX_LOST: usize = 8;

impl Node {
    pub(super) fn report(&self) -> Report {
        let default = self.peer.ipam.default_allocator();
        let is_further = |a: &&Allocator| Some(a.pool()) != default.map(Allocator::pool);
        let further = self.peer.ipam.iter().filter(is_further);
        let set_aside = self.persisted.set_aside.as_ref();
        Report {
            version: self.config.version.to_owned(),
            router: self.router_report(),
            ipam: default.map(|a| self.ipam_report(a)),
            pools: further.map(|a| self.ipam_report(a)).collect(),
            dns: self.dns_report(),
            network: self.network(),
            copied_state: set_aside.map(|path| path.display().to_string()),
            networks: self.network_report(),
            policies: self.policies.all().count(),
            unlabelled: self.unlabelled(),
            kubernetes: self.cluster.report(),
            // Missing connections come first.
            warnings: [self.lost(), self.own_warnings()].concat(),
        }
    }

    pub(super) fn metrics(&self) -> String {
        let resolver = self.names.resolver.as_ref();
        let counts = Counts {
            data: self.data.counters(),
            terminations: self.mesh.terminations,
            relayed_dropped: self.peer.router.relayed_dropped(),
            turned_away: self.peer.router.turned_away(),
            longest_turn: self.turns.longest(),
            gossip: self.peer.gossip_counters(),
            left_out: self.peer.left_out(),
            datapath_changes: self.datapaths.changes,
            is_ready: self.not_ready().is_none(),
            queries: resolver.map(|r| r.counters().collect()).unwrap_or_default(),
        };
        metrics::render(&self.report(), &counts)
    }

    pub(super) fn network(&self) -> Network {
        let ipam = &self.config.ipam;
        let mut subnets = ipam.default_subnets.iter().map(convert::api_cidr);
        Network {
            key: NetworkKey::Default,
            number: 0,
            bridge: self.config.host.bridge.clone(),
            mtu: self.config.mesh.mtu,
            fast: self.config.fast_datapath().off.is_none(),
            dns: self.config.dns.as_ref().map(|dns| dns.address()),
            domain: self.config.dns.as_ref().map(|dns| dns.domain.to_string()),
            default_subnet: subnets.next(),
            default_subnet6: subnets.next(),
            pool: ipam.pools.first().map(convert::api_cidr),
            gateways: self.gateways(),
        }
    }

    /// The host's addresses that containers use as their gateway, once it forwards for them.
    fn gateways(&self) -> Vec<Cidr> {
        let exposed = self.persisted.state.exposed.iter();
        let gateways = exposed.filter(|exposed| exposed.gateway && self.host.is_exposing());
        gateways
            .filter_map(|exposed| exposed.cidr.parse().ok())
            .collect()
    }

    fn router_report(&self) -> out::Router {
        let routes = self.peer.router.routes();
        let (targets, connections) = (self.peer.router.targets(), self.connections());
        out::Router {
            protocol: format!("weft {}", weft_wire::control::PROTOCOL),
            name: self.config.name,
            nickname: self.config.nickname.to_string(),
            encryption: if self.config.mesh.password {
                out::Encryption::Enabled
            } else {
                out::Encryption::Open
            },
            discovery: self.config.mesh.discovery,
            cluster: self.config.mesh.cluster.clone(),
            port: self.config.mesh.port,
            targets: targets.iter().map(|t| t.target.to_string()).collect(),
            target_status: self.target_status(&connections),
            connections,
            peers: self.peers(),
            trusted_subnets: self.config.mesh.trusted.clone(),
            unicast_routes: routes
                .unicast
                .iter()
                .map(|(&destination, &via)| out::UnicastRoute { destination, via })
                .collect(),
            flood_routes: routes
                .flood()
                .iter()
                .map(|(&origin, via)| out::FloodRoute {
                    origin,
                    via: via.clone(),
                })
                .collect(),
            macs: self.mac_report(),
            drops: self.drops(),
        }
    }

    /// What became of each address that is dialled.
    pub(super) fn target_status(&self, connections: &[out::Connection]) -> Vec<out::TargetStatus> {
        let (targets, reasons) = (self.peer.router.targets().into_iter(), self.reasons());
        let status = targets.map(|target| convert::target(target, &reasons, connections));
        status.collect()
    }

    fn reasons(&self) -> Reasons {
        Reasons {
            port: self.config.mesh.port,
            password: self.config.mesh.password,
        }
    }

    pub(super) fn connections(&self) -> Vec<out::Connection> {
        let (now, reasons) = (Instant::now(), self.reasons());
        self.peer
            .router
            .connections()
            .into_iter()
            .map(|c| convert::connection(c, &reasons, now))
            .collect()
    }

    fn peers(&self) -> Vec<out::Peer> {
        let (links, own) = (self.peer.links(), self.config.name);
        let mut known = BTreeSet::from([own]);
        known.extend(self.peer.router.topology().peers());
        known.extend(links.info().keys());
        let own_info = self.config.peer_info();
        let nicknames = self.nicknames();
        let nick = |name: PeerName| nicknames.get(&name).cloned().unwrap_or_default();
        let peer = |name: PeerName| {
            let (info, links): (_, Vec<_>) = match name == own {
                true => (Some(&own_info), links.published().collect()),
                false => (links.info().get(&name), links.of(name).collect()),
            };
            let links = links.into_iter().map(|(to, link)| out::Link {
                peer: to,
                nickname: nick(to),
                address: link.address.to_string(),
                outbound: link.outbound,
                established: link.established,
            });
            out::Peer {
                name,
                nickname: nick(name),
                uid: info.map(|info| info.uid.to_string()).unwrap_or_default(),
                version: info.map(|info| info.version.clone()),
                links: links.collect(),
                reachable: self.reach(name),
            }
        };
        known.into_iter().map(peer).collect()
    }

    pub(super) fn reach(&self, peer: PeerName) -> out::Reach {
        if peer == self.config.name {
            return out::Reach::Us;
        }
        match self.peer.router.routes().unicast.get(&peer) {
            None => out::Reach::Unreachable,
            Some(via) if *via == peer => out::Reach::Direct,
            Some(via) => out::Reach::Via(*via),
        }
    }

    /// The peers that own addresses, whether they are still known otherwise or not.
    pub(super) fn address_owners(&self) -> BTreeSet<PeerName> {
        let owners = self.peer.ipam.iter().flat_map(|pool| pool.status().owners);
        owners.map(|owner| owner.peer).collect()
    }

    /// The display names of these peers.
    pub(super) fn called(&self, peers: impl Iterator<Item = PeerName>) -> Vec<String> {
        let nicknames = self.nicknames();
        let called = peers.map(|peer| nicknames.get(&peer).cloned().unwrap_or(peer.to_string()));
        called.collect()
    }

    /// The nicknames of current and former peers, including this one.
    pub(super) fn nicknames(&self) -> BTreeMap<PeerName, String> {
        let mut all = BTreeMap::new();
        let connections = self.peer.router.connections().into_iter();
        for (name, nickname) in connections.filter_map(|c| c.peer) {
            all.insert(name, nickname.to_string());
        }
        for (name, info) in self.peer.links().info() {
            all.insert(*name, info.nickname.to_string());
        }
        all.insert(self.config.name, self.config.nickname.to_string());
        let taken: BTreeSet<String> = all.values().cloned().collect();
        for (name, nickname) in self.peer.links().former() {
            // If a host came back as a new peer, its nickname now refers to that peer.
            if !taken.contains(nickname.as_str()) {
                all.entry(*name).or_insert_with(|| nickname.to_string());
            }
        }
        all
    }

    fn mac_report(&self) -> Vec<out::Mac> {
        let now = Instant::now();
        let nicknames = self.nicknames();
        let macs = self.peer.macs();
        let report = |entry: MacEntry| {
            let (mac, at) = (entry.mac, entry.location);
            let peer = at.peer().unwrap_or(self.config.name);
            out::Mac {
                mac,
                peer,
                nickname: nicknames.get(&peer).cloned().unwrap_or_default(),
                known: match entry.claim {
                    Some(Kind::Registered) => out::Known::Registered,
                    Some(Kind::Learned) => out::Known::Told,
                    None => out::Known::Seen,
                },
                addresses: macs.bindings().addresses(entry.network, mac, at).collect(),
                age_s: now.saturating_duration_since(entry.last_seen).as_secs(),
            }
        };
        macs.table().iter().map(report).collect()
    }

    fn drops(&self) -> BTreeMap<String, u64> {
        let counted = self.data.counters().drops().filter(|(_, count)| *count > 0);
        counted
            .map(|(reason, count)| (reason.label().to_owned(), count))
            .collect()
    }

    pub(super) fn ipam_report(&self, allocator: &Allocator) -> out::Ipam {
        convert::ipam(allocator, &self.nicknames())
    }

    fn dns_report(&self) -> Option<out::Dns> {
        let dns = self.config.dns.as_ref()?;
        let entries = self.peer.names().records().filter_map(|record| {
            Some(out::Name {
                name: record.name.to_string(),
                container: ContainerId::new(record.container.clone()).ok()?,
                origin: record.origin,
                address: record.addr,
            })
        });
        let resolver = self.names.resolver.as_ref();
        Some(out::Dns {
            domain: dns.domain.to_string(),
            addresses: vec![dns.listen.into()],
            upstream: resolver.map(Resolver::upstream).unwrap_or_default(),
            ttl: dns.ttl,
            entries: entries.collect(),
        })
    }

    /// Peers that are to be connected and that no frames reach, with the reason.
    pub(super) fn lost(&self) -> Vec<String> {
        let (connections, targets) = (self.connections(), self.peer.router.targets());
        let mut lost = BTreeMap::new();
        for connection in &connections {
            let target = targets
                .iter()
                .find(|t| t.target.to_string() == connection.address);
            let ourselves = target.is_some_and(|t| t.state == TargetState::Suspended);
            let peer = connection.peer.or(target.and_then(|target| target.peer));
            let reached = peer.is_some_and(|peer| self.reach(peer) != out::Reach::Unreachable);
            // A failed inbound connection is the remote operator's concern.
            let ours = connection.outbound || connection.state == out::ConnectionState::Pending;
            if ours && !ourselves && !reached && !connection.info.is_empty() {
                let who = connection.nickname.as_ref().unwrap_or(&connection.address);
                lost.insert(who.as_str(), connection.info.as_str());
            }
        }
        let up = |c: &out::Connection| c.state == out::ConnectionState::Established;
        let alone = (!lost.is_empty() && !connections.iter().any(up)).then_some(ALONE);
        let lost = lost.into_iter().take(MAX_LOST);
        let lost = lost.map(|(who, why)| format!("{who} is not connected: {why}"));
        alone.map(str::to_owned).into_iter().chain(lost).collect()
    }

    /// Warnings about this host, other than missing connections.
    pub(super) fn own_warnings(&self) -> Vec<String> {
        let mut warnings: Vec<String> = self.host.warnings().collect();
        warnings.extend(self.policies.trouble());
        warnings.extend(self.label_warnings());
        warnings.extend(self.bypass_warnings());
        warnings.extend(self.project_warning());
        warnings.extend(self.cluster.warnings());
        warnings.extend(self.gateway_warnings());
        warnings.extend(self.service_warnings());
        warnings.extend(self.placements.warnings());
        if !self.config.mesh.password {
            warnings.push(OPEN.to_owned());
        }
        if let Some(kept) = &self.persisted.set_aside {
            warnings.push(format!(
                "the state found at the start is another host's, copied with its disk: this is a new peer that owns nothing. The copy is kept as {}",
                kept.display()
            ));
        }
        warnings.extend(self.peer.duplicate().map(Duplicate::warning));
        if let Some(why) = &self.persisted.failure {
            warnings.push(format!(
                "the state cannot be written, so no address is given out: {why}"
            ));
        }
        if self.peer.router.is_crowded(Instant::now()) {
            warnings.push(format!(
                "TCP port {} receives more connections than can be answered, so idle ones are closed early: let only your hosts reach that port",
                self.config.mesh.port
            ));
        }
        let peers = self.peer.links().info();
        for (peer, info) in peers.iter().filter(|(_, i)| i.mtu != self.config.mesh.mtu) {
            warnings.push(format!(
                "{peer} ({}) has MTU {} and we have {}: large frames between us are lost; give all peers the same --mtu",
                info.nickname, info.mtu, self.config.mesh.mtu
            ));
        }
        let ours = &self.config.ipam.pools;
        warnings.extend(default_ranges::warnings(ours, peers.values()));
        for conflict in self.peer.ipam.iter().flat_map(Allocator::conflicts) {
            warnings.push(format!(
                "{} is cut off: {} belongs to a container of {}; `weft status ipam` has the command that gives it a new address",
                conflict.container, conflict.addr, conflict.holder
            ));
        }
        for (pool, peer, why) in self.peer.ipam.conflicting() {
            warnings.push(format!(
                "{peer} takes part in the address range {pool}, and no frames flow to its neighbours: {why}; give all peers ranges that are the same or apart"
            ));
        }
        warnings
    }
}
