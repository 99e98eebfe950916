//! The tables around the bridges of Docker that weft joins across hosts.
//!
//! ```text
//!   Docker's gateway ── Docker's bridge ── veth ═ weft's own bridge ── the host's access, gateways and published ports
//!                        │           │
//!                    container      TAP, VXLAN
//! ```
//!
//! A container's port is closed until it has the link group [`ADOPTED`], which it gets once its policies hold. Docker's
//! gateway has the same address on every host, so it exchanges frames only with the host's own containers. The tables
//! have no owner, and outlast the router.
//!
//! The host reaches the containers of other hosts through weft's own bridge, from the address of a [`HostAccess`].

use std::collections::BTreeSet;
use std::net::IpAddr;

use weft_api::Cidr;
use weft_api::project::DockerBridge;
use weft_wire::MacAddr;

use super::interlock::{ADOPTED, PORT_PREFIX};
use crate::nft::Field::{
    ArpSaddrIp, Daddr, EtherDaddr, EtherSaddr, Iifgroup, Iifname, L4proto, Mark, Oifgroup, Oifname, PacketType, Saddr,
    SaddrType,
};
use crate::nft::protocol::{ICMP, ICMPV6};
use crate::nft::{Chain, Family, Hook, Ip, LOCAL, Rule, Table, TableId, Test};

/// The ids of the tables.
pub const TABLES: [TableId; 2] =
    [TableId::new(Family::Bridge, "weft_docker"), TableId::new(Family::Inet, "weft_docker")];
/// The prefix of the names that Docker gives the ports of its bridges.
pub const DOCKER_PORT_PREFIX: &str = "veth";

/// The bit of the mark of a frame on an internal bridge that one of weft's gateways or published ports carries.
pub const OUTSIDE_ADDRESS: u32 = 0x8000_0000;

/// The packet types of broadcast and multicast frames.
const TO_MANY: [u8; 2] = [1, 2];
/// The bit of the mark of a packet that one of the host's own containers has sent to the host.
const FROM_CONTAINER: u32 = 0x4000_0000;
/// The priority of the guards of the bridges: before connection tracking, the policies and the rules of Docker.
const PRIORITY: i32 = -310;
/// The priority of the guard of the access addresses: after connection tracking, and before any destination is
/// translated.
const TRACKED_PRIORITY: i32 = -150;
/// The priority of source NAT to the access addresses: after that of published ports, and before Docker masquerades.
const NAT_PRIORITY: i32 = 99;

/// A bridge of Docker's that carries one of weft's networks on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinedBridge {
    /// Docker's bridge.
    pub docker: DockerBridge,
    /// The name of weft's own bridge for that network.
    pub own_bridge: String,
    /// The name of the network's TAP.
    pub tap: String,
    /// True if the table of gateways decides what the host forwards from its own bridge.
    pub is_routed: bool,
    /// The host's access to each subnet in which it has an address of its own.
    pub access: Vec<HostAccess>,
}

/// The way of a host's own traffic to the containers that other hosts have in one subnet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostAccess {
    /// The host's access address, with the prefix length of the subnet.
    pub address: Cidr,
    /// The addresses of the containers.
    pub containers: BTreeSet<IpAddr>,
}

impl JoinedBridge {
    /// Returns the names of the ports that lead to other hosts.
    fn remote_ports(&self) -> [String; 2] {
        [self.tap.clone(), vxlan_beside(&self.own_bridge)]
    }
}

/// Returns the names of the veth pair between the two bridges: the end on weft's own, and the end on Docker's.
pub fn bridge_veth(own_bridge: &str) -> [String; 2] {
    ['w', 'd'].map(|side| format!("{own_bridge}{side}"))
}

/// Returns the name of the VXLAN of a network other than the default one, from the name of weft's bridge for it.
pub fn vxlan_beside(own_bridge: &str) -> String {
    format!("{own_bridge}v")
}

/// Builds the tables for a host whose own bridges have this MAC.
pub fn tables(bridges: &[JoinedBridge], mac: MacAddr) -> [Table; 2] {
    let [mut frames, mut packets] = TABLES.map(Table::new);
    close_ports(&mut frames, bridges);
    keep_gateway_local(&mut frames, bridges);
    mark_outside_addresses(&mut frames, bridges);
    limit_routing(&mut packets, bridges, mac);
    guard_access(&mut packets, bridges);
    [frames, packets]
}

/// Drops the frames of ports that are not adopted. Many kernels cannot match a port by its bridge, so a frame counts as
/// one of a joined bridge by its other port, or by its source.
fn close_ports(table: &mut Table, bridges: &[JoinedBridge]) {
    let mut closed = Vec::from([Iifgroup, Oifgroup].map(|group| Rule::new().eq(group, ADOPTED).drop()));
    let mut unanswered = Vec::new();
    let mut forward = Vec::new();
    for bridge in bridges {
        let [_, veth] = bridge_veth(&bridge.own_bridge);
        closed.extend([Iifname, Oifname].map(|end| Rule::new().eq(end, &veth).drop()));
        // This also keeps other hosts from any further port, such as one to the LAN, which would close a loop.
        for port in bridge.remote_ports() {
            for (end, other_group, other_name) in [(Iifname, Oifgroup, Oifname), (Oifname, Iifgroup, Iifname)] {
                let unadopted = Rule::new().ne(other_group, ADOPTED).eq(end, &port).ne(other_name, &veth);
                forward.push(unadopted.is_not(other_name, Test::StartsWith(PORT_PREFIX.to_owned())).drop());
            }
        }
        for subnet in bridge.docker.subnets() {
            closed.push(Rule::new().in_subnet(Saddr, subnet).drop());
            if subnet.addr().is_ipv4() {
                // Without an answer, the container's kernel keeps its first packets until the port is open.
                unanswered.push(Rule::new().is(ArpSaddrIp, Test::Subnet(subnet)).drop());
            }
        }
    }
    table.add_chain("closed", Chain::new(closed.into_iter().chain(unanswered.clone())));
    table.add_chain("unanswered", Chain::new(unanswered));

    let [from, to] = [(Iifgroup, Iifname), (Oifgroup, Oifname)]
        .map(|(group, name)| Rule::new().ne(group, ADOPTED).starts_with(name, DOCKER_PORT_PREFIX));
    forward.extend([from.clone().goto("closed"), to.goto("closed")]);
    table.add_chain("forward", Chain::filter(Hook::Forward, PRIORITY, forward));
    table.add_chain("input_closed", Chain::filter(Hook::Input, PRIORITY, [from.goto("unanswered")]));
}

/// Keeps Docker's gateway from other hosts and from the bridge veth, and lets each bridge answer ARP only for its own
/// addresses.
fn keep_gateway_local(table: &mut Table, bridges: &[JoinedBridge]) {
    let mut input = vec![Rule::new().eq(Iifgroup, ADOPTED).set_mark_bits(FROM_CONTAINER).accept()];
    let mut output = Vec::new();
    for bridge in bridges {
        let [own_end, docker_end] = bridge_veth(&bridge.own_bridge);
        for port in bridge.remote_ports().iter().chain([&docker_end]) {
            input.push(Rule::new().eq(Iifname, port).drop());
            output.push(Rule::new().eq(Oifname, port).drop());
        }
        for gateway in &bridge.docker.gateways {
            let attached = Rule::new().starts_with(Iifname, PORT_PREFIX).in_subnet(Saddr, gateway.subnet());
            input.push(attached.set_mark_bits(FROM_CONTAINER));
        }
        for gateway in bridge.docker.gateways.iter().filter(|gateway| gateway.addr().is_ipv4()) {
            output.push(Rule::new().eq(ArpSaddrIp, gateway.addr()).eq(Oifname, &own_end).drop());
            let of_weft = Rule::new().is(ArpSaddrIp, Test::Subnet(gateway.subnet())).ne(ArpSaddrIp, gateway.addr());
            output.push(of_weft.eq(Oifgroup, ADOPTED).drop());
        }
    }
    table.add_chain("input", Chain::filter(Hook::Input, PRIORITY, input));
    table.add_chain("output", Chain::filter(Hook::Output, PRIORITY, output));
}

/// Marks the frames between a container on an internal bridge and an outside address, while Docker's rules see them.
fn mark_outside_addresses(table: &mut Table, bridges: &[JoinedBridge]) {
    let mut marks = Vec::new();
    for subnet in bridges.iter().filter(|bridge| bridge.docker.is_internal).flat_map(|bridge| bridge.docker.subnets()) {
        let outward = Rule::new().in_subnet(Saddr, subnet).not_in_subnet(Daddr, subnet).ne(Oifgroup, ADOPTED);
        let inward = Rule::new().in_subnet(Daddr, subnet).not_in_subnet(Saddr, subnet).ne(Iifgroup, ADOPTED);
        marks.extend([outward, inward].map(|rule| rule.none_of(PacketType, TO_MANY).set_mark_bits(OUTSIDE_ADDRESS)));
    }
    if !marks.is_empty() {
        table.add_chain("mark_outside", Chain::filter(Hook::Forward, PRIORITY, marks));
        let unmark = Rule::new().clear_mark_bits(OUTSIDE_ADDRESS);
        table.add_chain("unmark_outside", Chain::filter(Hook::Forward, -PRIORITY, [unmark]));
    }
}

/// Lets the host serve only adopted containers on Docker's bridge, and only weft's own flows on its own.
fn limit_routing(table: &mut Table, bridges: &[JoinedBridge], mac: MacAddr) {
    let mut untracked = Vec::new();
    let mut input = Vec::new();
    let mut forward = Vec::new();
    for JoinedBridge { docker, own_bridge, is_routed, .. } in bridges {
        let from_docker = Rule::new().eq(Iifname, &docker.name);
        // `br_netfilter` would translate the bridge veth's frames on the wrong bridge.
        untracked.extend([EtherSaddr, EtherDaddr].map(|end| from_docker.clone().eq(end, mac).notrack()));

        // The host's own broadcasts come back without a port.
        let unmarked = from_docker.clone().masked_eq(Mark, FROM_CONTAINER, 0);
        input.push(unmarked.clone().ne(SaddrType, LOCAL).drop());
        forward.push(unmarked.ne(Oifname, &docker.name).drop());
        // What comes from the gateway passes ingress policies, so no neighbour may take that way.
        let turned_back = from_docker.clone().eq(Oifname, &docker.name).masked_ne(Mark, FROM_CONTAINER, 0);
        forward.push(turned_back.clone().ct_dnat().accept());
        forward.push(turned_back.drop());
        for rules in [&mut input, &mut forward] {
            rules.push(from_docker.clone().clear_mark_bits(FROM_CONTAINER).accept());
        }

        let from_own = Rule::new().eq(Iifname, own_bridge);
        input.push(from_own.clone().ne(L4proto, ICMP).ne(L4proto, ICMPV6).ct_new().drop());
        if !is_routed {
            forward.push(from_own.ne(Oifname, own_bridge).drop());
        }
    }
    table.add_chain("prerouting", Chain::filter(Hook::Prerouting, PRIORITY, untracked));
    table.add_chain("input", Chain::filter(Hook::Input, PRIORITY, input));
    table.add_chain("forward", Chain::filter(Hook::Forward, PRIORITY, forward));
}

/// Gives all of the host's own flows to other hosts' containers the access address, and lets only replies come to it.
fn guard_access(table: &mut Table, bridges: &[JoinedBridge]) {
    let mut arriving = Vec::new();
    let mut leaving = Vec::new();
    for JoinedBridge { own_bridge, access, .. } in bridges {
        for HostAccess { address, .. } in access {
            let addr = address.addr();
            arriving.push(Rule::new().eq(Iifname, own_bridge).eq(Daddr(Ip::of(addr)), addr).ct_new().drop());
            // A program may bind to any address of the host, and Docker's masquerading may pick an ingress address.
            let to_subnet = Rule::new().eq(Oifname, own_bridge).in_subnet(Daddr, address.subnet());
            leaving.push(to_subnet.eq(SaddrType, LOCAL).snat(addr));
        }
    }
    if !arriving.is_empty() {
        table.add_chain("access_replies", Chain::filter(Hook::Prerouting, TRACKED_PRIORITY, arriving));
        table.add_chain("access_source", Chain::nat(Hook::Postrouting, NAT_PRIORITY, leaving));
    }
}
