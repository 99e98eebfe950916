//! Queries of a peer. [`Status`] borrows the peer's parts, and combines their data in the API's types.

mod closed_paths;
mod connections;
mod default_ranges;
mod descriptions;
mod directory;
mod object_warnings;
mod paths;
mod published_ports;
mod report;
mod scopes;
mod shortages;
mod views;
mod warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::compose::ComposeService;
use weft_api::home::DataCopy;
use weft_api::project::{DockerBridge, ProjectNetwork};
use weft_api::survey::{Located, Place};
use weft_api::{ContainerId, endpoint, gateway, restart, roster, trust, types as api};
use weft_dns::NameTable;
use weft_gossip::{Kind, Revision};
use weft_ipam::Allocator;
use weft_router::networks::Networks as NetworkNumbers;
use weft_rules::policy::Labels;
use weft_rules::service::Service;
use weft_rules::{Part, Subject, Tracker};
use weft_wire::{Network, NetworkKey, PeerName};

pub use self::connections::Judge;
pub use self::directory::Directory;
pub use self::report::Counters;
pub use self::views::{GatewayState, GatewayView, PolicyInForce, PolicyView, ServiceState, ServiceView};
use crate::containers::Containers;
use crate::datapaths::Datapaths;
use crate::derive::Derived;
use crate::discovery::Discovery;
use crate::endpoints::Endpoint;
use crate::exposure::Exposure;
use crate::gateways::{self, Gateways};
use crate::homes::Homes;
use crate::kernel::Kernel;
use crate::kubernetes::Cluster;
use crate::networks::Networks;
use crate::objects::Objects;
use crate::outbox::Outbox;
use crate::pairing::Pairing;
use crate::passwords::Passwords;
use crate::remembered_warnings::RememberedWarnings;
use crate::services::Services;
use crate::trust::{Trust, TrustReport};
use crate::{Config, Failure, Key, Mesh, Now, Object, Upkeep, convert};

/// A read-only view of a peer's parts at one moment. It costs nothing until one of its methods is called.
pub struct Status<'a> {
    pub(crate) config: &'a Config,
    pub(crate) mesh: &'a Mesh,
    pub(crate) objects: &'a Objects,
    pub(crate) containers: &'a Containers,
    pub(crate) homes: &'a Homes,
    pub(crate) networks: &'a Networks,
    pub(crate) exposure: &'a Exposure,
    pub(crate) gateways: &'a Gateways,
    pub(crate) services: &'a Services,
    pub(crate) datapaths: &'a Datapaths,
    pub(crate) discovery: &'a Discovery,
    pub(crate) cluster: &'a Cluster,
    pub(crate) pairing: Option<&'a Pairing>,
    pub(crate) passwords: &'a Passwords,
    pub(crate) trust: &'a Trust,
    pub(crate) upkeep: &'a Upkeep,
    pub(crate) warnings: &'a RememberedWarnings,
    pub(crate) derived: &'a Derived,
    pub(crate) kernel: &'a Kernel,
    pub(crate) outbox: &'a Outbox,
}

impl<'a> Status<'a> {
    /// Returns whether the kernel has applied the current version of a part, or has refused it.
    pub fn is_applied(&self, part: Part) -> bool {
        self.kernel.is_current(part)
    }

    /// Returns the fill level of a table of tracked flows, in percent.
    pub fn tracking_percent(&self, tracker: Tracker) -> u8 {
        self.kernel.tracking.get(&tracker).copied().unwrap_or(0)
    }

    /// Returns whether an unknown name may become known in a moment, because this run has just started and expects
    /// peers.
    pub fn awaits_names(&self) -> bool {
        self.derived.awaits_names() && (!self.upkeep.fleet.known().is_empty() || !self.mesh.router.targets().is_empty())
    }

    /// Returns the number of messages, entries and MACs that the peer has dropped as malformed or too many. The log
    /// says which.
    pub fn mesh_error_count(&self) -> u64 {
        self.upkeep.mesh_errors
    }

    /// Returns the object with this id.
    pub fn object<T: Object>(&self, id: &str) -> Option<Arc<T>> {
        self.objects.get(id)
    }

    /// Returns the service with this name, whether it was added or is declared.
    pub fn service(&self, name: &str) -> Option<Arc<Service>> {
        self.derived.selectors.services.iter().find(|service| service.spec().name == name).cloned()
    }

    /// Returns the names of the services that select a local container with one of these addresses.
    pub fn services_of(&self, addresses: &[IpAddr]) -> Vec<String> {
        let owners =
            self.containers.local().filter(|container| container.addresses.iter().any(|addr| addresses.contains(addr)));
        let labels: Vec<_> = owners.filter_map(|container| container.labels.as_ref()).collect();
        let services = self.derived.selectors.services.iter();
        let selecting = services.filter(|service| labels.iter().any(|labels| service.selects(labels)));
        selecting.map(|service| service.spec().name.clone()).collect()
    }

    /// Returns the revisions of all objects, tombstones included.
    pub fn revisions(&self) -> impl Iterator<Item = (Kind, &'a String, &'a Revision)> + use<'a> {
        self.objects.revisions()
    }

    /// Returns the network's admins, revoked hosts and invitations.
    pub fn trust(&self, now: Now) -> trust::Trust {
        self.trust_report().describe(now)
    }

    /// Returns the hosts that may connect, in a network with certificates.
    pub fn roster(&self, now: Now) -> roster::Roster {
        let mut roster = self.trust_report().roster(now);
        roster.outside_scope = self.outside_scope();
        roster
    }

    /// Returns whether another host knows that this host's certificate is revoked.
    pub fn has_departed(&self) -> bool {
        self.trust.has_departed(self.objects)
    }

    /// Returns whether this host is ephemeral and reaches no admin, so that an admin may have removed it from the
    /// roster.
    pub fn may_be_unlisted(&self) -> bool {
        let is_ephemeral = self.objects.trust.as_ref().is_some_and(|state| state.is_ephemeral());
        is_ephemeral && !self.trust.reaches_admin(self.mesh)
    }

    pub(crate) fn trust_report(&self) -> TrustReport<'a> {
        TrustReport { trust: self.trust, known: self.upkeep.fleet.known(), objects: self.objects, mesh: self.mesh }
    }

    /// Returns the valid passwords.
    pub fn passwords(&self) -> api::Passwords {
        self.passwords.list(self.mesh)
    }

    /// Returns the names that the resolver answers: those of containers and services.
    pub fn resolvable_names(&self) -> NameTable {
        let mut names = self.mesh.names().clone();
        names.set_fixed_names(self.derived.service_names.clone());
        names.hide(self.containers.scoping.hidden.clone());
        names
    }

    /// Resolves the name of a container or service to its addresses.
    pub fn find_name(&self, text: &str) -> Result<api::Found, Failure> {
        let name = self.config.parse_name(text)?;
        let addresses = self.resolvable_names().lookup(&name);
        let declared = self.derived.service_names.declared(&name);
        if addresses.is_empty() && declared.len() > 1 {
            let projects = Vec::from_iter(declared.iter().map(|service| service.project.as_str())).join(", ");
            return Err(Failure::missing(format!("several projects declare the service {name}: {projects}"))
                .hint("put the project between the name and the domain"));
        }
        if addresses.is_empty() {
            return Err(Failure::missing(format!("no container is called {name}")));
        }
        Ok(api::Found { addresses })
    }

    /// Returns the bridges of Docker that carry networks on this host.
    pub fn docker_bridges(&self) -> Vec<DockerBridge> {
        self.networks.docker_bridges().map(|bridge| bridge.docker).collect()
    }

    /// Returns the networks that the projects of all hosts have on weft, and the routes that new ones must avoid.
    pub fn project_networks(&self) -> Vec<ProjectNetwork> {
        self.containers.project_networks.published().cloned().collect()
    }

    /// Returns the Compose services of all hosts, sorted by project, service and host.
    pub fn compose_services(&self) -> Vec<ComposeService> {
        self.containers.compose_services.list(self.mesh)
    }

    /// Returns the data that all hosts have of Compose services.
    pub fn copies(&self) -> Vec<DataCopy> {
        self.homes.list(self.mesh)
    }

    /// Returns a number that changes whenever a claim does.
    pub fn copies_version(&self) -> u64 {
        self.homes.claim_changes()
    }

    /// Returns the addresses that a local container holds.
    pub fn lookup(&self, container: &ContainerId) -> api::Addresses {
        convert::addresses(self.mesh.ipam().lookup(container))
    }

    /// Returns the local containers that hold an address.
    pub fn holders(&self, addr: IpAddr) -> api::Holders {
        let holders = self.mesh.ipam().holders().filter(|(_, held, _)| IpAddr::from(*held) == addr);
        api::Holders { containers: holders.map(|(id, ..)| id.clone()).collect() }
    }

    /// Returns the sorted addresses that local containers must not send from, because other containers hold them since
    /// two rings were reconciled.
    pub fn conflicts(&self) -> Vec<IpAddr> {
        let conflicts = self.mesh.ipam().iter().flat_map(Allocator::conflicts);
        let mut addresses: Vec<IpAddr> = conflicts.map(|conflict| conflict.addr.into()).collect();
        addresses.sort_unstable();
        addresses
    }

    /// Returns the host, network and MAC of each container with this address, in any network.
    pub fn locate(&self, address: IpAddr) -> Located {
        let nicknames = self.mesh.nicknames();
        let numbers = self.networks.numbers();
        let mut places = Vec::new();
        for key in std::iter::once(&NetworkKey::Default).chain(numbers.keys()) {
            let network = numbers.number(key).unwrap_or_default();
            for (location, mac) in self.mesh.macs().bindings().holders(network, address) {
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

    /// Returns the settings that are needed to attach a container to the default network.
    pub fn network(&self) -> api::Network {
        let ipam = &self.config.ipam;
        let dns = self.config.dns.as_ref();
        let mut subnets = ipam.default_subnets.iter().map(convert::api_cidr);
        let is_forwarding =
            self.kernel.is_current(Part::Filter) && self.kernel.error(Part::Filter, &Subject::Exposed).is_none();
        api::Network {
            key: NetworkKey::Default,
            number: 0,
            bridge: self.config.bridge.clone(),
            mtu: self.config.mesh.mtu,
            fast: self.config.may_be_fast(&NetworkKey::Default),
            dns: dns.map(|dns| *dns.listen.ip()),
            domain: dns.map(|dns| dns.domain.to_string()),
            default_subnet: subnets.next(),
            default_subnet6: subnets.next(),
            pool: ipam.pools.first().map(convert::api_cidr),
            gateways: if is_forwarding { self.exposure.gateways().collect() } else { Vec::new() },
        }
    }

    /// Returns the settings that are needed to attach a container to a network; fails if this host is not in the
    /// network.
    pub fn network_of(&self, key: &NetworkKey) -> Result<api::Network, Failure> {
        let (_, number, bridge) = self.networks.up().find(|(other, ..)| *other == key).ok_or_else(|| {
            Failure::missing(format!("this host is not in the network {key}")).hint(
                "it is as soon as a container uses it: `weft attach --network NETWORK CONTAINER`, or a network of Docker's",
            )
        })?;
        let of_docker = self.docker_bridges().into_iter().find(|bridge| bridge.key == *key);
        Ok(api::Network {
            key: key.clone(),
            number: number.into(),
            bridge: of_docker.map_or_else(|| bridge.to_owned(), |docker| docker.name),
            fast: self.config.may_be_fast(key),
            ..self.network()
        })
    }

    /// Returns the networks that a container uses.
    pub fn networks_of(&self, container: &ContainerId) -> api::UsedNetworks {
        let used = self.networks.users().filter(|(_, user, _)| *user == container.as_str());
        let networks = used.filter_map(|(key, _, options)| {
            Some(api::UsedNetwork { network: self.network_of(key).ok()?, multicast: options.multicast })
        });
        api::UsedNetworks { networks: networks.collect() }
    }

    /// Returns the ids of all local users of networks.
    pub fn network_users(&self) -> api::NetworkUsers {
        let users: BTreeSet<&String> = self.networks.users().map(|(_, user, _)| user).collect();
        api::NetworkUsers { users: users.into_iter().filter_map(|user| ContainerId::new(user).ok()).collect() }
    }

    /// Returns the networks that are up on this host, each with its number and its bridge; the default one first.
    pub fn local_networks(&self) -> impl Iterator<Item = (&'a NetworkKey, Network, &'a str)> + use<'a> {
        self.networks.up()
    }

    /// Returns the networks of all hosts, and their numbers.
    pub fn network_numbers(&self) -> &'a NetworkNumbers {
        self.networks.numbers()
    }

    /// Returns the registered MACs and addresses of local containers that may receive TCP packets of more than 64 KiB.
    pub fn big_tcp_interfaces(&self) -> impl Iterator<Item = (Key, &'a [IpAddr])> + use<'a> {
        let interfaces = if self.config.mesh.big_tcp { Some(self.containers.endpoints.with_big_tcp()) } else { None };
        interfaces.into_iter().flatten().filter_map(|interface| Some((interface.key?, interface.addresses.as_slice())))
    }

    /// Returns the local containers with an interface, each with the labels that its engine has reported.
    pub fn engine_labels(&self) -> impl Iterator<Item = (&'a ContainerId, &'a Labels)> + use<'a> {
        let attached = self.containers.endpoints.iter().filter(|record| !record.interfaces.is_empty());
        attached.filter_map(|record| Some((&record.id, record.labels.engine.as_ref()?)))
    }

    /// Returns the endpoint records of this host's containers.
    pub fn endpoints(&self) -> endpoint::Endpoints {
        let pools = self.mesh.ipam().iter().filter(|pool| pool.is_fenced());
        let fenced = pools.map(|pool| convert::api_cidr(&pool.pool())).collect();
        endpoint::Endpoints::new(self.mesh.name(), self.network(), fenced, self.containers.endpoints.list(self.mesh))
    }

    /// Returns the options with which a container was attached, for attaching it again after a restart.
    pub fn attachments(&self, container: &ContainerId) -> restart::Attachments {
        self.containers.endpoints.get(container.as_str()).map_or_default(Endpoint::at_restart)
    }

    /// Returns the neighbours that need the floods of each network but the default one.
    pub fn network_hops(&self) -> BTreeMap<Network, BTreeSet<PeerName>> {
        let numbers = self.networks.numbers();
        let routes = self.mesh.router().routes();
        numbers
            .keys()
            .filter_map(|key| Some((numbers.number(key)?, routes.flood_hops_to(numbers.users(key)))))
            .collect()
    }

    /// Returns the routes that a local container gets through gateways.
    pub fn gateway_routes(&self, container: &ContainerId) -> gateway::GatewayRoutes {
        let interfaces = self
            .containers
            .endpoints
            .interfaces_of(container.as_str())
            .filter(|interface| interface.is_routed(self.config));
        let addresses: Vec<IpAddr> = interfaces.flat_map(|interface| interface.addresses.clone()).collect();
        let labels = self.containers.labels(container);
        let routes = gateways::routes(&self.derived.selectors.gateways, labels.as_ref(), &addresses);
        gateway::GatewayRoutes {
            routes: routes.into_iter().map(|(to, via)| gateway::GatewayRoute { to, via }).collect(),
        }
    }

    /// Returns the active host of a gateway, as this host sees it.
    pub fn active_host(&self, gateway: &str) -> Option<PeerName> {
        let gateway = self.objects.get(gateway)?;
        self.gateways.active_host(&gateway, self.mesh).map(|host| host.peer)
    }

    /// Returns whether a local container has the table of services, as of this `version` of the desired containers.
    /// True if there are no services.
    pub fn reaches_services(&self, container: &ContainerId, version: u64) -> bool {
        if self.derived.selectors.services.is_empty() {
            return true;
        }
        self.containers.endpoints.interfaces_of(container.as_str()).all(|interface| {
            let subject = Subject::Services(interface.port.clone());
            self.kernel.has_applied(Part::Containers, version)
                && self.kernel.error(Part::Containers, &subject).is_none()
        })
    }
}
