//! Links: bridges, veth pairs, and the settings that all links have.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use nix::errno::Errno;
use rtnetlink::packet_route::RouteNetlinkMessage::{DelLink, GetLink, GetNsId, NewLink, NewNsId, SetLink};
use rtnetlink::packet_route::link::{
    AfSpecInet6, AfSpecUnspec, BridgePortState, In6AddrGenMode, InfoBridgePort, InfoKind, InfoPortData, LinkAttribute,
    LinkExtMask, LinkInfo, LinkMessage,
};
use rtnetlink::packet_route::nsid::{NsIdAttribute, NsIdMessage};
use rtnetlink::{LinkBridge, LinkBridgePort, LinkMessageBuilder, LinkUnspec, LinkVeth};
use weft_rules::tables::docker_bridges::DOCKER_PORT_PREFIX;
use weft_wire::MacAddr;

use crate::net::netlink::{NetlinkResultExt, attribute, reply};
use crate::net::netns::NetNs;
use crate::{Netlink, NetlinkError};

impl Netlink {
    /// Creates a bridge that floods multicast to all ports and runs no spanning tree. The bridge starts down.
    ///
    /// # Errors
    /// A link of this name exists, or the kernel cannot create bridges.
    pub async fn add_bridge(&self, name: &str) -> Result<(), NetlinkError> {
        let bridge = LinkMessageBuilder::<LinkBridge>::new(checked_link_name(name)?).mcast_snooping(false).build();
        let added = self.create(NewLink(bridge)).await;
        added.to(|| format!("add the bridge {name}"))
    }

    /// Recreates a deleted bridge, with its former index if that is still free.
    pub(crate) async fn add_bridge_again(&self, name: &str, index: Option<u32>) -> Result<(), NetlinkError> {
        if let Some(index) = index {
            let bridge = LinkMessageBuilder::<LinkBridge>::new(checked_link_name(name)?).ifindex(index);
            let added = self.create(NewLink(bridge.build())).await;
            if added.is_ok() {
                return Ok(());
            }
        }
        self.add_bridge(name).await
    }

    /// Creates a veth pair: frames sent into one end come out of the other. Both ends start down.
    ///
    /// # Errors
    /// A link with one of these names exists, or the kernel cannot create veth pairs.
    pub async fn add_veth(&self, name: &str, peer: &str) -> Result<(), NetlinkError> {
        let pair = LinkVeth::new(checked_link_name(name)?, checked_link_name(peer)?).build();
        let added = self.create(NewLink(pair)).await;
        added.to(|| format!("add the veth pair {name} and {peer}"))
    }

    /// Deletes a link; deleting one end of a veth pair deletes both. Succeeds if there is no such link.
    pub async fn del_link(&self, name: &str) -> Result<(), NetlinkError> {
        let Some(link) = self.find_link(name).await? else {
            return Ok(());
        };
        self.del_link_by_index(link.header.index, || format!("delete the link {name}")).await
    }

    /// Deletes the link with this index, if there is one.
    pub(crate) async fn del_link_by_index(
        &self,
        index: u32,
        action: impl FnOnce() -> String,
    ) -> Result<(), NetlinkError> {
        self.modify(DelLink(LinkUnspec::new_with_ifindex(index).build())).await.to_unless(Errno::ENODEV, action)
    }

    /// Moves a link into another namespace, where it is down and without addresses.
    ///
    /// # Errors
    /// There is no such link, or the other namespace has a link of the same name.
    pub async fn set_ns(&self, name: &str, ns: &NetNs) -> Result<(), NetlinkError> {
        let fd = ns.as_fd().as_raw_fd();
        let change = change(name)?.setns_by_fd(fd);
        self.apply(change, || format!("move the link {name} to another network namespace")).await
    }

    /// Brings a link up.
    pub async fn set_up(&self, name: &str) -> Result<(), NetlinkError> {
        let change = change(name)?.up();
        self.apply(change, || format!("bring the link {name} up")).await
    }

    /// Takes a link down.
    pub(crate) async fn set_down(&self, name: &str) -> Result<(), NetlinkError> {
        let change = change(name)?.down();
        self.apply(change, || format!("take the link {name} down")).await
    }

    /// Sets a link's group. The group of a container's host end identifies its bridge, so that it can be reconnected.
    pub(crate) async fn set_group(&self, name: &str, group: u32) -> Result<(), NetlinkError> {
        let change = change(name)?.link_group(group);
        self.apply(change, || format!("set the group of the link {name}")).await
    }

    /// Assigns containers' host ends to bridges by setting their link groups. `bridges` maps the name of a host end to
    /// the name of its bridge. The reconciler then moves the ends. Docker's own ports keep their group, which opens them.
    ///
    /// # Errors
    /// The kernel refuses to list or change the links.
    pub async fn assign_ends(&self, bridges: &BTreeMap<&str, &str>) -> Result<(), NetlinkError> {
        for link in self.all_links().await? {
            let Some(bridge) = bridges.get(name_of(&link)) else {
                continue;
            };
            let group = group_for_bridge(bridge);
            if group != link_group_of(&link) && !name_of(&link).starts_with(DOCKER_PORT_PREFIX) {
                self.set_group(name_of(&link), group).await?;
            }
        }
        Ok(())
    }

    /// Makes a link a port of a bridge.
    pub async fn set_master(&self, name: &str, bridge: &str) -> Result<(), NetlinkError> {
        let bridge_index = self.link_index(bridge).await?;
        let change = change(name)?.controller(bridge_index);
        self.apply(change, || format!("make the link {name} a port of {bridge}")).await
    }

    /// Returns the names of all ports of a bridge.
    pub async fn list_ports(&self, bridge: &str) -> Result<BTreeSet<String>, NetlinkError> {
        let bridge = self.link_index(bridge).await?;
        self.names_of(|link| master_of(link) == Some(bridge)).await
    }

    /// Renames a link. Before Linux 6.2, a link that is up goes down for a moment.
    ///
    /// # Errors
    /// There is no such link, or the new name is taken.
    pub async fn rename(&self, name: &str, new: &str) -> Result<(), NetlinkError> {
        match self.set_name(name, new).await {
            Err(error) if error.errno() == Some(Errno::EBUSY) => {
                self.set_down(name).await?;
                self.set_name(name, new).await?;
                self.set_up(new).await
            }
            result => result,
        }
    }

    async fn set_name(&self, name: &str, new: &str) -> Result<(), NetlinkError> {
        let index = self.link_index(name).await?;
        let change = LinkUnspec::new_with_ifindex(index).name(checked_link_name(new)?).build();
        self.modify(SetLink(change)).await.to(|| format!("rename the link {name} to {new}"))
    }

    /// Sets a link's MAC address.
    ///
    /// # Errors
    /// There is no such link, or the kernel rejects the address.
    pub async fn set_mac(&self, name: &str, mac: MacAddr) -> Result<(), NetlinkError> {
        let change = change(name)?.address(mac.to_bytes().to_vec());
        self.apply(change, || format!("set the MAC of {name}")).await
    }

    /// Sets a link's MTU: the length of the longest frame that it sends, in bytes without the Ethernet header.
    ///
    /// # Errors
    /// There is no such link, or it does not support this MTU.
    pub async fn set_mtu(&self, name: &str, mtu: u32) -> Result<(), NetlinkError> {
        let change = change(name)?.mtu(mtu);
        self.apply(change, || format!("set the MTU of {name} to {mtu}")).await
    }

    /// Sets a link's alias, a text of at most 255 bytes that the kernel stores without interpreting it.
    ///
    /// # Errors
    /// There is no such link, or the alias is too long.
    pub async fn set_alias(&self, name: &str, alias: &str) -> Result<(), NetlinkError> {
        let change = change(name)?.alias(alias);
        self.apply(change, || format!("set the alias of the link {name}")).await
    }

    /// Enables hairpin mode on a port: a backend that connects to its own service may receive its own request.
    ///
    /// # Errors
    /// There is no such link, or it is not a bridge port.
    pub async fn enable_hairpin(&self, port: &str) -> Result<(), NetlinkError> {
        let options = LinkBridgePort::new(self.link_index(port).await?).hairpin(true);
        self.set_port(options, || format!("switch on hairpin mode of the bridge port {port}")).await
    }

    /// Applies the bridge port options in `port`.
    pub(crate) async fn set_port(
        &self,
        port: LinkMessageBuilder<LinkBridgePort>,
        action: impl FnOnce() -> String,
    ) -> Result<(), NetlinkError> {
        self.modify(NewLink(port.build())).await.to(action)
    }

    /// Returns a link's MTU in bytes.
    ///
    /// # Errors
    /// There is no such link.
    pub async fn mtu(&self, name: &str) -> Result<u32, NetlinkError> {
        Ok(mtu_of(&self.link(name).await?).unwrap_or_default())
    }

    /// Returns a link's alias, which is empty if none is set; `None` if there is no such link.
    pub async fn alias(&self, name: &str) -> Result<Option<String>, NetlinkError> {
        let link = self.find_link(name).await?;
        Ok(link.map(|link| alias_of(&link).unwrap_or_default().to_owned()))
    }

    /// Returns the names of all links whose alias starts with `prefix`.
    pub async fn list_links_by_alias_prefix(&self, prefix: &str) -> Result<Vec<String>, NetlinkError> {
        self.names_of(|link| alias_of(link).is_some_and(|alias| alias.starts_with(prefix))).await
    }

    /// Returns the aliases of all links whose name starts with `prefix`.
    pub async fn list_aliases(&self, prefix: &str) -> Result<Vec<String>, NetlinkError> {
        let links = self.all_links().await?;
        let matching = links.iter().filter(|link| name_of(link).starts_with(prefix));
        Ok(matching.filter_map(alias_of).map(str::to_owned).collect())
    }

    /// Stops the kernel from generating IPv6 addresses for a link. Succeeds on a kernel without IPv6.
    pub async fn disable_ipv6_address_generation(&self, name: &str) -> Result<(), NetlinkError> {
        let mode = AfSpecInet6::AddrGenMode(In6AddrGenMode::None);
        let attribute = LinkAttribute::AfSpecUnspec(vec![AfSpecUnspec::Inet6(vec![mode])]);
        let change = change(name)?.append_attribute(attribute);
        match self.apply(change, || format!("turn automatic IPv6 addresses of {name} off")).await {
            Err(error) if error.errno() == Some(Errno::EAFNOSUPPORT) => Ok(()),
            result => result,
        }
    }

    /// Returns the interface index of a link.
    pub async fn link_index(&self, name: &str) -> Result<u32, NetlinkError> {
        self.link(name).await.map(|link| link.header.index)
    }

    /// Returns whether there is a link of this name.
    pub async fn exists(&self, name: &str) -> Result<bool, NetlinkError> {
        self.find_link(name).await.map(|link| link.is_some())
    }

    /// Returns the sorted names of all links whose name starts with `prefix`.
    pub async fn list_links(&self, prefix: &str) -> Result<Vec<String>, NetlinkError> {
        let mut names: Vec<String> = self.names_of(|link| name_of(link).starts_with(prefix)).await?;
        names.sort_unstable();
        Ok(names)
    }

    /// Returns the names of the links for which `wanted` is true.
    async fn names_of<C: FromIterator<String>>(
        &self,
        wanted: impl Fn(&LinkMessage) -> bool,
    ) -> Result<C, NetlinkError> {
        let links = self.all_links().await?.into_iter().filter(wanted);
        Ok(links.map(|link| name_of(&link).to_owned()).collect())
    }

    /// Returns the id by which this namespace refers to another, if it has one.
    pub(crate) async fn namespace_id(&self, ns: &NetNs) -> Result<Option<i32>, NetlinkError> {
        let mut query = NsIdMessage::default();
        query.attributes.push(NsIdAttribute::Fd(ns.as_fd().as_raw_fd() as u32));
        let reply = self.request(GetNsId(query), 0).await.to(|| "read the id of a network namespace".to_owned())?;
        let Some(NewNsId(reply)) = reply else {
            return Ok(None);
        };
        let id = attribute!(reply.attributes, NsIdAttribute::Id(id) => *id);
        // The kernel reports -1 for a namespace without an id.
        Ok(id.filter(|id| *id >= 0))
    }

    pub(crate) async fn all_links(&self) -> Result<Vec<LinkMessage>, NetlinkError> {
        // Nothing reads the counters, and parsing them takes time.
        let mut query = LinkMessage::default();
        query.attributes.push(LinkAttribute::ExtMask(LinkExtMask::SkipStats));
        self.dump(GetLink(query), reply!(NewLink)).await.to(|| "list the links".to_owned())
    }

    pub(crate) async fn link(&self, name: &str) -> Result<LinkMessage, NetlinkError> {
        let found = self.find_link(name).await?;
        found.ok_or_else(|| NetlinkError::NoLink(name.to_owned()))
    }

    pub(crate) async fn find_link(&self, name: &str) -> Result<Option<LinkMessage>, NetlinkError> {
        let found = self.get_link(LinkUnspec::new_with_name(checked_link_name(name)?)).await;
        found.to_unless(Errno::ENODEV, || format!("look for the link {name}"))
    }

    /// Returns the link with this index, if there is one.
    pub(crate) async fn link_by_index(&self, index: u32) -> Result<Option<LinkMessage>, NetlinkError> {
        let found = self.get_link(LinkUnspec::new_with_ifindex(index)).await;
        found.to_unless(Errno::ENODEV, || format!("look for the link {index}"))
    }

    async fn get_link(&self, query: LinkMessageBuilder<LinkUnspec>) -> Result<Option<LinkMessage>, rtnetlink::Error> {
        Ok(self.request(GetLink(query.build()), 0).await?.and_then(reply!(NewLink)))
    }

    /// Applies a [`change`] to an existing link.
    pub(crate) async fn apply(
        &self,
        change: LinkMessageBuilder<LinkUnspec>,
        action: impl FnOnce() -> String,
    ) -> Result<(), NetlinkError> {
        let change = change.build();
        let name = name_of(&change).to_owned();
        match self.modify(SetLink(change)).await.to(action) {
            Err(error) if error.errno() == Some(Errno::ENODEV) => Err(NetlinkError::NoLink(name)),
            result => result,
        }
    }
}

/// Starts building a request that changes the link of this name.
pub(crate) fn change(name: &str) -> Result<LinkMessageBuilder<LinkUnspec>, NetlinkError> {
    Ok(LinkUnspec::new_with_name(checked_link_name(name)?))
}

/// Returns `name` if the kernel would accept it for a link: it passes `dev_valid_name` and leaves room for the final
/// zero.
pub(crate) fn checked_link_name(name: &str) -> Result<&str, NetlinkError> {
    let has_valid_length = (1..=MAX_LINK_NAME_LEN).contains(&name.len());
    let has_valid_bytes = name.bytes().all(|byte| !byte.is_ascii_whitespace() && !matches!(byte, b'/' | b':' | 0));
    if has_valid_length && has_valid_bytes && name != "." && name != ".." {
        Ok(name)
    } else {
        Err(NetlinkError::BadName(name.to_owned()))
    }
}

/// Returns a link's alias, if it has one.
pub(crate) fn alias_of(link: &LinkMessage) -> Option<&str> {
    attribute!(link.attributes, LinkAttribute::IfAlias(alias) => alias.as_str())
}

/// Returns a link's name; empty if the message contains none.
pub(crate) fn name_of(link: &LinkMessage) -> &str {
    let name = attribute!(link.attributes, LinkAttribute::IfName(name) => name.as_str());
    name.unwrap_or_default()
}

/// Returns the MAC of a link, if it has one.
pub(crate) fn mac_of(link: &LinkMessage) -> Option<MacAddr> {
    let bytes = attribute!(link.attributes, LinkAttribute::Address(bytes) => bytes.as_slice());
    Some(MacAddr::from_bytes(bytes?.try_into().ok()?))
}

/// Returns the index of the bridge that a link is a port of.
pub(crate) fn master_of(link: &LinkMessage) -> Option<u32> {
    attribute!(link.attributes, LinkAttribute::Controller(index) => *index)
}

/// Returns a link's group, which is 0 unless one was set.
pub(crate) fn link_group_of(link: &LinkMessage) -> u32 {
    attribute!(link.attributes, LinkAttribute::Group(group) => *group).unwrap_or_default()
}

/// Returns the link group for the containers' host ends on a bridge: the 32-bit FNV-1a hash of its name. The kernel
/// stores a group with the link without interpreting it, so it outlives both the bridge and the router.
pub(crate) fn group_for_bridge(bridge: &str) -> u32 {
    const FNV_OFFSET_BASIS: u32 = 0x811c_9dc5;
    const FNV_PRIME: u32 = 0x0100_0193;
    bridge.bytes().fold(FNV_OFFSET_BASIS, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(FNV_PRIME))
}

/// Returns the index that the other end of a veth pair has in its own namespace.
pub(crate) fn peer_of(link: &LinkMessage) -> Option<u32> {
    attribute!(link.attributes, LinkAttribute::Link(index) => *index)
}

/// Returns the id of the namespace that holds the other end of a veth pair; `None` if that is this namespace.
pub(crate) fn peer_namespace_of(link: &LinkMessage) -> Option<i32> {
    attribute!(link.attributes, LinkAttribute::LinkNetNsId(id) => *id)
}

/// Returns whether the kernel generates no IPv6 addresses for a link, which includes a link without IPv6.
pub(crate) fn is_ipv6_address_generation_disabled(link: &LinkMessage) -> bool {
    let families = attribute!(link.attributes, LinkAttribute::AfSpecUnspec(families) => families);
    let inet6 = families.and_then(|families| attribute!(families, AfSpecUnspec::Inet6(inet6) => inet6));
    let mode = inet6.and_then(|settings| attribute!(settings, AfSpecInet6::AddrGenMode(mode) => *mode));
    mode.is_none_or(|mode| mode == In6AddrGenMode::None)
}

/// Returns a link's MTU in bytes.
pub(crate) fn mtu_of(link: &LinkMessage) -> Option<u32> {
    attribute!(link.attributes, LinkAttribute::Mtu(mtu) => *mtu)
}

/// Returns the attributes that are specific to a link's kind (`IFLA_LINKINFO`).
pub(crate) fn info_of(link: &LinkMessage) -> &[LinkInfo] {
    let info = attribute!(link.attributes, LinkAttribute::LinkInfo(info) => info.as_slice());
    info.unwrap_or_default()
}

/// Returns whether a link is of this kind, such as a bridge or a veth.
pub(crate) fn is_kind(link: &LinkMessage, kind: &InfoKind) -> bool {
    info_of(link).iter().any(|info| matches!(info, LinkInfo::Kind(found) if found == kind))
}

/// Waits until the bridge forwards frames from a port, which happens shortly after the port comes up. Gives up after a
/// quarter of a second.
pub(crate) async fn wait_until_forwarding(netlink: &Netlink, port: &str) {
    let forwarding = InfoBridgePort::State(BridgePortState::Forwarding);
    for _ in 0..PORT_FORWARDING_POLLS {
        match netlink.link(port).await {
            Ok(link) if !has_port_option(&link, &forwarding) => tokio::time::sleep(PORT_FORWARDING_POLL_INTERVAL).await,
            Ok(_) | Err(_) => return,
        }
    }
}

/// Returns a link's bridge port options; `None` if it is not a bridge port.
pub(crate) fn port_options(link: &LinkMessage) -> Option<&Vec<InfoBridgePort>> {
    attribute!(info_of(link), LinkInfo::PortData(InfoPortData::BridgePort(options)) => options)
}

/// Returns whether a link is a bridge port with this setting.
pub(crate) fn has_port_option(link: &LinkMessage, option: &InfoBridgePort) -> bool {
    port_options(link).is_some_and(|options| options.contains(option))
}

/// The pause between two checks of a new bridge port. It is short because the port is usually ready almost at once.
const PORT_FORWARDING_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The number of checks after which [`wait_until_forwarding`] gives up: a quarter of a second in all.
const PORT_FORWARDING_POLLS: u32 = 125;
/// The maximum length of a link's name in bytes: `IFNAMSIZ` in linux/if.h, less the final zero.
const MAX_LINK_NAME_LEN: usize = 15;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn invalid_link_names_are_refused_without_a_kernel_request() {
        for name in ["", ".", "..", "a b", "a/b", "a:b", "sixteen-bytes-is"] {
            assert!(matches!(checked_link_name(name), Err(NetlinkError::BadName(_))), "{name:?}");
        }
        assert_eq!(checked_link_name("fifteen-bytes-o").ok(), Some("fifteen-bytes-o"));
    }

    #[test]
    #[ignore = "needs root"]
    fn links_are_created_changed_and_deleted() {
        testing::in_namespace(async |netlink, _| {
            netlink.add_bridge("lan").await.unwrap();
            netlink.add_veth("a", "b").await.unwrap();
            netlink.set_master("a", "lan").await.unwrap();
            netlink.set_mtu("a", 1280).await.unwrap();
            netlink.rename("b", "c").await.unwrap();
            netlink.set_up("c").await.unwrap();
            assert_eq!(netlink.list_links("").await.unwrap(), ["a", "c", "lan", "lo"]);
            let port = netlink.link("a").await.unwrap();
            assert_eq!(master_of(&port), Some(netlink.link_index("lan").await.unwrap()));
            assert_eq!(mtu_of(&port), Some(1280));
            assert_eq!(peer_of(&port), Some(netlink.link_index("c").await.unwrap()));
            assert!(is_kind(&port, &InfoKind::Veth));
            netlink.del_link("a").await.unwrap();
            netlink.del_link("a").await.unwrap();
            assert_eq!(netlink.list_links("").await.unwrap(), ["lan", "lo"]);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_link_moves_to_another_namespace() {
        testing::in_namespace(async |netlink, _| {
            let other = NetNs::create().unwrap();
            netlink.add_veth("a", "b").await.unwrap();
            assert_eq!(peer_namespace_of(&netlink.link("a").await.unwrap()), None);
            assert_eq!(netlink.namespace_id(&other).await.unwrap(), None);
            netlink.set_ns("b", &other).await.unwrap();
            let id = peer_namespace_of(&netlink.link("a").await.unwrap());
            assert!(id.is_some());
            assert_eq!(netlink.namespace_id(&other).await.unwrap(), id);
            assert!(!netlink.exists("b").await.unwrap());
            let there = crate::net::netns::with_netlink(&other, async |_, there| there.exists("b").await);
            assert!(there.await.unwrap().unwrap());
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn aliases_are_stored_per_link_and_limited_to_255_bytes() {
        testing::in_namespace(async |netlink, _| {
            netlink.add_veth("a1", "b1").await.unwrap();
            netlink.set_alias("a1", "10.32.0.1/12").await.unwrap();
            netlink.set_alias("b1", "other").await.unwrap();
            assert_eq!(netlink.list_aliases("a").await.unwrap(), ["10.32.0.1/12"]);
            let long = "x".repeat(256);
            assert!(netlink.set_alias("a1", &long).await.is_err());
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn the_error_for_a_missing_link_contains_its_name() {
        testing::in_namespace(async |netlink, _| {
            let error = netlink.set_up("none-such").await.unwrap_err();
            assert_eq!(error.to_string(), "there is no link \"none-such\"");
            assert_eq!(error.errno(), Some(Errno::ENODEV));
        });
    }
}
