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
//! A backend that is being stopped may close its port before any host has learned of that. Its refusal ends the tracked
//! flow, so the client's next attempt, a second later, is balanced anew.
//!
//! A map leads from each service's address to a chain of its own, so a backend that comes or goes changes only the
//! chains of its services.
//!
//! A backend that leaves makes only two kinds of flow stale: unanswered TCP connections, and those of other protocols.
//! A container's table records each of the former, and the services of the latter, so that its flows are rarely listed.

use std::collections::BTreeMap;
use std::mem;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use weft_api::Cidr;
use weft_api::service::{Port, Protocol};

use crate::gateway::TO_CONTAINERS;
use crate::nft::protocol::TCP;
use crate::nft::{
    Chain, Family, Field, Hook, Ip, LOCAL, Map, Name, Rule, Set, Table, TableId, Type, Verdict, versioned,
};
use crate::policy::ContainerList;
use crate::service::backends::balance;
use crate::service::destinations::{Destination, Destinations};
use crate::service::{PublishedService, Publishing, Service, ServiceRules, Sockets, choice};
use crate::tables::stray_resets;

/// The id of the nftables table of services.
pub const TABLE: TableId = TableId::new(Family::Inet, "weft_service");

/// The priority of destination NAT for services: before -100, where other rules do destination NAT.
const PRIORITY: i32 = -110;

/// The priority of the chain that inspects backends' handshakes: after connection tracking, at -200.
const FILTER_PRIORITY: i32 = -150;
/// The priority of source NAT for published ports: before 100, where an exposed host masquerades.
const SOURCE_PRIORITY: i32 = 98;
/// The time after a backend's last accepted connection during which its refusals are dropped, so that clients retry.
const DROP_BACKEND_REFUSALS_FOR: Duration = Duration::from_secs(10);
/// The maximum number of backend ports that are remembered as accepting connections.
const MAX_ACCEPTING_BACKENDS: u32 = 65_536;

/// The time for which a container's table remembers that it has used a service. `nft` cannot load a much longer one.
pub const USE_MEMORY: Duration = Duration::from_hours(480);
/// The time for which a container's table remembers an unanswered connection: longer than the kernel tracks one.
const UNANSWERED_MEMORY: Duration = Duration::from_mins(10);
/// The most elements of the sets in which a container's table records its flows: far more than there can be services.
const MAX_RECORDS: u32 = 65_536;

/// Returns the name of the set in which a container's table records the addresses of the services that it has used
/// with other protocols than TCP.
pub fn used_set(ip: Ip) -> Name {
    versioned("used", ip)
}

/// Returns the name of the set in which a container's table records its unanswered TCP connections to services, each by
/// the address and port of the client and those of the service.
pub fn unanswered_set(ip: Ip) -> Name {
    versioned("unanswered", ip)
}

/// Builds the table without any service. Open connections are translated only as long as a table exists.
pub fn idle_table() -> Table {
    Builder::default().assemble(&ServiceRules::default())
}

/// An incremental builder of the table of services, which recomputes only the services that a change affects.
#[derive(Debug, Default)]
pub struct Builder {
    reached: ContainerList,
    lost: ContainerList,
    /// The chains of each service, by the service's name.
    compiled: BTreeMap<String, CompiledService>,
    /// True if the last build had published services.
    published: bool,
    table: Option<Arc<Table>>,
}

impl Builder {
    /// Builds the table of services; returns `None` without services. A table that equals the previous one keeps its
    /// allocation, which spares every container a comparison.
    pub fn build(&mut self, rules: &ServiceRules) -> Option<Arc<Table>> {
        let has_changed = self.update(rules);
        let publishes = rules.host.as_ref().is_some_and(|host| !host.services.is_empty());
        let published_before = mem::replace(&mut self.published, publishes);

        // Published services are few, so their rules are always built anew.
        if has_changed || publishes || published_before {
            let table =
                if publishes || !self.compiled.is_empty() { Some(Arc::new(self.assemble(rules))) } else { None };
            if self.table != table {
                self.table = table;
            }
        }
        self.table.clone()
    }

    /// Returns where the last table that was built sends new flows.
    pub fn destinations(&self) -> Destinations {
        // If two services share an address, the first by name has it.
        let all = self
            .compiled
            .values()
            .rev()
            .flat_map(|compiled| compiled.chains.iter().map(|(addr, ..)| (*addr, compiled.destination.clone())));
        Destinations(all.collect())
    }

    /// Joins the chains of all services into a table. If two services share an address, the first by name has it.
    fn assemble(&self, rules: &ServiceRules) -> Table {
        let mut table = Table::new(TABLE);
        let mut connect = Vec::new();
        let mut handshake = Vec::new();
        for ip in Ip::ALL {
            let mut map = Set::map([Type::Addr(ip)], Type::Verdict);
            let mut addresses = Set::new([Type::Addr(ip)]);
            for (addr, name, chain) in self.compiled.values().flat_map(|service| &service.chains) {
                let key = vec![(*addr).into()];
                if Ip::of(*addr) == ip && !map.elements.contains_key(&key) {
                    addresses.insert(key.clone());
                    map.insert_data(key, Verdict::Goto(name.clone()));
                    table.add_chain(name.clone(), chain.clone());
                }
            }
            table.add_set(versioned("services", ip), map);
            table.add_set(versioned("addresses", ip), addresses);
            if rules.host.is_none() {
                record_flows(&mut table, ip, &mut connect, &mut handshake);
            }
            // A NAT chain needs connection tracking, which the kernel enables only if a rule uses it.
            connect.push(Rule::new().ct_new().vmap(Field::Daddr(ip), Map::named(versioned("services", ip))));
            let of_service = Rule::new().in_set([Field::OriginalDaddr(ip)], versioned("addresses", ip));
            handshake.push(of_service.goto(RETRY));
        }

        let arrive = match &rules.host {
            // Packets that a host forwards may come from anywhere, so they reach only the published ports.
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

    /// Compiles the services that are new or changed, and those that select or selected a changed container. Returns
    /// whether any service was compiled or removed.
    fn update(&mut self, rules: &ServiceRules) -> bool {
        let mut touched = rules.reachable.changed_since(&self.reached);
        touched.extend(rules.lost.changed_since(&self.lost));
        let mut old = mem::take(&mut self.compiled);
        let mut has_changed = false;
        for service in &rules.services {
            let is_affected = touched.iter().any(|container| {
                let labels = container.labels.as_ref();
                labels.is_some_and(|labels| service.backends(labels, &container.addresses).next().is_some())
            });
            let (name, compiled) = match old.remove_entry(&service.spec().name) {
                Some((name, compiled)) if compiled.service == *service && !is_affected => (name, compiled),
                Some(_) | None => {
                    has_changed = true;
                    (service.spec().name.clone(), CompiledService::new(service, rules))
                }
            };
            self.compiled.insert(name, compiled);
        }

        self.reached.clone_from(&rules.reachable);
        self.lost.clone_from(&rules.lost);
        has_changed || !old.is_empty()
    }
}

/// Adds the sets [`used_set`] and [`unanswered_set`], with the rules for a flow's first packet and for its answer.
fn record_flows(table: &mut Table, ip: Ip, connect: &mut Vec<Rule>, handshake: &mut Vec<Rule>) {
    let to_service = Rule::new().in_set([Field::Daddr(ip)], versioned("addresses", ip));
    table.add_set(used_set(ip), Set::dynamic([Type::Addr(ip)], USE_MEMORY, MAX_RECORDS));
    connect.push(to_service.clone().ne(Field::L4proto, TCP).update(used_set(ip), [Field::Daddr(ip)]));

    let request = [Field::Saddr(ip), Field::Sport, Field::Daddr(ip), Field::Dport];
    let answer = [Field::Daddr(ip), Field::Dport, Field::OriginalDaddr(ip), Field::OriginalDport];
    table.add_set(unanswered_set(ip), Set::dynamic(request.map(Field::kind), UNANSWERED_MEMORY, MAX_RECORDS));
    connect.push(to_service.tcp().update(unanswered_set(ip), request));
    handshake.push(Rule::new().tcp().delete_from(unanswered_set(ip), answer));
}

/// One service's part of the table.
#[derive(Debug)]
struct CompiledService {
    service: Arc<Service>,
    /// Each address of the service, with the name and the rules of its chain.
    chains: Vec<(IpAddr, Name, Arc<Chain>)>,
    destination: Arc<Destination>,
}

impl CompiledService {
    fn new(service: &Arc<Service>, rules: &ServiceRules) -> Self {
        let spec = service.spec();
        let balanced = balance(service, &rules.reachable, &rules.lost);
        let chains = spec.addresses.iter().map(|own| {
            let ip = Ip::of(own.addr());
            let name = format!("to_{}_{}", spec.name, ip.name());
            (own.addr(), name.into(), Arc::new(chain(service, ip, &spec.ports, &balanced.for_clients(ip))))
        });
        let backends = Ip::ALL.into_iter().flat_map(|ip| balanced.for_clients(ip)).collect();
        Self {
            service: service.clone(),
            chains: chains.collect(),
            destination: Arc::new(Destination { ports: spec.ports.clone(), backends }),
        }
    }
}

/// Builds the chain that sends new connections to a service's backends of one IP version, and rejects everything else.
fn chain(service: &Service, ip: Ip, ports: &[Port], backends: &[IpAddr]) -> Chain {
    let mut rules = Vec::new();
    if !backends.is_empty() {
        let backend = choice::backend(service.spec().balance, ip, backends);
        for port in ports {
            rules.push(match_protocol(port).eq(Field::Dport, port.port).dnat(ip, backend.clone(), port.target));
        }
    }
    rules.extend([Rule::new().reject_with_reset(), Rule::new().reject()]);
    Chain::new(rules)
}

/// Adds the chains of published ports, and returns the rules that lead to them.
fn publish(table: &mut Table, handshake: &mut Vec<Rule>, host: &Publishing, rules: &ServiceRules) -> Vec<Rule> {
    let mut arrive = Vec::new();
    let mut leave = Vec::new();
    for published in host.published_services() {
        let PublishedService { service, ingress, .. } = published;
        let ip = Ip::of(ingress.addr());
        let subnet = ingress.subnet();
        let ports: Vec<Port> = service.published_ports().collect();
        let name = versioned(&format!("published_{}", service.spec().name), ip);
        let backends = balance(service, &rules.reachable, &rules.lost).for_published_ports(ip);
        table.add_chain(name.clone(), chain(service, ip, &ports, &backends));
        let clients = versioned(&format!("clients_{}", service.spec().name), ip);
        table.add_chain(clients.clone(), admit(service, ip, name));
        for port in &ports {
            let new = match_protocol(port).eq(Field::Dport, port.port);
            let to_port = match_protocol(port).ip(ip).ct_dnat().eq(Field::OriginalDport, port.port);
            let (Some(new), Some(translated)) = (
                match_published_address(new, Field::Daddr, published, port, &host.spared),
                match_published_address(to_port, Field::OriginalDaddr, published, port, &host.spared),
            ) else {
                continue;
            };
            arrive.push(new.eq(Field::DaddrType, LOCAL).jump(clients.clone()));

            let to_backend = translated.clone().in_subnet(Field::Daddr, subnet);
            if service.spec().publish_local {
                for clients in published.translated_clients() {
                    leave.push(to_backend.clone().in_subnet(Field::Saddr, clients).snat(ingress.addr()));
                }
                leave.push(to_backend.keep_source(ip));
            } else {
                leave.push(to_backend.snat(ingress.addr()));
            }
            handshake.push(translated.in_subnet(Field::Saddr, subnet).goto(RETRY));
        }
    }
    table.add_chain("leave", Chain::nat(Hook::Postrouting, SOURCE_PRIORITY, leave));
    arrive
}

/// Extends a rule to match if `field` is an address at which a service can publish a port. That excludes those on which a
/// spared program listens; returns `None` if it listens on all.
fn match_published_address(
    rule: Rule,
    field: fn(Ip) -> Field,
    published: PublishedService<'_>,
    port: &Port,
    spared: &Sockets,
) -> Option<Rule> {
    let ip = Ip::of(published.ingress.addr());
    if let Some(addr) = published.floating_address {
        return Some(rule.eq(field(ip), addr));
    }
    let mut rule = rule.not_in_subnet(field, published.ingress.subnet()).not_in_subnet(field, loopback(ip));
    for (_, socket) in spared.iter().filter(|(own, socket)| *own == port.protocol && socket.port() == port.port) {
        let addr = socket.ip().to_canonical();
        // A socket on all IPv6 addresses usually accepts IPv4 too.
        if addr.is_unspecified() && (addr.is_ipv6() || ip == Ip::V4) {
            return None;
        }
        if Ip::of(addr) == ip {
            rule = rule.ne(field(ip), addr);
        }
    }
    Some(rule)
}

/// Builds the chain that passes the clients which a service admits on to the chain `published`. All other clients reach
/// the host's own port.
fn admit(service: &Service, ip: Ip, published: Name) -> Chain {
    let subnets = &service.spec().publish_from;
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

/// Adds the chains that drop the refusals of backends that have just been accepting. The rules in `handshake` select
/// the flows of services.
fn add_retry(table: &mut Table, handshake: Vec<Rule>) {
    const DNAT: u32 = 0x20;
    /// The status of a connection whose handshake is complete.
    const ASSURED: u32 = 0x04;
    const SYN_ACK: u32 = 0x12;
    const RST_ACK: u32 = 0x14;
    let mut retry = Vec::new();
    for ip in Ip::ALL {
        let set = versioned("accepting", ip);
        let backend = [Field::Saddr(ip), Field::Sport];
        table.add_set(
            set.clone(),
            Set::dynamic(backend.map(Field::kind), DROP_BACKEND_REFUSALS_FOR, MAX_ACCEPTING_BACKENDS),
        );
        retry.push(Rule::new().masked_eq(Field::TcpFlags, SYN_ACK, SYN_ACK).update(set.clone(), backend));
        retry.push(Rule::new().masked_eq(Field::TcpFlags, RST_ACK, RST_ACK).in_set(backend, set).drop());
    }

    let answer = Rule::new().masked_eq(Field::CtStatus, DNAT | ASSURED, DNAT).ct_reply();
    table.add_chain("answer", Chain::filter(Hook::Prerouting, FILTER_PRIORITY, [answer.goto("handshake")]));
    table.add_chain("handshake", Chain::new(handshake));
    table.add_chain(RETRY, Chain::new(retry));
}

/// Returns a rule that matches the protocol of a port.
fn match_protocol(port: &Port) -> Rule {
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
