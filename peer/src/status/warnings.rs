//! Collects the warnings of this host from its parts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use weft_api::codes::Code;
use weft_api::monitoring::{Problem, SubjectKind};
use weft_api::report::{ConnectionState, Reach};
use weft_ipam::Allocator;
use weft_router::{Reason, Target, TargetState};
use weft_rules::{Part, ReconcileFault, Subject};
use weft_wire::control::RefusalReason;
use weft_wire::weave;

use super::{Status, default_ranges};
use crate::containers::projects;
use crate::warning::{DNS_DOMAIN, MAX_NAMED, too_old};
use crate::{Duplicate, Now, fleet};

/// The time for which the disk of a Kubernetes node may fail before the node is reported as not ready.
const NODE_DISK_FAILURE_GRACE: Duration = Duration::from_secs(60);

impl Status<'_> {
    /// Returns the reason why containers of this host may be without the network; `None` if the host is ready.
    pub fn not_ready_reason(&self, now: Now) -> Option<String> {
        // A node that is not ready starts no pods, so a passing fault of its disk is ignored.
        let grace = if self.cluster.is_node() { NODE_DISK_FAILURE_GRACE } else { Duration::ZERO };
        if let Some(why) = self.outbox.disk.failure_lasting(grace, now) {
            return Some(format!("the state cannot be written: {why}"));
        }
        if let Some(warning) = self.cluster.fence_warning(self.mesh) {
            return Some(warning.to_string());
        }
        if let Err(failure) = self.cluster.ensure_nodes_known(self.mesh) {
            return Some(failure.error);
        }
        if self.mesh.ipam().iter().any(|pool| !pool.status().leased) {
            return Some("no lease: too few electors acknowledge what this host owns".to_owned());
        }
        // A node cannot tell whose fault it is if it reaches no other.
        if self.cluster.is_node() {
            return None;
        }
        self.lost_peers(now).into_iter().find(|lost| lost.code() == Code::Alone).map(|alone| alone.problem)
    }

    /// Returns warnings about neighbours whose paths are worse than they should be.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other reasons are not about paths that frames take")]
    pub(super) fn impaired_links(&self) -> Vec<Problem> {
        let mut without_udp = Vec::new();
        let mut warnings = Vec::new();
        for connection in self.mesh.router().connections() {
            let (Some((peer, _)), Some(reason)) = (connection.peer, connection.reason) else {
                continue;
            };
            let code = match reason.primary() {
                Reason::UdpBlocked(_) => {
                    without_udp.push(peer);
                    continue;
                }
                Reason::Lossy | Reason::LongDatagramsDropped => Code::Lossy,
                Reason::OnBackup(_) => Code::OnBackup,
                Reason::TcpBlocked(_) => Code::TcpBlocked,
                _ => continue,
            };
            let host = self.display_name(peer);
            let text = format!("the link to {host} is impaired: {}", reason.primary());
            warnings.push(Problem::new(code, SubjectKind::Host.named(host), text));
        }
        warnings.truncate(MAX_NAMED);
        if !without_udp.is_empty() {
            let hosts = self.mesh.display_names(without_udp.into_iter().take(MAX_NAMED));
            let port = self.config.mesh.port;
            let text = format!(
                "UDP does not pass between this host and {}, so frames take TCP or a detour, which is slower: open UDP port {port} both ways",
                hosts.join(", ")
            );
            warnings.insert(0, Problem::of_router(Code::UdpBlocked, text));
        }
        warnings
    }

    /// Returns warnings about the lost peers, and then about the other hosts that are down.
    pub(super) fn missing_hosts(&self, now: Now) -> Vec<Problem> {
        let mut warnings = self.lost_peers(now);
        let peers = self.mesh.down();
        let mut down: Vec<_> = self.mesh.display_names(peers.iter().copied()).into_iter().zip(peers).collect();
        down.retain(|(down, _)| warnings.iter().all(|lost| lost.other_host.as_ref() != Some(down)));
        down.sort();
        let unnamed = down.len().saturating_sub(MAX_NAMED);
        for (host, peer) in down.into_iter().take(MAX_NAMED) {
            let remedy = self.trust_report().remedy(peer, &host);
            warnings.push(Problem::of_host(Code::HostDown, &host, format!("{host} is down or unreachable; {remedy}")));
        }
        if unnamed > 0 {
            let text = format!("so are {unnamed} more: `weft host list` names them");
            warnings.push(Problem::of_router(Code::MoreHostsDown, text));
        }
        warnings
    }

    /// Returns warnings about the peers that should be connected but that no frames reach, each with the reason.
    fn lost_peers(&self, now: Now) -> Vec<Problem> {
        let (connections, _) = self.connections(now);
        let targets = self.mesh.router().targets();
        // A dial of a host that is down says no more than that, unless this host reaches nobody.
        let down = if self.trust.is_enforced() && !self.mesh.reachable().is_empty() {
            self.mesh.down()
        } else {
            BTreeSet::new()
        };
        let is_excused =
            |peer| self.mesh.is_ephemeral(peer) || self.upkeep.fleet.is_removed(peer) || down.contains(&peer);
        let excused_addresses: Vec<String> = self
            .mesh
            .router()
            .failed_discovery_dials()
            .filter(|(peer, _)| is_excused(*peer))
            .map(|(_, address)| Target::from(address).to_string())
            .collect();
        let replaced = self.replaced_addresses();
        let is_migrating = self.is_migrating();

        let mut lost = BTreeMap::new();
        for connection in connections.iter().filter(|connection| !replaced.contains(&connection.address)) {
            let target = targets.iter().find(|status| status.target.to_string() == connection.address);
            let is_us = target.is_some_and(|status| status.state == TargetState::Suspended);
            let peer = connection.peer.or(target.and_then(|status| status.peer));
            let is_reached = peer.is_some_and(|peer| self.mesh.reach(peer) != Reach::Unreachable);
            let is_excused = match peer {
                Some(peer) => is_excused(peer),
                None => excused_addresses.contains(&connection.address),
            };
            // A failed inbound connection is the remote operator's concern.
            let is_ours = connection.outbound || connection.state == ConnectionState::Pending;
            // Weave Net accepts a connection and then closes it.
            let last_error = target.and_then(|status| status.last_error.as_ref());
            let is_unmoved =
                is_migrating && peer.is_none() && matches!(last_error, Some(Reason::Mute(_) | Reason::Closed(_)));
            if is_excused || is_us || is_reached || is_unmoved || !is_ours {
                continue;
            }

            // A handshake is no fault, and the route over a new connection follows in a moment.
            let why = match connection.state {
                ConnectionState::Established => None,
                ConnectionState::Pending if connection.peer.is_none() => last_error.map(ToString::to_string),
                ConnectionState::Pending
                | ConnectionState::Retrying
                | ConnectionState::Failed
                | ConnectionState::Connecting => Some(connection.info.clone()).filter(|info| !info.is_empty()),
            };
            let Some(mut why) = why else {
                continue;
            };
            if let Some(status) = target {
                // If other hosts answer, this target may be gone for good.
                if !self.mesh.reachable().is_empty()
                    && last_error.and_then(Reason::refusal) != Some(RefusalReason::NotNamed)
                    && !self.cluster.is_node()
                    && !peer.is_some_and(|_| self.trust.is_enforced())
                {
                    why =
                        format!("{why}; if no host will be at that address again: weft host forget {}", status.target);
                }
            }
            lost.insert(connection.nickname.as_ref().unwrap_or(&connection.address), why);
        }

        let mut warnings = Vec::new();
        if !lost.is_empty() && connections.iter().all(|connection| connection.state != ConnectionState::Established) {
            let text = "no peer is connected: containers of this host reach only each other";
            warnings.push(Problem::of_router(Code::Alone, text));
        }
        for (host, why) in lost.into_iter().take(MAX_NAMED) {
            warnings.push(Problem::of_host(Code::NotConnected, host, format!("{host} is not connected: {why}")));
        }
        warnings
    }

    /// Returns whether the cluster is between `weft migrate start` and `finish`: this is its first host, which shares the
    /// range with Weave Net, or it has replaced Weave Net and reaches a host that listens beside Weave Net's port.
    fn is_migrating(&self) -> bool {
        if self.config.ipam.shared {
            return true;
        }
        let first_host_port = self.config.mesh.port.saturating_add(weave::FIRST_HOST_PORT_OFFSET);
        self.config.bridge == weave::BRIDGE
            && self
                .mesh
                .links()
                .info()
                .iter()
                .any(|(peer, info)| info.port == first_host_port && self.mesh.reach(*peer) != Reach::Unreachable)
    }

    /// Returns the addresses at which a dial for one peer has found another peer that is reachable.
    fn replaced_addresses(&self) -> Vec<String> {
        let mut addresses = Vec::new();
        for connection in self.mesh.router().connections() {
            if let Some(Reason::OtherPeer(found)) = connection.reason
                && self.mesh.reach(found) != Reach::Unreachable
            {
                addresses.extend(connection.target.map(|target| target.to_string()));
            }
        }
        addresses
    }

    /// Returns the warnings about this host, other than missing connections.
    pub(super) fn own_warnings(&self, now: Now) -> Vec<Problem> {
        let mesh = self.mesh;
        let selectors = &self.derived.selectors;
        let mut warnings = Vec::from_iter(self.warnings.lasting().cloned());
        for part in
            [Part::Filter, Part::Links, Part::Containers, Part::Flows, Part::Ranges, Part::Fence, Part::Published]
        {
            warnings.extend(self.kernel.errors(part).iter().filter_map(|error| kernel_warning(part, error)));
        }
        warnings.dedup();

        warnings.extend(self.hosts_in_exposed_subnets(now));
        warnings.extend(self.policy_warning());
        warnings.extend(self.objects.warnings(mesh));
        warnings.extend(self.containers.warnings(selectors));
        warnings.extend(self.closed_paths());
        warnings.extend(self.containers.project_networks.warnings(mesh));
        warnings.extend(self.containers.compose_services.warnings(&self.containers.project_networks, self.homes, mesh));
        let blocked =
            self.networks.docker_bridges().filter(|bridge| bridge.is_routed && bridge.docker.keeps_ports_apart);
        warnings.extend(blocked.map(|bridge| ports_kept_apart(&bridge.docker.network)));
        warnings.extend(
            self.config.dns.as_ref().and_then(|dns| projects::warning(&self.containers.endpoints, mesh, &dns.domain)),
        );
        warnings.extend(self.cluster.warnings(mesh, self.config, now));
        warnings.extend(self.discovery.warnings());
        warnings.extend(self.gateway_warnings());
        warnings.extend(self.service_warnings());
        let throttled = self.container_errors(Subject::Floods).take(MAX_NAMED);
        warnings.extend(throttled.map(|(container, rate)| floods_throttled(&container, &rate)));
        warnings.extend(self.full_subnets());
        warnings.extend(self.warnings.full_mac_table(mesh, now.instant));
        warnings.extend(self.warnings.duplicate_macs.iter().take(MAX_NAMED).cloned());

        if let Some(pairing) = self.pairing {
            warnings.extend(pairing.warnings(mesh, self.objects));
        }
        warnings.extend(self.trust_report().warnings(self.config));
        warnings.extend(self.scope_warnings());
        if let Some(path) = &self.config.copied_state {
            let text = format!(
                "the state found at the start is another host's, copied with its disk: this is a new peer that owns nothing. The copy is kept as {path}"
            );
            warnings.push(Problem::of_router(Code::StateCopied, text));
        }
        warnings.extend(mesh.duplicate().map(Duplicate::warning));
        if let Some(why) = self.outbox.disk.failure() {
            let text = format!("the state cannot be written, so no address is given out: {why}");
            warnings.push(Problem::of_router(Code::StateUnwritable, text));
        }
        warnings.extend(self.mesh_warnings(now));
        warnings
    }

    /// Returns warnings about other hosts whose own addresses this host routes to containers, because it is attached.
    fn hosts_in_exposed_subnets(&self, now: Now) -> Vec<Problem> {
        let exposed = self.exposure.cidrs();
        if exposed.is_empty() {
            return Vec::new();
        }
        let mut warnings = BTreeSet::new();
        let connections = self.connections(now).0;
        let in_use = connections.iter().filter_map(|connection| connection.address.parse::<SocketAddr>().ok());
        // A link may have moved to another address, but the next connection is still made to the target's.
        let targets = self.mesh.router().targets();
        let dialled = targets.iter().filter_map(|status| status.target.host.parse::<IpAddr>().ok());
        for address in in_use.map(|address| address.ip()).chain(dialled) {
            let addr = address.to_canonical();
            if let Some(own) = exposed.iter().find(|own| own.contains(addr)) {
                let subnet = own.subnet();
                let text = format!(
                    "the host at {addr} is inside {subnet}, which this host routes to containers because it is attached: run `weft detach --host`, or give all hosts another --ipalloc-range"
                );
                warnings.insert(Problem::new(Code::HostInExposedSubnet, SubjectKind::Address.named(subnet), text));
            }
        }
        warnings.into_iter().take(MAX_NAMED).collect()
    }

    /// Returns warnings about peers whose settings or addresses do not fit this one's.
    fn mesh_warnings(&self, now: Now) -> Vec<Problem> {
        let mesh = self.mesh;
        let config = &self.config.mesh;
        let mut warnings = Vec::new();
        if mesh.router().is_crowded(now.instant) {
            let port = config.port;
            let text = format!(
                "TCP port {port} receives more connections than can be answered, so idle ones are closed early: let only your hosts reach that port"
            );
            warnings.push(Problem::of_router(Code::Crowded, text));
        }
        let peers = mesh.links().info();
        for (peer, info) in peers.iter().filter(|(_, info)| info.mtu != config.mtu) {
            let text = format!(
                "{peer} ({}) has MTU {} and we have {}: large frames between us are lost; give all peers the same --mtu",
                info.nickname, info.mtu, config.mtu
            );
            warnings.push(Problem::new(Code::MtuDiffers, SubjectKind::Host.named(&info.nickname), text));
        }
        for (peer, info) in peers.iter().filter(|(_, info)| info.is_too_old()).take(MAX_NAMED) {
            warnings.push(too_old(*peer, info.nickname.as_str()));
        }
        warnings.extend(default_ranges::warnings(&self.config.ipam.pools, peers.values()));
        if self.trust.is_enforced() {
            warnings.extend(fleet::warnings(mesh).take(MAX_NAMED));
            for (peer, name) in mesh.foreign_names().iter().take(MAX_NAMED) {
                let host = self.display_name(*peer);
                let text = format!(
                    "{host} has another DNS domain, so its names, such as {name}, are unknown here: give all hosts the same --dns-domain"
                );
                warnings.push(Problem::new(Code::Resolver, SubjectKind::Router.named(DNS_DOMAIN), text));
            }
        }
        for conflict in mesh.ipam().iter().flat_map(Allocator::conflicts) {
            let container = self.name_of(&conflict.container);
            let address = IpAddr::from(conflict.addr);
            let holder = conflict.holder;
            let text = format!(
                "{container} is cut off: {address} belongs to a container of {holder}; `weft network ranges` has the command that gives it a new address"
            );
            warnings.push(Problem::new(Code::AddressConflict, SubjectKind::Address.named(address), text));
        }
        for (range, peer, why) in mesh.ipam().conflicting() {
            let text = format!(
                "{peer} takes part in the address range {range}, and no frames flow to its neighbours: {why}; give all peers ranges that are the same or apart"
            );
            warnings.push(Problem::new(Code::RangeOverlap, SubjectKind::Address.named(range), text));
        }
        warnings
    }
}

/// Returns the warning for a kernel error that concerns no single object or port.
fn kernel_warning(part: Part, fault: &ReconcileFault) -> Option<Problem> {
    let code = match fault.subject {
        Subject::Tracking => Code::Conntrack,
        Subject::Host if part == Part::Flows => Code::Conntrack,
        Subject::Host | Subject::Exposed => Code::Kernel,
        Subject::Object(_) | Subject::Routes(_) | Subject::Services(_) | Subject::Floods(_) => return None,
    };
    Some(Problem::of_router(code, &fault.message))
}

fn ports_kept_apart(network: &str) -> Problem {
    let text = format!(
        "the network {network} has enable_icc=false, so Docker drops the traffic of weft's gateways and published ports there: remove that option, and keep the containers apart by a policy"
    );
    Problem::new(Code::PortsKeptApart, SubjectKind::Network.named(network), text)
}

fn floods_throttled(container: &str, rate: &str) -> Problem {
    let text = format!(
        "the container {container} sends {rate} as broadcasts or to link-local groups, and the excess is dropped: stop it, or give its stream a group in 239.0.0.0/8"
    );
    Problem::new(Code::FloodsThrottled, SubjectKind::Container.named(container), text)
}
