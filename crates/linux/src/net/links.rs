//! Links: bridges, veth pairs, and what is set on any of them.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use futures_util::TryStreamExt;
use nix::errno::Errno;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::link::{
    AfSpecInet, AfSpecInet6, AfSpecUnspec, BridgePortState, In6AddrGenMode, InetDevConf, InfoBridgePort, InfoKind,
    InfoPortData, LinkAttribute, LinkExtentMask, LinkInfo, LinkMessage,
};
use rtnetlink::packet_route::nsid::{NsidAttribute, NsidMessage};
use rtnetlink::{LinkBridge, LinkBridgePort, LinkMessageBuilder, LinkUnspec, LinkVeth};
use weft_wire::MacAddr;

use crate::net::netlink::{NetlinkResultExt, attribute};
use crate::net::netns::NetNs;
use crate::{Netlink, NetlinkError};

impl Netlink {
    /// Makes a bridge that sends multicast everywhere and runs no spanning tree. It is down.
    ///
    /// # Errors
    /// If there is a link of this name, or bridges cannot be made.
    pub async fn add_bridge(&self, name: &str) -> Result<(), NetlinkError> {
        let bridge = LinkMessageBuilder::<LinkBridge>::new(checked(name)?).mcast_snooping(false).build();
        let added = self.handle().link().add(bridge).execute().await;
        added.to(|| format!("add the bridge {name}"))
    }

    /// Recreates a deleted bridge, with its former index if that is still free.
    pub(crate) async fn add_bridge_again(&self, name: &str, index: Option<u32>) -> Result<(), NetlinkError> {
        if let Some(index) = index {
            let bridge = LinkMessageBuilder::<LinkBridge>::new(checked(name)?).index(index);
            let added = self.handle().link().add(bridge.build()).execute().await;
            if added.is_ok() {
                return Ok(());
            }
        }
        self.add_bridge(name).await
    }

    /// Makes a veth pair: what is sent into one end comes out of the other. Both are down.
    ///
    /// # Errors
    /// If there is a link of one of these names, or veth pairs cannot be made.
    pub async fn add_veth(&self, one: &str, other: &str) -> Result<(), NetlinkError> {
        let pair = LinkVeth::new(checked(one)?, checked(other)?).build();
        let added = self.handle().link().add(pair).execute().await;
        added.to(|| format!("add the veth pair {one} and {other}"))
    }

    /// Deletes a link; deleting one end of a veth pair deletes both. Succeeds if there is no such link.
    pub async fn del_link(&self, name: &str) -> Result<(), NetlinkError> {
        let Some(link) = self.find_link(name).await? else {
            return Ok(());
        };
        let deleted = self.handle().link().del(link.header.index).execute().await;
        deleted.to_unless(Errno::ENODEV, || format!("delete the link {name}"))
    }

    /// Moves a link into another namespace, where it is down and without addresses.
    ///
    /// # Errors
    /// If there is no such link here, or one of the same name there.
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

    /// Records a container end's bridge in its link group, so that it can be reconnected.
    pub(crate) async fn set_group(&self, name: &str, group: u32) -> Result<(), NetlinkError> {
        let group = LinkAttribute::Group(group);
        let change = change(name)?.append_extra_attribute(group);
        self.apply(change, || format!("set the group of the link {name}")).await
    }

    /// Assigns containers' host ends to bridges, by name. The driver then moves them.
    ///
    /// # Errors
    /// If the kernel does not list its links, or refuses.
    pub async fn assign_ends(&self, bridges: &BTreeMap<&str, &str>) -> Result<(), NetlinkError> {
        for link in self.all_links().await? {
            let group = bridges.get(name_of(&link)).map(|bridge| group_of(bridge));
            if let Some(group) = group.filter(|group| *group != group_at(&link)) {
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

    /// The names of all ports of a bridge.
    pub async fn list_ports(&self, bridge: &str) -> Result<BTreeSet<String>, NetlinkError> {
        let bridge = self.link_index(bridge).await?;
        self.names_of(|link| master_of(link) == Some(bridge)).await
    }

    /// Gives a link another name. Before Linux 6.2 one that is up goes down for a moment.
    ///
    /// # Errors
    /// If there is no such link, or one of the new name.
    pub async fn rename(&self, name: &str, new: &str) -> Result<(), NetlinkError> {
        let rename = async || {
            let change = LinkUnspec::new_with_index(self.link_index(name).await?);
            let change = change.name(checked(new)?).build();
            let renamed = self.handle().link().set(change).execute().await;
            renamed.to(|| format!("rename the link {name} to {new}"))
        };
        match rename().await {
            Err(error) if error.errno() == Some(Errno::EBUSY) => {
                self.set_down(name).await?;
                rename().await?;
                self.set_up(new).await
            }
            done => done,
        }
    }

    /// Sets a link's MAC, one of its own.
    ///
    /// # Errors
    /// If there is no such link, or it cannot have this one.
    pub async fn set_mac(&self, name: &str, mac: MacAddr) -> Result<(), NetlinkError> {
        let changed = change(name)?.address(mac.to_bytes().to_vec());
        self.apply(changed, || format!("set the MAC of {name}")).await
    }

    /// Sets the longest frame, in bytes without the Ethernet header, that a link sends.
    ///
    /// # Errors
    /// If there is no such link, or it cannot have this MTU.
    pub async fn set_mtu(&self, name: &str, mtu: u32) -> Result<(), NetlinkError> {
        let change = change(name)?.mtu(mtu);
        self.apply(change, || format!("set the MTU of {name} to {mtu}")).await
    }

    /// Writes a note at a link, of at most 255 bytes; the kernel keeps it and does nothing with it.
    ///
    /// # Errors
    /// If there is no such link, or the note is too long.
    pub async fn set_note(&self, name: &str, note: &str) -> Result<(), NetlinkError> {
        let attribute = LinkAttribute::IfAlias(note.to_owned());
        let change = change(name)?.append_extra_attribute(attribute);
        self.apply(change, || format!("write a note at the link {name}")).await
    }

    /// Enables hairpin mode on a port: a backend that connects to its own service may receive its own request.
    ///
    /// # Errors
    /// If there is no such link, or it is no port of a bridge.
    pub async fn reflect(&self, port: &str) -> Result<(), NetlinkError> {
        let options = LinkBridgePort::new(self.link_index(port).await?).hairpin(true);
        let action = || format!("switch on hairpin mode of the bridge port {port}");
        self.set_port(options, action).await
    }

    /// Sets what a message says of a port of a bridge.
    pub(crate) async fn set_port(
        &self,
        port: LinkMessageBuilder<LinkBridgePort>,
        action: impl FnOnce() -> String,
    ) -> Result<(), NetlinkError> {
        let set = self.handle().link().set_port(port.build());
        set.execute().await.to(action)
    }

    /// A link's MTU in bytes.
    ///
    /// # Errors
    /// If there is no such link.
    pub async fn mtu(&self, name: &str) -> Result<u32, NetlinkError> {
        Ok(mtu_of(&self.link(name).await?).unwrap_or_default())
    }

    /// The note at a link, empty if there is none; `None` if there is no such link.
    pub async fn note(&self, name: &str) -> Result<Option<String>, NetlinkError> {
        let link = self.find_link(name).await?;
        Ok(link.map(|link| note_at(&link).unwrap_or_default().to_owned()))
    }

    /// The names of all links whose notes begin like this.
    pub async fn list_noted(&self, prefix: &str) -> Result<Vec<String>, NetlinkError> {
        let is_noted = |link: &LinkMessage| note_at(link).is_some_and(|note| note.starts_with(prefix));
        self.names_of(is_noted).await
    }

    /// The notes at all links whose names begin like this.
    pub async fn list_notes(&self, prefix: &str) -> Result<Vec<String>, NetlinkError> {
        let links = self.all_links().await?;
        let links = links.iter().filter(|link| name_of(link).starts_with(prefix));
        Ok(links.filter_map(note_at).map(str::to_owned).collect())
    }

    /// Keeps the kernel from giving a link IPv6 addresses of its own accord. A kernel without IPv6
    /// has none to give.
    pub async fn set_no_own_addresses(&self, name: &str) -> Result<(), NetlinkError> {
        let mode = AfSpecInet6::AddrGenMode(In6AddrGenMode::None);
        let attribute = LinkAttribute::AfSpecUnspec(vec![AfSpecUnspec::Inet6(vec![mode])]);
        let change = change(name)?.append_extra_attribute(attribute);
        let action = || format!("turn automatic IPv6 addresses of {name} off");
        match self.apply(change, action).await {
            Err(error) if error.errno() == Some(Errno::EAFNOSUPPORT) => Ok(()),
            set => set,
        }
    }

    /// Lets the other IPv4 addresses of a link stay when the first of a subnet is deleted.
    pub(crate) async fn keep_secondary_addresses(&self, name: &str) -> Result<(), NetlinkError> {
        let mut conf = InetDevConf::default();
        conf.promote_secondaries = 1;
        self.set_ipv4(name, conf, || format!("make the addresses of {name} independent")).await
    }

    /// Applies the non-zero IPv4 settings in `conf` to a link.
    pub(crate) async fn set_ipv4(
        &self,
        name: &str,
        conf: InetDevConf,
        action: impl FnOnce() -> String,
    ) -> Result<(), NetlinkError> {
        let inet = AfSpecUnspec::Inet(vec![AfSpecInet::DevConfRequest(conf)]);
        let attribute = LinkAttribute::AfSpecUnspec(vec![inet]);
        let change = change(name)?.append_extra_attribute(attribute);
        self.apply(change, action).await
    }

    /// The index of a link.
    pub async fn link_index(&self, name: &str) -> Result<u32, NetlinkError> {
        self.link(name).await.map(|link| link.header.index)
    }

    /// Whether there is a link of this name.
    pub async fn exists(&self, name: &str) -> Result<bool, NetlinkError> {
        self.find_link(name).await.map(|link| link.is_some())
    }

    /// The names of all links that begin like this, in order.
    pub async fn list_links(&self, prefix: &str) -> Result<Vec<String>, NetlinkError> {
        let has_prefix = |link: &LinkMessage| name_of(link).starts_with(prefix);
        let mut names: Vec<String> = self.names_of(has_prefix).await?;
        names.sort_unstable();
        Ok(names)
    }

    /// The names of the links that are `wanted`.
    async fn names_of<C: FromIterator<String>>(
        &self,
        wanted: impl Fn(&LinkMessage) -> bool,
    ) -> Result<C, NetlinkError> {
        let links = self.all_links().await?.into_iter().filter(wanted);
        Ok(links.map(|link| name_of(&link).to_owned()).collect())
    }

    /// The id by which this namespace refers to another, if it has one.
    pub(crate) async fn namespace_id(&self, ns: &NetNs) -> Result<Option<i32>, NetlinkError> {
        let mut question = NsidMessage::default();
        let fd = NsidAttribute::Fd(ns.as_fd().as_raw_fd() as u32);
        question.attributes.push(fd);
        let request = self.request(RouteNetlinkMessage::GetNsId(question), 0);
        let action = || "ask for the number of a network namespace".to_owned();
        let Some(RouteNetlinkMessage::NewNsId(answer)) = request.await.to(action)? else {
            return Ok(None);
        };
        let id = attribute!(answer.attributes, NsidAttribute::Id(id) => *id);
        // -1 if it has none.
        Ok(id.filter(|id| *id >= 0))
    }

    pub(crate) async fn all_links(&self) -> Result<Vec<LinkMessage>, NetlinkError> {
        let links = self.dump(|ask| {
            // Nothing reads the counters, and parsing them takes time.
            let mask = vec![LinkExtentMask::SkipStats];
            let all = ask.link().get();
            all.set_filter_mask(AddressFamily::Unspec, mask).execute()
        });
        links.await.to(|| "list the links".to_owned())
    }

    pub(crate) async fn link(&self, name: &str) -> Result<LinkMessage, NetlinkError> {
        let found = self.find_link(name).await?;
        found.ok_or_else(|| NetlinkError::NoLink(name.to_owned()))
    }

    pub(crate) async fn find_link(&self, name: &str) -> Result<Option<LinkMessage>, NetlinkError> {
        let request = self.handle().link().get().match_name(checked(name)?);
        let found = request.execute().try_next().await;
        found.to_unless(Errno::ENODEV, || format!("look for the link {name}"))
    }

    /// The link with this index, if there is one.
    pub(crate) async fn link_at(&self, index: u32) -> Result<Option<LinkMessage>, NetlinkError> {
        let request = self.handle().link().get().match_index(index);
        let found = request.execute().try_next().await;
        found.to_unless(Errno::ENODEV, || format!("look for the link {index}"))
    }

    /// Makes a [`change`] of an existing link.
    pub(crate) async fn apply(
        &self,
        change: LinkMessageBuilder<LinkUnspec>,
        action: impl FnOnce() -> String,
    ) -> Result<(), NetlinkError> {
        let change = change.build();
        let name = name_of(&change).to_owned();
        let set = self.handle().link().set(change).execute().await;
        match set.to(action) {
            Err(error) if error.errno() == Some(Errno::ENODEV) => Err(NetlinkError::NoLink(name)),
            set => set,
        }
    }
}

/// Begins a change of a link, which the kernel finds by its name.
pub(crate) fn change(name: &str) -> Result<LinkMessageBuilder<LinkUnspec>, NetlinkError> {
    Ok(LinkUnspec::new_with_name(checked(name)?))
}

/// A name as the kernel would take it (`dev_valid_name`, and room for its final zero).
pub(crate) fn checked(name: &str) -> Result<&str, NetlinkError> {
    let length = (1..=MAX_NAME).contains(&name.len());
    let bytes = name.bytes().all(|b| !b.is_ascii_whitespace() && !matches!(b, b'/' | b':' | 0));
    if length && bytes && name != "." && name != ".." { Ok(name) } else { Err(NetlinkError::BadName(name.to_owned())) }
}

pub(crate) fn note_at(link: &LinkMessage) -> Option<&str> {
    attribute!(link.attributes, LinkAttribute::IfAlias(note) => note.as_str())
}

/// The name of a link, empty if it says none.
pub(crate) fn name_of(link: &LinkMessage) -> &str {
    let name = attribute!(link.attributes, LinkAttribute::IfName(name) => name.as_str());
    name.unwrap_or_default()
}

/// The MAC of a link, if it has one.
pub(crate) fn mac_of(link: &LinkMessage) -> Option<MacAddr> {
    let bytes = attribute!(link.attributes, LinkAttribute::Address(bytes) => bytes.as_slice());
    Some(MacAddr::from_bytes(bytes?.try_into().ok()?))
}

/// The bridge a link is a port of, by number.
pub(crate) fn master_of(link: &LinkMessage) -> Option<u32> {
    attribute!(link.attributes, LinkAttribute::Controller(index) => *index)
}

/// The group of a link: 0 unless somebody gave it one.
pub(crate) fn group_at(link: &LinkMessage) -> u32 {
    attribute!(link.attributes, LinkAttribute::Group(group) => *group).unwrap_or_default()
}

/// The group of all containers' ends at a bridge (FNV-1a, 32 bits). The kernel keeps it at the link and does
/// nothing with it, so it outlives both the bridge and the router.
pub(crate) fn group_of(bridge: &str) -> u32 {
    let mix = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    bridge.bytes().fold(0x811c_9dc5, mix)
}

/// The far end of a veth, by its number in its own namespace.
pub(crate) fn peer_of(link: &LinkMessage) -> Option<u32> {
    attribute!(link.attributes, LinkAttribute::Link(index) => *index)
}

/// The namespace of the far end of a veth, by its number in this one; `None` if it is this one.
pub(crate) fn peer_namespace_of(link: &LinkMessage) -> Option<i32> {
    attribute!(link.attributes, LinkAttribute::LinkNetNsId(id) => *id)
}

/// Whether the kernel gives a link no IPv6 addresses of its own accord. One without IPv6 has none to give.
pub(crate) fn has_no_own_addresses(link: &LinkMessage) -> bool {
    let families = attribute!(link.attributes, LinkAttribute::AfSpecUnspec(families) => families);
    let inet6 = families.and_then(|f| attribute!(f, AfSpecUnspec::Inet6(inet6) => inet6));
    let mode = inet6.and_then(|i| attribute!(i, AfSpecInet6::AddrGenMode(mode) => *mode));
    mode.is_none_or(|mode| mode == In6AddrGenMode::None)
}

/// The MTU of a link.
pub(crate) fn mtu_of(link: &LinkMessage) -> Option<u32> {
    attribute!(link.attributes, LinkAttribute::Mtu(mtu) => *mtu)
}

/// What is particular to the kind of a link.
pub(crate) fn info_of(link: &LinkMessage) -> &[LinkInfo] {
    let info = attribute!(link.attributes, LinkAttribute::LinkInfo(info) => info.as_slice());
    info.unwrap_or_default()
}

/// Whether a link is of this kind.
pub(crate) fn is_kind(link: &LinkMessage, kind: &InfoKind) -> bool {
    let mut info = info_of(link).iter();
    info.any(|info| matches!(info, LinkInfo::Kind(found) if found == kind))
}

/// Waits until the bridge forwards frames from a port, which happens shortly after the port comes up. Gives up after a
/// quarter of a second.
pub(crate) async fn wait_until_forwarding(netlink: &Netlink, port: &str) {
    let forwarding = InfoBridgePort::State(BridgePortState::Forwarding);
    for _ in 0..125 {
        match netlink.link(port).await {
            Ok(link) if !has_port_option(&link, &forwarding) => tokio::time::sleep(Duration::from_millis(2)).await,
            Ok(_) | Err(_) => return,
        }
    }
}

/// The settings of a link as a bridge port; none if it is not one.
pub(crate) fn port_options(link: &LinkMessage) -> Option<&Vec<InfoBridgePort>> {
    attribute!(info_of(link), LinkInfo::PortData(InfoPortData::BridgePort(options)) => options)
}

/// Whether a link is a bridge port with this setting.
pub(crate) fn has_port_option(link: &LinkMessage, option: &InfoBridgePort) -> bool {
    port_options(link).is_some_and(|options| options.contains(option))
}

/// `IFNAMSIZ` in linux/if.h, less the final zero.
const MAX_NAME: usize = 15;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn names_no_link_can_have_are_refused_before_the_kernel_is_asked() {
        for name in ["", ".", "..", "a b", "a/b", "a:b", "sixteen-bytes-is"] {
            assert!(matches!(checked(name), Err(NetlinkError::BadName(_))), "{name:?}");
        }
        assert_eq!(checked("fifteen-bytes-o").ok(), Some("fifteen-bytes-o"));
    }

    #[test]
    #[ignore = "needs root"]
    fn links_are_made_changed_and_removed() {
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
    fn notes_stay_at_their_links() {
        testing::in_namespace(async |netlink, _| {
            netlink.add_veth("a1", "b1").await.unwrap();
            netlink.set_note("a1", "10.32.0.1/12").await.unwrap();
            netlink.set_note("b1", "other").await.unwrap();
            assert_eq!(netlink.list_notes("a").await.unwrap(), ["10.32.0.1/12"]);
            let long = "x".repeat(256);
            assert!(netlink.set_note("a1", &long).await.is_err());
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_missing_link_is_named() {
        testing::in_namespace(async |netlink, _| {
            let error = netlink.set_up("none-such").await.unwrap_err();
            assert_eq!(error.to_string(), "there is no link \"none-such\"");
            assert_eq!(error.errno(), Some(Errno::ENODEV));
        });
    }
}
