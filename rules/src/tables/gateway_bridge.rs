//! The tables around Docker's gateway bridge, by which containers on weft's Docker networks reach the outside.
//!
//! All those containers share the bridge, where each network would have had one of its own. So the host's tables keep
//! them apart, and keep the bridge's IPv6 from those whose networks have none. Only the table of the family `bridge`
//! sees the bridge's ports, and only that of `inet` sees flows, so the first marks packets for the second.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use weft_api::Cidr;

use super::docker_bridges::DOCKER_PORT_PREFIX;
use crate::nft::Field::{Daddr, Iifname, L4proto, Mark, Oifname, OriginalDaddr, OriginalDport, PacketType, Saddr};
use crate::nft::{Chain, Family, Hook, Ip, Rule, Set, TO_HOST, Table, TableId, Type, protocol};

/// The name of the bridge, and of its Docker network.
pub const BRIDGE: &str = "docker_gwbridge";
/// The ids of the host's tables that keep the containers on the bridge apart.
pub const SEPARATION: [TableId; 2] =
    [TableId::new(Family::Bridge, "weft_gwbridge"), TableId::new(Family::Inet, "weft_gwbridge")];

/// The set of the bridge's ports. Many kernels cannot match a port by the name of its bridge.
const PORTS: &str = "ports";
/// The set of the ports that may use IPv6.
const IPV6_PORTS: &str = "ipv6_ports";
/// The chain that refuses a connection at once, so that its client goes on with IPv4.
const REFUSE: &str = "refuse";
/// The bit of the mark of a packet that the host passes between two containers of one network.
const HAIRPIN: u32 = 0x1000_0000;
/// The bit of the mark of a packet whose sender may use IPv6.
const HAS_IPV6: u32 = 0x2000_0000;
/// The priority of the filters: before `br_netfilter` and the rules of Docker.
const PRIORITY: i32 = -10;

/// The gateway bridge and its containers, as far as the host's tables depend on them.
#[derive(Debug, Default)]
pub struct GatewayBridge {
    /// The subnets of the bridge.
    pub subnets: Vec<Cidr>,
    /// The names of the bridge's ports.
    pub ports: BTreeSet<String>,
    /// The ports of the containers of each Docker network on weft, by the network's id.
    pub networks: BTreeMap<String, BTreeSet<String>>,
    /// The limits on IPv6.
    pub ipv6: Ipv6Limits,
}

/// The limits on IPv6 at the gateway bridge. By default, no container has any.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ipv6Limits {
    /// True if dockerd gives all its bridges IPv6, so that all containers may use it.
    pub allows_all: bool,
    /// The ids of the networks whose containers may use IPv6.
    pub allowed_networks: BTreeSet<String>,
    /// The published ports at which IPv6 clients are refused, each with the number of its protocol.
    pub closed_ports: BTreeSet<(u8, SocketAddr)>,
}

impl GatewayBridge {
    /// Builds the tables with the ids of [`SEPARATION`].
    pub fn tables(&self) -> [Table; 2] {
        let [mut bridged, mut routed] = SEPARATION.map(Table::new);
        self.separate(&mut bridged, &mut routed);
        if !self.ipv6.allows_all && self.subnets.iter().any(|subnet| subnet.addr().is_ipv6()) {
            self.limit_ipv6(&mut bridged, &mut routed);
        }
        if !self.ipv6.closed_ports.is_empty() {
            self.close_ports(&mut routed);
        }
        [bridged, routed]
    }

    /// Drops what containers send each other across the bridge, or by way of the host.
    ///
    /// The exception is a call to a published port within one network. Without its userland proxy, Docker translates
    /// such a frame and bridges it on. It gets the host as its source, so that the reply takes the same way.
    fn separate(&self, bridged: &mut Table, routed: &mut Table) {
        bridged.add_set(PORTS, Set::new([Type::Ifname]).with_keys(&self.ports));
        let mut hairpins = Vec::new();
        for (id, ports) in &self.networks {
            let set = format!("network_{id}");
            bridged.add_set(&*set, Set::new([Type::Ifname]).with_keys(ports));
            hairpins.push(Rule::new().in_set([Iifname], &*set).in_set([Oifname], set).set_mark_bits(HAIRPIN).accept());
        }
        bridged.add_chain("hairpin", Chain::new(hairpins));

        let mut rules = vec![Rule::new().eq(PacketType, TO_HOST).jump("hairpin")];
        rules.extend([Iifname, Oifname].map(|end| Rule::new().in_set([end], PORTS).drop()));
        // These also hold for ports that are not in the set yet.
        for subnet in &self.subnets {
            let between_ports =
                Rule::new().starts_with(Iifname, DOCKER_PORT_PREFIX).starts_with(Oifname, DOCKER_PORT_PREFIX);
            rules.push(between_ports.in_subnet(Saddr, *subnet).in_subnet(Daddr, *subnet).drop());
        }
        bridged.add_chain("forward", Chain::filter(Hook::Forward, PRIORITY, rules));

        let turned_back = Rule::new().eq(Iifname, BRIDGE).eq(Oifname, BRIDGE).masked_eq(Mark, HAIRPIN, 0);
        routed.add_chain("forward", Chain::filter(Hook::Forward, PRIORITY, [turned_back.drop()]));
        let hairpin = Rule::new().eq(Oifname, BRIDGE).masked_ne(Mark, HAIRPIN, 0);
        routed.add_chain("hairpin", Chain::nat(Hook::Postrouting, 110, [hairpin.masquerade()]));
    }

    /// Keeps IPv6 from the containers whose networks have none, in both directions.
    fn limit_ipv6(&self, bridged: &mut Table, routed: &mut Table) {
        let allowed = self.ipv6.allowed_networks.iter().filter_map(|id| self.networks.get(id)).flatten();
        bridged.add_set(IPV6_PORTS, Set::new([Type::Ifname]).with_keys(allowed));
        let mark = Rule::new().ip(Ip::V6).in_set([Iifname], IPV6_PORTS).set_mark_bits(HAS_IPV6);
        bridged.add_chain("mark_ipv6", Chain::filter(Hook::Prerouting, PRIORITY, [mark]));
        let barred = Rule::new().ip(Ip::V6).in_set([Oifname], PORTS).not_in_set([Oifname], IPV6_PORTS);
        // The host's refusals must arrive.
        let rules = [barred.clone().tcp_not_opening().accept(), barred.ne(L4proto, protocol::ICMPV6).drop()];
        bridged.add_chain("deliver_ipv6", Chain::filter(Hook::Output, PRIORITY, rules));

        add_refusal(routed);
        let sent = Rule::new().ip(Ip::V6).eq(Iifname, BRIDGE);
        let rules = [sent.clone().masked_eq(Mark, HAS_IPV6, 0).ct_new().goto(REFUSE), sent.clear_mark_bits(HAS_IPV6)];
        for (name, hook) in [("input_ipv6", Hook::Input), ("forward_ipv6", Hook::Forward)] {
            routed.add_chain(name, Chain::filter(hook, PRIORITY, rules.clone()));
        }
    }

    /// Refuses IPv6 clients at published ports, whether Docker's proxy takes them or its rules translate them.
    fn close_ports(&self, routed: &mut Table) {
        let mut at_all = Set::new([Type::Protocol, Type::Port]);
        let mut at_one = Set::new([Type::Addr(Ip::V6), Type::Protocol, Type::Port]);
        for (protocol, address) in self.ipv6.closed_ports.iter().copied() {
            if address.ip().is_unspecified() {
                at_all.insert([protocol.into(), address.port().into()]);
            } else {
                at_one.insert([address.ip().into(), protocol.into(), address.port().into()]);
            }
        }
        routed.add_set("closed_ports", at_all);
        routed.add_set("closed_addresses", at_one);

        add_refusal(routed);
        // `nft` can load a saved rule with `OriginalDport` only if the rule names the protocol first.
        let rules = [protocol::TCP, protocol::UDP].map(|number| Rule::new().eq(L4proto, number)).map(|rule| {
            [
                rule.clone().in_set([L4proto, OriginalDport], "closed_ports").goto(REFUSE),
                rule.in_set([OriginalDaddr(Ip::V6), L4proto, OriginalDport], "closed_addresses").goto(REFUSE),
            ]
        });
        routed.add_chain("closed", Chain::new(rules.concat()));
        let opening = Rule::new().ip(Ip::V6).ct_new();
        let translated = opening.clone().ct_dnat().jump("closed");
        routed.add_chain("input_closed", Chain::filter(Hook::Input, PRIORITY, [opening.jump("closed")]));
        routed.add_chain("forward_closed", Chain::filter(Hook::Forward, PRIORITY, [translated.clone()]));
        routed.add_chain("output_closed", Chain::filter(Hook::Output, PRIORITY, [translated]));
    }
}

fn add_refusal(table: &mut Table) {
    table.add_chain(REFUSE, Chain::new([Rule::new().reject_with_reset(), Rule::new().reject()]));
}
