//! This host's part in services: which there are, who may serve them, and which it publishes.
//!
//! A published port is made of a gateway's two halves. Each host that publishes has an inner address of its own, from which
//! it passes connections on, and one of them at a time has the floating address, if there is one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_api::{Cidr, ContainerId};
use weft_desired::ServiceRules;
use weft_desired::gateway::Gateway;
use weft_desired::service::{Publishing, Service};
use weft_gossip::{Entry, Kind, Topic};
use weft_wire::{Network, PeerName};

use crate::containers::Containers;
use crate::containers::declared::Allocator;
use crate::counted::Counted;
use crate::gateways::Gateways;
use crate::kernel::Kernel;
use crate::objects::Objects;
use crate::objects::addresses::{Reservations, holder};
use crate::outbox::Outbox;
use crate::{Mesh, Now, convert};

/// How long the backends of a host that is out of reach are waited for, if no others are left.
const LOST_TIMEOUT: Duration = Duration::from_secs(15);
/// What a host's ingress addresses are held for. No service can have this name.
const INGRESS: &str = "_ingress";

/// What a peer keeps of services.
#[derive(Debug, Default)]
pub(crate) struct Services {
    /// Those that this host publishes.
    published: Counted<Vec<Arc<Service>>>,
    /// Its ingress addresses.
    ingress: Counted<Vec<Cidr>>,
    /// Those that the other hosts publish.
    remote_ingress: Counted<BTreeSet<(PeerName, IpAddr)>>,
    /// The protocols and ports that it has published in the local mode in this run.
    local_ports: BTreeSet<(u8, u16)>,
    /// The hosts with containers that are out of reach, each with the end of the wait for it unless that has come.
    lost: BTreeMap<PeerName, Option<Instant>>,
    /// How many of those waits have ended.
    given_up: u64,
    /// Whether containers may have a table of services.
    ever_had: bool,
}

impl Services {
    /// What the tables of containers are built from.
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
            let registered = mesh.macs().bindings().view();
            rules.elsewhere = registered.networks().filter(|(_, network)| *network != Network::DEFAULT).collect();
            rules.reached.extend(containers.local().cloned());
            for (peer, container) in containers.remote() {
                match self.lost.get(&peer) {
                    None => rules.reached.push(container.clone()),
                    Some(Some(_)) => rules.lost.push(container.clone()),
                    Some(None) => {}
                }
            }
        }
        rules
    }

    /// The ingress addresses by which this host publishes a service; `None` if it does not publish it.
    pub(crate) fn ingress_of(&self, service: &Service) -> Option<Vec<Cidr>> {
        let is_its = |cidr: &Cidr| service.spec().addresses.iter().any(|own| own.subnet() == cidr.subnet());
        let is_published = self.published.iter().any(|published| **published == *service);
        is_published.then(|| self.ingress.iter().copied().filter(is_its).collect())
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.lost.values().flatten().min().copied()
    }

    /// The services that this host publishes without a floating address.
    pub(crate) fn published_at_own_addresses(&self) -> Vec<Arc<Service>> {
        let published = self.published.iter();
        published.filter(|service| floating(service).is_none()).cloned().collect()
    }

    /// Counts the changes of what this host publishes, and of the hosts that were given up.
    pub(crate) fn changes(&self) -> u64 {
        self.published.changes() + self.ingress.changes() + self.remote_ingress.changes() + self.given_up
    }

    /// Derives the services that containers declare, and which services this host publishes by which addresses.
    pub(crate) fn review(
        &mut self,
        objects: &Objects,
        containers: &mut Containers,
        mut allocator: ServiceAllocator<'_>,
    ) {
        let now = allocator.now;
        let us = allocator.mesh.name();
        let is_added = |name: &str| objects.get::<Service>(name).is_some();
        let of_objects: BTreeMap<IpAddr, ContainerId> =
            objects.addresses().map(|(id, cidr)| (cidr.addr(), id)).collect();
        containers.declared.merge_records(allocator.mesh, |name, addr| {
            let is_of_other = |id: &ContainerId| holder(Kind::Service, name).is_ok_and(|own| own != *id);
            allocator.is_of_container(addr) || of_objects.get(&addr).is_some_and(is_of_other)
        });
        let running = containers.find_running_services(us, is_added, &mut allocator);
        containers.review_declared(running, is_added, allocator.knows_others, allocator.mesh, now);

        let published = objects.all::<Service>().filter(|service| {
            service.publication().is_some_and(|publication| allocator.mesh.rank(&publication.hosts, us).is_some())
        });
        self.published.update(published.collect());

        let mut subnets = BTreeSet::new();
        for service in self.published.iter() {
            if service.options().publish_local {
                self.local_ports.extend(service.published_ports().map(|port| (port.protocol.number(), port.port)));
            }
            let floating = service.publication().and_then(|publication| publication.address);
            let addresses = service.spec().addresses.iter();
            let needed = addresses.filter(|own| floating.is_none_or(|at| at.is_ipv4() == own.addr().is_ipv4()));
            subnets.extend(needed.map(|own| own.subnet()));
        }
        // An ingress address is this host's alone, so it need not wait for news from others.
        allocator.knows_others = true;
        let ingress: Vec<Cidr> = subnets.into_iter().filter_map(|subnet| allocator.obtain(INGRESS, subnet)).collect();
        for former in self.ingress.iter().filter(|former| !ingress.contains(former)) {
            allocator.mesh.withdraw(&Topic::Ingress(former.addr()), now.instant);
        }
        for cidr in &ingress {
            allocator.mesh.publish(Entry::Ingress(cidr.addr()), now.instant);
        }
        self.ingress.update(ingress);
    }

    /// Another host has published an ingress address.
    pub(crate) fn add_remote_ingress(&mut self, host: PeerName, addr: IpAddr) {
        self.remote_ingress.insert((host, addr));
    }

    /// Another host has withdrawn an ingress address.
    pub(crate) fn remove_remote_ingress(&mut self, host: PeerName, addr: IpAddr) {
        self.remote_ingress.remove(&(host, addr));
    }

    /// A peer is gone.
    pub(crate) fn forget(&mut self, peer: PeerName) {
        self.remote_ingress.retain(|(host, _)| *host != peer);
    }

    /// The ingress addresses of all hosts, this one's first. Those of a scoped host count only if a service names it.
    pub(crate) fn all_ingress(&self, all: &[Arc<Service>], mesh: &Mesh) -> Vec<(PeerName, IpAddr)> {
        let remote = self.remote_ingress.iter().copied().filter(|(host, _)| {
            let mut publications = all.iter().filter_map(|service| service.publication());
            publications.any(|publication| mesh.rank(&publication.hosts, *host).is_some())
        });
        self.ingress().map(|addr| (mesh.name(), addr)).chain(remote).collect()
    }

    /// The protocols and ports that this host has published in the local mode in this run.
    pub(crate) fn local_ports(&self) -> &BTreeSet<(u8, u16)> {
        &self.local_ports
    }

    /// This host's ingress addresses.
    pub(crate) fn ingress(&self) -> impl Iterator<Item = IpAddr> {
        self.ingress.iter().map(|cidr| cidr.addr())
    }

    /// The addresses that services have beside those of objects, each with its holder.
    pub(crate) fn addresses(&self, containers: &Containers) -> Vec<(ContainerId, Cidr)> {
        let ingress = self.ingress.iter().map(|cidr| (INGRESS, *cidr));
        let declared = containers.declared.addresses().map(|(name, cidr)| (name.as_str(), cidr));
        ingress.chain(declared).filter_map(|(name, cidr)| Some((holder(Kind::Service, name).ok()?, cidr))).collect()
    }

    /// The halves of gateways that services are published by, for which this host is a candidate.
    pub(crate) fn ways_in(&self) -> impl Iterator<Item = Arc<Gateway>> {
        let floating = self.published.iter().filter_map(|service| floating(service)).filter(|gateway| {
            gateway.addresses().all(|at| self.ingress.iter().any(|ingress| ingress.addr().is_ipv4() == at.is_ipv4()))
        });
        self.ingress.iter().copied().map(Gateway::ingress).chain(floating).map(Arc::new)
    }

    /// Sets the hosts with containers that are out of reach. The wait for each begins when it is first among them.
    pub(crate) fn set_lost(&mut self, hosts: impl Iterator<Item = PeerName>, now: Instant) {
        let before = std::mem::take(&mut self.lost);
        self.lost = hosts.map(|peer| (peer, before.get(&peer).copied().unwrap_or(Some(now + LOST_TIMEOUT)))).collect();
    }

    /// Gives up the hosts that have been waited for long enough.
    pub(crate) fn expire(&mut self, now: Instant) {
        for until in self.lost.values_mut() {
            if until.take_if(|until| *until <= now).is_some() {
                self.given_up += 1;
            }
        }
    }

    /// Notes that the host or a container may have a table of services, which is kept up to date from then on.
    pub(crate) fn note_tables(&mut self) {
        self.ever_had = true;
    }

    /// Whether the host or a container may have a table of services.
    pub(crate) fn ever_had_tables(&self) -> bool {
        self.ever_had
    }

    /// The part of [`Self::rules`] that is for the host: it is a client while it is exposed, and it publishes.
    pub(crate) fn host_rules(&self, all: &ServiceRules, gateways: &Gateways, is_exposed: bool) -> ServiceRules {
        let publishing = Publishing {
            services: self.published.to_vec(),
            ingress: self.ingress.iter().copied().filter(|cidr| gateways.is_active(&Gateway::ingress(*cidr))).collect(),
        };
        let mut rules = if is_exposed || !publishing.services.is_empty() {
            all.on(&[Network::DEFAULT].into())
        } else {
            ServiceRules { ranges: all.ranges.clone(), is_complete: all.is_complete, ..ServiceRules::default() }
        };
        if !is_exposed {
            rules.services.clear();
        }
        ServiceRules { host: Some(publishing), ..rules }
    }
}

/// Allocates addresses for services.
pub(crate) struct ServiceAllocator<'a> {
    pub(crate) reservations: &'a mut Reservations,
    pub(crate) mesh: &'a mut Mesh,
    pub(crate) outbox: &'a mut Outbox,
    /// Whether the peer knows the services of the other hosts, whose addresses it would adopt instead.
    pub(crate) knows_others: bool,
    /// [`crate::Rule::ServiceAddresses`].
    pub(crate) checks_addresses: bool,
    pub(crate) now: Now,
}

impl ServiceAllocator<'_> {
    /// Whether a container of any host is known to have an address.
    fn is_of_container(&self, addr: IpAddr) -> bool {
        let owners = self.mesh.macs().owners();
        if !owners.is_enforced() {
            return self.mesh.macs().bindings().holders(Network::DEFAULT, addr).next().is_some();
        }
        // A scoped host could otherwise end a service by registering its address.
        let allocator = self.mesh.allocator_of(addr);
        let is_believed = |owner: PeerName| self.mesh.scopes().of(owner).is_none() || Some(owner) == allocator;
        owners.of(addr).any(|owner| owner.peer().is_none_or(is_believed))
    }
}

impl Allocator for ServiceAllocator<'_> {
    fn subnet_of(&self, addr: IpAddr) -> Option<Cidr> {
        let mut held = self.mesh.ipam.holders().map(|(_, held, prefix)| convert::cidr(held, prefix));
        held.find(|held| held.addr() == addr).map(Cidr::subnet)
    }

    fn obtain(&mut self, service: &str, subnet: Cidr) -> Option<Cidr> {
        let holder = self.knows_others.then(|| holder(Kind::Service, service))?.ok()?;
        self.reservations.obtain(holder, subnet, &mut self.mesh.ipam, self.outbox, self.now.instant)
    }

    fn may_publish(&self, host: PeerName, addr: IpAddr, is_of_other_service: bool) -> bool {
        if !self.checks_addresses {
            return true;
        }
        let owners = self.mesh.macs().owners();
        if owners.is_enforced() && self.is_of_container(addr) {
            return false;
        }
        self.mesh.scopes().of(host).is_none()
            || self.mesh.allocator_of(addr).is_some() && !is_of_other_service && !owners.is_reserved(addr)
    }
}

/// All services, added or declared, in the order of their names.
pub(crate) fn all(objects: &Objects, containers: &Containers) -> Vec<Arc<Service>> {
    let mut all: Vec<_> = objects.all().chain(containers.declared.services.iter().cloned()).collect();
    all.sort_by(|a, b| a.spec().name.cmp(&b.spec().name));
    all
}

/// The floating address of a service, if it has one.
pub(crate) fn floating(service: &Service) -> Option<Gateway> {
    Gateway::floating(&service.spec().name, service.publication()?)
}
