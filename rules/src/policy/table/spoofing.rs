//! The chains and sets that keep a container from sending as another one.
//!
//! A frame is dropped at the sender's port if its source MAC, its source address, the sender in an ARP message or the
//! target of a neighbour advertisement is registered, but not for this container. Other addresses pass, such as
//! floating ones and those behind a container that routes. A container may also forward what another one gave it to
//! route.
//!
//! A bridge that is not weft's has senders that weft does not know. There the receiver's port makes the check.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::time::Duration;

use super::Interface;
use super::blocks::{Rules, drop_counters, types};
use crate::PolicyRules;
use crate::nft::Field::{
    self, ArpSaddrEther, ArpSaddrIp, Daddr, EtherDaddr, EtherSaddr, EtherType, Icmpv6Type, Iifname, NdTarget, Oifname,
    Priority, Saddr, VlanTag,
};
use crate::nft::{Chain, Ip, Map, Rule, Set, Source, Table, Type, Verdict, versioned};
use crate::tables::interlock::OTHER_PORTS;

/// The name of the chain that checks the source of each frame from a container.
pub(super) const CHECK_SOURCE: &str = "check_source";
/// The name of the chain that checks the source of a frame for an isolated container, if other bridges are in use.
pub(super) const CHECK_NEIGHBOUR: &str = "check_neighbour";
/// The name of the chain that records the packets which a container is given to route.
pub(super) const RECORD_ROUTED: &str = "note_routed";
/// The name of the sets that count spoofed frames, by port and claimed address.
const SPOOFED: &str = "spoofed";

/// The name of the sets of the addresses of all containers.
pub(super) const REGISTERED: &str = "registered";
const REGISTERED_MAC: &str = "registered_mac";
/// The name of the sets of the addresses of the container behind each port.
const OWN: &str = "own";
const OWN_MAC: &str = "own_mac";
/// The name of the sets of the addresses that local containers have on bridges that are not weft's.
const OTHER_ADDRESSES: &str = "other_addresses";
/// The name of the map from each port to a number that identifies its container.
const CONTAINER: &str = "container";
/// The name of the sets of the packets that each container was given to route, by the container's number.
const ROUTED: &str = "routed";

/// The name of the chain that checks the target of each neighbour advertisement.
const CHECK_TARGET: &str = "check_target";
/// The name of the map from each port to the chain that passes advertisements of its container's own addresses.
const OWN_TARGETS: &str = "own_targets";
/// The name of the chain that drops neighbour advertisements of any registered address.
const REGISTERED_TARGETS: &str = "registered_targets";

/// The time for which a container may forward packets between two addresses after it was given one to route.
const ROUTED_PACKET_LIFETIME: Duration = Duration::from_secs(10);
/// The maximum number of address pairs that are recorded as routed, which bounds the kernel's memory.
const MAX_ROUTED_PAIRS: u32 = 65_536;

const VLAN_TYPES: [u16; 2] = [0x8100, 0x88a8];
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;

/// Adds the anti-spoofing chains and sets that are the same whichever containers exist.
pub(super) fn add_chains(table: &mut Table) {
    for ip in Ip::ALL {
        let routed = Set::dynamic(types(&routed(ip)), ROUTED_PACKET_LIFETIME, MAX_ROUTED_PAIRS);
        table.add_set(versioned(ROUTED, ip), routed);
        table.add_set(versioned(SPOOFED, ip), drop_counters(&[Iifname, Saddr(ip)]));
    }
    table.add_chain(CHECK_SOURCE, check_source());

    let record_routed = Rules::default().per_ip(|ip| {
        Rule::new()
            .not_in_set([Oifname, Daddr(ip)], versioned(OWN, ip))
            .in_set([Oifname, EtherDaddr], OWN_MAC)
            .in_set([Saddr(ip)], versioned(REGISTERED, ip))
            .set(Priority, Source::Map(Oifname, Map::named(CONTAINER)))
            .update(versioned(ROUTED, ip), routed(ip))
    });
    table.add_chain(RECORD_ROUTED, record_routed.chain());

    let check_routed = Rules::default()
        .per_ip(|ip| {
            Rule::new()
                .set(Priority, Source::Map(Iifname, Map::named(CONTAINER)))
                .in_set(routed(ip), versioned(ROUTED, ip))
                .ret()
        })
        .per_ip(|ip| count(ip, Saddr(ip)))
        .rule(Rule::new().drop());
    table.add_chain("check_routed", check_routed.chain());

    let no_address = Field::Zero(Type::Addr(Ip::V4));
    for (name, claimed) in [("spoofed_arp", ArpSaddrIp), ("spoofed", no_address)] {
        table.add_chain(name, Chain::new([count(Ip::V4, claimed), Rule::new().drop()]));
    }
}

fn check_source() -> Chain {
    let advertisement = Rule::new().eq(Icmpv6Type, NEIGHBOUR_ADVERTISEMENT);
    Rules::default()
        .rule(foreign_mac(EtherSaddr).goto("spoofed"))
        .rule(vlan_0(VLAN_TYPES[0]).goto("spoofed"))
        .rule(vlan_0(VLAN_TYPES[1]).goto("spoofed"))
        // No later rule matches these packets, which are most of what comes here.
        .rule(Rule::new().in_set([Iifname, Saddr(Ip::V4)], versioned(OWN, Ip::V4)).ret())
        .rule(foreign_address(Ip::V4, ArpSaddrIp).goto("spoofed_arp"))
        .rule(foreign_mac(ArpSaddrEther).goto("spoofed"))
        .rule(advertisement.jump(CHECK_TARGET))
        .per_ip(|ip| foreign_address(ip, Saddr(ip)).goto("check_routed"))
        .chain()
}

/// Matches if a field holds a MAC that is registered, but not for the sender's port.
fn foreign_mac(field: Field) -> Rule {
    Rule::new().not_in_set([Iifname, field], OWN_MAC).in_set([field], REGISTERED_MAC)
}

/// Matches if a field holds an address that is registered, but not for the sending container.
fn foreign_address(ip: Ip, field: Field) -> Rule {
    Rule::new().not_in_set([Iifname, field], versioned(OWN, ip)).in_set([field], versioned(REGISTERED, ip))
}

/// Matches frames with a tag of VLAN 0. Receivers ignore that tag, but it would hide the addresses from the other
/// rules.
fn vlan_0(ether_type: u16) -> Rule {
    Rule::new().eq(EtherType, ether_type).masked_eq(VlanTag, 0xfff, 0)
}

/// Returns the rule that counts a spoofed frame by its port and the address that it claims.
fn count(ip: Ip, claimed: Field) -> Rule {
    Rule::new().update_counting(versioned(SPOOFED, ip), [Iifname, claimed])
}

/// Returns the key of the sets [`ROUTED`]. The frame's priority must hold a container's number at that point.
const fn routed(ip: Ip) -> [Field; 3] {
    [Priority, Saddr(ip), Daddr(ip)]
}

/// Adds the sets of the MACs and addresses that each local container may send from.
pub(super) fn add_own(table: &mut Table, interfaces: &[Interface], hasher: &RandomState) {
    let mut numbers = Set::map([Type::Ifname], Type::Classid);
    let mut own_macs = Set::new([Type::Ifname, Type::Mac]);
    // Linux sends from any of its addresses through any of its interfaces.
    let mut addresses: BTreeMap<&str, Vec<IpAddr>> = BTreeMap::new();
    for interface in interfaces {
        let port = &interface.port;
        // The number is kept in a frame's priority for a moment; being odd, it is never taken for a stamp.
        let number = hasher.hash_one(&interface.container) as u32 | 1;
        numbers.insert_data([port.into()], number);
        if let Some(mac) = interface.mac {
            own_macs.insert([port.into(), mac.into()]);
        }
        let of_container = addresses.entry(&interface.container).or_default();
        of_container.extend(&interface.addresses);
    }
    table.add_set(CONTAINER, numbers);
    table.add_set(OWN_MAC, own_macs);

    for ip in Ip::ALL {
        let mut own = Set::new([Type::Ifname, Type::Addr(ip)]);
        for interface in interfaces {
            let of_container = addresses.get(interface.container.as_str()).into_iter().flatten();
            for addr in of_container.filter(|addr| Ip::of(**addr) == ip) {
                own.insert([(&interface.port).into(), (*addr).into()]);
            }
        }
        table.add_set(versioned(OWN, ip), own);
    }
    add_own_targets(table, interfaces, &addresses);
    add_neighbour_check(table, interfaces);
}

/// Adds the chain that keeps a neighbour on another bridge from posing as a container, and any sender from using an
/// address that a container has on such a bridge.
fn add_neighbour_check(table: &mut Table, interfaces: &[Interface]) {
    let others: Vec<&Interface> = interfaces.iter().filter(|interface| !interface.is_on_weft()).collect();
    let mut rules = Vec::new();
    for ip in Ip::ALL {
        let addresses = others.iter().flat_map(|interface| &interface.addresses).filter(|addr| Ip::of(**addr) == ip);
        table.add_set(versioned(OTHER_ADDRESSES, ip), Set::new([Type::Addr(ip)]).with_keys(addresses.copied()));
        if !others.is_empty() {
            let foreign = foreign_address(ip, Saddr(ip));
            rules.push(foreign.clone().in_set([Oifname], OTHER_PORTS).drop());
            rules.push(foreign.in_set([Saddr(ip)], versioned(OTHER_ADDRESSES, ip)).drop());
        }
    }
    table.add_chain(CHECK_NEIGHBOUR, Chain::new(rules));
}

/// Adds the chains that pass a container's neighbour advertisements for its own addresses.
///
/// These chains and [`REGISTERED_TARGETS`] repeat what the sets hold, because `nft` cannot load a saved rule that looks
/// [`NdTarget`] up in a named set.
fn add_own_targets(table: &mut Table, interfaces: &[Interface], addresses: &BTreeMap<&str, Vec<IpAddr>>) {
    let otherwise = Rule::new().goto(REGISTERED_TARGETS);
    let mut ports = Set::map([Type::Ifname], Type::Verdict);
    for interface in interfaces {
        let own = addresses.get(interface.container.as_str()).into_iter().flatten().filter(|addr| addr.is_ipv6());
        let mut chain = Chain::new(own.map(|addr| Rule::new().eq(NdTarget, *addr).ret()));
        if !chain.rules.is_empty() {
            chain.rules.push(otherwise.clone());
            let name = format!("{OWN_TARGETS}/{}", interface.port);
            ports.insert_data([(&interface.port).into()], Verdict::Goto(name.as_str().into()));
            table.add_chain(name, chain);
        }
    }
    table.add_set(OWN_TARGETS, ports);
    let by_port = Rule::new().vmap(Iifname, Map::named(OWN_TARGETS));
    table.add_chain(CHECK_TARGET, Chain::new([by_port, otherwise]));
}

/// Adds the sets of the MACs and addresses that are registered for any container.
pub(super) fn add_registered(table: &mut Table, rules: &PolicyRules) {
    let host = &rules.host;
    let local_macs = host.interfaces.iter().filter_map(|interface| interface.mac);
    let macs: BTreeSet<_> = host.registered.iter().map(|(.., mac)| *mac).chain(local_macs).collect();
    table.add_set(REGISTERED_MAC, Set::new([Type::Mac]).with_keys(macs));

    // The MAC table lacks contested addresses, and those of hosts that do not publish their MACs.
    let published = rules.containers.iter().flat_map(|container| &container.addresses);
    let local = host.interfaces.iter().flat_map(|interface| &interface.addresses);
    let all: BTreeSet<IpAddr> =
        published.chain(local).chain(host.registered.iter().map(|(_, addr, _)| addr)).copied().collect();
    for ip in Ip::ALL {
        let registered = all.iter().copied().filter(|addr| Ip::of(*addr) == ip);
        table.add_set(versioned(REGISTERED, ip), Set::new([Type::Addr(ip)]).with_keys(registered));
    }
    let targets: Vec<IpAddr> = all.into_iter().filter(IpAddr::is_ipv6).collect();
    let mut chain = Chain::default();
    if !targets.is_empty() {
        chain.rules.push(Rule::new().one_of(NdTarget, targets).goto("spoofed"));
    }
    table.add_chain(REGISTERED_TARGETS, chain);
}
