//! Asks the kernel how it would route a packet, as `ip route get fibmatch` does. Routing rules and all tables count.

use std::net::IpAddr;

use nix::errno::Errno;
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteType};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use weft_desired::gateway::TO_CONTAINERS;

use crate::Netlink;
use crate::net::addresses::{link_of, table_of};
use crate::net::netlink::{NetlinkResultExt, attribute};

/// The route that a packet takes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Taken {
    pub(super) table: u32,
    /// Whether it is a default route, or half of one.
    pub(super) is_default: bool,
    /// The number of its link; none if it has several.
    pub(super) link: Option<u32>,
    pub(super) next_hop: Option<IpAddr>,
}

/// The route of a packet that this host sends.
pub(super) async fn sent(netlink: &Netlink, to: IpAddr, from: Option<IpAddr>) -> Option<Taken> {
    ask(netlink, to, from, None).await.ok()?
}

/// The route of a packet that comes in by a link. The kernel cannot tell before the host forwards and has a way back to
/// the sender, and then that of the host's own packets stands in.
pub(super) async fn forwarded(netlink: &Netlink, to: IpAddr, from: IpAddr, link: Option<u32>) -> Option<Taken> {
    match ask(netlink, to, link.map(|_| from), link).await {
        Ok(taken) => taken,
        Err(Some(Errno::EACCES | Errno::ENETUNREACH)) => None,
        Err(_) => sent(netlink, to, None).await,
    }
}

async fn ask(
    netlink: &Netlink,
    to: IpAddr,
    from: Option<IpAddr>,
    link: Option<u32>,
) -> Result<Option<Taken>, Option<Errno>> {
    let mut question = RouteMessage::default();
    let (family, whole) = if to.is_ipv4() { (AddressFamily::Inet, 32) } else { (AddressFamily::Inet6, 128) };
    question.header.address_family = family;
    question.header.destination_prefix_length = whole;
    question.header.source_prefix_length = from.map_or(0, |_| whole);
    question.header.flags = RouteFlags::FibMatch;
    question.header.flags.set(RouteFlags::LookupTable, to.is_ipv4());
    question.attributes.push(RouteAttribute::Destination(to.into()));
    question.attributes.extend(from.map(|from| RouteAttribute::Source(from.into())));
    if let Some(link) = link {
        // What comes from the bridge is marked, and passes a strict reverse path filter only so.
        question.attributes.extend([RouteAttribute::Iif(link), RouteAttribute::Mark(TO_CONTAINERS)]);
    }
    let answer = netlink.request(RouteNetlinkMessage::GetRoute(question), 0).await;
    let Some(RouteNetlinkMessage::NewRoute(route)) = answer.to(String::new).map_err(|error| error.errno())? else {
        return Ok(None);
    };
    let v4 = attribute!(route.attributes, RouteAttribute::Gateway(RouteAddress::Inet(addr)) => IpAddr::V4(*addr));
    let v6 = attribute!(route.attributes, RouteAttribute::Gateway(RouteAddress::Inet6(addr)) => IpAddr::V6(*addr));
    Ok((route.header.kind == RouteType::Unicast).then(|| Taken {
        table: table_of(&route),
        is_default: route.header.destination_prefix_length <= 1,
        link: link_of(&route),
        next_hop: v4.or(v6),
    }))
}
