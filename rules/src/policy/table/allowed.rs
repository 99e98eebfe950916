//! The chains of one policy: a rule for each peer and port that it names.
//!
//! The kernel takes 128 expressions in a rule, so the exceptions of an `ipBlock` have a chain of their own, with a rule
//! for each.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use weft_api::Cidr;

use super::base::denial;
use super::members::{PortName, Query};
use super::{HalfFlow, outside};
use crate::nft::{Chain, Field, Ip, Name, Rule};
use crate::policy::container::PeerSelector;
use crate::policy::manifest::{Action, IpBlock, Peer, PolicyRule, Port, PortRef};
use crate::policy::{Direction, Policy, PolicyProtocol};

/// The length of the longest policy key that is used in a chain's name, which the kernel limits to 255 bytes.
const MAX_POLICY_KEY_IN_NAME: usize = 200;

/// The chains that one policy compiles to for one direction. They do not depend on which containers exist.
#[derive(Debug)]
pub(super) struct CompiledPolicy {
    /// The chains for requests and for replies, with their names. A chain without rules is left out.
    pub(super) chains: BTreeMap<HalfFlow, (Name, Arc<Chain>)>,
    /// The chains for the exceptions of `ipBlock`s, by name.
    pub(super) exceptions: BTreeMap<Name, Arc<Chain>>,
    /// The sets of containers that the chains use, by name.
    pub(super) queries: BTreeMap<Name, Arc<Query>>,
}

impl CompiledPolicy {
    /// Compiles one direction of a policy. The chains are named after `policy_key`, which no other policy has.
    pub(super) fn new(policy_key: &str, policy: &Policy, direction: Direction, hasher: &RandomState) -> Self {
        let mut compiler = Compiler { policy, hasher, exceptions: BTreeMap::new(), queries: BTreeMap::new() };
        let mut chains = BTreeMap::new();
        for half in [false, true].map(|is_reply| HalfFlow::new(direction, is_reply)) {
            let name = if policy_key.len() <= MAX_POLICY_KEY_IN_NAME {
                format!("{}/{policy_key}", half.name())
            } else {
                format!("{}/{:016x}", half.name(), hasher.hash_one(policy_key))
            };
            let rules = compiler.rules(half);
            if !rules.is_empty() {
                chains.insert(half, (name.into(), Arc::new(Chain::new(rules))));
            }
        }
        Self { chains, exceptions: compiler.exceptions, queries: compiler.queries }
    }
}

struct Compiler<'a> {
    policy: &'a Policy,
    hasher: &'a RandomState,
    exceptions: BTreeMap<Name, Arc<Chain>>,
    queries: BTreeMap<Name, Arc<Query>>,
}

impl Compiler<'_> {
    fn rules(&mut self, half: HalfFlow) -> Vec<Rule> {
        let mut rules = Vec::new();
        for PolicyRule { action, peers, ports } in self.policy.rules(half.direction) {
            // A TCP segment is never judged as a reply.
            let ports = any_if_empty(ports)
                .filter(|port| !half.is_reply || port.is_none_or(|p| p.protocol != PolicyProtocol::Tcp));
            for port in ports {
                for peer in any_if_empty(peers) {
                    for ip in versions(peer, port, half) {
                        let rule = ip.map_or_else(Rule::new, |ip| Rule::new().ip(ip));
                        let rule = self.match_port(rule, port, ip, half);
                        for rule in self.match_peer(rule, peer.zip(ip), half, action) {
                            rules.push(match action {
                                Action::Accept => self.accept(rule, peer, half),
                                Action::Deny => denial(rule, half),
                                Action::Pass => rule.ret(),
                            });
                        }
                    }
                }
            }
        }
        rules
    }

    /// Extends a rule to match a port of a policy's rule; `None` matches any port.
    fn match_port(&mut self, rule: Rule, port: Option<&Port>, ip: Option<Ip>, half: HalfFlow) -> Rule {
        let Some(port) = port else {
            return rule;
        };
        let rule = rule.eq(Field::L4proto, port.protocol.number());
        let field = half.listening_port();
        match (&port.port, port.end_port) {
            (None, _) => rule,
            (Some(PortRef::Number(number)), None) => rule.eq(field, *number),
            (Some(PortRef::Number(first)), Some(last)) => rule.in_range(field, *first..=last),
            (Some(PortRef::Name(name)), _) => {
                let name = PortName { name: name.clone(), protocol: port.protocol };
                // The listener defines the name: the peer for egress, and the container itself for ingress.
                let (listener, query) = match (half.direction, ip) {
                    (Direction::Egress, Some(ip)) => (half.peer()(ip), Query::PortByAddress(name, ip)),
                    _ => (half.interface(), Query::PortByInterface(name)),
                };
                rule.in_set([listener, field], self.set(query))
            }
        }
    }

    /// Extends a rule to match a peer of a policy's rule. Clients from outside the network need several rules.
    fn match_peer(&mut self, rule: Rule, peer: Option<(&Peer, Ip)>, half: HalfFlow, action: Action) -> Vec<Rule> {
        let Some((peer, ip)) = peer else {
            return vec![rule];
        };
        let field = half.peer();
        if let Some(block) = &peer.ip_block {
            return vec![rule.in_subnet(field, block.cidr.subnet())];
        }
        if peer.is_outside() {
            return outside::matches(rule, ip, half);
        }
        let query = Query::Peers(PeerSelector::new(self.policy, peer, action), ip);
        vec![rule.in_set([field(ip)], self.set(query))]
    }

    /// Ends a rule by accepting its packets, unless their peer is excepted. Only rules that accept have exceptions.
    fn accept(&mut self, rule: Rule, peer: Option<&Peer>, half: HalfFlow) -> Rule {
        let block = peer.and_then(|peer| peer.ip_block.as_ref());
        match block {
            Some(IpBlock { except, .. }) if !except.is_empty() => rule.jump(self.except(except, half)),
            Some(_) | None => rule.goto(half.pass()),
        }
    }

    /// Adds the chain that passes packets unless their peer is in one of these subnets, and returns its name.
    fn except(&mut self, subnets: &[Cidr], half: HalfFlow) -> Name {
        let name: Name = format!("{}_except_{:016x}", half.name(), self.hasher.hash_one(subnets)).into();
        self.exceptions.entry(name.clone()).or_insert_with(|| {
            let excepted = subnets.iter().map(|subnet| Rule::new().in_subnet(half.peer(), subnet.subnet()).ret());
            Arc::new(Chain::new(excepted.chain([Rule::new().goto(half.pass())])))
        });
        name
    }

    /// Registers the set of a query, and returns the set's name.
    fn set(&mut self, query: Query) -> Name {
        let name = query.name(self.hasher);
        self.queries.insert(name.clone(), Arc::new(query));
        name
    }
}

/// Returns the items of a rule's list. An empty list yields a single `None`, which stands for any item.
fn any_if_empty<T>(items: &[T]) -> impl Iterator<Item = Option<&T>> {
    items.iter().map(Some).chain(items.is_empty().then_some(None))
}

/// Returns the IP versions that each need a rule for a peer and a port, or a single `None` if the rule reads no
/// address.
fn versions(peer: Option<&Peer>, port: Option<&Port>, half: HalfFlow) -> Vec<Option<Ip>> {
    let is_named = port.is_some_and(|port| matches!(port.port, Some(PortRef::Name(_))));
    if let Some(block) = peer.and_then(|peer| peer.ip_block.as_ref()) {
        vec![Some(Ip::of(block.cidr.addr()))]
    } else if peer.is_some() || (is_named && half.direction == Direction::Egress) {
        Ip::ALL.map(Some).into()
    } else {
        vec![None]
    }
}
