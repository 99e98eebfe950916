//! Finds a container's interfaces to networks other than weft's.

use rtnetlink::packet_route::link::{InfoKind, LinkFlags, LinkMessage};
use weft_rules::OtherLink;

use super::HOST_END_PREFIX;
use crate::container::sandboxes::is_claimed;
use crate::net::links::{info_of, is_kind, master_of, name_of, peer_namespace_of, peer_of};
use crate::net::netns::NetNs;
use crate::{Netlink, NetlinkError};

/// Lists a container's interfaces to other networks that are up and have an address, at most [`MAX_OTHER_LINKS`].
/// `inside` is a socket in the container's namespace, and `host` is one in `host_ns`.
pub(crate) async fn other_links(
    host: &Netlink,
    host_ns: &NetNs,
    inside: &Netlink,
) -> Result<Vec<OtherLink>, NetlinkError> {
    let addresses = inside.addresses_by_link().await?;
    let links = inside.all_links().await?;
    let host_id = inside.namespace_id(host_ns).await?;
    let mut found = Vec::new();
    for link in links.iter().filter(|link| leads_out(link)) {
        let address = addresses.iter().find(|(index, _)| *index == link.header.index);
        let Some(&(_, address)) = address else {
            continue;
        };
        let ends_on_host = is_kind(link, &InfoKind::Veth) && peer_namespace_of(link) == host_id;
        let end = if ends_on_host { link_at(host, peer_of(link)).await? } else { None };
        if end.as_ref().is_some_and(|end| name_of(end).starts_with(HOST_END_PREFIX) || is_claimed(end)) {
            continue;
        }
        let bridge = link_at(host, end.as_ref().and_then(master_of)).await?;
        found.push(OtherLink { network: name_of(bridge.as_ref().unwrap_or(link)).to_owned(), address });
        if found.len() == MAX_OTHER_LINKS {
            break;
        }
    }
    Ok(found)
}

/// Returns whether a link is up, and is a device or has its peer or parent in another namespace. The traffic of a
/// container's own bridges and tunnels leaves by such a link.
fn leads_out(link: &LinkMessage) -> bool {
    let flags = link.header.flags;
    flags.contains(LinkFlags::Up)
        && !flags.contains(LinkFlags::Loopback)
        && (peer_namespace_of(link).is_some() || info_of(link).is_empty())
}

async fn link_at(host: &Netlink, index: Option<u32>) -> Result<Option<LinkMessage>, NetlinkError> {
    match index {
        Some(index) => host.link_by_index(index).await,
        None => Ok(None),
    }
}

/// The maximum number of other interfaces that are reported, so that they fit into the container's gossip entry.
const MAX_OTHER_LINKS: usize = 8;
