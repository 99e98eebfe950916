//! The chains and sets that keep a container from sending as another one.
//!
//! A frame is dropped at the sender's port if its source MAC, its source address, the sender in an ARP message or the
//! target of a neighbour advertisement is registered, but not for this container. Other addresses pass, such as floating
//! ones and those behind a container that routes. A container may also send on what another one gave it to route.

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

/// The chain for each frame from a container.
pub(super) const CHECK_SOURCE: &str = "check_source";
/// The chain for each frame to a container.
pub(super) const NOTE_ROUTED: &str = "note_routed";
/// The frames that were dropped, by port and claimed address.
const SPOOFED: &str = "spoofed";

/// The addresses of all containers.
pub(super) const REGISTERED: &str = "registered";
const REGISTERED_MAC: &str = "registered_mac";
/// The addresses of the container behind each port.
const OWN: &str = "own";
const OWN_MAC: &str = "own_mac";
/// The number of the container behind each port.
const CONTAINER: &str = "container";
/// The packets that a container was given to route, by its number.
const ROUTED: &str = "routed";

/// The chain for each neighbour advertisement.
const CHECK_TARGET: &str = "check_target";
/// By port, the chain that passes the advertisements of a container's own addresses.
const OWN_TARGETS: &str = "own_targets";
/// The chain that drops those of any registered address.
const REGISTERED_TARGETS: &str = "registered_targets";

const VLAN_TYPES: [u16; 2] = [0x8100, 0x88a8];
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;

/// Adds what is the same for all containers.
pub(super) fn add_chains(table: &mut Table) {
    for ip in Ip::ALL {
        let routed = Set::dynamic(types(&routed(ip)), Duration::from_secs(10), 65_536);
        table.add_set(versioned(ROUTED, ip), routed);
        table.add_set(versioned(SPOOFED, ip), drop_counters(&[Iifname, Saddr(ip)]));
    }
    table.add_chain(CHECK_SOURCE, check_source());

    let note_routed = |ip| {
        Rule::new()
            .not_in_set([Oifname, Daddr(ip)], versioned(OWN, ip))
            .in_set([Oifname, EtherDaddr], OWN_MAC)
            .in_set([Saddr(ip)], versioned(REGISTERED, ip))
            .set(Priority, Source::Map(Oifname, Map::named(CONTAINER)))
            .update(versioned(ROUTED, ip), routed(ip))
    };
    table.add_chain(NOTE_ROUTED, Rules::default().per_ip(note_routed).chain());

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
    let foreign_mac = |field| Rule::new().not_in_set([Iifname, field], OWN_MAC).in_set([field], REGISTERED_MAC);
    let foreign = |rule: Rule, ip, field| {
        rule.not_in_set([Iifname, field], versioned(OWN, ip)).in_set([field], versioned(REGISTERED, ip))
    };
    // Receivers ignore a tag of VLAN 0, which would hide the addresses behind it from these rules.
    let vlan_0 = |kind| Rule::new().eq(EtherType, kind).masked_eq(VlanTag, 0xfff, 0);
    let advertisement = Rule::new().eq(Icmpv6Type, NEIGHBOUR_ADVERTISEMENT);
    Rules::default()
        .rule(foreign_mac(EtherSaddr).goto("spoofed"))
        .rule(vlan_0(VLAN_TYPES[0]).goto("spoofed"))
        .rule(vlan_0(VLAN_TYPES[1]).goto("spoofed"))
        // No later rule matches these packets, which are most of what comes here.
        .rule(Rule::new().in_set([Iifname, Saddr(Ip::V4)], versioned(OWN, Ip::V4)).ret())
        .rule(foreign(Rule::new(), Ip::V4, ArpSaddrIp).goto("spoofed_arp"))
        .rule(foreign_mac(ArpSaddrEther).goto("spoofed"))
        .rule(advertisement.jump(CHECK_TARGET))
        .per_ip(|ip| foreign(Rule::new(), ip, Saddr(ip)).goto("check_routed"))
        .chain()
}

fn count(ip: Ip, claimed: Field) -> Rule {
    Rule::new().update_counting(versioned(SPOOFED, ip), [Iifname, claimed])
}

/// The key of [`ROUTED`], once the priority holds a container's number.
const fn routed(ip: Ip) -> [Field; 3] {
    [Priority, Saddr(ip), Daddr(ip)]
}

/// Adds which MACs and addresses each local container may send from.
pub(super) fn add_own(table: &mut Table, interfaces: &[Interface], hasher: &RandomState) {
    let mut numbers = Set::map([Type::Ifname], Type::Classid);
    let mut own_macs = Set::new([Type::Ifname, Type::Mac]);
    // Linux sends from any of its addresses through any of its interfaces.
    let mut addresses: BTreeMap<&str, Vec<IpAddr>> = BTreeMap::new();
    for interface in interfaces {
        let port = &interface.port;
        // It is kept in a frame's priority for a moment; being odd, it is never taken for a stamp.
        let number = hasher.hash_one(&interface.container) as u32 | 1;
        numbers.insert_data([port.into()], number);
        own_macs.insert([port.into(), interface.mac.into()]);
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
}

/// Adds the chains that pass a container's neighbour advertisements for its own addresses.
///
/// They and [`REGISTERED_TARGETS`] repeat what the sets hold, because `nft` cannot load a saved rule that looks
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

/// Adds the MACs and addresses of all containers.
pub(super) fn add_registered(table: &mut Table, rules: &PolicyRules) {
    let host = &rules.host;
    let local_macs = host.interfaces.iter().map(|interface| interface.mac);
    let macs = host.known_macs.iter().copied().chain(local_macs);
    table.add_set(REGISTERED_MAC, Set::new([Type::Mac]).with_keys(macs));

    // The MAC table lacks contested addresses, and those of hosts that do not publish their MACs.
    let published = rules.containers.iter().flat_map(|one| &one.addresses);
    let local = host.interfaces.iter().flat_map(|one| &one.addresses);
    let all: BTreeSet<IpAddr> = published.chain(local).chain(&host.known_addresses).copied().collect();
    for ip in Ip::ALL {
        let registered = all.iter().copied().filter(|addr| Ip::of(*addr) == ip);
        table.add_set(versioned(REGISTERED, ip), Set::new([Type::Addr(ip)]).with_keys(registered));
    }
    let targets: Vec<IpAddr> = all.into_iter().filter(IpAddr::is_ipv6).collect();
    let spoofed = (!targets.is_empty()).then(|| Rule::new().one_of(NdTarget, targets).goto("spoofed"));
    table.add_chain(REGISTERED_TARGETS, Chain::new(spoofed));
}
