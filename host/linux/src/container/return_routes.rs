//! A backend's routes to the clients of ports that are published in the local mode.
//!
//! The backend sees such a client's own address, and would answer by its default route, past the host's translation. So
//! routing rules select its replies by their source port, and lead them to the host's ingress address:
//!
//! ```text
//!   from its address and that port       by the ingress address, unless the client is in the same subnet
//!   UDP from that port of any address    likewise, in place of the default route: the socket may have no address yet
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use weft_api::Cidr;
use weft_rules::nft::protocol::UDP;
use weft_rules::service::ReturnRoute;

use super::gateway_routes::RoutesError;
use crate::Netlink;
use crate::net::addresses::{MAIN_TABLE, Route, destination_of, table_of};
use crate::net::routing_rules::{self, Rule};

/// Replaces the return routes in the namespace of `netlink`.
pub(crate) async fn replace(netlink: &Netlink, routes: &BTreeSet<ReturnRoute>) -> Result<(), RoutesError> {
    let ingress: BTreeSet<Cidr> = routes.iter().map(|route| route.via).collect();
    let tables: BTreeMap<Cidr, u32> = ingress.into_iter().zip(TABLES).collect();
    let addresses = netlink.addresses_by_link().await?;
    let mut needed = BTreeSet::new();
    for (via, table) in &tables {
        let link = addresses.iter().find(|(_, own)| own.contains(via.addr()));
        let (index, _) = link.ok_or(RoutesError::Unreachable(via.addr()))?;
        for (subnet, gateway) in [(via.subnet(), None), (default_subnet(via.addr()), Some(via.addr()))] {
            netlink.replace_route(Route { subnet, gateway, index: *index, table: *table }).await?;
            needed.insert((*table, subnet));
        }
    }

    let mut rules = BTreeSet::new();
    for route in routes {
        let Some(&table) = tables.get(&route.via) else {
            continue;
        };
        let rule = Rule {
            is_ipv4: route.from.is_ipv4(),
            source_port: Some((route.protocol, route.from.port())),
            table,
            ..Rule::default()
        };
        rules.insert(Rule { priority: PRIORITY, from: Some(route.from.ip()), ..rule.clone() });
        if route.protocol == UDP {
            rules.insert(Rule { priority: UDP_PRIORITY, table: MAIN_TABLE, skips_default: true, ..rule.clone() });
            rules.insert(Rule { priority: UDP_PRIORITY + 1, ..rule });
        }
    }
    routing_rules::replace(netlink, |rule| (PRIORITY..=UDP_PRIORITY + 1).contains(&rule.priority), rules).await?;

    for route in netlink.routes_of_both_families().await? {
        if TABLES.contains(&table_of(&route)) && !needed.contains(&(table_of(&route), destination_of(&route))) {
            netlink.del_route(route).await?;
        }
    }
    Ok(())
}

/// Returns `0.0.0.0/0` or `::/0`, whichever has the family of this address.
fn default_subnet(family_of: IpAddr) -> Cidr {
    let unspecified: IpAddr =
        if family_of.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    Cidr::of(unspecified, 0)
}

/// The numbers of the routing tables, one for each ingress address. They follow the table of gateway routes.
const TABLES: std::ops::Range<u32> = 6784..6800;
/// The priority of the rules that match an address and a port. All return rules come before those of gateways.
const PRIORITY: u32 = 6780;
/// The first of the two priorities of the rules that match a UDP port of any address.
const UDP_PRIORITY: u32 = 6781;
