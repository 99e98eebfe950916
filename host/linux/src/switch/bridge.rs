//! The bridge all local containers are plugged into, and the router's port on it.
//!
//! ```text
//!   container   container         ─┐
//!       │           │              │ veth ports: learning, flooding
//!   ┌───┴───────────┴────────────┐ ┘
//!   │ bridge: the PeerName's MAC,│── host: 169.254.67.83 (names), exposed addresses
//!   │ no snooping, no STP        │
//!   └───┬────────────────────────┘
//!       │ TAP port: no learning, isolated
//!     router
//! ```
//!
//! Learning is off on the router's port: otherwise one flooded remote frame would bind its sender to the TAP for the
//! whole ageing time, regardless of the entries in [`super::fdb`]. The port is isolated, so frames pass between it and
//! another isolated port only if the router forwards them.
//!
//! Invariant: every function here is idempotent, and reaches its target state from any earlier one.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};

use rtnetlink::packet_route::RouteNetlinkMessage::NewLink;
use rtnetlink::packet_route::link::{
    BridgePortState, BridgeStpState, InfoBridge, InfoBridgePort, InfoData, InfoKind, LinkFlags, LinkInfo, LinkMessage,
};
use rtnetlink::{LinkBridge, LinkBridgePort, LinkMessageBuilder};
use thiserror::Error;
use tracing::debug;
use weft_api::Cidr;
use weft_wire::{MacAddr, NetworkKey};

use crate::firewall::forward::routers;
use crate::net::link_local;
use crate::net::links::{
    has_port_option, info_of, is_ipv6_address_generation_disabled, is_kind, mac_of, master_of, mtu_of, port_options,
};
use crate::net::netlink::{NetlinkResultExt, attribute};
use crate::{Netlink, NetlinkError};

/// The desired configuration of a bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BridgeConfig {
    /// The bridge's name: `weft` unless the operator chooses another.
    pub name: String,
    /// The bridge's MAC. Without a fixed one, a bridge takes the lowest MAC of its ports, which changes as they come
    /// and go.
    pub mac: MacAddr,
    /// The network's MTU in bytes, the same on all peers.
    pub mtu: u32,
}

/// An error from setting up a bridge.
#[derive(Debug, Error)]
pub enum BridgeError {
    /// The kernel refused a netlink request.
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    /// A link that is not a bridge has this name.
    #[error("there is a link {0} that is not a bridge: remove it, or choose another name with --bridge")]
    NotABridge(String),
    /// Another program's bridge has this name.
    #[error(
        "there is a bridge {0} that weft did not make, and weft would change it for those who use it: choose another name with --bridge, or remove it with `ip link delete {0}` if nobody needs it"
    )]
    Foreign(String),
    /// Another program's TAP device has this name.
    #[error(
        "there is a TAP or TUN device {0} that weft did not make: choose another name with --tap, or remove it with `ip link delete {0}` if nobody needs it"
    )]
    ForeignTap(String),
    /// The resolver's address cannot be reached from a pool of this address family.
    #[error("the resolver's address {addr} is IPv4, but the pool {pool} is not")]
    PoolFamily {
        /// The resolver's address.
        addr: Ipv4Addr,
        /// The pool's first address.
        pool: IpAddr,
    },
}

/// Creates the bridge or reconfigures an existing one, and returns its link index. Call this in the network namespace
/// of `netlink`.
pub async fn ensure_bridge(netlink: &Netlink, config: &BridgeConfig) -> Result<u32, BridgeError> {
    let name = &config.name;
    match netlink.find_link(name).await? {
        None => netlink.add_bridge(name).await?,
        Some(link) if is_kind(&link, &InfoKind::Bridge) => {}
        Some(_) => return Err(BridgeError::NotABridge(name.clone())),
    }
    let link = netlink.link(name).await?;
    let index = link.header.index;
    let changed = netlink.modify(NewLink(settings_request(index, config.mac))).await;
    changed.to(|| format!("set the bridge {name} up"))?;
    netlink.disable_ipv6_address_generation(name).await?;
    if let Err(error) = routers::ignore_advertisements(name) {
        // The packet filter guard drops them instead.
        debug!(bridge = name, %error, "cannot make the bridge ignore router advertisements");
    }
    netlink.keep_secondary_addresses(name).await?;
    pin_mtu(netlink, &link, config).await?;
    netlink.set_up(name).await?;
    Ok(index)
}

/// Builds the request that configures a bridge. It names the bridge by index only: before Linux 6.2 a request with a
/// name is a rename, which fails on a link that is up.
fn settings_request(index: u32, mac: MacAddr) -> LinkMessage {
    LinkMessageBuilder::<LinkBridge>::new_with_info_kind(InfoKind::Bridge)
        .ifindex(index)
        .address(mac.to_bytes().to_vec())
        .mcast_snooping(false)
        .stp_state(BridgeStpState::Disabled)
        .arp(true)
        .build()
}

/// Returns whether a link is a correctly configured bridge.
pub(crate) fn is_configured_bridge(link: &LinkMessage, config: &BridgeConfig) -> bool {
    let options = attribute!(info_of(link), LinkInfo::Data(InfoData::Bridge(options)) => options);
    let has_right_options = options.is_some_and(|options| {
        !options.contains(&InfoBridge::MulticastSnooping(true))
            && !options.contains(&InfoBridge::StpState(BridgeStpState::KernelStp))
    });
    link.header.flags.contains(LinkFlags::Up)
        && !link.header.flags.contains(LinkFlags::NoArp)
        && has_right_options
        && mac_of(link) == Some(config.mac)
        && mtu_of(link) == Some(config.mtu)
        && is_ipv6_address_generation_disabled(link)
}

/// Returns whether a link is configured as the router's port on this bridge.
pub(crate) fn is_router_port(link: &LinkMessage, bridge: u32) -> bool {
    is_port(link, bridge, false) && mtu_of(link) == Some(TAP_MTU) && is_ipv6_address_generation_disabled(link)
}

/// Returns whether a link is configured as a container's port on this bridge, and accepts frames of this MTU.
pub(crate) fn is_container_port(link: &LinkMessage, bridge: u32, mtu: u32) -> bool {
    is_port(link, bridge, true) && mtu_of(link) >= Some(mtu)
}

/// Returns whether the bridge may send frames back out of the port that they came from.
pub(crate) fn has_hairpin_mode(port: &LinkMessage) -> bool {
    has_port_option(port, &InfoBridgePort::HairpinMode(true))
}

/// Returns whether a link is an active port of this bridge that receives flooded frames. The port must learn and not be
/// isolated if `learns` is set, and the opposite otherwise.
pub(crate) fn is_port(link: &LinkMessage, bridge: u32, learns: bool) -> bool {
    let Some(options) = port_options(link) else {
        return false;
    };
    let wrong_options = [
        InfoBridgePort::Learning(!learns),
        InfoBridgePort::Isolated(learns),
        InfoBridgePort::UnicastFlood(false),
        InfoBridgePort::MulticastFlood(false),
        InfoBridgePort::BroadcastFlood(false),
    ];
    // A port without a carrier is always disabled, which is no fault.
    let is_blocked = link.header.flags.contains(LinkFlags::LowerUp)
        && (options.contains(&InfoBridgePort::State(BridgePortState::Disabled))
            || options.contains(&InfoBridgePort::State(BridgePortState::Blocking)));
    link.header.flags.contains(LinkFlags::Up)
        && !is_blocked
        && !wrong_options.iter().any(|option| options.contains(option))
        && master_of(link) == Some(bridge)
}

/// Fixes the bridge's MTU. A bridge whose MTU was never *changed* follows that of its ports, so a bridge that happens
/// to have the right MTU is given another one first.
async fn pin_mtu(netlink: &Netlink, link: &LinkMessage, config: &BridgeConfig) -> Result<(), NetlinkError> {
    if mtu_of(link) == Some(config.mtu) {
        // Prefer a larger MTU: below 1280 a link loses its IPv6 addresses.
        let other = if config.mtu < MAX_MTU { config.mtu + 1 } else { config.mtu - 1 };
        netlink.set_mtu(&config.name, other).await?;
    }
    netlink.set_mtu(&config.name, config.mtu).await
}

/// Makes the router's TAP a port of the bridge: no learning, isolated, flooded to, and up.
pub async fn enslave_tap(netlink: &Netlink, tap: &str, bridge: &str) -> Result<(), NetlinkError> {
    netlink.disable_ipv6_address_generation(tap).await?;
    netlink.set_mtu(tap, TAP_MTU).await?;
    netlink.set_master(tap, bridge).await?;
    set_router_port(netlink, tap, true).await?;
    netlink.set_up(tap).await
}

/// Configures a bridge port for the router: no learning, isolated. It receives flooded frames if `flooded` is set.
pub(crate) async fn set_router_port(netlink: &Netlink, name: &str, flooded: bool) -> Result<(), NetlinkError> {
    set_port(netlink, name, false, flooded).await
}

/// Configures a bridge port for a container: learning, and not isolated.
pub(crate) async fn set_container_port(netlink: &Netlink, name: &str) -> Result<(), NetlinkError> {
    set_port(netlink, name, true, true).await
}

async fn set_port(netlink: &Netlink, name: &str, learns: bool, flooded: bool) -> Result<(), NetlinkError> {
    let port = LinkBridgePort::new(netlink.link_index(name).await?)
        .learning(learns)
        .isolated(!learns)
        .flood(flooded)
        .mcast_flood(flooded)
        .bcast_flood(flooded);
    netlink.set_port(port, || format!("set the bridge port {name} up")).await
}

/// Sets a blocked port to forwarding. A port without carrier forwards automatically once it has one.
pub(crate) async fn open_port(netlink: &Netlink, name: &str) -> Result<(), NetlinkError> {
    let port = LinkBridgePort::new(netlink.link_index(name).await?).state(BridgePortState::Forwarding);
    if let Err(error) = netlink.set_port(port, || format!("open the bridge port {name}")).await {
        debug!("cannot set a bridge port to forwarding: {error}");
    }
    Ok(())
}

/// Adds an address of the host to one of weft's bridges. Call this in the network namespace of `netlink`.
///
/// # Errors
/// If there is no such bridge, or the kernel refuses the address.
pub async fn add_address(netlink: &Netlink, bridge: &str, cidr: Cidr) -> Result<(), NetlinkError> {
    if cidr.addr().is_ipv4() {
        netlink.add_address(bridge, cidr).await?;
        // The kernel adds the subnet's route only with its first address, and a gateway's address is added without one.
        return netlink.add_subnet_route(bridge, cidr).await.map(drop);
    }
    allow_ipv6(bridge);
    netlink.add_address(bridge, cidr).await?;
    link_local::reconcile(netlink, bridge).await
}

/// Enables IPv6 on a bridge even if the host disables it for all links.
pub(crate) fn allow_ipv6(bridge: &str) {
    let setting = format!("/proc/sys/net/ipv6/conf/{bridge}/disable_ipv6");
    if fs::read(&setting).is_ok_and(|value| value.trim_ascii() != b"0")
        && let Err(error) = fs::write(&setting, "0")
    {
        // The kernel refuses the address then.
        debug!(bridge, %error, "cannot enable IPv6 on the bridge");
    }
}

/// Removes an address from a bridge, whatever its prefix. Succeeds if it is already absent.
pub async fn remove_address(netlink: &Netlink, name: &str, addr: IpAddr) -> Result<(), NetlinkError> {
    for cidr in netlink.list_addresses(name).await? {
        if cidr.addr() == addr {
            netlink.del_address(name, cidr).await?;
        }
    }
    if addr.is_ipv6() {
        link_local::reconcile(netlink, name).await?;
    }
    Ok(())
}

/// Returns the alias that marks the default network's links as weft's.
pub fn default_network_alias(bridge: &str) -> String {
    format!("weft: {bridge}")
}

/// Returns the prefix of the aliases on other networks' links; `bridge` is the default network's bridge.
pub fn network_alias_prefix(bridge: &str) -> String {
    format!("{NETWORK_ALIAS}{bridge}: ")
}

/// Returns the network that the alias of a link names, unless that is the default one.
pub(super) fn network_of_alias(alias: &str) -> Option<NetworkKey> {
    alias.strip_prefix(NETWORK_ALIAS)?.split_once(": ")?.1.parse().ok()
}

/// The start of the aliases on other networks' links.
const NETWORK_ALIAS: &str = "weft network beside ";
/// The kernel's maximum MTU for a TAP: super-frames can be as long as an IP packet.
const TAP_MTU: u32 = 65_521;
/// The maximum MTU of a bridge.
const MAX_MTU: u32 = 65_535;

#[cfg(test)]
mod tests {
    use rtnetlink::packet_route::link::{
        AfSpecInet6, AfSpecUnspec, In6AddrGenMode, InfoBridge, InfoBridgePort, InfoData, InfoPortData, LinkAttribute,
        LinkFlags, LinkInfo,
    };

    use super::*;
    use crate::net::links::{info_of, mac_of, master_of};
    use crate::net::netlink::attribute;
    use crate::sockets::tap::Tap;
    use crate::testing;

    const MAC: MacAddr = MacAddr::from_bytes([0x7a, 1, 2, 3, 4, 5]);

    fn config(mtu: u32) -> BridgeConfig {
        BridgeConfig { name: "weft".to_owned(), mac: MAC, mtu }
    }

    async fn assert_configured(netlink: &Netlink, mtu: u32) {
        let link = netlink.link("weft").await.unwrap();
        assert_eq!(mac_of(&link), Some(MAC));
        assert_eq!(mtu_of(&link), Some(mtu));
        assert!(link.header.flags.contains(LinkFlags::Up));
        let options = attribute!(info_of(&link), LinkInfo::Data(InfoData::Bridge(options)) => options);
        let options = options.unwrap();
        assert!(options.contains(&InfoBridge::MulticastSnooping(false)));
        assert!(options.contains(&InfoBridge::StpState(BridgeStpState::Disabled)));
        assert_eq!(address_mode(&link), Some(In6AddrGenMode::None));
        let accept_ra = fs::read_to_string("/proc/sys/net/ipv6/conf/weft/accept_ra").unwrap();
        assert_eq!(accept_ra.trim(), "0");
    }

    fn address_mode(link: &LinkMessage) -> Option<In6AddrGenMode> {
        let families = attribute!(link.attributes, LinkAttribute::AfSpecUnspec(families) => families)?;
        let inet6 = attribute!(families, AfSpecUnspec::Inet6(inet6) => inet6)?;
        attribute!(inet6, AfSpecInet6::AddrGenMode(mode) => *mode)
    }

    #[test]
    #[ignore = "needs root"]
    fn ensuring_a_bridge_twice_gives_the_same_configured_bridge() {
        testing::in_namespace(async |netlink, _| {
            let first = ensure_bridge(&netlink, &config(1376)).await.unwrap();
            assert_configured(&netlink, 1376).await;
            let second = ensure_bridge(&netlink, &config(1376)).await.unwrap();
            assert_configured(&netlink, 1376).await;
            assert_eq!(first, second);
        });
    }

    #[test]
    fn the_request_that_configures_a_bridge_contains_no_name() {
        let request = settings_request(7, MAC);
        assert_eq!(request.header.index, 7);
        assert!(
            !request.attributes.iter().any(|attribute| matches!(attribute, LinkAttribute::IfName(_))),
            "{request:?}"
        );
    }

    #[test]
    #[ignore = "needs root"]
    fn an_existing_bridge_with_other_settings_is_reconfigured() {
        testing::in_namespace(async |netlink, _| {
            let other = LinkMessageBuilder::<LinkBridge>::new("weft").stp_state(BridgeStpState::KernelStp).build();
            netlink.create(NewLink(other)).await.unwrap();
            netlink.set_up("weft").await.unwrap();
            ensure_bridge(&netlink, &config(9000)).await.unwrap();
            assert_configured(&netlink, 9000).await;
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn the_bridge_keeps_its_mtu_when_ports_are_added() {
        // A new bridge has an MTU of 1500, so setting that value alone would not fix it.
        for mtu in [1376, 1500, 65_535] {
            testing::in_namespace(async move |netlink, _| {
                ensure_bridge(&netlink, &config(mtu)).await.unwrap();
                let _tap = Tap::attach("weft-tap").unwrap();
                enslave_tap(&netlink, "weft-tap", "weft").await.unwrap();
                assert_configured(&netlink, mtu).await;
                netlink.add_veth("a", "b").await.unwrap();
                netlink.set_mtu("a", 1280).await.unwrap();
                netlink.set_master("a", "weft").await.unwrap();
                assert_configured(&netlink, mtu).await;
            });
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_veth_with_the_bridges_name_is_refused() {
        testing::in_namespace(async |netlink, _| {
            netlink.add_veth("weft", "b").await.unwrap();
            let error = ensure_bridge(&netlink, &config(1376)).await.unwrap_err();
            assert!(matches!(error, BridgeError::NotABridge(_)));
            assert!(error.to_string().contains("--bridge"), "{error}");
            netlink.del_link("weft").await.unwrap();
            netlink.del_link("weft").await.unwrap();
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn the_routers_port_does_not_learn_and_is_isolated() {
        testing::in_namespace(async |netlink, _| {
            let bridge = ensure_bridge(&netlink, &config(1376)).await.unwrap();
            let _tap = Tap::attach("weft-tap").unwrap();
            for _ in 0..2 {
                enslave_tap(&netlink, "weft-tap", "weft").await.unwrap();
                let link = netlink.link("weft-tap").await.unwrap();
                assert_eq!(master_of(&link), Some(bridge));
                assert_eq!(mtu_of(&link), Some(65_521));
                assert_eq!(address_mode(&link), Some(In6AddrGenMode::None));
                assert!(link.header.flags.contains(LinkFlags::Up));
                let options = port_options(&link);
                for option in [
                    InfoBridgePort::Learning(false),
                    InfoBridgePort::Isolated(true),
                    InfoBridgePort::UnicastFlood(true),
                    InfoBridgePort::MulticastFlood(true),
                    InfoBridgePort::BroadcastFlood(true),
                ] {
                    assert!(options.contains(&option), "{option:?} in {options:?}");
                }
            }
        });
    }

    fn port_options(link: &LinkMessage) -> &[InfoBridgePort] {
        let data =
            attribute!(info_of(link), LinkInfo::PortData(InfoPortData::BridgePort(options)) => options.as_slice());
        data.unwrap()
    }
}
