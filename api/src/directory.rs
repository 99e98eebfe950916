//! The list of what runs where: the containers of all hosts.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use weft_wire::{NetworkKey, PeerName};

use crate::ContainerId;

/// `GET /containers` and `GET /survey/containers`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Containers {
    /// Sorted by name.
    pub containers: Vec<Container>,
}

/// A container on one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Container {
    /// Its first name, or its short id if it has none.
    pub name: String,
    /// `NAMESPACE/NAME`, if it is a pod of Kubernetes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<String>,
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
    /// What lists call the container: `NAMESPACE/NAME` for a pod, and otherwise its first name.
    pub fn display_name(&self) -> &str {
        self.pod.as_ref().unwrap_or(&self.name)
    }
}
