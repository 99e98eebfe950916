//! The rules in the network namespace of each client, for `nft`.
//!
//! ```text
//!   a new connection to a service's address and port     goes to one of its containers, chosen at random
//!   any other packet to that address                     is refused at once
//! ```
//!
//! Only the first packet of a connection traverses these rules. The kernel translates the rest, so a connection stays
//! with its backend even if the rules change.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::service::{HEALTH_LABEL, HEALTHY, Port, Protocol};

use crate::service::Service;

/// The parts of a table, keyed by level and name, each with the scripts that create and delete it.
pub type Parts = BTreeMap<(u8, String), [String; 2]>;

/// A service, and the addresses that connections to it go to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Balanced {
    /// The service.
    pub service: Arc<Service>,
    /// The addresses of the backends, of either family.
    pub backends: Vec<IpAddr>,
    /// The addresses of containers excluded as unhealthy, each with its health status.
    pub ill: BTreeMap<IpAddr, String>,
}

impl Balanced {
    /// Selects a service's backends from these containers, each given by its labels and addresses.
    pub fn new<'a>(
        service: Arc<Service>,
        containers: impl Iterator<Item = (&'a BTreeMap<String, String>, &'a [IpAddr])>,
    ) -> Self {
        let (mut backends, mut ill) = (BTreeSet::new(), BTreeMap::new());
        for (labels, addresses) in containers {
            let own = service.backends(labels, addresses);
            match labels.get(HEALTH_LABEL).filter(|health| *health != HEALTHY) {
                None => backends.extend(own),
                Some(health) => ill.extend(own.map(|addr| (addr, health.clone()))),
            }
        }
        Self {
            backends: backends.into_iter().collect(),
            ill,
            service,
        }
    }
}

/// The rules for these services. If two share an address, the first wins: the packet filter would reject both, and all
/// others with them. The rules are small, so they form one part.
pub fn rules(services: &[Balanced]) -> Parts {
    if services.is_empty() {
        return Parts::new();
    }
    let mut script = CHAINS.to_owned();
    let mut entries: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let mut taken = BTreeSet::new();
    for Balanced {
        service, backends, ..
    } in services
    {
        let own = service.spec().addresses.iter();
        for own in own.filter(|own| taken.insert(own.addr())) {
            let (addr, family) = (own.addr(), family(own.addr()));
            let chain = format!("to_{}_{family}", service.spec().name);
            let of_family = |backend: &&IpAddr| backend.is_ipv4() == addr.is_ipv4();
            let backends: Vec<&IpAddr> = backends.iter().filter(of_family).collect();
            // Writing to a string cannot fail.
            let _ = writeln!(script, "add chain {TABLE} {chain}");
            for port in &service.spec().ports {
                script += &balance(&chain, family, *port, &backends);
            }
            let _ = write!(
                script,
                "add rule {TABLE} {chain} meta l4proto tcp reject with tcp reset\nadd rule {TABLE} {chain} reject\n"
            );
            let entry = format!("{addr} : goto {chain}");
            entries.entry(family).or_default().push(entry);
        }
    }
    // Such a chain needs connection tracking, which the kernel enables only if a rule uses it.
    for (family, entries) in entries {
        let entries = entries.join(", ");
        let _ = writeln!(
            script,
            "add rule {TABLE} connect ct state new {family} daddr vmap {{ {entries} }}"
        );
    }
    let taken = format!("delete table {TABLE}\n");
    Parts::from([((0, script.clone()), [script, taken])])
}

/// The marks of UDP flows, one per backend. When a mark is retired, the kernel must flush its flows: otherwise a client
/// with a fixed source port would keep sending to a container that is gone.
pub fn marks(services: &[Balanced]) -> BTreeSet<u32> {
    let is_marked = |port: &Port| port.protocol == Protocol::Udp;
    let marked = services
        .iter()
        .filter(|one| one.service.spec().ports.iter().any(is_marked));
    marked
        .flat_map(|one| one.backends.iter().copied().map(mark))
        .collect()
}

/// The last 32 bits of the address; 0 is reserved for unmarked flows.
fn mark(addr: IpAddr) -> u32 {
    let octets = match addr {
        IpAddr::V4(addr) => addr.octets(),
        IpAddr::V6(addr) => {
            let [.., a, b, c, d] = addr.octets();
            [a, b, c, d]
        }
    };
    u32::from_be_bytes(octets).max(1)
}

/// The rule that balances a port's traffic; empty without backends.
fn balance(chain: &str, family: &str, port: Port, backends: &[&IpAddr]) -> String {
    if backends.is_empty() {
        return String::new();
    }
    let Port {
        protocol,
        port,
        target,
    } = port;
    let rule = format!("add rule {TABLE} {chain} {protocol} dport {port}");
    let chosen = |what: &[String]| {
        let entries = what.iter().enumerate();
        let entries: Vec<String> = entries.map(|(n, one)| format!("{n} : {one}")).collect();
        let entries = entries.join(", ");
        format!("numgen random mod {} map {{ {entries} }}", what.len())
    };
    if protocol == Protocol::Tcp {
        let backends: Vec<String> = backends.iter().map(ToString::to_string).collect();
        return format!("{rule} dnat {family} to {}:{target}\n", chosen(&backends));
    }
    // If two backends share a mark, only one is used.
    let marked = backends.iter().map(|addr| (mark(**addr), *addr));
    let marked: BTreeMap<u32, &IpAddr> = marked.collect();
    let marks: Vec<String> = marked.keys().map(u32::to_string).collect();
    let leads = marked.iter().map(|(mark, addr)| format!("{mark} : {addr}"));
    let leads: Vec<String> = leads.collect();
    format!(
        "{rule} ct mark set {}\n{rule} dnat {family} to ct mark map {{ {} }}:{target}\n",
        chosen(&marks),
        leads.join(", ")
    )
}

fn family(addr: IpAddr) -> &'static str {
    if addr.is_ipv4() { "ip" } else { "ip6" }
}

/// The table, with its family.
pub const TABLE: &str = "inet weft_service";
/// The `nft` arguments that list a part of the table.
pub const LIST_COMMAND: &[&str] = &["list", "chain", "inet", "weft_service", "connect"];
/// Runs before priority -100, where other rules do destination NAT.
const CHAINS: &str = "\
add table inet weft_service
add chain inet weft_service connect { type nat hook output priority -110; policy accept; }
";

#[cfg(test)]
mod tests {
    use std::{iter, slice};

    use serde_json::json;

    use super::*;
    use crate::service::object::tests::service;

    #[test]
    fn who_is_ill_does_not_serve() {
        let service = Arc::new(service(&json!({})).unwrap());
        let addr: IpAddr = "10.32.0.1".parse().unwrap();
        for (health, serves) in [
            (None, true),
            (Some("healthy"), true),
            (Some("starting"), false),
        ] {
            let mut labels = BTreeMap::from([("app".to_owned(), "web".to_owned())]);
            labels.extend(health.map(|health| (HEALTH_LABEL.to_owned(), health.to_owned())));
            let containers = iter::once((&labels, slice::from_ref(&addr)));
            let balanced = Balanced::new(service.clone(), containers);
            assert_eq!(balanced.backends == [addr], serves, "{health:?}");
            assert_eq!(balanced.ill.contains_key(&addr), !serves, "{health:?}");
        }
    }

    #[test]
    fn of_two_services_with_one_address_the_first_counts() {
        let zoo = json!({ "name": "zoo", "addresses": ["10.32.0.9/16"] });
        let [web, zoo] = [json!({}), zoo].map(|more| Arc::new(service(&more).unwrap()));
        assert_eq!(zoo.shares(&web), Some("10.32.0.9".parse().unwrap()));
        let balanced = [web, zoo].map(|service| Balanced::new(service, iter::empty()));
        let script = &rules(&balanced).into_values().next().unwrap()[0];
        assert!(
            script.contains("vmap { 10.32.0.9 : goto to_web_ip }"),
            "{script}"
        );
    }

    #[test]
    fn flows_without_a_connection_are_marked_by_where_they_go() {
        let dns = json!({ "ports": [{ "protocol": "udp", "port": 53, "target": 5353 }] });
        let balanced = Balanced {
            service: Arc::new(service(&dns).unwrap()),
            backends: vec!["10.32.0.1".parse().unwrap(), "fd57::".parse().unwrap()],
            ill: BTreeMap::new(),
        };
        assert_eq!(marks(slice::from_ref(&balanced)), [1, 0x0a20_0001].into());
        let script = &rules(&[balanced]).into_values().next().unwrap()[0];
        for rule in [
            "to_web_ip udp dport 53 ct mark set numgen random mod 1 map { 0 : 169869313 }",
            "to_web_ip udp dport 53 dnat ip to ct mark map { 169869313 : 10.32.0.1 }:5353",
            "to_web_ip6 udp dport 53 dnat ip6 to ct mark map { 1 : fd57:: }:5353",
        ] {
            assert!(script.contains(rule), "{rule}: {script}");
        }
    }

    #[test]
    fn connections_are_spread_by_family_and_refused_where_nobody_serves() {
        let web = Arc::new(service(&json!({})).unwrap());
        let script = |backends: &[&str]| {
            let backends = backends.iter().map(|addr| addr.parse().unwrap());
            let balanced = Balanced {
                service: web.clone(),
                backends: backends.collect(),
                ill: BTreeMap::new(),
            };
            rules(&[balanced]).into_values().next().unwrap()[0].clone()
        };
        let both = script(&["10.32.0.1", "10.32.0.2", "fd57::1"]);
        for rule in [
            "to_web_ip tcp dport 80 dnat ip to numgen random mod 2 map { 0 : 10.32.0.1, 1 : 10.32.0.2 }:8080",
            "to_web_ip6 tcp dport 80 dnat ip6 to numgen random mod 1 map { 0 : fd57::1 }:8080",
            "connect ct state new ip daddr vmap { 10.32.0.9 : goto to_web_ip }",
            "connect ct state new ip6 daddr vmap { fd57::9 : goto to_web_ip6 }",
        ] {
            assert!(both.contains(rule), "{rule}: {both}");
        }
        let none = script(&[]);
        assert!(!none.contains("dnat") && none.contains("to_web_ip reject"));
        assert_eq!(rules(&[]), Parts::new());
    }
}
