//! Address translation between exposed subnets and the rest of the world.
//!
//! For each subnet C that the host is exposed in:
//!
//! ```text
//!   bridged                 unchanged: it may be on its way to a gateway
//!   from C to multicast     unchanged: its receivers are in C, or want to see who sends
//!   from C to elsewhere     masquerade: the world cannot answer an address of C
//!   from elsewhere to C     masquerade: containers have no route back to the world
//! ```
//! If the host is the containers' gateway they do have a return route, so clients of a published port or a service (`ct
//! status dnat`) keep their source address. The host's own traffic is still masqueraded: containers on other hosts
//! could not reply to its addresses outside C.
//!
//! An exposed host routes between the bridge and the outside world. It must not connect the network to the engines' own
//! bridges, whose containers were never attached: only traffic to published ports passes.
//!
//! ```text
//!   of an established connection, or to a published port      as other rules say
//!   between the bridge and one of an engine                   drop
//!   between two subnets that both have the host as gateway    drop
//! ```
//!
//! Containers are also blocked from the router's control port: without a password, anyone who reaches it is a peer.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};

use weft_api::Cidr;

use super::engine_bridges;
use super::forwarding_guard::ForwardingGuard;
use super::host_ports::{self, HostPort};
use super::stray_resets;
use crate::nft::Field::{Daddr, Dport, Iif, Iifname, Oifname, Saddr, SaddrType};
use crate::nft::{Chain, Family, Hook, Ip, LOCAL, Rule, Table, TableId};

/// The id of the nftables table of an exposed host.
pub const TABLE: TableId = TableId::new(Family::Inet, "weft_expose");

/// The settings of a host that forwards between the default network and the outside world.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exposed {
    /// The default network's bridge.
    pub bridge: String,
    /// The bridges of the other networks that gateways and published ports serve.
    pub other_bridges: BTreeSet<String>,
    /// The TCP port that is blocked for traffic from the bridge.
    pub control_port: u16,
    /// The host's own addresses in the network. A host that only forwards for gateways or published ports has none.
    pub addresses: BTreeSet<Cidr>,
    /// The subnets whose addresses are translated.
    pub masqueraded: Vec<Masqueraded>,
    /// The host's ports that lead to containers.
    pub ports: Vec<HostPort>,
}

impl Exposed {
    /// Returns all bridges into which the host routes.
    pub fn bridges(&self) -> Vec<&str> {
        self.other_bridges.iter().chain([&self.bridge]).map(String::as_str).collect()
    }

    /// Returns whether machines outside may route to containers through this host. That takes an address which the host
    /// has for another purpose than being the gateway of its CNI containers.
    fn admits_routed_clients(&self) -> bool {
        let gateways = self.masqueraded.iter().filter(|subnet| subnet.is_gateway);
        gateways.count() < self.addresses.len()
    }
}

/// A subnet whose addresses are translated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Masqueraded {
    /// The host's address in the subnet, with the subnet's prefix.
    pub cidr: Cidr,
    /// True if the host is the default gateway for the subnet's containers.
    pub is_gateway: bool,
}

/// Builds the nftables table of an exposed host that has these links.
pub fn table(exposed: &Exposed, links: &[String], guard: &ForwardingGuard) -> Table {
    let mut table = Table::new(TABLE);
    let bridge = exposed.bridge.as_str();
    let mut forward = vec![Rule::new().ct_established().accept(), Rule::new().ct_dnat().accept()];
    for masqueraded in &exposed.masqueraded {
        // An invalid packet is not translated, and would leave with the container's own address.
        let outbound = Rule::new().ct_invalid().eq(Iifname, bridge).ne(Oifname, bridge);
        forward.push(outbound.in_subnet(Saddr, masqueraded.cidr.subnet()).drop());
    }
    let routed_subnets =
        exposed.masqueraded.iter().filter(|subnet| subnet.is_gateway).map(|subnet| subnet.cidr.subnet());
    for from in routed_subnets.clone() {
        for to in routed_subnets.clone() {
            if Ip::of(to.addr()) == Ip::of(from.addr()) && !to.contains(from.addr()) && !from.contains(to.addr()) {
                forward.push(Rule::new().in_subnet(Saddr, from).in_subnet(Daddr, to).drop());
            }
        }
    }
    let bridges = exposed.bridges();
    for bridge in &bridges {
        forward.extend(engine_bridges::separate(&mut table, bridge, links));
    }

    let control = Rule::new().on_links(Iifname, &bridges).tcp().eq(Dport, exposed.control_port);

    let mut translated = Vec::new();
    if !exposed.masqueraded.is_empty() {
        // `br_netfilter` shows bridged frames here as if they came by no interface.
        translated.push(Rule::new().eq(Iif, 0_u32).ne(SaddrType, LOCAL).ret());
    }
    translated.extend(exposed.masqueraded.iter().flat_map(translate));

    table.add_chain("expose", Chain::nat(Hook::Postrouting, 100, translated));
    table.add_chain("input", Chain::filter(Hook::Input, -10, [control.drop()]));
    table.add_chain("forward", Chain::filter(Hook::Forward, -10, forward));
    host_ports::add_chains(&mut table, bridge, &exposed.ports);
    stray_resets::add_chain(&mut table);
    guard.add_to(&mut table, &bridges, exposed.admits_routed_clients());
    table
}

/// Returns the NAT rules for one masqueraded subnet.
fn translate(masqueraded: &Masqueraded) -> Vec<Rule> {
    let subnet = masqueraded.cidr.subnet();
    let multicast = match Ip::of(subnet.addr()) {
        Ip::V4 => Cidr::of(Ipv4Addr::new(224, 0, 0, 0).into(), 4),
        Ip::V6 => Cidr::of(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0).into(), 8),
    };
    let outgoing = Rule::new().in_subnet(Saddr, subnet);
    let mut rules =
        vec![outgoing.clone().in_subnet(Daddr, multicast).ret(), outgoing.not_in_subnet(Daddr, subnet).masquerade()];
    if masqueraded.is_gateway {
        rules.push(Rule::new().in_subnet(Daddr, subnet).ct_dnat().ne(SaddrType, LOCAL).ret());
    }
    rules.push(Rule::new().not_in_subnet(Saddr, subnet).in_subnet(Daddr, subnet).masquerade());
    rules
}
