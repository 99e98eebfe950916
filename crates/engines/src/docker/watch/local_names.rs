//! The names and addresses of this host's running containers, which Docker's embedded resolver may return.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_api::Cidr;
use weft_api::project::project_of;

use crate::DockerNames;
use crate::docker_client::ListedContainer;

/// The running containers on this host's user-defined networks, as of the last comparison with Docker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalNames {
    /// The containers' names, host names and aliases in lower case, and their short ids.
    names: BTreeSet<String>,
    /// Each address, with the Compose project of its container.
    projects: BTreeMap<IpAddr, Option<String>>,
}

impl LocalNames {
    pub(super) fn new(containers: &BTreeMap<ListedContainer, DockerNames>) -> Self {
        let mut local = Self::default();
        for (container, names_of_container) in containers.iter().filter(|(container, _)| container.has_resolver) {
            let aliases = names_of_container.aliases.iter().map(|(_, alias)| alias);
            let names = [&names_of_container.name].into_iter().chain(&names_of_container.hostname).chain(aliases);
            local.names.extend(names.map(|name| name.to_ascii_lowercase()));
            local.names.insert(container.id.short().to_owned());
            for address in container.endpoints.iter().flat_map(|endpoint| &endpoint.addresses) {
                local.projects.insert(*address, project_of(&names_of_container.labels));
            }
        }
        local
    }

    /// Returns whether a local container has this name, which must be in lower case.
    pub fn has_name(&self, name: &str) -> bool {
        self.names.contains(name)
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
        let local = LocalNames { names: BTreeSet::new(), projects: projects.into() };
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
