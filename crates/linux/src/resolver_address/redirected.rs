//! Redirects DNS queries for other addresses of this host to the resolver's own address.
//!
//! [`redirected`] says why.
//!
//! Only queries to bridge addresses are redirected. A client of another address, for example on the host's LAN, passes
//! the host's input rules but might not pass its forwarding rules.

use std::net::{Ipv4Addr, SocketAddr};

use rtnetlink::packet_route::link::InfoKind;
use tracing::debug;
use weft_desired::nft::Ip;
use weft_desired::tables::resolver::{REDIRECTED, redirected};

use super::table::ResolverTable;
use crate::firewall::forward::ip_forwarding::{ALL, EnabledBy, enabled_by};
use crate::net::links::is_kind;
use crate::{Netlink, NetlinkError};

/// The rules, as they are kept.
#[derive(Debug)]
pub struct Redirection(ResolverTable);

impl Redirection {
    /// Begins without any.
    pub fn start() -> Self {
        let harm = "containers that ask for names at another address of this host may get no answers";
        Self(ResolverTable::new(REDIRECTED, harm))
    }

    /// Redirects queries for those of these addresses that are on bridges to the resolver at `to`. Call this
    /// periodically, since addresses and settings may change.
    pub async fn keep(&mut self, netlink: &Netlink, to: Ipv4Addr, asked: &[SocketAddr]) {
        let is_router = enabled_by(Ip::V4, ALL) == EnabledBy::Others;
        match at_bridges(netlink, asked).await {
            Ok(asked) if is_router => self.0.sync(redirected(to, &asked)).await,
            // Nothing would arrive there.
            Ok(_) => self.0.sync(None).await,
            Err(error) => {
                debug!(%error, "the rules for other addresses of the resolver stay as they are");
            }
        }
    }

    /// Waits until another program may have changed the rules.
    pub async fn disturbed(&mut self) {
        self.0.disturbed().await;
    }

    /// Takes the rules back.
    pub async fn end(mut self) {
        self.0.sync(None).await;
    }
}

/// Those of these addresses that a bridge of this host has.
async fn at_bridges(netlink: &Netlink, asked: &[SocketAddr]) -> Result<Vec<SocketAddr>, NetlinkError> {
    if asked.is_empty() {
        return Ok(Vec::new());
    }
    let links = netlink.all_links().await?;
    let bridges = links.iter().filter(|link| is_kind(link, &InfoKind::Bridge));
    let bridges: Vec<u32> = bridges.map(|link| link.header.index).collect();
    let addresses = netlink.addresses_by_link().await?;
    let is_there = |at: &&SocketAddr| {
        let mut addresses = addresses.iter();
        addresses.any(|(link, cidr)| cidr.addr() == at.ip() && bridges.contains(link))
    };
    Ok(asked.iter().filter(is_there).copied().collect())
}

#[cfg(test)]
mod tests {
    use weft_api::Cidr;

    use super::*;
    use crate::testing;

    #[test]
    #[ignore = "needs root"]
    fn only_what_is_asked_at_bridges_is_sent_on() {
        testing::in_namespace(async |netlink, _| {
            netlink.add_bridge("docker0").await.unwrap();
            netlink.add_veth("eth0", "lan").await.unwrap();
            for (link, addr) in [("docker0", "172.17.0.1"), ("eth0", "192.168.1.5")] {
                let addr = addr.parse().unwrap();
                netlink.add_address(link, Cidr::of(addr, 24)).await.unwrap();
            }
            let asked = ["172.17.0.1:53", "192.168.1.5:53", "10.0.0.1:53"];
            let asked: [SocketAddr; 3] = asked.map(|at| at.parse().unwrap());
            let sent_on = at_bridges(&netlink, &asked).await.unwrap();
            assert_eq!(sent_on, [asked[0]]);
        });
    }
}
