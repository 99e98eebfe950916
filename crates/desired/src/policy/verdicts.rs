//! What policies mean: whether they allow a connection, and which of them deny it.

use std::net::IpAddr;

use crate::policy::container::{Container, Namespaces, PeerSelector, named_port};
use crate::policy::id::PolicyId;
use crate::policy::manifest::{Direction, IpBlock, Number, Peer, Policy, Port, Protocol};
use crate::policy::selector::Labels;

/// Policies, and the containers that they are about.
#[derive(Debug, Clone)]
pub struct Verdicts {
    policies: Vec<Policy>,
    containers: Vec<Container>,
    namespaces: Namespaces,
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

/// The verdicts of these policies for the containers that have a port.
pub fn compile<'a>(
    policies: impl IntoIterator<Item = &'a Policy>,
    containers: &[Container],
    namespaces: &Namespaces,
) -> Verdicts {
    Verdicts {
        policies: policies.into_iter().cloned().collect(),
        containers: containers.to_vec(),
        namespaces: namespaces.clone(),
    }
}

impl Verdicts {
    /// Whether a new connection is allowed. Only an end that is a container with a port can deny it.
    pub fn judge(&self, packet: &Packet) -> Verdict {
        let ends = [
            (Direction::Egress, packet.from),
            (Direction::Ingress, packet.to),
        ];
        let denied: Vec<Denied> = ends
            .into_iter()
            .filter_map(|(direction, addr)| {
                self.at(addr)
                    .filter(|container| container.port.is_some())
                    .find_map(|container| self.denial(container, direction, packet))
            })
            .collect();
        if denied.is_empty() {
            Verdict::Allowed
        } else {
            Verdict::Denied(denied)
        }
    }

    fn at(&self, addr: IpAddr) -> impl Iterator<Item = &Container> {
        self.containers
            .iter()
            .filter(move |container| container.addresses.contains(&addr))
    }

    /// Why a container at one end denies a connection, if it does.
    fn denial(&self, own: &Container, direction: Direction, packet: &Packet) -> Option<Denied> {
        let mut isolating = self
            .policies
            .iter()
            .filter(|policy| policy.restricts(direction));
        let denied = |policies| Denied {
            direction,
            policies,
        };
        let Some(labels) = &own.labels else {
            return isolating.next().map(|_| denied(Vec::new()));
        };
        let addr = match direction {
            Direction::Ingress => packet.from,
            Direction::Egress => packet.to,
        };
        let others: Vec<&Labels> = self
            .at(addr)
            .filter_map(|one| one.labels.as_ref())
            .collect();
        // Named ports are defined by the listener.
        let listeners = match direction {
            Direction::Ingress => &[labels][..],
            Direction::Egress => &others,
        };
        let mut policies = Vec::new();
        for policy in isolating.filter(|policy| policy.selects(labels)) {
            let has_peer = |peer: &Peer| match &peer.ip_block {
                Some(block) => is_in_block(addr, block),
                None => {
                    let selector = PeerSelector::new(policy, peer);
                    others
                        .iter()
                        .any(|other| selector.selects(other, &self.namespaces))
                }
            };
            let has_port = |port: &Port| is_to_port(packet, port, listeners);
            let allows = |(peers, ports): (&[Peer], &[Port])| {
                (peers.is_empty() || peers.iter().any(has_peer))
                    && (ports.is_empty() || ports.iter().any(has_port))
            };
            if policy.spec.rules(direction).into_iter().any(allows) {
                return None;
            }
            policies.push(policy.id.clone());
        }
        (!policies.is_empty()).then(|| denied(policies))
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
            Some(Number::Number(first)) => {
                (*first..=port.end_port.unwrap_or(*first)).contains(&number)
            }
            Some(Number::Name(name)) => listeners
                .iter()
                .any(|labels| named_port(labels, name, protocol) == Some(number)),
        }
}

#[cfg(test)]
mod tests;
