//! Finds the stale flows: tracked flows whose address translation the present rules would not give.
//!
//! The kernel translates a flow as it did its first packet, for as long as packets keep coming. A stale flow is deleted
//! from its table, and the next packet is translated anew. Deleting one that was right loses nothing but its timers.
//!
//! Invariant: a TCP connection that has been answered keeps its translation.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use weft_api::Cidr;
use weft_api::service::Port;

use crate::HostPort;
use crate::gateway::Gateway;
use crate::nft::Ip;
use crate::policy::ContainerList;
use crate::service::{PublishedService, Service, ServiceRules, balance};

/// An entry of the kernel's connection tracking.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flow {
    /// The number of the flow's transport protocol.
    pub protocol: u8,
    /// The source address of the flow's first packet.
    pub client: IpAddr,
    /// The destination of the flow's first packet, before translation.
    pub original_destination: SocketAddr,
    /// The flow's destination after translation.
    pub server: SocketAddr,
    /// The flow's source address after translation.
    pub translated_source: IpAddr,
    /// The state of the connection, which decides whether the flow may be translated anew.
    pub stage: Stage,
}

/// The state of a tracked flow, as far as it decides whether the flow may be translated anew.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The flow is not TCP, or has not been answered, so its translation may change.
    Movable,
    /// A TCP connection over which data can pass in some direction.
    Open,
    /// A TCP connection that has ended. The kernel replaces its entry when its ports are used again.
    Closed,
}

/// The entry point by which a flow has reached a service: the service's own address, or a published port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum EntryPoint {
    Address,
    PublishedPort,
}

/// Finds the flows that do not agree with the table of services.
#[derive(Debug)]
pub struct ServiceFlows<'a> {
    rules: &'a ServiceRules,
    by_address: BTreeMap<IpAddr, &'a Arc<Service>>,
    /// A cache of the backends of the services that flows were sent to, by service name, IP version and entry point.
    backends: BTreeMap<(&'a str, Ip, EntryPoint), Vec<IpAddr>>,
}

impl<'a> ServiceFlows<'a> {
    /// Prepares to compare flows with these rules.
    pub fn new(rules: &'a ServiceRules) -> Self {
        let mut by_address = BTreeMap::new();
        for service in &rules.services {
            for address in &service.spec().addresses {
                // If several services share an address, the first by name has it.
                by_address.entry(address.addr()).or_insert(service);
            }
        }
        Self { rules, by_address, backends: BTreeMap::new() }
    }

    /// Returns whether a flow to a service's address has a destination that a new flow to that address could not get.
    pub fn is_stale(&mut self, flow: &Flow) -> bool {
        if flow.stage != Stage::Movable {
            return false;
        }
        let Some(service) = self.by_address.get(&flow.original_destination.ip()).copied() else {
            // A balanced flow belongs to a service that has been removed.
            return self.is_balanced(flow);
        };
        let port = requested_port(flow, service.spec().ports.iter().copied());
        !self.leads_to_backend(flow, service, EntryPoint::Address, port)
    }

    /// Returns whether a flow was translated from one address of the network to another. Services do that, so the flow
    /// belongs to a present or a removed service.
    pub fn is_balanced(&self, flow: &Flow) -> bool {
        flow.original_destination != flow.server
            && self.is_in_ranges(flow.original_destination.ip())
            && self.is_in_ranges(flow.server.ip())
    }

    fn is_in_ranges(&self, addr: IpAddr) -> bool {
        self.rules.ranges.iter().any(|range| range.contains(addr))
    }

    fn leads_to_backend(
        &mut self,
        flow: &Flow,
        service: &'a Arc<Service>,
        entry_point: EntryPoint,
        port: Option<Port>,
    ) -> bool {
        let ServiceRules { reachable: reached, lost, .. } = self.rules;
        let ip = Ip::of(flow.original_destination.ip());
        let backends =
            self.backends.entry((&service.spec().name, ip, entry_point)).or_insert_with(|| match entry_point {
                EntryPoint::Address => balance(service, reached, lost).for_clients(ip),
                EntryPoint::PublishedPort => balance(service, reached, lost).for_published_ports(ip),
            });
        port.is_some_and(|port| port.target == flow.server.port()) && backends.binary_search(&flow.server.ip()).is_ok()
    }
}

/// Returns the port, among these, to which a flow's first packet was sent.
fn requested_port(flow: &Flow, mut ports: impl Iterator<Item = Port>) -> Option<Port> {
    ports.find(|port| (port.protocol.number(), port.port) == (flow.protocol, flow.original_destination.port()))
}

/// Everything by which a host translates addresses: services, gateways, masquerading and host ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostFlows {
    /// The inputs of the host's table of services.
    pub services: ServiceRules,
    /// All gateways, each with whether this host is active for it.
    pub gateways: Vec<(Arc<Gateway>, bool)>,
    /// The containers that may use the gateways.
    pub containers: ContainerList,
    /// The host's addresses in the network, each with whether it masquerades that subnet.
    pub exposed: Vec<(Cidr, bool)>,
    /// The host's ports that lead to containers. `None` if the host never had any: then such translations belong to
    /// other programs.
    pub ports: Option<Vec<HostPort>>,
    /// The protocols and ports that the host has ever published in the local mode. Their flows look like those of other
    /// programs.
    pub local_ports: BTreeSet<(u8, u16)>,
}

impl HostFlows {
    /// Returns whether the host has anything whose change can make a flow stale: a service, a gateway or a host port.
    pub fn can_go_stale(&self) -> bool {
        let publishes = self.services.host.iter().any(|host| !host.services.is_empty());
        publishes
            || !self.services.services.is_empty()
            || !self.gateways.is_empty()
            || self.ports.iter().any(|ports| !ports.is_empty())
    }

    /// Returns a predicate that is true for the stale flows of a host whose addresses are `own`.
    pub fn stale_flow_filter<'a>(&'a self, own: &'a BTreeSet<IpAddr>) -> impl FnMut(&Flow) -> bool + 'a {
        let mut services = ServiceFlows::new(&self.services);
        let published: Vec<_> = self.services.host.iter().flat_map(|host| host.published_services()).collect();
        let users: Vec<BTreeSet<IpAddr>> =
            self.gateways.iter().map(|(gateway, _)| gateway.users(&self.containers).collect()).collect();

        move |flow| {
            if flow.stage != Stage::Movable {
                // An untranslated connection through a gateway was bridged to the previous active host. It cannot leave
                // through this one.
                let is_untranslated = flow.translated_source == flow.client;
                return is_untranslated && self.gateway(flow, &users, own).is_some_and(|(_, is_active)| *is_active);
            }

            if own.contains(&flow.original_destination.ip()) {
                if let Some((entry, port)) = published_port(flow, &published) {
                    let PublishedService { service, ingress, .. } = entry;
                    let keeps_source = service.spec().publish_local
                        && !entry.translated_clients().any(|clients| clients.contains(flow.client));
                    let source = if keeps_source { flow.client } else { ingress.addr() };
                    return flow.translated_source != source
                        || !services.leads_to_backend(flow, service, EntryPoint::PublishedPort, Some(port));
                }
                if self.has_wrong_target(flow) {
                    return true;
                }
                if self.host_port(flow).is_some() {
                    return false;
                }
            }

            if services.is_stale(flow) {
                return true;
            }
            if self.is_inside(flow.server.ip()) {
                return self.came_by_withdrawn_port(flow, &published, own);
            }
            self.leaves(flow, own) && !self.is_right_source(flow, self.gateway(flow, &users, own), own)
        }
    }

    /// Returns whether a flow to a container was translated for a port that is no longer published.
    fn came_by_withdrawn_port(&self, flow: &Flow, published: &[PublishedService<'_>], own: &BTreeSet<IpAddr>) -> bool {
        let is_translated = flow.translated_source != flow.client;
        let is_from_ingress = published.iter().any(|service| service.ingress.addr() == flow.translated_source);
        if is_translated && (is_from_ingress || !own.contains(&flow.translated_source)) {
            return true;
        }

        // A port in the local mode keeps the source, so only the port's number identifies its flows.
        flow.original_destination != flow.server
            && self.local_ports.contains(&(flow.protocol, flow.original_destination.port()))
            && !self.is_inside(flow.original_destination.ip())
    }

    /// Returns the host port that a flow to an address of the host was sent to.
    fn host_port(&self, flow: &Flow) -> Option<&HostPort> {
        self.ports.iter().flatten().find(|port| {
            (port.protocol.number(), port.port) == (flow.protocol, flow.original_destination.port())
                && port.is_at(flow.original_destination.ip())
        })
    }

    /// Returns whether a flow to an address of the host goes elsewhere than its host port leads now.
    fn has_wrong_target(&self, flow: &Flow) -> bool {
        match self.host_port(flow) {
            Some(port) => flow.server != SocketAddr::new(port.target.addr(), port.target_port),
            None => {
                self.ports.is_some() && flow.original_destination != flow.server && self.is_inside(flow.server.ip())
            }
        }
    }

    /// Returns whether a flow that leaves the network has the source address that a new flow would get.
    fn is_right_source(&self, flow: &Flow, gateway: Option<&(Arc<Gateway>, bool)>, own: &BTreeSet<IpAddr>) -> bool {
        let is_floating =
            self.gateways.iter().any(|(gateway, _)| gateway.spec().address == Some(flow.translated_source));
        let is_masqueraded = own.contains(&flow.translated_source) && !is_floating;
        let exposed = self.exposed.iter().find(|(cidr, _)| cidr.contains(flow.client));
        match (gateway, exposed) {
            (Some((gateway, true)), _) => {
                gateway.spec().address.map_or(is_masqueraded, |addr| addr == flow.translated_source)
            }
            (Some((_, false)), _) | (None, None) => flow.translated_source == flow.client,
            (None, Some((_, true))) => is_masqueraded,
            // The host does not masquerade this subnet, so the operator's own rules decide.
            (None, Some((_, false))) => true,
        }
    }

    /// Returns the gateway that a flow takes, and whether this host is active for it. As with routes, the longest
    /// prefix wins, and then the first name.
    fn gateway(
        &self,
        flow: &Flow,
        users: &[BTreeSet<IpAddr>],
        own: &BTreeSet<IpAddr>,
    ) -> Option<&(Arc<Gateway>, bool)> {
        if !self.leaves(flow, own) {
            return None;
        }
        // `max_by_key` returns the last of equal items, hence the reverse order.
        self.gateways
            .iter()
            .zip(users)
            .rev()
            .filter(|(_, users)| users.contains(&flow.client))
            .flat_map(|(entry, _)| entry.0.spec().to.iter().map(move |to| (to, entry)))
            .filter(|(to, _)| to.contains(flow.server.ip()))
            .max_by_key(|(to, _)| to.prefix())
            .map(|(_, entry)| entry)
    }

    /// Returns whether a flow goes from a container to another machine outside the network.
    fn leaves(&self, flow: &Flow, own: &BTreeSet<IpAddr>) -> bool {
        let server = flow.server.ip();
        let is_on_link = match server {
            IpAddr::V4(addr) => addr.is_link_local() || addr.is_broadcast(),
            IpAddr::V6(addr) => addr.is_unicast_link_local(),
        };
        let stays = self.is_inside(server) || own.contains(&server) || server.is_multicast() || is_on_link;
        self.is_inside(flow.client) && !own.contains(&flow.client) && !stays
    }

    /// Returns whether an address is in one of the network's subnets.
    fn is_inside(&self, addr: IpAddr) -> bool {
        let inner = self.gateways.iter().filter_map(|(gateway, _)| gateway.inner());
        let exposed = self.exposed.iter().map(|(cidr, _)| *cidr);
        let mut subnets = self.services.ranges.iter().copied().chain(inner).chain(exposed);
        subnets.any(|subnet| subnet.contains(addr))
    }
}

/// Returns the published service and port that a flow to an address of the host was sent to, if they admit its client.
fn published_port<'a>(flow: &Flow, published: &[PublishedService<'a>]) -> Option<(PublishedService<'a>, Port)> {
    let destination = flow.original_destination.ip();
    published
        .iter()
        .filter(|entry| entry.is_at(destination) && entry.service.admits(flow.client))
        .find_map(|entry| Some((*entry, requested_port(flow, entry.service.published_ports())?)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use weft_wire::Protocol;

    use super::*;
    use crate::nft::protocol::{TCP, UDP};
    use crate::policy::Labels;
    use crate::policy::PolicyContainer;
    use crate::service::Publishing;

    /// Parses a UDP flow from `CLIENT ORIGINAL_DESTINATION SERVER TRANSLATED_SOURCE`.
    fn flow(text: &str) -> Flow {
        let words: Vec<&str> = text.split(' ').collect();
        Flow {
            protocol: UDP,
            client: words[0].parse().unwrap(),
            original_destination: words[1].parse().unwrap(),
            server: words[2].parse().unwrap(),
            translated_source: words[3].parse().unwrap(),
            stage: Stage::Movable,
        }
    }

    #[test]
    fn a_flow_is_stale_if_its_host_port_leads_elsewhere_or_is_removed() {
        let own = ["192.0.2.1", "10.32.0.6"].map(|addr| addr.parse().unwrap()).into();
        let port = HostPort {
            protocol: Protocol::Udp,
            addr: None,
            port: 5353,
            target: "10.32.0.20/12".parse().unwrap(),
            target_port: 53,
        };
        for (text, ports, is_stale) in [
            ("192.0.2.9 192.0.2.1:5353 10.32.0.20:53 192.0.2.9", Some(vec![port]), false),
            ("10.32.0.21 10.32.0.6:5353 10.32.0.20:53 10.32.0.6", Some(vec![port]), false),
            ("192.0.2.9 192.0.2.1:5353 10.32.0.21:53 192.0.2.9", Some(vec![port]), true),
            ("192.0.2.9 192.0.2.1:5353 192.0.2.1:5353 192.0.2.9", Some(vec![port]), true),
            ("192.0.2.9 192.0.2.1:5353 10.32.0.20:53 192.0.2.9", Some(Vec::new()), true),
            ("192.0.2.9 192.0.2.1:5353 10.32.0.20:53 192.0.2.9", None, false),
        ] {
            let host = HostFlows { ports, ..host(false) };
            assert_eq!(host.stale_flow_filter(&own)(&flow(text)), is_stale, "{text}");
        }
    }

    fn host(is_active: bool) -> HostFlows {
        let service = json!({
            "name": "dns", "labels": { "app": "dns" }, "addresses": ["10.32.0.9/12"],
            "ports": [{ "protocol": "udp", "port": 53, "target": 5353 }],
            "publish": { "ports": [{ "protocol": "udp", "port": 54, "target": 53 }] },
        });
        let services = vec![Arc::new(Service::new(serde_json::from_value(service).unwrap()).unwrap())];
        let gateway = json!({ "name": "out", "to": ["0.0.0.0/0"], "inner": "10.32.0.8/12", "address": "192.0.2.7" });
        let containers = vec![Arc::new(PolicyContainer {
            labels: Some(Labels::from([("app".to_owned(), "dns".to_owned())])),
            addresses: vec![[10, 32, 0, 1].into()],
            port: None,
        })];
        let ingress = vec!["10.32.0.7/12".parse().unwrap()];
        HostFlows {
            services: ServiceRules {
                host: Some(Publishing { services: services.clone(), ingress, ..Publishing::default() }),
                services,
                reachable: containers.clone().into(),
                ranges: vec!["10.32.0.0/12".parse().unwrap()],
                ..ServiceRules::default()
            },
            gateways: vec![(Arc::new(Gateway::new(serde_json::from_value(gateway).unwrap()).unwrap()), is_active)],
            containers: containers.into(),
            exposed: vec![("10.32.0.6/12".parse().unwrap(), true)],
            ..HostFlows::default()
        }
    }

    #[test]
    fn in_the_local_mode_only_clients_of_the_network_and_of_docker_get_the_ingress_address() {
        let mut host = host(false);
        Arc::make_mut(&mut host.services.reachable.first_mut()[0]).port = Some("weftpl0".into());
        let publishing = host.services.host.as_mut().unwrap();
        let mut spec = publishing.services[0].spec().clone();
        spec.publish_local = true;
        publishing.services = vec![Arc::new(Service::new(spec).unwrap())];
        publishing.docker_subnets = vec!["172.17.0.0/16".parse().unwrap()];

        let own = ["192.0.2.1".parse().unwrap()].into();
        for (client, keeps_source) in [("192.0.2.9", true), ("10.32.0.2", false), ("172.17.0.2", false)] {
            let is_stale =
                |source| host.stale_flow_filter(&own)(&flow(&format!("{client} 192.0.2.1:54 10.32.0.1:5353 {source}")));
            assert_eq!((is_stale(client), is_stale("10.32.0.7")), (!keeps_source, keeps_source), "{client}");
        }
    }

    #[test]
    fn a_flow_is_stale_if_a_new_one_would_be_translated_otherwise() {
        let own = ["192.0.2.1", "192.0.2.7", "10.32.0.6", "10.32.0.7"].map(|addr| addr.parse().unwrap()).into();
        for (is_active, text, is_stale, why) in [
            (true, "10.32.0.6 10.32.0.9:53 10.32.0.1:5353 10.32.0.6", false, "a backend"),
            (true, "10.32.0.6 10.32.0.9:53 10.32.0.2:5353 10.32.0.6", true, "a backend that is gone"),
            (true, "10.32.0.6 10.32.0.9:53 10.32.0.1:53 10.32.0.6", true, "the old target port"),
            (true, "10.32.0.6 10.32.0.9:53 10.32.0.9:53 10.32.0.6", true, "older than the service"),
            (true, "10.32.0.6 10.32.0.5:53 10.32.0.1:53 10.32.0.6", true, "a service that is gone"),
            (true, "192.0.2.9 192.0.2.1:54 10.32.0.1:5353 10.32.0.7", false, "published"),
            (true, "192.0.2.9 192.0.2.1:54 192.0.2.1:54 192.0.2.9", true, "older than its publication"),
            (true, "192.0.2.9 192.0.2.1:55 10.32.0.1:5353 10.32.0.7", true, "no longer published"),
            (true, "192.0.2.9 192.0.2.1:55 10.32.0.1:5353 192.0.2.9", false, "another program's port"),
            (true, "10.32.0.1 203.0.113.1:9 203.0.113.1:9 192.0.2.7", false, "by the gateway"),
            (true, "10.32.0.1 203.0.113.1:9 203.0.113.1:9 10.32.0.1", true, "bridged to the previous active host"),
            (false, "10.32.0.1 203.0.113.1:9 203.0.113.1:9 10.32.0.1", false, "bridged to the active host"),
            (false, "10.32.0.1 203.0.113.1:9 203.0.113.1:9 192.0.2.1", true, "older than the gateway"),
            (true, "10.32.0.2 203.0.113.1:9 203.0.113.1:9 192.0.2.1", false, "masqueraded"),
            (true, "10.32.0.2 203.0.113.1:9 203.0.113.1:9 192.0.2.7", true, "no longer a user"),
            (true, "172.17.0.2 203.0.113.1:9 203.0.113.1:9 192.0.2.5", false, "not of this network"),
        ] {
            let host = host(is_active);
            let flow = flow(text);
            assert_eq!(host.stale_flow_filter(&own)(&flow), is_stale, "{why}");
            let open = Flow { protocol: TCP, stage: Stage::Open, ..flow };
            assert_eq!(host.stale_flow_filter(&own)(&open), why == "bridged to the previous active host", "{why}");
        }
    }
}
