//! This host's part in services: which there are, who may serve them, and which it publishes.
//!
//! A published port is made of a gateway's two halves. Each host that publishes has an inner address of its own, from which
//! it passes connections on, and one of them at a time has the floating address, if there is one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_api::Cidr;
use weft_desired::ServiceRules;
use weft_desired::gateway::{Gateway, rank};
use weft_desired::service::{Publishing, Service};
use weft_gossip::Kind;
use weft_ipam::Pools;
use weft_wire::{Network, PeerName};

use crate::containers::Containers;
use crate::containers::declared::Allocator;
use crate::kernel::Kernel;
use crate::objects::Objects;
use crate::objects::addresses::{Reservations, holder};
use crate::outbox::Outbox;
use crate::{Mesh, Peer, convert};

/// How long the backends of a host that is out of reach are waited for, if no others are left.
const LOST_TIMEOUT: Duration = Duration::from_secs(15);
/// What a host's ingress addresses are held for. No service can have this name.
const INGRESS: &str = "_ingress";

/// What a peer keeps of services.
#[derive(Debug, Default)]
pub(crate) struct Services {
    /// Those that this host publishes.
    published: Vec<Arc<Service>>,
    /// Its ingress addresses.
    ingress: Vec<Cidr>,
    /// The hosts with containers that are out of reach, each with the end of the wait for it unless that has come.
    lost: BTreeMap<PeerName, Option<Instant>>,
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

    /// Gives up the hosts that have been waited for long enough; returns whether there are any.
    pub(crate) fn expire(&mut self, now: Instant) -> bool {
        self.lost.values_mut().filter_map(|until| until.take_if(|until| *until <= now)).count() > 0
    }
}

/// Allocates for services, once the peer knows those of the others.
struct ForServices<'a> {
    reservations: &'a mut Reservations,
    ipam: &'a mut Pools,
    outbox: &'a mut Outbox,
    may_allocate: bool,
    now: Instant,
}

impl Allocator for ForServices<'_> {
    fn subnet_of(&self, addr: IpAddr) -> Option<Cidr> {
        let mut held = self.ipam.holders().map(|(_, held, prefix)| convert::cidr(held, prefix));
        held.find(|held| held.addr() == addr).map(Cidr::subnet)
    }

    fn obtain(&mut self, service: &str, subnet: Cidr) -> Option<Cidr> {
        let holder = self.may_allocate.then(|| holder(Kind::Service, service))?;
        self.reservations.obtain(holder, subnet, self.ipam, self.outbox, self.now)
    }
}

impl Peer {
    /// Derives the services that containers declare, and what this host publishes by; returns whether either has changed.
    pub(crate) fn review_services(&mut self, now: Instant) -> bool {
        let (name, nickname) = (self.mesh.name(), self.mesh.info().nickname.to_string());
        let mut allocator = ForServices {
            may_allocate: self.derived.is_up_to_date() && self.cluster.ensure_nodes_known(&self.mesh).is_ok(),
            reservations: &mut self.upkeep.reservations,
            ipam: &mut self.mesh.ipam,
            outbox: &mut self.outbox,
            now,
        };
        let added = |name: &str| self.objects.get::<Service>(name).is_some();
        let have_changed = self.containers.review_declared(added, &mut allocator, now);
        let is_ours =
            |service: &Arc<Service>| service.publication().is_some_and(|it| rank(&it.hosts, name, &nickname).is_some());
        let published: Vec<_> = self.objects.all().filter(is_ours).collect();
        let subnets = published.iter().flat_map(|service| {
            let floating = service.publication().and_then(|it| it.address);
            let is_needed = move |own: &&Cidr| floating.is_none_or(|at| at.is_ipv4() == own.addr().is_ipv4());
            service.spec().addresses.iter().filter(is_needed).map(|own| own.subnet())
        });
        allocator.may_allocate = true;
        let subnets: BTreeSet<Cidr> = subnets.collect();
        let ingress: Vec<_> = subnets.into_iter().filter_map(|subnet| allocator.obtain(INGRESS, subnet)).collect();
        let has_moved = (&published, &ingress) != (&self.services.published, &self.services.ingress);
        (self.services.published, self.services.ingress) = (published, ingress);
        have_changed || has_moved
    }

    /// The addresses that services have beside those of objects, each with its holder.
    pub(crate) fn service_addresses(&self) -> Vec<(String, Cidr)> {
        let ingress = self.services.ingress.iter().map(|cidr| (INGRESS, *cidr));
        let declared = self.containers.declared.addresses().map(|(name, cidr)| (name.as_str(), cidr));
        ingress.chain(declared).map(|(name, cidr)| (holder(Kind::Service, name), cidr)).collect()
    }

    /// The halves of gateways that services are published by, for which this host is a candidate.
    pub(crate) fn ways_in(&self) -> impl Iterator<Item = Arc<Gateway>> {
        let Services { published, ingress, .. } = &self.services;
        let floating = published.iter().filter_map(|service| floating(service));
        let has_ingress = |gateway: &Gateway| {
            gateway.addresses().all(|at| ingress.iter().any(|it| it.addr().is_ipv4() == at.is_ipv4()))
        };
        ingress.iter().copied().map(Gateway::ingress).chain(floating.filter(has_ingress)).map(Arc::new)
    }

    /// Notes which hosts with containers are out of reach; returns whether containers have tables of services to keep.
    pub(crate) fn note_lost_hosts(&mut self, now: Instant) -> bool {
        let are_there = !self.derived.selectors.services.is_empty();
        let hosts = self.containers.remote().map(|(peer, _)| peer);
        let lost = hosts.filter(|peer| are_there && !self.mesh.router.routes().unicast.contains_key(peer));
        let before = std::mem::take(&mut self.services.lost);
        self.services.lost =
            lost.map(|peer| (peer, before.get(&peer).copied().unwrap_or(Some(now + LOST_TIMEOUT)))).collect();
        // What is declared leaves no tombstone, so the host and any container that is older than this run may have a table.
        self.services.ever_had |= are_there
            || self.objects.ever_had(Kind::Service)
            || self.derived.has_older_containers
            || self.exposure.is_exposed();
        self.services.ever_had
    }

    /// The part of [`Services::rules`] that is for the host: it is a client while it is exposed, and it publishes.
    pub(crate) fn host_service_rules(&self, all: &ServiceRules) -> ServiceRules {
        let works = |cidr: &&Cidr| self.gateways.is_active(&Gateway::ingress(**cidr));
        let publishing = Publishing {
            services: self.services.published.clone(),
            ingress: self.services.ingress.iter().filter(works).copied().collect(),
        };
        let mut rules = if self.exposure.is_exposed() || !publishing.services.is_empty() {
            all.on(&[Network::DEFAULT].into())
        } else {
            ServiceRules { ranges: all.ranges.clone(), is_complete: all.is_complete, ..ServiceRules::default() }
        };
        rules.services.retain(|_| self.exposure.is_exposed());
        ServiceRules { host: Some(publishing), ..rules }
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
