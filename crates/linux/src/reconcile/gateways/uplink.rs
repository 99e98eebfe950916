//! Finds out how a container's packets to a gateway's destinations would leave this host, or why they would not.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use rtnetlink::packet_route::link::{LinkFlags, LinkMessage};
use weft_api::Cidr;
use weft_desired::gateway::Gateway;
use weft_desired::nft::Ip;

use super::neighbours::{Neighbours, Presence};
use super::route::{self, Taken};
use crate::firewall::forward::ip_forwarding::{ALL, EnabledBy, enabled_by};
use crate::net::addresses::{HostAddress, MAIN, destination_of};
use crate::net::links::name_of;
use crate::{Netlink, NetlinkError};

/// The lifetime of a gateway's address that is not renewed: longer than a router restart, but shorter than an acceptable
/// wait for failover.
pub(super) const LIFETIME: Duration = Duration::from_secs(8);
/// How many of the routes to parts of a destination are tried.
const MAX_PARTS: usize = 4;

/// How a gateway's packets leave.
#[derive(Debug, Default)]
pub(super) struct Uplink {
    /// The link of the outer address.
    pub(super) link: Option<OuterLink>,
    /// The destinations that the host reaches by another routing table from the outer address, each with that table.
    pub(super) detours: Vec<(Cidr, u32)>,
    /// Whether only a default route leads to one of its subnets.
    pub(super) is_last_resort: bool,
}

/// The link that gets a gateway's outer address.
#[derive(Debug)]
pub(super) struct OuterLink {
    pub(super) name: String,
    pub(super) index: u32,
    /// Whether the address is in the link's subnet, so that a neighbour could have it.
    pub(super) is_on_link: bool,
}

/// What there is on the host, of one address family.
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
        let (links, routes) = (netlink.all_links().await?, netlink.all_routes(is_ipv4).await?);
        Ok(Self {
            netlink: netlink.clone(),
            bridge: links.iter().find(|link| name_of(link) == bridge).map(|link| link.header.index),
            links,
            addresses: netlink.host_addresses().await?,
            subnets: routes.iter().map(destination_of).collect(),
        })
    }

    /// Whether the host has an address for a gateway, which expires.
    pub(super) fn has_temporary(&self, addr: IpAddr) -> bool {
        self.addresses.iter().any(|has| has.cidr.addr() == addr && is_temporary(has))
    }

    /// Whether the host has such an IPv4 address together with a route to its subnet.
    pub(super) fn has_routed(&self, cidr: Cidr) -> bool {
        let addr = cidr.addr();
        addr.is_ipv4()
            && cidr.prefix() < 32
            && self.addresses.iter().any(|has| has.cidr.addr() == addr && has.has_route && is_temporary(has))
    }

    /// How a gateway's packets leave, or why they cannot, with what to do.
    pub(super) async fn uplink(&self, gateway: &Gateway, neighbours: &mut Neighbours) -> Result<Uplink, String> {
        let spec = gateway.spec();
        if let Some(addr) = gateway.addresses().find(|addr| self.lasting().any(|has| has.cidr.addr() == *addr)) {
            return Err(format!("{addr} is this host's own address: choose one that no host has"));
        }
        if gateway.ip() == Ip::V6 && enabled_by(Ip::V6, ALL) == EnabledBy::Nobody {
            return Err(
                "this host does not forward IPv6 packets: run `sysctl -w net.ipv6.conf.all.forwarding=1`, and first `sysctl -w net.ipv6.conf.LINK.accept_ra=2` if LINK has its routes by router advertisement".to_owned(),
            );
        }
        let outer = spec.address.map(|addr| self.outer_link(addr, spec.interface.as_deref())).transpose();
        // Before the host has the address, its own on that link stands in.
        let source = spec.address.zip(outer.as_ref().ok().and_then(Option::as_ref)).and_then(|(addr, link)| {
            let own = self.lasting().find(|has| has.index == link.index && has.cidr.contains(addr));
            self.has_temporary(addr).then_some(addr).or(own.map(|has| has.cidr.addr()))
        });
        let mut uplink = Uplink::default();
        for (to, inner) in spec.to.iter().filter_map(|to| Some((*to, gateway.inner()?))) {
            let (taken, is_detour) = self.route(to, inner, source).await.ok_or_else(|| no_route(to))?;
            uplink.detours.extend(is_detour.then_some((to, taken.table)));
            uplink.is_last_resort |= taken.is_default && to.prefix() > 1;
            let Some(link) = taken.link.and_then(|index| self.link(index)) else {
                continue;
            };
            ensure_up(link)?;
            let name = name_of(link);
            if let Some(pinned) = spec.interface.as_ref().filter(|pinned| spec.address.is_none() && *pinned != name) {
                return Err(format!(
                    "packets to {to} would leave by {name}, and not by {pinned}: check that link and its routes"
                ));
            }
            if let Some(hop) = taken.next_hop {
                if neighbours.ask(&self.netlink, (link.header.index, hop)).await == Presence::Silent {
                    return Err(format!(
                        "the next hop to {to}, {hop}, does not answer on {name}: check that router and the way to it"
                    ));
                }
            }
        }
        Ok(Uplink { link: outer?, ..uplink })
    }

    /// The route to a subnet, or else to a part of it, and whether only packets from `source` would take it by themselves.
    async fn route(&self, to: Cidr, inner: Cidr, source: Option<IpAddr>) -> Option<(Taken, bool)> {
        let is_part = |part: &&Cidr| to.prefix() > 1 && part.prefix() > to.prefix() && to.contains(part.addr());
        let parts = self.subnets.iter().filter(is_part).filter(|part| !inner.contains(part.addr()));
        let samples = [&to].into_iter().chain(parts).filter_map(|subnet| self.sample(*subnet));
        let mut by_default = None;
        for sample in samples.take(1 + MAX_PARTS) {
            // No container has the subnet's first address, so the rules for detours do not match it.
            let forwarded = route::forwarded(&self.netlink, sample, inner.subnet().addr(), self.bridge).await;
            let mut own = None;
            if source.is_some() {
                own = route::sent(&self.netlink, sample, source).await;
            }
            let detour = own.filter(|own| own.table != MAIN && forwarded.is_none_or(|it| it.table != own.table));
            let found = detour.map(|taken| (taken, true)).or(forwarded.map(|taken| (taken, false)));
            match found.filter(|(taken, _)| taken.link.is_none() || taken.link != self.bridge) {
                Some(found) if !found.0.is_default => return Some(found),
                found => by_default = by_default.or(found),
            }
        }
        by_default
    }

    /// An address of a subnet that is not this host's. It is looked up, and nothing is sent to it.
    fn sample(&self, subnet: Cidr) -> Option<IpAddr> {
        let nth = |n: u8| match (subnet.addr(), subnet.prefix()) {
            (IpAddr::V4(first), 0) if first.is_unspecified() => Ipv4Addr::new(64, 0, 0, n).into(),
            (IpAddr::V6(first), 0) if first.is_unspecified() => {
                Ipv6Addr::new(0x2400, 0, 0, 0, 0, 0, 0, n.into()).into()
            }
            (IpAddr::V4(first), _) => IpAddr::from(Ipv4Addr::from_bits(first.to_bits() | u32::from(n))),
            (IpAddr::V6(first), _) => Ipv6Addr::from_bits(first.to_bits() | u128::from(n)).into(),
        };
        let is_other =
            |addr: &IpAddr| subnet.contains(*addr) && self.addresses.iter().all(|has| has.cidr.addr() != *addr);
        [1, 2, 5, 0].into_iter().map(nth).find(is_other)
    }

    fn outer_link(&self, addr: IpAddr, name: Option<&str>) -> Result<OuterLink, String> {
        let in_subnet = || {
            let near = self.lasting().filter(move |has| has.cidr.contains(addr));
            near.map(|has| has.index).filter(|index| Some(*index) != self.bridge)
        };
        let link = match name {
            Some(name) => self
                .links
                .iter()
                .find(|link| name_of(link) == name)
                .ok_or_else(|| format!("this host has no interface {name}")),
            None => in_subnet().find_map(|index| self.link(index)).ok_or_else(|| {
                format!(
                    "no interface of this host is in the subnet of {addr}: name one if {addr} is routed to this host"
                )
            }),
        }?;
        ensure_up(link)?;
        let index = link.header.index;
        let has_neighbours =
            !link.header.flags.intersects(LinkFlags::Noarp | LinkFlags::Loopback | LinkFlags::Pointopoint);
        Ok(OuterLink {
            name: name_of(link).to_owned(),
            index,
            is_on_link: has_neighbours && in_subnet().any(|it| it == index),
        })
    }

    fn link(&self, index: u32) -> Option<&LinkMessage> {
        self.links.iter().find(|link| link.header.index == index)
    }

    fn lasting(&self) -> impl Iterator<Item = &HostAddress> {
        self.addresses.iter().filter(|has| !is_temporary(has))
    }
}

fn is_temporary(has: &HostAddress) -> bool {
    has.valid.is_some_and(|left| left <= LIFETIME)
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
