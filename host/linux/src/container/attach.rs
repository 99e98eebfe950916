//! A container's interface: a veth pair with one end in the container, the other a port of the
//! bridge.
//!
//! ```text
//!   container's namespace │ host's namespace
//!                 ethwe ──┼── weftpl… ── bridge
//! ```
//!
//! Here a container is just a network namespace. Each operation runs on its own thread, one at a time per process. Once
//! started it runs to completion, even if its caller is gone; if cancelled earlier, it never starts. So a [`detach`]
//! after a cancelled [`attach`] finds everything that was created.
//!
//! Invariant: a failed [`attach`] leaves no interface behind that was not there before.

pub mod by_engine;
mod error;
mod record;
pub(crate) mod restore;
pub mod tuning;

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;
use std::sync::Arc;

use rtnetlink::packet_route::RouteNetlinkMessage::NewLink;
use rtnetlink::packet_route::link::{InfoData, InfoKind, InfoVeth, LinkAttribute, LinkMessage};
use rtnetlink::{LinkMessageBuilder, LinkUnspec, LinkVeth};
use tokio::sync::Mutex;
use tracing::warn;
use weft_api::Cidr;
use weft_api::interface::InterfaceOptions;
use weft_wire::MacAddr;
use weft_wire::frame::ETHERNET_HEADER;

use crate::net::addresses::Route;
use crate::net::links::{
    checked_link_name, group_for_bridge, is_kind, mac_of, master_of, mtu_of, name_of, peer_namespace_of, peer_of,
    wait_until_forwarding,
};
use crate::net::netlink::NetlinkResultExt;
use crate::net::netns::{EnterError, NetNs, with_netlink};
use crate::sockets::datagrams::frames_per_train;
use crate::switch::fdb::fdb_pin;
use crate::switch::overlap::{SINGLE_ADDRESS_PREFIX, overlapping};
use crate::{Netlink, NetlinkError};

pub use error::AttachError;

/// The desired configuration of a container's interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttachSpec {
    /// The name of the bridge that the interface is plugged into.
    pub bridge: String,
    /// The name of the host's end: unique, and at most 15 bytes.
    pub host_ifname: String,
    /// The name of the container's end: `ethwe`, or what Docker wants.
    pub ifname: String,
    /// The MAC of the container's end. An existing interface keeps its own.
    pub mac: MacAddr,
    /// The addresses to add, with the prefix lengths of their subnets. Existing addresses stay.
    pub addresses: Vec<Cidr>,
    /// The network's MTU in bytes.
    pub mtu: u32,
    /// True to limit super-frames to one train, which is what the router sends in one system call. This avoids a
    /// second, short train for the remainder, but does not help when the kernel forwards the frames.
    pub trains: bool,
    /// The options of the interface.
    pub options: InterfaceOptions,
    /// The address of the network's resolver, if it has one.
    pub resolver: Option<Ipv4Addr>,
    /// Additional routes through the interface, as subnet and next hop. They never replace a route that the container
    /// has.
    pub routes: Vec<(Cidr, IpAddr)>,
    /// The alias of the host's end, of at most 255 bytes.
    pub alias: String,
    /// True to enable hairpin mode, so that the container's frames can return to it; see [`Netlink::enable_hairpin`].
    pub hairpin: bool,
}

impl AttachSpec {
    /// Returns the resolver's address if the container gets a route to it.
    fn routed_resolver(&self) -> Option<Ipv4Addr> {
        if self.options.dns { self.resolver } else { None }
    }
}

/// The interface that a container has after [`attach`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attached {
    /// The MAC of the container's end: the requested one, or the existing one if the container was already attached.
    pub mac: MacAddr,
    /// The name of the host's end: the requested one, or the existing one if the container was already attached.
    pub host_ifname: String,
    /// True if the interface is new, or has got another rate limit or a route to multicast groups or the resolver.
    pub has_new_settings: bool,
}

/// The name, MAC and addresses of a container's interface, as [`inspect`] reads them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterfaceView {
    /// The interface's name in the container.
    pub name: String,
    /// The interface's MAC address.
    pub mac: MacAddr,
    /// The interface's addresses with their prefix lengths, except those that IPv6 assigns automatically.
    pub addresses: Vec<Cidr>,
}

/// Attaches a container, or adds addresses to an attached one. Announces each address to the neighbours.
///
/// # Errors
/// See [`AttachError`]. An interface that this call created is removed again.
pub async fn attach(ns: &NetNs, spec: &AttachSpec) -> Result<Attached, AttachError> {
    let container = ns.try_clone().map_err(EnterError::Enter)?;
    let host_ns = host_namespace(ns)?;
    let spec = spec.clone();
    // Dropped if the caller cancels, so that an attach that is still waiting for the lock never starts.
    let caller = Arc::new(());
    let weak_caller = Arc::downgrade(&caller);
    let result = with_netlink(ns, async move |host, inside| {
        let _lock = ATTACH_LOCK.lock().await;
        if weak_caller.strong_count() == 0 {
            return Err(EnterError::Aborted.into());
        }
        let namespaces = Namespaces { host, inside, host_ns };
        Attempt { namespaces, container, spec }.run().await
    })
    .await;
    drop(caller);
    result?
}

/// Removes addresses from a container's interface (all if `None`), and deletes the interface with the last one. Returns
/// the addresses removed. Succeeds if there is nothing to remove, and leaves alone an interface that [`attach`] would
/// not have created.
///
/// # Errors
/// If the namespace cannot be entered, or the kernel refuses.
pub async fn detach(ns: &NetNs, ifname: &str, addresses: Option<&[Cidr]>) -> Result<Vec<Cidr>, AttachError> {
    let host_ns = host_namespace(ns)?;
    let ifname = ifname.to_owned();
    let wanted = addresses.map(<[_]>::to_vec);
    with_netlink(ns, async move |host, inside| {
        let _lock = ATTACH_LOCK.lock().await;
        let namespaces = Namespaces { host, inside, host_ns };
        let inside = &namespaces.inside;
        match inside.find_link(&ifname).await? {
            Some(link) if namespaces.host_end(&link).await?.is_some() => {}
            Some(_) | None => return Ok(Vec::new()),
        }
        let current = inside.list_addresses(&ifname).await?;
        // Prefix lengths are not compared: an address is on a link only once.
        let (removed, remaining): (Vec<_>, Vec<_>) = current.into_iter().partition(|address| {
            wanted.as_ref().is_none_or(|wanted| wanted.iter().any(|cidr| cidr.addr() == address.addr()))
        });
        if remaining.is_empty() {
            inside.del_link(&ifname).await?;
        } else {
            record::remove_addresses(inside, &ifname, &removed).await?;
            inside.keep_secondary_addresses(&ifname).await?;
            for cidr in &removed {
                inside.del_address(&ifname, *cidr).await?;
            }
        }
        Ok(removed)
    })
    .await?
}

/// Lists a container's interfaces whose names have this prefix, sorted by name.
///
/// # Errors
/// If the namespace cannot be entered, or the kernel refuses.
pub async fn inspect(ns: &NetNs, ifname_prefix: &str) -> Result<Vec<InterfaceView>, AttachError> {
    let prefix = ifname_prefix.to_owned();
    with_netlink(ns, async move |_, inside| {
        let all_addresses = inside.addresses_by_link().await?;
        let links = inside.all_links().await?;
        let mut views = Vec::new();
        for link in links.iter().filter(|link| {
            name_of(link).starts_with(&prefix) || (prefix == INTERFACE_PREFIX && by_engine::is_of_project(link))
        }) {
            let Some(mac) = mac_of(link) else { continue };
            let addresses =
                all_addresses.iter().filter(|(index, _)| *index == link.header.index).map(|(_, cidr)| *cidr).collect();
            views.push(InterfaceView { name: name_of(link).to_owned(), mac, addresses });
        }
        views.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(views)
    })
    .await?
}

/// Opens this thread's namespace as the host's. Fails if the container shares it.
fn host_namespace(container: &NetNs) -> Result<NetNs, AttachError> {
    let host_ns = NetNs::current().map_err(EnterError::Enter)?;
    if container.is_same(&host_ns) {
        return Err(AttachError::HostNetwork);
    }
    Ok(host_ns)
}

/// Netlink sockets in the host's and in a container's namespace.
struct Namespaces {
    host: Netlink,
    inside: Netlink,
    host_ns: NetNs,
}

impl Namespaces {
    /// Returns the host's end of a container's interface, if it has one.
    async fn host_end(&self, link: &LinkMessage) -> Result<Option<LinkMessage>, NetlinkError> {
        if !is_kind(link, &InfoKind::Veth) {
            return Ok(None);
        }
        // The peer's index is meaningful only in its own namespace.
        let namespace = peer_namespace_of(link);
        if namespace.is_none() || namespace != self.inside.namespace_id(&self.host_ns).await? {
            return Ok(None);
        }
        let links = self.host.all_links().await?;
        Ok(links.into_iter().find(|host_end| Some(host_end.header.index) == peer_of(link)))
    }
}

/// A single attach operation, which runs on a thread in the container's namespace.
struct Attempt {
    namespaces: Namespaces,
    container: NetNs,
    spec: AttachSpec,
}

impl Attempt {
    async fn run(&self) -> Result<Attached, AttachError> {
        let Namespaces { host, inside, .. } = &self.namespaces;
        let bridge = self.bridge_index().await?;
        self.refuse_overlap().await?;
        if let Some(link) = inside.find_link(&self.spec.ifname).await? {
            let host_ifname = self.adopt(&link, bridge).await?;
            return self.configure(host_ifname).await;
        }
        self.create_pair(bridge).await?;
        let result = self.configure_new().await;
        if result.is_err()
            && let Err(error) = host.del_link(&self.spec.host_ifname).await
        {
            warn!(link = self.spec.host_ifname, %error, "cannot remove a partly configured interface");
        }
        result
    }

    /// Refuses an address that lies in a subnet of another interface of the container. Overlaps with routes via a
    /// gateway are left to the user; those with weft's interfaces are checked elsewhere.
    async fn refuse_overlap(&self) -> Result<(), AttachError> {
        for addr in self.spec.addresses.iter().map(|cidr| cidr.addr()) {
            let routes = overlapping(&self.namespaces.inside, Cidr::of(addr, SINGLE_ADDRESS_PREFIX), |link| {
                link.starts_with(INTERFACE_PREFIX) || link == self.spec.ifname
            })
            .await?;
            if let Some(route) = routes.iter().find(|route| route.on_link) {
                return Err(AttachError::Overlap { addr, route: route.to_string() });
            }
        }
        Ok(())
    }

    async fn bridge_index(&self) -> Result<u32, AttachError> {
        match self.namespaces.host.find_link(&self.spec.bridge).await? {
            Some(link) if is_kind(&link, &InfoKind::Bridge) => Ok(link.header.index),
            Some(_) | None => Err(AttachError::NoBridge(self.spec.bridge.clone())),
        }
    }

    /// Adopts an existing interface, and returns the name of its host end. If its bridge is gone, for example after a
    /// reset, it is connected to weft's bridge.
    async fn adopt(&self, link: &LinkMessage, bridge: u32) -> Result<String, AttachError> {
        let AttachSpec { bridge: bridge_name, ifname, .. } = &self.spec;
        let foreign = || AttachError::Foreign { ifname: ifname.clone(), bridge: bridge_name.clone() };
        let host_end = self.namespaces.host_end(link).await?.ok_or_else(foreign)?;
        let host_ifname = name_of(&host_end).to_owned();
        let host = &self.namespaces.host;
        match master_of(&host_end) {
            Some(master) if master == bridge && host_ifname.starts_with(HOST_END_PREFIX) => {}
            // Another program created the interface and plugged it into the bridge.
            Some(master) if master == bridge => {
                let ours = &self.spec.host_ifname;
                host.rename(&host_ifname, ours).await?;
                host.set_group(ours, group_for_bridge(bridge_name)).await?;
                return Ok(ours.clone());
            }
            Some(_) => return Err(foreign()),
            None => {
                host.set_group(&host_ifname, group_for_bridge(bridge_name)).await?;
                host.set_master(&host_ifname, bridge_name).await?;
                host.set_up(&host_ifname).await?;
            }
        }
        Ok(host_ifname)
    }

    /// Creates both ends in their namespaces in one kernel operation.
    async fn create_pair(&self, bridge: u32) -> Result<(), AttachError> {
        let AttachSpec { host_ifname, ifname, .. } = &self.spec;
        if self.namespaces.host.exists(host_ifname).await? {
            return Err(AttachError::HostNameTaken(host_ifname.clone()));
        }
        let mut peer = LinkMessageBuilder::<LinkUnspec>::new()
            .name(checked_link_name(ifname)?)
            .address(self.spec.mac.to_bytes().to_vec())
            .mtu(self.spec.mtu)
            .setns_by_fd(self.container.as_fd().as_raw_fd());
        if self.spec.trains {
            let max_segments = LinkAttribute::GsoMaxSegs(train_len(self.spec.mtu));
            peer = peer.append_attribute(max_segments);
        }
        let pair = LinkMessageBuilder::<LinkVeth>::new_with_info_kind(InfoKind::Veth)
            .name(checked_link_name(host_ifname)?)
            .mtu(self.spec.mtu)
            .controller(bridge)
            .link_group(group_for_bridge(&self.spec.bridge))
            .set_info_data(InfoData::Veth(vec![InfoVeth::Peer(peer.build())]))
            .build();
        let added = self.namespaces.host.create(NewLink(pair)).await;
        Ok(added.to(|| format!("add the veth pair {host_ifname} and {ifname}"))?)
    }

    async fn configure_new(&self) -> Result<Attached, AttachError> {
        quieten_ipv6(&self.spec.ifname);
        let host_ifname = &self.spec.host_ifname;
        self.namespaces.host.disable_ipv6_address_generation(host_ifname).await?;
        self.namespaces.host.set_up(host_ifname).await?;
        self.configure(host_ifname.clone()).await
    }

    /// Applies the settings that a repeated attach may also change.
    async fn configure(&self, host_ifname: String) -> Result<Attached, AttachError> {
        let Namespaces { host, inside, .. } = &self.namespaces;
        let spec = &self.spec;
        let ifname = &spec.ifname;
        if spec.addresses.iter().any(|cidr| cidr.addr().is_ipv6()) {
            enable_ipv6(ifname)?;
        }
        for cidr in &spec.addresses {
            inside.add_address(ifname, *cidr).await?;
        }
        if let Some(bits) = spec.options.bandwidth {
            host.set_rate_limit(&host_ifname, bits).await?;
            inside.set_rate_limit(ifname, bits).await?;
        }

        inside.set_up(ifname).await?;
        let link = inside.link(ifname).await?;
        if mtu_of(&link).is_some_and(|mtu| mtu > spec.mtu) {
            inside.set_mtu(ifname, spec.mtu).await?;
        }
        let mac = mac_of(&link).ok_or_else(|| AttachError::NoMac(ifname.clone()))?;
        self.add_routes(link.header.index).await?;

        host.set_alias(&host_ifname, &spec.alias).await?;
        host.allow_big_tcp(&host_ifname).await;
        if spec.hairpin {
            host.enable_hairpin(&host_ifname).await?;
        }
        let has_new_settings = record::add(inside, mac, spec).await?;

        wait_until_forwarding(host, &host_ifname).await;
        fdb_pin(host, mac, &host_ifname).await?;
        // The container is reachable without this, but neighbours with a stale entry need longer.
        if let Err(error) = inside.announce(ifname, mac).await {
            warn!(ifname, %error, "the container's addresses were not announced by ARP");
        }
        Ok(Attached { mac, host_ifname, has_new_settings })
    }

    async fn add_routes(&self, index: u32) -> Result<(), NetlinkError> {
        let inside = &self.namespaces.inside;
        if self.spec.options.multicast_route {
            inside.add_missing_route(Route::new(multicast_range(), None, index)).await?;
        }
        if let Some(dns) = self.spec.routed_resolver() {
            inside.add_missing_route(Route::new(Cidr::of(dns.into(), 32), None, index)).await?;
        }
        for (subnet, gateway) in &self.spec.routes {
            inside.add_missing_route(Route::new(*subnet, Some(*gateway), index)).await?;
        }
        Ok(())
    }
}

/// Returns whether the kernel has IPv6. It does not if it was started with `ipv6.disable=1`.
pub fn has_ipv6() -> bool {
    Path::new("/proc/sys/net/ipv6").exists()
}

/// Enables IPv6 on an interface: Docker disables it in a container if none of its Docker networks has it. Call this in
/// the container's namespace.
fn enable_ipv6(ifname: &str) -> Result<(), AttachError> {
    let conf = Path::new("/proc/sys/net/ipv6/conf").join(ifname);
    // The kernel takes IPv6 off a link whose MTU is too small for it.
    if has_ipv6() && !conf.exists() {
        return Err(AttachError::MtuForIpv6(ifname.to_owned()));
    }
    let disabled = conf.join("disable_ipv6");
    let failed = |source| AttachError::Ipv6 { ifname: ifname.to_owned(), source };
    if fs::read_to_string(&disabled).map_err(failed)?.trim() != "0" {
        fs::write(&disabled, "0").map_err(failed)?;
    }
    // As for IPv4, setting the MAC announces the addresses to neighbours, see `arp.rs`.
    if let Err(error) = fs::write(conf.join("ndisc_notify"), "1") {
        warn!(ifname, %error, "the container's IPv6 addresses are not announced");
    }
    Ok(())
}

/// Keeps a new interface from flooding all hosts: its link-local address is as unique as its MAC, and a router that
/// appears later advertises itself. Call this in the container's namespace.
fn quieten_ipv6(ifname: &str) {
    for (setting, value) in [("accept_dad", "0"), ("router_solicitations", "1")] {
        // The kernel may lack IPv6, or the settings may be read-only.
        let _ = fs::write(format!("/proc/sys/net/ipv6/conf/{ifname}/{setting}"), value);
    }
}

/// Returns the number of TCP segments at this MTU that fill one train to another host.
fn train_len(mtu: u32) -> u32 {
    // At most `MAX_TRAIN`.
    frames_per_train(mtu as usize + ETHERNET_HEADER) as u32
}

/// Returns the subnet of all IPv4 multicast addresses.
fn multicast_range() -> Cidr {
    Cidr::of(Ipv4Addr::new(224, 0, 0, 0).into(), 4)
}

/// The lock that serialises attaches, detaches and repairs. Their runtimes have nothing else to do while waiting for
/// it.
static ATTACH_LOCK: Mutex<()> = Mutex::const_new(());
/// The name, or name prefix, of weft's interfaces in a container.
const INTERFACE_PREFIX: &str = "ethwe";
/// The name prefix of the host ends that weft creates.
const HOST_END_PREFIX: &str = "weft";

#[cfg(test)]
mod tests;
