//! Ports of the host that lead to one of its containers, as `podman run -p` asks. They are chains of [`super::expose`].
//!
//! ```text
//!   from outside                       the container sees the client
//!   from the container's own subnet    masquerade: the reply would not pass the host
//!   from the host                      masquerade, which lets 127.0.0.1 be the client too
//! ```
//!
//! For 127.0.0.1 the bridge must route loopback addresses. Containers would then reach what listens on the host's
//! loopback, so packets with such an address that arrive from the bridge are dropped.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use weft_api::Cidr;
use weft_api::docker_ports::PortRange;
use weft_api::service::Protocol;

use crate::nft::Field::{Daddr, DaddrType, Dport, Iifname, L4proto, Saddr, SaddrType};
use crate::nft::{Chain, Hook, Ip, LOCAL, Rule, Table};

/// The priority of destination NAT for host ports: after published services, and before the -100 of podman's own
/// networks, whose default route ranks behind weft's.
const PRIORITY: i32 = -105;
/// The priority of source NAT for host ports: before an exposed host's masquerading, which leaves bridged frames alone.
const SOURCE_PRIORITY: i32 = 99;
/// The priority of the chain that guards the loopback: before replies are translated back to a loopback address.
const GUARD_PRIORITY: i32 = -300;

/// A port of the host that leads to a container, for one IP version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostPort {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The host's address at which the port is published; `None` for all its addresses.
    pub addr: Option<IpAddr>,
    /// The port number on the host.
    pub port: u16,
    /// The container's address, with the prefix of its subnet.
    pub target: Cidr,
    /// The port number in the container.
    pub target_port: u16,
}

impl HostPort {
    /// Returns the port as a range of one.
    pub fn range(&self) -> PortRange {
        let any = Cidr::of(self.target.addr(), 0).subnet().addr();
        PortRange::single(self.protocol, (self.addr.unwrap_or(any), self.port).into(), self.target_port)
    }

    /// Returns whether the host reaches the port at 127.0.0.1. IPv6 cannot route its loopback address.
    pub fn is_on_loopback(&self) -> bool {
        self.target.addr().is_ipv4() && self.addr.is_none_or(|addr| addr.is_loopback())
    }

    /// Returns whether the port is published at this address of the host.
    pub(crate) fn is_at(&self, addr: IpAddr) -> bool {
        let ip = Ip::of(self.target.addr());
        Ip::of(addr) == ip && !unpublished(ip).contains(addr) && self.addr.is_none_or(|at| at == addr)
    }
}

/// Adds the chains for these host ports. If two have the same protocol, address and number, the first wins.
pub(super) fn add_chains(table: &mut Table, bridge: &str, ports: &[HostPort]) {
    if ports.is_empty() {
        return;
    }
    let mut translate = Vec::new();
    let mut leave = Vec::new();
    for port in ports {
        let target = port.target.addr();
        let ip = Ip::of(target);
        let of_protocol = Rule::new().ip(ip).eq(L4proto, port.protocol.number());

        let mut to_host_port = of_protocol.clone().eq(Dport, port.port);
        if let Some(addr) = port.addr {
            to_host_port = to_host_port.eq(Daddr(ip), addr);
        }
        translate.push(to_host_port.dnat(ip, target, port.target_port));

        let translated = of_protocol.eq(Daddr(ip), target).eq(Dport, port.target_port).ct_dnat();
        leave.push(translated.clone().in_subnet(Saddr, port.target.subnet()).masquerade());
        leave.push(translated.eq(SaddrType, LOCAL).masquerade());
    }

    let loopback = Cidr::of(Ipv4Addr::new(127, 0, 0, 0).into(), 8);
    let connect = Ip::ALL.map(|ip| {
        let to_host = Rule::new().not_in_subnet(Daddr, unpublished(ip)).eq(DaddrType, LOCAL);
        to_host.goto(TRANSLATE)
    });
    // A neighbour can send to 127.0.0.1 too, and the kernel would refuse that only after translation.
    let martian = Rule::new().in_subnet(Daddr, loopback).ret();
    let arrive = [martian].into_iter().chain(connect.clone());
    let guard = [Saddr, Daddr].map(|field| Rule::new().eq(Iifname, bridge).in_subnet(field, loopback).drop());

    table.add_chain(TRANSLATE, Chain::new(translate));
    table.add_chain("ports_arrive", Chain::nat(Hook::Prerouting, PRIORITY, arrive));
    table.add_chain("ports_connect", Chain::nat(Hook::Output, PRIORITY, connect));
    table.add_chain("ports_leave", Chain::nat(Hook::Postrouting, SOURCE_PRIORITY, leave));
    table.add_chain("ports_guard", Chain::filter(Hook::Prerouting, GUARD_PRIORITY, guard));
}

const TRANSLATE: &str = "ports";

/// Returns the host's addresses at which no port is published: IPv4's link-local range, which has the resolver, and
/// IPv6's loopback address, which cannot be routed.
fn unpublished(ip: Ip) -> Cidr {
    match ip {
        Ip::V4 => Cidr::of(Ipv4Addr::new(169, 254, 0, 0).into(), 16),
        Ip::V6 => Cidr::of(Ipv6Addr::LOCALHOST.into(), 128),
    }
}
