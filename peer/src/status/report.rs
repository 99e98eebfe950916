//! The status report: the parts' data in the API's types, gathered in one pass so that it is consistent.

use std::collections::BTreeSet;

use weft_api::codes::{Code, Codes, Diagnosis};
use weft_api::monitoring::Problem;
use weft_api::survey::{Host, Silence, Silent, Survey};
use weft_api::{ContainerId, Report, report as out};
use weft_router::frames::macs::table::ClaimKind;
use weft_wire::PeerName;

use super::Status;
use crate::convert::{self, Diagnosed, RemedySettings};
use crate::{DatapathChanges, Now};

/// The maximum number of connections, targets, waiting containers and warnings in a survey's answer, so that it fits
/// one message.
const MAX_SURVEY_ITEMS: usize = 512;

/// Counters that are not part of the report.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counters {
    /// The number of connections that ended after they were established.
    pub terminations: u64,
    /// The number of times that frames to a peer changed their datapath.
    pub datapath_changes: DatapathChanges,
}

impl Status<'_> {
    /// Returns the status report, without the data plane's drops and the resolver's upstream servers, which only the
    /// host knows.
    pub fn report(&self, now: Now) -> Report {
        let connections = self.connections(now);
        let (targets, target_diagnoses) = self.targets(&connections);
        let (connections, connection_diagnoses) = connections;
        // Missing connections come first.
        let warnings = [self.missing_hosts(now), self.impaired_links(), self.own_warnings(now)].concat();

        let ipam = self.mesh.ipam();
        let nicknames = self.mesh.nicknames();
        let default = ipam.default_allocator();
        let other_pools = ipam.iter().filter(|pool| Some(pool.pool()) != default.map(|default| default.pool()));
        let unlabelled = self
            .containers
            .endpoints
            .interfaces()
            .filter(|interface| self.containers.labels(&interface.container).is_none());
        let router = self.router_report(connections, targets, now);
        let mut report = Report::new(self.config.version.to_owned(), router, self.network());
        report.ipam = default.map(|pool| convert::ipam(pool, &nicknames));
        report.pools = other_pools.map(|pool| convert::ipam(pool, &nicknames)).collect();
        report.dns = self.dns_report();
        report.copied_state.clone_from(&self.config.copied_state);
        report.networks = self.networks.report();
        report.policies = self.derived.selectors.policies.len();
        report.unlabelled = unlabelled.map(|interface| interface.container.to_string()).collect();
        report.kubernetes = self.cluster.report();
        report.warnings = warnings.iter().map(Problem::to_string).collect();
        report.codes = codes(&warnings, connection_diagnoses, target_diagnoses);
        if let Some(why) = self.outbox.disk.failure() {
            self.mark_blocked_by_disk(&mut report, why);
        }
        report
    }

    /// Returns the counters that the metrics need in addition to the report and the mesh.
    pub fn counters(&self) -> Counters {
        Counters { terminations: self.upkeep.terminations, datapath_changes: self.datapaths.changes() }
    }

    /// Marks waiting requests as blocked by the disk. Other peers cannot help then, and removing them would do harm.
    fn mark_blocked_by_disk(&self, report: &mut Report, why: &str) {
        let waits_for = format!("waiting for the disk of this host: {why}");
        for pool in report.ipam.iter_mut().chain(&mut report.pools) {
            pool.fenced = false;
            for pending in &mut pool.pending {
                pending.waits_for.clone_from(&waits_for);
            }
        }
        if let Some(pool) = &mut report.ipam {
            pool.pending.extend(self.outbox.waiting_containers().map(|container| out::Pending {
                container: container.clone(),
                wants: "an address".to_owned(),
                waits_for: waits_for.clone(),
            }));
        }
    }

    /// Builds this host's description for a survey.
    pub(crate) fn describe(&self, now: Now) -> Host {
        let mut host = self.describe_faults(now);
        host.names = format!("{:016x}", self.mesh.names().checksum());
        host.codes.objects = Some(format!("{:016x}", self.objects.checksum_of_operators()));
        host
    }

    /// Returns the survey that this host can fill in by itself: the others are as gossip describes them.
    pub(crate) fn survey_without_asking(&self, now: Now) -> Survey {
        let mut survey = Survey::default();
        survey.hosts.push(self.describe_faults(now));
        let mut nicknames = self.mesh.nicknames();
        let reachable = self.mesh.reachable();
        for name in self.mesh.other_hosts() {
            let nickname = nicknames.remove(&name).unwrap_or_default();
            if !reachable.contains(&name) {
                survey.silent.push(Silent { name, nickname, why: Silence::Unreachable });
            } else if let Some(info) = self.mesh.links().info().get(&name) {
                survey.hosts.push(Host::new(name, nickname, self.config.version.to_owned(), info.mtu, info.port));
            }
        }
        survey
    }

    /// Builds this host's description without the checksums.
    fn describe_faults(&self, now: Now) -> Host {
        let nicknames = self.mesh.nicknames();
        let connections = self.connections(now);
        let (targets, target_diagnoses) = self.targets(&connections);
        let (connections, mut connection_diagnoses) = connections;
        for (connection, diagnosis) in connections.iter().zip(&mut connection_diagnoses) {
            let is_established = connection.state == out::ConnectionState::Established;
            if !is_established && connection.peer.is_some_and(|peer| self.shares_no_ip_version(peer)) {
                *diagnosis = Some(Code::Unneeded.into());
            }
        }
        let warnings = truncate_for_survey(self.own_warnings(now));
        let pending = self.mesh.ipam().iter().flat_map(|pool| convert::ipam(pool, &nicknames).pending);
        let mut host = self.identify();
        host.pending = pending.take(MAX_SURVEY_ITEMS).collect();
        host.targets = truncate_for_survey(targets);
        host.connections = truncate_for_survey(connections);
        host.warnings = warnings.iter().map(Problem::to_string).collect();
        host.codes = codes(&warnings, truncate_for_survey(connection_diagnoses), truncate_for_survey(target_diagnoses));
        host.codes.load = Some(self.upkeep.load);
        host
    }

    /// Returns whether a host's links have only IPv4 and this one's only IPv6, or the reverse.
    fn shares_no_ip_version(&self, host: PeerName) -> bool {
        let links = self.mesh.links();
        let [ours, theirs] = [Vec::from_iter(links.published()), Vec::from_iter(links.of(host))].map(|links| {
            let established = links.into_iter().filter(|(_, link)| link.established);
            BTreeSet::from_iter(established.map(|(_, link)| link.address.ip().to_canonical().is_ipv4()))
        });
        !ours.is_empty() && !theirs.is_empty() && ours.is_disjoint(&theirs)
    }

    /// Builds the part of this host's description that says who it is.
    pub(crate) fn identify(&self) -> Host {
        let nickname = self.mesh.info().nickname.to_string();
        let version = self.config.version.to_owned();
        Host::new(self.mesh.name(), nickname, version, self.config.mesh.mtu, self.config.mesh.port)
    }

    fn router_report(
        &self,
        connections: Vec<out::Connection>,
        target_status: Vec<out::TargetStatus>,
        now: Now,
    ) -> out::Router {
        let config = &self.config.mesh;
        let routes = self.mesh.router().routes();
        let peers = self.peers();
        out::Router {
            protocol: format!("weft {}", weft_wire::control::PROTOCOL),
            name: self.mesh.name(),
            nickname: self.mesh.info().nickname.to_string(),
            encryption: out::Encryption::Enabled,
            certificates: self.mesh.router().member().is_some_and(|member| member.is_enforced),
            discovery: config.discovery,
            cluster: config.cluster.clone(),
            port: config.port,
            targets: target_status.iter().map(|status| status.target.clone()).collect(),
            target_status,
            connections,
            down: self.down(&peers),
            peers,
            trusted_subnets: config.trusted.clone(),
            unicast_routes: routes
                .unicast
                .iter()
                .map(|(&destination, &via)| out::UnicastRoute { destination, via })
                .collect(),
            flood_routes: routes
                .flood()
                .iter()
                .map(|(&origin, via)| out::FloodRoute { origin, via: via.clone() })
                .collect(),
            macs: self.macs(now),
            drops: Default::default(),
        }
    }

    /// Returns the status and diagnosis of each target.
    fn targets(&self, connections: &Diagnosed<out::Connection>) -> Diagnosed<out::TargetStatus> {
        let targets = self.mesh.router().targets().into_iter();
        targets.map(|target| convert::target(target, &self.remedy_settings(), connections)).unzip()
    }

    pub(super) fn connections(&self, now: Now) -> Diagnosed<out::Connection> {
        let connections = self.mesh.router().connections().into_iter();
        connections.map(|status| convert::connection(status, &self.remedy_settings(), now.instant)).unzip()
    }

    fn remedy_settings(&self) -> RemedySettings {
        RemedySettings {
            port: self.config.mesh.port,
            password: self.config.mesh.password,
            certificate: self.trust.is_enforced(),
        }
    }

    fn peers(&self) -> Vec<out::Peer> {
        let links = self.mesh.links();
        let mut known = BTreeSet::from([self.mesh.name()]);
        known.extend(self.mesh.router().topology().peers());
        known.extend(links.info().keys());
        let nicknames = self.mesh.nicknames();

        let mut peers = Vec::new();
        for name in known {
            let (info, peer_links): (_, Vec<_>) = if name == self.mesh.name() {
                (Some(self.mesh.info()), links.published().collect())
            } else {
                (links.info().get(&name), links.of(name).collect())
            };
            let peer_links = peer_links.into_iter().map(|(to, link)| out::Link {
                peer: to,
                nickname: nicknames.get(&to).cloned().unwrap_or_default(),
                address: link.address.to_string(),
                outbound: link.outbound,
                established: link.established,
            });
            peers.push(out::Peer {
                name,
                nickname: nicknames.get(&name).cloned().unwrap_or_default(),
                uid: info.map_or_default(|info| info.uid.to_string()),
                version: info.map(|info| info.version.clone()),
                links: peer_links.collect(),
                reachable: self.mesh.reach(name),
            });
        }
        peers
    }

    /// Returns the hosts that are down and not among these peers.
    fn down(&self, peers: &[out::Peer]) -> Vec<out::Down> {
        let mut down = self.mesh.down();
        if down.is_empty() {
            return Vec::new();
        }
        for peer in peers {
            down.remove(&peer.name);
        }
        let nicknames = self.mesh.nicknames();
        down.into_iter()
            .map(|name| out::Down { name, nickname: nicknames.get(&name).cloned().unwrap_or_default() })
            .collect()
    }

    fn macs(&self, now: Now) -> Vec<out::Mac> {
        let macs = self.mesh.macs();
        let nicknames = self.mesh.nicknames();
        macs.table()
            .iter()
            .map(|entry| {
                let peer = entry.location.peer().unwrap_or(self.mesh.name());
                out::Mac {
                    mac: entry.mac,
                    peer,
                    nickname: nicknames.get(&peer).cloned().unwrap_or_default(),
                    known: match entry.claim {
                        Some(ClaimKind::Registered) => out::Known::Registered,
                        Some(ClaimKind::Learned) => out::Known::Told,
                        None => out::Known::Seen,
                    },
                    addresses: macs.bindings().addresses(entry.network, entry.mac, entry.location).collect(),
                    age_s: now.since(entry.last_seen).as_secs(),
                }
            })
            .collect()
    }

    fn dns_report(&self) -> Option<out::Dns> {
        let dns = self.config.dns.as_ref()?;
        let names = self.resolvable_names();
        let entries = names.records().filter_map(|record| {
            Some(out::Name {
                name: record.name.to_string(),
                container: ContainerId::new(record.container.clone()).ok()?,
                origin: record.origin,
                address: record.addr,
            })
        });
        Some(out::Dns {
            domain: dns.domain.to_string(),
            addresses: vec![dns.listen.into()],
            upstream: Vec::new(),
            ttl: dns.ttl,
            entries: entries.collect(),
        })
    }
}

fn codes(warnings: &[Problem], connections: Vec<Option<Diagnosis>>, targets: Vec<Option<Diagnosis>>) -> Codes {
    let mut codes = Codes::default();
    codes.warnings = warnings.iter().map(Problem::diagnosis).collect();
    codes.connections = connections;
    codes.targets = targets;
    codes
}

/// Truncates a list to the length that a survey's answer can hold.
fn truncate_for_survey<T>(mut all: Vec<T>) -> Vec<T> {
    all.truncate(MAX_SURVEY_ITEMS);
    all
}
