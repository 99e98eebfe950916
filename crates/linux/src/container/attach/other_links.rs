//! Finds a container's interfaces to networks other than weft's.

use rtnetlink::packet_route::link::{InfoKind, LinkFlags, LinkMessage};
use weft_desired::OtherLink;

use super::OUR_PORTS;
use crate::net::links::{info_of, is_kind, master_of, name_of, peer_namespace_of, peer_of};
use crate::net::netns::NetNs;
use crate::{Netlink, NetlinkError};

/// The first few such interfaces in the namespace of `there` that are up and have an address. `host_ns` is that of `host`.
pub(crate) async fn other_links(
    host: &Netlink,
    host_ns: &NetNs,
    there: &Netlink,
) -> Result<Vec<OtherLink>, NetlinkError> {
    let addresses = there.addresses_by_link().await?;
    let links = there.all_links().await?;
    let host_id = there.namespace_id(host_ns).await?;
    let mut found = Vec::new();
    for link in links.iter().filter(|link| leads_out(link)) {
        let address = addresses.iter().find(|(index, _)| *index == link.header.index);
        let Some(&(_, address)) = address else {
            continue;
        };
        let ends_on_host = is_kind(link, &InfoKind::Veth) && peer_namespace_of(link) == host_id;
        let end = link_at(host, peer_of(link).filter(|_| ends_on_host)).await?;
        if end.as_ref().is_some_and(|end| name_of(end).starts_with(OUR_PORTS)) {
            continue;
        }
        let bridge = link_at(host, end.as_ref().and_then(master_of)).await?;
        found.push(OtherLink { network: name_of(bridge.as_ref().unwrap_or(link)).to_owned(), address });
        if found.len() == MAX_LINKS {
            break;
        }
    }
    Ok(found)
}

/// Whether a link is a device, or has its peer or parent in another namespace. The traffic of a container's own
/// bridges and tunnels leaves by one of those.
fn leads_out(link: &LinkMessage) -> bool {
    let flags = link.header.flags;
    flags.contains(LinkFlags::Up)
        && !flags.contains(LinkFlags::Loopback)
        && (peer_namespace_of(link).is_some() || info_of(link).is_empty())
}

async fn link_at(host: &Netlink, index: Option<u32>) -> Result<Option<LinkMessage>, NetlinkError> {
    match index {
        Some(index) => host.link_at(index).await,
        None => Ok(None),
    }
}

/// How many are reported, so that they fit into the container's gossip entry.
const MAX_LINKS: usize = 8;
