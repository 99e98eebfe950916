//! Networks that containers are on besides weft's, where no policy applies.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::Cidr;

/// The label in which a router publishes a container's other networks, as JSON, so that every host can name them.
pub const OTHER_NETWORKS_LABEL: &str = "weft.other-networks";

/// `GET /bypasses`: the containers that have other networks. Those of other hosts are known while any policy exists.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Bypasses {
    /// In no particular order.
    pub containers: Vec<Bypass>,
}

/// A container that has other networks.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Bypass {
    /// Its addresses on weft's networks.
    pub addresses: Vec<IpAddr>,
    /// Its other networks.
    pub networks: Vec<OtherNetwork>,
}

/// A container's interface to a network that is not weft's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OtherNetwork {
    /// The host's bridge that it leads to, or else its name in the container.
    pub name: String,
    /// Its first address.
    pub address: Cidr,
}

impl OtherNetwork {
    /// The network of this name, on which the container has this address.
    pub const fn new(name: String, address: Cidr) -> Self {
        Self { name, address }
    }
}

impl Bypass {
    /// The other networks of the container with these addresses and labels; `None` if it has none.
    pub fn of(addresses: &[IpAddr], labels: &BTreeMap<String, String>) -> Option<Self> {
        Some(Self {
            addresses: addresses.to_vec(),
            networks: serde_json::from_str(labels.get(OTHER_NETWORKS_LABEL)?).ok()?,
        })
    }

    /// The part of it that gives a way round ingress policies, or round egress policies too; `None` if none does.
    pub fn round(&self, egress: bool) -> Option<Self> {
        let mut part = self.clone();
        part.networks.retain(|network| egress || network.name != DOCKER_GATEWAY);
        (!part.networks.is_empty()).then_some(part)
    }
}

/// A sentence that names the other networks, and says what to do.
impl fmt::Display for Bypass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the container")?;
        if let Some(address) = self.addresses.first() {
            write!(f, " at {address}")?;
        }
        let on = |network: &OtherNetwork| format!("{} on {}", network.address, network.name);
        let networks: Vec<String> = self.networks.iter().map(on).collect();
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
    fn dockers_gateway_bridge_goes_round_egress_policies_only() {
        let on = |name: &str| {
            let network = OtherNetwork::new(name.to_owned(), "172.18.0.2/16".parse().unwrap());
            let bypass = Bypass { addresses: Vec::new(), networks: vec![network] };
            [false, true].map(|egress| bypass.round(egress).is_some())
        };
        assert_eq!(on(DOCKER_GATEWAY), [false, true]);
        assert_eq!(on("docker0"), [true, true]);
    }
}
