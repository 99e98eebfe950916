//! The meaning of policies: whether they allow a connection, and which of them deny it.

pub(super) mod clients;
pub(super) mod openings;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use weft_api::Cidr;

use crate::policy::container::{PeerSelector, PolicyContainer, named_port};
use crate::policy::id::PolicyId;
use crate::policy::manifest::{Action, Direction, IpBlock, Policy, PolicyProtocol, PolicyRule, Port, PortRef, Tier};
use crate::policy::selector::{Labels, Namespaces};

/// An evaluator of policies for a set of containers, which decides on connections without the kernel.
#[derive(Debug, Clone)]
pub struct Verdicts {
    policies: Vec<Policy>,
    containers: Vec<PolicyContainer>,
    namespaces: Namespaces,
    outside: Outside,
}

/// The addresses that distinguish clients from outside the network from the network's containers.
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

/// The decision of all policies on a new connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// Neither end denies the connection.
    Allowed,
    /// These ends deny the connection.
    Denied(Vec<Denied>),
}

/// One end that denies a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Denied {
    /// The direction that is denied: ingress at the receiver, or egress at the sender.
    pub direction: Direction,
    /// The cluster-wide policy that denies the connection, or else the policies that isolate the container and do not
    /// allow it. Empty while the container's labels are unknown.
    pub policies: Vec<PolicyId>,
}

/// The other end of a container's connection, as policies see it.
struct OtherEnd<'a> {
    /// The end's address, or a subnet whose addresses no `ipBlock` tells apart.
    subnet: Cidr,
    /// The labels of the containers that have the address.
    labels: Vec<&'a Labels>,
    is_outside: bool,
}

impl OtherEnd<'_> {
    const fn outside(subnet: Cidr) -> Self {
        Self { subnet, labels: Vec::new(), is_outside: true }
    }
}

/// Prepares the evaluation of these policies for the containers that have a port on a bridge.
pub fn compile<'a>(
    policies: impl IntoIterator<Item = &'a Policy>,
    containers: &[PolicyContainer],
    namespaces: &Namespaces,
) -> Verdicts {
    let mut policies: Vec<Policy> = policies.into_iter().cloned().collect();
    // Cluster-wide policies of equal rank are ordered by id. The policies of namespaces keep their order.
    policies.sort_by_cached_key(|policy| {
        let tie_breaker = if policy.id.is_of_cluster() { Some(policy.id.clone()) } else { None };
        (policy.rank(), tie_breaker)
    });
    Verdicts { policies, containers: containers.to_vec(), namespaces: namespaces.clone(), outside: Outside::default() }
}

impl Verdicts {
    /// Sets which addresses belong to clients from outside the network. By default, all that no container has do.
    #[must_use]
    pub fn with_outside(self, outside: Outside) -> Self {
        Self { outside, ..self }
    }

    /// Returns the first and the last address of every `ipBlock` in an ingress rule. If a policy admits any client by
    /// its address, it admits one of these, unless exceptions cover both ends.
    pub fn named_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let rules = self.policies.iter().flat_map(|policy| policy.rules(Direction::Ingress));
        let blocks = rules.flat_map(|rule| rule.peers).filter_map(|peer| peer.ip_block.as_ref());
        blocks.flat_map(|block| [block.cidr.subnet().addr(), last_address(block.cidr)])
    }

    /// Decides whether a new connection is allowed. Only an end that is a container with a port can deny it.
    pub fn judge(&self, packet: &Packet) -> Verdict {
        let ends = [(Direction::Egress, packet.from), (Direction::Ingress, packet.to)];
        let denied: Vec<Denied> = ends
            .into_iter()
            .filter_map(|(direction, addr)| {
                self.containers_at(addr)
                    .filter(|container| container.port.is_some())
                    .find_map(|container| self.denial(container, self.policies.iter(), direction, packet))
            })
            .collect();
        if denied.is_empty() { Verdict::Allowed } else { Verdict::Denied(denied) }
    }

    fn containers_at(&self, addr: IpAddr) -> impl Iterator<Item = &PolicyContainer> {
        self.containers.iter().filter(move |container| container.addresses.contains(&addr))
    }

    /// Returns the reason why the container at one end denies a connection, if it does. `policies` may lack those that
    /// do not select the container.
    fn denial<'a>(
        &self,
        own: &PolicyContainer,
        policies: impl Iterator<Item = &'a Policy>,
        direction: Direction,
        packet: &Packet,
    ) -> Option<Denied> {
        let addr = match direction {
            Direction::Ingress => packet.from,
            Direction::Egress => packet.to,
        };
        let other = OtherEnd {
            subnet: Cidr::of(addr, u8::MAX),
            labels: self.containers_at(addr).filter_map(|container| container.labels.as_ref()).collect(),
            is_outside: self.outside.contains(addr) && self.containers_at(addr).next().is_none(),
        };
        self.decide(own, policies, direction, &other, packet.port)
    }

    /// Does the work of [`Self::denial`], once the other end is known.
    fn decide<'a>(
        &self,
        own: &PolicyContainer,
        mut policies: impl Iterator<Item = &'a Policy>,
        direction: Direction,
        other: &OtherEnd<'_>,
        port: Option<(PolicyProtocol, u16)>,
    ) -> Option<Denied> {
        let Some(labels) = &own.labels else {
            let is_isolated = policies.any(|policy| policy.restricts_unlabelled(direction));
            return if is_isolated { Some(Denied { direction, policies: Vec::new() }) } else { None };
        };

        let selecting: Vec<&Policy> =
            policies.filter(|policy| policy.restricts(direction) && policy.selects(labels, &self.namespaces)).collect();
        for tier in selecting.chunk_by(|left, right| left.rank().0 == right.rank().0) {
            match tier.iter().find_map(|policy| Some((policy, self.action(policy, labels, direction, other, port)?))) {
                Some((_, Action::Accept)) => return None,
                Some((policy, Action::Deny)) => return Some(Denied { direction, policies: vec![policy.id.clone()] }),
                None if tier.iter().any(|policy| policy.rank().0 == Tier::Namespace) => {
                    return Some(Denied { direction, policies: tier.iter().map(|policy| policy.id.clone()).collect() });
                }
                Some((_, Action::Pass)) | None => {}
            }
        }
        None
    }

    /// Returns the action of a policy's first rule that matches a connection, at a container with `own_labels`.
    fn action(
        &self,
        policy: &Policy,
        own_labels: &Labels,
        direction: Direction,
        other: &OtherEnd<'_>,
        called: Option<(PolicyProtocol, u16)>,
    ) -> Option<Action> {
        // Named ports are defined by the listener.
        let listeners = match direction {
            Direction::Ingress => &[own_labels][..],
            Direction::Egress => &other.labels,
        };

        for PolicyRule { action, peers, ports } in policy.rules(direction) {
            let matches_peer = peers.is_empty()
                || peers.iter().any(|peer| match &peer.ip_block {
                    Some(block) => is_in_block(other.subnet, block),
                    None if peer.is_outside() => other.is_outside,
                    None => {
                        let selector = PeerSelector::new(policy, peer, action);
                        other.labels.iter().any(|labels| selector.selects(labels, &self.namespaces))
                    }
                });
            if matches_peer && (ports.is_empty() || ports.iter().any(|port| is_to_port(called, port, listeners))) {
                return Some(action);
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

fn is_in_block(subnet: Cidr, block: &IpBlock) -> bool {
    block.cidr.covers(subnet) && !block.except.iter().any(|except| except.covers(subnet))
}

fn is_to_port(called: Option<(PolicyProtocol, u16)>, port: &Port, listeners: &[&Labels]) -> bool {
    let Some((protocol, number)) = called else {
        return false;
    };
    protocol == port.protocol
        && match &port.port {
            None => true,
            Some(PortRef::Number(first)) => (*first..=port.end_port.unwrap_or(*first)).contains(&number),
            Some(PortRef::Name(name)) => {
                listeners.iter().any(|labels| named_port(labels, name, protocol) == Some(number))
            }
        }
}

#[cfg(test)]
mod tests;
