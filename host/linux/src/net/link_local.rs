//! The IPv6 link-local address of a bridge.
//!
//! Linux solicits a neighbour for a forwarded packet only from a link-local address, so a bridge with any other IPv6
//! address needs one. A bridge without must have none, or containers would reach a host that is not exposed. So the
//! kernel's automatic address is off, and weft adds and removes the same one.

use std::net::{IpAddr, Ipv6Addr};

use rtnetlink::packet_route::link::LinkMessage;
use weft_api::Cidr;
use weft_wire::MacAddr;

use crate::net::addresses::HostAddress;
use crate::net::links::mac_of;
use crate::{Netlink, NetlinkError};

/// The prefix length of link-local addresses.
pub(crate) const PREFIX_LEN: u8 = 64;

/// Adds or removes a bridge's link-local address, as its other addresses require.
pub(crate) async fn reconcile(netlink: &Netlink, bridge: &str) -> Result<(), NetlinkError> {
    let link = netlink.link(bridge).await?;
    let addresses = netlink.host_addresses().await?;
    let wanted = wanted(&link, &addresses);
    let present = generated_addresses(&link, &addresses);

    for addr in &present {
        if Some(*addr) != wanted {
            netlink.del_address(bridge, Cidr::of((*addr).into(), PREFIX_LEN)).await?;
        }
    }
    match wanted {
        Some(addr) if !present.contains(&addr) => netlink.add_address(bridge, Cidr::of(addr.into(), PREFIX_LEN)).await,
        Some(_) | None => Ok(()),
    }
}

/// Returns whether [`reconcile`] would change nothing. `addresses` are those of all links.
pub(crate) fn is_reconciled(bridge: &LinkMessage, addresses: &[HostAddress]) -> bool {
    generated_addresses(bridge, addresses) == wanted(bridge, addresses).as_slice()
}

/// Returns the link-local address that a bridge needs, if it has another IPv6 address.
pub(crate) fn wanted(bridge: &LinkMessage, addresses: &[HostAddress]) -> Option<Ipv6Addr> {
    let is_needed = ipv6_addresses_of(bridge, addresses).any(|addr| !addr.is_unicast_link_local());
    if is_needed { mac_of(bridge).map(eui64_address) } else { None }
}

/// Returns the bridge's link-local addresses that are derived from a MAC. Any MAC qualifies, since the bridge's MAC
/// changes with the peer's name. Other link-local addresses belong to the user.
fn generated_addresses(bridge: &LinkMessage, addresses: &[HostAddress]) -> Vec<Ipv6Addr> {
    ipv6_addresses_of(bridge, addresses)
        .filter(|addr| addr.is_unicast_link_local() && matches!(addr.octets(), [.., 0xff, 0xfe, _, _, _]))
        .collect()
}

fn ipv6_addresses_of(bridge: &LinkMessage, addresses: &[HostAddress]) -> impl Iterator<Item = Ipv6Addr> {
    let on_bridge = addresses.iter().filter(|address| address.index == bridge.header.index);
    on_bridge.filter_map(|address| match address.cidr.addr() {
        IpAddr::V4(_) => None,
        IpAddr::V6(addr) => Some(addr),
    })
}

/// Returns the link-local address with the modified EUI-64 identifier of a MAC (RFC 4291, appendix A).
fn eui64_address(mac: MacAddr) -> Ipv6Addr {
    let [a, b, c, d, e, f] = mac.to_bytes();
    Ipv6Addr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f])
}
