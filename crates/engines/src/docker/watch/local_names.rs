//! What Docker's own resolver may answer: the names and addresses of the containers that run on this host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_api::Cidr;
use weft_api::project::project_of;

use crate::DockerNames;
use crate::docker_client::ListedContainer;

/// The running containers on this host's user-defined networks, as of the last comparison with Docker.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalNames {
    /// In lower case.
    names: BTreeSet<String>,
    /// Each address, with the Compose project of its container.
    projects: BTreeMap<IpAddr, Option<String>>,
}

impl LocalNames {
    pub(super) fn new(containers: &BTreeMap<ListedContainer, DockerNames>) -> Self {
        let mut local = Self::default();
        for (container, called) in containers.iter().filter(|(container, _)| container.has_resolver) {
            let aliases = called.aliases.iter().map(|(_, alias)| alias);
            let names = [&called.name].into_iter().chain(&called.hostname).chain(aliases);
            local.names.extend(names.map(|name| name.to_ascii_lowercase()));
            local.names.insert(container.id.short().to_owned());
            for address in container.endpoints.iter().flat_map(|endpoint| &endpoint.addresses) {
                local.projects.insert(*address, project_of(&called.labels));
            }
        }
        local
    }

    /// Whether a container has this name, which is in lower case.
    pub fn has_name(&self, name: &str) -> bool {
        self.names.contains(name)
    }

    /// Whether a container has this address.
    pub fn has_address(&self, address: IpAddr) -> bool {
        self.projects.contains_key(&address)
    }

    /// Whether an address in an answer of Docker's is surely meant for the `client` that has these addresses on weft.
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
    fn on_weft_a_member_of_a_project_gets_only_that_projects_containers_from_docker() {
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
