//! Decides on the clients of the ports that Docker publishes.
//!
//! Each such client is outside, even if it is a container. So only its address can matter, by the `ipBlock`s.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use weft_api::Cidr;
use weft_api::docker_ports::PortRange;

use super::{Denied, OtherEnd, Verdicts};
use crate::policy::{Direction, Policy, PolicyContainer, PolicyProtocol};

/// The subnets that policies tell apart at one port, each with whether its clients are admitted. The longest prefix
/// that has a client decides.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Clients(BTreeMap<(Reverse<u8>, Cidr), bool>);

impl Clients {
    /// Returns the subnets in the order in which they must be tried.
    pub(crate) fn by_subnet(&self) -> impl Iterator<Item = (Cidr, bool)> {
        self.0.iter().map(|((_, subnet), is_admitted)| (*subnet, *is_admitted))
    }

    pub(crate) fn are_all_admitted(&self) -> bool {
        self.0.values().all(|is_admitted| *is_admitted)
    }
}

impl Verdicts {
    /// Returns the reason why a container denies a client that a published port leads to its `port`, if it does.
    pub fn judge_client(
        &self,
        container: &PolicyContainer,
        client: IpAddr,
        port: (PolicyProtocol, u16),
    ) -> Option<Denied> {
        let client = OtherEnd::outside(Cidr::of(client, u8::MAX));
        self.decide(container, self.policies.iter(), Direction::Ingress, &client, Some(port))
    }

    /// Returns those of a container's published ports at which its policies admit no client at all.
    pub fn closed_ports(&self, container: &PolicyContainer, ranges: &[PortRange]) -> Vec<PortRange> {
        let mut ports = self.clients_of_ports(container, ranges);
        ports.retain(|(_, clients)| clients.by_subnet().all(|(_, is_admitted)| !is_admitted));
        ports.into_iter().map(|(range, _)| range).collect()
    }

    /// Splits a container's published ports into ranges with the same clients. Returns none unless the container is
    /// isolated for ingress. Ports at a loopback address are left out, since only the host itself can call them.
    pub(crate) fn clients_of_ports(
        &self,
        container: &PolicyContainer,
        ranges: &[PortRange],
    ) -> Vec<(PortRange, Clients)> {
        let isolating = self.policies.iter().filter(|policy| {
            policy.isolates_container(container.labels.as_ref(), Direction::Ingress, &self.namespaces)
        });
        let policies: Vec<&Policy> = isolating.collect();
        if policies.is_empty() {
            return Vec::new();
        }

        let rules = policies.iter().flat_map(|policy| policy.rules(Direction::Ingress));
        let blocks = rules.flat_map(|rule| rule.peers).filter_map(|peer| peer.ip_block.as_ref());
        let named = blocks.flat_map(|block| block.except.iter().chain([&block.cidr])).map(|cidr| cidr.subnet());
        let everybody = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()].map(|addr| Cidr::of(addr, 0));
        let subnets: BTreeSet<Cidr> = named.chain(everybody).collect();

        let mut groups = BTreeMap::<Clients, Vec<PortRange>>::new();
        for port in ranges.iter().filter(|range| !range.at.ip().is_loopback()).flat_map(|range| range.each()) {
            let target = Some((port.protocol.into(), port.target));
            let verdicts = subnets.iter().map(|&subnet| {
                let client = OtherEnd::outside(subnet);
                let denial = self.decide(container, policies.iter().copied(), Direction::Ingress, &client, target);
                ((Reverse(subnet.prefix()), subnet), denial.is_none())
            });
            groups.entry(Clients(verdicts.collect())).or_default().push(port);
        }
        let mut split = Vec::new();
        for (clients, ports) in groups {
            split.extend(PortRange::join(ports).into_iter().map(|range| (range, clients.clone())));
        }
        split
    }
}
