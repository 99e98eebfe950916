//! The largest policies that weft accepts, each grown in one dimension until one step more is refused.

use std::net::IpAddr;

use crate::tasks::probes::PORTS;

use super::{Cidr, Peer, Policy, Port, Rule, Selector};

impl Policy {
    /// Returns the largest policy of each shape that `is_accepted` accepts. Two allow all addresses of a family but
    /// `excepted`, and the third admits only `excepted`. That address comes last in each list, so a truncated list
    /// shows.
    pub fn largest(excepted: [IpAddr; 2], is_accepted: impl Fn(&Self) -> bool) -> Vec<Self> {
        let shapes: [fn([IpAddr; 2], u16) -> Rule; 3] = [many_ipv4_exceptions, many_ipv6_exceptions, many_pairs];
        let mut largest = Vec::new();
        for (shape, direction) in shapes.into_iter().zip([super::INGRESS, super::EGRESS, super::INGRESS]) {
            let growing = (1..).map(|size| Self::with_rule(direction, shape(excepted, size)));
            largest.push(growing.take_while(&is_accepted).last().unwrap());
        }
        largest
    }

    fn with_rule(direction: usize, rule: Rule) -> Self {
        let mut policy = Self {
            namespace: "default",
            selector: Selector { labels: [].into(), expressions: Vec::new() },
            types: [false; 2],
            rules: Default::default(),
        };
        policy.types[direction] = true;
        policy.rules[direction].push(rule);
        policy
    }
}

fn many_ipv4_exceptions([excepted, _]: [IpAddr; 2], size: u16) -> Rule {
    all_except((0..size).map(unused_ipv4), excepted)
}

fn many_ipv6_exceptions([_, excepted]: [IpAddr; 2], size: u16) -> Rule {
    let unused = (0..size).map(|number| Cidr::around([number, 0, 0, 0, 0, 0, 0, 0].into(), 112));
    all_except(unused, excepted)
}

fn all_except(unused: impl Iterator<Item = Cidr>, excepted: IpAddr) -> Rule {
    let block =
        Peer::Block { cidr: Cidr::around(excepted, 128), except: unused.chain([Cidr::around(excepted, 0)]).collect() };
    Rule { peers: vec![block], ports: Vec::new() }
}

/// Returns a rule with as many peers as ports. Only the last pair concerns the pods: it admits `peer` at one port.
fn many_pairs([peer, _]: [IpAddr; 2], size: u16) -> Rule {
    let subnets = (0..size).map(unused_ipv4).chain([Cidr::around(peer, 0)]);
    let ports = (1..=size).chain([PORTS[0]]);
    Rule {
        peers: subnets.map(|cidr| Peer::Block { cidr, except: Vec::new() }).collect(),
        ports: ports.map(|port| ("UDP", Port::Number(port))).collect(),
    }
}

/// Returns a subnet that contains no pod or host of the test.
fn unused_ipv4(number: u16) -> Cidr {
    let [high, low] = number.to_be_bytes();
    Cidr::around([1 + high, low, 0, 0].into(), 16)
}
