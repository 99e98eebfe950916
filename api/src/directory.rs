//! The list of what runs where: the containers of all hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use weft_wire::{NetworkKey, PeerName};

use crate::ContainerId;
use crate::endpoint::Owner;

/// `GET /containers` and `GET /survey/containers`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Containers {
    /// Sorted by name.
    pub containers: Vec<Container>,
}

/// The same response as [`Containers`], with the hosts whose containers may be pods.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ContainersWithNodes {
    /// The containers, sorted by name.
    pub containers: Vec<Container>,
    /// The hosts that are nodes of a Kubernetes cluster.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub nodes: BTreeSet<PeerName>,
}

impl ContainersWithNodes {
    /// Combines a list of containers with the hosts that are nodes.
    pub fn new(containers: Vec<Container>, nodes: BTreeSet<PeerName>) -> Self {
        Self { containers, nodes }
    }
}

/// A container on one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Container {
    /// Its first name, or its short id if it has none.
    pub name: String,
    /// All its names, without the domain.
    pub names: Vec<String>,
    /// What its addresses are filed under on its host.
    pub id: ContainerId,
    /// Its addresses on the network.
    pub addresses: Vec<IpAddr>,
    /// The network.
    pub network: NetworkKey,
    /// Its host's name.
    pub peer: PeerName,
    /// Its host's nickname.
    pub host: String,
    /// Whether its host is unreachable, so that this is what was last known.
    pub down: bool,
    /// Its labels; none if they are not known, or its host was not asked for them.
    pub labels: Option<BTreeMap<String, String>>,
    /// The host's end of its interface; only for containers of the host that is asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<String>,
}

impl Container {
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
