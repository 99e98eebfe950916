//! Address translation between exposed subnets and the rest of the world.
//!
//! For each subnet C that the host is exposed in:
//!
//! ```text
//!   bridged                 as it is: it may be on its way to a gateway
//!   from C to multicast     as it is: its receivers are in C, or want to see who sends
//!   from C to elsewhere     masquerade: the world cannot answer an address of C
//!   from elsewhere to C     masquerade: containers have no way back to the world
//! ```
//! If the host is the containers' gateway they do have a return route, so clients of a published port or a service (`ct
//! status dnat`) keep their source address. The host's own traffic is still masqueraded: containers on other hosts
//! could not reply to its addresses outside C.
//!
//! An exposed host routes between the bridge and the outside world. It must not connect the network to the engines' own
//! bridges, whose containers were never attached: only traffic to published ports passes.
//!
//! ```text
//!   of a connection that is there, or to a published port     as other rules say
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

/// The table of an exposed host.
pub const TABLE: TableId = TableId::new(Family::Inet, "weft_expose");

/// A host that forwards between the default network and the world.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exposed {
    /// The default network's bridge.
    pub bridge: String,
    /// The TCP port that is blocked for traffic from the bridge.
    pub control_port: u16,
    /// The host's own addresses in the network. A host that only carries gateways or publishes ports has none.
    pub addresses: BTreeSet<Cidr>,
    /// The subnets whose addresses are translated.
    pub masqueraded: Vec<Masqueraded>,
    /// The host's ports that lead to containers.
    pub ports: Vec<HostPort>,
}

impl Exposed {
    /// Whether machines outside may route to containers through this host. An address that the host has only as the
    /// gateway of its CNI containers does not ask for that.
    fn admits_routed_clients(&self) -> bool {
        let gateways = self.masqueraded.iter().filter(|subnet| subnet.is_gateway);
        gateways.count() < self.addresses.len()
    }
}

/// A subnet whose addresses are translated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Masqueraded {
    /// The host's address in it.
    pub cidr: Cidr,
    /// Whether the host is the default gateway for the subnet's containers.
    pub is_gateway: bool,
}

/// The table of an exposed host that has these links.
pub fn table(exposed: &Exposed, links: &[String], guard: &ForwardingGuard) -> Table {
    let mut table = Table::new(TABLE);
    let bridge = exposed.bridge.as_str();
    let mut forward = vec![Rule::new().ct_established().accept(), Rule::new().ct_dnat().accept()];
    for masqueraded in &exposed.masqueraded {
        // It would leave with the container's own address.
        let outbound = Rule::new().ct_invalid().eq(Iifname, bridge).ne(Oifname, bridge);
        forward.push(outbound.in_subnet(Saddr, masqueraded.cidr.subnet()).drop());
    }
    let gateways = exposed.masqueraded.iter().filter(|one| one.is_gateway);
    let subnets = gateways.map(|one| one.cidr.subnet());
    for from in subnets.clone() {
        let is_apart = |to: &Cidr| {
            Ip::of(to.addr()) == Ip::of(from.addr()) && !to.contains(from.addr()) && !from.contains(to.addr())
        };
        for to in subnets.clone().filter(is_apart) {
            forward.push(Rule::new().in_subnet(Saddr, from).in_subnet(Daddr, to).drop());
        }
    }
    forward.extend(engine_bridges::separate(&mut table, bridge, links));
    let control = Rule::new().eq(Iifname, bridge).tcp().eq(Dport, exposed.control_port);
    // `br_netfilter` shows bridged frames here as if they came by no interface.
    let bridged = Rule::new().eq(Iif, 0_u32).ne(SaddrType, LOCAL).ret();
    let bridged = (!exposed.masqueraded.is_empty()).then_some(bridged);
    let translated = bridged.into_iter().chain(exposed.masqueraded.iter().flat_map(translate));

    table.add_chain("expose", Chain::nat(Hook::Postrouting, 100, translated));
    table.add_chain("input", Chain::filter(Hook::Input, -10, [control.drop()]));
    table.add_chain("forward", Chain::filter(Hook::Forward, -10, forward));
    host_ports::add_chains(&mut table, bridge, &exposed.ports);
    stray_resets::add_chain(&mut table);
    guard.add_to(&mut table, bridge, exposed.admits_routed_clients());
    table
}

fn translate(masqueraded: &Masqueraded) -> Vec<Rule> {
    let subnet = masqueraded.cidr.subnet();
    let multicast = match Ip::of(subnet.addr()) {
        Ip::V4 => Cidr::of(Ipv4Addr::new(224, 0, 0, 0).into(), 4),
        Ip::V6 => Cidr::of(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0).into(), 8),
    };
    let outgoing = || Rule::new().in_subnet(Saddr, subnet);
    let incoming = || Rule::new().in_subnet(Daddr, subnet);
    let mut rules =
        vec![outgoing().in_subnet(Daddr, multicast).ret(), outgoing().not_in_subnet(Daddr, subnet).masquerade()];
    if masqueraded.is_gateway {
        rules.push(incoming().ct_dnat().ne(SaddrType, LOCAL).ret());
    }
    rules.push(Rule::new().not_in_subnet(Saddr, subnet).in_subnet(Daddr, subnet).masquerade());
    rules
}
