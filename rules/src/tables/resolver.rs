//! The tables that let containers reach their resolver.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};

use crate::nft::Field::{Daddr, Dport, Iifname, Saddr};
use crate::nft::{Chain, Family, Hook, Ip, Rule, Table, TableId};

/// The id of the table that exempts the resolver's traffic from connection tracking; see [`untracked`].
pub const UNTRACKED: TableId = TableId::new(Family::Ip, "weft_names");
/// The id of the table that redirects DNS queries to the resolver; see [`redirected`].
pub const REDIRECTED: TableId = TableId::new(Family::Ip, "weft_asked");

/// Exempts traffic between containers and the resolver at `addr` from the host's NAT; `None` without bridges.
///
/// With `bridge-nf-call-iptables` on, as it is on Docker hosts, bridged frames traverse the forwarding rules. A rule
/// that masquerades traffic leaving the containers' subnet, as on an exposed host, would treat the resolver as
/// external, and its replies would go to the host. So this traffic is not tracked.
pub fn untracked(addr: Ipv4Addr, bridges: &BTreeSet<String>) -> Option<Table> {
    if bridges.is_empty() {
        return None;
    }
    let rules =
        [Daddr(Ip::V4), Saddr(Ip::V4)].map(|field| Rule::new().one_of(Iifname, bridges).eq(field, addr).notrack());
    let mut table = Table::new(UNTRACKED);
    // Connections are tracked from priority -200 on.
    table.add_chain("bridged", Chain::filter(Hook::Prerouting, -300, rules));
    Some(table)
}

/// Redirects queries for other addresses of this host to the resolver at `to`; `None` if there are none.
///
/// Weave Net containers query the address of Docker's bridge. Packets to a host address traverse the input rules, where
/// a firewall such as ufw drops them; packets to the resolver's own address are forwarded, like all outbound container
/// traffic.
pub fn redirected(to: Ipv4Addr, other_addresses: &[SocketAddr]) -> Option<Table> {
    let mut rules = Vec::new();
    for address in other_addresses {
        if address.is_ipv4() && !address.ip().is_loopback() && !address.ip().is_unspecified() {
            let to_address = Rule::new().eq(Daddr(Ip::V4), address.ip());
            for query in [to_address.clone().udp(), to_address.tcp()] {
                rules.push(query.eq(Dport, address.port()).dnat(Ip::V4, to, 53));
            }
        }
    }
    if rules.is_empty() {
        return None;
    }
    let mut table = Table::new(REDIRECTED);
    // Just before Docker translates published ports.
    table.add_chain("asked", Chain::nat(Hook::Prerouting, -105, rules));
    Some(table)
}
