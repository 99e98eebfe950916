//! Decides whether policies allow a connection, as the kernels of the hosts on its way do.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use weft_api::docker_ports::PortRange;
use weft_api::policy::{DeniedBy, TestedPolicies};
use weft_api::service::Protocol;
use weft_rules::gateway::rank;
use weft_rules::policy::{Denied, Packet, PolicyContainer, PolicyId, PolicyProtocol, Verdict, Verdicts, compile};
use weft_wire::PeerName;

use super::views::PolicyView;

/// The policies of a snapshot, prepared for some connections.
#[derive(Debug)]
pub struct Judge<'a> {
    view: &'a PolicyView,
    verdicts: Verdicts,
}

impl Judge<'_> {
    /// Judges one of the connections, on whichever hosts its ends are.
    pub fn test(&self, packet: &Packet) -> TestedPolicies {
        let Self { view, verdicts } = self;
        let mut denied = match verdicts.judge(packet) {
            Verdict::Denied(denied) if !view.is_between_host_and_own(packet) => denied,
            Verdict::Denied(_) | Verdict::Allowed => Vec::new(),
        };
        let mut leads_to = None;
        if let Some((host, container, (protocol, target))) = view.engine_port(packet) {
            if view.host_at(packet.from) != Some(host) {
                let client = view.client_address(packet.from, host);
                denied.extend(verdicts.judge_client(container, client, (protocol.into(), target)));
            }
            leads_to = container.addresses.first().map(|addr| SocketAddr::new(*addr, target));
        }
        for (backend, source, port) in view.backends(packet) {
            denied.extend(verdicts.judge_client(backend, source, port).filter(|denial| !denied.contains(denial)));
        }
        TestedPolicies { denied: denied.iter().map(denied_by).collect(), leads_to }
    }
}

impl PolicyView {
    /// Prepares to judge the connections that these packets open.
    pub fn judge(&self, packets: &[Packet]) -> Judge<'_> {
        let ends: BTreeSet<IpAddr> = packets.iter().flat_map(|packet| [packet.from, packet.to]).collect();
        // Only containers with a port are judged, so each end gets one, as if it were on this host.
        let containers: Vec<PolicyContainer> = self
            .all_containers()
            .map(|(_, container)| {
                let is_end = container.addresses.iter().any(|addr| ends.contains(addr));
                PolicyContainer {
                    port: if is_end { Some(String::new()) } else { None },
                    ..PolicyContainer::clone(container)
                }
            })
            .collect();
        let policies = self.policies.iter().map(|entry| entry.policy.as_ref());
        let verdicts = compile(policies, &containers, &self.namespaces).with_outside(self.outside.clone());
        Judge { view: self, verdicts }
    }

    /// Returns whether a packet goes between a host itself and one of its own containers, which policies always allow.
    fn is_between_host_and_own(&self, packet: &Packet) -> bool {
        if let Some(host) = self.host_at(packet.to) {
            let is_published = self.engine_port(packet).is_some()
                || !self.backends(packet).is_empty()
                || host == self.us && self.published.iter().any(|range| target(*range, packet).is_some());
            return !is_published && self.host_of_container(packet.from) == Some(host);
        }
        // A packet from an ingress address is forwarded, and not the host's own.
        !self.outside.ingress.contains(&packet.from)
            && self.host_at(packet.from).is_some_and(|host| self.host_of_container(packet.to) == Some(host))
    }

    /// Returns the host and the container for which an engine publishes a packet's destination, and the container's port.
    fn engine_port(&self, packet: &Packet) -> Option<(PeerName, &PolicyContainer, (Protocol, u16))> {
        let host = self.host_at(packet.to)?;
        let port_among = |ranges: &[PortRange]| ranges.iter().find_map(|range| target(*range, packet));
        if host == self.us {
            return self
                .engine_ports
                .iter()
                .find_map(|(container, ranges)| Some((host, container, port_among(ranges)?)));
        }
        self.remote.get(&host)?.iter().find_map(|container| {
            Some((host, container.as_ref(), port_among(&PortRange::of_labels(container.labels.as_ref()?))?))
        })
    }

    /// Returns the backends of the service that publishes a packet's destination, each with the source address and the
    /// port with which the packet arrives there.
    fn backends(&self, packet: &Packet) -> Vec<(&PolicyContainer, IpAddr, (PolicyProtocol, u16))> {
        let mut found = Vec::new();
        let called = self.host_at(packet.to);
        for service in &self.services {
            let port = service.published_ports().find(|port| packet.port == Some((port.protocol.into(), port.port)));
            let Some((port, publication)) = port.zip(service.publication()) else {
                continue;
            };
            let entrance = self.ingress.iter().find(|(host, nickname, ingress)| {
                publication.address.map_or(called == Some(*host), |floating| floating == packet.to)
                    && rank(&publication.hosts, *host, nickname).is_some()
                    && ingress.is_ipv4() == packet.to.is_ipv4()
                    && service.spec().addresses.iter().any(|own| own.contains(*ingress))
            });
            let Some(&(host, _, ingress)) = entrance else {
                continue;
            };
            let is_local = service.spec().publish_local;
            let source = if is_local { self.client_address(packet.from, host) } else { ingress };
            for (at, container) in self.all_containers() {
                if let Some(labels) = &container.labels
                    && service.backends(labels, &container.addresses).next().is_some()
                    && (at == host || !is_local || publication.address.is_some())
                {
                    found.push((container.as_ref(), source, (port.protocol.into(), port.target)));
                }
            }
        }
        found
    }

    /// Returns the address with which a client arrives at a host. A container of another host has that host's address.
    fn client_address(&self, client: IpAddr, at: PeerName) -> IpAddr {
        let addresses =
            self.host_of_container(client).filter(|host| *host != at).and_then(|host| self.hosts.get(&host));
        addresses.into_iter().flatten().copied().find(|addr| addr.is_ipv4() == client.is_ipv4()).unwrap_or(client)
    }

    fn host_at(&self, addr: IpAddr) -> Option<PeerName> {
        if addr.is_loopback() || self.host.contains(&addr) {
            return Some(self.us);
        }
        self.hosts.iter().find(|(_, addresses)| addresses.contains(&addr)).map(|(host, _)| *host)
    }

    fn host_of_container(&self, addr: IpAddr) -> Option<PeerName> {
        self.all_containers().find(|(_, container)| container.addresses.contains(&addr)).map(|(host, _)| host)
    }

    /// Returns the containers of all hosts, and the ports that this host's have on other bridges.
    fn all_containers(&self) -> impl Iterator<Item = (PeerName, &Arc<PolicyContainer>)> {
        let local = self.containers.iter().filter(|container| container.port.is_some()).chain(&self.on_other_bridges);
        let remote = self.remote.iter().flat_map(|(host, list)| list.iter().map(|container| (*host, container)));
        local.map(|container| (self.us, container)).chain(remote)
    }
}

/// Returns the container's port to which a range of published ports leads a packet, if it does.
fn target(range: PortRange, packet: &Packet) -> Option<(Protocol, u16)> {
    let (_, port) = packet.port.filter(|(protocol, _)| *protocol == range.protocol.into())?;
    Some((range.protocol, range.target_of(SocketAddr::new(packet.to, port))?))
}

fn denied_by(denied: &Denied) -> DeniedBy {
    DeniedBy {
        direction: denied.direction.label().to_owned(),
        policies: denied.policies.iter().map(PolicyId::to_string).collect(),
    }
}
