//! The nftables table that judges the clients of the ports that Docker publishes for isolated containers.
//!
//! Docker's proxy connects to a container as the host itself, so the bridge cannot tell who its client is. This table
//! judges each client where it enters the host, before Docker translates or accepts its packet:
//!
//! ```text
//!   client ──▶ this table ──┬──▶ Docker's rules translate ──▶ the bridge passes it by the mark ADMITTED
//!                           └──▶ Docker's proxy connects ───▶ the bridge passes it as the host's own
//! ```
//!
//! Without this table, the bridge judges a translated packet as any other that the host routes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::docker_ports::PortRange;
use weft_api::service::Protocol;

use super::base::{ADMITTED, DENY, add_denials};
use super::blocks::to_range;
use crate::nft::Field::{CtStatus, Daddr, DaddrType, Dport, Iifname, Saddr};
use crate::nft::{Chain, Family, Hook, Ip, LOCAL, Rule, Table, TableId};
use crate::policy::verdicts::clients::Clients;
use crate::policy::{Namespaces, Policy, PolicyContainer, compile};

/// The id of the table that judges the clients of Docker's published ports.
pub const PUBLISHED_TABLE: TableId = TableId::new(Family::Inet, "weft_published");

/// The priority of the chains: after connection tracking, and before Docker translates the destination.
const PRIORITY: i32 = -150;
/// `IPS_CONFIRMED`: the status of a tracked flow whose first packet has left.
const CONFIRMED: u32 = 0x08;
/// The name of the chain that leads a packet from its published port to the chain of that port's clients.
const PORTS: &str = "ports";

/// The inputs of the table that judges the clients of Docker's published ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PublishedRules {
    /// All policies, from any source.
    pub policies: Vec<Arc<Policy>>,
    /// The labels of Kubernetes namespaces.
    pub namespaces: Arc<Namespaces>,
    /// The local containers that have published ports, each with the addresses of all its interfaces.
    pub containers: Vec<(PolicyContainer, Vec<PortRange>)>,
}

impl PublishedRules {
    /// Builds the table; `None` if no container with a published port is isolated for ingress.
    pub fn table(&self) -> Option<Table> {
        let verdicts = compile(self.policies.iter().map(Arc::as_ref), &[], &self.namespaces);
        let mut table = Table::new(PUBLISHED_TABLE);
        let mut chains = BTreeMap::new();
        let mut ports = Vec::new();
        let mut retries = Vec::new();
        for (container, ranges) in &self.containers {
            for (range, clients) in verdicts.clients_of_ports(container, ranges) {
                if range.protocol == Protocol::Tcp && !clients.are_all_admitted() {
                    retries.extend(container.addresses.iter().map(|addr| refuse_retry(*addr, range)));
                }
                let next = format!("clients_{}", chains.len());
                ports.push(to_range(range).goto(chains.entry(clients).or_insert(next).as_str()));
            }
        }
        if ports.is_empty() {
            return None;
        }

        for (clients, name) in chains {
            table.add_chain(name, judge(&clients));
        }
        add_denials(&mut table);
        let requests = [Rule::new().eq(Iifname, "lo").accept(), Rule::new().ct_reply().accept()];
        table.add_chain(PORTS, Chain::new(requests.into_iter().chain(ports)));
        let to_host = [Rule::new().tcp_not_opening().accept(), Rule::new().eq(DaddrType, LOCAL).goto(PORTS)];
        table.add_chain("prerouting", Chain::filter(Hook::Prerouting, PRIORITY, to_host));
        // Docker's proxy also gets broadcasts.
        let to_many = Rule::new().udp().ne(DaddrType, LOCAL).goto(PORTS);
        table.add_chain("input", Chain::filter(Hook::Input, PRIORITY, [to_many]));
        let of_host = [Rule::new().tcp_not_opening().accept()].into_iter().chain(retries);
        table.add_chain("output", Chain::filter(Hook::Output, 0, of_host));
        Some(table)
    }
}

/// Builds the chain that marks the packets of admitted clients, and denies the others.
fn judge(clients: &Clients) -> Chain {
    Chain::new(clients.by_subnet().map(|(subnet, is_admitted)| {
        let rule = Rule::new().in_subnet(Saddr, subnet);
        if is_admitted { rule.set_mark_bits(ADMITTED).accept() } else { rule.goto(DENY) }
    }))
}

/// Returns the rule that ends the host's own connections to a container's ports when they repeat their first segment.
///
/// Docker's proxy accepts clients before weft knows its port. The bridge holds the host's connections to a starting
/// container, and this rule keeps the proxy from completing them afterwards.
fn refuse_retry(container: IpAddr, range: PortRange) -> Rule {
    let to_target = Rule::new().tcp().eq(Daddr(Ip::of(container)), container).in_range(Dport, range.targets());
    to_target.masked_ne(CtStatus, CONFIRMED, 0).reject_with_reset()
}
