//! Which tracked flows have a translation that the present rules would not give.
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
use crate::policy::Container;
use crate::service::{Service, ServiceRules, balance};

/// An entry of the kernel's connection tracking.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flow {
    /// Its transport protocol.
    pub protocol: u8,
    /// Where its first packet came from.
    pub client: IpAddr,
    /// Where that was sent to.
    pub asked: SocketAddr,
    /// Where it went after translation.
    pub server: SocketAddr,
    /// Where it came from after translation.
    pub seen_as: IpAddr,
    /// How far it has come.
    pub stage: Stage,
}

/// The stage of a [`Flow`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// It is not TCP, or has not been answered.
    Movable,
    /// A TCP connection over which data can pass in some direction.
    Open,
    /// One that has ended. The kernel replaces it when its ports are used again.
    Closed,
}

/// Where a flow has reached a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Entrance {
    Address,
    PublishedPort,
}

/// Judges flows by the table of services.
#[derive(Debug)]
pub struct ServiceFlows<'a> {
    rules: &'a ServiceRules,
    by_address: BTreeMap<IpAddr, &'a Arc<Service>>,
    /// The backends of the services that flows have asked for.
    backends: BTreeMap<(&'a str, Ip, Entrance), Vec<IpAddr>>,
}

impl<'a> ServiceFlows<'a> {
    /// A judge for these rules.
    pub fn new(rules: &'a ServiceRules) -> Self {
        let addresses =
            |service: &'a Arc<Service>| service.spec().addresses.iter().map(move |own| (own.addr(), service));
        Self {
            rules,
            // The first by name has an address that several share.
            by_address: rules.services.iter().rev().flat_map(addresses).collect(),
            backends: BTreeMap::new(),
        }
    }

    /// Whether a flow goes elsewhere than a new one to the same address of a service could.
    pub fn is_stale(&mut self, flow: &Flow) -> bool {
        flow.stage == Stage::Movable
            && match self.by_address.get(&flow.asked.ip()).copied() {
                Some(service) => !self.leads_to_backend(
                    flow,
                    service,
                    Entrance::Address,
                    port(flow, service.spec().ports.iter().copied()),
                ),
                None => self.is_balanced(flow),
            }
    }

    /// Whether a flow was translated from one address of the network to another, as services do, also those that are gone.
    pub fn is_balanced(&self, flow: &Flow) -> bool {
        let is_inside = |at: SocketAddr| self.rules.ranges.iter().any(|range| range.contains(at.ip()));
        flow.asked != flow.server && is_inside(flow.asked) && is_inside(flow.server)
    }

    fn leads_to_backend(
        &mut self,
        flow: &Flow,
        service: &'a Arc<Service>,
        entrance: Entrance,
        port: Option<Port>,
    ) -> bool {
        let ServiceRules { reached, lost, .. } = self.rules;
        let ip = Ip::of(flow.asked.ip());
        let backends = self.backends.entry((&service.spec().name, ip, entrance)).or_insert_with(|| match entrance {
            Entrance::Address => balance(service, reached, lost).for_clients(ip),
            Entrance::PublishedPort => balance(service, reached, lost).for_published_ports(ip),
        });
        port.is_some_and(|port| port.target == flow.server.port()) && backends.binary_search(&flow.server.ip()).is_ok()
    }
}

/// The one of these ports that a flow has asked for.
fn port(flow: &Flow, mut ports: impl Iterator<Item = Port>) -> Option<Port> {
    ports.find(|port| (port.protocol.number(), port.port) == (flow.protocol, flow.asked.port()))
}

/// All that a host translates by.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostFlows {
    /// Its table of services.
    pub services: ServiceRules,
    /// All gateways, each with whether this host carries it.
    pub gateways: Vec<(Arc<Gateway>, bool)>,
    /// The containers that may use them.
    pub containers: Vec<Arc<Container>>,
    /// The host's addresses in the network, each with whether it masquerades that subnet.
    pub exposed: Vec<(Cidr, bool)>,
    /// The host's ports that lead to containers. None if it never had any: then such translations are other programs'.
    pub ports: Option<Vec<HostPort>>,
    /// The protocols and ports that it has ever published in the local mode, whose flows look like those of other programs.
    pub local_ports: BTreeSet<(u8, u16)>,
}

impl HostFlows {
    /// Whether the host translates by anything that may change under a flow: a service, a gateway or a port.
    pub fn can_go_stale(&self) -> bool {
        let publishes = self.services.host.iter().any(|host| !host.services.is_empty());
        publishes
            || !self.services.services.is_empty()
            || !self.gateways.is_empty()
            || self.ports.iter().any(|ports| !ports.is_empty())
    }

    /// Tells the stale flows of a host that has these addresses.
    pub fn judge<'a>(&'a self, own: &'a BTreeSet<IpAddr>) -> impl FnMut(&Flow) -> bool + 'a {
        let mut services = ServiceFlows::new(&self.services);
        let published: Vec<_> = self.services.host.iter().flat_map(|host| host.ways_in()).collect();
        let users: Vec<BTreeSet<IpAddr>> =
            self.gateways.iter().map(|(gateway, _)| gateway.users(&self.containers).collect()).collect();
        move |flow| {
            let (asked, is_translated) = (flow.asked.ip(), flow.seen_as != flow.client);
            if flow.stage != Stage::Movable {
                // It was bridged to the last carrier. As it is, it cannot leave.
                return !is_translated && self.gateway(flow, &users, own).is_some_and(|(_, is_here)| *is_here);
            }
            let way_in = published.iter().find_map(|(service, at, ingress)| {
                let is_at = at.map_or(!asked.is_loopback() && !ingress.contains(asked), |at| at == asked);
                let is_at = is_at
                    && own.contains(&asked)
                    && asked.is_ipv4() == ingress.addr().is_ipv4()
                    && service.admits(flow.client);
                Some((*service, port(flow, service.published_ports()).filter(|_| is_at)?, *ingress))
            });
            match way_in {
                Some((service, port, ingress)) => {
                    let keeps_source = service.options().publish_local && !ingress.contains(flow.client);
                    let source = if keeps_source { flow.client } else { ingress.addr() };
                    flow.seen_as != source
                        || !services.leads_to_backend(flow, service, Entrance::PublishedPort, Some(port))
                }
                None if own.contains(&asked) && self.has_wrong_target(flow) => true,
                None if own.contains(&asked) && self.host_port(flow).is_some() => false,
                None if services.is_stale(flow) => true,
                // It came by a port that is no longer published.
                None if self.is_inside(flow.server.ip()) => {
                    let is_ingress = published.iter().any(|(.., ingress)| ingress.addr() == flow.seen_as);
                    let was_local =
                        flow.asked != flow.server && self.local_ports.contains(&(flow.protocol, flow.asked.port()));
                    is_translated && (is_ingress || !own.contains(&flow.seen_as)) || was_local && !self.is_inside(asked)
                }
                None => self.leaves(flow, own) && !self.is_right_source(flow, self.gateway(flow, &users, own), own),
            }
        }
    }

    /// The host port that a flow to an address of the host has asked for.
    fn host_port(&self, flow: &Flow) -> Option<&HostPort> {
        self.ports.iter().flatten().find(|port| {
            (port.protocol.number(), port.port) == (flow.protocol, flow.asked.port()) && port.is_at(flow.asked.ip())
        })
    }

    /// Whether a flow to an address of the host goes elsewhere than its port leads now.
    fn has_wrong_target(&self, flow: &Flow) -> bool {
        match self.host_port(flow) {
            Some(port) => flow.server != SocketAddr::new(port.target.addr(), port.target_port),
            None => self.ports.is_some() && flow.asked != flow.server && self.is_inside(flow.server.ip()),
        }
    }

    fn is_right_source(&self, flow: &Flow, gateway: Option<&(Arc<Gateway>, bool)>, own: &BTreeSet<IpAddr>) -> bool {
        let is_floating = self.gateways.iter().any(|(gateway, _)| gateway.spec().address == Some(flow.seen_as));
        let is_masqueraded = own.contains(&flow.seen_as) && !is_floating;
        let exposed = self.exposed.iter().find(|(cidr, _)| cidr.contains(flow.client));
        match (gateway, exposed) {
            (Some((gateway, true)), _) => gateway.spec().address.map_or(is_masqueraded, |addr| addr == flow.seen_as),
            (Some((_, false)), _) | (None, None) => flow.seen_as == flow.client,
            (None, Some((_, true))) => is_masqueraded,
            // Its operator's rules decide.
            (None, Some((_, false))) => true,
        }
    }

    /// The gateway that a flow takes. As with routes, the longest prefix wins, and then the first name.
    fn gateway(
        &self,
        flow: &Flow,
        users: &[BTreeSet<IpAddr>],
        own: &BTreeSet<IpAddr>,
    ) -> Option<&(Arc<Gateway>, bool)> {
        let used = self.gateways.iter().zip(users).rev().filter(|(_, users)| users.contains(&flow.client));
        let routes = used.flat_map(|(one, _)| one.0.spec().to.iter().map(move |to| (to, one)));
        let routes = routes.filter(|(to, _)| to.contains(flow.server.ip()) && self.leaves(flow, own));
        routes.max_by_key(|(to, _)| to.prefix()).map(|(_, one)| one)
    }

    /// Whether a flow goes from a container to another machine outside the network.
    fn leaves(&self, flow: &Flow, own: &BTreeSet<IpAddr>) -> bool {
        let server = flow.server.ip();
        let is_on_link = match server {
            IpAddr::V4(addr) => addr.is_link_local() || addr.is_broadcast(),
            IpAddr::V6(addr) => addr.is_unicast_link_local(),
        };
        let stays = self.is_inside(server) || own.contains(&server) || server.is_multicast() || is_on_link;
        self.is_inside(flow.client) && !own.contains(&flow.client) && !stays
    }

    fn is_inside(&self, addr: IpAddr) -> bool {
        let inner = self.gateways.iter().filter_map(|(gateway, _)| gateway.inner());
        let exposed = self.exposed.iter().map(|(cidr, _)| *cidr);
        let mut subnets = self.services.ranges.iter().copied().chain(inner).chain(exposed);
        subnets.any(|subnet| subnet.contains(addr))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use weft_wire::Protocol;

    use super::*;
    use crate::nft::protocol::{TCP, UDP};
    use crate::policy::Labels;
    use crate::service::Publishing;

    /// `CLIENT ASKED SERVER SEEN_AS`
    fn flow(text: &str) -> Flow {
        let words: Vec<&str> = text.split(' ').collect();
        Flow {
            protocol: UDP,
            client: words[0].parse().unwrap(),
            asked: words[1].parse().unwrap(),
            server: words[2].parse().unwrap(),
            seen_as: words[3].parse().unwrap(),
            stage: Stage::Movable,
        }
    }

    #[test]
    fn flows_follow_the_ports_of_the_host() {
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
            assert_eq!(host.judge(&own)(&flow(text)), is_stale, "{text}");
        }
    }

    fn host(carries: bool) -> HostFlows {
        let service = json!({
            "name": "dns", "labels": { "app": "dns" }, "addresses": ["10.32.0.9/12"],
            "ports": [{ "protocol": "udp", "port": 53, "target": 5353 }],
            "publish": { "ports": [{ "protocol": "udp", "port": 54, "target": 53 }] },
        });
        let services = vec![Arc::new(Service::new(serde_json::from_value(service).unwrap()).unwrap())];
        let gateway = json!({ "name": "out", "to": ["0.0.0.0/0"], "inner": "10.32.0.8/12", "address": "192.0.2.7" });
        let containers = vec![Arc::new(Container {
            labels: Some(Labels::from([("app".to_owned(), "dns".to_owned())])),
            addresses: vec![[10, 32, 0, 1].into()],
            port: None,
        })];
        let ingress = vec!["10.32.0.7/12".parse().unwrap()];
        HostFlows {
            services: ServiceRules {
                host: Some(Publishing { services: services.clone(), ingress }),
                services,
                reached: containers.clone(),
                ranges: vec!["10.32.0.0/12".parse().unwrap()],
                ..ServiceRules::default()
            },
            gateways: vec![(Arc::new(Gateway::new(serde_json::from_value(gateway).unwrap()).unwrap()), carries)],
            containers,
            exposed: vec![("10.32.0.6/12".parse().unwrap(), true)],
            ..HostFlows::default()
        }
    }

    #[test]
    fn a_flow_is_stale_if_a_new_one_would_be_translated_otherwise() {
        let own = ["192.0.2.1", "192.0.2.7", "10.32.0.6", "10.32.0.7"].map(|addr| addr.parse().unwrap()).into();
        for (carries, text, is_stale, why) in [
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
            (true, "10.32.0.1 203.0.113.1:9 203.0.113.1:9 10.32.0.1", true, "bridged to the last carrier"),
            (false, "10.32.0.1 203.0.113.1:9 203.0.113.1:9 10.32.0.1", false, "bridged to the carrier"),
            (false, "10.32.0.1 203.0.113.1:9 203.0.113.1:9 192.0.2.1", true, "older than the gateway"),
            (true, "10.32.0.2 203.0.113.1:9 203.0.113.1:9 192.0.2.1", false, "masqueraded"),
            (true, "10.32.0.2 203.0.113.1:9 203.0.113.1:9 192.0.2.7", true, "no longer a user"),
            (true, "172.17.0.2 203.0.113.1:9 203.0.113.1:9 192.0.2.5", false, "not of this network"),
        ] {
            let (host, flow) = (host(carries), flow(text));
            assert_eq!(host.judge(&own)(&flow), is_stale, "{why}");
            let open = Flow { protocol: TCP, stage: Stage::Open, ..flow };
            assert_eq!(host.judge(&own)(&open), why == "bridged to the last carrier", "{why}");
        }
    }
}
