//! Decides from Docker's networks what the gateway bridge should be like.
//!
//! It has a subnet of Docker's pools, which the owner's firewall knows, and none that a network on weft has. It has IPv6
//! exactly while such a network leads to the outside with it, since Docker then also makes the host an IPv6 router.

use std::net::Ipv4Addr;

use weft_api::Cidr;
use weft_attach::docker_client::model::Network;
use weft_attach::docker_client::{Docker, DockerError};
use weft_linux::container::gateway_bridge::BRIDGE;

use crate::driver::is_our_driver;

/// The label of a bridge that weft has created. It says whether weft has asked for IPv6.
pub(super) const LABEL: &str = "weft.gateway-bridge.ipv6";

/// The gateway bridge, and the networks that it serves.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) bridge: Option<Network>,
    /// The networks of weft's driver.
    pub(super) networks: Vec<Network>,
}

/// The origin of a gateway bridge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Maker {
    Weft {
        asked_for_ipv6: bool,
    },
    /// Release 0.4.0, which is known by its subnet. Such a bridge outlasts upgrades, and only weft's tables keep its
    /// containers apart. The owner replaces it, since the host's firewall may name that subnet.
    LinkLocal,
    /// Docker or the owner.
    Other,
}

impl Plan {
    pub(super) async fn read(docker: &Docker) -> Result<Self, DockerError> {
        Ok(Self::new(docker.networks(|_| true).await?))
    }

    pub(super) fn new(mut networks: Vec<Network>) -> Self {
        let bridge = networks.iter().position(|network| network.name == BRIDGE).map(|index| networks.remove(index));
        networks.retain(|network| is_our_driver(&network.driver));
        Self { bridge, networks }
    }

    pub(super) fn maker(&self) -> Option<Maker> {
        let bridge = self.bridge.as_ref()?;
        Some(match bridge.labels.get(LABEL) {
            Some(asked) => Maker::Weft { asked_for_ipv6: asked == "true" },
            None if bridge.subnets().contains(&link_local_subnet()) => Maker::LinkLocal,
            None => Maker::Other,
        })
    }

    /// Returns whether weft should create the bridge, or replace it.
    pub(super) fn is_due(&self) -> bool {
        match self.maker() {
            None => true,
            Some(Maker::Weft { asked_for_ipv6 }) => {
                self.overlap().is_some() || asked_for_ipv6 != self.needs_ipv6() && !self.has_ipv6_for_all()
            }
            Some(Maker::LinkLocal | Maker::Other) => false,
        }
    }

    /// Returns whether the bridge suits all containers, so that they need not be looked at.
    pub(super) fn is_plain(&self) -> bool {
        match self.maker() {
            None => true,
            Some(Maker::LinkLocal) => false,
            Some(Maker::Weft { .. } | Maker::Other) => {
                !(self.is_due() || self.needs_ipv6() || self.overlap().is_some())
            }
        }
    }

    /// Returns the networks whose containers would have a way out over IPv6 on Docker's bridge.
    pub(super) fn ipv6_networks(&self) -> impl Iterator<Item = &Network> {
        self.networks.iter().filter(|network| network.has_ipv6 && !network.internal && network.scope != "swarm")
    }

    pub(super) fn needs_ipv6(&self) -> bool {
        self.ipv6_networks().next().is_some()
    }

    pub(super) fn has_ipv6(&self) -> bool {
        self.bridge.as_ref().is_some_and(|bridge| bridge.has_ipv6)
    }

    /// Returns whether the owner has chosen the bridge's IPv6, as by dockerd's `default-network-opts`.
    pub(super) fn has_ipv6_for_all(&self) -> bool {
        self.has_ipv6() && self.maker() != Some(Maker::Weft { asked_for_ipv6: true })
    }

    /// Returns a subnet on weft that overlaps the bridge. Docker's allocator does not know those subnets.
    pub(super) fn overlap(&self) -> Option<Cidr> {
        self.overlap_with(self.bridge.as_ref()?)
    }

    /// Returns a subnet on weft that overlaps the IPv4 subnet of one of Docker's own networks.
    pub(super) fn overlap_with(&self, network: &Network) -> Option<Cidr> {
        let theirs = *network.subnets().first()?;
        self.networks.iter().flat_map(Network::subnets).find(|ours| ours.overlaps(theirs))
    }
}

fn link_local_subnet() -> Cidr {
    Cidr::of(Ipv4Addr::new(169, 254, 128, 0).into(), 20)
}
