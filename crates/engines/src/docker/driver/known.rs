//! Keeps the router's list of Docker's networks correct.
//!
//! The plugin notifies the router when Docker creates or removes a network. If either was down or lost its state, the
//! list is wrong: networks unknown to the router are then registered again, and the router ends those that Docker lacks.

use tracing::{info, warn};
use weft_api::types::{self, JoinNetwork};
use weft_api::{Cidr, Client, ContainerId};

use super::network_options::{NetworkOptions, user};
use super::{PluginError, Role, is_our_driver};
use crate::docker_client::Docker;
use crate::docker_client::model::Network;

/// Registers the networks that the router lacks; returns the ids of all that Docker has.
pub(super) async fn register_all(docker: &Docker, router: &Client) -> anyhow::Result<Vec<ContainerId>> {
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
            match register_network(router, &network, &id, &default).await {
                Ok(()) => info!(network = %id, "a Docker network was registered with the router again"),
                Err(error) => warn!(network = %id, %error, "cannot register a Docker network"),
            }
        }
        ids.push(id);
    }
    Ok(ids)
}

async fn register_network(
    router: &Client,
    network: &Network,
    id: &ContainerId,
    default: &types::Network,
) -> Result<(), PluginError> {
    let options = NetworkOptions::read(network.options.iter().map(|(name, value)| (name.as_str(), value.as_str())))?;
    let subnets = network.ipam.config.iter().filter_map(|config| config.subnet.as_deref()?.parse::<Cidr>().ok());
    // Use the order of dockerd's `CreateNetwork` call: IPv4 subnets first.
    let first = subnets.min_by_key(|subnet| subnet.addr().is_ipv6());
    let key = options.key(first, default)?;
    let multicast = options.multicast;
    router.join_network(&key, id, &JoinNetwork { multicast }).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{FakeDocker, FakeRouter};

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
