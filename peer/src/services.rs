//! This host's part in services: the list of services, their backends, and the services that this host publishes.
//!
//! A published port consists of a gateway's two halves. Each host that publishes has an inner (ingress) address of its
//! own, from which it passes connections on, and one host at a time has the outer (floating) address, if there is one.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_api::{Cidr, ContainerId};
use weft_gossip::{Entry, Kind, Topic};
use weft_rules::HostPort;
use weft_rules::gateway::Gateway;
use weft_rules::manifest::OutsideName;
use weft_rules::policy::{Labels, PolicyContainer};
use weft_rules::service::{Publishing, Service};
use weft_rules::{ByHost, ServiceRules};
use weft_wire::{Network, PeerName};

use crate::containers::Containers;
use crate::containers::declared::{AddedNames, Allocator};
use crate::counted::Counted;
use crate::gateways::{Gateways, floating};
use crate::kernel::Kernel;
use crate::objects::Objects;
use crate::objects::addresses::{Reservations, holder};
use crate::outbox::Outbox;
use crate::{Config, Mesh, Now, convert};

/// The time for which the backends on an unreachable host are still used, if a service has no others.
const LOST_BACKEND_TIMEOUT: Duration = Duration::from_secs(15);
/// The service name under which a host holds its ingress addresses. No real service can have this name.
const INGRESS_HOLDER: &str = "_ingress";

/// A peer's state of services: published ports, ingress addresses and unreachable backends.
#[derive(Debug, Default)]
pub(crate) struct Services {
    /// The services that this host publishes.
    published: Counted<Vec<Arc<Service>>>,
    /// This host's ingress addresses.
    ingress: Counted<Vec<Cidr>>,
    /// The ingress addresses of the other hosts.
    remote_ingress: Counted<BTreeSet<(PeerName, IpAddr)>>,
    /// The protocols and ports that this host has published in the local mode since the router started.
    local_ports: BTreeSet<(u8, u16)>,
    /// The unreachable hosts that have containers, each with the time at which its backends expire; `None` once they
    /// have.
    lost: BTreeMap<PeerName, Option<Instant>>,
    /// The containers that each unreachable host had, also after gossip has forgotten them.
    pub(crate) last_containers: BTreeMap<PeerName, Arc<Vec<Arc<PolicyContainer>>>>,
    /// The number of times that the backends of an unreachable host have expired.
    expired_hosts: u64,
    /// True if the host or a container may have a table of services.
    ever_had_tables: bool,
}

impl Services {
    /// Returns the services and backends from which the containers' service tables are built.
    pub(crate) fn rules(
        &self,
        all: &[Arc<Service>],
        is_complete: bool,
        kernel: &Kernel,
        containers: &Containers,
        mesh: &Mesh,
    ) -> ServiceRules {
        let mut rules = ServiceRules {
            services: all.to_vec(),
            ranges: kernel.desired.ranges.to_vec(),
            is_complete,
            ..ServiceRules::default()
        };
        if !rules.services.is_empty() {
            rules.other_networks = mesh.macs().bindings().on_other_networks().collect();
            rules.reachable = containers.here_and_on(|host| !self.lost.contains_key(host));
            rules.lost = ByHost::new(containers.lists_of(|host| self.lost.get(host).is_some_and(Option::is_some)));
        }
        rules
    }

    /// Returns the ingress addresses by which this host publishes a service; `None` if it does not publish the service.
    pub(crate) fn ingress_of(&self, service: &Service) -> Option<Vec<Cidr>> {
        if !self.published.iter().any(|published| **published == *service) {
            return None;
        }
        let addresses = &service.spec().addresses;
        Some(
            self.ingress
                .iter()
                .copied()
                .filter(|ingress| addresses.iter().any(|address| address.subnet() == ingress.subnet()))
                .collect(),
        )
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.lost.values().flatten().min().copied()
    }

    /// Returns the services that this host publishes.
    pub(crate) fn published(&self) -> &[Arc<Service>] {
        &self.published
    }

    /// Counts the changes of published services and ingress addresses, and the expiries of unreachable hosts.
    pub(crate) fn changes(&self) -> u64 {
        self.published.changes() + self.ingress.changes() + self.remote_ingress.changes() + self.expired_hosts
    }

    /// Derives the services that containers declare, and which services this host publishes by which addresses.
    pub(crate) fn reconcile(
        &mut self,
        objects: &Objects,
        containers: &mut Containers,
        mut allocator: ServiceAllocator<'_>,
    ) {
        let now = allocator.now;
        let us = allocator.mesh.name();
        // Only the records of declared services need these.
        let object_addresses: LazyCell<BTreeMap<IpAddr, ContainerId>, _> =
            LazyCell::new(|| objects.addresses().map(|(id, cidr)| (cidr.addr(), id)).collect());
        containers.declared.merge_records(allocator.mesh, |name, addr| {
            allocator.is_container_address(addr)
                || object_addresses.get(&addr).is_some_and(|id| holder(Kind::Service, name).is_ok_and(|own| own != *id))
        });
        let running = containers.find_running_services(us, objects, &mut allocator);
        containers.update_declared(running, objects, allocator.knows_others, allocator.mesh, now);

        let published = objects.all::<Service>().filter(|service| {
            service.publication().is_some_and(|publication| allocator.mesh.rank(&publication.hosts, us).is_some())
        });
        self.published.update(published.collect());

        // Each subnet of a published service needs an ingress address.
        let mut subnets = BTreeSet::new();
        for service in self.published.iter() {
            if service.spec().publish_local {
                self.local_ports.extend(service.published_ports().map(|port| (port.protocol.number(), port.port)));
            }
            let floating = service.publication().and_then(|publication| publication.address);
            for address in &service.spec().addresses {
                if floating.is_none_or(|floating| floating.is_ipv4() == address.addr().is_ipv4()) {
                    subnets.insert(address.subnet());
                }
            }
        }

        // An ingress address belongs to this host alone, so its allocation need not wait for gossip.
        allocator.knows_others = true;
        let ingress: Vec<Cidr> =
            subnets.into_iter().filter_map(|subnet| allocator.obtain(INGRESS_HOLDER, subnet)).collect();
        for former in self.ingress.iter().filter(|former| !ingress.contains(former)) {
            allocator.mesh.withdraw(&Topic::Ingress(former.addr()), now.instant);
        }
        for cidr in &ingress {
            allocator.mesh.publish(Entry::Ingress(cidr.addr()), now.instant);
        }
        self.ingress.update(ingress);
    }

    /// Records an ingress address that another host has published.
    pub(crate) fn add_remote_ingress(&mut self, host: PeerName, addr: IpAddr) {
        self.remote_ingress.insert((host, addr));
    }

    /// Removes an ingress address that another host has withdrawn.
    pub(crate) fn remove_remote_ingress(&mut self, host: PeerName, addr: IpAddr) {
        self.remote_ingress.remove(&(host, addr));
    }

    /// Removes the ingress addresses of a peer that is gone.
    pub(crate) fn forget(&mut self, peer: PeerName) {
        self.remote_ingress.retain(|(host, _)| *host != peer);
    }

    /// Returns the ingress addresses of all hosts, this one's first. Another host's are included only if it may publish
    /// some service, which a scoped host may only if the service names it.
    pub(crate) fn all_ingress(&self, all: &[Arc<Service>], mesh: &Mesh) -> Vec<(PeerName, IpAddr)> {
        let remote = self.remote_ingress.iter().copied().filter(|(host, _)| {
            let mut publications = all.iter().filter_map(|service| service.publication());
            publications.any(|publication| mesh.rank(&publication.hosts, *host).is_some())
        });
        self.ingress().map(|addr| (mesh.name(), addr)).chain(remote).collect()
    }

    /// Returns the protocols and ports that this host has published in the local mode since the router started.
    pub(crate) fn local_ports(&self) -> &BTreeSet<(u8, u16)> {
        &self.local_ports
    }

    /// Returns this host's ingress addresses.
    pub(crate) fn ingress(&self) -> impl Iterator<Item = IpAddr> {
        self.ingress.iter().map(|cidr| cidr.addr())
    }

    /// Returns the ingress addresses and the addresses of declared services, each with the id that holds it in the
    /// allocator.
    pub(crate) fn addresses(&self, containers: &Containers) -> Vec<(ContainerId, Cidr)> {
        let ingress = self.ingress.iter().map(|cidr| (INGRESS_HOLDER, *cidr));
        let declared = containers.declared.addresses().map(|(name, cidr)| (name.as_str(), cidr));
        ingress.chain(declared).filter_map(|(name, cidr)| Some((holder(Kind::Service, name).ok()?, cidr))).collect()
    }

    /// Returns the gateways by which this host publishes services: one for each ingress address, and one for each
    /// floating address that has an ingress address of its family.
    pub(crate) fn publishing_gateways(&self) -> impl Iterator<Item = Arc<Gateway>> {
        let floating = self.published.iter().filter_map(|service| floating(service)).filter(|gateway| {
            gateway.addresses().all(|at| self.ingress.iter().any(|ingress| ingress.addr().is_ipv4() == at.is_ipv4()))
        });
        self.ingress.iter().copied().map(Gateway::ingress).chain(floating).map(Arc::new)
    }

    /// Sets the unreachable hosts that have containers. The timeout of a host's backends starts when it is first
    /// listed.
    pub(crate) fn set_lost(&mut self, hosts: BTreeSet<PeerName>, containers: &Containers, mesh: &Mesh, now: Instant) {
        if !self.last_containers.is_empty() {
            let unreachable = &mesh.other_hosts() - &mesh.reachable();
            self.last_containers.retain(|host, _| unreachable.contains(host));
        }
        for host in hosts.iter().filter(|host| !self.lost.contains_key(host)) {
            self.last_containers.extend(containers.lists_of(|other| other == host).map(|list| (*host, list)));
        }
        let before = std::mem::take(&mut self.lost);
        for host in hosts {
            let expiry = before.get(&host).copied().unwrap_or(Some(now + LOST_BACKEND_TIMEOUT));
            self.lost.insert(host, expiry);
        }
    }

    /// Expires the backends of hosts that have been unreachable for [`LOST_BACKEND_TIMEOUT`].
    pub(crate) fn expire(&mut self, now: Instant) {
        for until in self.lost.values_mut() {
            if until.take_if(|until| *until <= now).is_some() {
                self.expired_hosts += 1;
            }
        }
    }

    /// Records that the host or a container may have a table of services, which is kept up to date from then on.
    pub(crate) fn mark_tables_in_use(&mut self) {
        self.ever_had_tables = true;
    }

    /// Returns whether the host or a container may have a table of services.
    pub(crate) fn ever_had_tables(&self) -> bool {
        self.ever_had_tables
    }

    /// Returns the part of [`Self::rules`] for the host itself, which publishes ports and, while exposed, is a client.
    pub(crate) fn host_rules(
        &self,
        all: &ServiceRules,
        config: &Config,
        gateways: &Gateways,
        docker_subnets: &[Cidr],
        host_ports: &[HostPort],
        is_exposed: bool,
    ) -> ServiceRules {
        let publishing = Publishing {
            services: self.published.to_vec(),
            ingress: self.ingress.iter().copied().filter(|cidr| gateways.is_active(&Gateway::ingress(*cidr))).collect(),
            docker_subnets: docker_subnets.to_vec(),
            host_ports: host_ports.iter().map(|port| (port.protocol, as_socket(port))).collect(),
            ..Publishing::default()
        };
        let mut rules = if is_exposed || !publishing.services.is_empty() {
            let mut routed = all.clone();
            routed.other_networks.retain(|addr, _| config.is_in_default_subnet(*addr));
            routed.for_networks(&[Network::DEFAULT].into())
        } else {
            ServiceRules { ranges: all.ranges.clone(), is_complete: all.is_complete, ..ServiceRules::default() }
        };
        if !is_exposed {
            rules.services.clear();
        }
        ServiceRules { host: Some(publishing), ..rules }
    }
}

/// Returns the address on which a program would listen to have the clients of a container's port on the host.
fn as_socket(port: &HostPort) -> SocketAddr {
    let any = if port.target.addr().is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    SocketAddr::new(port.addr.unwrap_or(any), port.port)
}

impl AddedNames for Objects {
    fn contains(&self, name: &str) -> bool {
        self.get::<Service>(name).is_some() || self.get::<OutsideName>(name).is_some()
    }

    fn replaces(&self, name: &str, labels: &Labels, addresses: &[IpAddr]) -> bool {
        self.get::<Service>(name).is_none_or(|service| service.backends(labels, addresses).next().is_some())
    }
}

/// Allocates addresses for services.
pub(crate) struct ServiceAllocator<'a> {
    pub(crate) reservations: &'a mut Reservations,
    pub(crate) mesh: &'a mut Mesh,
    pub(crate) outbox: &'a mut Outbox,
    /// True if the peer knows the services of the other hosts, whose addresses it would adopt rather than allocate.
    pub(crate) knows_others: bool,
    /// True unless the simulation has switched off [`crate::Rule::ServiceAddresses`].
    pub(crate) checks_addresses: bool,
    pub(crate) now: Now,
}

impl ServiceAllocator<'_> {
    /// Returns whether a container on any host is known to have this address.
    fn is_container_address(&self, addr: IpAddr) -> bool {
        let owners = self.mesh.macs().owners();
        if !owners.is_enforced() {
            return self.mesh.macs().bindings().holders(Network::DEFAULT, addr).next().is_some();
        }
        // A scoped host could otherwise end a service by registering its address.
        let allocator = self.mesh.allocator_of(addr);
        owners.of(addr).any(|owner| match owner.peer() {
            Some(peer) => self.mesh.scopes().of(peer).is_none() || Some(peer) == allocator,
            None => true,
        })
    }
}

impl Allocator for ServiceAllocator<'_> {
    fn subnet_of(&self, addr: IpAddr) -> Option<Cidr> {
        let mut held = self.mesh.ipam.holders().map(|(_, held, prefix)| convert::cidr(held, prefix));
        held.find(|held| held.addr() == addr).map(Cidr::subnet)
    }

    fn obtain(&mut self, service: &str, subnet: Cidr) -> Option<Cidr> {
        if !self.knows_others {
            return None;
        }
        let holder = holder(Kind::Service, service).ok()?;
        self.reservations.obtain(holder, subnet, &mut self.mesh.ipam, self.outbox, self.now.instant)
    }

    fn may_publish(&self, host: PeerName, addr: IpAddr, is_of_other_service: impl FnOnce() -> bool) -> bool {
        if !self.checks_addresses {
            return true;
        }
        let owners = self.mesh.macs().owners();
        if owners.is_enforced() && self.is_container_address(addr) {
            return false;
        }
        if self.mesh.scopes().of(host).is_none() {
            return true;
        }
        self.mesh.allocator_of(addr).is_some() && !is_of_other_service() && !owners.is_reserved(addr)
    }
}

/// Returns all services, added or declared, sorted by name.
pub(crate) fn all(objects: &Objects, containers: &Containers) -> Vec<Arc<Service>> {
    let mut all: Vec<_> = objects.all().chain(containers.declared.services.iter().cloned()).collect();
    all.sort_by(|a, b| a.spec().name.cmp(&b.spec().name));
    all
}
