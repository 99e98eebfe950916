//! The chains and sets that do not depend on policies.
//!
//! Every frame of a container passes them, and each rule that it meets costs time. So comparisons come before lookups,
//! and the rules for IPv4 end a chain before those for IPv6 begin.

use std::time::Duration;

use super::blocks::{Rules, drop_counters, to_range, types};
use super::{HalfFlow, Host, TABLE, spoofing};
use crate::nft::Field::{
    self, Daddr, Dport, EtherType, IcmpType, Icmpv6Type, Iifname, IpFragOff, L4proto, Mark, Oifname, Priority, Saddr,
    Skuid, Sport,
};
use crate::nft::protocol::{ICMP, ICMPV6, SCTP, TCP, UDP};
use crate::nft::{Chain, ETHERTYPE_ARP, Hook, Ip, Map, Rule, Set, Table, Type, versioned};
use crate::policy::Direction;
use crate::tables::docker_bridges::DOCKER_PORT_PREFIX;
use crate::tables::interlock::{
    EGRESS_STAMP, INGRESS_STAMP, OTHER_PORTS, RESOLVER_PREFIX, from_container, to_container,
};

/// The bit of the mark of a packet whose sender the policies admit at a published port.
pub(super) const ADMITTED: u32 = 0x0040_0000;
/// The name of the set of the ports of isolated containers.
pub(super) const ISOLATED: &str = "isolated";
/// The name of the set of the ports that are isolated for egress.
pub(super) const ISOLATED_EGRESS: &str = "isolated_egress";
/// The name of the set of ports that have just become isolated, and may have flows whose start was not recorded.
pub(super) const MIDSTREAM: &str = "midstream";
/// The name of the chain that decides on packets which policies do not judge, such as ARP and later TCP segments.
pub(super) const KNOWN: &str = "known";
/// The name of the chain that counts and drops the packets that no policy allows.
pub(super) const DENY: &str = "deny";
/// The name of the sets that count denied packets, by source, destination, protocol and port.
const DENIED: &str = "denied";

/// The name of the sets of the host's own addresses.
pub(super) const HOST: &str = "host";
/// The name of the set [`Host::starting`].
const STARTING: &str = "starting";
/// The name of the chain that judges what a container sends to [`Host::published`], before the host translates it.
const TO_PUBLISHED: &str = "to_published";
/// The priority of a frame that the chain [`TO_PUBLISHED`] has allowed, until it gets the [`EGRESS_STAMP`].
const TO_PUBLISHED_STAMP: u32 = 0x7767_0000;
/// The name of the sets of allowed inbound flows, keyed by the addresses and ports of their replies.
const INGRESS_REPLIES: &str = "ingress_replies";
/// The name of the sets of allowed outbound flows, keyed by the addresses and ports of their replies.
const EGRESS_REPLIES: &str = "egress_replies";
/// The name of the sets of flows as a container addressed them before the host translated them, keyed like their
/// replies.
const UNTRANSLATED: &str = "untranslated";
/// The name of the sets of the flows whose replies pass unjudged, keyed like those: the host's own flows, and those to a
/// published port, whose replies may have other addresses. The chain that records and accepts them has this name too.
const EXEMPT: &str = "exempt";
/// The name of the sets of the sockets that were allowed to send.
const SENDERS: &str = "senders";

/// The protocols whose flows need no record.
const UNTRACKED: [u8; 3] = [ICMP, TCP, ICMPV6];
/// The time after its last packet at which the record of a UDP or SCTP flow expires: the two minutes of RFC 4787,
/// REQ-5.
const FLOW_TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum number of flows in each set of recorded flows, which bounds the kernel's memory.
const MAX_FLOWS: u32 = 262_144;
/// The time for which the open flows of a newly isolated port are picked up without their first packet.
const MIDSTREAM_PICKUP_TIME: Duration = Duration::from_secs(5);
/// The maximum number of ports in the set [`MIDSTREAM`]: far more than a host has containers.
const MAX_MIDSTREAM_PORTS: u32 = 65_536;
/// The start of Linux's default range of ephemeral ports.
const FIRST_EPHEMERAL_PORT: u16 = 32768;

/// Builds the table of policies without the sets that depend on the host and its containers.
pub(super) fn table() -> Table {
    let mut table = Table::new(TABLE);
    for ip in Ip::ALL {
        for name in [INGRESS_REPLIES, EGRESS_REPLIES, UNTRANSLATED, EXEMPT] {
            table.add_set(versioned(name, ip), flow_records(&flow(ip)));
        }
        table.add_set(versioned(SENDERS, ip), flow_records(&sender(ip)));
    }

    table.add_chain("prerouting", prerouting());
    add_egress_hooks(&mut table);
    add_ingress_hooks(&mut table);
    for direction in Direction::ALL {
        table.add_chain(HalfFlow::new(direction, false).pass(), pass(direction));
        table.add_chain(HalfFlow::new(direction, true).pass(), pass_reply(direction));
    }
    table.add_chain(KNOWN, known());
    add_denials(&mut table);
    spoofing::add_chains(&mut table);
    table
}

/// Returns an empty dynamic set that records flows by this key.
fn flow_records(key: &[Field]) -> Set {
    Set::dynamic(types(key), FLOW_TIMEOUT, MAX_FLOWS)
}

/// Adds the sets and the chain that describe the host. All traffic between its own addresses and its containers passes,
/// apart from that of its published ports.
pub(super) fn add_host(table: &mut Table, host: &Host) {
    for ip in Ip::ALL {
        let own = host.addresses.iter().copied().filter(|addr| Ip::of(*addr) == ip);
        table.add_set(versioned(HOST, ip), Set::new([Type::Addr(ip)]).with_keys(own));
    }
    table.add_set(OTHER_PORTS, host.other_ports());
    table.add_set(STARTING, Set::new([Type::Ifname]).with_keys(&host.starting));

    let egress = HalfFlow::new(Direction::Egress, false);
    let calls = host.published.iter().map(|range| {
        to_range(*range).set(Priority, TO_PUBLISHED_STAMP).vmap(egress.interface(), Map::named(egress.name()))
    });
    table.add_chain(TO_PUBLISHED, Chain::new(calls));
}

/// Returns the set [`MIDSTREAM`] without elements.
pub(super) fn midstream() -> Set {
    Set::dynamic([Type::Ifname], MIDSTREAM_PICKUP_TIME, MAX_MIDSTREAM_PORTS)
}

/// Builds the chain that sees a container's frames before the host translates any address. It judges the replies, and
/// the calls of the host's published ports.
fn prerouting() -> Chain {
    let mut rules = Rules::default()
        .rules(from_container().map(|rule| rule.jump(spoofing::CHECK_SOURCE)))
        .rule(Rule::new().not_in_set([Iifname], ISOLATED).accept())
        .rule(Rule::new().set(Priority, 0_u32))
        .rule(Rule::new().tcp_not_opening().accept())
        .per_ip(|ip| Rule::new().tcp().in_set([Daddr(ip)], versioned(HOST, ip)).goto(TO_PUBLISHED))
        .rule(Rule::new().one_of(L4proto, UNTRACKED).accept());
    for ip in Ip::ALL {
        let record = Rule::new().update(versioned(UNTRANSLATED, ip), reverse_flow(ip));
        let to_host = Rule::new().in_set([Daddr(ip)], versioned(HOST, ip));
        let exempt = accept_reply(Rule::new().in_set(flow(ip), versioned(EXEMPT, ip)), Direction::Ingress);
        rules =
            rules.rule(judge_reply(Direction::Ingress, ip)).rule(exempt).rule(record).rule(to_host.goto(TO_PUBLISHED));
    }
    rules.hooked(Hook::Prerouting, -200)
}

fn add_egress_hooks(table: &mut Table) {
    let forward = accept_established(Rules::default())
        .rule(Rule::new().jump("begin_egress"))
        .rule(Rule::new().starts_with(Oifname, RESOLVER_PREFIX).accept())
        .rule(Rule::new().goto("judge_egress"));
    table.add_chain("forward_egress", forward.hooked(Hook::Forward, -202));

    let input = Rules::default()
        .rule(Rule::new().jump("begin_egress"))
        .per_ip(|ip| Rule::new().in_set([Daddr(ip)], versioned(HOST, ip)).accept())
        .rule(Rule::new().goto("judge_egress"));
    table.add_chain("input_egress", input.hooked(Hook::Input, -202));

    // A frame that has the stamp already passed as a reply before it was translated.
    let stamped = Rule::new().eq(Priority, EGRESS_STAMP);
    let allowed = Rule::new().eq(Priority, TO_PUBLISHED_STAMP).in_set([Iifname], ISOLATED);
    let begin = Rules::default()
        .rule(stamped.in_set([Iifname], ISOLATED).accept())
        .rule(allowed.set(Priority, EGRESS_STAMP).goto(EXEMPT))
        .rules(from_container().map(|rule| rule.set(Priority, EGRESS_STAMP)))
        .rule(Rule::new().in_set([Iifname], OTHER_PORTS).set(Priority, EGRESS_STAMP))
        .rule(Rule::new().not_in_set([Iifname], ISOLATED).accept());
    table.add_chain("begin_egress", begin.chain());

    let rules = Rules::default().rule(tracked().jump("reply_out"));
    table.add_chain("judge_egress", judge(rules, Direction::Egress).chain());
    table.add_chain("reply_out", reply(Direction::Ingress));
}

fn add_ingress_hooks(table: &mut Table) {
    let forward =
        accept_established(Rules::default().rules(to_container().map(|rule| rule.jump(spoofing::RECORD_ROUTED))))
            .rule(Rule::new().jump("begin_ingress"))
            .rule(Rule::new().starts_with(Iifname, RESOLVER_PREFIX).accept())
            .rule(Rule::new().jump(spoofing::CHECK_NEIGHBOUR))
            .rule(tracked().jump("reply_in"));
    let forward = judge(forward, Direction::Ingress).hooked(Hook::Forward, -200);
    table.add_chain("forward_ingress", forward);

    // Only packets from a socket of this host have a user; forwarded ones may be masqueraded.
    let of_host = |ip| Rule::new().in_set([Saddr(ip)], versioned(HOST, ip)).in_range(Skuid, 0..=u32::MAX);
    let output = Rules::default()
        .rules(to_container().map(|rule| rule.jump(spoofing::RECORD_ROUTED)))
        .rule(Rule::new().jump("begin_ingress"))
        .per_ip(|ip| of_host(ip).in_set(flow(ip), versioned(UNTRANSLATED, ip)).accept())
        .per_ip(|ip| of_host(ip).not_in_set([Oifname], STARTING).goto(EXEMPT))
        .rule(tracked().jump("reply_in"))
        .per_ip(|ip| {
            Rule::new()
                .in_set(flow(ip), versioned(UNTRANSLATED, ip))
                .in_set([Daddr(ip), L4proto, Dport], versioned(SENDERS, ip))
                .goto("translated_reply")
        });
    let exempt = Rules::default().per_ip(|ip| tracked().update(versioned(EXEMPT, ip), reverse_flow(ip)));
    table.add_chain(EXEMPT, exempt.rule(Rule::new().accept()).chain());
    let output = judge(output, Direction::Ingress).hooked(Hook::Output, -200);
    table.add_chain("output_ingress", output);

    let begin = Rules::default()
        .rules(to_container().map(|rule| rule.set(Priority, INGRESS_STAMP)))
        .rule(Rule::new().in_set([Oifname], OTHER_PORTS).set(Priority, INGRESS_STAMP))
        .rule(Rule::new().not_in_set([Oifname], ISOLATED).accept())
        .rule(Rule::new().masked_ne(Mark, ADMITTED, 0).starts_with(Oifname, DOCKER_PORT_PREFIX).goto(EXEMPT));
    table.add_chain("begin_ingress", begin.chain());
    table.add_chain("reply_in", reply(Direction::Egress));

    // A translated reply hides its true source, so egress rules cannot judge it. It passes as long as they let its
    // socket send.
    let translated = Rules::default()
        .rule(Rule::new().in_set([Oifname], ISOLATED_EGRESS).accept())
        .rule(Rule::new().goto(HalfFlow::new(Direction::Egress, true).pass()));
    table.add_chain("translated_reply", translated.chain());
}

/// Appends rules that accept the later segments of TCP connections, as [`known`] would, without the lookups that lead
/// there. Most frames are such segments. Matching the EtherType keeps frames with a VLAN tag out.
fn accept_established(rules: Rules) -> Rules {
    let segment = Rule::new().tcp_not_opening();
    rules
        .rule(segment.clone().eq(EtherType, ETHERTYPE_IPV4).accept())
        .rule(segment.eq(EtherType, ETHERTYPE_IPV6).accept())
}

/// Appends rules that hand a packet to the chain of its port. While the kernel deletes the table, the rules still run
/// but the maps are empty, so the packets of an isolated port without an entry are dropped.
fn judge(rules: Rules, direction: Direction) -> Rules {
    let half = HalfFlow::new(direction, false);
    rules
        .rule(Rule::new().vmap(half.interface(), Map::named(half.name())))
        .rule(Rule::new().in_set([half.interface()], ISOLATED).drop())
}

/// Builds the chain that decides on the replies to recorded flows of this direction, and returns for other packets.
fn reply(direction: Direction) -> Chain {
    Rules::default()
        .per_ip(|ip| judge_reply(direction, ip))
        .per_ip(|ip| Rule::new().in_set(flow(ip), versioned(EXEMPT, ip)).accept())
        .chain()
}

/// Returns the rule that hands a reply to a recorded flow of this direction to the chain of its port.
fn judge_reply(direction: Direction, ip: Ip) -> Rule {
    let half = HalfFlow::new(direction, true);
    Rule::new().in_set(flow(ip), versioned(replies(direction), ip)).vmap(half.interface(), Map::named(half.name()))
}

/// Builds the chain that records the flow of an allowed packet and accepts it. A rule ends where a set is full, so a
/// last rule accepts unconditionally.
fn pass(direction: Direction) -> Chain {
    let half = HalfFlow::new(direction, false);
    let opposite = match direction {
        Direction::Ingress => Direction::Egress,
        Direction::Egress => Direction::Ingress,
    };
    let mut rules = Rules::default().rule(Rule::new().one_of(L4proto, UNTRACKED).accept());
    for ip in Ip::ALL {
        let replies = versioned(replies(direction), ip);
        // In midstream, a datagram from a fixed port to an ephemeral one is taken for a reply.
        let midstream = Rule::new()
            .ip(ip)
            .in_range(Sport, 0..=FIRST_EPHEMERAL_PORT - 1)
            .in_range(Dport, FIRST_EPHEMERAL_PORT..=u16::MAX)
            .in_set([half.interface()], MIDSTREAM)
            .not_in_set(reverse_flow(ip), replies.clone())
            .goto(HalfFlow::new(opposite, true).pass());
        let record = Rule::new().update(replies, reverse_flow(ip));
        rules = match direction {
            Direction::Ingress => rules.rule(midstream).rule(record.accept()),
            Direction::Egress => {
                let record_sender = Rule::new().update(versioned(SENDERS, ip), sender(ip));
                rules.rule(midstream).rule(record).rule(record_sender.accept())
            }
        };
    }
    rules.rule(Rule::new().accept()).chain()
}

/// Builds the chain that keeps the record of an allowed reply's flow from expiring, and accepts the reply.
fn pass_reply(direction: Direction) -> Chain {
    Rules::default()
        .per_ip(|ip| accept_reply(Rule::new().update(versioned(replies(direction), ip), flow(ip)), direction))
        .rule(accept_reply(Rule::new(), direction))
        .chain()
}

/// Ends a rule by accepting a reply. A container's reply to an inbound flow is stamped, so that egress rules skip it.
fn accept_reply(rule: Rule, direction: Direction) -> Rule {
    match direction {
        Direction::Ingress => rule.set(Priority, EGRESS_STAMP).accept(),
        Direction::Egress => rule.accept(),
    }
}

/// Builds the chain that accepts or drops the packets which policies do not judge, and returns for all others.
fn known() -> Chain {
    /// Echo reply, destination unreachable, time exceeded and parameter problem.
    const ICMP_ANSWERS: [u8; 4] = [0, 3, 11, 12];
    // No later rule matches these datagrams, which are most of what comes here.
    let datagram = Rule::new().udp().eq(EtherType, ETHERTYPE_IPV4).masked_eq(IpFragOff, 0x1fff, 0);
    Rules::default()
        .rule(datagram.ret())
        .rule(Rule::new().eq(EtherType, ETHERTYPE_ARP).accept())
        .rule(Rule::new().ne(EtherType, ETHERTYPE_IPV4).ne(EtherType, ETHERTYPE_IPV6).drop())
        .rule(Rule::new().tcp_not_opening().accept())
        .rule(Rule::new().one_of(IcmpType, ICMP_ANSWERS).accept())
        .rule(Rule::new().ne(Icmpv6Type, ICMPV6_ECHO_REQUEST).accept())
        .per_ip(|ip| Rule::new().later_fragment(ip).accept())
        .chain()
}

const ETHERTYPE_IPV4: u16 = 0x0800;
const ETHERTYPE_IPV6: u16 = 0x86dd;
const ICMP_ECHO_REQUEST: u8 = 8;
const ICMPV6_ECHO_REQUEST: u8 = 128;

/// Adds the chain [`DENY`], and the sets in which it counts.
pub(super) fn add_denials(table: &mut Table) {
    for ip in Ip::ALL {
        table.add_set(versioned(DENIED, ip), drop_counters(&attempt(ip, Dport)));
    }
    table.add_chain(DENY, deny());
}

/// Builds the chain that counts denied packets and drops them.
fn deny() -> Chain {
    Rules::default()
        .per_ip(|ip| count_denied(Rule::new().one_of(L4proto, [TCP, UDP, SCTP]), ip, Dport))
        .per_ip(|ip| {
            let ping = match ip {
                Ip::V4 => Rule::new().eq(IcmpType, ICMP_ECHO_REQUEST),
                Ip::V6 => Rule::new().eq(Icmpv6Type, ICMPV6_ECHO_REQUEST),
            };
            count_denied(ping, ip, Field::Zero(Type::Port))
        })
        .rule(Rule::new().drop())
        .chain()
}

fn count_denied(rule: Rule, ip: Ip, port: Field) -> Rule {
    rule.update_counting(versioned(DENIED, ip), attempt(ip, port))
}

/// Ends a rule by denying its packets. Only requests are counted.
pub(super) fn denial(rule: Rule, half: HalfFlow) -> Rule {
    if half.is_reply { rule.drop() } else { rule.goto(DENY) }
}

fn tracked() -> Rule {
    Rule::new().none_of(L4proto, UNTRACKED)
}

const fn replies(direction: Direction) -> &'static str {
    match direction {
        Direction::Ingress => INGRESS_REPLIES,
        Direction::Egress => EGRESS_REPLIES,
    }
}

const fn flow(ip: Ip) -> [Field; 5] {
    [Saddr(ip), Daddr(ip), L4proto, Sport, Dport]
}

const fn reverse_flow(ip: Ip) -> [Field; 5] {
    [Daddr(ip), Saddr(ip), L4proto, Dport, Sport]
}

const fn sender(ip: Ip) -> [Field; 3] {
    [Saddr(ip), L4proto, Sport]
}

const fn attempt(ip: Ip, port: Field) -> [Field; 4] {
    [Saddr(ip), Daddr(ip), L4proto, port]
}
