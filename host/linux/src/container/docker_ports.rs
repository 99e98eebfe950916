//! The ports of containers on the bridges of Docker that weft has joined.
//!
//! Docker creates such a port, and weft *adopts* it in two steps. It gets a [`SandboxAlias`] as soon as its namespace is
//! known, by which all parts of weft find it. It gets the link group [`ADOPTED`], which opens it, once the router has its
//! record. Both are kept by the kernel, so any process can go on where another has stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;
use std::{fmt, io};

use rtnetlink::packet_route::link::{LinkFlags, LinkMessage};
use tokio::task::spawn_blocking;
use tracing::debug;
use weft_api::Cidr;
use weft_rules::tables::docker_bridges::{DOCKER_PORT_PREFIX, TABLES};
use weft_rules::tables::interlock::ADOPTED;
use weft_wire::resolution::announcement;
use weft_wire::{MacAddr, NetworkKey};

use super::attach::by_engine::mark_as_of_project;
use super::netns_lookup::locate;
use super::sandboxes::{SandboxAlias, is_claimed};
use crate::firewall::nftables;
use crate::net::link_cache::LinkCache;
use crate::net::links::{alias_of, link_group_of, mac_of, master_of, name_of, peer_namespace_of, peer_of};
use crate::net::netns::{NetNs, run_in, with_netlink};
use crate::sockets::packet::PacketSender;
use crate::switch::docker_bridges::joined_bridges;
use crate::switch::fdb::fdb_pin;
use crate::{Netlink, NetlinkError};

/// The interval at which all links are listed, in case the kernel has not announced a change.
const LINK_LIST_INTERVAL: Duration = Duration::from_secs(60);
/// What Docker's name for the path of a namespace has before `/run`.
const VAR: &str = "/var";

/// A port whose container's end Docker has set up.
#[derive(Debug, Clone)]
pub struct DockerPort {
    /// The name of the host's end.
    pub name: String,
    /// The network that the port's bridge carries.
    pub network: NetworkKey,
    /// The container's namespace, and its addresses once the port is adopted.
    pub alias: SandboxAlias,
    /// The index of the container's end.
    peer: u32,
}

impl DockerPort {
    fn of(link: &LinkMessage, bridges: &BTreeMap<u32, NetworkKey>) -> Option<Self> {
        Some(Self {
            name: name_of(link).to_owned(),
            network: bridges.get(&master_of(link)?)?.clone(),
            alias: SandboxAlias::parse(alias_of(link)?)?,
            peer: peer_of(link)?,
        })
    }

    /// Reads the MAC and the addresses of the container's end, and marks it as being on weft.
    ///
    /// # Errors
    /// The container has ended, or its namespace cannot be entered.
    pub async fn read(&self) -> io::Result<(MacAddr, Vec<Cidr>)> {
        let peer = self.peer;
        let read = with_netlink(&self.namespace()?, async move |_, inside| {
            let Some(link) = inside.link_by_index(peer).await? else {
                return Ok::<_, NetlinkError>(None);
            };
            mark_as_of_project(&inside, &link).await?;
            let mut addresses = inside.list_addresses(name_of(&link)).await?;
            // Docker's own come first. Any others are floating or link-local.
            addresses.dedup_by_key(|cidr| cidr.addr().is_ipv4());
            Ok(mac_of(&link).map(|mac| (mac, addresses)))
        })
        .await;
        read.map_err(io::Error::other)?.map_err(io::Error::other)?.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Opens the port, and tells the neighbours on all hosts its MAC, since they may know that of a former holder.
    ///
    /// # Errors
    /// The container has ended, or the kernel refuses.
    pub async fn open(&self, netlink: &Netlink, mac: MacAddr, addresses: &[Cidr]) -> Result<(), NetlinkError> {
        let alias = SandboxAlias { addresses: addresses.to_vec(), mac: Some(mac), ..self.alias.clone() };
        netlink.set_alias(&self.name, &alias.to_string()).await?;
        fdb_pin(netlink, mac, &self.name).await?;
        netlink.allow_big_tcp(&self.name).await;
        netlink.set_group(&self.name, ADOPTED).await?;
        if let Err(error) = self.announce(mac, addresses) {
            debug!(port = self.name, %error, "neighbours are not told of the container's MAC");
        }
        Ok(())
    }

    fn announce(&self, mac: MacAddr, addresses: &[Cidr]) -> io::Result<()> {
        let sender = run_in(&self.namespace()?, PacketSender::new)??;
        let sent = addresses.iter().try_for_each(|cidr| sender.send(self.peer, &announcement(mac, cidr.addr())));
        // Closing a packet socket takes milliseconds.
        spawn_blocking(|| drop(sender));
        sent
    }

    fn namespace(&self) -> io::Result<NetNs> {
        NetNs::open(Path::new(&self.alias.key))
    }
}

/// Watches the joined bridges for new ports.
pub struct NewPorts {
    netlink: Netlink,
    cache: LinkCache,
}

impl NewPorts {
    /// Starts to watch the host's links.
    pub fn new(netlink: Netlink) -> Self {
        Self { netlink, cache: LinkCache::new(0, LINK_LIST_INTERVAL) }
    }

    /// Gives each new port its alias, and returns those that wait to be opened.
    ///
    /// # Errors
    /// The kernel does not list its links, or a port has vanished meanwhile.
    pub async fn list(&mut self) -> Result<Vec<DockerPort>, NetlinkError> {
        self.cache.refresh(&self.netlink).await?;
        let links: Vec<&LinkMessage> = self.cache.links().collect();
        let bridges = joined_bridges(&links);
        let mut waiting = Vec::new();
        for link in links.iter().filter(|link| is_closed(link)) {
            if !master_of(link).is_some_and(|index| bridges.contains_key(&index)) {
                continue;
            }
            match DockerPort::of(link, &bridges) {
                // Docker sets the container's end up after it has its addresses.
                Some(port) if link.header.flags.contains(LinkFlags::LowerUp) => waiting.push(port),
                Some(_) => {}
                None => self.name_sandbox(link, &links).await?,
            }
        }
        Ok(waiting)
    }

    /// Waits until a link has changed since the last [`Self::list`].
    pub async fn changed(&self) {
        self.cache.changed().await;
    }

    async fn name_sandbox(&self, port: &LinkMessage, links: &[&LinkMessage]) -> Result<(), NetlinkError> {
        let Some(id) = peer_namespace_of(port) else {
            return Ok(());
        };
        let keys = links.iter().filter_map(|link| alias_of(link)?.split(' ').next());
        let taken: BTreeSet<&Path> = keys.map(|key| Path::new(key.trim_start_matches(VAR))).collect();
        let of_others = links.iter().all(|link| peer_namespace_of(link) != Some(id) || alias_of(link).is_none());
        let taken = if of_others { taken } else { BTreeSet::new() };
        let Some(location) = locate(&self.netlink, [id].into(), &taken).await?.remove(&id) else {
            return Ok(());
        };
        let path = location.path.display().to_string();
        let key = Some(format!("{VAR}{path}")).filter(|key| Path::new(key).exists()).unwrap_or(path);
        let alias =
            SandboxAlias { key, addresses: Vec::new(), is_local: true, is_of_project: true, network: None, mac: None };
        self.netlink.set_alias(name_of(port), &alias.to_string()).await
    }
}

impl fmt::Debug for NewPorts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NewPorts").finish_non_exhaustive()
    }
}

/// Returns the adopted ports of all joined bridges.
///
/// # Errors
/// The kernel does not list its links.
pub async fn adopted(netlink: &Netlink) -> Result<Vec<DockerPort>, NetlinkError> {
    let links = netlink.all_links().await?;
    let bridges = joined_bridges(&Vec::from_iter(&links));
    let open = links.iter().filter(|link| link_group_of(link) == ADOPTED);
    Ok(open.filter_map(|link| DockerPort::of(link, &bridges)).collect())
}

/// Takes back the adoption of all ports, so that a later router finds them closed.
///
/// # Errors
/// The kernel does not list or change its links.
pub async fn give_up_all(netlink: &Netlink) -> Result<(), NetlinkError> {
    for link in netlink.all_links().await?.iter().filter(|link| is_claimed(link)) {
        netlink.set_group(name_of(link), 0).await?;
        netlink.set_alias(name_of(link), "").await?;
    }
    Ok(())
}

/// Returns whether the tables exist that keep new ports closed.
pub fn has_gate() -> bool {
    TABLES.into_iter().all(nftables::exists)
}

/// Returns the names of all containers' ports: weft's own, which have this prefix, and those of Docker that it adopts.
///
/// # Errors
/// The kernel does not list its links.
pub async fn with_own_ports(netlink: &Netlink, prefix: &str) -> Result<BTreeSet<String>, NetlinkError> {
    let links = netlink.all_links().await?;
    let ports = links.iter().filter(|link| name_of(link).starts_with(prefix) || is_claimed(link));
    Ok(ports.map(|link| name_of(link).to_owned()).collect())
}

/// Returns whether a link would be closed as a port of a joined bridge.
pub(crate) fn is_closed(link: &LinkMessage) -> bool {
    name_of(link).starts_with(DOCKER_PORT_PREFIX) && link_group_of(link) != ADOPTED
}
