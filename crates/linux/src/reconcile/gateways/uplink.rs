//! Finds the link, if any, through which this host reaches a gateway's destinations.

use std::fs;
use std::net::IpAddr;

use rtnetlink::packet_route::link::{LinkFlags, LinkMessage};
use rtnetlink::packet_route::route::{RouteHeader, RouteType};

use weft_desired::gateway::Gateway;

use super::LIFETIME;
use crate::addresses::{HostAddress, destination_of, is_in, link_of};
use crate::links::name_of;
use crate::{Netlink, NetlinkError};

/// What there is on the host, of one address family.
#[derive(Debug)]
pub(super) struct HostRoutes {
    bridge: String,
    links: Vec<LinkMessage>,
    addresses: Vec<HostAddress>,
    /// Subnets, with the numbers of the links that lead there.
    routes: Vec<((IpAddr, u8), Option<u32>)>,
}

impl HostRoutes {
    pub(super) async fn read(
        netlink: &Netlink,
        bridge: &str,
        is_ipv4: bool,
    ) -> Result<Self, NetlinkError> {
        Ok(Self {
            bridge: bridge.to_owned(),
            links: netlink.all_links().await?,
            addresses: netlink.host_addresses().await?,
            routes: routes(netlink, is_ipv4).await?,
        })
    }

    /// Whether the host has an address for a gateway, which expires.
    pub(super) fn has_temporary(&self, addr: IpAddr) -> bool {
        let mut all = self.addresses.iter();
        all.any(|has| has.addr == addr && is_temporary(has))
    }

    /// The name of the link by which a gateway leaves, or why there is none, with what
    /// to do. A route with several next hops leads through none in particular.
    pub(super) fn uplink(&self, gateway: &Gateway) -> Result<String, String> {
        let (spec, inner) = (gateway.spec(), gateway.inner().addr());
        for addr in spec.address.into_iter().chain([inner]) {
            if self
                .addresses
                .iter()
                .any(|has| has.addr == addr && !is_temporary(has))
            {
                return Err(format!(
                    "{addr} is this host's own address: give the gateway one that no host has"
                ));
            }
        }
        if inner.is_ipv6() && fs::read(FORWARD6).is_ok_and(|is| is.starts_with(b"0")) {
            return Err(
                "this host does not forward IPv6 packets: run `sysctl -w net.ipv6.conf.all.forwarding=1`, and first `sysctl -w net.ipv6.conf.LINK.accept_ra=2` if LINK has its routes by router advertisement".to_owned(),
            );
        }
        let mut through = None;
        for to in &spec.to {
            through = Some(self.route((to.addr(), to.prefix()))?);
        }
        let link = match (&spec.interface, spec.address) {
            (Some(name), _) => Some(self.named(name)?),
            (None, Some(addr)) => Some(self.link_in_subnet(addr)?),
            (None, None) => through.flatten().and_then(|index| self.link(index)),
        };
        let Some(link) = link else {
            return Ok(String::new());
        };
        let name = name_of(link).to_owned();
        if !link
            .header
            .flags
            .contains(LinkFlags::Up | LinkFlags::Running)
        {
            return Err(format!(
                "{name} is down: check its cable, or run `ip link set {name} up`"
            ));
        }
        Ok(name)
    }

    /// The number of the link that leads to a subnet, or to a part of it.
    fn route(&self, to: (IpAddr, u8)) -> Result<Option<u32>, String> {
        let leads = |((first, prefix), through): &&((IpAddr, u8), Option<u32>)| {
            let common = if to.1 == 0 {
                // Some split a default route in two halves.
                (*prefix <= 1).then_some(0)
            } else {
                Some(to.1.min(*prefix))
            };
            let out =
                through.is_none_or(|index| self.link(index).is_none_or(|l| !self.is_bridge(l)));
            out && common.is_some_and(|common| is_in(to.0, (*first, common)))
        };
        // The most specific one is the one that is taken.
        let found = self
            .routes
            .iter()
            .filter(leads)
            .max_by_key(|((_, prefix), _)| *prefix);
        found.map(|(_, through)| *through).ok_or_else(|| match to {
            (_, 0) => "this host has no default route: add one with `ip route add default via ROUTER`".to_owned(),
            (first, prefix) => format!(
                "this host has no route to {first}/{prefix}: add one with `ip route add {first}/{prefix} via ROUTER`"
            ),
        })
    }

    fn named(&self, name: &str) -> Result<&LinkMessage, String> {
        let link = self.links.iter().find(|link| name_of(link) == name);
        link.ok_or_else(|| format!("this host has no interface {name}"))
    }

    fn link(&self, index: u32) -> Option<&LinkMessage> {
        self.links.iter().find(|link| link.header.index == index)
    }

    fn is_bridge(&self, link: &LinkMessage) -> bool {
        name_of(link) == self.bridge
    }

    fn link_in_subnet(&self, addr: IpAddr) -> Result<&LinkMessage, String> {
        let neighbours =
            |has: &&HostAddress| !is_temporary(has) && is_in(addr, (has.addr, has.prefix));
        let mut found = self.addresses.iter().filter(neighbours);
        let link = found.find_map(|has| self.link(has.index).filter(|link| !self.is_bridge(link)));
        link.ok_or_else(|| {
            format!("no interface of this host is in the subnet of {addr}: name one with --interface if {addr} is routed to this host")
        })
    }
}

fn is_temporary(has: &HostAddress) -> bool {
    has.valid.is_some_and(|left| left <= LIFETIME)
}

async fn routes(
    netlink: &Netlink,
    is_ipv4: bool,
) -> Result<Vec<((IpAddr, u8), Option<u32>)>, NetlinkError> {
    let routes = netlink.all_routes(is_ipv4).await?;
    let main = routes.iter().filter(|route| {
        route.header.table == RouteHeader::RT_TABLE_MAIN && route.header.kind == RouteType::Unicast
    });
    Ok(main
        .map(|route| (destination_of(route), link_of(route)))
        .collect())
}

const FORWARD6: &str = "/proc/sys/net/ipv6/conf/all/forwarding";
