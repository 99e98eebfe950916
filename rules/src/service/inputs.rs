//! The inputs from which the table of services is built.

use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use weft_api::Cidr;
use weft_api::service::Protocol;
use weft_wire::Network;

use crate::policy::{ContainerList, Labels, PolicyContainer};
use crate::service::{Service, Sockets};

/// The services of one client, and the containers that may serve them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceRules {
    /// The services that this client can reach, in the order of their names.
    pub services: Vec<Arc<Service>>,
    /// The containers of reachable hosts.
    pub reachable: ContainerList,
    /// The containers of hosts that were just lost, which are backends only if a service has no others.
    pub lost: ContainerList,
    /// The addresses that are not on the default network, each with its network.
    pub other_networks: BTreeMap<IpAddr, Network>,
    /// weft's address ranges.
    pub ranges: Vec<Cidr>,
    /// The published services, if the client is the host; `None` for a container.
    pub host: Option<Publishing>,
    /// True once a new run has caught up with its peers. Until then the table of an earlier run stays as it is.
    pub is_complete: bool,
}

/// The services that a host publishes, and the addresses from which it forwards their connections.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Publishing {
    /// The published services, in the order of their names.
    pub services: Vec<Arc<Service>>,
    /// The host's ingress addresses, one for each subnet. Backends reply to them, so that the replies pass this host.
    pub ingress: Vec<Cidr>,
    /// The subnets of Docker's bridges on this host.
    pub docker_subnets: Vec<Cidr>,
    /// The host's ports that lead to containers. They count as programs, although no socket holds them.
    pub host_ports: Sockets,
    /// The sockets of the host's programs that keep their clients, which only the reconciler knows.
    pub spared: Sockets,
}

/// A published service, with one ingress address from which the host forwards its connections.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PublishedService<'a> {
    pub(crate) service: &'a Arc<Service>,
    /// The only address at which the service is published; `None` if it is published at the host's own addresses.
    pub(crate) floating_address: Option<IpAddr>,
    pub(crate) ingress: Cidr,
    docker_subnets: &'a [Cidr],
}

impl PublishedService<'_> {
    /// Returns the subnets of the clients that get the ingress address in the local mode too. A backend would answer a
    /// client of its own subnet directly, and Docker 28 drops what comes for its containers from another link.
    pub(crate) fn translated_clients(&self) -> impl Iterator<Item = Cidr> {
        let is_ipv4 = self.ingress.addr().is_ipv4();
        let of_docker = self.docker_subnets.iter().copied().filter(move |subnet| subnet.addr().is_ipv4() == is_ipv4);
        iter::once(self.ingress.subnet()).chain(of_docker)
    }

    /// Returns whether the service is published at this address of the host.
    pub(crate) fn is_at(&self, addr: IpAddr) -> bool {
        if addr.is_ipv4() != self.ingress.addr().is_ipv4() {
            return false;
        }
        match self.floating_address {
            Some(floating) => floating == addr,
            None => !addr.is_loopback() && !self.ingress.contains(addr),
        }
    }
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
    /// Returns the services that are published at the host's own addresses, where its programs may listen too.
    pub fn at_own_addresses(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.iter().filter(|service| service.publication().is_some_and(|own| own.address.is_none()))
    }

    /// Returns the ports of [`Self::at_own_addresses`].
    pub fn ports_at_own_addresses(&self) -> BTreeSet<(Protocol, u16)> {
        let ports = self.at_own_addresses().flat_map(|service| service.published_ports());
        ports.map(|port| (port.protocol, port.port)).collect()
    }

    /// Returns each service once for each ingress address by which it is published. Services with a floating address
    /// come first, since that address is also among the host's own.
    pub(crate) fn published_services(&self) -> Vec<PublishedService<'_>> {
        let docker_subnets = &self.docker_subnets;
        let mut published = Vec::new();
        for service in &self.services {
            let floating_address = service.publication().and_then(|publication| publication.address);
            for &ingress in &self.ingress {
                let is_in_subnet = service.spec().addresses.iter().any(|own| own.subnet() == ingress.subnet());
                let is_same_family = floating_address.is_none_or(|addr| addr.is_ipv4() == ingress.addr().is_ipv4());
                if is_in_subnet && is_same_family {
                    published.push(PublishedService { service, floating_address, ingress, docker_subnets });
                }
            }
        }
        published.sort_by_key(|entry| entry.floating_address.is_none());
        published
    }

    /// Returns the routes by which a local container with these labels and addresses replies to the clients of ports
    /// that are published in the local mode. An unhealthy container keeps them, for its open connections.
    pub fn return_routes(&self, labels: &Labels, addresses: &[IpAddr]) -> BTreeSet<ReturnRoute> {
        let mut routes = BTreeSet::new();
        for PublishedService { service, ingress, .. } in self.published_services() {
            if !service.spec().publish_local {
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
    /// Returns the services and backends that a client on these networks can reach. A client that is not on the default
    /// network gets only the services that select a container on its networks, so that most networks need no table.
    #[must_use]
    pub fn for_networks(&self, networks: &BTreeSet<Network>) -> Self {
        let reached = self.containers_on(&self.reachable, networks);
        let lost = self.containers_on(&self.lost, networks);
        let mut services = self.services.clone();
        if !networks.contains(&Network::DEFAULT) {
            services.retain(|service| {
                reached
                    .iter()
                    .chain(lost.iter())
                    .filter_map(|container| container.labels.as_ref())
                    .any(|labels| service.selects(labels))
            });
        }
        Self {
            services,
            reachable: reached,
            lost,
            other_networks: BTreeMap::new(),
            ranges: self.ranges.clone(),
            host: self.host.clone(),
            is_complete: self.is_complete,
        }
    }

    /// Returns the containers with only their addresses on these networks, and leaves out those that lose all
    /// addresses. A container that keeps all its addresses keeps its allocation.
    fn containers_on(&self, containers: &ContainerList, networks: &BTreeSet<Network>) -> ContainerList {
        if self.other_networks.is_empty() && networks.contains(&Network::DEFAULT) {
            return containers.clone();
        }
        containers.filter_map(|container| {
            if container.addresses.iter().all(|addr| self.is_on(addr, networks)) {
                return Some(container.clone());
            }
            let addresses: Vec<IpAddr> =
                container.addresses.iter().copied().filter(|addr| self.is_on(addr, networks)).collect();
            (!addresses.is_empty())
                .then(|| Arc::new(PolicyContainer { addresses, ..PolicyContainer::clone(container) }))
        })
    }

    fn is_on(&self, addr: &IpAddr, networks: &BTreeSet<Network>) -> bool {
        networks.contains(self.other_networks.get(addr).unwrap_or(&Network::DEFAULT))
    }
}
