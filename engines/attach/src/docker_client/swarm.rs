//! The addresses that a swarm has given out, as its managers know them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::json;
use weft_api::Cidr;

use super::call::escape;
use super::model::{SwarmService, Task};
use super::{Docker, DockerError};

/// The states of tasks whose addresses the swarm has released.
const ENDED_TASK_STATES: [&str; 6] = ["complete", "shutdown", "failed", "rejected", "remove", "orphaned"];

/// The subnets of some of a swarm's networks, and the addresses in use there.
#[derive(Debug, Default)]
pub struct SwarmAddresses {
    subnets: Vec<Cidr>,
    used: BTreeSet<IpAddr>,
}

impl SwarmAddresses {
    /// Returns whether an address is in one of the subnets, and no task, service or network has it.
    pub fn is_unused(&self, addr: IpAddr) -> bool {
        self.subnets.iter().any(|subnet| subnet.contains(addr)) && !self.used.contains(&addr)
    }
}

impl Docker {
    /// Returns the subnets of the swarm networks whose driver matches, and the addresses in use.
    ///
    /// # Errors
    /// This node is no manager, or the swarm has no leader.
    pub async fn swarm_addresses(&self, driver: impl Fn(&str) -> bool) -> Result<SwarmAddresses, DockerError> {
        // A container that was run on an attachable network has a task too, which is listed only on request.
        let runtimes = json!({ "runtime": ["", "container", "attachment"] });
        let tasks = format!("/tasks?filters={}", escape(&runtimes.to_string()));
        let tasks: Vec<Task> = self.get(&tasks).read().await?;
        let services: Vec<SwarmService> = self.get("/services").read().await?;
        let networks = self.networks_with(|network| driver(&network.driver) && network.scope == "swarm").await?;
        let configs: Vec<_> = networks.iter().flat_map(|network| &network.ipam.config).collect();

        let of_tasks = tasks
            .iter()
            .filter(|task| !ENDED_TASK_STATES.contains(&task.status.state.as_str()))
            .flat_map(|task| &task.attachments)
            .flat_map(|attachment| &attachment.addresses);
        let of_services = services.iter().flat_map(|service| &service.endpoint.virtual_ips).map(|ip| &ip.address);
        let of_networks = configs.iter().flat_map(|config| config.auxiliary.values().chain([&config.gateway]));
        let used = of_tasks.chain(of_services).chain(of_networks);
        Ok(SwarmAddresses {
            subnets: configs.iter().filter_map(|config| config.subnet.as_deref()?.parse().ok()).collect(),
            used: used.filter_map(|text| text.split('/').next()?.parse().ok()).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::FakeDocker;

    #[tokio::test]
    async fn only_addresses_of_ended_or_forgotten_tasks_are_unused() {
        let fake = FakeDocker::start();
        let task =
            |state, addr| json!({ "Status": { "State": state }, "NetworksAttachments": [{ "Addresses": [addr] }] });
        let config =
            json!({ "Subnet": "10.9.0.0/29", "Gateway": "10.9.0.1", "AuxiliaryAddresses": { "a": "10.9.0.2" } });
        {
            let mut contents = fake.contents();
            contents.networks = vec![
                json!({ "Driver": "ours", "Scope": "swarm", "IPAM": { "Config": [config] } }),
                json!({ "Driver": "overlay", "Scope": "swarm", "IPAM": { "Config": [{ "Subnet": "10.9.0.8/29" }] } }),
            ];
            contents.tasks = vec![task("pending", "10.9.0.3/29"), task("failed", "10.9.0.4/29")];
            contents.services = vec![json!({ "Endpoint": { "VirtualIPs": [{ "Addr": "10.9.0.5/29" }] } })];
        }
        let docker = fake.open().await;
        let swarm = docker.swarm_addresses(|driver| driver == "ours").await.unwrap();
        let unused = (1..16).filter(|last| swarm.is_unused([10, 9, 0, *last].into()));
        assert_eq!(Vec::from_iter(unused), [4, 6, 7]);
    }
}
