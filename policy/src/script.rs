//! The `nft` rules that enforce verdicts.
//!
//! They hook into the bridges, so they apply equally to local, remote and fast-datapath frames, and identify a
//! container by its port rather than by an address that it could change. They need no connection tracking, which some
//! kernels lack for bridges:
//!
//! ```text
//!   TCP               only the first segment is judged: without it there is no connection
//!   UDP, SCTP         each allowed packet is recorded for two minutes, so that only replies to it pass
//!   ICMP              echo requests are judged; errors and answers pass
//!   ARP, neighbours   pass; anything else that is not IP is dropped
//! ```
//!
//! So an established TCP connection survives a policy change.
//!
//! The rules are split into parts that are named by a hash of their content. A part whose name is in the table already is
//! unchanged, so only changed parts are written.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::hash::BuildHasher;
use std::net::IpAddr;

use crate::compile::{Grant, Peers, Ports, Rule, Verdicts};
use crate::manifest::{Direction, IpBlock};

/// The parts of a table, keyed by level and name. Each has the scripts that create and delete it, and depends only on
/// parts of lower levels.
pub type Parts = BTreeMap<(u8, String), [String; 2]>;

/// The levels of parts.
const BASE: u8 = 0;
const PEERS: u8 = 1;
const POLICY: u8 = 2;
const CONTAINER: u8 = 3;
const ELEMENT: u8 = 4;

/// The rules for these verdicts. The base rules are included even without verdicts, so that a host that cannot load
/// them reports it early. All traffic passes between a container and its host, whose addresses are `host`. Names are
/// derived with `hasher`, which must be the same on every call.
pub fn script(verdicts: &Verdicts, host: &[IpAddr], hasher: &impl BuildHasher) -> Parts {
    let mut script = Script {
        parts: Parts::new(),
        hasher,
    };
    script.add(BASE, "base", BASE_RULES.to_owned(), String::new());
    for addr in host {
        script.element(&format!("host_{}", family(*addr)), &addr.to_string(), "");
    }
    let mut chains = BTreeMap::new();
    for isolated in &verdicts.isolated {
        let [ingress, egress] = &isolated.allowed;
        for (direction, allowed, back) in [
            (Direction::Ingress, ingress, egress),
            (Direction::Egress, egress, ingress),
        ] {
            // Replies need a record only where the other direction is isolated.
            let way = Way {
                direction,
                notes: back.is_some(),
            };
            let chain = chains.entry((way, allowed));
            let chain = chain.or_insert_with(|| {
                let grants = allowed.as_ref().map(|grants| {
                    let grants = grants.iter().filter_map(|at| verdicts.grants.get(*at));
                    grants.map(|grant| script.grant(grant, way)).collect()
                });
                script.container(grants, way)
            });
            let port = format!("\"{}\"", isolated.port);
            script.element(direction.label(), &port, &format!(" : goto {chain}"));
        }
    }
    script.parts
}

/// Traffic of a container in one direction, and whether its replies need a record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Way {
    direction: Direction,
    notes: bool,
}

impl Way {
    /// The statement that lets traffic pass.
    fn pass(self) -> String {
        match self.notes {
            true => format!("goto pass_{}", self.direction.label()),
            false => "accept".to_owned(),
        }
    }
}

struct Script<'a, H> {
    parts: Parts,
    hasher: &'a H,
}

impl<H: BuildHasher> Script<'_, H> {
    fn add(&mut self, level: u8, name: &str, made: String, taken: String) {
        self.parts.insert((level, name.to_owned()), [made, taken]);
    }

    /// Adds an element to a permanent set or map.
    fn element(&mut self, set: &str, key: &str, value: &str) {
        let command =
            |word: &str, element: &str| format!("{word} element {TABLE} {set} {{ {element} }}\n");
        let element = format!("{key}{value}");
        let (made, taken) = (command("add", &element), command("delete", key));
        self.add(ELEMENT, &format!("{set} {element}"), made, taken);
    }

    /// Adds a chain with these rules; returns its name.
    fn chain(&mut self, level: u8, kind: &str, rules: &[String]) -> String {
        let name = format!("{kind}_{:016x}", self.hasher.hash_one(rules));
        let mut made = format!("add chain {TABLE} {name}\n");
        for rule in rules {
            // Writing to a string cannot fail.
            let _ = writeln!(made, "add rule {TABLE} {name} {rule}");
        }
        let taken = format!("flush chain {TABLE} {name}\ndelete chain {TABLE} {name}\n");
        self.add(level, &name, made, taken);
        name
    }

    /// The chain for one direction of a container: it passes what these policy chains allow, or everything.
    fn container(&mut self, grants: Option<Vec<String>>, way: Way) -> String {
        let Some(grants) = grants else {
            return self.chain(CONTAINER, "container", &[way.pass()]);
        };
        let known = format!("jump known_{}", way.direction.label());
        let grants = grants.into_iter().map(|grant| format!("jump {grant}"));
        let rules = [known].into_iter().chain(grants);
        let rules: Vec<String> = rules.chain(["goto deny".to_owned()]).collect();
        self.chain(CONTAINER, "container", &rules)
    }

    fn grant(&mut self, grant: &Grant, way: Way) -> String {
        let other = match grant.direction {
            Direction::Ingress => "saddr",
            Direction::Egress => "daddr",
        };
        let mut rules = Vec::new();
        for rule in &grant.rules {
            for peers in self.peers(rule, other) {
                let ports = ports(rule).into_iter();
                rules.extend(ports.map(|ports| format!("{peers}{ports}{}", way.pass())));
            }
        }
        self.chain(POLICY, "policy", &rules)
    }

    /// The match expressions for a rule's peers; a single empty one if it allows any peer.
    fn peers(&mut self, rule: &Rule, other: &str) -> Vec<String> {
        let Some(Peers { addresses, blocks }) = &rule.peers else {
            return vec![String::new()];
        };
        let mut ways: Vec<String> = blocks.iter().map(|b| block(b, other)).collect();
        for (family, kind) in [("ip", "ipv4_addr"), ("ip6", "ipv6_addr")] {
            let of_family = addresses
                .iter()
                .filter(|addr| self::family(**addr) == family);
            let addresses: Vec<String> = of_family.map(IpAddr::to_string).collect();
            if addresses.is_empty() {
                continue;
            }
            let set = format!("peers_{:016x}", self.hasher.hash_one(&addresses));
            let addresses = addresses.join(", ");
            let made =
                format!("add set {TABLE} {set} {{ type {kind}; elements = {{ {addresses} }}; }}\n");
            let taken = format!("delete set {TABLE} {set}\n");
            self.add(PEERS, &set, made, taken);
            ways.push(format!("{family} {other} @{set} "));
        }
        ways
    }
}

fn block(block: &IpBlock, other: &str) -> String {
    let family = family(block.cidr.addr());
    let mut words = match block.cidr.prefix() {
        // `nft` rejects /0, and matching the family is enough.
        0 => format!("meta protocol {family} "),
        _ => format!("{family} {other} {} ", block.cidr.subnet()),
    };
    for except in &block.except {
        let _ = write!(words, "{family} {other} != {} ", except.subnet());
    }
    words
}

/// The match expressions for a rule's ports; a single empty one if it allows all ports.
fn ports(rule: &Rule) -> Vec<String> {
    let Some(ports) = &rule.ports else {
        return vec![String::new()];
    };
    let way = |ports: &Ports| match (ports.protocol, ports.first, ports.last) {
        (protocol, 0, u16::MAX) => format!("meta l4proto {} ", protocol.number()),
        (protocol, first, last) if first == last => format!("{protocol} dport {first} "),
        (protocol, first, last) => format!("{protocol} dport {first}-{last} "),
    };
    ports.iter().map(way).collect()
}

const fn family(addr: IpAddr) -> &'static str {
    if addr.is_ipv4() { "ip" } else { "ip6" }
}

/// The table that holds all policy rules.
pub const TABLE: &str = "bridge weft_policy";

/// The `nft` arguments that check whether the rules are loaded, by listing a chain that is always among them.
pub const LIST_COMMAND: &[&str] = &["list", "chain", "bridge", "weft_policy", "forward_ingress"];

/// The rules that do not depend on policies. Protocols are numbers, since their names need a file that small systems lack.
/// `weftdns*` are the resolver's links, which every container reaches. `meta skuid` matches only packets from a socket of
/// this host; forwarded ones may carry the host's address too, after masquerading, and are filtered.
const BASE_RULES: &str = "\
add table bridge weft_policy
add set bridge weft_policy egress_replies_ip { type ipv4_addr . ipv4_addr . inet_proto . inet_service . inet_service; flags dynamic,timeout; timeout 2m; size 262144; }
add set bridge weft_policy egress_replies_ip6 { type ipv6_addr . ipv6_addr . inet_proto . inet_service . inet_service; flags dynamic,timeout; timeout 2m; size 262144; }
add set bridge weft_policy ingress_replies_ip { type ipv4_addr . ipv4_addr . inet_proto . inet_service . inet_service; flags dynamic,timeout; timeout 2m; size 262144; }
add set bridge weft_policy ingress_replies_ip6 { type ipv6_addr . ipv6_addr . inet_proto . inet_service . inet_service; flags dynamic,timeout; timeout 2m; size 262144; }
add set bridge weft_policy denied_ip { type ipv4_addr . ipv4_addr . inet_proto . inet_service; flags dynamic,timeout; timeout 1h; size 1024; }
add set bridge weft_policy denied_ip6 { type ipv6_addr . ipv6_addr . inet_proto . inet_service; flags dynamic,timeout; timeout 1h; size 1024; }
add set bridge weft_policy host_ip { type ipv4_addr; }
add set bridge weft_policy host_ip6 { type ipv6_addr; }
add map bridge weft_policy ingress { type ifname : verdict; }
add map bridge weft_policy egress { type ifname : verdict; }
add chain bridge weft_policy forward_egress { type filter hook forward priority -201; policy accept; }
add chain bridge weft_policy forward_ingress { type filter hook forward priority -200; policy accept; }
add chain bridge weft_policy input_egress { type filter hook input priority -200; policy accept; }
add chain bridge weft_policy output_ingress { type filter hook output priority -200; policy accept; }
add chain bridge weft_policy known
add chain bridge weft_policy known_ingress
add chain bridge weft_policy known_egress
add chain bridge weft_policy pass_ingress
add chain bridge weft_policy pass_egress
add chain bridge weft_policy deny
add rule bridge weft_policy forward_egress oifname \"weftdns*\" accept
add rule bridge weft_policy forward_egress iifname vmap @egress
add rule bridge weft_policy forward_ingress iifname \"weftdns*\" accept
add rule bridge weft_policy forward_ingress oifname vmap @ingress
add rule bridge weft_policy input_egress ip daddr @host_ip accept
add rule bridge weft_policy input_egress ip6 daddr @host_ip6 accept
add rule bridge weft_policy input_egress iifname vmap @egress
add rule bridge weft_policy output_ingress ip saddr @host_ip meta skuid >= 0 accept
add rule bridge weft_policy output_ingress ip6 saddr @host_ip6 meta skuid >= 0 accept
add rule bridge weft_policy output_ingress oifname vmap @ingress
add rule bridge weft_policy known ether type arp accept
add rule bridge weft_policy known ether type != { ip, ip6 } drop
add rule bridge weft_policy known tcp flags & (syn | ack) != syn accept
add rule bridge weft_policy known icmp type { echo-reply, destination-unreachable, time-exceeded, parameter-problem } accept
add rule bridge weft_policy known icmpv6 type != echo-request accept
add rule bridge weft_policy known ip frag-off & 0x1fff != 0 accept
add rule bridge weft_policy known frag frag-off != 0 accept
add rule bridge weft_policy known_ingress jump known
add rule bridge weft_policy known_ingress ip saddr . ip daddr . meta l4proto . th sport . th dport @egress_replies_ip update @egress_replies_ip { ip saddr . ip daddr . meta l4proto . th sport . th dport } accept
add rule bridge weft_policy known_ingress ip6 saddr . ip6 daddr . meta l4proto . th sport . th dport @egress_replies_ip6 update @egress_replies_ip6 { ip6 saddr . ip6 daddr . meta l4proto . th sport . th dport } accept
add rule bridge weft_policy known_egress jump known
add rule bridge weft_policy known_egress ip saddr . ip daddr . meta l4proto . th sport . th dport @ingress_replies_ip update @ingress_replies_ip { ip saddr . ip daddr . meta l4proto . th sport . th dport } accept
add rule bridge weft_policy known_egress ip6 saddr . ip6 daddr . meta l4proto . th sport . th dport @ingress_replies_ip6 update @ingress_replies_ip6 { ip6 saddr . ip6 daddr . meta l4proto . th sport . th dport } accept
add rule bridge weft_policy pass_ingress meta l4proto != { 1, 6, 58 } update @ingress_replies_ip { ip daddr . ip saddr . meta l4proto . th dport . th sport }
add rule bridge weft_policy pass_ingress meta l4proto != { 1, 6, 58 } update @ingress_replies_ip6 { ip6 daddr . ip6 saddr . meta l4proto . th dport . th sport }
add rule bridge weft_policy pass_ingress accept
add rule bridge weft_policy pass_egress meta l4proto != { 1, 6, 58 } update @egress_replies_ip { ip daddr . ip saddr . meta l4proto . th dport . th sport }
add rule bridge weft_policy pass_egress meta l4proto != { 1, 6, 58 } update @egress_replies_ip6 { ip6 daddr . ip6 saddr . meta l4proto . th dport . th sport }
add rule bridge weft_policy pass_egress accept
add rule bridge weft_policy deny meta l4proto { 6, 17, 132 } update @denied_ip { ip saddr . ip daddr . meta l4proto . th dport counter }
add rule bridge weft_policy deny meta l4proto { 6, 17, 132 } update @denied_ip6 { ip6 saddr . ip6 daddr . meta l4proto . th dport counter }
add rule bridge weft_policy deny icmp type echo-request update @denied_ip { ip saddr . ip daddr . meta l4proto . 0 counter }
add rule bridge weft_policy deny icmpv6 type echo-request update @denied_ip6 { ip6 saddr . ip6 daddr . meta l4proto . 0 counter }
add rule bridge weft_policy deny drop
";

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::compile::{Container, compile};
    use crate::manifest::Policy;

    #[test]
    fn a_change_leaves_all_else_as_it_is() {
        let hasher = std::hash::RandomState::new();
        let containers: Vec<Container> = (1..=3)
            .map(|n: u8| Container {
                labels: Some([("a".to_owned(), n.to_string())].into()),
                addresses: vec![[10, 0, 0, n].into()],
                port: Some(format!("port{n}")),
            })
            .collect();
        let policy = |of: &str, from: &str| {
            let labels = |value: &str| json!({ "matchLabels": { "a": value } });
            let rules = json!([{ "from": [{ "podSelector": labels(from) }] }]);
            let spec = json!({ "podSelector": labels(of), "ingress": rules });
            Policy::new(json!({ "metadata": { "name": "p" }, "spec": spec })).unwrap()
        };
        let made = |policies: &[Policy]| {
            script(
                &compile(policies, &containers, &BTreeMap::new()),
                &[],
                &hasher,
            )
        };
        let one = made(&[policy("1", "2")]);
        let both = made(&[policy("2", "3"), policy("1", "2")]);
        assert!(one.iter().all(|(name, part)| both.get(name) == Some(part)));
        // A set, the policy's chain, the container's, and its two ways.
        assert_eq!(both.len(), one.len() + 5);
    }
}
