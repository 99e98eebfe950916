//! Picks from Docker's answers what the discovery socket may show.

use serde_json::{Map, Value};
use weft_api::discovery::{DiscoveryContainer, Local};

use super::model::ContainerSummary;
use super::{Docker, DockerError, health, parse_cidr, published_port};

const NETWORK_KEYS: [&str; 9] =
    ["Name", "Id", "Created", "Scope", "Driver", "EnableIPv6", "Internal", "Ingress", "Labels"];

impl Docker {
    /// Returns Docker's networks as it lists them, without their options.
    pub async fn networks_for_discovery(&self) -> Result<Vec<Map<String, Value>>, DockerError> {
        let mut networks: Vec<Map<String, Value>> = self.get("/networks").read().await?;
        for network in &mut networks {
            network.retain(|key, _| NETWORK_KEYS.contains(&key.as_str()));
        }
        Ok(networks)
    }
}

pub(super) fn describe(summary: &ContainerSummary) -> DiscoveryContainer {
    let mut container = DiscoveryContainer::default();
    let mut local = Local::default();
    container.image.clone_from(&summary.image);
    container.created = summary.created;
    container.state.clone_from(&summary.state);
    container.health = health(&summary.status).map(|health| health.replace("health: ", ""));
    container.labels.clone_from(&summary.labels);
    container.network_mode.clone_from(&summary.host_config.network_mode);
    for port in &summary.ports {
        let exposed = (port.container_port, port.protocol.clone());
        local.published.extend(published_port(port).map(|published| (exposed.clone(), published.at)));
        container.ports.insert(exposed);
    }
    for (name, end) in &summary.network_settings.networks {
        let addresses = [parse_cidr(&end.ipv4, end.ipv4_prefix), parse_cidr(&end.ipv6, end.ipv6_prefix)];
        container.networks.insert(name.clone(), addresses.into_iter().flatten().collect());
        local.network_ids.insert(name.clone(), end.network_id.clone());
    }
    container.local = Some(local);
    container
}
