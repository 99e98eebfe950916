//! What can be read from a peer: [`Status`] borrows its parts, and puts their data together in the API's types.

mod default_ranges;
mod descriptions;
mod directory;
mod paths;
mod published_ports;
mod report;
mod scopes;
mod views;
mod warnings;

use std::collections::BTreeSet;
use std::net::IpAddr;

use weft_api::survey::{Located, Place};
use weft_api::{ContainerId, endpoint, gateway, restart, roster, trust, types as api};
use weft_desired::policy::Labels;
use weft_desired::service::Service;
use weft_desired::{Part, Subject, Tracker};
use weft_dns::NameTable;
use weft_gossip::{Kind, Revision};
use weft_ipam::Allocator;
use weft_router::networks::Networks as NetworkNumbers;
use weft_wire::{Network, NetworkKey, PeerName};

pub use self::directory::Directory;
pub use self::report::Counters;
pub use self::views::{GatewayState, GatewayView, PolicyInForce, PolicyView, ServiceState, ServiceView};
use crate::containers::Containers;
use crate::datapaths::Datapaths;
use crate::derive::Derived;
use crate::endpoints::Endpoint;
use crate::exposure::Exposure;
use crate::gateways::{self, Gateways};
use crate::kernel::Kernel;
use crate::kubernetes::Cluster;
use crate::networks::Networks;
use crate::objects::Objects;
use crate::outbox::Outbox;
use crate::passwords::Passwords;
use crate::remembered_warnings::Warnings;
use crate::services::Services;
use crate::trust::{Trust, TrustReport};
use crate::{Config, Failure, Key, Mesh, Now, Object, Upkeep, convert};

/// A read-only view of a peer's parts at one moment. It costs nothing until one of its methods is called.
pub struct Status<'a> {
    pub(crate) config: &'a Config,
    pub(crate) mesh: &'a Mesh,
    pub(crate) objects: &'a Objects,
    pub(crate) containers: &'a Containers,
    pub(crate) networks: &'a Networks,
    pub(crate) exposure: &'a Exposure,
    pub(crate) gateways: &'a Gateways,
    pub(crate) services: &'a Services,
    pub(crate) datapaths: &'a Datapaths,
    pub(crate) cluster: &'a Cluster,
    pub(crate) passwords: &'a Passwords,
    pub(crate) trust: &'a Trust,
    pub(crate) upkeep: &'a Upkeep,
    pub(crate) warnings: &'a Warnings,
    pub(crate) derived: &'a Derived,
    pub(crate) kernel: &'a Kernel,
    pub(crate) outbox: &'a Outbox,
}

impl<'a> Status<'a> {
    /// Whether the kernel has the present version of a part, or has refused it.
    pub fn is_applied(&self, part: Part) -> bool {
        self.kernel.is_current(part)
    }

    /// How full a table of tracked flows is, in percent.
    pub fn tracking_percent(&self, tracker: Tracker) -> u8 {
        self.kernel.tracking.get(&tracker).copied().unwrap_or(0)
    }

    /// Whether a name that is unknown may be known in a moment: this run has just begun, and expects peers.
    pub fn awaits_names(&self) -> bool {
        let expects_peers = || !self.upkeep.neighbours.is_empty() || !self.mesh.router.targets().is_empty();
        self.derived.awaits_names() && expects_peers()
    }

    /// How many messages, entries and MACs it has dropped as malformed or too many. The log says which.
    pub fn troubles(&self) -> u64 {
        self.upkeep.troubles
    }

    /// An object, by its id.
    pub fn object<T: Object>(&self, id: &str) -> Option<std::sync::Arc<T>> {
        self.objects.get(id)
    }

    /// A service, whether it was added or is declared.
    pub fn service(&self, name: &str) -> Option<std::sync::Arc<Service>> {
        self.derived.selectors.services.iter().find(|service| service.spec().name == name).cloned()
    }

    /// The names of the services that select a local container with one of these addresses.
    pub fn services_of(&self, addresses: &[IpAddr]) -> Vec<String> {
        let owners =
            self.containers.local().filter(|container| container.addresses.iter().any(|addr| addresses.contains(addr)));
        let labels: Vec<_> = owners.filter_map(|container| container.labels.as_ref()).collect();
        let services = self.derived.selectors.services.iter();
        let selecting = services.filter(|service| labels.iter().any(|labels| service.selects(labels)));
        selecting.map(|service| service.spec().name.clone()).collect()
    }

    /// The revisions of all objects, tombstones included.
    pub fn revisions(&self) -> impl Iterator<Item = (Kind, &'a String, &'a Revision)> + use<'a> {
        self.objects.revisions()
    }

    /// The network's admins, revoked hosts and invitations.
    pub fn trust(&self, now: Now) -> trust::Trust {
        self.trust_report().describe(now)
    }

    /// The hosts that may connect, in a network with certificates.
    pub fn roster(&self, now: Now) -> roster::Roster {
        let mut roster = self.trust_report().roster(now);
        roster.outside_scope = self.outside_scope();
        roster
    }

    /// Whether another host knows that this one's certificate has ended.
    pub fn has_departed(&self) -> bool {
        self.trust.has_departed(self.objects)
    }

    /// Whether this host is ephemeral and reaches no admin, so that one may have removed it.
    pub fn may_be_unlisted(&self) -> bool {
        let is_ephemeral = self.objects.trust.as_ref().is_some_and(|state| state.is_ephemeral());
        is_ephemeral && !self.trust.reaches_admin(self.mesh)
    }

    fn trust_report(&self) -> TrustReport<'a> {
        TrustReport { trust: self.trust, objects: self.objects, mesh: self.mesh }
    }

    /// The valid passwords.
    pub fn passwords(&self) -> api::Passwords {
        self.passwords.list(self.mesh)
    }

    /// The names that the resolver answers: those of containers and services.
    pub fn resolvable_names(&self) -> NameTable {
        let mut names = self.mesh.names().clone();
        names.fix(self.derived.service_names.clone());
        names.hide(self.containers.scoping.hidden.clone());
        names
    }

    /// The addresses that a name stands for.
    pub fn find_name(&self, text: &str) -> Result<api::Found, Failure> {
        let name = self.config.parse_name(text)?;
        let addresses = self.resolvable_names().lookup(&name);
        if addresses.is_empty() {
            return Err(Failure::missing(format!("no container is called {name}")));
        }
        Ok(api::Found { addresses })
    }

    /// The addresses that a local container holds.
    pub fn lookup(&self, container: &ContainerId) -> api::Addresses {
        convert::addresses(self.mesh.ipam().lookup(container))
    }

    /// The local containers that hold an address.
    pub fn holders(&self, addr: IpAddr) -> api::Holders {
        let holders = self.mesh.ipam().holders().filter(|(_, held, _)| IpAddr::from(*held) == addr);
        api::Holders { containers: holders.map(|(id, ..)| id.clone()).collect() }
    }

    /// Addresses that our containers must not send from, because others hold them after two rings met. They are sorted.
    pub fn conflicts(&self) -> Vec<IpAddr> {
        let conflicts = self.mesh.ipam().iter().flat_map(Allocator::conflicts);
        let mut addresses: Vec<IpAddr> = conflicts.map(|conflict| conflict.addr.into()).collect();
        addresses.sort_unstable();
        addresses
    }

    /// Where containers with this address are, in whatever network.
    pub fn locate(&self, address: IpAddr) -> Located {
        let (nicknames, numbers) = (self.mesh.nicknames(), self.networks.numbers());
        let mut places = Vec::new();
        for key in std::iter::once(&NetworkKey::Default).chain(numbers.keys()) {
            for (location, mac) in self.mesh.macs().bindings().holders(numbers.number(key).unwrap_or_default(), address)
            {
                let peer = location.peer().unwrap_or(self.mesh.name());
                places.push(Place {
                    network: key.clone(),
                    bridge: self.networks.bridge(key).map(str::to_owned),
                    mac,
                    peer,
                    nickname: nicknames.get(&peer).cloned().unwrap_or_default(),
                    reachable: self.mesh.reach(peer),
                    address,
                });
            }
        }
        Located { places }
    }

    /// What attaching a container to the default network needs to know.
    pub fn network(&self) -> api::Network {
        let (ipam, dns) = (&self.config.ipam, self.config.dns.as_ref());
        let mut subnets = ipam.default_subnets.iter().map(convert::api_cidr);
        let is_forwarding =
            self.kernel.is_current(Part::Filter) && self.kernel.trouble(Part::Filter, &Subject::Exposed).is_none();
        api::Network {
            key: NetworkKey::Default,
            number: 0,
            bridge: self.config.bridge.clone(),
            mtu: self.config.mesh.mtu,
            fast: self.config.fast_datapath().is_ok(),
            dns: dns.map(|dns| *dns.listen.ip()),
            domain: dns.map(|dns| dns.domain.to_string()),
            default_subnet: subnets.next(),
            default_subnet6: subnets.next(),
            pool: ipam.pools.first().map(convert::api_cidr),
            gateways: self.exposure.gateways().filter(|_| is_forwarding).collect(),
        }
    }

    /// What attaching a container to a network needs to know.
    pub fn network_of(&self, key: &NetworkKey) -> Result<api::Network, Failure> {
        let (_, number, bridge) = self.networks.up().find(|(other, ..)| *other == key).ok_or_else(|| {
            Failure::missing(format!("this host is not in the network {key}")).hint(
                "it is as soon as a container uses it: `weft attach --network NETWORK CONTAINER`, or a network of Docker's",
            )
        })?;
        Ok(api::Network {
            key: key.clone(),
            number: number.into(),
            bridge: bridge.to_owned(),
            // Only the default network has a VXLAN.
            fast: false,
            ..self.network()
        })
    }

    /// The networks that a container uses.
    pub fn networks_of(&self, container: &ContainerId) -> api::UsedNetworks {
        let used = self.networks.users().filter(|(_, user, _)| *user == container.as_str());
        let networks = used.filter_map(|(key, _, how)| {
            Some(api::UsedNetwork { network: self.network_of(key).ok()?, multicast: how.multicast })
        });
        api::UsedNetworks { networks: networks.collect() }
    }

    /// All local users of networks.
    pub fn network_users(&self) -> api::NetworkUsers {
        let users: BTreeSet<&String> = self.networks.users().map(|(_, user, _)| user).collect();
        api::NetworkUsers { users: users.into_iter().filter_map(|user| ContainerId::new(user).ok()).collect() }
    }

    /// The networks that this host has, each with its number and its bridge; the default one first.
    pub fn local_networks(&self) -> impl Iterator<Item = (&'a NetworkKey, Network, &'a str)> + use<'a> {
        self.networks.up()
    }

    /// The networks of all hosts, and their numbers.
    pub fn network_numbers(&self) -> &'a NetworkNumbers {
        self.networks.numbers()
    }

    /// The registered MACs and addresses of local containers that may get TCP packets of more than 64 KiB.
    pub fn big_tcp_interfaces(&self) -> impl Iterator<Item = (Key, &'a [IpAddr])> + use<'a> {
        let is_on = self.config.mesh.big_tcp;
        let interfaces = self.containers.endpoints.with_big_tcp().filter(move |_| is_on);
        interfaces.filter_map(|interface| Some((interface.key?, interface.addresses.as_slice())))
    }

    /// The local containers with an interface, each with the labels that its engine has reported.
    pub fn engine_labels(&self) -> impl Iterator<Item = (&'a ContainerId, &'a Labels)> + use<'a> {
        let attached = self.containers.endpoints.iter().filter(|record| !record.interfaces.is_empty());
        attached.filter_map(|record| Some((&record.id, record.labels.engine.as_ref()?)))
    }

    /// The records of this host's containers.
    pub fn endpoints(&self) -> endpoint::Endpoints {
        let pools = self.mesh.ipam().iter().filter(|pool| pool.is_fenced());
        let fenced = pools.map(|pool| convert::api_cidr(&pool.pool())).collect();
        endpoint::Endpoints::new(self.mesh.name(), self.network(), fenced, self.containers.endpoints.list(self.mesh))
    }

    /// How a container was attached.
    pub fn attachments(&self, container: &ContainerId) -> restart::Attachments {
        self.containers.endpoints.get(container.as_str()).map(Endpoint::at_restart).unwrap_or_default()
    }

    /// The routes that a local container gets through gateways.
    pub fn gateway_routes(&self, container: &ContainerId) -> gateway::GatewayRoutes {
        let interfaces =
            self.containers.endpoints.interfaces_of(container.as_str()).filter(|one| one.is_on_default_network());
        let addresses: Vec<IpAddr> = interfaces.flat_map(|interface| interface.addresses.clone()).collect();
        let labels = self.containers.labels(container);
        let routes = gateways::routes(&self.derived.selectors.gateways, labels.as_ref(), &addresses);
        gateway::GatewayRoutes {
            routes: routes.into_iter().map(|(to, via)| gateway::GatewayRoute { to, via }).collect(),
        }
    }

    /// The peer that carries a gateway, as far as this host is concerned.
    pub fn carrier(&self, gateway: &str) -> Option<PeerName> {
        Some(self.gateways.carrier(&*self.objects.get(gateway)?, self.mesh)?.peer)
    }

    /// Whether a local container has the table of services, if there are any, as of this `version` of the desired containers.
    pub fn reaches_services(&self, container: &ContainerId, version: u64) -> bool {
        let mut interfaces = self.containers.endpoints.interfaces_of(container.as_str());
        let has_table =
            |port: &String| self.kernel.trouble(Part::Containers, &Subject::Services(port.clone())).is_none();
        self.derived.selectors.services.is_empty()
            || interfaces
                .all(|interface| self.kernel.has_applied(Part::Containers, version) && has_table(&interface.port))
    }
}
