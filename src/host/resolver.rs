//! Where the containers of this host ask for names.

use std::net::Ipv4Addr;
use std::sync::Arc;

use anyhow::Context;
use tracing::info;
use weft_api::Cidr;
use weft_net::bridge::note_of;
use weft_net::resolver_address::{self, station};
use weft_wire::MacAddr;

use super::Host;
use crate::resolver::Reach;

impl Host {
    /// Clears the way for the resolver: the address is its own, and no bridge has it any more, as with versions
    /// before. Only where weft may not make network namespaces the bridges have it still.
    pub(crate) async fn resolver_address(
        &self,
        addr: Ipv4Addr,
        pools: &[Cidr],
    ) -> anyhow::Result<()> {
        let mut bridges = self.netlink.list_noted(&note_of(&self.bridge)).await?;
        bridges.push(self.bridge.clone());
        let bridges: Vec<&str> = bridges.iter().map(String::as_str).collect();
        resolver_address::clear(&self.netlink, &bridges, addr).await?;
        if station::is_possible() {
            return Ok(());
        }
        info!(
            "the resolver shares this host's addresses and firewall: weft may not make network namespaces (CAP_SYS_ADMIN)"
        );
        let pools = ipv4(pools);
        resolver_address::dns_address(&self.netlink, &[&self.bridge], addr, &pools)
            .await
            .with_context(|| {
                let bridge = &self.bridge;
                format!("cannot put the resolver's address {addr} on {bridge}")
            })
    }

    /// Who is to reach the resolver: containers of these pools, at every bridge.
    pub(crate) fn reach(&self, pools: &[Cidr]) -> Reach {
        let places = self.networks.values();
        let bridges = places.map(|place| (place.links.bridge.clone(), Arc::new(place.key.clone())));
        Reach {
            bridges: bridges.collect(),
            mac: mac(self.mac),
            pools: ipv4(pools),
        }
    }
}

/// The resolver's address is an IPv4 address, so containers of other pools do not ask there, or from another
/// address.
fn ipv4(pools: &[Cidr]) -> Vec<(std::net::IpAddr, u8)> {
    let pools = pools.iter().map(|pool| (pool.addr(), pool.prefix()));
    pools.filter(|(first, _)| first.is_ipv4()).collect()
}

/// The resolver's MAC, known from the bridge's: containers remember it, so it must outlast the router. It is a
/// locally administered one.
fn mac(bridge: MacAddr) -> MacAddr {
    let mut bytes = bridge.to_bytes();
    bytes[0] = (bytes[0] ^ 0x40) | 0x02;
    MacAddr::from_bytes(bytes)
}
