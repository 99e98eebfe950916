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
mod other_links;
mod record;
pub(crate) mod restore;
pub mod tuning;

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;
use std::sync::Arc;

use rtnetlink::packet_route::link::{InfoData, InfoKind, InfoVeth, LinkAttribute, LinkMessage};
use rtnetlink::{LinkMessageBuilder, LinkUnspec, LinkVeth};
use tokio::sync::Mutex;
use tracing::warn;
use weft_api::Cidr;
use weft_wire::MacAddr;

pub(crate) use other_links::other_links;
use weft_wire::frame::ETHERNET_HEADER;

use crate::net::addresses::Route;
use crate::net::links::{
    checked, group_of, is_kind, mac_of, master_of, mtu_of, name_of, peer_namespace_of, peer_of, wait_until_forwarding,
};
use crate::net::netlink::NetlinkResultExt;
use crate::net::netns::{EnterError, NetNs, with_netlink};
use crate::sockets::datagrams::frames_per_train;
use crate::switch::fdb::fdb_keep;
use crate::switch::overlap::{ONE_ADDRESS, overlapping};
use crate::{Netlink, NetlinkError};

pub use error::AttachError;

/// The desired configuration of a container's interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttachSpec {
    /// The bridge it is plugged into.
    pub bridge: String,
    /// The name of the host's end: unique, and at most 15 bytes.
    pub host_ifname: String,
    /// The name of the container's end: `ethwe`, or what Docker wants.
    pub ifname: String,
    /// The MAC of the container's end, if it is made anew.
    pub mac: MacAddr,
    /// Its addresses, with the prefixes of their subnets. Those it has already stay.
    pub addresses: Vec<Cidr>,
    /// The network's MTU in bytes.
    pub mtu: u32,
    /// Whether to limit super-frames to what the router sends in one batch. This avoids a second, short batch for the
    /// remainder, but does not help when the kernel forwards the frames.
    pub trains: bool,
    /// Whether to route multicast through it (unless the container already has a multicast route).
    pub multicast_route: bool,
    /// The resolver's address, if the container needs a route to it.
    pub dns: Option<Ipv4Addr>,
    /// Rate limit in bits per second, for each direction; none leaves it unchanged.
    pub bandwidth: Option<u64>,
    /// Additional routes through it, as subnet and next hop. None replaces a route that the container has.
    pub routes: Vec<(Cidr, IpAddr)>,
    /// A note at the host's end, of at most 255 bytes.
    pub note: String,
    /// Whether frames that it sends may come back to it, see [`Netlink::reflect`].
    pub reflect: bool,
}

/// What interface a container has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attached {
    /// The MAC of the container's end: as asked for, or as it was.
    pub mac: MacAddr,
    /// The host's end: as asked for, or as it was if the container was attached already.
    pub host_ifname: String,
}

/// One interface of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InterfaceView {
    /// Its name in the container.
    pub name: String,
    /// Its MAC.
    pub mac: MacAddr,
    /// Its addresses with the prefixes of their subnets, without those IPv6 gives itself.
    pub addresses: Vec<Cidr>,
}

/// Attaches a container, or adds addresses to an attached one. Announces each address to the neighbours.
///
/// # Errors
/// [`AttachError`] says what to do; an interface that was not there before is gone again.
pub async fn attach(ns: &NetNs, spec: &AttachSpec) -> Result<Attached, AttachError> {
    let container = ns.try_clone().map_err(EnterError::Enter)?;
    let own = own_namespace(ns)?;
    let spec = spec.clone();
    let waiting = Arc::new(());
    let waited_for = Arc::downgrade(&waiting);
    let done = with_netlink(ns, async move |host, there| {
        let _alone = ALONE.lock().await;
        if waited_for.strong_count() == 0 {
            return Err(EnterError::BrokeOff.into());
        }
        let ends = Ends { host, there, own };
        let attempt = Attempt { ends, container, spec };
        attempt.run().await
    });
    let done = done.await;
    drop(waiting);
    done?
}

/// Removes addresses from a container's interface (all if `None`), and deletes the interface with the last one. Returns
/// the addresses removed. Succeeds if there is nothing to remove, and leaves alone an interface that [`attach`] would
/// not have created.
///
/// # Errors
/// If the namespace cannot be entered, or the kernel refuses.
pub async fn detach(ns: &NetNs, ifname: &str, addresses: Option<&[Cidr]>) -> Result<Vec<Cidr>, AttachError> {
    let own = own_namespace(ns)?;
    let ifname = ifname.to_owned();
    let wanted = addresses.map(<[_]>::to_vec);
    with_netlink(ns, async move |host, there| {
        let _alone = ALONE.lock().await;
        let ends = Ends { host, there, own };
        let there = &ends.there;
        match there.find_link(&ifname).await? {
            Some(link) if ends.host_end(&link).await?.is_some() => {}
            Some(_) | None => return Ok(Vec::new()),
        }
        let has = there.list_addresses(&ifname).await?;
        // An address is on a link once, whatever prefix it was given with at first.
        let goes =
            |has: &Cidr| wanted.as_ref().is_none_or(|wanted| wanted.iter().any(|cidr| cidr.addr() == has.addr()));
        let (removed, stay): (Vec<_>, Vec<_>) = has.into_iter().partition(goes);
        if stay.is_empty() {
            there.del_link(&ifname).await?;
        } else {
            record::strike(there, &ifname, &removed).await?;
            there.keep_secondary_addresses(&ifname).await?;
            for cidr in &removed {
                there.del_address(&ifname, *cidr).await?;
            }
        }
        Ok(removed)
    })
    .await?
}

/// A container's interfaces whose names have this prefix, in order.
///
/// # Errors
/// If the namespace cannot be entered, or the kernel refuses.
pub async fn inspect(ns: &NetNs, ifname_prefix: &str) -> Result<Vec<InterfaceView>, AttachError> {
    let prefix = ifname_prefix.to_owned();
    with_netlink(ns, async move |_, there| {
        let all = there.addresses_by_link().await?;
        let links = there.all_links().await?;
        let view = |link: &LinkMessage| {
            let addresses = all.iter().filter(|(index, _)| *index == link.header.index);
            Some(InterfaceView {
                name: name_of(link).to_owned(),
                mac: mac_of(link)?,
                addresses: addresses.map(|(_, cidr)| *cidr).collect(),
            })
        };
        let ours = links.iter().filter(|link| name_of(link).starts_with(&prefix));
        let mut views: Vec<InterfaceView> = ours.filter_map(view).collect();
        views.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(views)
    })
    .await?
}

/// Our own namespace, provided that the container's is different.
fn own_namespace(container: &NetNs) -> Result<NetNs, AttachError> {
    let own = NetNs::current().map_err(EnterError::Enter)?;
    if container.is_same(&own) {
        return Err(AttachError::HostNetwork);
    }
    Ok(own)
}

/// The two sides of a container's interface.
struct Ends {
    host: Netlink,
    there: Netlink,
    own: NetNs,
}

impl Ends {
    /// The host's end of a container's interface, if it has one.
    async fn host_end(&self, link: &LinkMessage) -> Result<Option<LinkMessage>, NetlinkError> {
        if !is_kind(link, &InfoKind::Veth) {
            return Ok(None);
        }
        // The peer's index is meaningful only in its own namespace.
        let namespace = peer_namespace_of(link);
        if namespace.is_none() || namespace != self.there.namespace_id(&self.own).await? {
            return Ok(None);
        }
        let links = self.host.all_links().await?;
        Ok(links.into_iter().find(|far| Some(far.header.index) == peer_of(link)))
    }
}

/// One attach, on a thread in the container's namespace.
struct Attempt {
    ends: Ends,
    container: NetNs,
    spec: AttachSpec,
}

impl Attempt {
    async fn run(&self) -> Result<Attached, AttachError> {
        let Ends { host, there, .. } = &self.ends;
        let bridge = self.bridge().await?;
        self.refuse_overlap().await?;
        if let Some(link) = there.find_link(&self.spec.ifname).await? {
            let host_ifname = self.adopt(&link, bridge).await?;
            return self.configure(host_ifname).await;
        }
        self.plug_in(bridge).await?;
        let done = self.finish().await;
        if done.is_err() {
            if let Err(error) = host.del_link(&self.spec.host_ifname).await {
                warn!(link = self.spec.host_ifname, %error, "cannot remove a partly configured interface");
            }
        }
        done
    }

    /// Overlaps with routes via a gateway are left to the user; those with weft's interfaces are checked elsewhere.
    async fn refuse_overlap(&self) -> Result<(), AttachError> {
        for addr in self.spec.addresses.iter().map(|cidr| cidr.addr()) {
            let ours = |through: &str| through.starts_with(OURS) || through == self.spec.ifname;
            let routes = overlapping(&self.ends.there, Cidr::of(addr, ONE_ADDRESS), ours).await?;
            if let Some(route) = routes.iter().find(|route| route.on_link) {
                return Err(AttachError::Overlap { addr, route: route.to_string() });
            }
        }
        Ok(())
    }

    async fn bridge(&self) -> Result<u32, AttachError> {
        match self.ends.host.find_link(&self.spec.bridge).await? {
            Some(link) if is_kind(&link, &InfoKind::Bridge) => Ok(link.header.index),
            Some(_) | None => Err(AttachError::NoBridge(self.spec.bridge.clone())),
        }
    }

    /// The host's end of an existing interface. If its bridge is gone, for example after a reset, it is connected to
    /// weft's bridge.
    async fn adopt(&self, link: &LinkMessage, bridge: u32) -> Result<String, AttachError> {
        let (bridge_name, ifname) = (&self.spec.bridge, &self.spec.ifname);
        let foreign = || AttachError::Foreign { ifname: ifname.clone(), bridge: bridge_name.clone() };
        let far = self.ends.host_end(link).await?.ok_or_else(foreign)?;
        let host_ifname = name_of(&far).to_owned();
        let host = &self.ends.host;
        match master_of(&far) {
            Some(master) if master == bridge && host_ifname.starts_with(OUR_PORTS) => {}
            // Somebody else made it and plugged it in.
            Some(master) if master == bridge => {
                let ours = &self.spec.host_ifname;
                host.rename(&host_ifname, ours).await?;
                host.set_group(ours, group_of(bridge_name)).await?;
                return Ok(ours.clone());
            }
            Some(_) => return Err(foreign()),
            None => {
                host.set_group(&host_ifname, group_of(bridge_name)).await?;
                host.set_master(&host_ifname, bridge_name).await?;
                host.set_up(&host_ifname).await?;
            }
        }
        Ok(host_ifname)
    }

    /// Creates both ends in their namespaces in one kernel operation.
    async fn plug_in(&self, bridge: u32) -> Result<(), AttachError> {
        let (host_ifname, ifname) = (&self.spec.host_ifname, &self.spec.ifname);
        if self.ends.host.exists(host_ifname).await? {
            return Err(AttachError::HostNameTaken(host_ifname.clone()));
        }
        let mut inside = LinkMessageBuilder::<LinkUnspec>::new()
            .name(checked(ifname)?)
            .address(self.spec.mac.to_bytes().to_vec())
            .mtu(self.spec.mtu)
            .setns_by_fd(self.container.as_fd().as_raw_fd());
        if self.spec.trains {
            let most = LinkAttribute::GsoMaxSegs(train_len(self.spec.mtu));
            inside = inside.append_extra_attribute(most);
        }
        let pair = LinkMessageBuilder::<LinkVeth>::new_with_info_kind(InfoKind::Veth)
            .name(checked(host_ifname)?)
            .mtu(self.spec.mtu)
            .controller(bridge)
            .append_extra_attribute(LinkAttribute::Group(group_of(&self.spec.bridge)))
            .set_info_data(InfoData::Veth(InfoVeth::Peer(inside.build())))
            .build();
        let added = self.ends.host.handle().link().add(pair).execute().await;
        Ok(added.to(|| format!("add the veth pair {host_ifname} and {ifname}"))?)
    }

    async fn finish(&self) -> Result<Attached, AttachError> {
        let host_ifname = &self.spec.host_ifname;
        self.ends.host.set_no_own_addresses(host_ifname).await?;
        self.ends.host.set_up(host_ifname).await?;
        self.configure(host_ifname.clone()).await
    }

    /// Applies the settings that a repeated attach may also change.
    async fn configure(&self, host_ifname: String) -> Result<Attached, AttachError> {
        let Ends { host, there, .. } = &self.ends;
        let (spec, ifname) = (&self.spec, &self.spec.ifname);
        if spec.addresses.iter().any(|cidr| cidr.addr().is_ipv6()) {
            switch_ipv6_on(ifname)?;
        }
        for cidr in &spec.addresses {
            there.add_address(ifname, *cidr).await?;
        }
        if let Some(bits) = spec.bandwidth {
            host.limit(&host_ifname, bits).await?;
            there.limit(ifname, bits).await?;
        }
        there.set_up(ifname).await?;
        let link = there.link(ifname).await?;
        if mtu_of(&link).is_some_and(|mtu| mtu > spec.mtu) {
            there.set_mtu(ifname, spec.mtu).await?;
        }
        let mac = mac_of(&link).ok_or_else(|| AttachError::NoMac(ifname.clone()))?;
        self.add_routes(link.header.index).await?;
        host.set_note(&host_ifname, &spec.note).await?;
        host.allow_big_tcp(&host_ifname).await;
        if spec.reflect {
            host.reflect(&host_ifname).await?;
        }
        record::add(there, mac, spec).await?;

        wait_until_forwarding(host, &host_ifname).await;
        fdb_keep(host, mac, &host_ifname).await?;
        // The container is reachable without this, but neighbours with a stale entry need longer.
        if let Err(error) = there.announce(ifname, mac).await {
            warn!(ifname, %error, "the container's addresses were not announced by ARP");
        }
        Ok(Attached { mac, host_ifname })
    }

    async fn add_routes(&self, index: u32) -> Result<(), NetlinkError> {
        let there = &self.ends.there;
        let route = |subnet, gateway| Route::new(subnet, gateway, index);
        if self.spec.multicast_route {
            let multicast = route(multicast_range(), None);
            there.add_missing_route(multicast).await?;
        }
        if let Some(dns) = self.spec.dns {
            there.add_missing_route(route(Cidr::of(dns.into(), 32), None)).await?;
        }
        for (subnet, gateway) in &self.spec.routes {
            there.add_missing_route(route(*subnet, Some(*gateway))).await?;
        }
        Ok(())
    }
}

/// Whether the kernel has IPv6: not so if it was started with `ipv6.disable=1`.
pub fn has_ipv6() -> bool {
    Path::new("/proc/sys/net/ipv6").exists()
}

/// Docker disables IPv6 in a container if none of its Docker networks has it. Call this in the container's namespace.
fn switch_ipv6_on(ifname: &str) -> Result<(), AttachError> {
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

/// How many TCP segments at this MTU make a super-frame that fills one batch to another host.
fn train_len(mtu: u32) -> u32 {
    // At most `MAX_TRAIN`.
    frames_per_train(mtu as usize + ETHERNET_HEADER) as u32
}

/// All multicast addresses of IPv4.
fn multicast_range() -> Cidr {
    Cidr::of(Ipv4Addr::new(224, 0, 0, 0).into(), 4)
}

/// Held during an attach or detach; their runtimes have nothing else to do while waiting for it.
static ALONE: Mutex<()> = Mutex::const_new(());
/// The name, or name prefix, of weft's interfaces in a container.
const OURS: &str = "ethwe";
/// The name prefix of the host ends that weft creates.
const OUR_PORTS: &str = "weft";

#[cfg(test)]
mod tests;
