//! The layout of a lab: its nodes, their names and their addresses on the virtual LAN.
//!
//! Everything derives from two numbers, so every process of a lab can compute the whole layout. Hosts are `host1`,
//! `host2`, …; containers are numbered consecutively across all hosts (`c1`, `c2`, …); the virtual LAN itself is the
//! node `lan`.

use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_with::{DeserializeFromStr, SerializeDisplay};

/// The size of a lab.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::Args, Serialize, Deserialize)]
pub(crate) struct Layout {
    /// How many hosts to emulate, 1 to 64
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub(crate) hosts: u16,
    /// How many containers on each host, 0 to 16
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(0..=16))]
    pub(crate) containers: u16,
}

impl Layout {
    /// Returns all hosts of the lab, in order.
    pub(crate) fn hosts(self) -> impl Iterator<Item = Node> {
        (1..=self.hosts).map(Node::Host)
    }

    /// Returns all containers of the lab, in order.
    pub(crate) fn containers(self) -> impl Iterator<Item = Node> {
        (1..=self.hosts * self.containers).map(Node::Container)
    }

    /// Returns the containers of host number `host`.
    pub(crate) fn containers_of(self, host: u16) -> impl Iterator<Item = Node> {
        let first = host.saturating_sub(1) * self.containers + 1;
        (first..first + self.containers).map(Node::Container)
    }

    /// Returns whether the lab has this node.
    pub(crate) fn has(self, node: Node) -> bool {
        match node {
            Node::Lan => true,
            Node::Host(number) => (1..=self.hosts).contains(&number),
            Node::Container(number) => (1..=self.hosts * self.containers).contains(&number),
        }
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.hosts {
            1 => write!(f, "host1")?,
            hosts => write!(f, "host1 to host{hosts}")?,
        }
        match self.hosts * self.containers {
            0 => write!(f, ", no containers"),
            1 => write!(f, ", c1"),
            containers => write!(f, ", c1 to c{containers}"),
        }
    }
}

/// A part of a lab with its own namespaces, in which commands can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, SerializeDisplay, DeserializeFromStr)]
pub(crate) enum Node {
    /// The virtual LAN: its bridge and the hosts' ports, named like the hosts.
    Lan,
    /// An emulated host, counted from 1.
    Host(u16),
    /// A container, counted from 1 over all hosts.
    Container(u16),
}

impl Node {
    /// Returns a host's address on the virtual LAN, or `None` for other nodes. RFC 2544 reserves 198.18.0.0/15 for
    /// tests.
    pub(crate) fn address(self) -> Option<Ipv4Addr> {
        match self {
            Self::Host(number) => u8::try_from(number).ok().map(|last| Ipv4Addr::new(198, 18, 0, last)),
            Self::Lan | Self::Container(_) => None,
        }
    }
}

/// Length of the prefix of the virtual LAN.
pub(crate) const LAN_PREFIX_LEN: u8 = 24;

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lan => f.pad("lan"),
            Self::Host(number) => f.pad(&format!("host{number}")),
            Self::Container(number) => f.pad(&format!("c{number}")),
        }
    }
}

impl FromStr for Node {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let node = if text == "lan" {
            Some(Self::Lan)
        } else if let Some(digits) = text.strip_prefix("host") {
            parse_number(digits).map(Self::Host)
        } else {
            text.strip_prefix('c').and_then(parse_number).map(Self::Container)
        };
        node.ok_or_else(|| {
            format!("{text:?} is not part of a lab: give a host (host1, host2, …), a container (c1, c2, …) or lan")
        })
    }
}

/// Parses the number in a node's name, which has neither a sign nor a leading zero.
fn parse_number(digits: &str) -> Option<u16> {
    if digits.starts_with('0') || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAB: Layout = Layout { hosts: 3, containers: 2 };

    #[test]
    fn containers_are_numbered_consecutively_across_hosts() {
        let of = |host| LAB.containers_of(host).map(|c| c.to_string()).collect::<Vec<_>>();
        assert_eq!(of(1), ["c1", "c2"]);
        assert_eq!(of(3), ["c5", "c6"]);
        assert_eq!(LAB.containers().count(), 6);
    }

    #[test]
    fn a_lab_may_have_no_containers() {
        let lab = Layout { hosts: 2, containers: 0 };
        assert_eq!(lab.containers().count(), 0);
        assert_eq!(lab.containers_of(2).count(), 0);
        assert!(!lab.has(Node::Container(1)));
    }

    #[test]
    fn a_layout_is_displayed_as_ranges_of_nodes() {
        let describe = |hosts, containers| Layout { hosts, containers }.to_string();
        assert_eq!(describe(3, 2), "host1 to host3, c1 to c6");
        assert_eq!(describe(1, 1), "host1, c1");
        assert_eq!(describe(2, 0), "host1 to host2, no containers");
    }

    #[test]
    fn node_names_round_trip_and_malformed_ones_are_rejected() {
        for node in [Node::Lan, Node::Host(1), Node::Host(64), Node::Container(12)] {
            assert_eq!(node.to_string().parse(), Ok(node));
        }
        for text in ["", "host", "host0", "host01", "c", "c-1", "c+1", "lan1", "x1", "host99999"] {
            assert!(text.parse::<Node>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_layout_has_only_the_nodes_within_its_size() {
        assert!(LAB.has(Node::Lan) && LAB.has(Node::Host(3)) && LAB.has(Node::Container(6)));
        assert!(!LAB.has(Node::Host(4)) && !LAB.has(Node::Container(7)) && !LAB.has(Node::Host(0)));
    }

    #[test]
    fn only_hosts_have_a_lan_address() {
        assert_eq!(Node::Host(3).address(), Some(Ipv4Addr::new(198, 18, 0, 3)));
        assert_eq!(Node::Container(3).address(), None);
    }
}
