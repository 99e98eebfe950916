//! Keeps the router's list of Docker's networks correct.
//!
//! The plugin notifies the router when Docker creates or removes a network. If either was down or lost its state, the
//! list is wrong: networks unknown to the router are then registered again, and the router ends those that Docker lacks.

use std::collections::BTreeSet;

use tracing::{info, warn};
use weft_api::project::{HOST_NETWORK, ProjectNetwork, project_of_network};
use weft_api::types::{self, JoinNetwork};
use weft_api::{Cidr, Client, ContainerId};
use weft_attach::docker_client::Docker;
use weft_attach::docker_client::model::Network;
use weft_linux::Netlink;
use weft_plugin::Role;
use weft_wire::NetworkKey;

use super::bridged::{key_of, subnet_ranges};
use super::network_options::{NetworkOptions, PROJECT_OPTION, project_user, user};
use super::{PluginError, SUBNET_PREFIX, is_bridged, is_our_driver};

/// Registers the networks that the router lacks; returns the ids of all that Docker has.
pub(crate) async fn register_all(docker: &Docker, router: &Client) -> anyhow::Result<Vec<ContainerId>> {
    let known = router.network_users().await?;
    let default = router.network().await?;
    let mut ids = Vec::new();
    let mut networks = docker.networks(is_our_driver).await?;
    // Swarm networks, which a manager lists wherever they are, are handled by the managed plugin.
    networks.retain(|network| network.scope != "swarm");
    for network in networks {
        let Ok(id) = user(&network.id, Role::Host) else {
            continue;
        };
        if !known.contains(&id) {
            match register_network(router, &network, &default).await {
                Ok(()) => info!(network = %id, "a Docker network was registered with the router again"),
                Err(error) => warn!(network = %id, %error, "cannot register a Docker network"),
            }
        }
        ids.push(id);
        if network.options.contains_key(PROJECT_OPTION) {
            ids.extend(project_user(&network.id));
        }
    }
    Ok(ids)
}

async fn register_network(router: &Client, network: &Network, default: &types::Network) -> Result<(), PluginError> {
    let (options, key) = read_options(network, default)?;
    for user in options.users(&network.id, Role::Host)? {
        router.join_network(&key, &user, &JoinNetwork { multicast: options.multicast }).await?;
    }
    Ok(())
}

/// Tells the router of the networks of Compose projects, whatever their driver.
pub(crate) async fn report_projects(docker: &Docker, router: &Client) -> anyhow::Result<()> {
    let default = router.network().await?;
    let mut reports = Vec::new();
    for network in docker.networks(|_| true).await?.into_iter().filter(|network| network.scope != "swarm") {
        let project = network.options.get(PROJECT_OPTION).cloned().or_else(|| project_of_network(&network.labels));
        let Some(project) = project.or_else(|| is_bridged(&network).then(String::new)) else {
            continue;
        };
        let mut report = ProjectNetwork::default();
        if is_bridged(&network) {
            report.key = key_of(&network).ok();
            report.is_bridged = true;
        } else if is_our_driver(&network.driver) {
            report.is_on_driver = network.options.contains_key(PROJECT_OPTION);
            match read_options(&network, &default)? {
                // Its user has asked for the default network.
                (NetworkOptions { name: Some(_), .. }, NetworkKey::Default) => continue,
                (_, key) => report.key = Some(key),
            }
        }
        report.project = project;
        report.subnets = network.subnets();
        report.internal = network.internal;
        report.name = network.name;
        reports.push(report);
    }
    reports.extend(routes_to_avoid(&reports).await?);
    Ok(router.set_project_networks(&reports).await?)
}

/// Describes the host's routes in the ranges of projects' subnets, other than those to its networks on weft.
async fn routes_to_avoid(networks: &[ProjectNetwork]) -> anyhow::Result<Option<ProjectNetwork>> {
    let on_weft: Vec<_> =
        networks.iter().filter(|network| network.key.is_some()).flat_map(|network| &network.subnets).collect();
    let mut routes = Netlink::new()?.routed_subnets().await?;
    routes.retain(|route| subnet_ranges().iter().any(|range| range.overlaps(*route)));
    routes.retain(|route| !on_weft.iter().any(|subnet| subnet.overlaps(*route)));
    // Whole subnets keep the list short.
    let subnets: BTreeSet<_> =
        routes.iter().map(|route| Cidr::of(route.addr(), route.prefix().min(SUBNET_PREFIX)).subnet()).collect();
    let mut host = ProjectNetwork::default();
    HOST_NETWORK.clone_into(&mut host.name);
    host.subnets.extend(subnets);
    Ok(Some(host).filter(|host| !host.subnets.is_empty()))
}

fn read_options(network: &Network, default: &types::Network) -> Result<(NetworkOptions, NetworkKey), PluginError> {
    let options = NetworkOptions::read(network.options.iter().map(|(name, value)| (name.as_str(), value.as_str())))?;
    let key = options.key(network.subnets().first().copied(), default)?;
    Ok((options, key))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use weft_attach::testing::{FakeDocker, FakeRouter};

    use super::*;

    #[tokio::test]
    async fn unknown_networks_are_registered_except_those_of_a_swarm() {
        let router = FakeRouter::start();
        let docker = FakeDocker::start();
        let network = |id: &str, scope: &str, subnet: &str| {
            json!({ "Id": id, "Name": id, "Driver": "weft", "Scope": scope,
                "IPAM": { "Config": [{ "Subnet": subnet }] } })
        };
        docker.contents().networks = vec![network("a", "local", "10.50.0.0/16"), network("b", "swarm", "10.60.0.0/16")];
        let ids = register_all(&docker.open().await, &router.client).await.unwrap();
        assert_eq!(ids, ["docker-network:a".parse().unwrap()]);
        let users = router.state().users.clone();
        let known: Vec<_> = users.keys().map(|(user, key)| format!("{user} {key}")).collect();
        assert_eq!(known, ["docker-network:a subnet:10.50.0.0/16"]);
    }
}
