//! Containers' routes via gateways.
//!
//! They have their own table, so a container's other routes are untouched and apply again once these are removed:
//!
//! ```text
//!   from an address at another interface     the container's own routes: answers leave by where questions came in
//!   where an own route leads, but a default one     there
//!   else                                     by way of a gateway, if one leads there
//!   else                                     by the container's own default route
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use nix::errno::Errno;
use rtnetlink::packet_route::route::RouteMessage;
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use thiserror::Error;
use weft_api::Cidr;

use crate::addresses::{MAIN, Route, destination_of, is_in, table_of};
use crate::netlink::{NetlinkResultExt, attribute};
use crate::netns::{EnterError, NetNs, with_netlink};
use crate::{Netlink, NetlinkError};

/// Subnets, each with its gateway's address in the network.
pub type Routes = BTreeMap<Cidr, IpAddr>;

/// Why a container lacks its routes.
#[derive(Debug, Error)]
pub enum RoutesError {
    /// Its namespace cannot be entered.
    #[error(transparent)]
    Enter(#[from] EnterError),
    /// The kernel refused something.
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    /// It is not in the gateway's subnet.
    #[error("the container has no address in the subnet of the gateway {0}")]
    Unreachable(IpAddr),
}

/// Replaces a container's routes through gateways.
///
/// # Errors
/// [`RoutesError`]; some may be there then.
pub async fn set(ns: &NetNs, routes: Routes) -> Result<(), RoutesError> {
    with_netlink(ns, async move |_, there| replace(&there, &routes).await).await?
}

/// As [`set`], in the namespace of a socket.
pub(crate) async fn replace(there: &Netlink, routes: &Routes) -> Result<(), RoutesError> {
    for is_ipv4 in [true, false] {
        let of_family: Vec<_> = routes
            .iter()
            .filter(|(_, via)| via.is_ipv4() == is_ipv4)
            .map(|(to, via)| ((to.addr(), to.prefix()), *via))
            .collect();
        set_family(there, is_ipv4, &of_family).await?;
    }
    Ok(())
}

/// Replaces the routes of one address family in a container.
async fn set_family(
    there: &Netlink,
    is_ipv4: bool,
    routes: &[((IpAddr, u8), IpAddr)],
) -> Result<(), RoutesError> {
    let mut before = match there.all_routes(is_ipv4).await {
        // Without IPv6 there are no routes of it.
        Err(_) if !is_ipv4 => Vec::new(),
        routes => routes?,
    };
    before.retain(|route| table_of(route) == TABLE);
    let addresses = there.addresses_by_link().await?;
    let mut links = BTreeSet::new();
    for (subnet, via) in routes {
        let reaches = |(_, cidr): &&(u32, (IpAddr, u8))| is_in(*via, *cidr);
        let link = addresses.iter().find(reaches);
        let (index, _) = link.ok_or(RoutesError::Unreachable(*via))?;
        links.insert(*index);
        let route = Route {
            subnet: *subnet,
            gateway: Some(*via),
            index: *index,
            table: TABLE,
        };
        there.replace_route(route).await?;
    }
    let stays = |route: &RouteMessage| routes.iter().any(|(to, _)| *to == destination_of(route));
    for route in before.into_iter().filter(|route| !stays(route)) {
        there.del_route(route).await?;
    }
    let others = addresses
        .iter()
        .filter(|(index, (addr, _))| !links.contains(index) && !addr.is_loopback());
    let others = others.map(|(_, (addr, _))| *addr);
    let others = others.filter(|addr| addr.is_ipv4() == is_ipv4);
    let mut desired = BTreeSet::new();
    if !routes.is_empty() {
        desired.extend(others.map(Rule::OwnFrom).chain([Rule::Own, Rule::Gateways]));
    }
    Ok(set_rules(there, is_ipv4, desired).await?)
}

/// Replaces our routing rules of one address family.
async fn set_rules(
    there: &Netlink,
    is_ipv4: bool,
    desired: BTreeSet<Rule>,
) -> Result<(), NetlinkError> {
    let mut missing = desired;
    for rule in there.routing_rules(is_ipv4).await? {
        match Rule::read(&rule) {
            Some(known) if missing.remove(&known) => {}
            Some(_) => there.del_rule(rule).await?,
            None => {}
        }
    }
    for rule in missing {
        let mut request = there.handle().rule().add();
        request = request
            .action(RuleAction::ToTable)
            .table_id(rule.table())
            .priority(rule.priority());
        let request = if is_ipv4 {
            rule.finish(request.v4()).execute().await
        } else {
            rule.finish(request.v6()).execute().await
        };
        request.to_unless(Errno::EEXIST, || "add a routing rule".to_owned())?;
    }
    Ok(())
}

/// The routing rules, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rule {
    /// What is sent from this address goes by the container's own routes.
    OwnFrom(IpAddr),
    /// So does everything else, but for its default route.
    Own,
    /// Then come the routes by way of gateways.
    Gateways,
}

impl Rule {
    fn priority(self) -> u32 {
        match self {
            Self::OwnFrom(_) => PRIORITY,
            Self::Own => PRIORITY + 1,
            Self::Gateways => PRIORITY + 2,
        }
    }

    fn table(self) -> u32 {
        match self {
            Self::OwnFrom(_) | Self::Own => MAIN,
            Self::Gateways => TABLE,
        }
    }

    /// A rule of ours.
    fn read(rule: &RuleMessage) -> Option<Self> {
        let source = attribute!(rule.attributes, RuleAttribute::Source(addr) => *addr);
        let priority = attribute!(rule.attributes, RuleAttribute::Priority(priority) => *priority);
        match (priority?, source) {
            (PRIORITY, Some(source)) => Some(Self::OwnFrom(source)),
            (priority, None) if priority == PRIORITY + 1 => Some(Self::Own),
            (priority, None) if priority == PRIORITY + 2 => Some(Self::Gateways),
            _ => None,
        }
    }

    fn finish<T>(self, mut request: rtnetlink::RuleAddRequest<T>) -> rtnetlink::RuleAddRequest<T> {
        let message = request.message_mut();
        match self {
            Self::OwnFrom(addr) => {
                message.header.src_len = if addr.is_ipv4() { 32 } else { 128 };
                message.attributes.push(RuleAttribute::Source(addr));
            }
            Self::Own => message.attributes.push(RuleAttribute::SuppressPrefixLen(0)),
            Self::Gateways => {}
        }
        request
    }
}

/// The routing table, and the first rule's priority: weft's port number, which makes it recognisable in `ip rule`.
const TABLE: u32 = 6783;
const PRIORITY: u32 = 6783;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn a_containers_own_routes_stay_and_count_for_its_own_addresses() {
        testing::in_namespace(async |netlink, _| {
            let ip = |words: &str| {
                let done = std::process::Command::new("ip")
                    .args(words.split(' '))
                    .output();
                let done = done.unwrap();
                assert!(done.status.success(), "{words}: {done:?}");
                String::from_utf8(done.stdout).unwrap()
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
            for (query, leads) in [
                ("192.0.2.1", "via 10.32.0.9 dev ethwe"),
                ("192.0.2.1 from 172.17.0.2", "via 172.17.0.1 dev eth0"),
                ("172.17.0.9", "dev eth0"),
                ("10.33.0.1", "dev ethwe"),
            ] {
                let found = ip(&format!("route get {query}"));
                assert!(found.contains(leads), "{query}: {found}");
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
