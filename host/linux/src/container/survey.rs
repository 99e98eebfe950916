//! Reads the containers' interfaces back from the kernel, for a router that has no record of them.

use std::collections::{BTreeMap, BTreeSet};

use rtnetlink::packet_route::link::LinkMessage;
use weft_api::Cidr;
use weft_wire::MacAddr;

use crate::container::attach::restore::read_configuration;
use crate::container::netns_lookup;
use crate::net::links::{alias_of, group_for_bridge, link_group_of, mac_of, master_of, name_of, peer_of};
use crate::{Netlink, NetlinkError};

/// A container's interface, as read back from the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredInterface {
    /// The name of the host's end.
    pub port: String,
    /// The name of the bridge that the interface belongs to.
    pub bridge: String,
    /// The alias of the host's end.
    pub alias: String,
    /// The MAC of the container's end, or of the host's end if the container's namespace cannot be entered.
    pub mac: MacAddr,
    /// The interface's addresses with their prefix lengths; empty if the namespace cannot be entered.
    pub addresses: Vec<Cidr>,
    /// True if the MAC and addresses come from weft's record on the interface, and not from its current configuration.
    pub is_recorded: bool,
}

/// Reads the container interfaces behind `ports`, skipping ports that belong to none of `bridges`.
///
/// # Errors
/// If the kernel does not list the host's links.
pub async fn read_interfaces(
    netlink: &Netlink,
    ports: &BTreeSet<String>,
    bridges: &BTreeSet<String>,
) -> Result<Vec<RecoveredInterface>, NetlinkError> {
    let links = netlink.all_links().await?;

    let mut found = BTreeMap::new();
    for end in links.iter().filter(|link| ports.contains(name_of(link))) {
        if let (Some(bridge), Some(mac), Some(peer_index)) =
            (bridge_of(end, &links, bridges), mac_of(end), peer_of(end))
        {
            let interface = RecoveredInterface {
                port: name_of(end).to_owned(),
                bridge: bridge.clone(),
                alias: alias_of(end).unwrap_or_default().to_owned(),
                mac,
                addresses: Vec::new(),
                is_recorded: false,
            };
            found.insert(interface.port.clone(), (interface, peer_index));
        }
    }

    let ports = found.keys().cloned().collect();
    for (ports, location) in netns_lookup::behind(netlink, &ports).await? {
        let Some(ns) = location.open() else { continue };
        for port in ports {
            let Some((interface, peer_index)) = found.get_mut(&port) else { continue };
            if let Some((record, is_recorded)) = read_configuration(&ns, *peer_index).await {
                interface.mac = record.mac;
                interface.addresses = record.addresses;
                interface.is_recorded = is_recorded;
            }
        }
    }
    Ok(found.into_values().map(|(interface, _)| interface).collect())
}

/// Returns the bridge among `bridges` that a port belongs to.
fn bridge_of<'a>(port: &LinkMessage, links: &[LinkMessage], bridges: &'a BTreeSet<String>) -> Option<&'a String> {
    // The link group outlives the bridge, but ports of Docker's networks get it only after a moment.
    if let Some(bridge) = bridges.iter().find(|bridge| group_for_bridge(bridge) == link_group_of(port)) {
        return Some(bridge);
    }
    let master = links.iter().find(|link| Some(link.header.index) == master_of(port))?;
    bridges.get(name_of(master))
}
