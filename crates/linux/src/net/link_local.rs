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
pub(crate) const PREFIX: u8 = 64;

/// Adds or removes a bridge's link-local address, as its other addresses require.
pub(crate) async fn reconcile(netlink: &Netlink, bridge: &str) -> Result<(), NetlinkError> {
    let link = netlink.link(bridge).await?;
    let addresses = netlink.host_addresses().await?;
    let (wanted, present) = (wanted(&link, &addresses), present(&link, &addresses));
    for addr in present.iter().filter(|addr| Some(**addr) != wanted) {
        netlink.del_address(bridge, Cidr::of((*addr).into(), PREFIX)).await?;
    }
    match wanted.filter(|addr| !present.contains(addr)) {
        Some(addr) => netlink.add_address(bridge, Cidr::of(addr.into(), PREFIX)).await,
        None => Ok(()),
    }
}

/// Whether [`reconcile`] would change nothing. `addresses` are those of all links.
pub(crate) fn is_reconciled(bridge: &LinkMessage, addresses: &[HostAddress]) -> bool {
    present(bridge, addresses) == wanted(bridge, addresses).as_slice()
}

/// The link-local address that a bridge needs, if it has another IPv6 address.
pub(crate) fn wanted(bridge: &LinkMessage, addresses: &[HostAddress]) -> Option<Ipv6Addr> {
    let is_needed = ipv6_of(bridge, addresses).any(|addr| !addr.is_unicast_link_local());
    mac_of(bridge).filter(|_| is_needed).map(of_mac)
}

/// The link-local addresses made from any MAC, since the bridge's changes with the peer's name. Others are the user's.
fn present(bridge: &LinkMessage, addresses: &[HostAddress]) -> Vec<Ipv6Addr> {
    let is_ours = |addr: &Ipv6Addr| addr.is_unicast_link_local() && matches!(addr.octets(), [.., 0xff, 0xfe, _, _, _]);
    ipv6_of(bridge, addresses).filter(is_ours).collect()
}

fn ipv6_of(bridge: &LinkMessage, addresses: &[HostAddress]) -> impl Iterator<Item = Ipv6Addr> {
    let own = addresses.iter().filter(|has| has.index == bridge.header.index);
    own.filter_map(|has| match has.cidr.addr() {
        IpAddr::V4(_) => None,
        IpAddr::V6(addr) => Some(addr),
    })
}

/// The address with the modified EUI-64 identifier of a MAC (RFC 4291, appendix A).
fn of_mac(mac: MacAddr) -> Ipv6Addr {
    let [a, b, c, d, e, f] = mac.to_bytes();
    Ipv6Addr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f])
}
