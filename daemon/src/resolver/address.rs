//! The resolver's address on this host.

use std::net::Ipv4Addr;
use std::sync::Arc;

use anyhow::Context;
use tracing::info;
use weft_api::Cidr;
use weft_linux::Netlink;
use weft_linux::resolver_address::{self, resolver_namespace};
use weft_linux::switch::bridge::network_alias_prefix;
use weft_peer::Peer;
use weft_wire::MacAddr;

use super::ClientNetworks;

/// Reserves the address for the resolver by removing it from the bridges, where earlier versions put it. The default
/// bridge keeps it only if weft may not create network namespaces.
pub(crate) async fn reserve(netlink: &Netlink, bridge: &str, addr: Ipv4Addr, pools: &[Cidr]) -> anyhow::Result<()> {
    let others = netlink.list_links_by_alias_prefix(&network_alias_prefix(bridge)).await?;
    let bridges: Vec<&str> = others.iter().map(String::as_str).chain([bridge]).collect();
    if resolver_namespace::is_possible() {
        return Ok(resolver_address::clear(netlink, &bridges, addr).await?);
    }
    info!(
        "the resolver shares this host's addresses and firewall: weft may not make network namespaces (CAP_SYS_ADMIN)"
    );
    // A predecessor may be answering there.
    if netlink.list_addresses(bridge).await?.contains(&Cidr::of(addr.into(), 32)) {
        return Ok(());
    }
    resolver_address::clear(netlink, &bridges, addr).await?;
    resolver_address::add_dns_address(netlink, &[bridge], addr, &ipv4(pools))
        .await
        .with_context(|| format!("cannot put the resolver's address {addr} on {bridge}"))
}

impl ClientNetworks {
    /// Returns the clients that must reach the resolver: containers in the peer's pools, on each of its bridges.
    pub(crate) fn of(peer: &Peer) -> Self {
        Self {
            bridges: peer
                .status()
                .local_networks()
                .map(|(key, _, bridge)| (bridge.to_owned(), Arc::new(key.clone())))
                .collect(),
            mac: mac(peer.config().name.to_mac()),
            pools: ipv4(&peer.desired().ranges),
        }
    }
}

/// Returns the IPv4 pools. The resolver's address is IPv4, so containers of other pools do not query it, or do so from
/// another address.
fn ipv4(pools: &[Cidr]) -> Vec<Cidr> {
    pools.iter().copied().filter(|pool| pool.addr().is_ipv4()).collect()
}

/// Returns the resolver's MAC, which is locally administered. It is derived from the bridge's MAC because containers
/// cache it, so it must survive router restarts.
fn mac(bridge: MacAddr) -> MacAddr {
    let mut bytes = bridge.to_bytes();
    bytes[0] = (bytes[0] ^ 0x40) | 0x02;
    MacAddr::from_bytes(bytes)
}
