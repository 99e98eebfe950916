//! Asks the kernel how it would route a packet, as `ip route get fibmatch` does. Routing rules and all tables apply.

use std::net::IpAddr;

use nix::errno::Errno;
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteType};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use weft_rules::gateway::TO_CONTAINERS;

use crate::Netlink;
use crate::net::addresses::{link_of, table_of};
use crate::net::netlink::{NetlinkResultExt, attribute};

/// The route that a packet takes.
#[derive(Debug, Clone, Copy)]
pub(super) struct MatchedRoute {
    pub(super) table: u32,
    /// True for a default route, or for half of one (a `/1`).
    pub(super) is_default: bool,
    /// The index of the route's link; `None` if it has several.
    pub(super) link: Option<u32>,
    pub(super) next_hop: Option<IpAddr>,
}

/// Looks up the route of a packet that this host sends.
pub(super) async fn sent(netlink: &Netlink, to: IpAddr, from: Option<IpAddr>) -> Option<MatchedRoute> {
    look_up(netlink, to, from, None).await.ok()?
}

/// Looks up the route of a packet that arrives on a link. The kernel cannot answer until the host forwards and has a
/// route back to the sender; until then the route of the host's own packets is used instead.
pub(super) async fn forwarded(netlink: &Netlink, to: IpAddr, from: IpAddr, link: Option<u32>) -> Option<MatchedRoute> {
    let from = if link.is_some() { Some(from) } else { None };
    match look_up(netlink, to, from, link).await {
        Ok(matched) => matched,
        Err(Some(Errno::EACCES | Errno::ENETUNREACH)) => None,
        Err(_) => sent(netlink, to, None).await,
    }
}

async fn look_up(
    netlink: &Netlink,
    to: IpAddr,
    from: Option<IpAddr>,
    link: Option<u32>,
) -> Result<Option<MatchedRoute>, Option<Errno>> {
    let mut request = RouteMessage::default();
    let (family, full_prefix) = if to.is_ipv4() { (AddressFamily::Inet, 32) } else { (AddressFamily::Inet6, 128) };
    request.header.address_family = family;
    request.header.destination_prefix_length = full_prefix;
    request.header.source_prefix_length = if from.is_some() { full_prefix } else { 0 };
    request.header.flags = RouteFlags::FibMatch;
    request.header.flags.set(RouteFlags::LookupTable, to.is_ipv4());
    request.attributes.push(RouteAttribute::Destination(to.into()));
    request.attributes.extend(from.map(|from| RouteAttribute::Source(from.into())));
    if let Some(link) = link {
        // Packets from the bridge are marked, and need the mark to pass a strict reverse path filter.
        request.attributes.extend([RouteAttribute::Iif(link), RouteAttribute::Mark(TO_CONTAINERS)]);
    }

    let response = netlink.request(RouteNetlinkMessage::GetRoute(request), 0).await;
    let Some(RouteNetlinkMessage::NewRoute(route)) = response.to(String::new).map_err(|error| error.errno())? else {
        return Ok(None);
    };
    if route.header.kind != RouteType::Unicast {
        return Ok(None);
    }
    let v4 = attribute!(route.attributes, RouteAttribute::Gateway(RouteAddress::Inet(addr)) => IpAddr::V4(*addr));
    let v6 = attribute!(route.attributes, RouteAttribute::Gateway(RouteAddress::Inet6(addr)) => IpAddr::V6(*addr));
    Ok(Some(MatchedRoute {
        table: table_of(&route),
        is_default: route.header.destination_prefix_length <= 1,
        link: link_of(&route),
        next_hop: v4.or(v6),
    }))
}
