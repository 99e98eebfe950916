//! Finds a container's interfaces to networks other than weft's.

use std::net::IpAddr;

use futures_util::TryStreamExt;
use nix::errno::Errno;
use rtnetlink::packet_route::link::{InfoKind, LinkFlags, LinkMessage};

use super::{AttachError, OUR_PORTS, own_namespace};
use crate::links::{info_of, is_kind, master_of, name_of, peer_namespace_of, peer_of};
use crate::netlink::NetlinkResultExt;
use crate::netns::{NetNs, with_netlink};
use crate::{Netlink, NetlinkError};

/// An interface by which a container sends and receives without passing a bridge of weft's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherLink {
    /// The host's bridge that it leads to, or else its name in the container.
    pub network: String,
    /// Its first address, with the prefix length.
    pub address: (IpAddr, u8),
}

/// The first few such interfaces that are up and have an address.
pub(crate) async fn other_links(ns: &NetNs) -> Result<Vec<OtherLink>, AttachError> {
    let own = own_namespace(ns)?;
    with_netlink(ns, async move |host, there| {
        let addresses = there.addresses_by_link().await?;
        let links = there.all_links().await?;
        let host_id = there.namespace_id(&own).await?;
        let mut found = Vec::new();
        for link in links.iter().filter(|link| leads_out(link)) {
            let mut addresses = addresses.iter();
            let Some((_, address)) = addresses.find(|(index, _)| *index == link.header.index)
            else {
                continue;
            };
            let ends_on_host = is_kind(link, &InfoKind::Veth) && peer_namespace_of(link) == host_id;
            let end = link_at(&host, peer_of(link).filter(|_| ends_on_host)).await?;
            if end
                .as_ref()
                .is_some_and(|end| name_of(end).starts_with(OUR_PORTS))
            {
                continue;
            }
            let bridge = link_at(&host, end.as_ref().and_then(master_of)).await?;
            found.push(OtherLink {
                network: name_of(bridge.as_ref().unwrap_or(link)).to_owned(),
                address: *address,
            });
            if found.len() == MAX_LINKS {
                break;
            }
        }
        Ok(found)
    })
    .await?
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
    let Some(index) = index else {
        return Ok(None);
    };
    let request = host.handle().link().get().match_index(index);
    let found = request.execute().try_next().await;
    found.to_unless(Errno::ENODEV, || format!("look for the link {index}"))
}

/// How many are reported, so that they fit into the container's gossip entry.
const MAX_LINKS: usize = 8;
