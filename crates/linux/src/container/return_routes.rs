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
use weft_desired::nft::protocol::UDP;
use weft_desired::service::ReturnRoute;

use super::gateway_routes::RoutesError;
use crate::Netlink;
use crate::net::addresses::{MAIN, Route, destination_of, table_of};
use crate::net::routing_rules::{self, Rule};

/// Replaces the return routes in the namespace of a socket.
pub(crate) async fn replace(there: &Netlink, routes: &BTreeSet<ReturnRoute>) -> Result<(), RoutesError> {
    let ingress: BTreeSet<Cidr> = routes.iter().map(|route| route.via).collect();
    let tables: BTreeMap<Cidr, u32> = ingress.into_iter().zip(TABLES).collect();
    let addresses = there.addresses_by_link().await?;
    let mut needed = BTreeSet::new();
    for (via, table) in &tables {
        let link = addresses.iter().find(|(_, own)| own.contains(via.addr()));
        let (index, _) = link.ok_or(RoutesError::Unreachable(via.addr()))?;
        for (subnet, gateway) in [(via.subnet(), None), (everywhere(via.addr()), Some(via.addr()))] {
            there.replace_route(Route { subnet, gateway, index: *index, table: *table }).await?;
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
            rules.insert(Rule { priority: UDP_PRIORITY, table: MAIN, skips_default: true, ..rule.clone() });
            rules.insert(Rule { priority: UDP_PRIORITY + 1, ..rule });
        }
    }
    routing_rules::replace(there, PRIORITY..=UDP_PRIORITY + 1, rules).await?;

    for is_ipv4 in [true, false] {
        // A kernel without IPv6 has no such routes.
        for route in there.all_routes(is_ipv4).await.unwrap_or_default() {
            if TABLES.contains(&table_of(&route)) && !needed.contains(&(table_of(&route), destination_of(&route))) {
                there.del_route(route).await?;
            }
        }
    }
    Ok(())
}

fn everywhere(family_of: IpAddr) -> Cidr {
    Cidr::of(if family_of.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }, 0)
}

/// The routing tables, one for each ingress address: those after the table of gateways.
const TABLES: std::ops::Range<u32> = 6784..6800;
/// The priorities of the rules: before those of gateways.
const PRIORITY: u32 = 6780;
const UDP_PRIORITY: u32 = 6781;
