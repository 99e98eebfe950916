//! Finds routes that conflict with weft's addresses.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage, RouteType};
use rtnetlink::packet_route::rule::{RuleAttribute, RuleFlags, RuleMessage};
use weft_api::Cidr;

use crate::net::addresses::{MAIN, destination_of, link_of, table_of};
use crate::net::links::name_of;
use crate::net::netlink::attribute;
use crate::switch::bridge_link;
use crate::{Netlink, NetlinkError};

/// The host's routes that overlap a pool, in words ("10.32.0.0/16 through eth0"): hosts behind them
/// and containers would take each other's addresses. Default routes and those through `bridge`, or a bridge
/// that is joined to it, do not count.
pub async fn overlapping_routes(netlink: &Netlink, pool: Cidr, bridge: &str) -> Result<Vec<String>, NetlinkError> {
    let joined = netlink.list_links(bridge_link::NEAR).await?;
    let is_ours = |through: &str| through == bridge || joined.contains(&bridge_link::ends(through)[0]);
    let found = overlapping(netlink, pool, is_ours).await?;
    Ok(found.iter().map(ToString::to_string).collect())
}

/// The routes that lead to an address, but those through `bridge` and default ones.
pub async fn routes_to(netlink: &Netlink, addr: IpAddr, bridge: &str) -> Result<Vec<RouteOfOthers>, NetlinkError> {
    overlapping(netlink, Cidr::of(addr, ONE_ADDRESS), |through| through == bridge).await
}

/// A route that is not weft's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouteOfOthers {
    subnet: Cidr,
    through: Option<String>,
    /// Whether those it leads to are neighbours, and not behind a gateway.
    pub on_link: bool,
}

impl fmt::Display for RouteOfOthers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.subnet)?;
        match &self.through {
            Some(link) => write!(f, " through {link}"),
            None => Ok(()),
        }
    }
}

/// All routes that have addresses in common with a subnet, but default ones and those through links of ours.
pub(crate) async fn overlapping(
    netlink: &Netlink,
    subnet: Cidr,
    is_ours: impl Fn(&str) -> bool,
) -> Result<Vec<RouteOfOthers>, NetlinkError> {
    let is_ipv4 = subnet.addr().is_ipv4();
    let links = netlink.all_links().await?;
    let name = |index: u32| {
        let mut links = links.iter();
        links.find(|link| link.header.index == index).map(name_of)
    };
    // A kernel without rules has no table but the main one.
    let rules = netlink.routing_rules(is_ipv4).await;
    let tables = tables(&rules.unwrap_or_default());
    let mut found = Vec::new();
    for route in netlink.all_routes(is_ipv4).await? {
        let to = destination_of(&route);
        let is_used = route.header.kind == RouteType::Unicast && tables.contains(&table_of(&route));
        let through = link_of(&route).and_then(name);
        let overlaps = to.contains(subnet.addr()) || subnet.contains(to.addr());
        if is_used && to.prefix() >= SHORTEST_PREFIX && overlaps && !through.is_some_and(&is_ours) {
            let route =
                RouteOfOthers { subnet: to, through: through.map(str::to_owned), on_link: !has_gateway(&route) };
            if !found.contains(&route) {
                found.push(route);
            }
        }
    }
    Ok(found)
}

/// The routing tables that what this host sends is looked up in, up to the main one.
fn tables(rules: &[RuleMessage]) -> BTreeSet<u32> {
    let mut tables = BTreeSet::from([MAIN]);
    for rule in rules.iter().filter(|rule| is_for_all(rule)) {
        let table = attribute!(rule.attributes, RuleAttribute::Table(table) => *table);
        let table = table.unwrap_or(rule.header.table.into());
        tables.insert(table);
        // After one that may leave out some of the main table, others follow.
        let is_partial = |part: &RuleAttribute| {
            matches!(part, RuleAttribute::SuppressPrefixLen(length) if *length != u32::MAX)
                || matches!(part, RuleAttribute::SuppressIfGroup(_))
        };
        if table == MAIN && !rule.attributes.iter().any(is_partial) {
            break;
        }
    }
    tables
}

/// Whether a rule is about what has no mark and no source yet. wg-quick's is about whatever does not have its mark.
fn is_for_all(rule: &RuleMessage) -> bool {
    let is_special = |part: &RuleAttribute| {
        matches!(
            part,
            RuleAttribute::FwMark(_) | RuleAttribute::Source(_) | RuleAttribute::Iifname(_) | RuleAttribute::Oifname(_)
        )
    };
    let is_inverted = rule.header.flags.contains(RuleFlags::Invert);
    is_inverted || !rule.attributes.iter().any(is_special)
}

/// Whether a route has a gateway.
fn has_gateway(route: &RouteMessage) -> bool {
    let is_gateway = |part: &RouteAttribute| matches!(part, RouteAttribute::Gateway(_) | RouteAttribute::Via(_));
    let hops = attribute!(route.attributes, RouteAttribute::MultiPath(hops) => hops);
    let hops = hops.into_iter().flatten();
    let parts = hops.flat_map(|hop| &hop.attributes);
    route.attributes.iter().chain(parts).any(is_gateway)
}

/// A route with a shorter prefix is a default one, or a part of one: a VPN has 0.0.0.0/1 and 128.0.0.0/1, or 2000::/3.
const SHORTEST_PREFIX: u8 = 8;
/// The length of a prefix that has room for one address of either family.
pub(crate) const ONE_ADDRESS: u8 = 128;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    fn pool(text: &str) -> Cidr {
        text.parse().unwrap()
    }

    #[test]
    #[ignore = "needs root"]
    fn routes_that_overlap_the_pool_are_told() {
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
            let found = overlapping_routes(&netlink, range, "weft").await.unwrap();
            assert_eq!(found, ["10.0.0.0/8 through eth0", "10.40.0.0/16 through eth0"]);
            assert!(
                overlapping_routes(&netlink, pool("10.64.0.1/16"), "weft").await.unwrap()
                    == ["10.0.0.0/8 through eth0"]
            );
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn ipv6_routes_are_compared_too() {
        testing::in_namespace(async |netlink, _| {
            for (link, to) in [("eth0", "2001:db8:1::/64"), ("weft", "2001:db8:2::/64")] {
                netlink.add_bridge(link).await.unwrap();
                netlink.set_up(link).await.unwrap();
                netlink.add_route(pool(to), None, link).await.unwrap();
            }
            let all = pool("2000::/3");
            netlink.add_route(all, None, "eth0").await.unwrap();
            let found = async |addr: &str| {
                let found = routes_to(&netlink, addr.parse().unwrap(), "weft").await;
                let found = found.unwrap().into_iter();
                let found = found.map(|route| (route.to_string(), route.on_link));
                found.collect::<Vec<_>>()
            };
            let lan = "2001:db8:1::/64 through eth0".to_owned();
            assert_eq!(found("2001:db8:1::1").await, [(lan, true)]);
            assert_eq!(found("2001:db8:2::1").await, []);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn tables_that_are_asked_before_the_main_one_count() {
        testing::in_namespace(async |netlink, _| {
            netlink.add_bridge("tail0").await.unwrap();
            netlink.set_up("tail0").await.unwrap();
            let run = |line: &str| {
                let done = std::process::Command::new("sh").args(["-ec", line]).status();
                assert!(done.unwrap().success(), "{line}");
            };
            for (table, rule) in [
                (52, "priority 5270"),
                (53, "not fwmark 7 priority 5271"),
                (54, "fwmark 7 priority 5272"),
                (55, "from 10.9.9.9 priority 5273"),
                (56, "priority 32767"),
            ] {
                run(&format!(
                    "ip route add 10.{table}.0.0/16 dev tail0 table {table}; ip rule add {rule} table {table}"
                ));
            }
            let found = overlapping_routes(&netlink, pool("10.48.0.0/12"), "weft").await;
            assert_eq!(found.unwrap(), ["10.52.0.0/16 through tail0", "10.53.0.0/16 through tail0"]);
        });
    }
}
