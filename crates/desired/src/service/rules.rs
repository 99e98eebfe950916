//! What the table of services is built from.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use weft_api::Cidr;
use weft_wire::Network;

use crate::policy::{Container, Labels};
use crate::service::Service;

/// The services of one client, and the containers that may serve them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceRules {
    /// Those whose addresses it reaches, in the order of their names.
    pub services: Vec<Arc<Service>>,
    /// The containers of hosts within reach.
    pub reached: Vec<Arc<Container>>,
    /// The containers of hosts that were just lost, which serve only if no others do.
    pub lost: Vec<Arc<Container>>,
    /// The addresses that are not on the default network, each with its network.
    pub elsewhere: BTreeMap<IpAddr, Network>,
    /// weft's address ranges.
    pub ranges: Vec<Cidr>,
    /// Set if the client is the host, and not a container.
    pub host: Option<Publishing>,
    /// As [`crate::PolicyRules::is_complete`].
    pub is_complete: bool,
}

/// What a host publishes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Publishing {
    /// The services, in the order of their names.
    pub services: Vec<Arc<Service>>,
    /// Its ingress addresses, one for each subnet: backends answer to them, so that the answers pass this host.
    pub ingress: Vec<Cidr>,
}

/// A backend's route for what it sends from one port, which leads back through the host that has published that port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReturnRoute {
    /// The number of the transport protocol.
    pub protocol: u8,
    /// The backend's address and port.
    pub from: SocketAddr,
    /// The host's ingress address.
    pub via: Cidr,
}

impl Publishing {
    /// Each service with each ingress address by which it is published. Floating addresses come first, since they are among
    /// the host's own.
    pub(crate) fn ways_in(&self) -> Vec<(&Arc<Service>, Option<IpAddr>, Cidr)> {
        let mut ways = Vec::new();
        for service in &self.services {
            let at = service.publication().and_then(|it| it.address);
            let serves = |ingress: &&Cidr| {
                service.spec().addresses.iter().any(|own| own.subnet() == ingress.subnet())
                    && at.is_none_or(|at| at.is_ipv4() == ingress.addr().is_ipv4())
            };
            ways.extend(self.ingress.iter().filter(serves).map(|ingress| (service, at, *ingress)));
        }
        ways.sort_by_key(|(_, at, _)| at.is_none());
        ways
    }

    /// The routes by which a local container with these labels and addresses answers the clients of ports that are
    /// published in the local mode. It keeps them while it is unhealthy, for the connections that it has.
    pub fn return_routes(&self, labels: &Labels, addresses: &[IpAddr]) -> BTreeSet<ReturnRoute> {
        let mut routes = BTreeSet::new();
        for (service, _, ingress) in self.ways_in() {
            if !service.options().publish_local {
                continue;
            }
            for from in service.backends(labels, addresses).filter(|addr| ingress.contains(*addr)) {
                routes.extend(service.published_ports().map(|port| ReturnRoute {
                    protocol: port.protocol.number(),
                    from: SocketAddr::new(from, port.target),
                    via: ingress,
                }));
            }
        }
        routes
    }
}

impl ServiceRules {
    /// The part that a client on these networks reaches. Off the default network it has only the services that select a
    /// container there, so that most networks need no table.
    #[must_use]
    pub fn on(&self, networks: &BTreeSet<Network>) -> Self {
        let is_there = |addr: &IpAddr| networks.contains(self.elsewhere.get(addr).unwrap_or(&Network::DEFAULT));
        let trim = |container: &Arc<Container>| {
            if container.addresses.iter().all(is_there) {
                return Some(container.clone());
            }
            let addresses: Vec<IpAddr> = container.addresses.iter().copied().filter(is_there).collect();
            (!addresses.is_empty()).then(|| Arc::new(Container { addresses, ..Container::clone(container) }))
        };
        let [reached, lost] = [&self.reached, &self.lost].map(|all| all.iter().filter_map(trim).collect::<Vec<_>>());
        let mut services = self.services.clone();
        if !networks.contains(&Network::DEFAULT) {
            let labels = || reached.iter().chain(&lost).filter_map(|one| one.labels.as_ref());
            services.retain(|service| labels().any(|labels| service.selects(labels)));
        }
        Self {
            services,
            reached,
            lost,
            elsewhere: BTreeMap::new(),
            ranges: self.ranges.clone(),
            host: self.host.clone(),
            is_complete: self.is_complete,
        }
    }
}
