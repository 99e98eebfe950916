//! Docker's descriptions of the containers and networks that concern weft.

use std::collections::{BTreeMap, BTreeSet};

use weft_api::project::project_of_network;
use weft_attach::DockerNames;
use weft_attach::docker_client::model::Network;
use weft_attach::docker_client::{Docker, DockerContainer, DockerError, Endpoint, ListedContainer};
use weft_linux::container::docker_ports::DockerPort;

use crate::driver::{PROJECT_OPTION, host_end, is_bridged};

/// All of Docker's containers, each with its endpoints on weft.
pub(super) type OnWeft = BTreeMap<ListedContainer, Vec<Endpoint>>;

/// A cache of Docker's descriptions. A container is inspected again when its entry in Docker's list changes.
#[derive(Debug, Default)]
pub(super) struct Inventory {
    containers: BTreeMap<ListedContainer, DockerContainer>,
    /// Docker's networks, by name.
    networks: BTreeMap<String, Network>,
    /// The host's ends of all interfaces that weft has created.
    pub(super) host_ends: BTreeSet<String>,
    /// The ports that weft has adopted on Docker's bridges, by the ids of their endpoints.
    pub(super) adopted: BTreeMap<String, DockerPort>,
    /// The ids of the containers that were attached without a Docker network.
    pub(super) attached: BTreeSet<String>,
}

impl Inventory {
    /// Brings the descriptions up to date with Docker's list. Of the stopped containers, only those are described that
    /// share one of Docker's own networks with a container on weft.
    pub(super) async fn refresh(
        &mut self,
        docker: &Docker,
        listed: &[ListedContainer],
        ports: Vec<DockerPort>,
    ) -> Result<(), DockerError> {
        let on_weft = listed.iter().filter(|container| self.plugin_endpoints(container).next().is_some());
        let other_endpoints = on_weft.flat_map(|container| &container.endpoints).filter(|end| !self.is_of_plugin(end));
        let other_networks: BTreeSet<&String> = other_endpoints.map(|endpoint| &endpoint.network).collect();

        let mut containers = BTreeMap::new();
        let mut has_news = false;
        for container in listed {
            let is_wanted = if container.running {
                container.has_resolver
                    || container.uses_discovery
                    || container.namespace_owner.is_some()
                    || self.is_attached(container)
            } else {
                container.has_resolver && container.endpoints.iter().any(|end| other_networks.contains(&end.network))
            };
            if !is_wanted {
                continue;
            }
            // A container that is renamed and back may have been inspected in between, while its entry stays the same.
            let cached =
                self.containers.remove(container).filter(|details| details.names.name == container.short_name());
            let details = match cached {
                Some(details) => details,
                None => match docker.inspect(container.id.as_str()).await {
                    // The container was removed meanwhile.
                    Err(DockerError::NoContainer(_)) => continue,
                    details => {
                        has_news = true;
                        details?
                    }
                },
            };
            containers.insert(container.clone(), details);
        }
        if has_news {
            let networks = docker.networks(|_| true).await?;
            self.networks = networks.into_iter().map(|network| (network.name.clone(), network)).collect();
        }
        self.containers = containers;
        self.restore_service_names();
        self.adopted = self.by_endpoint(ports);
        Ok(())
    }

    /// Gives replicas their service's name on the networks of their own project on which they have no alias at all.
    /// Compose gives each replica one, but reconnects it without any when it replaces a network, as on the way onto weft.
    fn restore_service_names(&mut self) {
        for (container, details) in self.containers.iter_mut().filter(|(container, _)| container.running) {
            let Some(service) = &container.service else {
                continue;
            };
            for endpoint in &container.endpoints {
                let network = self.networks.get(&endpoint.network);
                let project = network.and_then(|network| project_of_network(&network.labels));
                let aliases = &mut details.names.aliases;
                if project.as_ref() == Some(&service.project) && aliases.iter().all(|(id, _)| *id != endpoint.id) {
                    aliases.push((endpoint.id.clone(), service.name.clone()));
                    details.names.service = None;
                }
            }
        }
    }

    /// Finds the endpoint of each port. Docker's list may still have the former holder of an address, so the MAC counts.
    fn by_endpoint(&self, ports: Vec<DockerPort>) -> BTreeMap<String, DockerPort> {
        let mut ports: BTreeMap<_, _> = ports
            .into_iter()
            .filter_map(|port| Some(((port.alias.mac?, port.alias.addresses.first()?.addr()), port)))
            .collect();
        let endpoints = self.running().flat_map(|(container, _)| &container.endpoints);
        endpoints
            .filter_map(|end| Some((end.id.clone(), ports.remove(&(end.mac?, *end.addresses.first()?))?)))
            .collect()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&ListedContainer, &DockerContainer)> {
        self.containers.iter()
    }

    pub(super) fn running(&self) -> impl Iterator<Item = (&ListedContainer, &DockerContainer)> {
        self.all().filter(|(container, _)| container.running)
    }

    /// Returns the names of a container, if it has been described.
    pub(super) fn names_of(&self, container: &ListedContainer) -> Option<&DockerNames> {
        Some(&self.containers.get(container)?.names)
    }

    pub(super) fn pid_of(&self, container: &ListedContainer) -> Option<u32> {
        self.containers.get(container)?.pid
    }

    pub(super) fn network_of(&self, endpoint: &Endpoint) -> Option<&Network> {
        self.networks.get(&endpoint.network)
    }

    pub(super) fn is_attached(&self, container: &ListedContainer) -> bool {
        self.attached.contains(container.id.as_str())
    }

    /// Returns whether an endpoint has an interface that the plugin has created or adopted.
    pub(super) fn is_of_plugin(&self, endpoint: &Endpoint) -> bool {
        self.adopted.contains_key(&endpoint.id)
            || host_end(&endpoint.id).is_some_and(|end| self.host_ends.contains(&end))
    }

    /// Returns a container's endpoints on the plugin's networks.
    pub(super) fn plugin_endpoints<'a>(&self, container: &'a ListedContainer) -> impl Iterator<Item = &'a Endpoint> {
        container.endpoints.iter().filter(|endpoint| self.is_of_plugin(endpoint))
    }

    /// Pairs each container with the endpoints on the plugin's networks that it has while it runs.
    pub(super) fn with_plugin_endpoints(&self, containers: &[ListedContainer]) -> OnWeft {
        let paired = containers.iter().map(|container| {
            let endpoints =
                if container.running { self.plugin_endpoints(container).cloned().collect() } else { Vec::new() };
            (container.clone(), endpoints)
        });
        paired.collect()
    }

    /// Returns whether an endpoint's network does not lead to the outside.
    pub(super) fn is_internal(&self, endpoint: &Endpoint) -> bool {
        self.network_of(endpoint).is_some_and(|network| network.internal || network.driver == "null")
    }

    /// Returns whether an endpoint is on a project network.
    pub(super) fn is_of_project(&self, endpoint: &Endpoint) -> bool {
        self.network_of(endpoint)
            .is_some_and(|network| is_bridged(network) || network.options.contains_key(PROJECT_OPTION))
    }

    /// Returns whether an endpoint is on a bridge of Docker's, and has yet to be adopted.
    pub(super) fn awaits_adoption(&self, endpoint: &Endpoint) -> bool {
        self.network_of(endpoint).is_some_and(is_bridged) && !self.is_of_plugin(endpoint)
    }

    /// Returns whether Docker gives a container no way to the outside.
    pub(super) fn is_enclosed(&self, container: &ListedContainer) -> bool {
        !container.endpoints.is_empty() && container.endpoints.iter().all(|endpoint| self.is_internal(endpoint))
    }
}
