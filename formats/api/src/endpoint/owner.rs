//! The owner of a container's record. The state and the API have only ids, and only this file derives owners from them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::types::{ENDPOINT_PREFIX, is_engine_id};
use crate::{ContainerId, ContainerIdError};

/// The kind of thing that a record belongs to, which decides when the record is deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Owner {
    /// A Docker container that the runtime, the proxy or `weft attach` has attached. Its id is Docker's own.
    Docker,
    /// A container's interface to a Docker network.
    DockerEndpoint,
    /// An address for a container's interface to a Docker network. dockerd requests it without naming the container.
    DockerAddress,
    /// An address that a Docker network has set aside, such as its gateway's.
    DockerReserved,
    /// A Docker network, which keeps the host in one of weft's networks.
    DockerNetwork,
    /// An address that a swarm's manager has given to a task, wherever that runs.
    SwarmAddress,
    /// A swarm's network on this node.
    SwarmNetwork,
    /// The claims of a container's Compose project to its names.
    Compose,
    /// An attachment by CNI or by podman's driver: `cni:NETWORK:CONTAINER:INTERFACE`.
    Cni,
    /// A process: `pid-NUMBER-START`.
    Process,
    /// A network namespace: `netns:PATH`. A namespace that is created again at the same path counts as the same
    /// container.
    Namespace,
    /// The host itself, and any other record that only an operator's command deletes.
    Operator,
}

impl Owner {
    const PREFIXED: [Self; 10] = [
        Self::DockerEndpoint,
        Self::DockerAddress,
        Self::DockerReserved,
        Self::DockerNetwork,
        Self::SwarmAddress,
        Self::SwarmNetwork,
        Self::Compose,
        Self::Cni,
        Self::Process,
        Self::Namespace,
    ];

    /// Returns the owner of the record with this id.
    pub fn of(id: &str) -> Self {
        if is_engine_id(id) {
            return Self::Docker;
        }
        Self::PREFIXED.into_iter().find(|owner| id.starts_with(owner.prefix())).unwrap_or(Self::Operator)
    }

    /// Returns the record id for `key`, which is this owner's own identifier for the record.
    ///
    /// # Errors
    /// The key is too long, or has blanks or control characters.
    pub fn id(self, key: &str) -> Result<ContainerId, ContainerIdError> {
        ContainerId::new(format!("{}{key}", self.prefix()))
    }

    /// Returns this owner's own identifier for a record, or `None` if the record belongs to another owner.
    pub fn key(self, id: &str) -> Option<&str> {
        if Self::of(id) != self {
            return None;
        }
        id.strip_prefix(self.prefix())
    }

    /// Returns the grace period: how long a record must be missing from its owner's reports before the router deletes
    /// it. Returns `None` if only a command deletes it.
    ///
    /// An owner's list lags behind its calls to the router, so most records must be missing from two reports.
    pub fn grace(self) -> Option<Duration> {
        let seconds = match self {
            // The kernel's state does not lag, and an attachment never outlives its interface.
            Self::Cni | Self::Namespace => 0,
            Self::Docker | Self::DockerEndpoint | Self::Process => 5,
            // dockerd lists a new network late, and asks again for the addresses of containers that it restarts.
            Self::DockerAddress | Self::DockerNetwork | Self::SwarmAddress => 60,
            Self::DockerReserved | Self::SwarmNetwork | Self::Compose | Self::Operator => return None,
        };
        Some(Duration::from_secs(seconds))
    }

    const fn prefix(self) -> &'static str {
        match self {
            Self::Docker | Self::Operator => "",
            Self::DockerEndpoint => ENDPOINT_PREFIX,
            Self::DockerAddress => "docker:",
            Self::DockerReserved => "docker-reserved:",
            Self::DockerNetwork => "docker-network:",
            Self::SwarmAddress => "docker-swarm:",
            Self::SwarmNetwork => "docker-swarm-network:",
            Self::Compose => "compose:",
            Self::Cni => crate::cni::PREFIX,
            Self::Process => "pid-",
            Self::Namespace => "netns:",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owner_and_key_are_recovered_from_a_record_id() {
        for owner in Owner::PREFIXED {
            let id = owner.id("a1").unwrap();
            assert_eq!((Owner::of(id.as_str()), owner.key(id.as_str())), (owner, Some("a1")));
            assert_eq!(Owner::Docker.key(id.as_str()), None);
        }
        assert_eq!(Owner::of(&"d".repeat(64)), Owner::Docker);
        assert_eq!(Owner::of(ContainerId::EXPOSE), Owner::Operator);
    }
}
