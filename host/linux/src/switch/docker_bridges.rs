//! Finds the bridges of Docker that the router has joined, by the bridge veth that it plugs into them last.

use std::collections::{BTreeMap, BTreeSet};

use rtnetlink::packet_route::link::{InfoKind, LinkMessage};
use weft_wire::NetworkKey;

use super::bridge::network_of_alias;
use super::ownership::is_marked;
use crate::net::links::{alias_of, is_kind, master_of, name_of};
use crate::{Netlink, NetlinkError};

/// Returns the names of the bridges of Docker that the router has joined.
///
/// # Errors
/// The kernel does not list its links.
pub async fn joined(netlink: &Netlink) -> Result<BTreeSet<String>, NetlinkError> {
    let links = netlink.all_links().await?;
    let bridges = joined_bridges(&Vec::from_iter(&links));
    let joined = links.iter().filter(|link| bridges.contains_key(&link.header.index));
    Ok(joined.map(|link| name_of(link).to_owned()).collect())
}

/// Returns the network of each bridge of Docker that has the router's bridge veth, by the bridge's index.
pub(crate) fn joined_bridges(links: &[&LinkMessage]) -> BTreeMap<u32, NetworkKey> {
    let veths = links.iter().filter(|link| is_kind(link, &InfoKind::Veth));
    let mut bridges: BTreeMap<_, _> =
        veths.filter_map(|link| Some((master_of(link)?, network_of_alias(alias_of(link)?)?))).collect();
    for own in links.iter().filter(|link| is_marked(link)) {
        bridges.remove(&own.header.index);
    }
    bridges
}
