//! The nftables table in the network namespace of each client.
//!
//! ```text
//!   a new connection to a service's address and port     goes to one of its containers, chosen at random
//!   any other packet to that address                     is refused at once
//! ```
//!
//! Only the first packet of a connection traverses these rules. The kernel translates the rest, so a connection stays
//! with its backend even if the rules change.
//!
//! A map leads from each service's address to a chain of its own, so a backend that comes or goes changes only the
//! chains of its services.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::service::{Port, Protocol};

use crate::changed::changed;
use crate::nft::{
    Chain, Family, Field, Hook, Ip, Map, Name, Rule, Set, Source, Table, TableId, Type, Value,
    Verdict,
};
use crate::policy::Container;
use crate::service::Service;
use crate::service::backends::balance;

/// The table of services.
pub const TABLE: TableId = TableId::new(Family::Inet, "weft_service");

/// Before -100, where other rules do destination NAT.
const PRIORITY: i32 = -110;

/// What the table of services is built from. Without services there is no table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServiceRules {
    /// All services, in the order of their names.
    pub services: Vec<Arc<Service>>,
    /// The containers of hosts within reach.
    pub reached: Vec<Arc<Container>>,
    /// The containers of hosts that were just lost, which serve only if no others do.
    pub lost: Vec<Arc<Container>>,
    /// As [`crate::PolicyRules::is_complete`].
    pub is_complete: bool,
}

/// Builds the table again and again, and recomputes only the services that a change touches.
#[derive(Debug, Default)]
pub struct Builder {
    reached: Vec<Arc<Container>>,
    lost: Vec<Arc<Container>>,
    /// By the services' names.
    compiled: BTreeMap<String, Compiled>,
    table: Option<Arc<Table>>,
}

impl Builder {
    /// The table for these inputs; none without services. One that equals the last keeps its allocation, which spares
    /// every container a comparison.
    pub fn build(&mut self, rules: &ServiceRules) -> Option<Arc<Table>> {
        if self.update(rules) {
            let table = (!self.compiled.is_empty()).then(|| Arc::new(self.assemble()));
            if self.table != table {
                self.table = table;
            }
        }
        self.table.clone()
    }

    /// The marks that the last table gives to UDP flows, one per backend. When a mark is retired, the kernel must flush
    /// its flows: otherwise a client with a fixed source port would keep sending to a container that is gone.
    pub fn marks(&self) -> BTreeSet<u32> {
        let marks = self.compiled.values().flat_map(|one| &one.marks);
        marks.copied().collect()
    }

    /// Joins the services' parts. If two share an address, the first by name has it.
    fn assemble(&self) -> Table {
        let mut table = Table::new(TABLE);
        let mut connect = Vec::new();
        for ip in Ip::ALL {
            let mut map = Set::map([Type::Addr(ip)], Type::Verdict);
            for (addr, name, chain) in self.compiled.values().flat_map(|one| &one.chains) {
                let key = vec![(*addr).into()];
                if Ip::of(*addr) == ip && !map.elements.contains_key(&key) {
                    map.insert_data(key, Verdict::Goto(name.clone()));
                    table.add_chain(name.clone(), chain.clone());
                }
            }
            let name: Name = format!("services_{}", ip.name()).into();
            table.add_set(name.clone(), map);
            // Such a chain needs connection tracking, which the kernel enables only if a rule uses it.
            connect.push(
                Rule::new()
                    .ct_new()
                    .vmap(Field::Daddr(ip), Map::named(name)),
            );
        }
        table.add_chain("connect", Chain::nat(Hook::Output, PRIORITY, connect));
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
                labels.is_some_and(|labels| {
                    service
                        .backends(labels, &container.addresses)
                        .next()
                        .is_some()
                })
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
    marks: Vec<u32>,
}

impl Compiled {
    fn new(service: &Arc<Service>, rules: &ServiceRules) -> Self {
        let spec = service.spec();
        let backends = balance(service, &rules.reached, &rules.lost).backends;
        let chains = spec.addresses.iter().map(|own| {
            let ip = Ip::of(own.addr());
            let name = format!("to_{}_{}", spec.name, ip.name());
            (
                own.addr(),
                name.into(),
                Arc::new(chain(ip, &spec.ports, &backends)),
            )
        });
        let has_udp = spec.ports.iter().any(|port| port.protocol == Protocol::Udp);
        Self {
            service: service.clone(),
            chains: chains.collect(),
            marks: backends
                .iter()
                .filter(|_| has_udp)
                .copied()
                .map(mark)
                .collect(),
        }
    }
}

/// The chain for a service's address of one IP version.
fn chain(ip: Ip, ports: &[Port], backends: &[IpAddr]) -> Chain {
    let backends: Vec<IpAddr> = backends
        .iter()
        .copied()
        .filter(|addr| Ip::of(*addr) == ip)
        .collect();
    let mut rules = Vec::new();
    for port in ports.iter().filter(|_| !backends.is_empty()) {
        match port.protocol {
            Protocol::Tcp => {
                let rule = Rule::new().tcp().eq(Field::Dport, port.port);
                rules.push(rule.dnat(ip, at_random(&backends), port.target));
            }
            Protocol::Udp => {
                // If two backends share a mark, only one is used.
                let marked: BTreeMap<u32, IpAddr> =
                    backends.iter().map(|addr| (mark(*addr), *addr)).collect();
                let marks: Vec<u32> = marked.keys().copied().collect();
                let rule = Rule::new().udp().eq(Field::Dport, port.port);
                rules.push(rule.clone().set(Field::CtMark, at_random(&marks)));
                let by_mark = Source::Map(Field::CtMark, Map::inline(marked));
                rules.push(rule.dnat(ip, by_mark, port.target));
            }
        }
    }
    rules.extend([Rule::new().reject_with_reset(), Rule::new().reject()]);
    Chain::new(rules)
}

/// One of these values, chosen anew for each packet.
fn at_random<T: Copy + Into<Value>>(values: &[T]) -> Source {
    let numbered = (0_u32..).zip(values.iter().map(|value| (*value).into()));
    Source::Map(Field::Random(values.len() as u32), Map::inline(numbered))
}

/// The last 32 bits of the address; 0 is reserved for unmarked flows.
fn mark(addr: IpAddr) -> u32 {
    let bits = match addr {
        IpAddr::V4(addr) => addr.to_bits(),
        IpAddr::V6(addr) => addr.to_bits() as u32,
    };
    bits.max(1)
}

#[cfg(test)]
mod tests;
