//! What policies mean: whether they allow a connection, and which of them deny it.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use weft_api::Cidr;

use crate::policy::container::{Container, PeerSelector, named_port};
use crate::policy::id::PolicyId;
use crate::policy::manifest::{
    Action, Direction, IpBlock, Number, Peer, Policy, PolicyProtocol, PolicyRule, Port, Tier,
};
use crate::policy::selector::{Labels, Namespaces};

/// Policies, and the containers that they are about.
#[derive(Debug, Clone)]
pub struct Verdicts {
    policies: Vec<Policy>,
    containers: Vec<Container>,
    namespaces: Namespaces,
    outside: Outside,
}

/// What tells the clients from outside the network from its containers.
#[derive(Debug, Clone, Default)]
pub struct Outside {
    /// The ingress addresses of all hosts.
    pub ingress: BTreeSet<IpAddr>,
    /// weft's address ranges.
    pub ranges: Vec<Cidr>,
}

impl Outside {
    fn contains(&self, addr: IpAddr) -> bool {
        self.ingress.contains(&addr) || !self.ranges.iter().any(|range| range.contains(addr))
    }
}

/// The first packet of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Packet {
    /// The source address.
    pub from: IpAddr,
    /// The destination address.
    pub to: IpAddr,
    /// The destination port; none for a ping.
    pub port: Option<(PolicyProtocol, u16)>,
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
    /// The cluster-wide policy that denies this, or those that isolate the container, none of which allows it; none while its labels are not known.
    pub policies: Vec<PolicyId>,
}

/// The verdicts of these policies for the containers that have a port.
pub fn compile<'a>(
    policies: impl IntoIterator<Item = &'a Policy>,
    containers: &[Container],
    namespaces: &Namespaces,
) -> Verdicts {
    let mut policies: Vec<Policy> = policies.into_iter().cloned().collect();
    policies.sort_by_cached_key(|policy| (policy.rank(), policy.id.is_of_cluster().then(|| policy.id.clone())));
    Verdicts { policies, containers: containers.to_vec(), namespaces: namespaces.clone(), outside: Outside::default() }
}

impl Verdicts {
    /// Tells which addresses are those of clients from outside. Without that, all are that no container has.
    #[must_use]
    pub fn with_outside(self, outside: Outside) -> Self {
        Self { outside, ..self }
    }

    /// An address at each end of every `ipBlock`. If a policy admits any client by its address, it admits one of these,
    /// unless exceptions cover both ends.
    pub fn named_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let rules = self.policies.iter().flat_map(|policy| policy.rules(Direction::Ingress));
        let blocks = rules.flat_map(|rule| rule.peers).filter_map(|peer| peer.ip_block.as_ref());
        blocks.flat_map(|block| [block.cidr.subnet().addr(), last_address(block.cidr)])
    }

    /// Whether a new connection is allowed. Only an end that is a container with a port can deny it.
    pub fn judge(&self, packet: &Packet) -> Verdict {
        let ends = [(Direction::Egress, packet.from), (Direction::Ingress, packet.to)];
        let denied: Vec<Denied> = ends
            .into_iter()
            .filter_map(|(direction, addr)| {
                self.at(addr)
                    .filter(|container| container.port.is_some())
                    .find_map(|container| self.denial(container, direction, packet))
            })
            .collect();
        if denied.is_empty() { Verdict::Allowed } else { Verdict::Denied(denied) }
    }

    fn at(&self, addr: IpAddr) -> impl Iterator<Item = &Container> {
        self.containers.iter().filter(move |container| container.addresses.contains(&addr))
    }

    /// Why a container at one end denies a connection, if it does.
    fn denial(&self, own: &Container, direction: Direction, packet: &Packet) -> Option<Denied> {
        let denied = |policies| Denied { direction, policies };
        let Some(labels) = &own.labels else {
            let is_isolated = self.policies.iter().any(|policy| policy.restricts_unlabelled(direction));
            return is_isolated.then(|| denied(Vec::new()));
        };
        let addr = match direction {
            Direction::Ingress => packet.from,
            Direction::Egress => packet.to,
        };
        let others: Vec<&Labels> = self.at(addr).filter_map(|one| one.labels.as_ref()).collect();
        // Named ports are defined by the listener.
        let listeners = match direction {
            Direction::Ingress => &[labels][..],
            Direction::Egress => &others,
        };
        // What the first rule of a policy that matches does.
        let action = |policy: &Policy| {
            let matches = |rule: &PolicyRule<'_>| {
                let has_peer = |peer: &Peer| match &peer.ip_block {
                    Some(block) => is_in_block(addr, block),
                    None if peer.is_outside() => self.outside.contains(addr) && self.at(addr).next().is_none(),
                    None => {
                        let selector = PeerSelector::new(policy, peer, rule.action);
                        others.iter().any(|other| selector.selects(other, &self.namespaces))
                    }
                };
                (rule.peers.is_empty() || rule.peers.iter().any(has_peer))
                    && (rule.ports.is_empty() || rule.ports.iter().any(|port| is_to_port(packet, port, listeners)))
            };
            policy.rules(direction).into_iter().find(matches).map(|rule| rule.action)
        };
        let selects = |policy: &&Policy| policy.restricts(direction) && policy.selects(labels, &self.namespaces);
        let selecting: Vec<&Policy> = self.policies.iter().filter(selects).collect();
        for tier in selecting.chunk_by(|one, next| one.rank().0 == next.rank().0) {
            match tier.iter().find_map(|policy| Some((policy, action(policy)?))) {
                Some((_, Action::Accept)) => return None,
                Some((policy, Action::Deny)) => return Some(denied(vec![policy.id.clone()])),
                None if tier.iter().any(|policy| policy.rank().0 == Tier::Namespace) => {
                    return Some(denied(tier.iter().map(|policy| policy.id.clone()).collect()));
                }
                Some((_, Action::Pass)) | None => {}
            }
        }
        None
    }
}

fn last_address(cidr: Cidr) -> IpAddr {
    let prefix = u32::from(cidr.prefix());
    match cidr.addr() {
        IpAddr::V4(addr) => Ipv4Addr::from_bits(addr.to_bits() | u32::MAX.checked_shr(prefix).unwrap_or(0)).into(),
        IpAddr::V6(addr) => Ipv6Addr::from_bits(addr.to_bits() | u128::MAX.checked_shr(prefix).unwrap_or(0)).into(),
    }
}

fn is_in_block(addr: IpAddr, block: &IpBlock) -> bool {
    block.cidr.contains(addr) && !block.except.iter().any(|except| except.contains(addr))
}

fn is_to_port(packet: &Packet, port: &Port, listeners: &[&Labels]) -> bool {
    let Some((protocol, number)) = packet.port else {
        return false;
    };
    protocol == port.protocol
        && match &port.port {
            None => true,
            Some(Number::Number(first)) => (*first..=port.end_port.unwrap_or(*first)).contains(&number),
            Some(Number::Name(name)) => {
                listeners.iter().any(|labels| named_port(labels, name, protocol) == Some(number))
            }
        }
}

#[cfg(test)]
mod tests;
