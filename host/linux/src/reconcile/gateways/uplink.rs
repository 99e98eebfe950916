//! Finds out how a container's packets to a gateway's destinations would leave this host, or why they would not.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use rtnetlink::packet_route::link::{LinkFlags, LinkMessage};
use weft_api::Cidr;
use weft_rules::gateway::Gateway;
use weft_rules::nft::Ip;

use super::neighbours::{Neighbours, Presence};
use super::route::{self, MatchedRoute};
use crate::firewall::forward::ip_forwarding::{ALL, EnabledBy, enabled_by};
use crate::net::addresses::{HostAddress, MAIN_TABLE, destination_of};
use crate::net::links::name_of;
use crate::{Netlink, NetlinkError};

/// The lifetime of a gateway's address that is not renewed: longer than a router restart, but shorter than an acceptable
/// wait for failover.
pub(super) const GATEWAY_ADDRESS_LIFETIME: Duration = Duration::from_secs(8);
/// The maximum number of routes to parts of a destination subnet that are tried.
const MAX_PARTIAL_ROUTES: usize = 4;

/// The path by which a gateway's packets leave this host.
#[derive(Debug, Default)]
pub(super) struct Uplink {
    /// The link that gets the gateway's outer address, if it has one.
    pub(super) link: Option<OuterLink>,
    /// The destinations that the host reaches by another routing table from the outer address, each with that table.
    pub(super) detours: Vec<(Cidr, u32)>,
    /// True if only a default route leads to one of the gateway's subnets.
    pub(super) is_last_resort: bool,
}

/// The link that gets a gateway's outer address.
#[derive(Debug)]
pub(super) struct OuterLink {
    pub(super) name: String,
    pub(super) index: u32,
    /// True if the address is in the link's subnet, so that a neighbour could have it.
    pub(super) is_on_link: bool,
}

/// A snapshot of the host's links and addresses, and of its routes of one address family.
#[derive(Debug)]
pub(super) struct HostRoutes {
    netlink: Netlink,
    bridge: Option<u32>,
    links: Vec<LinkMessage>,
    addresses: Vec<HostAddress>,
    /// The subnets that any table has a route to.
    subnets: Vec<Cidr>,
}

impl HostRoutes {
    pub(super) async fn read(netlink: &Netlink, bridge: &str, is_ipv4: bool) -> Result<Self, NetlinkError> {
        let links = netlink.all_links().await?;
        let routes = netlink.all_routes(is_ipv4).await?;
        Ok(Self {
            netlink: netlink.clone(),
            bridge: links.iter().find(|link| name_of(link) == bridge).map(|link| link.header.index),
            links,
            addresses: netlink.host_addresses().await?,
            subnets: routes.iter().map(destination_of).collect(),
        })
    }

    /// Returns whether the host has this address as a gateway's, that is, with a short lifetime.
    pub(super) fn has_temporary(&self, addr: IpAddr) -> bool {
        self.addresses.iter().any(|address| address.cidr.addr() == addr && is_temporary(address))
    }

    /// Finds the path by which a gateway's packets leave. An error says why they cannot, and what to do.
    pub(super) async fn uplink(&self, gateway: &Gateway, neighbours: &mut Neighbours) -> Result<Uplink, String> {
        let spec = gateway.spec();
        if let Some(addr) =
            gateway.addresses().find(|addr| self.permanent_addresses().any(|address| address.cidr.addr() == *addr))
        {
            return Err(format!("{addr} is this host's own address: choose one that no host has"));
        }
        if gateway.ip() == Ip::V6 && enabled_by(Ip::V6, ALL) == EnabledBy::Nobody {
            return Err(
                "this host does not forward IPv6 packets: run `sysctl -w net.ipv6.conf.all.forwarding=1`, and first `sysctl -w net.ipv6.conf.LINK.accept_ra=2` if LINK has its routes by router advertisement".to_owned(),
            );
        }

        let outer = spec.address.map(|addr| self.outer_link(addr, spec.interface.as_deref())).transpose();
        let source = match (spec.address, &outer) {
            (Some(addr), Ok(Some(link))) => self.source_address(addr, link),
            _ => None,
        };

        let mut uplink = Uplink::default();
        for (to, inner) in spec.to.iter().filter_map(|to| Some((*to, gateway.inner()?))) {
            let (matched, is_detour) = self.route(to, inner, source).await.ok_or_else(|| no_route(to))?;
            if is_detour {
                uplink.detours.push((to, matched.table));
            }
            uplink.is_last_resort |= matched.is_default && to.prefix() > 1;
            let Some(link) = matched.link.and_then(|index| self.link(index)) else {
                continue;
            };
            ensure_up(link)?;
            let name = name_of(link);
            if let Some(pinned) = spec.interface.as_ref().filter(|pinned| spec.address.is_none() && *pinned != name) {
                return Err(format!(
                    "packets to {to} would leave by {name}, and not by {pinned}: check that link and its routes"
                ));
            }
            if let Some(hop) = matched.next_hop
                && neighbours.probe(&self.netlink, (link.header.index, hop)).await == Presence::Silent
            {
                return Err(format!(
                    "the next hop to {to}, {hop}, does not answer on {name}: check that router and the path to it"
                ));
            }
        }
        Ok(Uplink { link: outer?, ..uplink })
    }

    /// Returns the source address for route lookups: the outer address, or, until the host has that, its own address
    /// in the same subnet on that link.
    fn source_address(&self, outer: IpAddr, link: &OuterLink) -> Option<IpAddr> {
        if self.has_temporary(outer) {
            return Some(outer);
        }
        let own =
            self.permanent_addresses().find(|address| address.index == link.index && address.cidr.contains(outer))?;
        Some(own.cidr.addr())
    }

    /// Finds the route to a subnet, or else to a part of it; a default route is the last choice. The flag is true for a
    /// detour: a route that only packets from `source` would take by themselves.
    async fn route(&self, to: Cidr, inner: Cidr, source: Option<IpAddr>) -> Option<(MatchedRoute, bool)> {
        let parts = self.subnets.iter().filter(|part| {
            to.prefix() > 1 && part.prefix() > to.prefix() && to.contains(part.addr()) && !inner.contains(part.addr())
        });
        let samples = [&to].into_iter().chain(parts).filter_map(|subnet| self.sample(*subnet));
        let mut default_route = None;
        for sample in samples.take(1 + MAX_PARTIAL_ROUTES) {
            // No container has the subnet's first address, so the rules for detours do not match it.
            let forwarded = route::forwarded(&self.netlink, sample, inner.subnet().addr(), self.bridge).await;
            let own = if source.is_some() { route::sent(&self.netlink, sample, source).await } else { None };
            let detour = own.filter(|own| {
                own.table != MAIN_TABLE && forwarded.is_none_or(|forwarded| forwarded.table != own.table)
            });
            let Some(matched) = detour.or(forwarded) else {
                continue;
            };
            let leads_to_bridge = matched.link.is_some() && matched.link == self.bridge;
            if leads_to_bridge {
                continue;
            }
            if !matched.is_default {
                return Some((matched, detour.is_some()));
            }
            default_route.get_or_insert((matched, detour.is_some()));
        }
        default_route
    }

    /// Picks an address of a subnet that is not this host's. Its route is looked up, and nothing is sent to it.
    fn sample(&self, subnet: Cidr) -> Option<IpAddr> {
        [1, 2, 5, 0]
            .into_iter()
            .map(|host_bits| sample_address(subnet, host_bits))
            .find(|addr| subnet.contains(*addr) && self.addresses.iter().all(|address| address.cidr.addr() != *addr))
    }

    /// Finds the link for an outer address: the one called `name`, or else the first one in the address's subnet.
    fn outer_link(&self, addr: IpAddr, name: Option<&str>) -> Result<OuterLink, String> {
        let links_in_subnet: Vec<u32> = self
            .permanent_addresses()
            .filter(|address| address.cidr.contains(addr) && Some(address.index) != self.bridge)
            .map(|address| address.index)
            .collect();
        let link = match name {
            Some(name) => self
                .links
                .iter()
                .find(|link| name_of(link) == name)
                .ok_or_else(|| format!("this host has no interface {name}"))?,
            None => links_in_subnet.iter().find_map(|index| self.link(*index)).ok_or_else(|| {
                format!(
                    "no interface of this host is in the subnet of {addr}: name one if {addr} is routed to this host"
                )
            })?,
        };
        ensure_up(link)?;

        let index = link.header.index;
        let has_neighbours =
            !link.header.flags.intersects(LinkFlags::NoArp | LinkFlags::Loopback | LinkFlags::PointToPoint);
        Ok(OuterLink {
            name: name_of(link).to_owned(),
            index,
            is_on_link: has_neighbours && links_in_subnet.contains(&index),
        })
    }

    fn link(&self, index: u32) -> Option<&LinkMessage> {
        self.links.iter().find(|link| link.header.index == index)
    }

    fn permanent_addresses(&self) -> impl Iterator<Item = &HostAddress> {
        self.addresses.iter().filter(|address| !is_temporary(address))
    }
}

/// Returns the subnet's first address with these low bits set. For a default route, it returns a public address.
fn sample_address(subnet: Cidr, host_bits: u8) -> IpAddr {
    match (subnet.addr(), subnet.prefix()) {
        (IpAddr::V4(first), 0) if first.is_unspecified() => Ipv4Addr::new(64, 0, 0, host_bits).into(),
        (IpAddr::V6(first), 0) if first.is_unspecified() => {
            Ipv6Addr::new(0x2400, 0, 0, 0, 0, 0, 0, host_bits.into()).into()
        }
        (IpAddr::V4(first), _) => Ipv4Addr::from_bits(first.to_bits() | u32::from(host_bits)).into(),
        (IpAddr::V6(first), _) => Ipv6Addr::from_bits(first.to_bits() | u128::from(host_bits)).into(),
    }
}

fn is_temporary(address: &HostAddress) -> bool {
    address.remaining_lifetime.is_some_and(|left| left <= GATEWAY_ADDRESS_LIFETIME)
}

fn ensure_up(link: &LinkMessage) -> Result<(), String> {
    if link.header.flags.contains(LinkFlags::Up | LinkFlags::Running) {
        return Ok(());
    }
    let name = name_of(link);
    Err(format!("{name} is down: check its cable, or run `ip link set {name} up`"))
}

fn no_route(to: Cidr) -> String {
    match to.prefix() {
        0 => "this host has no default route: add one with `ip route add default via ROUTER`".to_owned(),
        _ => format!("this host has no route to {to}: add one with `ip route add {to} via ROUTER`"),
    }
}
