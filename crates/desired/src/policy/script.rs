//! The `nft` rules that enforce verdicts.
//!
//! They hook into the bridges, so they apply equally to local, remote and fast-datapath frames, and identify a
//! container by its port rather than by an address that it could change. They need no connection tracking, which some
//! kernels lack for bridges:
//!
//! ```text
//!   TCP               only the first segment is judged: without it there is no connection
//!   UDP, SCTP         each packet is judged; a reply by the rules for the end that began its flow
//!   ICMP              echo requests are judged; errors and answers pass
//!   ARP, neighbours   pass; anything else that is not IP is dropped
//! ```
//!
//! So an established TCP connection survives a policy change, and a UDP flow does not. Who began a flow is recorded
//! until none of its packets has passed for two minutes. `script/base.nft` has the rules that do this.
//!
//! The rules are split into parts that are named by a hash of their content. A part whose name is in the table already is
//! unchanged, so only changed parts are written.

mod spoofing;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::hash::BuildHasher;
use std::net::IpAddr;

use weft_wire::MacAddr;

use crate::policy::compile::{Grant, Peers, Ports, Rule, Verdicts};
use crate::policy::manifest::{Direction, IpBlock, Protocol};

/// The parts of a table, keyed by level and name. Each has the scripts that create and delete it, and depends only on
/// parts of lower levels.
pub type Parts = BTreeMap<(u8, String), [String; 2]>;

/// The levels of parts.
const BASE: u8 = 0;
const PEERS: u8 = 1;
const POLICY: u8 = 2;
const CONTAINER: u8 = 3;
const ELEMENT: u8 = 4;

/// What the rules need to know beside the verdicts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Host {
    /// The host's own addresses; all traffic between them and its containers passes.
    pub addresses: BTreeSet<IpAddr>,
    /// The interfaces of its containers.
    pub interfaces: Vec<Interface>,
    /// The addresses that are registered on any host.
    pub known_addresses: BTreeSet<IpAddr>,
    /// The MACs that are registered on any host.
    pub known_macs: BTreeSet<MacAddr>,
}

/// An interface of a local container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    /// The container's id.
    pub container: String,
    /// The host's end of it.
    pub port: String,
    /// Its MAC.
    pub mac: MacAddr,
    /// Its addresses.
    pub addresses: Vec<IpAddr>,
    /// Whether it exists already, and so may have open flows.
    pub is_up: bool,
}

/// The rules for these verdicts. The base rules are included even without verdicts, so that a host that cannot load
/// them reports it early. Names are derived with `hasher`, which must be the same on every call.
pub fn script(verdicts: &Verdicts, host: &Host, hasher: &impl BuildHasher) -> Parts {
    let mut script = Script {
        parts: Parts::new(),
        hasher,
    };
    script.add(BASE, "base", base_rules(), String::new());
    for addr in &host.addresses {
        script.element(&format!("host_{}", family(*addr)), &addr.to_string(), "");
    }
    script.check_sources(host);
    let up = host.interfaces.iter().filter(|interface| interface.is_up);
    let up: BTreeSet<&str> = up.map(|interface| interface.port.as_str()).collect();
    let mut chains = BTreeMap::new();
    for isolated in &verdicts.isolated {
        let port = format!("\"{}\"", isolated.port);
        script.isolate(&port, up.contains(isolated.port.as_str()));
        for (direction, allowed) in Direction::ALL.into_iter().zip(&isolated.allowed) {
            if direction == Direction::Egress && allowed.is_some() {
                script.element("isolated_egress", &port, "");
            }
            for is_reply in [false, true] {
                let way = Way {
                    direction,
                    is_reply,
                };
                let chain = chains.entry((way, allowed));
                let chain = chain.or_insert_with(|| match allowed {
                    Some(allowed) => script.container(verdicts, allowed, way),
                    None => format!("pass_{}", way.name()),
                });
                script.element(&way.name(), &port, &format!(" : goto {chain}"));
            }
        }
    }
    script.parts
}

/// The packets of a container's flows in one direction: those from the end that began the flow, or the replies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Way {
    direction: Direction,
    is_reply: bool,
}

impl Way {
    /// The name of the map that leads to its chains.
    fn name(self) -> String {
        let reply = if self.is_reply { "_reply" } else { "" };
        format!("{}{reply}", self.direction.label())
    }

    /// The field with the address of the container's peer.
    const fn peer(self) -> &'static str {
        match (self.direction, self.is_reply) {
            (Direction::Ingress, false) | (Direction::Egress, true) => "saddr",
            (Direction::Egress, false) | (Direction::Ingress, true) => "daddr",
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

    /// Marks a port as isolated. One that `is_up` gets a few seconds in which its open flows are picked up.
    fn isolate(&mut self, port: &str, is_up: bool) {
        self.element("isolated", port, "");
        let pick_up = is_up.then(|| format!("add element {TABLE} midstream {{ {port} }}\n"));
        let name = format!("midstream {port}");
        self.add(ELEMENT, &name, pick_up.unwrap_or_default(), String::new());
    }

    /// Adds the chain that passes what these grants allow, and nothing else.
    fn container(&mut self, verdicts: &Verdicts, allowed: &[usize], way: Way) -> String {
        let grants = allowed.iter().filter_map(|at| verdicts.grants.get(*at));
        let grants = grants.filter_map(|grant| self.grant(grant, way));
        let mut rules: Vec<String> = grants.map(|chain| format!("jump {chain}")).collect();
        if way.is_reply {
            rules.push("drop".to_owned());
        } else {
            rules.insert(0, "jump known".to_owned());
            rules.push("goto deny".to_owned());
        }
        self.chain(CONTAINER, "container", &rules)
    }

    /// Adds the chain of one policy; none if it passes nothing.
    fn grant(&mut self, grant: &Grant, way: Way) -> Option<String> {
        let mut rules = Vec::new();
        for rule in &grant.rules {
            for ports in ports(rule, way) {
                let peers = self.peers(rule, way.peer()).into_iter();
                rules.extend(peers.map(|peers| format!("{peers}{ports}goto pass_{}", way.name())));
            }
        }
        (!rules.is_empty()).then(|| self.chain(POLICY, "policy", &rules))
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
fn ports(rule: &Rule, way: Way) -> Vec<String> {
    let Some(ports) = &rule.ports else {
        return vec![String::new()];
    };
    let field = if way.is_reply { "sport" } else { "dport" };
    let is_judged = |ports: &&Ports| !way.is_reply || ports.protocol != Protocol::Tcp;
    let expression = |ports: &Ports| match (ports.protocol, ports.first, ports.last) {
        (protocol, 0, u16::MAX) => format!("meta l4proto {} ", protocol.number()),
        (protocol, first, last) if first == last => format!("{protocol} {field} {first} "),
        (protocol, first, last) => format!("{protocol} {field} {first}-{last} "),
    };
    ports.iter().filter(is_judged).map(expression).collect()
}

const fn family(addr: IpAddr) -> &'static str {
    if addr.is_ipv4() { "ip" } else { "ip6" }
}

/// The table that holds all policy rules.
pub const TABLE: &str = "bridge weft_policy";

/// The `nft` arguments that check whether the rules are loaded, by listing a chain that is always among them.
pub const LIST_COMMAND: &[&str] = &["list", "chain", "bridge", "weft_policy", "forward_ingress"];

/// How the names of containers' ports begin.
pub const PORT_PREFIX: &str = "weftpl";
/// How the names of the resolver's links begin, which every container reaches.
pub const RESOLVER_PREFIX: &str = "weftdns";
/// The priority that the rules give to each frame from a container, so that a later table can tell that they ran. Its
/// low bits, by which queues choose a band, are 0.
pub const EGRESS_STAMP: u32 = 0x7765_0000;
/// The priority that they give to each frame to a container.
pub const INGRESS_STAMP: u32 = 0x7766_0000;

/// The rules that do not depend on policies.
fn base_rules() -> String {
    let template = include_str!("script/base.nft")
        .replace("$port", PORT_PREFIX)
        .replace("$resolver", RESOLVER_PREFIX)
        .replace("$egress_stamp", &class(EGRESS_STAMP))
        .replace("$ingress_stamp", &class(INGRESS_STAMP));
    let mut rules = String::new();
    let lines = template.split_inclusive('\n').map(str::trim_start);
    for line in lines.filter(|line| !line.starts_with('#')) {
        rules += &line.replace("$ip", "ip").replace("$addr", "ipv4_addr");
        if line.contains("$ip") {
            rules += &line.replace("$ip", "ip6").replace("$addr", "ipv6_addr");
        }
    }
    rules
}

/// A priority as `nft` writes it.
fn class(priority: u32) -> String {
    format!("\"{:x}:{:x}\"", priority >> 16, priority & 0xffff)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::policy::compile::{Container, compile};
    use crate::policy::manifest::Policy;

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
                &Host::default(),
                &hasher,
            )
        };
        let one = made(&[policy("1", "2")]);
        let both = made(&[policy("2", "3"), policy("1", "2")]);
        assert!(one.iter().all(|(name, part)| both.get(name) == Some(part)));
        // A set, the chains of policy and container for requests and for replies, and the port in six sets and maps.
        assert_eq!(both.len(), one.len() + 1 + 4 + 6);
    }
}
