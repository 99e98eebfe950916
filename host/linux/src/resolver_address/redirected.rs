//! Redirects DNS queries for other addresses of this host to the resolver's own address.
//!
//! The documentation of [`redirected`] gives the reason.
//!
//! Only queries to bridge addresses are redirected. A client of another address, for example on the host's LAN, passes
//! the host's input rules but might not pass its forwarding rules.

use std::net::{Ipv4Addr, SocketAddr};

use rtnetlink::packet_route::link::InfoKind;
use tracing::debug;
use weft_rules::nft::Ip;
use weft_rules::tables::resolver::{REDIRECTED, redirected};

use super::table::ResolverTable;
use crate::firewall::forward::ip_forwarding::{ALL, EnabledBy, enabled_by};
use crate::net::links::is_kind;
use crate::{Netlink, NetlinkError};

/// Maintains the nftables rules that redirect DNS queries to the resolver.
#[derive(Debug)]
pub struct Redirection(ResolverTable);

impl Redirection {
    /// Creates a redirection that has no rules yet.
    pub fn start() -> Self {
        let consequence = "containers that send DNS queries to another address of this host may get no answers";
        Self(ResolverTable::new(REDIRECTED, consequence))
    }

    /// Redirects queries to the resolver at `to`, for each of `listen_addresses` that is on a bridge. Call this
    /// periodically, since addresses and settings may change.
    pub async fn reconcile(&mut self, netlink: &Netlink, to: Ipv4Addr, listen_addresses: &[SocketAddr]) {
        let is_router = enabled_by(Ip::V4, ALL) == EnabledBy::Others;
        match filter_on_bridges(netlink, listen_addresses).await {
            Ok(on_bridges) if is_router => self.0.sync(redirected(to, &on_bridges)).await,
            // Without IP forwarding, redirected queries would not reach the resolver.
            Ok(_) => self.0.sync(None).await,
            Err(error) => {
                debug!(%error, "cannot update the rules that redirect DNS queries; the old rules stay");
            }
        }
    }

    /// Waits until another program may have changed the rules.
    pub async fn disturbed(&mut self) {
        self.0.disturbed().await;
    }

    /// Removes the redirection rules.
    pub async fn remove(mut self) {
        self.0.sync(None).await;
    }
}

/// Returns the subset of `listen_addresses` that is assigned to a bridge of this host.
async fn filter_on_bridges(
    netlink: &Netlink,
    listen_addresses: &[SocketAddr],
) -> Result<Vec<SocketAddr>, NetlinkError> {
    if listen_addresses.is_empty() {
        return Ok(Vec::new());
    }
    let links = netlink.all_links().await?;
    let bridges: Vec<u32> =
        links.iter().filter(|link| is_kind(link, &InfoKind::Bridge)).map(|link| link.header.index).collect();
    let addresses = netlink.addresses_by_link().await?;

    let mut on_bridges = Vec::new();
    for candidate in listen_addresses {
        if addresses.iter().any(|(link, cidr)| cidr.addr() == candidate.ip() && bridges.contains(link)) {
            on_bridges.push(*candidate);
        }
    }
    Ok(on_bridges)
}

#[cfg(test)]
mod tests {
    use weft_api::Cidr;

    use super::*;
    use crate::testing;

    #[test]
    #[ignore = "needs root"]
    fn only_queries_to_bridge_addresses_are_redirected() {
        testing::in_namespace(async |netlink, _| {
            netlink.add_bridge("docker0").await.unwrap();
            netlink.add_veth("eth0", "lan").await.unwrap();
            for (link, addr) in [("docker0", "172.17.0.1"), ("eth0", "192.168.1.5")] {
                let addr = addr.parse().unwrap();
                netlink.add_address(link, Cidr::of(addr, 24)).await.unwrap();
            }
            let listen_addresses: [SocketAddr; 3] =
                ["172.17.0.1:53", "192.168.1.5:53", "10.0.0.1:53"].map(|text| text.parse().unwrap());
            let selected = filter_on_bridges(&netlink, &listen_addresses).await.unwrap();
            assert_eq!(selected, [listen_addresses[0]]);
        });
    }
}
