//! Finds routes that conflict with weft's addresses.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage, RouteNextHopAttribute, RouteType};
use rtnetlink::packet_route::rule::{RuleAttribute, RuleFlags, RuleMessage};
use weft_api::Cidr;
use weft_rules::tables::engine_bridges;

use super::docker_bridges;
use crate::net::addresses::{MAIN_TABLE, destination_of, link_of, table_of};
use crate::net::links::name_of;
use crate::net::netlink::attribute;
use crate::switch::bridge_link;
use crate::{Netlink, NetlinkError};

/// Returns the host's routes that overlap a pool. Hosts behind such a route and containers would take each other's
/// addresses. Default routes are ignored, as are routes through `bridge` or a bridge that weft has joined.
pub async fn overlapping_routes(
    netlink: &Netlink,
    pool: Cidr,
    bridge: &str,
) -> Result<Vec<ForeignRoute>, NetlinkError> {
    let mut found = overlapping(netlink, pool, |link| link == bridge).await?;
    // Listing the links of a full host is costly, and most hosts have no such route.
    if !found.is_empty() {
        let joined = netlink.list_links(bridge_link::NEAR_PREFIX).await?;
        let of_docker = docker_bridges::joined(netlink).await?;
        found.retain(|route| {
            route
                .through
                .as_ref()
                .is_none_or(|link| !of_docker.contains(link) && !joined.contains(&bridge_link::veth_names(link)[0]))
        });
    }
    Ok(found)
}

/// Returns the routes that lead to an address, except default routes and routes through `bridge`.
pub async fn routes_to(netlink: &Netlink, addr: IpAddr, bridge: &str) -> Result<Vec<ForeignRoute>, NetlinkError> {
    overlapping(netlink, Cidr::of(addr, SINGLE_ADDRESS_PREFIX), |through| through == bridge).await
}

/// A route that is not weft's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForeignRoute {
    subnet: Cidr,
    through: Option<String>,
    /// True if the route's destinations are on the link, and not behind a gateway.
    pub on_link: bool,
}

impl ForeignRoute {
    /// Returns whether the route leads to one of Docker's bridges.
    pub(crate) fn is_of_docker(&self) -> bool {
        self.through.as_deref().is_some_and(engine_bridges::is_of_docker)
    }
}

impl fmt::Display for ForeignRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.subnet)?;
        match &self.through {
            Some(link) => write!(f, " through {link}"),
            None => Ok(()),
        }
    }
}

/// Returns the routes that overlap a subnet, except default routes and routes through the links that `is_ours` accepts.
pub(crate) async fn overlapping(
    netlink: &Netlink,
    subnet: Cidr,
    is_ours: impl Fn(&str) -> bool,
) -> Result<Vec<ForeignRoute>, NetlinkError> {
    let is_ipv4 = subnet.addr().is_ipv4();

    // A kernel without rules has no table but the main one.
    let rules = netlink.routing_rules(is_ipv4).await;
    let tables = consulted_tables(&rules.unwrap_or_default());
    let mut found = Vec::new();
    for route in netlink.all_routes(is_ipv4).await? {
        let to = destination_of(&route);
        let is_used = route.header.kind == RouteType::Unicast && tables.contains(&table_of(&route));
        let overlaps = to.contains(subnet.addr()) || subnet.contains(to.addr());
        if !is_used || to.prefix() < SHORTEST_PREFIX || !overlaps {
            continue;
        }
        let through = match link_of(&route) {
            Some(index) => netlink.link_by_index(index).await?.map(|link| name_of(&link).to_owned()),
            None => None,
        };
        let route = ForeignRoute { subnet: to, through, on_link: !has_gateway(&route) };
        if !route.through.as_deref().is_some_and(&is_ours) && !found.contains(&route) {
            found.push(route);
        }
    }
    Ok(found)
}

/// Returns the routing tables in which the host's own packets are looked up, up to and including the main table.
fn consulted_tables(rules: &[RuleMessage]) -> BTreeSet<u32> {
    let mut tables = BTreeSet::from([MAIN_TABLE]);
    for rule in rules.iter().filter(|rule| applies_to_own_packets(rule)) {
        let table =
            attribute!(rule.attributes, RuleAttribute::Table(table) => *table).unwrap_or(rule.header.table.into());
        tables.insert(table);
        // If the rule suppresses some routes of the main table, later rules are still consulted.
        if table == MAIN_TABLE && !rule.attributes.iter().any(suppresses_routes) {
            break;
        }
    }
    tables
}

fn suppresses_routes(attribute: &RuleAttribute) -> bool {
    matches!(attribute, RuleAttribute::SuppressPrefixLen(length) if *length != u32::MAX)
        || matches!(attribute, RuleAttribute::SuppressIfGroup(_))
}

/// Returns whether a rule applies to packets that have no mark and no source address yet. An inverted rule does:
/// wg-quick's selects all packets without its mark.
fn applies_to_own_packets(rule: &RuleMessage) -> bool {
    let has_selector = rule.attributes.iter().any(|attribute| {
        matches!(
            attribute,
            RuleAttribute::FwMark(_) | RuleAttribute::Source(_) | RuleAttribute::IifName(_) | RuleAttribute::OifName(_)
        )
    });
    rule.header.flags.contains(RuleFlags::Invert) || !has_selector
}

/// Returns whether a route, or any hop of a multipath route, has a gateway.
fn has_gateway(route: &RouteMessage) -> bool {
    let hops = attribute!(route.attributes, RouteAttribute::MultiPath(hops) => hops);
    let mut of_hops = hops.into_iter().flatten().flat_map(|hop| &hop.attributes);
    route.attributes.iter().any(|attribute| matches!(attribute, RouteAttribute::Gateway(_) | RouteAttribute::Via(_)))
        || of_hops
            .any(|attribute| matches!(attribute, RouteNextHopAttribute::Gateway(_) | RouteNextHopAttribute::Via(_)))
}

/// The shortest prefix of a route that can overlap. A shorter one is a default route or a part of one: a VPN has
/// 0.0.0.0/1 and 128.0.0.0/1, or 2000::/3.
const SHORTEST_PREFIX: u8 = 8;
/// A prefix length that selects a single address of either family.
pub(crate) const SINGLE_ADDRESS_PREFIX: u8 = 128;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    fn pool(text: &str) -> Cidr {
        text.parse().unwrap()
    }

    #[test]
    #[ignore = "needs root"]
    fn routes_that_overlap_the_pool_are_reported() {
        testing::in_namespace(async |netlink, _| {
            netlink.add_bridge("weft").await.unwrap();
            netlink.set_up("weft").await.unwrap();
            netlink.add_bridge("eth0").await.unwrap();
            netlink.set_up("eth0").await.unwrap();
            for range in ["0.0.0.0/0", "0.0.0.0/1", "10.40.0.0/16", "10.0.0.0/8", "10.48.0.0/16", "192.168.0.0/16"] {
                netlink.add_route(pool(range), None, "eth0").await.unwrap();
            }
            netlink.add_route(pool("10.33.0.0/16"), None, "weft").await.unwrap();
            let range = pool("10.32.0.0/12");
            let found = described(&netlink, range).await;
            assert_eq!(found, ["10.0.0.0/8 through eth0", "10.40.0.0/16 through eth0"]);
            assert!(described(&netlink, pool("10.64.0.1/16")).await == ["10.0.0.0/8 through eth0"]);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn overlapping_ipv6_routes_are_found() {
        testing::in_namespace(async |netlink, _| {
            for (link, to) in [("eth0", "2001:db8:1::/64"), ("weft", "2001:db8:2::/64")] {
                netlink.add_bridge(link).await.unwrap();
                netlink.set_up(link).await.unwrap();
                netlink.add_route(pool(to), None, link).await.unwrap();
            }
            let all = pool("2000::/3");
            netlink.add_route(all, None, "eth0").await.unwrap();
            let found = async |addr: &str| {
                let routes = routes_to(&netlink, addr.parse().unwrap(), "weft").await.unwrap();
                routes.iter().map(|route| (route.to_string(), route.on_link)).collect::<Vec<_>>()
            };
            let lan = "2001:db8:1::/64 through eth0".to_owned();
            assert_eq!(found("2001:db8:1::1").await, [(lan, true)]);
            assert_eq!(found("2001:db8:2::1").await, []);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn overlaps_are_found_in_tables_consulted_before_the_main_one() {
        testing::in_namespace(async |netlink, _| {
            netlink.add_bridge("tail0").await.unwrap();
            netlink.set_up("tail0").await.unwrap();
            for (table, rule) in [
                (52, "priority 5270"),
                (53, "not fwmark 7 priority 5271"),
                (54, "fwmark 7 priority 5272"),
                (55, "from 10.9.9.9 priority 5273"),
                (56, "priority 32767"),
            ] {
                let line =
                    format!("ip route add 10.{table}.0.0/16 dev tail0 table {table}; ip rule add {rule} table {table}");
                let status = std::process::Command::new("sh").args(["-ec", &line]).status();
                assert!(status.unwrap().success(), "{line}");
            }
            let found = described(&netlink, pool("10.48.0.0/12")).await;
            assert_eq!(found, ["10.52.0.0/16 through tail0", "10.53.0.0/16 through tail0"]);
        });
    }

    async fn described(netlink: &Netlink, pool: Cidr) -> Vec<String> {
        overlapping_routes(netlink, pool, "weft").await.unwrap().iter().map(ToString::to_string).collect()
    }
}
