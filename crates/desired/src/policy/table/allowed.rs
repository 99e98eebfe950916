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
use super::{Way, outside};
use crate::nft::{Chain, Field, Ip, Name, Rule};
use crate::policy::container::PeerSelector;
use crate::policy::manifest::{Action, IpBlock, Number, Peer, PolicyRule, Port};
use crate::policy::{Direction, Policy, PolicyProtocol};

/// The longest label that fits into a chain's name, which the kernel limits to 255 bytes.
const MAX_LABEL: usize = 200;

/// What a policy allows in one direction. It is the same whichever containers there are.
#[derive(Debug)]
pub(super) struct Allowed {
    /// The chains for requests and for replies, except one that would pass nothing.
    pub(super) chains: BTreeMap<Way, (Name, Arc<Chain>)>,
    /// The chains of exceptions that they lead to.
    pub(super) exceptions: BTreeMap<Name, Arc<Chain>>,
    /// The sets that they use.
    pub(super) queries: BTreeMap<Name, Arc<Query>>,
}

impl Allowed {
    /// Names the chains after `label`, which no other policy has.
    pub(super) fn new(label: &str, policy: &Policy, direction: Direction, hasher: &RandomState) -> Self {
        let mut compiler = Compiler { policy, hasher, exceptions: BTreeMap::new(), queries: BTreeMap::new() };
        let mut chains = BTreeMap::new();
        for way in [false, true].map(|is_reply| Way::new(direction, is_reply)) {
            let name = if label.len() <= MAX_LABEL {
                format!("{}/{label}", way.name())
            } else {
                format!("{}/{:016x}", way.name(), hasher.hash_one(label))
            };
            let rules = compiler.rules(way);
            if !rules.is_empty() {
                chains.insert(way, (name.into(), Arc::new(Chain::new(rules))));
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
    fn rules(&mut self, way: Way) -> Vec<Rule> {
        let mut rules = Vec::new();
        for PolicyRule { action, peers, ports } in self.policy.rules(way.direction) {
            // A TCP segment is never judged as a reply.
            let ports = any_if_empty(ports)
                .filter(|port| !way.is_reply || port.is_none_or(|p| p.protocol != PolicyProtocol::Tcp));
            for port in ports {
                for peer in any_if_empty(peers) {
                    for ip in versions(peer, port, way) {
                        let rule = ip.map_or_else(Rule::new, |ip| Rule::new().ip(ip));
                        let rule = self.match_port(rule, port, ip, way);
                        for rule in self.match_peer(rule, peer.zip(ip), way, action) {
                            rules.push(match action {
                                Action::Accept => self.accept(rule, peer, way),
                                Action::Deny => denial(rule, way),
                                Action::Pass => rule.ret(),
                            });
                        }
                    }
                }
            }
        }
        rules
    }

    fn match_port(&mut self, rule: Rule, port: Option<&Port>, ip: Option<Ip>, way: Way) -> Rule {
        let Some(port) = port else {
            return rule;
        };
        let rule = rule.eq(Field::L4proto, port.protocol.number());
        let field = way.listening_port();
        match (&port.port, port.end_port) {
            (None, _) => rule,
            (Some(Number::Number(number)), None) => rule.eq(field, *number),
            (Some(Number::Number(first)), Some(last)) => rule.in_range(field, *first..=last),
            (Some(Number::Name(name)), _) => {
                let name = PortName { name: name.clone(), protocol: port.protocol };
                // The listener defines the name: the peer for egress, and the container itself for ingress.
                let (listener, query) = match (way.direction, ip) {
                    (Direction::Egress, Some(ip)) => (way.peer()(ip), Query::PortByAddress(name, ip)),
                    _ => (way.interface(), Query::PortByInterface(name)),
                };
                rule.in_set([listener, field], self.set(query))
            }
        }
    }

    fn match_peer(&mut self, rule: Rule, peer: Option<(&Peer, Ip)>, way: Way, action: Action) -> Vec<Rule> {
        let Some((peer, ip)) = peer else {
            return vec![rule];
        };
        let field = way.peer();
        if let Some(block) = &peer.ip_block {
            return vec![rule.in_subnet(field, block.cidr.subnet())];
        }
        if peer.is_outside() {
            return outside::matches(rule, ip, way);
        }
        let query = Query::Peers(PeerSelector::new(self.policy, peer, action), ip);
        vec![rule.in_set([field(ip)], self.set(query))]
    }

    /// Ends a rule by passing its packets, unless their peer is excepted. Only rules that accept have exceptions.
    fn accept(&mut self, rule: Rule, peer: Option<&Peer>, way: Way) -> Rule {
        let block = peer.and_then(|peer| peer.ip_block.as_ref());
        match block {
            Some(IpBlock { except, .. }) if !except.is_empty() => rule.jump(self.except(except, way)),
            Some(_) | None => rule.goto(way.pass()),
        }
    }

    /// Adds the chain that passes packets unless their peer is in one of these subnets, and returns its name.
    fn except(&mut self, subnets: &[Cidr], way: Way) -> Name {
        let name: Name = format!("{}_except_{:016x}", way.name(), self.hasher.hash_one(subnets)).into();
        self.exceptions.entry(name.clone()).or_insert_with(|| {
            let excepted = subnets.iter().map(|subnet| Rule::new().in_subnet(way.peer(), subnet.subnet()).ret());
            Arc::new(Chain::new(excepted.chain([Rule::new().goto(way.pass())])))
        });
        name
    }

    fn set(&mut self, query: Query) -> Name {
        let name = query.name(self.hasher);
        self.queries.insert(name.clone(), Arc::new(query));
        name
    }
}

/// The items of a rule's list, or a single `None`, which stands for any, if it has none.
fn any_if_empty<T>(items: &[T]) -> impl Iterator<Item = Option<&T>> {
    items.iter().map(Some).chain(items.is_empty().then_some(None))
}

/// The IP versions that need a rule each for a peer and a port; a single `None` if no address is read.
fn versions(peer: Option<&Peer>, port: Option<&Port>, way: Way) -> Vec<Option<Ip>> {
    let is_named = port.is_some_and(|port| matches!(port.port, Some(Number::Name(_))));
    if let Some(block) = peer.and_then(|peer| peer.ip_block.as_ref()) {
        vec![Some(Ip::of(block.cidr.addr()))]
    } else if peer.is_some() || (is_named && way.direction == Direction::Egress) {
        Ip::ALL.map(Some).into()
    } else {
        vec![None]
    }
}
