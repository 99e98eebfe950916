//! What Docker's embedded resolver knows: the names and addresses of this host's containers, and their links.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::Cidr;
use weft_api::home::DataCopy;
use weft_api::project::project_of;
use weft_attach::docker_client::{DockerContainer, ListedContainer, Resolution};
use weft_dns::docker::Endpoint;
use weft_linux::container::sandboxes::SandboxAlias;

use super::inventory::Inventory;
use crate::driver::is_our_driver;

/// The containers on this host's user-defined networks, as of the last comparison with Docker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalNames {
    /// The names, host names, aliases and short ids on each network, all in lower case.
    names: BTreeMap<String, BTreeSet<String>>,
    /// The same for the stopped containers that have no network of weft's.
    stopped: BTreeMap<String, BTreeSet<String>>,
    /// The containers on weft's networks, by the paths of their namespaces.
    clients: BTreeMap<String, Arc<LocalClient>>,
    /// Each address, with the Compose project of its container.
    projects: BTreeMap<IpAddr, Option<String>>,
}

/// The settings that decide how names resolve for a container on weft's Docker networks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalClient {
    /// The container's endpoints on weft, in Docker's order of precedence.
    pub endpoints: Vec<Endpoint>,
    /// The container's addresses on project networks.
    pub project_addresses: Vec<IpAddr>,
    /// The name of each linked container, by the link's alias.
    pub links: BTreeMap<String, String>,
    /// True if the container has only internal networks, and no name servers of its own.
    pub is_forwarded_by_weft: bool,
    /// The names of all the container's networks, in lower case.
    networks: Vec<String>,
}

impl LocalClient {
    /// Returns the settings of a container that Docker has not described.
    pub fn undescribed(sandbox: &SandboxAlias) -> Self {
        let endpoints = sandbox.addresses.iter().map(|cidr| Endpoint {
            address: cidr.addr(),
            network: None,
            is_of_project: sandbox.is_of_project,
        });
        Self { endpoints: endpoints.collect(), ..Self::default() }
    }

    /// Returns the settings of a running container; `None` if it is on none of weft's networks, or not yet on all.
    fn new(container: &ListedContainer, settings: &Resolution, inventory: &Inventory) -> Option<Self> {
        let mut ours: Vec<_> = inventory.plugin_endpoints(container).collect();
        if ours.is_empty() || container.endpoints.iter().any(|end| inventory.awaits_adoption(end)) {
            return None;
        }
        ours.sort_by_key(|end| (Reverse(end.priority), inventory.is_internal(end), &end.network));
        let of_projects = ours.iter().filter(|end| inventory.is_of_project(end));
        let endpoints = ours.iter().filter_map(|end| {
            Some(Endpoint {
                address: *end.addresses.first()?,
                network: Some(end.network.to_ascii_lowercase()),
                is_of_project: inventory.is_of_project(end),
            })
        });
        Some(Self {
            endpoints: endpoints.collect(),
            project_addresses: of_projects.flat_map(|end| end.addresses.clone()).collect(),
            links: settings.links.clone(),
            is_forwarded_by_weft: inventory.is_enclosed(container) && !settings.has_own_servers,
            networks: container.endpoints.iter().map(|end| end.network.to_ascii_lowercase()).collect(),
        })
    }

    /// Returns whether one of the container's networks has a name, which may end in that of the network.
    fn finds(&self, name: &str, by_network: &BTreeMap<String, BTreeSet<String>>) -> bool {
        self.networks.iter().filter_map(|network| by_network.get_key_value(network)).any(|(network, names)| {
            let head = name.strip_suffix(network).and_then(|head| head.strip_suffix('.'));
            names.contains(name) || head.is_some_and(|head| names.contains(head))
        })
    }
}

impl LocalNames {
    /// Collects the names. The addresses of `closed` copies are meant for no client.
    pub(super) fn new(inventory: &Inventory, closed: &[DataCopy]) -> Self {
        let mut local = Self::default();
        for (container, details) in inventory.all().filter(|(container, _)| container.has_resolver) {
            let project = project_of(&details.names.labels);
            let mut networks = container.endpoints.iter().filter_map(|endpoint| inventory.network_of(endpoint));
            if container.running {
                add_names(&mut local.names, container, details);
                let replica = container.replica.as_ref();
                if !replica.is_some_and(|own| closed.iter().any(|copy| copy.is_of(&own.project, &own.service))) {
                    let addresses = container.endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
                    local.projects.extend(addresses.map(|address| (*address, project.clone())));
                }
                if let Some(client) = LocalClient::new(container, &details.resolution, inventory) {
                    let client = Arc::new(client);
                    let adopted = container.endpoints.iter().filter_map(|endpoint| inventory.adopted.get(&endpoint.id));
                    for path in adopted.map(|port| &port.alias.key).chain([&details.resolution.sandbox]) {
                        local.clients.insert(path.clone(), Arc::clone(&client));
                    }
                }
            } else if project.is_none() && !networks.any(|network| is_our_driver(network.carrier())) {
                add_names(&mut local.stopped, container, details);
            }
        }
        local
    }

    /// Returns the settings of the container with this namespace, once Docker has described it.
    pub fn client(&self, sandbox: &str) -> Option<Arc<LocalClient>> {
        self.clients.get(sandbox).cloned()
    }

    /// Returns whether a running container on one of the client's networks has this name, which must be in lower case.
    pub fn has_name(&self, client: &LocalClient, name: &str) -> bool {
        client.finds(name, &self.names)
    }

    /// Returns whether a stopped container on a private network of the client has this name, which a stranger on weft
    /// must not take meanwhile. Compose projects keep their names by claims.
    pub fn is_of_stopped_neighbour(&self, client: &LocalClient, name: &str) -> bool {
        client.finds(name, &self.stopped)
    }

    /// Returns whether a local container has this address.
    pub fn has_address(&self, address: IpAddr) -> bool {
        self.projects.contains_key(&address)
    }

    /// Returns whether an address in a response from Docker's resolver is certainly meant for the client whose
    /// addresses on weft are `client`.
    ///
    /// On the networks that the client shares with other projects, it must be a container of its own project. An address
    /// that no container is known to have may be that of an outside server.
    pub fn is_meant_for(&self, client: &[Cidr], address: IpAddr) -> bool {
        let Some(project) = self.projects.get(&address) else {
            return false;
        };
        if !client.iter().any(|own| own.contains(address)) {
            return true;
        }
        let own_project = client.iter().find_map(|own| self.projects.get(&own.addr()));
        own_project.is_some_and(|own| own.is_none() || own == project)
    }
}

fn add_names(
    by_network: &mut BTreeMap<String, BTreeSet<String>>,
    container: &ListedContainer,
    details: &DockerContainer,
) {
    for endpoint in &container.endpoints {
        let names = details.names_at(&endpoint.id);
        let all = names.others().chain([names.name.as_str(), container.id.short()]);
        by_network.entry(endpoint.network.to_ascii_lowercase()).or_default().extend(all.map(str::to_ascii_lowercase));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn on_shared_networks_docker_answers_are_accepted_only_within_the_project() {
        let containers = [
            ("10.32.0.1", Some("shop")),
            ("10.32.0.2", Some("shop")),
            ("10.32.0.3", Some("blog")),
            ("10.32.0.4", None),
            ("172.20.0.2", Some("blog")),
        ];
        let projects = containers.map(|(address, project)| (address.parse().unwrap(), project.map(str::to_owned)));
        let local = LocalNames { projects: projects.into(), ..LocalNames::default() };
        for (client, address, is_meant) in [
            ("10.32.0.1/12", "10.32.0.2", true),
            ("10.32.0.1/12", "10.32.0.3", false),
            ("10.32.0.1/12", "10.32.0.4", false),
            ("10.32.0.1/12", "172.20.0.2", true),
            ("10.32.0.1/12", "203.0.113.7", false),
            ("10.32.0.4/12", "10.32.0.3", true),
            ("10.32.0.9/12", "10.32.0.3", false),
        ] {
            let found = local.is_meant_for(&[client.parse().unwrap()], address.parse().unwrap());
            assert_eq!(found, is_meant, "{client} {address}");
        }
    }
}
