//! Identifies the links that weft created on this host. No others are changed, taken over or deleted.
//!
//! weft marks its links with an alias, which `ip link` shows.

use rtnetlink::packet_route::link::{InfoKind, LinkFlags, LinkMessage};
use weft_api::Cidr;

use crate::net::links::{alias_of, is_kind, mac_of, master_of, name_of};
use crate::switch::bridge::{BridgeConfig, BridgeError};
use crate::{Netlink, NetlinkError};

/// The prefixes of the aliases that weft sets on its bridges and on the router's ports.
const ALIAS_PREFIXES: [&str; 2] = ["weft: ", "weft network beside "];

/// Returns whether weft created the bridge, TAP or VXLAN of this name; `None` if there is no such link.
///
/// # Errors
/// If the kernel does not list its links.
pub async fn is_ours(netlink: &Netlink, name: &str) -> Result<Option<bool>, NetlinkError> {
    let links = netlink.all_links().await?;
    Ok(links.iter().find(|link| name_of(link) == name).map(is_marked))
}

/// Removes a bridge, TAP or VXLAN if weft created it. Returns whether the name is free afterwards.
///
/// # Errors
/// If the kernel refuses.
pub async fn remove(netlink: &Netlink, name: &str) -> Result<bool, NetlinkError> {
    match is_ours(netlink, name).await? {
        Some(true) => netlink.del_link(name).await.map(|()| true),
        Some(false) => Ok(false),
        None => Ok(true),
    }
}

/// Rejects a bridge or TAP that weft does not own. One that is down and has no master, ports or addresses counts as
/// unused.
///
/// # Errors
/// [`BridgeError::Foreign`] and [`BridgeError::ForeignTap`].
pub async fn refuse_foreign(netlink: &Netlink, config: &BridgeConfig, tap: &str) -> Result<(), BridgeError> {
    let links = netlink.all_links().await?;
    let addresses = netlink.addresses_by_link().await?;
    let is_foreign = |name: &str, kind: InfoKind| {
        links.iter().any(|link| {
            name_of(link) == name
                && is_kind(link, &kind)
                && !is_marked(link)
                && mac_of(link) != Some(config.mac)
                && !is_unused(link, &links, &addresses)
        })
    };
    if is_foreign(&config.name, InfoKind::Bridge) {
        return Err(BridgeError::Foreign(config.name.clone()));
    }
    if is_foreign(tap, InfoKind::Tun) {
        return Err(BridgeError::ForeignTap(tap.to_owned()));
    }
    Ok(())
}

/// Returns whether a bridge or TAP is down and has no master, ports or addresses.
fn is_unused(link: &LinkMessage, links: &[LinkMessage], addresses: &[(u32, Cidr)]) -> bool {
    let index = link.header.index;
    !link.header.flags.contains(LinkFlags::Up)
        && master_of(link).is_none()
        && !links.iter().any(|port| master_of(port) == Some(index))
        && !addresses.iter().any(|(link_index, _)| *link_index == index)
        // A device without a MAC is a TUN and not a TAP, and attaching to it would replace it.
        && mac_of(link).is_some()
}

/// Returns whether a TAP, VXLAN or bridge is marked as weft's by its alias.
pub(crate) fn is_marked(link: &LinkMessage) -> bool {
    alias_of(link).is_some_and(|alias| ALIAS_PREFIXES.iter().any(|prefix| alias.starts_with(prefix)))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use weft_wire::MacAddr;

    use super::*;
    use crate::sockets::tap::Tap;
    use crate::switch::bridge::{default_network_alias, enslave_tap};
    use crate::testing;

    fn config() -> BridgeConfig {
        BridgeConfig { name: "weft".to_owned(), mac: MacAddr::from_bytes([0x7a, 1, 2, 3, 4, 5]), mtu: 1376 }
    }

    fn sh(line: &str) {
        let status = Command::new("sh").args(["-ec", line]).status();
        assert!(status.unwrap().success(), "{line}");
    }

    #[test]
    #[ignore = "needs root"]
    fn a_foreign_bridge_is_refused_and_a_marked_one_is_accepted() {
        testing::in_namespace(async |netlink, _| {
            let check = async || refuse_foreign(&netlink, &config(), "weft-tap").await;
            check().await.unwrap();
            netlink.add_bridge("weft").await.unwrap();
            // A bridge that is down and has no ports is unused.
            check().await.unwrap();
            netlink.set_up("weft").await.unwrap();
            let error = check().await.unwrap_err().to_string();
            assert!(error.contains("--bridge"), "{error}");
            assert!(!remove(&netlink, "weft").await.unwrap());
            netlink.set_alias("weft", &default_network_alias("weft")).await.unwrap();
            check().await.unwrap();
            netlink.set_alias("weft", "weft uplink").await.unwrap();
            check().await.unwrap_err();
            let tap = Tap::attach("weft-tap").unwrap();
            for link in ["weft", "weft-tap"] {
                netlink.set_alias(link, &default_network_alias("weft")).await.unwrap();
            }
            enslave_tap(&netlink, "weft-tap", "weft").await.unwrap();
            drop(tap);
            check().await.unwrap();
            for link in ["weft", "weft-tap"] {
                assert_eq!(is_ours(&netlink, link).await.unwrap(), Some(true));
                assert!(remove(&netlink, link).await.unwrap());
            }
            assert_eq!(netlink.list_links("").await.unwrap(), ["lo"]);
            assert!(remove(&netlink, "weft").await.unwrap());
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_foreign_tap_or_vxlan_is_neither_adopted_nor_deleted() {
        testing::in_namespace(async |netlink, _| {
            sh("ip link add br0 type bridge; ip link set br0 up
                ip tuntap add tap0 mode tap; ip tuntap add tun0 mode tun
                ip link add vxlan0 type vxlan id 5 dstport 4789");
            // A device that was prepared by the operator and is unused.
            refuse_foreign(&netlink, &config(), "tap0").await.unwrap();
            sh("ip link set tap0 master br0");
            for tap in ["tap0", "tun0"] {
                let refused = refuse_foreign(&netlink, &config(), tap).await;
                let error = refused.unwrap_err().to_string();
                assert!(error.contains("--tap"), "{error}");
            }
            for link in ["br0", "tap0", "tun0", "vxlan0"] {
                assert!(!remove(&netlink, link).await.unwrap(), "{link}");
                assert!(netlink.exists(link).await.unwrap(), "{link}");
            }
        });
    }
}
