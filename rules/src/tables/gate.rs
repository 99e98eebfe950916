//! Holds a starting container's first packets on the ports that weft has yet to learn of. The rules are part of
//! [`super::interlock`], so they end with the router.
//!
//! An engine creates a container's other ports without telling weft, and may start the container at once. So while a
//! container with a policy or a gateway starts, no new port of an engine opens a connection or accepts one.

use std::collections::BTreeSet;
use std::net::IpAddr;

use weft_api::Cidr;

use super::docker_bridges::DOCKER_PORT_PREFIX;
use crate::nft::Field::{Daddr, EtherType, Icmpv6Type, Iifname, Oifname};
use crate::nft::{Chain, ETHERTYPE_ARP, Hook, Ip, Rule, Set, Table, Type};

/// The priority of all chains: before the policies.
const PRIORITY: i32 = -210;
/// The types of ICMPv6 messages that solicit and advertise neighbours.
const NEIGHBOUR_DISCOVERY: [u8; 2] = [135, 136];

/// The engines' ports that stay open while a container starts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Gate {
    /// The ports that are known to belong to one of weft's containers, or are too old to belong to a starting one.
    pub known: BTreeSet<String>,
    /// The ports of the containers that may still lack their routes through gateways.
    pub unrouted: BTreeSet<String>,
    /// The destinations of all gateways, which the `unrouted` ports must not reach through their host.
    pub destinations: BTreeSet<Cidr>,
}

impl Gate {
    /// Adds the gate's sets and chains. Containers reach the addresses of their `host` without a gateway.
    pub(crate) fn add_to(&self, table: &mut Table, host: &BTreeSet<IpAddr>) {
        table.add_set("known", Set::new([Type::Ifname]).with_keys(&self.known));
        table.add_set("unrouted", Set::new([Type::Ifname]).with_keys(&self.unrouted));
        // A kernel that finds no neighbour keeps its packets, and would send them when the gate is gone.
        let held = [
            Rule::new().eq(EtherType, ETHERTYPE_ARP).accept(),
            Rule::new().one_of(Icmpv6Type, NEIGHBOUR_DISCOVERY).accept(),
            Rule::new().tcp_not_opening().accept(),
            Rule::new().drop(),
        ];
        table.add_chain("held", Chain::new(held));

        let [from, to] = [Iifname, Oifname]
            .map(|end| Rule::new().starts_with(end, DOCKER_PORT_PREFIX).not_in_set([end], "known").goto("held"));
        let mut past_gateways = vec![Rule::new().not_in_set([Iifname], "unrouted").accept()];
        if !self.unrouted.is_empty() {
            past_gateways.extend(host.iter().map(|addr| Rule::new().eq(Daddr(Ip::of(*addr)), *addr).accept()));
            past_gateways.extend(self.destinations.iter().map(|to| Rule::new().in_subnet(Daddr, *to).goto("held")));
        }
        table.add_chain("gate_prerouting", Chain::filter(Hook::Prerouting, PRIORITY, [from]));
        table.add_chain("gate_input", Chain::filter(Hook::Input, PRIORITY, past_gateways));
        table.add_chain("gate_forward", Chain::filter(Hook::Forward, PRIORITY, [to.clone()]));
        table.add_chain("gate_output", Chain::filter(Hook::Output, PRIORITY, [to]));
    }
}
