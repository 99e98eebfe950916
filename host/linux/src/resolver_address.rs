//! The address to which containers send DNS queries. It is in a namespace of the resolver's own
//! ([`resolver_namespace`]) or, if none can be created, on the host's bridges, with routes for the replies.

pub mod redirected;
pub mod resolver_namespace;
mod table;
pub mod untracked;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use rtnetlink::RuleMessageBuilder;
use rtnetlink::packet_route::RouteNetlinkMessage::NewRule;
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use tracing::debug;
use weft_api::Cidr;
use weft_rules::tables::resolver::{REDIRECTED, UNTRACKED};

use crate::firewall::nftables;
use crate::net::addresses::destination_of;
use crate::net::links::mac_of;
use crate::net::netlink::{NetlinkResultExt, attribute};
use crate::switch::bridge::BridgeError;
use crate::{Netlink, NetlinkError};

/// Adds the resolver's address to the bridges, and routes packets from that address to the pools through those bridges,
/// regardless of the host's own routes. The host needs no address in a pool.
///
/// Containers of any pool may be on any bridge, so each pool's route leads through all of them. The socket that sends a
/// reply selects the bridge.
///
/// # Errors
/// [`BridgeError::PoolFamily`] for an IPv6 pool, or the kernel's error.
pub async fn add_dns_address(
    netlink: &Netlink,
    bridges: &[&str],
    addr: Ipv4Addr,
    pools: &[Cidr],
) -> Result<(), BridgeError> {
    if let Some(pool) = pools.iter().find(|pool| pool.addr().is_ipv6()) {
        return Err(BridgeError::PoolFamily { addr, pool: pool.addr() });
    }
    let resolver = Cidr::of(addr.into(), 32);

    let mut bridge_indices = Vec::new();
    for bridge in bridges {
        bridge_indices.push(netlink.link_index(bridge).await?);
        netlink.add_address(bridge, resolver).await?;
    }

    let subnets: Vec<_> = pools.iter().map(|pool| pool.subnet()).collect();
    for route in netlink.list_routes(DNS_TABLE).await? {
        if !subnets.contains(&destination_of(&route)) {
            netlink.del_route(route).await?;
        }
    }
    for pool in pools {
        netlink.replace_multipath_route(*pool, &bridge_indices, DNS_TABLE).await?;
    }

    let (matching, stale): (Vec<_>, Vec<_>) =
        dns_rules(netlink).await?.into_iter().partition(|rule| source_of(rule) == Some(resolver));
    let duplicates = matching.iter().skip(1).cloned();
    for rule in stale.into_iter().chain(duplicates) {
        netlink.del_rule(rule).await?;
    }
    if matching.is_empty() {
        add_rule(netlink, addr).await?;
    }

    for bridge in bridges {
        // Containers may remember the MAC of a resolver namespace, or of an earlier bridge.
        if let Some(mac) = mac_of(&netlink.link(bridge).await?) {
            netlink.announce(bridge, mac).await?;
        }
    }
    Ok(())
}

/// Returns whether the resolver's address, its routing rule and its routes are all present. Checking is cheaper than
/// setting them up again, and causes no spurious address or route notifications.
pub async fn is_in_place(
    netlink: &Netlink,
    bridges: &[&str],
    addr: Ipv4Addr,
    pools: &[Cidr],
) -> Result<bool, NetlinkError> {
    let resolver = Cidr::of(addr.into(), 32);
    for bridge in bridges {
        if !netlink.list_addresses(bridge).await?.contains(&resolver) {
            return Ok(false);
        }
    }
    let rules = dns_rules(netlink).await?;
    let routes = netlink.list_routes(DNS_TABLE).await?;
    let has_rule = rules.iter().any(|rule| source_of(rule) == Some(resolver));
    Ok(has_rule && routes.len() == pools.len())
}

/// Removes all host-side configuration for a resolver. Succeeds if there is none.
pub async fn remove_dns_address(netlink: &Netlink, bridge: &str, addr: Ipv4Addr) -> Result<(), NetlinkError> {
    for table in [UNTRACKED, REDIRECTED] {
        if let Err(error) = nftables::delete_table(table) {
            debug!(%error, "cannot remove an nftables table of the resolver");
        }
    }
    clear(netlink, &[bridge], addr).await
}

/// Removes the resolver's routing rules and routes, and removes from these bridges both `addr` and any earlier resolver
/// address that a rule still names.
pub async fn clear(netlink: &Netlink, bridges: &[&str], addr: Ipv4Addr) -> Result<(), NetlinkError> {
    let mut addresses = BTreeSet::from([Cidr::of(addr.into(), 32)]);
    for rule in dns_rules(netlink).await? {
        addresses.extend(source_of(&rule));
        netlink.del_rule(rule).await?;
    }
    for route in netlink.list_routes(DNS_TABLE).await? {
        netlink.del_route(route).await?;
    }
    for bridge in bridges {
        for cidr in &addresses {
            match netlink.del_address(bridge, *cidr).await {
                Ok(()) | Err(NetlinkError::NoLink(_)) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

/// Returns the routing rules that send the resolver's replies to [`DNS_TABLE`].
async fn dns_rules(netlink: &Netlink) -> Result<Vec<RuleMessage>, NetlinkError> {
    let mut rules = netlink.routing_rules(true).await?;
    rules.retain(|rule| {
        rule.attributes.contains(&RuleAttribute::Table(DNS_TABLE))
            && rule.attributes.contains(&RuleAttribute::Priority(DNS_PRIORITY))
    });
    Ok(rules)
}

async fn add_rule(netlink: &Netlink, addr: Ipv4Addr) -> Result<(), NetlinkError> {
    let rule = RuleMessageBuilder::<Ipv4Addr>::new()
        .source_prefix(addr, 32)
        .table_id(DNS_TABLE)
        .priority(DNS_PRIORITY)
        .action(RuleAction::ToTable);
    netlink.create(NewRule(rule.build())).await.to(|| format!("add the routing rule for {addr}"))
}

fn source_of(rule: &RuleMessage) -> Option<Cidr> {
    let addr = attribute!(rule.attributes, RuleAttribute::Source(addr) => *addr);
    Some(Cidr::of(addr?, rule.header.src_len))
}

/// The routing table for the resolver's replies. Its number is weft's port, which makes it recognisable in `ip rule`.
const DNS_TABLE: u32 = 6783;
/// The priority of the routing rule that selects [`DNS_TABLE`]; weft's port too.
const DNS_PRIORITY: u32 = 6783;

#[cfg(test)]
mod tests {
    use weft_wire::MacAddr;

    use super::*;
    use crate::switch::bridge::{BridgeConfig, ensure_bridge};
    use crate::testing;

    const DNS: Ipv4Addr = Ipv4Addr::new(169, 254, 67, 83);

    fn config(mtu: u32) -> BridgeConfig {
        BridgeConfig { name: "weft".to_owned(), mac: MacAddr::from_bytes([0x7a, 1, 2, 3, 4, 5]), mtu }
    }

    fn pool(text: &str) -> Cidr {
        text.parse().unwrap()
    }

    #[test]
    #[ignore = "needs root"]
    fn adding_and_removing_the_resolvers_address_are_idempotent() {
        testing::in_namespace(async |netlink, _| {
            ensure_bridge(&netlink, &config(1376)).await.unwrap();
            for range in ["10.32.0.0/12", "10.32.0.0/12", "10.99.1.7/16"] {
                add_dns_address(&netlink, &["weft"], DNS, &[pool(range)]).await.unwrap();
                assert_eq!(netlink.list_addresses("weft").await.unwrap(), [Cidr::of(DNS.into(), 32)]);
                assert_eq!(dns_rules(&netlink).await.unwrap().len(), 1);
                assert_eq!(netlink.list_routes(DNS_TABLE).await.unwrap().len(), 1);
            }
            let routes = netlink.list_routes(DNS_TABLE).await.unwrap();
            assert_eq!(destination_of(&routes[0]), pool("10.99.0.0/16"));
            for _ in 0..2 {
                remove_dns_address(&netlink, "weft", DNS).await.unwrap();
                assert_eq!(netlink.list_addresses("weft").await.unwrap(), []);
                assert_eq!(dns_rules(&netlink).await.unwrap().len(), 0);
                assert_eq!(netlink.list_routes(DNS_TABLE).await.unwrap().len(), 0);
            }
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn reply_routes_match_the_current_pools() {
        testing::in_namespace(async |netlink, _| {
            ensure_bridge(&netlink, &config(1376)).await.unwrap();
            let first = pool("10.32.0.0/12");
            let second = pool("172.30.0.0/24");
            for pools in [&[first][..], &[first, second], &[second], &[]] {
                add_dns_address(&netlink, &["weft"], DNS, pools).await.unwrap();
                let routes = netlink.list_routes(DNS_TABLE).await.unwrap();
                let mut destinations: Vec<_> = routes.iter().map(destination_of).collect();
                destinations.sort_unstable();
                assert_eq!(destinations, pools);
            }
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_new_resolver_address_replaces_the_routing_rule() {
        testing::in_namespace(async |netlink, _| {
            ensure_bridge(&netlink, &config(1376)).await.unwrap();
            let range = &[pool("10.32.0.0/12")];
            add_dns_address(&netlink, &["weft"], Ipv4Addr::new(169, 254, 1, 1), range).await.unwrap();
            add_dns_address(&netlink, &["weft"], DNS, range).await.unwrap();
            let rules = dns_rules(&netlink).await.unwrap();
            assert_eq!(rules.iter().filter_map(source_of).collect::<Vec<_>>(), [Cidr::of(DNS.into(), 32)]);
            let error = add_dns_address(&netlink, &["weft"], DNS, &[pool("fd00::/64")]).await.unwrap_err();
            assert!(matches!(error, BridgeError::PoolFamily { .. }));
        });
    }
}
