//! The nftables table that enforces policies.
//!
//! It hooks into all bridges of the host, so it applies equally to local, remote and fast-datapath frames, and to those
//! on an engine's own bridges. It identifies a container by its ports rather than by an address that it could change.
//! It needs no connection tracking, which some kernels lack for bridges:
//!
//! ```text
//!   TCP               only the first segment is judged: without it there is no connection
//!   UDP, SCTP         each packet is judged; a reply by the rules for the end that started its flow
//!   ICMP              echo requests are judged; errors and answers pass
//!   ARP, neighbours   pass; anything else that is not IP is dropped
//! ```
//!
//! So an established TCP connection survives a policy change, and a UDP flow does not. The end that started a flow is
//! recorded until none of the flow's packets has passed for two minutes.
//!
//! ```text
//!   base chains ──▶ map by port ──▶ chain of a list of policies ──▶ chain of a policy ──▶ set of a selector
//!      base            isolation          isolation                    allowed               members
//! ```
//!
//! A policy's chains depend on that policy alone, and containers appear only as elements. So a container that comes or
//! goes changes a few elements, and a policy that is edited changes its own chains.

mod allowed;
mod base;
mod blocks;
mod isolation;
mod members;
mod outside;
mod published;
mod spoofing;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::RandomState;
use std::mem;
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::docker_ports::PortRange;
use weft_wire::{MacAddr, Network};

use self::isolation::Isolation;
pub use self::published::{PUBLISHED_TABLE, PublishedRules};
use crate::ByHost;
use crate::nft::{Family, Field, Ip, Name, Set, Table, TableId, Type};
use crate::policy::{ContainerList, Direction, Namespaces, Policy, PolicyContainer};
use crate::tables::gate::Gate;
use crate::tables::interlock;

/// The id of the nftables table that holds all policy rules.
pub const TABLE: TableId = TableId::new(Family::Bridge, "weft_policy");

/// The inputs from which the nftables table of policies is built. Without policies there is no table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PolicyRules {
    /// All policies, from any source.
    pub policies: Vec<Arc<Policy>>,
    /// The labels of Kubernetes namespaces.
    pub namespaces: Arc<Namespaces>,
    /// The containers of all hosts, and an entry for each port that a local one has on a bridge that is not weft's.
    pub containers: ContainerList,
    /// This host's addresses and interfaces.
    pub host: Host,
    /// The gate for starting containers, while there are any. A gateway needs it too, even without policies.
    pub gate: Option<Gate>,
    /// True once a new run has caught up with its peers. Until then the table of an earlier run stays as it is, and the
    /// part does not count as applied. If there is no such table, the new one is written at once.
    pub is_complete: bool,
}

impl PolicyRules {
    /// Builds the [`interlock`] table, which has the gate too; `None` if there are no policies and no gate.
    pub fn interlock(&self) -> Option<Table> {
        let mut table = interlock::empty_table();
        if !self.policies.is_empty() {
            interlock::add_checks(&mut table, self.host.other_ports());
        }
        if let Some(gate) = &self.gate {
            gate.add_to(&mut table, &self.host.addresses);
        }
        if table.chains.is_empty() { None } else { Some(table) }
    }
}

/// The addresses and interfaces that policy rules depend on, besides policies and containers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Host {
    /// The host's own addresses; all traffic between them and its containers passes.
    pub addresses: BTreeSet<IpAddr>,
    /// The MAC of the host's bridges.
    pub mac: MacAddr,
    /// The ingress addresses of all hosts.
    pub ingress: BTreeSet<IpAddr>,
    /// The interfaces of the host's containers.
    pub interfaces: Vec<Interface>,
    /// The addresses that are registered on any host, each with its network and MAC.
    pub registered: ByHost<(Network, IpAddr, MacAddr)>,
    /// The ports that are closed in both directions, because other hosts may still take their containers for the former
    /// holders of their addresses.
    pub quarantined: BTreeSet<String>,
    /// The engines' ports of the containers that have just started. The host's own packets are not exempt there,
    /// since they may be those of Docker's proxy, for a port that is not known yet.
    pub starting: BTreeSet<String>,
    /// The ports that Docker and weft publish at the host's addresses. They do not count as the host's own.
    pub published: Vec<PortRange>,
}

impl Host {
    /// Returns the set of the ports that the host's containers have on bridges that are not weft's.
    fn other_ports(&self) -> Set {
        let others = self.interfaces.iter().filter(|interface| !interface.is_on_weft());
        Set::new([Type::Ifname]).with_keys(others.map(|interface| &interface.port))
    }
}

/// An interface of a local container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    /// The container's id.
    pub container: String,
    /// The name of the host's end of the interface.
    pub port: String,
    /// The MAC under which the interface is registered; `None` if it leads to a bridge that is not weft's.
    pub mac: Option<MacAddr>,
    /// The interface's addresses.
    pub addresses: Vec<IpAddr>,
    /// True if the interface exists already, and so may have open flows.
    pub is_up: bool,
}

impl Interface {
    const fn is_on_weft(&self) -> bool {
        self.mac.is_some()
    }
}

/// An incremental builder of the table of policies, which recomputes only what a changed container or policy affects.
#[derive(Debug)]
pub struct Builder {
    /// The hasher that names sets and chains which have no short name. Its key is random, so that nobody can write two
    /// selectors that share a set.
    hasher: RandomState,
    /// The chains and sets that do not depend on policies, with the elements for the local `interfaces`.
    base: Table,
    interfaces: Option<Vec<Interface>>,
    isolation: Isolation,
    /// The sets in which the policies' chains look containers up, as filled from `containers` and `namespaces`.
    members: BTreeMap<Name, Arc<Set>>,
    containers: ContainerList,
    namespaces: Arc<Namespaces>,
}

impl Default for Builder {
    fn default() -> Self {
        Self::with_hasher(RandomState::new())
    }
}

impl Builder {
    fn with_hasher(hasher: RandomState) -> Self {
        Self {
            hasher,
            base: base::table(),
            interfaces: None,
            isolation: Isolation::default(),
            members: BTreeMap::new(),
            containers: ByHost::default(),
            namespaces: Arc::default(),
        }
    }

    /// Builds the table of policies; returns `None` without policies. The table has the base rules even if no container
    /// is isolated, so that a host that cannot load them reports it early.
    pub fn build(&mut self, rules: &PolicyRules) -> Option<Arc<Table>> {
        if rules.policies.is_empty() {
            *self = Self::with_hasher(self.hasher.clone());
            return None;
        }

        let changed = rules.containers.changed_since(&self.containers);
        self.isolation.update(rules, &changed, &self.hasher);
        self.update_members(rules, &changed);
        let interfaces = &rules.host.interfaces;
        if self.interfaces.as_ref() != Some(interfaces) {
            self.base = base::table();
            spoofing::add_own(&mut self.base, interfaces, &self.hasher);
            self.interfaces = Some(interfaces.clone());
        }

        let mut table = self.base.clone();
        base::add_host(&mut table, &rules.host);
        spoofing::add_registered(&mut table, rules);
        outside::add_sets(&mut table, &rules.host);
        self.isolation.add_to(&mut table);
        table.sets.extend(self.members.clone());
        Some(Arc::new(table))
    }

    /// Fills the sets that are new, and those that a changed container is or was in.
    fn update_members(&mut self, rules: &PolicyRules, changed: &[Arc<PolicyContainer>]) {
        let namespaces = &rules.namespaces;
        let are_relabelled = self.namespaces != *namespaces;
        let mut old = mem::take(&mut self.members);
        for (name, query) in self.isolation.queries() {
            let is_outdated = (are_relabelled && query.reads_namespace_labels())
                || changed.iter().any(|container| query.has(container, namespaces));
            let set = match old.remove(name) {
                Some(set) if !is_outdated => set,
                Some(_) | None => Arc::new(query.set(&rules.containers, namespaces)),
            };
            self.members.insert(name.clone(), set);
        }

        self.containers.clone_from(&rules.containers);
        self.namespaces = namespaces.clone();
    }
}

/// One half of a container's ingress or egress flows: the packets from the end that started the flow, or the replies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct HalfFlow {
    direction: Direction,
    is_reply: bool,
}

impl HalfFlow {
    const ALL: [Self; 4] = [
        Self::new(Direction::Ingress, false),
        Self::new(Direction::Ingress, true),
        Self::new(Direction::Egress, false),
        Self::new(Direction::Egress, true),
    ];

    const fn new(direction: Direction, is_reply: bool) -> Self {
        Self { direction, is_reply }
    }

    /// Returns the name of the verdict map that leads these packets to the chains of their port.
    const fn name(self) -> &'static str {
        match (self.direction, self.is_reply) {
            (Direction::Ingress, false) => "ingress",
            (Direction::Ingress, true) => "ingress_reply",
            (Direction::Egress, false) => "egress",
            (Direction::Egress, true) => "egress_reply",
        }
    }

    /// Returns the name of the chain that records an allowed packet's flow and accepts the packet.
    fn pass(self) -> Name {
        format!("pass_{}", self.name()).into()
    }

    /// Returns whether these packets go to the container.
    fn is_inbound(self) -> bool {
        (self.direction == Direction::Ingress) != self.is_reply
    }

    /// Returns the field that holds the container's port on the bridge.
    fn interface(self) -> Field {
        if self.is_inbound() { Field::Oifname } else { Field::Iifname }
    }

    /// Returns the field that holds the address of the container's peer.
    fn peer(self) -> fn(Ip) -> Field {
        if self.is_inbound() { Field::Saddr } else { Field::Daddr }
    }

    /// Returns the field that holds the port of the flow's listening end.
    const fn listening_port(self) -> Field {
        if self.is_reply { Field::Sport } else { Field::Dport }
    }
}

#[cfg(test)]
mod tests;
