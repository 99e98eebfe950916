//! The routes by which a host reaches containers from the inner addresses of its gateways.
//!
//! These routes have their own table, so the host can still reach other machines in the containers' subnet:
//!
//! ```text
//!   marked by the table of gateways     to the bridge
//!   from an inner address               to the bridge: the reverse path filter asks this for ARP
//!   else                                the host's own routes
//!   if it has none                      to the bridge: the kernel needs a route before it builds a packet to mark
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_api::Cidr;
use weft_rules::gateway::TO_CONTAINERS;

use crate::net::addresses::{Route, destination_of, link_of, table_of};
use crate::net::ipv4_switches::Ipv4Switch;
use crate::net::routing_rules::{self, INNER_TABLE, Rule, first_priority};
use crate::{Netlink, NetlinkError};

/// Replaces the routes and routing rules with those that these inner addresses need. Networks may share a subnet, so each
/// container that is `elsewhere` than on the default `bridge` has a route of its own.
pub(super) async fn replace(
    netlink: &Netlink,
    bridge: &str,
    addresses: &BTreeSet<Cidr>,
    elsewhere: &BTreeMap<IpAddr, String>,
) -> Result<(), NetlinkError> {
    let mut by_bridge = BTreeMap::from([(bridge, Vec::from_iter(addresses.iter().map(|inner| inner.subnet())))]);
    for (addr, bridge) in elsewhere.iter().filter(|(addr, _)| addresses.iter().any(|inner| inner.contains(**addr))) {
        by_bridge.entry(bridge).or_default().push(Cidr::of(*addr, if addr.is_ipv4() { 32 } else { 128 }));
    }
    let mut missing = BTreeMap::new();
    for (bridge, subnets) in by_bridge {
        if let Some(link) = netlink.find_link(bridge).await? {
            missing.extend(subnets.into_iter().map(|subnet| ((subnet, link.header.index), bridge)));
        }
    }
    for route in netlink.routes_of_both_families().await? {
        if table_of(&route) == INNER_TABLE
            && missing.remove(&(destination_of(&route), link_of(&route).unwrap_or(0))).is_none()
        {
            netlink.del_route(route).await?;
        }
    }
    for ((subnet, index), bridge) in missing {
        netlink.set_ipv4(bridge, Ipv4Switch::SrcValidMark, true).await?;
        netlink.replace_route(Route { table: INNER_TABLE, ..Route::new(subnet, None, index) }).await?;
    }

    let mut rules = BTreeSet::new();
    for is_ipv4 in BTreeSet::from_iter(addresses.iter().map(|inner| inner.addr().is_ipv4())) {
        let priority = first_priority(&routing_rules::list(netlink, is_ipv4).await?);
        let rule = Rule { priority, is_ipv4, table: INNER_TABLE, ..Rule::default() };
        rules.insert(Rule { mark: Some(TO_CONTAINERS), mark_mask: Some(TO_CONTAINERS), ..rule.clone() });
        for inner in addresses.iter().filter(|inner| inner.addr().is_ipv4() == is_ipv4) {
            rules.insert(Rule { from: Some(inner.addr()), ..rule.clone() });
        }
        rules.insert(Rule { priority: LAST_PRIORITY, ..rule });
    }
    routing_rules::replace(netlink, |rule| rule.table == INNER_TABLE, rules).await
}

/// The priority of the fallback rule: after the kernel's rules for the tables `main` and `default`.
const LAST_PRIORITY: u32 = 67_820;
