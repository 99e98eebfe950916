//! Sorts the host's addresses by their links, into those that other hosts may reach and those on weft's own bridges.

use std::net::IpAddr;

use tracing::debug;
use weft_desired::{Cards, Report};

use super::{IPVS_LINK, Links};
use crate::NetlinkError;
use crate::net::links::name_of;

/// How the links begin that engines and hypervisors make for their guests. Every host has the same addresses there.
const PRIVATE_LINKS: [&str; 8] = ["docker", "br-", "podman", "cni", "virbr", "lxcbr", "lxdbr", "weave"];

impl Links {
    /// Tells the peer which of the host's addresses are which.
    pub(super) async fn report_cards(&mut self) {
        match self.cards().await {
            Ok(cards) => self.reports.send(Report::Cards(cards)).await,
            Err(error) => {
                debug!(%error, "the links of the host's addresses cannot be read");
                self.addresses = None;
            }
        }
    }

    async fn cards(&self) -> Result<Cards, NetlinkError> {
        let ipvs = self.netlink.link_index(IPVS_LINK).await.ok();
        let mut cards = Cards::default();
        for (index, cidr) in self.netlink.addresses_by_link().await? {
            if Some(index) == ipvs {
                continue;
            }
            let Some(link) = self.netlink.link_at(index).await? else {
                continue;
            };
            let name = name_of(&link);
            if self.switches.values().any(|switch| switch.bridge.name == name) {
                cards.overlay.push(cidr.addr());
            } else if is_routable(cidr.addr()) && !PRIVATE_LINKS.iter().any(|prefix| name.starts_with(prefix)) {
                cards.underlay.push(cidr.addr());
            }
        }
        Ok(cards)
    }
}

fn is_routable(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => !v4.is_loopback() && !v4.is_link_local(),
        IpAddr::V6(v6) => !v6.is_loopback(),
    }
}
