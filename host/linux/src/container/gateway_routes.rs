//! Containers' routes via gateways.
//!
//! These routes have their own table, so a container's other routes are untouched and apply again once these are
//! removed:
//!
//! ```text
//!   marked as a request                     skips the next line, which is meant for replies
//!   from an address of another interface    the container's own routes: replies leave where requests came in
//!   marked as a reply                       likewise, if its default route has weft's interface or address
//!   matching one of its non-default routes  that route
//!   else                                    through a gateway, if one leads to the destination
//!   else                                    the container's own default route
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use thiserror::Error;
use weft_api::Cidr;
use weft_rules::gateway::replies::{self, MarkedFlows};

use crate::net::addresses::{MAIN_TABLE, Route, destination_of, link_of, source_of, table_of};
use crate::net::links::name_of;
use crate::net::netns::{EnterError, NetNs, with_netlink};
use crate::net::routing_rules::{self, Rule};
use crate::{Netlink, NetlinkError};

/// A container's routes through gateways: each destination subnet with the gateway's address in the network.
pub type Routes = BTreeMap<Cidr, IpAddr>;

/// An error from writing routes into a container.
#[derive(Debug, Error)]
pub enum RoutesError {
    /// The container's namespace cannot be entered.
    #[error(transparent)]
    Enter(#[from] EnterError),
    /// The kernel refused a netlink request.
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    /// The container has no address in the gateway's subnet.
    #[error("the container has no address in the subnet of the gateway {0}")]
    Unreachable(IpAddr),
}

/// Replaces a container's routes through gateways.
///
/// # Errors
/// See [`RoutesError`]. Some of the routes may have been added.
pub async fn set(ns: &NetNs, routes: Routes) -> Result<(), RoutesError> {
    with_netlink(ns, async move |_, netlink| replace(&netlink, &routes).await.map(drop)).await?
}

/// Replaces the routes through gateways in the namespace of `netlink`. Returns the flows that the nftables table of
/// [`replies`] must mark.
pub(crate) async fn replace(netlink: &Netlink, routes: &Routes) -> Result<MarkedFlows, RoutesError> {
    let mut rules = BTreeSet::new();
    let mut flows = MarkedFlows::default();
    for is_ipv4 in [true, false] {
        let of_family: Vec<_> =
            routes.iter().filter(|(_, via)| via.is_ipv4() == is_ipv4).map(|(to, via)| (*to, *via)).collect();
        rules.extend(set_family(netlink, is_ipv4, &of_family, &mut flows).await?);
    }
    routing_rules::replace(netlink, |rule| (PRIORITY..=PRIORITY + 2).contains(&rule.priority), rules).await?;
    Ok(flows)
}

/// Replaces the routes of one address family in a container, and returns the rules that they need. Adds the flows that
/// those rules tell by a mark to `flows`.
async fn set_family(
    netlink: &Netlink,
    is_ipv4: bool,
    routes: &[(Cidr, IpAddr)],
    flows: &mut MarkedFlows,
) -> Result<Vec<Rule>, RoutesError> {
    let all = match netlink.all_routes(is_ipv4).await {
        // A kernel without IPv6 has no such routes.
        Err(_) if !is_ipv4 => Vec::new(),
        routes => routes?,
    };
    let (installed, own): (Vec<_>, Vec<_>) = all.into_iter().partition(|route| table_of(route) == TABLE);

    let addresses = netlink.addresses_by_link().await?;
    let mut links = BTreeSet::new();
    for (subnet, via) in routes {
        let link = addresses.iter().find(|(_, cidr)| cidr.contains(*via));
        let (index, _) = link.ok_or(RoutesError::Unreachable(*via))?;
        links.insert(*index);
        let route = Route { subnet: *subnet, gateway: Some(*via), index: *index, table: TABLE };
        netlink.replace_route(route).await?;
    }
    for route in installed {
        if !routes.iter().any(|(subnet, _)| *subnet == destination_of(&route)) {
            netlink.del_route(route).await?;
        }
    }
    if routes.is_empty() {
        return Ok(Vec::new());
    }

    let rule = |priority, table| Rule { priority, is_ipv4, table, ..Rule::default() };
    let other_addresses = addresses
        .iter()
        .filter(|(index, _)| !links.contains(index))
        .map(|(_, cidr)| cidr.addr())
        .filter(|addr| !addr.is_loopback() && addr.is_ipv4() == is_ipv4);
    // A mask without a mark matches if those bits are clear.
    let unmarked = Rule { mark_mask: Some(replies::REQUEST_MARK), ..rule(PRIORITY, MAIN_TABLE) };
    let mut rules: Vec<Rule> = other_addresses.map(|addr| Rule { from: Some(addr), ..unmarked.clone() }).collect();
    flows.other_addresses.extend(rules.iter().filter_map(|rule| rule.from));
    for index in &links {
        flows.gateway_links.extend(netlink.link_by_index(*index).await?.map(|link| name_of(&link).to_owned()));
    }
    let has_default_over_weft = own
        .iter()
        .filter(|route| destination_of(route).prefix() == 0)
        .any(|route| source_of(route).is_some() || link_of(route).is_some_and(|link| links.contains(&link)));
    if has_default_over_weft {
        flows.has_default_over_weft = true;
        rules.push(Rule { mark: Some(replies::MARK), ..rule(PRIORITY, MAIN_TABLE) });
    }
    rules.extend([Rule { skips_default: true, ..rule(PRIORITY + 1, MAIN_TABLE) }, rule(PRIORITY + 2, TABLE)]);
    Ok(rules)
}

/// The number of the routing table: weft's port number, which makes it recognisable in `ip rule`.
const TABLE: u32 = 6783;
/// The priority of the first of three routing rules: weft's port number too.
const PRIORITY: u32 = 6783;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    #[ignore = "needs root"]
    fn a_containers_own_routes_stay_and_apply_to_its_other_addresses() {
        testing::in_namespace(async |netlink, _| {
            let ip = |words: &str| {
                let output = std::process::Command::new("ip").args(words.split(' ')).output().unwrap();
                assert!(output.status.success(), "{words}: {output:?}");
                String::from_utf8(output.stdout).unwrap()
            };
            for (link, addr) in [("ethwe", "10.32.0.5/12"), ("eth0", "172.17.0.2/16")] {
                netlink.add_bridge(link).await.unwrap();
                netlink.set_up(link).await.unwrap();
                ip(&format!("addr add {addr} dev {link}"));
            }
            ip("route add default via 172.17.0.1");
            let before = (ip("rule"), ip("route"));
            let via = "10.32.0.9".parse().unwrap();
            let to = |subnet: &str| Routes::from([(subnet.parse().unwrap(), via)]);
            for subnet in ["10.9.0.0/16", "0.0.0.0/0", "0.0.0.0/0"] {
                replace(&netlink, &to(subnet)).await.unwrap();
            }
            for (query, expected) in [
                ("192.0.2.1", "via 10.32.0.9 dev ethwe"),
                ("192.0.2.1 from 172.17.0.2", "via 172.17.0.1 dev eth0"),
                ("172.17.0.9", "dev eth0"),
                ("10.33.0.1", "dev ethwe"),
            ] {
                let found = ip(&format!("route get {query}"));
                assert!(found.contains(expected), "{query}: {found}");
            }
            replace(&netlink, &to("10.9.0.0/16")).await.unwrap();
            assert!(ip("route get 192.0.2.1").contains("via 172.17.0.1"));
            assert!(ip("route get 10.9.0.1").contains("via 10.32.0.9"));
            replace(&netlink, &Routes::new()).await.unwrap();
            assert_eq!((ip("rule"), ip("route")), before);
            assert!(!ip("route show table all").contains("10.32.0.9"));
            let elsewhere = ("0.0.0.0/0".parse().unwrap(), "10.99.0.1".parse().unwrap());
            let error = replace(&netlink, &[elsewhere].into()).await.unwrap_err();
            assert!(error.to_string().contains("no address in the subnet"));
        });
    }
}
