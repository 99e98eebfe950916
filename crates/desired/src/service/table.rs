//! The nftables table in the network namespace of each client.
//!
//! ```text
//!   a new connection to a service's address and port     goes to one of its containers
//!   any other packet to that address                     is refused at once
//!   on a host, a new connection to a published port      likewise, and from the host's ingress address; in the
//!                                                        local mode from the client's own
//!   a refusal by a backend that has just been accepting  is dropped
//! ```
//!
//! Only the first packet of a connection traverses these rules. The kernel translates the rest, so a connection stays
//! with its backend even if the rules change.
//!
//! A backend that is told to stop may close its port before any host has heard of that. Its refusal ends the tracked
//! flow, so the client's next attempt, a second later, is balanced anew.
//!
//! A map leads from each service's address to a chain of its own, so a backend that comes or goes changes only the
//! chains of its services.

use std::collections::BTreeMap;
use std::mem;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use weft_api::Cidr;
use weft_api::service::{Port, Protocol};

use crate::changed::changed;
use crate::gateway::TO_CONTAINERS;
use crate::nft::{
    Chain, Family, Field, Hook, Ip, LOCAL, Map, Name, Rule, Set, Table, TableId, Type, Verdict, versioned,
};
use crate::policy::Container;
use crate::service::backends::balance;
use crate::service::{Publishing, Service, ServiceRules, choice};
use crate::tables::stray_resets;

/// The table of services.
pub const TABLE: TableId = TableId::new(Family::Inet, "weft_service");

/// Before -100, where other rules do destination NAT.
const PRIORITY: i32 = -110;

/// After connection tracking.
const FILTER_PRIORITY: i32 = -150;
/// Before 100, where an exposed host masquerades.
const SOURCE_PRIORITY: i32 = 98;
/// How long after its last accepted connection a backend's refusals are dropped.
const ACCEPTING_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_ACCEPTING: u32 = 65_536;

/// The table without services. Open connections are translated only while it is there.
pub fn idle_table() -> Table {
    Builder::default().assemble(&ServiceRules::default())
}

/// Builds the table again and again, and recomputes only the services that a change touches.
#[derive(Debug, Default)]
pub struct Builder {
    reached: Vec<Arc<Container>>,
    lost: Vec<Arc<Container>>,
    /// By the services' names.
    compiled: BTreeMap<String, Compiled>,
    published: bool,
    table: Option<Arc<Table>>,
}

impl Builder {
    /// The table for these inputs; none without services. One that equals the last keeps its allocation, which spares
    /// every container a comparison.
    pub fn build(&mut self, rules: &ServiceRules) -> Option<Arc<Table>> {
        let publishes = rules.host.as_ref().is_some_and(|host| !host.services.is_empty());
        // Published services are few, so their rules are always made anew.
        if self.update(rules) | publishes | mem::replace(&mut self.published, publishes) {
            let table = (publishes || !self.compiled.is_empty()).then(|| Arc::new(self.assemble(rules)));
            if self.table != table {
                self.table = table;
            }
        }
        self.table.clone()
    }

    /// Joins the services' parts. If two share an address, the first by name has it.
    fn assemble(&self, rules: &ServiceRules) -> Table {
        let mut table = Table::new(TABLE);
        let (mut connect, mut handshake) = (Vec::new(), Vec::new());
        for ip in Ip::ALL {
            let mut map = Set::map([Type::Addr(ip)], Type::Verdict);
            let mut addresses = Set::new([Type::Addr(ip)]);
            for (addr, name, chain) in self.compiled.values().flat_map(|one| &one.chains) {
                let key = vec![(*addr).into()];
                if Ip::of(*addr) == ip && !map.elements.contains_key(&key) {
                    addresses.insert(key.clone());
                    map.insert_data(key, Verdict::Goto(name.clone()));
                    table.add_chain(name.clone(), chain.clone());
                }
            }
            table.add_set(versioned("services", ip), map);
            table.add_set(versioned("addresses", ip), addresses);
            // Such a chain needs connection tracking, which the kernel enables only if a rule uses it.
            connect.push(Rule::new().ct_new().vmap(Field::Daddr(ip), Map::named(versioned("services", ip))));
            let of_service = Rule::new().in_set([Field::OriginalDaddr(ip)], versioned("addresses", ip));
            handshake.push(of_service.goto(RETRY));
        }
        let arrive = match &rules.host {
            // What a host forwards may come from anywhere, so it reaches only what is published.
            Some(host) => {
                let arrive = publish(&mut table, &mut handshake, host, rules);
                connect.extend(arrive.clone());
                arrive
            }
            None => connect.clone(),
        };
        table.add_chain("connect", Chain::nat(Hook::Output, PRIORITY, connect));
        table.add_chain("arrive", Chain::nat(Hook::Prerouting, PRIORITY, arrive));
        add_retry(&mut table, handshake);
        stray_resets::add_chain(&mut table);
        table
    }

    /// Compiles the services that are new, and those that a changed container serves or served. Returns whether there
    /// were any, or any service is gone.
    fn update(&mut self, rules: &ServiceRules) -> bool {
        let mut touched = changed(&self.reached, &rules.reached);
        touched.extend(changed(&self.lost, &rules.lost));
        let mut old = mem::take(&mut self.compiled);
        let mut has_changed = false;
        for service in &rules.services {
            let is_candidate = |container: &Arc<Container>| {
                let labels = container.labels.as_ref();
                labels.is_some_and(|labels| service.backends(labels, &container.addresses).next().is_some())
            };
            let (name, compiled) = old
                .remove_entry(&service.spec().name)
                .filter(|(_, old)| old.service == *service && !touched.iter().any(is_candidate))
                .unwrap_or_else(|| {
                    has_changed = true;
                    (service.spec().name.clone(), Compiled::new(service, rules))
                });
            self.compiled.insert(name, compiled);
        }
        self.reached.clone_from(&rules.reached);
        self.lost.clone_from(&rules.lost);
        has_changed || !old.is_empty()
    }
}

/// One service's part of the table.
#[derive(Debug)]
struct Compiled {
    service: Arc<Service>,
    /// A chain for each of its addresses.
    chains: Vec<(IpAddr, Name, Arc<Chain>)>,
}

impl Compiled {
    fn new(service: &Arc<Service>, rules: &ServiceRules) -> Self {
        let spec = service.spec();
        let balanced = balance(service, &rules.reached, &rules.lost);
        let chains = spec.addresses.iter().map(|own| {
            let ip = Ip::of(own.addr());
            let name = format!("to_{}_{}", spec.name, ip.name());
            (own.addr(), name.into(), Arc::new(chain(service, ip, &spec.ports, &balanced.for_clients(ip))))
        });
        Self { service: service.clone(), chains: chains.collect() }
    }
}

/// The chain for a service's address of one IP version.
fn chain(service: &Service, ip: Ip, ports: &[Port], backends: &[IpAddr]) -> Chain {
    let mut rules = Vec::new();
    if !backends.is_empty() {
        let backend = choice::backend(service.options().balance, ip, backends);
        rules.extend(
            ports.iter().map(|port| of(port).eq(Field::Dport, port.port).dnat(ip, backend.clone(), port.target)),
        );
    }
    rules.extend([Rule::new().reject_with_reset(), Rule::new().reject()]);
    Chain::new(rules)
}

/// Adds the chains of published ports, and returns the rules that lead to them.
fn publish(table: &mut Table, handshake: &mut Vec<Rule>, host: &Publishing, rules: &ServiceRules) -> Vec<Rule> {
    let (mut arrive, mut leave) = (Vec::new(), Vec::new());
    for (service, at, ingress) in host.ways_in() {
        let (ip, subnet) = (Ip::of(ingress.addr()), ingress.subnet());
        let ports: Vec<Port> = service.published_ports().collect();
        let name = versioned(&format!("published_{}", service.spec().name), ip);
        let backends = balance(service, &rules.reached, &rules.lost).for_published_ports(ip);
        table.add_chain(name.clone(), chain(service, ip, &ports, &backends));
        let clients = versioned(&format!("clients_{}", service.spec().name), ip);
        table.add_chain(clients.clone(), admit(service, ip, name));
        let to = |rule: Rule, field: fn(Ip) -> Field| match at {
            Some(addr) => rule.eq(field(ip), addr),
            None => rule.not_in_subnet(field, subnet).not_in_subnet(field, loopback(ip)),
        };
        for port in &ports {
            let new = to(of(port).eq(Field::Dport, port.port), Field::Daddr);
            arrive.push(new.eq(Field::DaddrType, LOCAL).jump(clients.clone()));
            let translated = to(of(port).ip(ip).ct_dnat().eq(Field::OriginalDport, port.port), Field::OriginalDaddr);
            let to_backend = translated.clone().in_subnet(Field::Daddr, subnet);
            if service.options().publish_local {
                // A backend would answer a client of its own subnet directly.
                leave.push(to_backend.clone().not_in_subnet(Field::Saddr, subnet).keep_source(ip));
            }
            leave.push(to_backend.snat(ingress.addr()));
            handshake.push(translated.in_subnet(Field::Saddr, subnet).goto(RETRY));
        }
    }
    table.add_chain("leave", Chain::nat(Hook::Postrouting, SOURCE_PRIORITY, leave));
    arrive
}

/// The chain that passes the clients that a service admits on to the chain `published`. To all others the port is the
/// host's own.
fn admit(service: &Service, ip: Ip, published: Name) -> Chain {
    let subnets = &service.options().publish_from;
    let mut clients: Vec<Rule> = subnets
        .iter()
        .filter(|subnet| Ip::of(subnet.addr()) == ip)
        .map(|subnet| Rule::new().in_subnet(Field::Saddr, *subnet))
        .collect();
    if subnets.is_empty() {
        clients.push(Rule::new().ip(ip));
    }
    Chain::new(clients.into_iter().map(|rule| rule.set_mark_bits(TO_CONTAINERS).goto(published.clone())))
}

const RETRY: &str = "retry";

/// Adds the chains that drop the refusals of backends that have just been accepting. `handshake` picks those of services.
fn add_retry(table: &mut Table, handshake: Vec<Rule>) {
    const DNAT: u32 = 0x20;
    /// The status of a connection whose handshake is complete.
    const ASSURED: u32 = 0x04;
    const SYN_ACK: u32 = 0x12;
    const RST_ACK: u32 = 0x14;
    let flags = |flags| Rule::new().masked_eq(Field::TcpFlags, flags, flags);
    let mut retry = Vec::new();
    for ip in Ip::ALL {
        let (set, backend) = (versioned("accepting", ip), [Field::Saddr(ip), Field::Sport]);
        table.add_set(set.clone(), Set::dynamic(backend.map(Field::kind), ACCEPTING_TIMEOUT, MAX_ACCEPTING));
        retry.push(flags(SYN_ACK).update(set.clone(), backend));
        retry.push(flags(RST_ACK).in_set(backend, set).drop());
    }
    let answer = Rule::new().masked_eq(Field::CtStatus, DNAT | ASSURED, DNAT).ct_reply();
    table.add_chain("answer", Chain::filter(Hook::Prerouting, FILTER_PRIORITY, [answer.goto("handshake")]));
    table.add_chain("handshake", Chain::new(handshake));
    table.add_chain(RETRY, Chain::new(retry));
}

/// Matches the protocol of a port.
fn of(port: &Port) -> Rule {
    match port.protocol {
        Protocol::Tcp => Rule::new().tcp(),
        Protocol::Udp => Rule::new().udp(),
    }
}

fn loopback(ip: Ip) -> Cidr {
    match ip {
        Ip::V4 => Cidr::of([127, 0, 0, 0].into(), 8),
        Ip::V6 => Cidr::of(Ipv6Addr::LOCALHOST.into(), 128),
    }
}

#[cfg(test)]
mod tests;
