//! Which links of this host weft made: no others are changed, taken over or deleted.
//!
//! They are marked with a note, which `ip link` shows as `alias`. The first release did not mark the default network's
//! links; those are recognised by their unusual MTU.

use rtnetlink::packet_route::link::{InfoKind, LinkFlags, LinkMessage};

use crate::net::links::{has_no_own_addresses, is_kind, mac_of, master_of, mtu_of, name_of, note_at};
use crate::switch::bridge::{BridgeConfig, BridgeError};
use crate::{Netlink, NetlinkError};

/// How notes of ours begin at bridges and at the router's ports.
const NOTES: [&str; 2] = ["weft: ", "weft network beside "];
/// The MTU of the first release's TAP, and of its VXLAN.
static FIRST_RELEASE: [(InfoKind, u32); 2] = [(InfoKind::Tun, 65_521), (InfoKind::Vxlan, 65_535)];

/// Whether weft made the bridge, TAP or VXLAN of this name; `None` if there is no such link.
///
/// # Errors
/// If the kernel cannot be asked.
pub async fn is_ours(netlink: &Netlink, name: &str) -> Result<Option<bool>, NetlinkError> {
    let links = netlink.all_links().await?;
    let found = links.iter().find(|link| name_of(link) == name);
    Ok(found.map(|link| is_among_ours(link, &links)))
}

/// Removes a bridge, TAP or VXLAN if weft made it. Answers whether there is no link of this name any more.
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
    let is_idle = |link: &LinkMessage| {
        let index = link.header.index;
        !link.header.flags.contains(LinkFlags::Up)
            && master_of(link).is_none()
            && !links.iter().any(|port| master_of(port) == Some(index))
            && !addresses.iter().any(|(at, _)| *at == index)
            // A TUN device without one is no TAP, and attaching to it would replace it.
            && mac_of(link).is_some()
    };
    let is_foreign = |name: &str, kind: InfoKind| {
        let mut found = links.iter().filter(|link| name_of(link) == name);
        found.any(|link| {
            let may = is_among_ours(link, &links) || mac_of(link) == Some(config.mac);
            is_kind(link, &kind) && !may && !is_idle(link)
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

/// Whether a TAP, a VXLAN or a bridge says by itself that weft made it.
pub(crate) fn is_marked(link: &LinkMessage) -> bool {
    match note_at(link) {
        Some(note) => NOTES.iter().any(|ours| note.starts_with(ours)),
        None => is_of_first_release(link),
    }
}

/// A first-release bridge is recognised by its port.
fn is_among_ours(link: &LinkMessage, links: &[LinkMessage]) -> bool {
    let is_port = |port: &&LinkMessage| master_of(port) == Some(link.header.index);
    let mut ports = links.iter().filter(is_port);
    is_marked(link) || note_at(link).is_none() && ports.any(is_of_first_release)
}

fn is_of_first_release(link: &LinkMessage) -> bool {
    let mut marks = FIRST_RELEASE.iter();
    note_at(link).is_none()
        && marks.any(|(kind, mtu)| is_kind(link, kind) && mtu_of(link) == Some(*mtu))
        && has_no_own_addresses(link)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use weft_wire::MacAddr;

    use super::*;
    use crate::sockets::tap::Tap;
    use crate::switch::bridge::{enslave_tap, note};
    use crate::testing;

    fn config() -> BridgeConfig {
        BridgeConfig { name: "weft".to_owned(), mac: MacAddr::from_bytes([0x7a, 1, 2, 3, 4, 5]), mtu: 1376 }
    }

    fn sh(line: &str) {
        let done = Command::new("sh").args(["-ec", line]).status();
        assert!(done.unwrap().success(), "{line}");
    }

    #[test]
    #[ignore = "needs root"]
    fn a_bridge_of_somebody_else_is_refused_and_those_of_earlier_releases_are_not() {
        testing::in_namespace(async |netlink, _| {
            let check = async || refuse_foreign(&netlink, &config(), "weft-tap").await;
            check().await.unwrap();
            netlink.add_bridge("weft").await.unwrap();
            // Nobody uses it yet.
            check().await.unwrap();
            netlink.set_up("weft").await.unwrap();
            let error = check().await.unwrap_err().to_string();
            assert!(error.contains("--bridge"), "{error}");
            assert!(!remove(&netlink, "weft").await.unwrap());
            netlink.set_note("weft", &note("weft")).await.unwrap();
            check().await.unwrap();
            netlink.set_note("weft", "weft uplink").await.unwrap();
            check().await.unwrap_err();
            netlink.set_note("weft", "").await.unwrap();
            // As the first release leaves it, of this peer or one whose state is lost.
            let tap = Tap::attach("weft-tap").unwrap();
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
    fn a_tap_or_vxlan_of_somebody_else_is_neither_taken_nor_deleted() {
        testing::in_namespace(async |netlink, _| {
            sh("ip link add br0 type bridge; ip link set br0 up
                ip tuntap add tap0 mode tap; ip tuntap add tun0 mode tun
                ip link add vxlan0 type vxlan id 5 dstport 4789");
            // A device that somebody made ready and that nobody uses.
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
