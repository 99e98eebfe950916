//! The list of the containers of all hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use weft_wire::{NetworkKey, PeerName};

use crate::ContainerId;
use crate::endpoint::Owner;

/// The response to `GET /containers` and `GET /survey/containers`: the containers of all hosts.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Containers {
    /// The containers, sorted by name.
    pub containers: Vec<DirectoryContainer>,
    /// The hosts that are nodes of a Kubernetes cluster.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub nodes: BTreeSet<PeerName>,
}

impl Containers {
    /// Combines a list of containers with the hosts that are nodes.
    pub fn new(containers: Vec<DirectoryContainer>, nodes: BTreeSet<PeerName>) -> Self {
        Self { containers, nodes }
    }
}

/// A container on one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryContainer {
    /// The container's first name, or its short id if it has no name.
    pub name: String,
    /// All names of the container, without the domain.
    pub names: Vec<String>,
    /// The id under which the container's host records its addresses.
    pub id: ContainerId,
    /// The container's addresses on the network.
    pub addresses: Vec<IpAddr>,
    /// The network that the container is on.
    pub network: NetworkKey,
    /// The peer name of the container's host.
    pub peer: PeerName,
    /// The nickname of the container's host.
    pub host: String,
    /// True if the container's host is unreachable, so that this entry is the last known state.
    pub down: bool,
    /// The container's labels; `None` if they are unknown, or its host was not asked for them.
    pub labels: Option<BTreeMap<String, String>>,
    /// The host's end of the container's interface; set only for containers of the host that answers the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<String>,
}

impl DirectoryContainer {
    /// Returns `NAMESPACE/NAME` if the container is a pod: the CNI plugin has attached it on one of these `nodes`, and
    /// its first name is `NAME.NAMESPACE`.
    pub fn pod(&self, nodes: &BTreeSet<PeerName>) -> Option<String> {
        if !nodes.contains(&self.peer) || Owner::of(self.id.as_str()) != Owner::Cni {
            return None;
        }
        let (name, namespace) = self.names.first()?.rsplit_once('.')?;
        Some(format!("{namespace}/{name}"))
    }

    /// Returns the name that lists show: `NAMESPACE/NAME` for a pod, and otherwise the container's first name.
    pub fn display_name(&self, nodes: &BTreeSet<PeerName>) -> String {
        self.pod(nodes).unwrap_or_else(|| self.name.clone())
    }
}
