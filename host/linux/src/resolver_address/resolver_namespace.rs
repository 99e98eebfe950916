//! The resolver's network namespaces, which make it a host of its own. Each has one link, which leads to a bridge or to
//! the host.
//!
//! ```text
//!   containers ───── bridge ───── weftdns1 ══ eth0: 169.254.67.83 ── sockets
//!   host and forwarded clients ── weftdns0 ══ eth0: 169.254.67.83 ── sockets
//!                         host's namespace ↑↑ resolver's namespace
//! ```
//! So the host's firewall, DNS servers, addresses and routes do not interfere, and two networks may share a subnet,
//! since each has its own namespace. Settings inherited from the host (`rp_filter`, `arp_ignore`, `arp_filter`) are
//! harmless there, because every client is behind the only link and in its subnet.
//!
//! A namespace has no name and lives as long as the sockets in it, and its link with it: a router that dies
//! leaves nothing behind.
//!
//! Invariant: a resolver namespace's frames never leave the host. Its port is isolated, like the router's, and its MAC
//! is pinned on the bridge.

use std::io;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use rtnetlink::packet_route::link::LinkFlags;
use thiserror::Error;
use weft_api::Cidr;
use weft_wire::MacAddr;

use crate::net::links::{change, mtu_of, wait_until_forwarding};
use crate::net::netns::{EnterError, NetNs, with_netlink};
use crate::switch::bridge::{is_port, set_router_port};
use crate::switch::fdb::fdb_pin;
use crate::{Netlink, NetlinkError};

/// The clients that a resolver namespace serves, which decides where its link leads.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum NamespaceSide {
    /// The host, and the clients whose packets it forwards, such as containers on Docker's own bridge.
    Host,
    /// The containers on the bridge of this name.
    Bridge(String),
}

/// A network namespace for the resolver's sockets, represented by the host's end of its link.
#[derive(Debug)]
pub struct ResolverNamespace {
    side: NamespaceSide,
    addr: Ipv4Addr,
    link: String,
    index: u32,
}

/// The reason why a resolver namespace could not be created.
#[derive(Debug, Error)]
pub enum ResolverNamespaceError {
    /// A network namespace could not be created or opened.
    #[error("cannot create a network namespace: {0}")]
    Namespace(#[source] io::Error),
    /// The new namespace could not be entered.
    #[error(transparent)]
    Enter(#[from] EnterError),
    /// The kernel refused a netlink request.
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
}

/// Returns whether this process may create resolver namespaces, which it tests by creating one.
pub fn is_possible() -> bool {
    NetNs::create().is_ok()
}

impl ResolverNamespace {
    /// Creates a resolver namespace with this address and MAC. `listen` runs inside it and opens its sockets; the
    /// namespace disappears when the last of them is closed. Call this in the host's network namespace.
    ///
    /// # Errors
    /// [`ResolverNamespaceError`]; nothing is left behind in that case.
    pub async fn open<T: Send + 'static>(
        side: NamespaceSide,
        addr: Ipv4Addr,
        mac: MacAddr,
        listen: impl FnOnce() -> T + Send + 'static,
    ) -> Result<(Self, T), ResolverNamespaceError> {
        let host_ns = NetNs::current().map_err(ResolverNamespaceError::Namespace)?;
        let resolver_ns = NetNs::create().map_err(ResolverNamespaceError::Namespace)?;
        with_netlink(&resolver_ns, async move |host, inside| {
            let link = unused_link_name(&host).await?;
            inside.add_veth(INNER_END, &link).await?;
            inside.set_mac(INNER_END, mac).await?;
            inside.disable_ipv6_address_generation(INNER_END).await?;
            inside.set_ns(&link, &host_ns).await?;
            host.disable_ipv6_address_generation(&link).await?;
            match &side {
                NamespaceSide::Host => connect_to_host(&host, &link, &inside, addr, mac).await?,
                NamespaceSide::Bridge(bridge) => connect_to_bridge(&host, &link, &inside, bridge, mac).await?,
            }
            host.set_up(&link).await?;

            // Prefix 0 puts every client into the subnet: with `arp_ignore=2` the kernel answers no others.
            inside.add_address(INNER_END, Cidr::of(addr.into(), 0)).await?;
            inside.set_up(INNER_END).await?;
            let everywhere = Cidr::of(Ipv4Addr::UNSPECIFIED.into(), 0);
            inside.add_route(everywhere, None, INNER_END).await?;

            let sockets = listen();
            if side == NamespaceSide::Host {
                host.add_route(Cidr::of(addr.into(), 32), None, &link).await?;
            } else {
                wait_until_forwarding(&host, &link).await;
                // Containers may remember another MAC, that of a router of another version.
                inside.announce(INNER_END, mac).await?;
            }
            let index = host.link_index(&link).await?;
            let namespace = Self { side, addr, link, index };
            Ok((namespace, sockets))
        })
        .await?
    }

    /// Takes over the namespace behind `link`, whose sockets the previous router has handed over. If the sockets are
    /// not wanted, or the namespace's MTU differs from its bridge's, deletes the link to make room for a new namespace
    /// and returns `None`.
    pub async fn inherit(
        netlink: &Netlink,
        link: &str,
        side: NamespaceSide,
        addr: Ipv4Addr,
        are_wanted: bool,
    ) -> Option<Self> {
        let host_end = netlink.link(link).await.ok()?;
        let mtu_matches = match &side {
            NamespaceSide::Host => true,
            NamespaceSide::Bridge(bridge) => {
                netlink.link(bridge).await.is_ok_and(|bridge| mtu_of(&bridge) == mtu_of(&host_end))
            }
        };
        if !mtu_matches || !are_wanted {
            // If this fails, the link disappears when the previous router exits.
            let _ = netlink.del_link(link).await;
            return None;
        }
        Some(Self { side, addr, link: link.to_owned(), index: host_end.header.index })
    }

    /// Returns the name of the host's end of the namespace's link.
    pub fn link(&self) -> &str {
        &self.link
    }

    /// Returns whether clients can still reach the namespace, judging by the host's end of its link and the host's
    /// routes.
    pub async fn is_reachable(&self, netlink: &Netlink) -> bool {
        let Ok(link) = netlink.link(&self.link).await else {
            return false;
        };
        let up = LinkFlags::Up | LinkFlags::LowerUp;
        if link.header.index != self.index || !link.header.flags.contains(up) {
            return false;
        }
        match &self.side {
            NamespaceSide::Host => source_towards(self.addr).is_ok_and(|source| source == host_end_address(self.addr)),
            NamespaceSide::Bridge(bridge) => {
                netlink.link_index(bridge).await.is_ok_and(|bridge_index| is_port(&link, bridge_index, false))
            }
        }
    }
}

/// Connects a resolver namespace to the host. Both ends of the link get the same MAC and do not use ARP, so each end
/// accepts whatever the other sends, to any address.
async fn connect_to_host(
    host: &Netlink,
    link: &str,
    inside: &Netlink,
    addr: Ipv4Addr,
    mac: MacAddr,
) -> Result<(), NetlinkError> {
    host.set_mac(link, mac).await?;
    for (netlink, name) in [(host, link), (inside, INNER_END)] {
        let no_arp = change(name)?.arp(false);
        netlink.apply(no_arp, || format!("turn ARP off on {name}")).await?;
    }
    host.add_address(link, Cidr::of(host_end_address(addr).into(), 32)).await
}

/// Connects a resolver namespace to a bridge. The link gets the bridge's MTU, since a longer frame would not reach the
/// other ports.
async fn connect_to_bridge(
    host: &Netlink,
    link: &str,
    inside: &Netlink,
    bridge: &str,
    mac: MacAddr,
) -> Result<(), NetlinkError> {
    if let Some(mtu) = mtu_of(&host.link(bridge).await?) {
        host.set_mtu(link, mtu).await?;
        inside.set_mtu(INNER_END, mtu).await?;
    }
    host.set_master(link, bridge).await?;
    set_router_port(host, link, true).await?;
    // If the MAC's entry aged out, queries would be flooded to all hosts; if it could move, a container could take it.
    fdb_pin(host, mac, link).await
}

async fn unused_link_name(netlink: &Netlink) -> Result<String, NetlinkError> {
    let taken = netlink.list_links(HOST_END_PREFIX).await?;
    let mut number = 0;
    while taken.contains(&format!("{HOST_END_PREFIX}{number}")) {
        number += 1;
    }
    Ok(format!("{HOST_END_PREFIX}{number}"))
}

/// Returns the source address that the host would use to reach `addr`. No packet is sent.
fn source_towards(addr: Ipv4Addr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect((addr, 53))?;
    Ok(socket.local_addr()?.ip())
}

/// Returns the address for the host's end of the link to a resolver namespace at `addr`. That end needs one because the
/// host may have no other IPv4 address.
fn host_end_address(addr: Ipv4Addr) -> Ipv4Addr {
    let usual = Ipv4Addr::new(169, 254, 67, 82);
    let fallback = Ipv4Addr::new(169, 254, 67, 84);
    if addr == usual { fallback } else { usual }
}

/// The name of the host's end of a resolver namespace's link, to which a number is appended.
const HOST_END_PREFIX: &str = "weftdns";
/// The name of the link's end inside the namespace.
const INNER_END: &str = "eth0";

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;
    use std::time::Duration;

    use super::*;
    use crate::testing;

    const DNS: Ipv4Addr = Ipv4Addr::new(169, 254, 67, 83);
    const CONTAINER: Ipv4Addr = Ipv4Addr::new(10, 32, 0, 5);
    const MAC: MacAddr = MacAddr::from_bytes([0x3a, 1, 2, 3, 4, 5]);

    /// Creates a bridge with a container's interface on it, all in one namespace.
    async fn add_bridge_with_container(netlink: &Netlink) {
        netlink.add_bridge("weft").await.unwrap();
        netlink.set_mtu("weft", 1376).await.unwrap();
        netlink.add_veth("port", "ethwe").await.unwrap();
        netlink.set_master("port", "weft").await.unwrap();
        for link in ["weft", "port", "ethwe"] {
            netlink.set_up(link).await.unwrap();
        }
        let container = CONTAINER.into();
        netlink.add_address("ethwe", Cidr::of(container, 12)).await.unwrap();
    }

    /// Applies the settings of a hardened host, which a new namespace may inherit, and binds the DNS port.
    fn listen() -> UdpSocket {
        for (setting, value) in [("arp_ignore", "2"), ("arp_filter", "1"), ("rp_filter", "1")] {
            fs::write(format!("/proc/sys/net/ipv4/conf/all/{setting}"), value).unwrap();
        }
        UdpSocket::bind((DNS, 53)).unwrap()
    }

    fn assert_round_trip(server: &UdpSocket, client: &UdpSocket) {
        for socket in [server, client] {
            let timeout = Some(Duration::from_secs(10));
            socket.set_read_timeout(timeout).unwrap();
        }
        client.send_to(b"who", (DNS, 53)).unwrap();
        let (_, client_addr) = server.recv_from(&mut [0; 9]).unwrap();
        server.send_to(b"me", client_addr).unwrap();
        let (_, from) = client.recv_from(&mut [0; 9]).unwrap();
        assert_eq!(from, (DNS, 53).into());
    }

    #[test]
    #[ignore = "needs root"]
    fn a_namespace_is_reachable_until_its_bridge_port_is_changed_or_deleted() {
        testing::in_namespace(async |netlink, _| {
            add_bridge_with_container(&netlink).await;
            netlink.add_route(Cidr::of(DNS.into(), 32), None, "ethwe").await.unwrap();
            let side = NamespaceSide::Bridge("weft".to_owned());
            let (namespace, server) = ResolverNamespace::open(side, DNS, MAC, listen).await.unwrap();
            assert_round_trip(&server, &UdpSocket::bind((CONTAINER, 0)).unwrap());
            assert_eq!(mtu_of(&netlink.link(&namespace.link).await.unwrap()), Some(1376));
            assert!(namespace.is_reachable(&netlink).await);
            for (port_setting, cuts_off) in [("state 0", true), ("state 3", false), ("flood off", true)] {
                let arguments = format!("link set dev {} {port_setting}", namespace.link);
                let status = Command::new("bridge").args(arguments.split(' ')).status();
                assert!(status.unwrap().success(), "{port_setting}");
                assert_eq!(!namespace.is_reachable(&netlink).await, cuts_off, "{port_setting}");
            }
            netlink.del_link(&namespace.link).await.unwrap();
            assert!(!namespace.is_reachable(&netlink).await);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_host_without_any_address_reaches_its_namespace_until_the_route_is_gone() {
        testing::in_namespace(async |netlink, _| {
            let (namespace, server) = ResolverNamespace::open(NamespaceSide::Host, DNS, MAC, listen).await.unwrap();
            let client = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
            assert_round_trip(&server, &client);
            assert!(namespace.is_reachable(&netlink).await);
            for route in netlink.list_routes(254).await.unwrap() {
                netlink.del_route(route).await.unwrap();
            }
            assert!(!namespace.is_reachable(&netlink).await);
        });
    }
}
