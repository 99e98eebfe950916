//! The addresses and routes by which a host reaches the containers that other hosts have on Docker's bridges.
//!
//! ```text
//!   from the host itself, to a container of another host     weft's own bridge, from the access address
//!   all else                                                 the host's own routes, and so Docker's bridge
//! ```
//!
//! Invariant: only the host's own packets are looked up in the table of these routes. So nothing that the host forwards
//! takes them, whatever happens to its firewall.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;
use weft_rules::Links;
use weft_rules::tables::docker_bridges::HostAccess;

use super::{Switch, Switches};
use crate::net::addresses::{HostAddress, Route, destination_of, single, table_of};
use crate::net::link_local;
use crate::net::routing_rules::{self, ACCESS_TABLE, Rule, first_priority};
use crate::switch::bridge::{allow_ipv6, remove_address};
use crate::{Netlink, NetlinkError};

/// The state of the host's routes to other hosts' containers. They are listed only once, since the kernel lists all
/// tables, and a host may have a million routes.
#[derive(Default)]
pub(super) struct AccessRoutes {
    /// The destinations that may have a route; `None` until those of an earlier router are known.
    destinations: Option<BTreeSet<IpAddr>>,
    /// The routes that were written since `rewritten`, by their destinations.
    written: BTreeMap<IpAddr, Way>,
    /// The time at which all routes were last written.
    rewritten: Option<Instant>,
}

/// The link and the source address of a route.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Way {
    index: u32,
    source: IpAddr,
}

impl AccessRoutes {
    /// Makes the access addresses, the routes and their routing rules match the desired links.
    pub(super) async fn reconcile(
        &mut self,
        netlink: &Netlink,
        switches: &Switches,
        spec: &Links,
    ) -> Result<(), NetlinkError> {
        let mut wanted = BTreeMap::new();
        let addresses = if spec.networks.is_empty() { Vec::new() } else { netlink.host_addresses().await? };
        for (key, switch) in switches.iter().filter(|(key, _)| spec.networks.contains_key(key)) {
            let mut access = Vec::new();
            for bridge in spec.docker_bridges.iter().filter(|bridge| bridge.docker.key == *key) {
                access.extend(bridge.access.iter().filter(|access| has_gateway(switch, access, &addresses)));
            }
            let index = netlink.link_index(&switch.bridge.name).await?;
            let present = addresses.iter().filter(|address| address.index == index && is_access_address(address));
            let present = present.map(|address| address.cidr.addr()).collect();
            self.set_addresses(netlink, &switch.bridge.name, present, &access).await?;
            for HostAccess { address, containers } in access {
                wanted.extend(containers.iter().map(|addr| (*addr, Way { index, source: address.addr() })));
            }
        }
        self.set_routes(netlink, &wanted, spec.awaits_containers).await
    }

    /// Replaces the access addresses that are `present` on a bridge.
    async fn set_addresses(
        &mut self,
        netlink: &Netlink,
        bridge: &str,
        mut present: BTreeSet<IpAddr>,
        access: &[&HostAccess],
    ) -> Result<(), NetlinkError> {
        for addr in access.iter().map(|access| access.address.addr()) {
            if present.remove(&addr) {
                continue;
            }
            if addr.is_ipv6() {
                allow_ipv6(bridge);
            }
            netlink.add_source_address(bridge, addr).await?;
            link_local::reconcile(netlink, bridge).await?;
            // The kernel deletes routes with their source address.
            self.written.retain(|_, way| way.source != addr);
        }
        for addr in present {
            remove_address(netlink, bridge, addr).await?;
        }
        Ok(())
    }

    /// Writes the `wanted` routes, and deletes all others unless it `keeps_others`. The routing rules come first and go
    /// last, so a host without them has no routes.
    async fn set_routes(
        &mut self,
        netlink: &Netlink,
        wanted: &BTreeMap<IpAddr, Way>,
        keeps_others: bool,
    ) -> Result<(), NetlinkError> {
        let destinations = match &mut self.destinations {
            Some(known) => known,
            None => self.destinations.insert(list_destinations(netlink).await?),
        };
        destinations.extend(wanted.keys());
        if destinations.is_empty() {
            return Ok(());
        }
        replace_rules(netlink, destinations).await?;

        if self.rewritten.is_none_or(|at| at.elapsed() >= REWRITE_INTERVAL) {
            self.rewritten = Some(Instant::now());
            self.written.clear();
        }
        self.written.retain(|addr, way| wanted.get(addr) == Some(way));
        if !keeps_others {
            for addr in destinations.iter().filter(|addr| !wanted.contains_key(addr)) {
                netlink.del_route(route_to(*addr, ANY_LINK).message()).await?;
            }
            if destinations.len() > wanted.len() {
                *destinations = wanted.keys().copied().collect();
                replace_rules(netlink, destinations).await?;
            }
        }
        for (addr, way) in wanted {
            if !self.written.contains_key(addr) {
                netlink.replace_route_from(route_to(*addr, way.index), way.source).await?;
                self.written.insert(*addr, *way);
            }
        }
        Ok(())
    }
}

/// Makes the host look its own packets up in the table, for the IP versions of these destinations.
pub(in crate::reconcile) async fn replace_rules(
    netlink: &Netlink,
    destinations: &BTreeSet<IpAddr>,
) -> Result<(), NetlinkError> {
    let mut rules = BTreeSet::new();
    for is_ipv4 in BTreeSet::from_iter(destinations.iter().map(IpAddr::is_ipv4)) {
        let priority = first_priority(&routing_rules::list(netlink, is_ipv4).await?);
        rules.insert(Rule { priority, is_ipv4, iif: Some("lo".to_owned()), table: ACCESS_TABLE, ..Rule::default() });
    }
    routing_rules::replace(netlink, |rule| rule.table == ACCESS_TABLE, rules).await
}

/// Returns the destinations of the routes that an earlier router has left. If it has left only routing rules, deletes
/// those.
async fn list_destinations(netlink: &Netlink) -> Result<BTreeSet<IpAddr>, NetlinkError> {
    let mut destinations = BTreeSet::new();
    for is_ipv4 in [true, false] {
        if routing_rules::list(netlink, is_ipv4).await?.iter().any(|rule| rule.table == ACCESS_TABLE) {
            let routes = netlink.all_routes(is_ipv4).await?;
            let ours = routes.iter().filter(|route| table_of(route) == ACCESS_TABLE);
            destinations.extend(ours.map(|route| destination_of(route).addr()));
        }
    }
    replace_rules(netlink, &destinations).await?;
    Ok(destinations)
}

/// Returns whether Docker has given the host an address in the subnet. Some options of a network keep the host out.
fn has_gateway(switch: &Switch, access: &HostAccess, addresses: &[HostAddress]) -> bool {
    let Some(docker) = &switch.docker else {
        return false;
    };
    addresses.iter().any(|address| address.index == docker.index && address.cidr.subnet() == access.address.subnet())
}

/// Returns whether an address on weft's own bridge is an access address. Those of gateways expire.
fn is_access_address(address: &HostAddress) -> bool {
    address.remaining_lifetime.is_none() && address.cidr == single(address.cidr.addr())
}

fn route_to(addr: IpAddr, index: u32) -> Route {
    Route { table: ACCESS_TABLE, ..Route::new(single(addr), None, index) }
}

/// The index by which a request to delete a route matches any link.
const ANY_LINK: u32 = 0;
/// The interval at which all routes are written again, since another program may have deleted some.
const REWRITE_INTERVAL: Duration = Duration::from_secs(10);
