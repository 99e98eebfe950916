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

use rtnetlink::packet_route::link::{
    BridgePortState, BridgeStpState, InfoBridge, InfoBridgePort, InfoData, InfoKind, LinkFlags, LinkInfo, LinkMessage,
};
use rtnetlink::{LinkBridge, LinkBridgePort, LinkMessageBuilder};
use thiserror::Error;
use tracing::debug;
use weft_api::Cidr;
use weft_wire::MacAddr;

use crate::firewall::forward::routers;
use crate::net::link_local;
use crate::net::links::{
    has_no_own_addresses, has_port_option, info_of, is_kind, mac_of, master_of, mtu_of, port_options,
};
use crate::net::netlink::{NetlinkResultExt, attribute};
use crate::{Netlink, NetlinkError};

/// The desired configuration of a bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BridgeConfig {
    /// Its name, `weft` unless the operator says otherwise.
    pub name: String,
    /// Its MAC. Without one of its own it would take that of its lowest port, and change it.
    pub mac: MacAddr,
    /// The network's MTU in bytes, the same on all peers.
    pub mtu: u32,
}

/// Why the bridge cannot be set up.
#[derive(Debug, Error)]
pub enum BridgeError {
    /// The kernel refused something.
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    /// Something else has the name.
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
    /// The pool is not one the resolver's address can be reached from.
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
    let recipe = recipe(index, config.mac);
    let changed = netlink.handle().link().change(recipe).execute().await;
    changed.to(|| format!("set the bridge {name} up"))?;
    netlink.set_no_own_addresses(name).await?;
    if let Err(error) = routers::ignore(name) {
        // The packet filter guard drops them instead.
        debug!(bridge = name, %error, "router advertisements are to be dropped");
    }
    netlink.keep_secondary_addresses(name).await?;
    pin_mtu(netlink, &link, config).await?;
    netlink.set_up(name).await?;
    Ok(index)
}

/// The bridge's settings, addressed by index only: before Linux 6.2 a request with a name is a rename, which fails on a
/// link that is up.
fn recipe(index: u32, mac: MacAddr) -> LinkMessage {
    LinkMessageBuilder::<LinkBridge>::new_with_info_kind(InfoKind::Bridge)
        .index(index)
        .address(mac.to_bytes().to_vec())
        .mcast_snooping(false)
        .stp_state(BridgeStpState::Disabled)
        .arp(true)
        .build()
}

/// Whether a link is a correctly configured bridge.
pub(crate) fn is_as(link: &LinkMessage, config: &BridgeConfig) -> bool {
    let options = attribute!(info_of(link), LinkInfo::Data(InfoData::Bridge(options)) => options);
    let is_set = |options: &Vec<InfoBridge>| {
        !options.contains(&InfoBridge::MulticastSnooping(true))
            && !options.contains(&InfoBridge::StpState(BridgeStpState::KernelStp))
    };
    link.header.flags.contains(LinkFlags::Up)
        && !link.header.flags.contains(LinkFlags::Noarp)
        && options.is_some_and(is_set)
        && mac_of(link) == Some(config.mac)
        && mtu_of(link) == Some(config.mtu)
        && has_no_own_addresses(link)
}

/// Whether a link is configured as the router's port on this bridge.
pub(crate) fn is_router_port(link: &LinkMessage, bridge: u32) -> bool {
    is_port(link, bridge, false) && mtu_of(link) == Some(TAP_MTU) && has_no_own_addresses(link)
}

/// Whether a link is configured as a container's port on this bridge, and accepts frames of this MTU.
pub(crate) fn is_container_port(link: &LinkMessage, bridge: u32, mtu: u32) -> bool {
    is_port(link, bridge, true) && mtu_of(link) >= Some(mtu)
}

/// Whether a bridge sends frames that came from this port back to it, too.
pub(crate) fn reflects(port: &LinkMessage) -> bool {
    has_port_option(port, &InfoBridgePort::HairpinMode(true))
}

/// Whether a link is a port of this bridge that takes and gets all frames; one that does not learn is isolated.
pub(crate) fn is_port(link: &LinkMessage, bridge: u32, learns: bool) -> bool {
    let has_carrier = link.header.flags.contains(LinkFlags::LowerUp);
    let wrong = [
        InfoBridgePort::Learning(!learns),
        InfoBridgePort::Isolated(learns),
        InfoBridgePort::UnicastFlood(false),
        InfoBridgePort::MulticastFlood(false),
        InfoBridgePort::BroadcastFlood(false),
    ];
    // Without a carrier a port is disabled anyway.
    let shut = [BridgePortState::Disabled, BridgePortState::Blocking].map(InfoBridgePort::State);
    let is_set = |options: &Vec<InfoBridgePort>| {
        let has_any = |of: &[InfoBridgePort]| of.iter().any(|option| options.contains(option));
        !(has_any(&wrong) || has_carrier && has_any(&shut))
    };
    link.header.flags.contains(LinkFlags::Up)
        && port_options(link).is_some_and(is_set)
        && master_of(link) == Some(bridge)
}

/// Sets the MTU so that it stays. A bridge whose MTU was never *changed* follows its ports', so one
/// that happens to have the right one is given another first.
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
    netlink.set_no_own_addresses(tap).await?;
    netlink.set_mtu(tap, TAP_MTU).await?;
    netlink.set_master(tap, bridge).await?;
    set_router_port(netlink, tap, true).await?;
    netlink.set_up(tap).await
}

/// Configures a bridge port for the router: no learning, isolated. It receives flooded frames if `flooded` is set.
pub(crate) async fn set_router_port(netlink: &Netlink, name: &str, flooded: bool) -> Result<(), NetlinkError> {
    set_port(netlink, name, false, flooded).await
}

/// Makes a port of a bridge what a container's end is: learning, and not isolated.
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
    let action = || format!("set the bridge port {name} up");
    netlink.set_port(port, action).await
}

/// Sets a blocked port to forwarding. A port without carrier forwards automatically once it has one.
pub(crate) async fn open_port(netlink: &Netlink, name: &str) -> Result<(), NetlinkError> {
    let port = LinkBridgePort::new(netlink.link_index(name).await?);
    let port = port.state(BridgePortState::Forwarding);
    let opened = netlink.set_port(port, || format!("open the bridge port {name}"));
    if let Err(error) = opened.await {
        debug!("cannot set a bridge port to forwarding: {error}");
    }
    Ok(())
}

/// Gives the host an address at a bridge of ours. To be called in the network namespace of `netlink`.
///
/// # Errors
/// As [`Netlink::add_address`].
pub async fn add_address(netlink: &Netlink, bridge: &str, cidr: Cidr) -> Result<(), NetlinkError> {
    if cidr.addr().is_ipv4() {
        netlink.add_address(bridge, cidr).await?;
        // Only the first address of a subnet brings the route, and that of a gateway brings none.
        return netlink.add_subnet_route(bridge, cidr).await.map(drop);
    }
    allow_ipv6(bridge);
    netlink.add_address(bridge, cidr).await?;
    link_local::reconcile(netlink, bridge).await
}

/// Enables IPv6 on a bridge even if the host disables it for all links.
pub(crate) fn allow_ipv6(bridge: &str) {
    let setting = format!("/proc/sys/net/ipv6/conf/{bridge}/disable_ipv6");
    if fs::read(&setting).is_ok_and(|value| value.trim_ascii() != b"0") {
        if let Err(error) = fs::write(&setting, "0") {
            // The kernel refuses the address then.
            debug!(bridge, %error, "IPv6 stays switched off");
        }
    }
}

/// Removes an address from a bridge, whatever its prefix. Succeeds if it is already absent.
pub async fn remove_address(netlink: &Netlink, name: &str, addr: IpAddr) -> Result<(), NetlinkError> {
    for has in netlink.list_addresses(name).await? {
        if has.addr() == addr {
            netlink.del_address(name, has).await?;
        }
    }
    if addr.is_ipv6() {
        link_local::reconcile(netlink, name).await?;
    }
    Ok(())
}

/// The note that marks the default network's links as weft's.
pub fn note(bridge: &str) -> String {
    format!("weft: {bridge}")
}

/// The prefix of the notes on other networks' links; `bridge` is the default network's bridge.
pub fn note_of(bridge: &str) -> String {
    format!("weft network beside {bridge}: ")
}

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

    async fn assert_recipe(netlink: &Netlink, mtu: u32) {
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
    fn a_bridge_is_made_by_the_recipe_and_stays_so() {
        testing::in_namespace(async |netlink, _| {
            let first = ensure_bridge(&netlink, &config(1376)).await.unwrap();
            assert_recipe(&netlink, 1376).await;
            let second = ensure_bridge(&netlink, &config(1376)).await.unwrap();
            assert_recipe(&netlink, 1376).await;
            assert_eq!(first, second);
        });
    }

    #[test]
    fn a_bridge_that_is_up_is_not_asked_to_take_a_name() {
        let asked = recipe(7, MAC);
        assert_eq!(asked.header.index, 7);
        let named = |part: &LinkAttribute| matches!(part, LinkAttribute::IfName(_));
        assert!(!asked.attributes.iter().any(named), "{asked:?}");
    }

    #[test]
    #[ignore = "needs root"]
    fn a_bridge_of_somebody_else_is_brought_to_the_same_state() {
        testing::in_namespace(async |netlink, _| {
            let other = LinkMessageBuilder::<LinkBridge>::new("weft").stp_state(BridgeStpState::KernelStp).build();
            netlink.handle().link().add(other).execute().await.unwrap();
            netlink.set_up("weft").await.unwrap();
            ensure_bridge(&netlink, &config(9000)).await.unwrap();
            assert_recipe(&netlink, 9000).await;
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn the_mtu_stays_whatever_ports_come_and_go() {
        // 1500 is what a new bridge has, so setting it changes nothing and would not count.
        for mtu in [1376, 1500, 65_535] {
            testing::in_namespace(async move |netlink, _| {
                ensure_bridge(&netlink, &config(mtu)).await.unwrap();
                let _tap = Tap::attach("weft-tap").unwrap();
                enslave_tap(&netlink, "weft-tap", "weft").await.unwrap();
                assert_recipe(&netlink, mtu).await;
                netlink.add_veth("a", "b").await.unwrap();
                netlink.set_mtu("a", 1280).await.unwrap();
                netlink.set_master("a", "weft").await.unwrap();
                assert_recipe(&netlink, mtu).await;
            });
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn another_kind_of_link_is_not_touched() {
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
