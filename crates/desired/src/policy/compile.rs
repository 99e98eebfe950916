//! Compiles policies and labels into addresses and ports: what each local container may receive and send.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_api::policy::PORTS_LABEL;

use crate::policy::id::PolicyId;
use crate::policy::manifest::{Direction, IpBlock, Number, Peer, Policy, Port, Protocol};
use crate::policy::selector::{Labels, Selector, namespace};

/// The label that every namespace has, with its name.
const NAMESPACE_NAME: &str = "kubernetes.io/metadata.name";

/// Namespace labels, by namespace name. A namespace that is missing here has only its name label.
pub type Namespaces = BTreeMap<String, Labels>;

/// One interface of a container, as policies see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// Its labels; none if not known yet. Until then every policy isolates it, and no selector matches it.
    pub labels: Option<Labels>,
    /// The addresses it has.
    pub addresses: Vec<IpAddr>,
    /// The host's end of the interface, if traffic is filtered there.
    pub port: Option<String>,
}

/// What isolated containers may receive and send.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Verdicts {
    pub(crate) grants: Vec<Grant>,
    /// The interfaces that some policy isolates.
    pub isolated: Vec<Isolation>,
}

/// One interface that is isolated, in one direction or both.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Isolation {
    /// The host's end of it.
    pub port: String,
    addresses: Vec<IpAddr>,
    /// For each direction, the indices of its policies' grants in [`Verdicts::grants`]; none if not isolated.
    pub(crate) allowed: [Option<Vec<usize>>; 2],
}

/// What one policy allows in one direction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Grant {
    policy: PolicyId,
    pub(crate) direction: Direction,
    pub(crate) rules: Vec<Rule>,
}

/// Allows traffic with these peers and ports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rule {
    /// None matches any peer.
    pub(crate) peers: Option<Peers>,
    /// None matches all ports, and protocols without ports.
    pub(crate) ports: Option<Vec<Ports>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Peers {
    pub(crate) addresses: BTreeSet<IpAddr>,
    pub(crate) blocks: Vec<IpBlock>,
}

/// A port range of one protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ports {
    pub(crate) protocol: Protocol,
    pub(crate) first: u16,
    pub(crate) last: u16,
}

/// The first packet of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Packet {
    /// The source address.
    pub from: IpAddr,
    /// The destination address.
    pub to: IpAddr,
    /// The destination port; none for a ping.
    pub port: Option<(Protocol, u16)>,
}

/// Whether a new connection is allowed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// Neither end denies it.
    Allowed,
    /// These ends deny it.
    Denied(Vec<Denied>),
}

/// One end that denies a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Denied {
    /// Whether the receiver or the sender is isolated.
    pub direction: Direction,
    /// The policies that isolate it, none of which allows this; none while its labels are not known.
    pub policies: Vec<PolicyId>,
}

/// Compiles policies for the containers that have a port on this host.
pub fn compile<'a>(
    policies: impl IntoIterator<Item = &'a Policy>,
    containers: &[Container],
    namespaces: &Namespaces,
) -> Verdicts {
    let policies: Vec<&Policy> = policies.into_iter().collect();
    let mut compiler = Compiler {
        containers,
        namespaces,
        known: BTreeMap::new(),
        grants: Vec::new(),
    };
    let mut isolated = Vec::new();
    for container in containers {
        let Some(port) = &container.port else {
            continue;
        };
        let allowed = Direction::ALL.map(|way| compiler.allowed(&policies, container, way));
        if allowed.iter().any(Option::is_some) {
            isolated.push(Isolation {
                port: port.clone(),
                addresses: container.addresses.clone(),
                allowed,
            });
        }
    }
    Verdicts {
        grants: compiler.grants,
        isolated,
    }
}

struct Compiler<'a> {
    containers: &'a [Container],
    namespaces: &'a Namespaces,
    /// Grants already compiled, keyed by policy index, direction and the definitions of named ports.
    known: BTreeMap<(usize, Direction, &'a str), usize>,
    grants: Vec<Grant>,
}

impl<'a> Compiler<'a> {
    /// What a container's policies allow; none if no policy isolates it.
    fn allowed(
        &mut self,
        policies: &[&Policy],
        container: &'a Container,
        direction: Direction,
    ) -> Option<Vec<usize>> {
        let mut isolating = policies.iter().enumerate();
        let Some(labels) = &container.labels else {
            return isolating
                .any(|(_, policy)| policy.spec.isolates(direction))
                .then(Vec::new);
        };
        let selects = |policy: &Policy| policy.spec.isolates(direction) && policy.selects(labels);
        let isolating = isolating.filter(|(_, policy)| selects(policy));
        let allowed: Vec<usize> = isolating
            .map(|(at, policy)| self.grant(at, policy, labels, direction))
            .collect();
        (!allowed.is_empty()).then_some(allowed)
    }

    fn grant(
        &mut self,
        at: usize,
        policy: &Policy,
        labels: &'a Labels,
        direction: Direction,
    ) -> usize {
        // Named ports are defined by the listener: for ingress, by the container itself.
        let names = match direction {
            Direction::Ingress => labels.get(PORTS_LABEL).map_or("", String::as_str),
            Direction::Egress => "",
        };
        let key = (at, direction, names);
        if let Some(known) = self.known.get(&key) {
            return *known;
        }
        let rules = policy.spec.rules(direction).into_iter();
        let rules = rules.flat_map(|(peers, ports)| match direction {
            Direction::Ingress => vec![Rule {
                peers: self.peers(policy, peers),
                ports: resolve(ports, names),
            }],
            Direction::Egress => self.egress(policy, peers, ports),
        });
        let rules = rules.collect();
        self.grants.push(Grant {
            policy: policy.id.clone(),
            direction,
            rules,
        });
        self.known.insert(key, self.grants.len() - 1);
        self.grants.len() - 1
    }

    /// Compiles an egress rule: one rule for the numeric ports, and one for each definition of the named ports.
    fn egress(&self, policy: &Policy, peers: &[Peer], ports: &[Port]) -> Vec<Rule> {
        let allowed = self.peers(policy, peers);
        let (named, numbered): (Vec<_>, Vec<_>) = ports
            .iter()
            .cloned()
            .partition(|port| matches!(port.port, Some(Number::Name(_))));
        let mut meanings: BTreeMap<Vec<Ports>, BTreeSet<IpAddr>> = BTreeMap::new();
        for container in self.containers.iter().filter(|_| !named.is_empty()) {
            let names = container
                .labels
                .as_ref()
                .and_then(|labels| labels.get(PORTS_LABEL));
            let meaning = names.and_then(|names| resolve(&named, names));
            for meaning in meaning.into_iter().filter(|ports| !ports.is_empty()) {
                let is_allowed = |addr: &&IpAddr| allowed.as_ref().is_none_or(|a| a.has(**addr));
                let addresses = container.addresses.iter().filter(is_allowed);
                meanings.entry(meaning).or_default().extend(addresses);
            }
        }
        let named = meanings.into_iter().map(|(ports, addresses)| Rule {
            peers: Some(Peers {
                addresses,
                blocks: Vec::new(),
            }),
            ports: Some(ports),
        });
        let mut rules: Vec<Rule> = named.collect();
        if ports.is_empty() || !numbered.is_empty() {
            let ports = resolve(&numbered, "");
            rules.push(Rule {
                peers: allowed,
                ports,
            });
        }
        rules
    }

    /// The peers that a rule allows; none means any.
    fn peers(&self, policy: &Policy, peers: &[Peer]) -> Option<Peers> {
        if peers.is_empty() {
            return None;
        }
        let selectors: Vec<PeerSelector> = peers
            .iter()
            .filter(|peer| peer.ip_block.is_none())
            .map(|peer| PeerSelector::new(policy, peer))
            .collect();
        let are_meant = |container: &&Container| {
            let labels = container.labels.as_ref();
            labels.is_some_and(|labels| {
                selectors
                    .iter()
                    .any(|one| one.selects(labels, self.namespaces))
            })
        };
        let selected = self.containers.iter().filter(are_meant);
        Some(Peers {
            addresses: selected.flat_map(|c| c.addresses.iter().copied()).collect(),
            blocks: peers
                .iter()
                .filter_map(|peer| peer.ip_block.clone())
                .collect(),
        })
    }
}

/// Resolves a rule's ports with these name definitions; none if the rule lists no port, which means all ports.
fn resolve(ports: &[Port], names: &str) -> Option<Vec<Ports>> {
    let number = |port: &Port| match &port.port {
        None => Some((0, u16::MAX)),
        Some(Number::Number(first)) => Some((*first, port.end_port.unwrap_or(*first))),
        Some(Number::Name(name)) => named(names, name, port.protocol).map(|port| (port, port)),
    };
    let resolved = ports.iter().filter_map(|port| {
        let (first, last) = number(port)?;
        let protocol = port.protocol;
        Some(Ports {
            protocol,
            first,
            last,
        })
    });
    (!ports.is_empty()).then(|| resolved.collect())
}

/// The port of this name and protocol in `web=80,dns=53/udp`.
fn named(names: &str, wanted: &str, protocol: Protocol) -> Option<u16> {
    let mut ports = names
        .split(',')
        .filter_map(|part| part.trim().split_once('='));
    ports.find_map(|(name, port)| {
        let (port, of) = port.split_once('/').unwrap_or((port, "tcp"));
        let is_it = name == wanted && of.parse() == Ok(protocol);
        port.parse().ok().filter(|_| is_it)
    })
}

/// The number that a container with these labels gives a named port.
pub(crate) fn named_port(labels: &Labels, name: &str, protocol: Protocol) -> Option<u16> {
    named(labels.get(PORTS_LABEL)?, name, protocol)
}

/// The containers that one peer of a rule stands for.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct PeerSelector {
    scope: Scope,
    pods: Option<Selector>,
}

/// The namespaces in which a peer's containers are.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Scope {
    Named(String),
    Selected(Selector),
}

impl PeerSelector {
    /// That of a policy's peer which is not an `ipBlock`.
    pub(crate) fn new(policy: &Policy, peer: &Peer) -> Self {
        let scope = match &peer.namespace_selector {
            Some(selector) => Scope::Selected(selector.clone()),
            None => Scope::Named(policy.id.namespace().to_owned()),
        };
        Self {
            scope,
            pods: peer.pod_selector.clone(),
        }
    }

    /// Whether the labels of namespaces decide whom it selects.
    pub(crate) const fn reads_namespace_labels(&self) -> bool {
        matches!(self.scope, Scope::Selected(_))
    }

    /// Whether it selects a container with these labels.
    pub(crate) fn selects(&self, labels: &Labels, namespaces: &Namespaces) -> bool {
        let name = namespace(labels);
        let is_in_scope = match &self.scope {
            Scope::Named(own) => name == own,
            Scope::Selected(selector) => selector.matches_by(|key| match key {
                NAMESPACE_NAME => Some(name),
                _ => namespaces.get(name)?.get(key).map(String::as_str),
            }),
        };
        is_in_scope
            && self
                .pods
                .as_ref()
                .is_none_or(|pods| pods.surely_matches(labels))
    }
}

impl Verdicts {
    /// Whether a new connection is allowed, considering only the containers that were compiled.
    pub fn judge(&self, packet: &Packet) -> Verdict {
        let denied = |direction: Direction, own: IpAddr, other: IpAddr| {
            let isolated = self.isolated.iter().find(|i| i.addresses.contains(&own))?;
            let grants = isolated.allowed[direction as usize].as_ref()?;
            let grants = || grants.iter().filter_map(|at| self.grants.get(*at));
            let is_allowed = grants().any(|g| g.rules.iter().any(|r| r.allows(other, packet.port)));
            let policies = grants().map(|grant| grant.policy.clone()).collect();
            (!is_allowed).then_some(Denied {
                direction,
                policies,
            })
        };
        let denied = [
            denied(Direction::Egress, packet.from, packet.to),
            denied(Direction::Ingress, packet.to, packet.from),
        ];
        let denied: Vec<Denied> = denied.into_iter().flatten().collect();
        if denied.is_empty() {
            Verdict::Allowed
        } else {
            Verdict::Denied(denied)
        }
    }
}

impl Rule {
    fn allows(&self, other: IpAddr, port: Option<(Protocol, u16)>) -> bool {
        let is_meant = |ports: &Ports| {
            port.is_some_and(|(protocol, port)| {
                protocol == ports.protocol && (ports.first..=ports.last).contains(&port)
            })
        };
        self.peers.as_ref().is_none_or(|peers| peers.has(other))
            && self
                .ports
                .as_ref()
                .is_none_or(|ports| ports.iter().any(is_meant))
    }
}

impl Peers {
    fn has(&self, addr: IpAddr) -> bool {
        let in_block = |block: &IpBlock| {
            block.cidr.contains(addr) && !block.except.iter().any(|except| except.contains(addr))
        };
        self.addresses.contains(&addr) || self.blocks.iter().any(in_block)
    }
}

#[cfg(test)]
mod tests;
