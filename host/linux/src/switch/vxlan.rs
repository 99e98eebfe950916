//! The fast datapath to other hosts: a VXLAN device as another port of a network's bridge. The devices of all
//! networks share one UDP port, and differ in their network identifiers.
//!
//! ```text
//!   container ── bridge ──┬── TAP: whatever is flooded, and MACs of peers the router seals frames for
//!                         └── VXLAN: MACs of peers that admit this host; nothing is flooded into it
//! ```
//!
//! The bridge's entries say which MACs are behind the device ([`super::fdb`]); the device's entries map each MAC to a
//! host ([`send_to`]). Neither learns. A bridge entry without a device entry is a black hole, so add the device entry
//! first and remove it last.
//!
//! The kernel listens on all host addresses regardless of the device's settings. So the device is up only while a
//! guard ([`weft_rules::tables::vxlan_guard`]) protects the port.
//!
//! Invariant: as for the bridge, every function is idempotent, and does not disturb traffic if the device is already
//! configured correctly.

use std::net::Ipv4Addr;

use nix::errno::Errno;
use rtnetlink::packet_route::RouteNetlinkMessage::{DelNeighbour, NewLink, NewNeighbour};
use rtnetlink::packet_route::link::{InfoData, InfoKind, InfoVxlan, LinkFlags, LinkInfo, LinkMessage, VxlanDf};
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::{LinkMessageBuilder, LinkVxlan};
use thiserror::Error;
use weft_wire::{MacAddr, Network};

use crate::net::links::{alias_of, checked_link_name, info_of, is_kind, master_of, name_of};
use crate::net::netlink::{NetlinkResultExt, attribute};
use crate::switch::bridge::set_router_port;
use crate::switch::fdb;
use crate::switch::ownership::is_marked;
use crate::{Netlink, NetlinkError};

/// The desired configuration of the VXLAN device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VxlanConfig {
    /// The device's name.
    pub name: String,
    /// The alias that marks the device as weft's.
    pub alias: String,
    /// The name of the bridge that the device is a port of.
    pub bridge: String,
    /// The network whose frames the device forwards. Its number is the VXLAN network identifier.
    pub network: Network,
    /// The UDP port that the device listens on.
    pub port: u16,
}

/// An error from setting up the VXLAN device.
#[derive(Debug, Error)]
pub enum VxlanError {
    /// The kernel refused a netlink request.
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    /// A link that is not a VXLAN has this name.
    #[error("there is a link {0} that is not a VXLAN: remove it, or choose another name with --vxlan")]
    NotAVxlan(String),
    /// Another program's VXLAN has this name.
    #[error(
        "there is a VXLAN {0} that weft did not make: choose another name with --vxlan, or remove it with `ip link delete {0}` if nobody needs it"
    )]
    Foreign(String),
    /// Another VXLAN listens on the port.
    #[error(
        "the VXLAN {link} holds UDP port {port}: remove it with `ip link delete {link}` if nobody needs it, or choose another --fastdp-port"
    )]
    PortHeld {
        /// The name of the other VXLAN.
        link: String,
        /// The UDP port that both devices need.
        port: u16,
    },
}

/// Creates the device as a port of the bridge, or reconfigures an existing one, and returns its link index. The
/// guard must already be in place.
pub async fn ensure_vxlan(netlink: &Netlink, config: &VxlanConfig) -> Result<u32, VxlanError> {
    let name = &config.name;
    match netlink.find_link(name).await? {
        None => create(netlink, config).await?,
        Some(link) if !is_kind(&link, &InfoKind::Vxlan) => {
            return Err(VxlanError::NotAVxlan(name.clone()));
        }
        Some(link) if !is_marked(&link) => return Err(VxlanError::Foreign(name.clone())),
        Some(link) if has_settings(&link, config) => {}
        // Most settings of a VXLAN cannot be changed after its creation.
        Some(_) => {
            netlink.del_link(name).await?;
            create(netlink, config).await?;
        }
    }

    netlink.set_alias(name, &config.alias).await?;
    netlink.disable_ipv6_address_generation(name).await?;
    netlink.set_mtu(name, MTU).await?;
    netlink.set_master(name, &config.bridge).await?;
    let index = netlink.link_index(name).await?;
    set_router_port(netlink, name, false).await?;
    let Err(error) = netlink.set_up(name).await else {
        return Ok(index);
    };

    let port = config.port;
    match other_device_on_port(netlink, config).await? {
        Some(link) if error.errno() == Some(Errno::EADDRINUSE) => Err(VxlanError::PortHeld { link, port }),
        Some(_) | None => Err(error.into()),
    }
}

/// Returns the name of another VXLAN device with the same UDP port.
async fn other_device_on_port(netlink: &Netlink, config: &VxlanConfig) -> Result<Option<String>, NetlinkError> {
    let links = netlink.all_links().await?;
    let found = links.iter().find(|link| {
        name_of(link) != config.name && settings_of(link).is_some_and(|all| all.contains(&InfoVxlan::Port(config.port)))
    });
    Ok(found.map(|link| name_of(link).to_owned()))
}

/// Returns the names of the VXLAN devices whose aliases start with a prefix.
pub(crate) async fn with_alias_prefix(netlink: &Netlink, prefix: &str) -> Result<Vec<String>, NetlinkError> {
    let links = netlink.all_links().await?;
    let devices = links.iter().filter(|link| is_kind(link, &InfoKind::Vxlan));
    let found = devices.filter(|link| alias_of(link).is_some_and(|alias| alias.starts_with(prefix)));
    Ok(found.map(|link| name_of(link).to_owned()).collect())
}

/// Returns whether the VXLAN device exists and has the settings of `config`.
pub async fn exists_as_configured(netlink: &Netlink, config: &VxlanConfig) -> Result<bool, NetlinkError> {
    let link = netlink.find_link(&config.name).await?;
    Ok(link.is_some_and(|link| has_settings(&link, config)))
}

/// Returns the device's index, if it is up and is a port of its bridge.
pub(crate) async fn index_if_plugged(netlink: &Netlink, config: &VxlanConfig) -> Result<Option<u32>, NetlinkError> {
    let bridge = netlink.link_index(&config.bridge).await?;
    let link = netlink.find_link(&config.name).await?;
    let plugged = link.filter(|link| link.header.flags.contains(LinkFlags::Up) && master_of(link) == Some(bridge));
    Ok(plugged.map(|link| link.header.index))
}

/// Removes weft's VXLAN device. Succeeds if there is none, and leaves any other link of this name alone.
pub async fn remove(netlink: &Netlink, name: &str) -> Result<(), NetlinkError> {
    match netlink.find_link(name).await? {
        Some(link) if is_kind(&link, &InfoKind::Vxlan) && is_marked(&link) => netlink.del_link(name).await,
        Some(_) | None => Ok(()),
    }
}

/// Adds or replaces the VXLAN's entry that sends frames for `mac` to a host and UDP port.
pub async fn send_to(
    netlink: &Netlink,
    name: &str,
    mac: MacAddr,
    (host, port): (Ipv4Addr, u16),
) -> Result<(), NetlinkError> {
    let index = netlink.link_index(name).await?;
    let mut entry = fdb::entry(index, mac, NeighbourFlags::Own);
    // An entry that is not permanent ages out, whatever its other flags. The kernel needs both of these.
    entry.header.state = NeighbourState::Permanent | NeighbourState::NoArp;
    entry
        .attributes
        .extend([NeighbourAttribute::Destination(NeighbourAddress::Inet(host)), NeighbourAttribute::Port(port)]);
    let added = netlink.replace(NewNeighbour(entry)).await;
    added.to(|| format!("make {name} send frames for {mac} to {host}"))
}

/// Removes the VXLAN's entry for `mac`. Succeeds if the entry or the device does not exist.
pub async fn forget(netlink: &Netlink, name: &str, mac: MacAddr) -> Result<(), NetlinkError> {
    let Some(link) = netlink.find_link(name).await? else {
        return Ok(());
    };
    let entry = fdb::entry(link.header.index, mac, NeighbourFlags::Own);
    let deleted = netlink.modify(DelNeighbour(entry)).await;
    deleted.to_unless(Errno::ENOENT, || format!("delete the entry for {mac} from {name}"))
}

/// Returns the VXLAN's entries as pairs of a MAC and its host, sorted.
pub async fn entries(netlink: &Netlink, name: &str) -> Result<Vec<(MacAddr, Ipv4Addr)>, NetlinkError> {
    let index = netlink.link_index(name).await?;
    let all = fdb::dump_entries(netlink, || format!("list the entries of {name}")).await?;
    let own =
        all.iter().filter(|entry| entry.header.ifindex == index && entry.header.flags.contains(NeighbourFlags::Own));
    let mut found: Vec<_> = own.filter_map(destination_of).collect();
    found.sort_unstable();
    Ok(found)
}

fn destination_of(entry: &NeighbourMessage) -> Option<(MacAddr, Ipv4Addr)> {
    let host = attribute!(entry.attributes, NeighbourAttribute::Destination(host) => host)?;
    let host: [u8; 4] = match host {
        NeighbourAddress::Inet(host) => host.octets(),
        // Messages of the bridge family do not say which family an address has.
        NeighbourAddress::Other(bytes) => bytes.as_slice().try_into().ok()?,
        NeighbourAddress::Inet6(_) | _ => return None,
    };
    Some((fdb::mac_of(entry)?, host.into()))
}

async fn create(netlink: &Netlink, config: &VxlanConfig) -> Result<(), NetlinkError> {
    let name = checked_link_name(&config.name)?;
    let mut device = LinkMessageBuilder::<LinkVxlan>::new(name);
    for setting in settings(config) {
        device = device.append_info_data(setting);
    }
    let added = netlink.create(NewLink(device.build())).await;
    added.to(|| format!("add the VXLAN {name}; `modprobe vxlan` may help"))
}

/// Returns the settings for a new device, which an existing one must have too. No local address is set, since a host
/// may have several paths to its peers.
fn settings(config: &VxlanConfig) -> [InfoVxlan; 5] {
    [
        InfoVxlan::Id(vni_of(config.network)),
        InfoVxlan::Port(config.port),
        InfoVxlan::Learning(false),
        InfoVxlan::Ttl(TTL),
        // Fragmentation would hide a small path MTU from the probes.
        InfoVxlan::Df(VxlanDf::Set),
    ]
}

/// Returns the VXLAN network identifier of a network.
fn vni_of(network: Network) -> u32 {
    let [a, b, c] = network.to_bytes();
    u32::from_be_bytes([0, a, b, c])
}

fn has_settings(link: &LinkMessage, config: &VxlanConfig) -> bool {
    let Some(actual) = settings_of(link) else {
        return false;
    };
    // A kernel before Linux 5.0 neither reports nor sets "don't fragment".
    let supports_df = actual.iter().any(|setting| matches!(setting, InfoVxlan::Df(_)));
    settings(config).iter().all(|wanted| actual.contains(wanted) || matches!(wanted, InfoVxlan::Df(_)) && !supports_df)
}

fn settings_of(link: &LinkMessage) -> Option<&Vec<InfoVxlan>> {
    attribute!(info_of(link), LinkInfo::Data(InfoData::Vxlan(settings)) => settings)
}

/// The device's MTU. Super-frames pass whole, and are segmented to fit the container's MTU when they leave the host.
const MTU: u32 = 65_535;
const TTL: u8 = 64;

#[cfg(test)]
mod tests {
    use rtnetlink::packet_route::link::{InfoBridgePort, InfoPortData};

    use super::*;
    use crate::net::links::mtu_of;
    use crate::switch::bridge::{BridgeConfig, default_network_alias, ensure_bridge};
    use crate::switch::fdb::{fdb_dump_extern, fdb_replace};
    use crate::testing;

    const MAC: MacAddr = MacAddr::from_bytes([0x02, 0, 0, 0, 0, 7]);
    const HOST: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);

    fn config(port: u16) -> VxlanConfig {
        VxlanConfig {
            name: "weft-vx".to_owned(),
            alias: default_network_alias("weft"),
            bridge: "weft".to_owned(),
            network: Network::DEFAULT,
            port,
        }
    }

    async fn bridge(netlink: &Netlink) -> u32 {
        let config =
            BridgeConfig { name: "weft".to_owned(), mac: MacAddr::from_bytes([0x7a, 0, 0, 0, 0, 9]), mtu: 1376 };
        ensure_bridge(netlink, &config).await.unwrap()
    }

    #[test]
    #[ignore = "needs root"]
    fn a_vxlan_is_created_with_its_settings_and_an_existing_one_is_kept() {
        testing::in_namespace(async |netlink, _| {
            let bridge = bridge(&netlink).await;
            let first = ensure_vxlan(&netlink, &config(6784)).await.unwrap();
            send_to(&netlink, "weft-vx", MAC, (HOST, 6784)).await.unwrap();
            let second = ensure_vxlan(&netlink, &config(6784)).await.unwrap();
            assert_eq!(first, second);
            assert_eq!(entries(&netlink, "weft-vx").await.unwrap(), [(MAC, HOST)]);
            let link = netlink.link("weft-vx").await.unwrap();
            assert!(has_settings(&link, &config(6784)));
            assert_eq!(master_of(&link), Some(bridge));
            assert_eq!(mtu_of(&link), Some(MTU));
            assert!(link.header.flags.contains(LinkFlags::Up));
            let options = attribute!(info_of(&link), LinkInfo::PortData(InfoPortData::BridgePort(options)) => options);
            let options = options.unwrap();
            for option in [
                InfoBridgePort::Learning(false),
                InfoBridgePort::Isolated(true),
                InfoBridgePort::UnicastFlood(false),
                InfoBridgePort::MulticastFlood(false),
                InfoBridgePort::BroadcastFlood(false),
            ] {
                assert!(options.contains(&option), "{option:?} in {options:?}");
            }
            // The device's MTU does not change that of the bridge.
            assert_eq!(mtu_of(&netlink.link("weft").await.unwrap()), Some(1376));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_vxlan_with_another_port_is_recreated() {
        testing::in_namespace(async |netlink, _| {
            bridge(&netlink).await;
            let first = ensure_vxlan(&netlink, &config(6784)).await.unwrap();
            assert!(!exists_as_configured(&netlink, &config(7000)).await.unwrap());
            let second = ensure_vxlan(&netlink, &config(7000)).await.unwrap();
            assert_ne!(first, second);
            assert!(exists_as_configured(&netlink, &config(7000)).await.unwrap());
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_veth_with_the_vxlans_name_is_neither_used_nor_deleted() {
        testing::in_namespace(async |netlink, _| {
            bridge(&netlink).await;
            netlink.add_veth("weft-vx", "b").await.unwrap();
            let error = ensure_vxlan(&netlink, &config(6784)).await.unwrap_err();
            assert!(error.to_string().contains("--vxlan"), "{error}");
            remove(&netlink, "weft-vx").await.unwrap();
            assert!(netlink.exists("weft-vx").await.unwrap());
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_foreign_vxlan_is_neither_replaced_nor_deleted() {
        testing::in_namespace(async |netlink, _| {
            bridge(&netlink).await;
            create(&netlink, &config(4789)).await.unwrap();
            let index = netlink.link_index("weft-vx").await.unwrap();
            let refused = ensure_vxlan(&netlink, &config(6784)).await;
            let error = refused.unwrap_err().to_string();
            assert!(error.contains("--vxlan"), "{error}");
            remove(&netlink, "weft-vx").await.unwrap();
            assert_eq!(netlink.link_index("weft-vx").await.unwrap(), index);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn vxlan_entries_are_replaced_and_removed_without_affecting_the_bridges() {
        testing::in_namespace(async |netlink, _| {
            bridge(&netlink).await;
            ensure_vxlan(&netlink, &config(6784)).await.unwrap();
            let other = Ipv4Addr::new(192, 0, 2, 3);
            send_to(&netlink, "weft-vx", MAC, (HOST, 6784)).await.unwrap();
            send_to(&netlink, "weft-vx", MAC, (other, 7000)).await.unwrap();
            fdb_replace(&netlink, MAC, "weft-vx").await.unwrap();
            assert_eq!(entries(&netlink, "weft-vx").await.unwrap(), [(MAC, other)]);
            assert_eq!(fdb_dump_extern(&netlink, "weft-vx").await.unwrap(), [MAC]);
            for _ in 0..2 {
                forget(&netlink, "weft-vx", MAC).await.unwrap();
                assert_eq!(entries(&netlink, "weft-vx").await.unwrap(), []);
                assert_eq!(fdb_dump_extern(&netlink, "weft-vx").await.unwrap(), [MAC]);
            }
            for _ in 0..2 {
                remove(&netlink, "weft-vx").await.unwrap();
                forget(&netlink, "weft-vx", MAC).await.unwrap();
            }
        });
    }
}
