//! Networks that containers are on besides weft's, where no policy applies.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::Cidr;

/// The label in which a router publishes a container's other networks, as JSON, so that every host can name them.
pub const OTHER_NETWORKS_LABEL: &str = "weft.other-networks";

/// The response to `GET /bypasses`: the containers that are also on networks other than weft's. Containers of other
/// hosts are included only while at least one policy exists.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Bypasses {
    /// The containers, in no particular order.
    pub containers: Vec<Bypass>,
}

/// A container that is also on networks other than weft's, where its traffic bypasses policies.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Bypass {
    /// The container's addresses on weft's networks.
    pub addresses: Vec<IpAddr>,
    /// The container's other networks.
    pub networks: Vec<OtherNetwork>,
}

/// A container's interface to a network that is not weft's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OtherNetwork {
    /// The name of the host's bridge that the interface leads to, or else the interface's name in the container.
    pub name: String,
    /// The interface's first address.
    pub address: Cidr,
}

impl OtherNetwork {
    /// Creates an entry from the network's name and the container's address on it.
    pub const fn new(name: String, address: Cidr) -> Self {
        Self { name, address }
    }
}

impl Bypass {
    /// Reads a container's other networks from its labels. Returns `None` if [`OTHER_NETWORKS_LABEL`] is missing or
    /// invalid.
    pub fn of(addresses: &[IpAddr], labels: &BTreeMap<String, String>) -> Option<Self> {
        Some(Self {
            addresses: addresses.to_vec(),
            networks: serde_json::from_str(labels.get(OTHER_NETWORKS_LABEL)?).ok()?,
        })
    }

    /// Returns a copy with only the networks that bypass ingress policies or, if `egress` is true, ingress or egress
    /// policies. Returns `None` if there is no such network.
    pub fn round(&self, egress: bool) -> Option<Self> {
        let mut bypass = self.clone();
        bypass.networks.retain(|network| egress || network.name != DOCKER_GATEWAY);
        if bypass.networks.is_empty() { None } else { Some(bypass) }
    }
}

/// Formats a warning that names the container's other networks and the remedy.
impl fmt::Display for Bypass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the container")?;
        if let Some(address) = self.addresses.first() {
            write!(f, " at {address}")?;
        }
        let networks: Vec<String> =
            self.networks.iter().map(|network| format!("{} on {}", network.address, network.name)).collect();
        write!(
            f,
            " also has {}, where traffic goes round its policies: give it weft's network alone, as with `--net none` and weft's runtime, or a weft network that is `--internal`",
            networks.join(" and ")
        )
    }
}

/// Docker's bridge for traffic to the outside, on which it keeps containers from reaching each other.
const DOCKER_GATEWAY: &str = "docker_gwbridge";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dockers_gateway_bridge_bypasses_only_egress_policies() {
        assert_eq!(bypasses_ingress_and_egress(DOCKER_GATEWAY), [false, true]);
        assert_eq!(bypasses_ingress_and_egress("docker0"), [true, true]);
    }

    fn bypasses_ingress_and_egress(bridge: &str) -> [bool; 2] {
        let network = OtherNetwork::new(bridge.to_owned(), "172.18.0.2/16".parse().unwrap());
        let bypass = Bypass { addresses: Vec::new(), networks: vec![network] };
        [false, true].map(|egress| bypass.round(egress).is_some())
    }
}
