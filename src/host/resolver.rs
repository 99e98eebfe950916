//! The resolver's address on this host.

use std::net::Ipv4Addr;
use std::sync::Arc;

use crate::resolver::Reach;
use anyhow::Context;
use tracing::info;
use weft_api::Cidr;
use weft_linux::bridge::note_of;
use weft_linux::resolver_address::{self, station};
use weft_wire::MacAddr;

use super::Host;

impl Host {
    /// Reserves the address for the resolver by removing it from the bridges, where earlier versions put it. The
    /// bridges keep it only if weft may not create network namespaces.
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

    /// The clients that must reach the resolver: containers in these pools, on every bridge.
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

/// The resolver's MAC, which is locally administered. It is derived from the bridge's MAC because containers cache it,
/// so it must survive router restarts.
fn mac(bridge: MacAddr) -> MacAddr {
    let mut bytes = bridge.to_bytes();
    bytes[0] = (bytes[0] ^ 0x40) | 0x02;
    MacAddr::from_bytes(bytes)
}
