//! The resolver as a host of its own: a network namespace with one link in it, which leads to a bridge or to
//! the host.
//!
//! ```text
//!   containers ── bridge ── weftdns1 ══ eth0: 169.254.67.83 ── sockets
//!   host, and whom it forwards ─ weftdns0 ══ eth0: 169.254.67.83 ── sockets
//!                     of the host ↑  ↑ of the resolver alone
//! ```
//! So the host's firewall, DNS servers, addresses and routes do not interfere, and two networks may share a subnet,
//! since each has its own namespace. Settings inherited from the host (`rp_filter`, `arp_ignore`, `arp_filter`) are
//! harmless there, because every client is behind the only link and in its subnet.
//!
//! A namespace has no name and lives as long as the sockets in it, and its link with it: a router that dies
//! leaves nothing behind.
//!
//! Invariant: a station's frames never leave the host. Its port is isolated, like the router's, and its MAC is pinned
//! on the bridge.

use std::io;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use rtnetlink::packet_route::link::LinkFlags;
use thiserror::Error;
use weft_api::Cidr;
use weft_wire::MacAddr;

use crate::net::links::{mtu_of, wait_until_forwarding};
use crate::net::netns::{EnterError, NetNs, with_netlink};
use crate::switch::bridge::{is_port, set_router_port};
use crate::switch::fdb::fdb_pin;
use crate::{Netlink, NetlinkError};

/// Who is to reach a station.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    /// The host, and those whose packets it forwards, such as containers on Docker's own bridge.
    Host,
    /// What is plugged into this bridge.
    Bridge(String),
}

/// A station's link, as the host sees it.
#[derive(Debug)]
pub struct Station {
    side: Side,
    addr: Ipv4Addr,
    link: String,
    index: u32,
}

/// Why there is no station.
#[derive(Debug, Error)]
pub enum StationError {
    /// No namespace, or no way into it.
    #[error("cannot make a network namespace: {0}")]
    Namespace(#[source] io::Error),
    /// There is one, but nothing can be done in it.
    #[error(transparent)]
    Enter(#[from] EnterError),
    /// The kernel refused something.
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
}

/// Whether this process may create stations, tested by creating a namespace.
pub fn is_possible() -> bool {
    NetNs::create().is_ok()
}

impl Station {
    /// Makes a station with this address and MAC. `listen` opens its sockets, which keep it alive: it is gone
    /// with the last of them. To be called in the host's network namespace.
    ///
    /// # Errors
    /// [`StationError`]; nothing is left of it then.
    pub async fn open<T: Send + 'static>(
        side: Side,
        addr: Ipv4Addr,
        mac: MacAddr,
        listen: impl FnOnce() -> T + Send + 'static,
    ) -> Result<(Self, T), StationError> {
        let host = NetNs::current().map_err(StationError::Namespace)?;
        let own = NetNs::create().map_err(StationError::Namespace)?;
        with_netlink(&own, async move |here, there| {
            let link = free_name(&here).await?;
            there.add_veth(INSIDE, &link).await?;
            there.set_mac(INSIDE, mac).await?;
            there.set_no_own_addresses(INSIDE).await?;
            there.set_ns(&link, &host).await?;
            here.set_no_own_addresses(&link).await?;
            match &side {
                Side::Host => lead_to_host(&here, &link, &there, addr, mac).await?,
                Side::Bridge(bridge) => plug_in(&here, &link, &there, bridge, mac).await?,
            }
            here.set_up(&link).await?;
            // Everybody is in this subnet: with `arp_ignore=2` the kernel answers nobody else.
            there.add_address(INSIDE, Cidr::of(addr.into(), 0)).await?;
            there.set_up(INSIDE).await?;
            let everywhere = Cidr::of(Ipv4Addr::UNSPECIFIED.into(), 0);
            there.add_route(everywhere, None, INSIDE).await?;
            let sockets = listen();
            if side == Side::Host {
                here.add_route(Cidr::of(addr.into(), 32), None, &link).await?;
            } else {
                wait_until_forwarding(&here, &link).await;
                // Containers may remember another MAC, that of a router of another version.
                there.announce(INSIDE, mac).await?;
            }
            let index = here.link_index(&link).await?;
            let station = Self { side, addr, link, index };
            Ok((station, sockets))
        })
        .await?
    }

    /// The station behind this link, whose sockets a predecessor has passed on. Unless they `are_wanted`, and its
    /// MTU is still the bridge's, it is removed to make room for a new one.
    pub async fn inherit(netlink: &Netlink, link: &str, side: Side, addr: Ipv4Addr, are_wanted: bool) -> Option<Self> {
        let found = netlink.link(link).await.ok()?;
        let fits = match &side {
            Side::Host => true,
            Side::Bridge(bridge) => netlink.link(bridge).await.is_ok_and(|bridge| mtu_of(&bridge) == mtu_of(&found)),
        };
        if !fits || !are_wanted {
            // Otherwise it goes with the predecessor.
            let _ = netlink.del_link(link).await;
            return None;
        }
        Some(Self { side, addr, link: link.to_owned(), index: found.header.index })
    }

    /// The name of the host's end of its link.
    pub fn link(&self) -> &str {
        &self.link
    }

    /// Whether those on its side still reach it, as far as the host's part goes.
    pub async fn is_reachable(&self, netlink: &Netlink) -> bool {
        let Ok(link) = netlink.link(&self.link).await else {
            return false;
        };
        let up = LinkFlags::Up | LinkFlags::LowerUp;
        if link.header.index != self.index || !link.header.flags.contains(up) {
            return false;
        }
        match &self.side {
            Side::Host => source_towards(self.addr).is_ok_and(|source| source == host_beside(self.addr)),
            Side::Bridge(bridge) => {
                let bridge = netlink.link_index(bridge).await;
                bridge.is_ok_and(|bridge| is_port(&link, bridge, false))
            }
        }
    }
}

/// Both ends have one MAC and ask for no other, so that neither needs the other's answer: whatever is sent to
/// any address is taken by the other end.
async fn lead_to_host(
    here: &Netlink,
    link: &str,
    there: &Netlink,
    addr: Ipv4Addr,
    mac: MacAddr,
) -> Result<(), NetlinkError> {
    here.set_mac(link, mac).await?;
    for (netlink, name) in [(here, link), (there, INSIDE)] {
        let quiet = crate::net::links::change(name)?.arp(false);
        let action = || format!("have {name} ask for no MACs");
        netlink.apply(quiet, action).await?;
    }
    here.add_address(link, Cidr::of(host_beside(addr).into(), 32)).await
}

/// The MTU is the bridge's: a longer frame would not reach its other ports.
async fn plug_in(here: &Netlink, link: &str, there: &Netlink, bridge: &str, mac: MacAddr) -> Result<(), NetlinkError> {
    if let Some(mtu) = mtu_of(&here.link(bridge).await?) {
        here.set_mtu(link, mtu).await?;
        there.set_mtu(INSIDE, mtu).await?;
    }
    here.set_master(link, bridge).await?;
    set_router_port(here, link, true).await?;
    // An entry that ages would have queries flooded to all hosts, one that moves could be taken over.
    fdb_pin(here, mac, link).await
}

async fn free_name(netlink: &Netlink) -> Result<String, NetlinkError> {
    let taken = netlink.list_links(PREFIX).await?;
    let mut names = (0..=taken.len()).map(|number| format!("{PREFIX}{number}"));
    let free = names.find(|name| !taken.contains(name));
    Ok(free.unwrap_or_default())
}

/// The address that the host would send from. Asking sends nothing.
fn source_towards(addr: Ipv4Addr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect((addr, 53))?;
    Ok(socket.local_addr()?.ip())
}

/// The host's address towards a station with this one: a host may have no other IPv4 address.
fn host_beside(addr: Ipv4Addr) -> Ipv4Addr {
    let [usual, other] = [82, 84].map(|last| Ipv4Addr::new(169, 254, 67, last));
    if addr == usual { other } else { usual }
}

/// What the host's ends of the links are called, with a number behind.
const PREFIX: &str = "weftdns";
/// A station's own end.
const INSIDE: &str = "eth0";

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

    /// A bridge with a container on it, all in one namespace.
    async fn bridge(netlink: &Netlink) {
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

    /// Settings that hosts are hardened with, and a new namespace may take over from its host.
    fn listen() -> UdpSocket {
        for (setting, value) in [("arp_ignore", "2"), ("arp_filter", "1"), ("rp_filter", "1")] {
            fs::write(format!("/proc/sys/net/ipv4/conf/all/{setting}"), value).unwrap();
        }
        UdpSocket::bind((DNS, 53)).unwrap()
    }

    fn talk(server: &UdpSocket, client: &UdpSocket) {
        for socket in [server, client] {
            let timeout = Some(Duration::from_secs(10));
            socket.set_read_timeout(timeout).unwrap();
        }
        client.send_to(b"who", (DNS, 53)).unwrap();
        let (_, asker) = server.recv_from(&mut [0; 9]).unwrap();
        server.send_to(b"me", asker).unwrap();
        let (_, from) = client.recv_from(&mut [0; 9]).unwrap();
        assert_eq!(from, (DNS, 53).into());
    }

    #[test]
    #[ignore = "needs root"]
    fn containers_at_the_bridge_reach_their_station_until_it_is_cut_off() {
        testing::in_namespace(async |netlink, _| {
            bridge(&netlink).await;
            netlink.add_route(Cidr::of(DNS.into(), 32), None, "ethwe").await.unwrap();
            let side = Side::Bridge("weft".to_owned());
            let opened = Station::open(side, DNS, MAC, listen).await;
            let (station, server) = opened.unwrap();
            talk(&server, &UdpSocket::bind((CONTAINER, 0)).unwrap());
            assert_eq!(mtu_of(&netlink.link(&station.link).await.unwrap()), Some(1376));
            assert!(station.is_reachable(&netlink).await);
            for (harm, is_harm) in [("state 0", true), ("state 3", false), ("flood off", true)] {
                let words = format!("link set dev {} {harm}", station.link);
                let done = Command::new("bridge").args(words.split(' ')).status();
                assert!(done.unwrap().success(), "{harm}");
                assert_eq!(!station.is_reachable(&netlink).await, is_harm, "{harm}");
            }
            netlink.del_link(&station.link).await.unwrap();
            assert!(!station.is_reachable(&netlink).await);
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_host_without_any_address_reaches_its_station_until_the_route_is_gone() {
        testing::in_namespace(async |netlink, _| {
            let (station, server) = Station::open(Side::Host, DNS, MAC, listen).await.unwrap();
            let client = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
            talk(&server, &client);
            assert!(station.is_reachable(&netlink).await);
            for route in netlink.list_routes(254).await.unwrap() {
                netlink.del_route(route).await.unwrap();
            }
            assert!(!station.is_reachable(&netlink).await);
        });
    }
}
