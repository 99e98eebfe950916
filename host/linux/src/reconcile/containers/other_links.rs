//! Finds a container's interfaces to networks other than weft's, and closes those that policies cannot filter.
//!
//! The host's own links show which ports of its bridges lead into a container, at once and beyond the container's
//! influence. Their addresses, and all other interfaces, are read in the container's namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use rtnetlink::packet_route::link::{InfoKind, LinkFlags, LinkMessage};
use weft_rules::OtherLink;
use weft_rules::policy::closed_links::{self, ClosedLinks};
use weft_rules::tables::interlock::PORT_PREFIX;

use crate::container::sandboxes::is_claimed;
use crate::firewall::nftables::{Batches, TableWriter};
use crate::net::links::{info_of, is_kind, master_of, name_of, peer_namespace_of, peer_of};
use crate::net::netns::NamespaceVisitor;
use crate::{Netlink, NetlinkError};

/// The maximum number of a container's interfaces that are read. A container with `NET_ADMIN` can create any number.
const MAX_OTHER_LINKS: usize = 64;

/// The ports of the host's bridges that lead into one namespace and are not weft's, each with whether it is up.
pub(super) type BridgePorts = BTreeMap<String, bool>;

/// Returns the [`BridgePorts`] of all namespaces, by their ids.
pub(super) fn bridge_ports(links: &[&LinkMessage]) -> BTreeMap<i32, BridgePorts> {
    let bridges = links.iter().filter(|link| is_kind(link, &InfoKind::Bridge));
    let bridges: BTreeSet<u32> = bridges.map(|bridge| bridge.header.index).collect();
    let mut found = BTreeMap::<_, BridgePorts>::new();
    for link in links.iter().filter(|link| is_kind(link, &InfoKind::Veth) && !is_of_weft(link)) {
        if let Some(namespace) = peer_namespace_of(link)
            && master_of(link).is_some_and(|master| bridges.contains(&master))
        {
            let is_up = link.header.flags.contains(LinkFlags::LowerUp);
            found.entry(namespace).or_default().insert(name_of(link).to_owned(), is_up);
        }
    }
    found
}

/// One container's interfaces to other networks.
pub(super) struct OtherLinks {
    ports: BridgePorts,
    /// The interfaces as of the last visit.
    read: Vec<OtherLink>,
    /// The interfaces to close; `None` leaves the container as it is.
    closed: Option<ClosedLinks>,
    /// True if the container must be visited at once.
    pub(super) is_outdated: bool,
    /// The reason why interfaces that should be closed are open.
    pub(super) error: Option<String>,
    writer: TableWriter,
}

impl Default for OtherLinks {
    fn default() -> Self {
        Self {
            ports: BridgePorts::new(),
            read: Vec::new(),
            closed: None,
            is_outdated: false,
            error: None,
            writer: TableWriter::new(closed_links::TABLE),
        }
    }
}

impl OtherLinks {
    /// Records the container's ports as the host shows them, and the interfaces that the peer wants closed.
    pub(super) fn update(&mut self, ports: BridgePorts, closed: Option<&ClosedLinks>) {
        // The table must not outlast its last interface, whose name another may get.
        let closed = closed.cloned().or_else(|| self.closed.as_ref().map(|_| ClosedLinks::new()));
        self.is_outdated |= ports != self.ports || closed != self.closed;
        self.ports = ports;
        self.closed = closed;
    }

    /// Returns the interfaces, the bridged ones first.
    pub(super) fn list(&self) -> Vec<OtherLink> {
        let bridged = self.ports.keys().map(|port| {
            let read = self.read.iter().find(|link| link.is_bridged && link.name == *port);
            read.cloned().unwrap_or_else(|| OtherLink { name: port.clone(), is_bridged: true, addresses: Vec::new() })
        });
        bridged.chain(self.read.iter().filter(|link| !link.is_bridged).cloned()).collect()
    }

    /// Reads the interfaces, and closes those that should be. The thread and `inside` are in the container's namespace.
    pub(super) async fn visit(&mut self, tour: &NamespaceVisitor, inside: &Netlink, batches: &Batches) {
        if let Ok(links) = read(tour, inside).await {
            self.read = links;
        }
        if let Some(closed) = &self.closed {
            let table = closed_links::table(closed).map(Arc::new);
            self.error = self.writer.sync_shared(table.as_ref(), batches).err().map(|error| error.to_string());
        }
    }
}

/// Lists a container's interfaces to other networks that are up and have an address.
async fn read(tour: &NamespaceVisitor, inside: &Netlink) -> Result<Vec<OtherLink>, NetlinkError> {
    let all_addresses = inside.addresses_by_link().await?;
    let host_id = inside.namespace_id(&tour.home).await?;
    let mut found = Vec::new();
    for link in inside.all_links().await?.iter().filter(|link| leads_out(link)) {
        let own = all_addresses.iter().filter(|(index, _)| *index == link.header.index).map(|(_, cidr)| cidr.addr());
        let firsts = [IpAddr::is_ipv4, IpAddr::is_ipv6].map(|is_of_version| own.clone().find(is_of_version));
        let addresses: Vec<IpAddr> = firsts.into_iter().flatten().collect();
        if addresses.is_empty() {
            continue;
        }

        let ends_on_host = is_kind(link, &InfoKind::Veth) && peer_namespace_of(link) == host_id;
        let end = if ends_on_host { link_at(&tour.host, peer_of(link)).await? } else { None };
        // A pair without the host's end is being deleted.
        if ends_on_host && end.as_ref().is_none_or(is_of_weft) {
            continue;
        }
        let master = link_at(&tour.host, end.as_ref().and_then(master_of)).await?;
        let is_bridged = master.is_some_and(|master| is_kind(&master, &InfoKind::Bridge));
        let port = if is_bridged { end } else { None };
        let name = name_of(port.as_ref().unwrap_or(link)).to_owned();
        found.push(OtherLink { name, is_bridged, addresses });
        if found.len() == MAX_OTHER_LINKS {
            break;
        }
    }
    Ok(found)
}

fn is_of_weft(port: &LinkMessage) -> bool {
    name_of(port).starts_with(PORT_PREFIX) || is_claimed(port)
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
