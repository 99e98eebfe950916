//! Reads the containers' interfaces back from the kernel, for a router that has no record of them.

use std::collections::{BTreeMap, BTreeSet};

use rtnetlink::packet_route::link::LinkMessage;
use weft_api::Cidr;
use weft_wire::MacAddr;

use crate::container::attach::restore::look_inside;
use crate::container::netns_lookup;
use crate::net::links::{group_at, group_of, mac_of, master_of, name_of, note_at, peer_of};
use crate::{Netlink, NetlinkError};

/// A container's interface, as far as the kernel shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundInterface {
    /// The host's end.
    pub port: String,
    /// The bridge it belongs to.
    pub bridge: String,
    /// The note at the host's end.
    pub note: String,
    /// The MAC of the container's end; that of the host's if the container's namespace cannot be entered.
    pub mac: MacAddr,
    /// Its addresses with their prefix lengths; none if the namespace cannot be entered.
    pub addresses: Vec<Cidr>,
    /// Whether MAC and addresses are those that weft recorded at the interface, rather than whatever it has now.
    pub is_recorded: bool,
}

/// The interfaces behind those of `ports` that belong to one of `bridges`.
///
/// # Errors
/// If the kernel does not list the host's links.
pub async fn survey(
    netlink: &Netlink,
    ports: &BTreeSet<String>,
    bridges: &BTreeSet<String>,
) -> Result<Vec<FoundInterface>, NetlinkError> {
    let links = netlink.all_links().await?;
    let bridge_of = |end: &LinkMessage| {
        let master = links.iter().find(|link| Some(link.header.index) == master_of(end));
        // The group outlives the bridge; the ends of Docker's networks get it only after a moment.
        let by_group = bridges.iter().find(|bridge| group_of(bridge) == group_at(end));
        by_group.or_else(|| bridges.get(name_of(master?)))
    };
    let mut found = BTreeMap::new();
    for end in links.iter().filter(|link| ports.contains(name_of(link))) {
        if let (Some(bridge), Some(mac), Some(far)) = (bridge_of(end), mac_of(end), peer_of(end)) {
            let interface = FoundInterface {
                port: name_of(end).to_owned(),
                bridge: bridge.clone(),
                note: note_at(end).unwrap_or_default().to_owned(),
                mac,
                addresses: Vec::new(),
                is_recorded: false,
            };
            found.insert(interface.port.clone(), (interface, far));
        }
    }
    let ports = found.keys().cloned().collect();
    for (ports, location) in netns_lookup::behind(netlink, &ports).await? {
        let Some(ns) = location.open() else { continue };
        for port in ports {
            if let Some((interface, far)) = found.get_mut(&port) {
                if let Some((record, is_recorded)) = look_inside(&ns, *far).await {
                    interface.mac = record.mac;
                    interface.addresses = record.addresses;
                    interface.is_recorded = is_recorded;
                }
            }
        }
    }
    Ok(found.into_values().map(|(interface, _)| interface).collect())
}
