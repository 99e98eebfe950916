//! What a program such as a reverse proxy may know of Docker's containers.
//!
//! Invariant: no type here has room for a variable, a command or a mount.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::Cidr;

/// The end of the path of the socket that answers as Docker does.
pub const SOCKET: &str = "discovery/docker.sock";

/// A running container.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DiscoveryContainer {
    /// Docker's id.
    pub id: String,
    /// The name, with Docker's leading slash.
    pub name: String,
    /// The name of the image.
    pub image: String,
    /// The time of the creation, in Unix seconds.
    pub created: i64,
    /// `running` or `paused`.
    pub state: String,
    /// `starting`, `healthy` or `unhealthy`, if there is a health check.
    pub health: Option<String>,
    /// The labels, with those of the image.
    pub labels: BTreeMap<String, String>,
    /// The exposed ports, each with its protocol.
    pub ports: BTreeSet<(u16, String)>,
    /// The name of the first network, `host`, or `container:ID`.
    pub network_mode: String,
    /// The addresses on each network, by the network's name.
    pub networks: BTreeMap<String, Vec<Cidr>>,
    /// What only the container's own host knows.
    pub local: Option<Local>,
}

/// The facts about a container that do not leave its host.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Local {
    /// The inode of the network namespace, by which a client is recognized.
    pub namespace: Option<u64>,
    /// Docker's id of each network, by its name.
    pub network_ids: BTreeMap<String, String>,
    /// The names of the networks that cross hosts.
    pub on_weft: BTreeSet<String>,
    /// Each published port with its protocol, and the host's address and port for it.
    pub published: BTreeSet<((u16, String), std::net::SocketAddr)>,
    /// True if the container mounts a discovery socket that nobody serves any more.
    pub has_dead_socket: bool,
}

impl DiscoveryContainer {
    /// Returns the id of the container whose network namespace this one uses, if it does.
    pub fn owner(&self) -> Option<&str> {
        self.network_mode.strip_prefix("container:")
    }
}

/// The request `PUT /discovery`: changes of this host's containers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Report {
    /// The containers that are new or have changed, and `None` for those that have ended, by id.
    pub changes: BTreeMap<String, Option<DiscoveryContainer>>,
    /// True if there are no other containers.
    pub is_complete: bool,
}

/// The response to `GET /discovery/{version}`, once there is another version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Listing {
    /// A number that changes with the list.
    pub version: u64,
    /// The containers of all hosts. One on another host with a scope has the namespaces whose clients may see it.
    pub containers: Vec<(DiscoveryContainer, Option<Vec<String>>)>,
    /// The namespace of the local containers that name none.
    pub default_namespace: String,
}
