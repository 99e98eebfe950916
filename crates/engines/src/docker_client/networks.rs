//! Docker's networks.

use serde_json::json;
use weft_api::Cidr;
use weft_wire::MacAddr;

use super::model::{ContainerDetails, Network};
use super::{Docker, DockerError, escape, is_made_up};

/// A running container's interface to one of Docker's networks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RunningEndpoint {
    /// Docker's id for it.
    pub(crate) id: String,
    /// The container's name.
    pub(crate) container: String,
    /// The path of its network namespace.
    pub(crate) sandbox: String,
    pub(crate) mac: MacAddr,
    pub(crate) addresses: Vec<Cidr>,
}

impl Docker {
    /// All networks of this name: Docker allows several.
    pub(crate) async fn networks_called(&self, name: &str) -> Result<Vec<Network>, DockerError> {
        self.networks_with(|network| network.name == name).await
    }

    /// All networks of some drivers.
    pub(crate) async fn networks(
        &self,
        driver: impl Fn(&str) -> bool,
    ) -> Result<Vec<Network>, DockerError> {
        self.networks_with(|network| driver(&network.driver)).await
    }

    async fn networks_with(
        &self,
        wanted: impl Fn(&Network) -> bool,
    ) -> Result<Vec<Network>, DockerError> {
        let mut networks: Vec<Network> = self.get("/networks").read().await?;
        networks.retain(wanted);
        Ok(networks)
    }

    /// The driver of the network called so; none if there is no such network.
    pub async fn driver_of_network(&self, name: &str) -> Result<Option<String>, DockerError> {
        let path = format!("/networks/{}", escape(name));
        let found = self.get(&path).find::<Network>().await?;
        Ok(found.map(|found| found.driver))
    }

    /// The interfaces of all running containers, as far as they have a MAC.
    pub(crate) async fn running_endpoints(&self) -> Result<Vec<RunningEndpoint>, DockerError> {
        let cidr =
            |addr: &str, prefix: i64| Cidr::new(addr.parse().ok()?, prefix.try_into().ok()?).ok();
        let mut found = Vec::new();
        for id in self.running().await? {
            // It may have ended meanwhile.
            let Some(details) = self.details(id.as_str()).find::<ContainerDetails>().await? else {
                continue;
            };
            for end in details.network_settings.networks.into_values() {
                let addresses = [
                    cidr(&end.ipv4, end.ipv4_prefix),
                    cidr(&end.ipv6, end.ipv6_prefix),
                ];
                if let Ok(mac) = end.mac.parse() {
                    found.push(RunningEndpoint {
                        id: end.endpoint_id,
                        container: details.name.trim_start_matches('/').to_owned(),
                        sandbox: details.network_settings.sandbox_key.clone(),
                        mac,
                        addresses: addresses.into_iter().flatten().collect(),
                    });
                }
            }
        }
        Ok(found)
    }

    /// The names of all containers on networks of some drivers, whether they run or not, and what each network is called.
    ///
    /// # Errors
    /// The daemon does not answer.
    pub async fn containers_on(
        &self,
        driver: impl Fn(&str) -> bool,
    ) -> Result<Vec<(String, Vec<String>)>, DockerError> {
        let mut found = Vec::new();
        for network in self.networks(driver).await? {
            let listed = self.list("network", &network.id).await?;
            let names = listed.iter().filter_map(|listed| listed.names.first());
            let mut names: Vec<_> = names
                .map(|name| name.trim_start_matches('/').to_owned())
                .collect();
            names.sort();
            if !names.is_empty() {
                found.push((network.name, names));
            }
        }
        Ok(found)
    }

    /// Whether a container is on this network, or will be when it starts.
    pub async fn is_network_used(&self, id: &str) -> Result<bool, DockerError> {
        Ok(!self.list("network", id).await?.is_empty())
    }

    /// Removes a network that no container is on.
    ///
    /// # Errors
    /// The daemon does not answer, or a container is on it.
    pub async fn remove_network(&self, name: &str) -> Result<(), DockerError> {
        let path = format!("/networks/{}", escape(name));
        Ok(self.delete(&path).run().await?)
    }

    /// Makes a network with one subnet, whose addresses the same driver gives out; its id.
    ///
    /// # Errors
    /// The daemon does not answer, or its driver refuses.
    pub(crate) async fn create_network(
        &self,
        name: &str,
        driver: &str,
        subnet: Cidr,
    ) -> Result<String, DockerError> {
        let ipam = json!({ "Driver": driver, "Config": [{ "Subnet": subnet.to_string() }] });
        let network = json!({ "Name": name, "Driver": driver, "IPAM": ipam });
        let made: Network = self.post("/networks/create").json(&network).read().await?;
        Ok(made.id)
    }

    /// Moves stopped containers from a deleted network of this name to the new one, and returns their names. Docker
    /// refers to networks by id, so they would otherwise fail to start.
    pub async fn reconnect(&self, name: &str, id: &str) -> Result<Vec<String>, DockerError> {
        let mut moved = Vec::new();
        for summary in self.list("network", name).await? {
            let stopped = matches!(summary.state.as_str(), "exited" | "created");
            let Some(container) = summary.id.filter(|_| stopped) else {
                continue;
            };
            let mut details: ContainerDetails = self.details(&container).read().await?;
            let end = details.network_settings.networks.remove(name);
            let Some(mut end) = end.filter(|end| !["", id].contains(&end.network_id.as_str()))
            else {
                continue;
            };
            let leave = json!({ "Container": container, "Force": true });
            let path = format!("/networks/{}/disconnect", escape(name));
            self.post(&path).json(&leave).run().await?;
            end.aliases.retain(|alias| !is_made_up(alias, &container));
            let settings = json!({
                "Aliases": end.aliases,
                "IPAMConfig": end.ipam_config,
                "Links": end.links,
                "DriverOpts": end.driver_opts,
            });
            let join = json!({ "Container": container, "EndpointConfig": settings });
            let path = format!("/networks/{}/connect", escape(id));
            self.post(&path).json(&join).run().await?;
            moved.push(details.name.trim_start_matches('/').to_owned());
        }
        Ok(moved)
    }
}
