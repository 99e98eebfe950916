//! The ports that Docker publishes on a host. Policies hold for their clients, so the router must know them.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use weft_wire::Protocol;

use crate::ContainerId;

/// The label in which a router tells other hosts the ports that Docker publishes for a container, as JSON.
pub const DOCKER_PORTS_LABEL: &str = "weft.docker-ports";

/// The ports that Docker publishes for one container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DockerPorts {
    /// The ids under which the router may have a record of the container.
    pub records: Vec<ContainerId>,
    /// The container's published ports.
    pub ranges: Vec<PortRange>,
}

/// Consecutive ports of a host that lead to consecutive ports of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortRange {
    /// The protocol of the ports.
    pub protocol: Protocol,
    /// The host's address and its first port. An unspecified address stands for all of its IP version.
    pub at: SocketAddr,
    /// The container's first port.
    pub target: u16,
    /// The number of further ports.
    pub more: u16,
}

impl PortRange {
    /// Creates the range of one port.
    pub const fn single(protocol: Protocol, at: SocketAddr, target: u16) -> Self {
        Self { protocol, at, target, more: 0 }
    }

    /// Joins single ports into ranges. A media server may publish thousands.
    pub fn join(ports: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut ports = Vec::from_iter(ports);
        ports.sort_unstable();
        ports.dedup_by(|next, range| {
            let offset = range.more.saturating_add(1);
            let follows = range.nth(offset) == Some(*next);
            if follows {
                range.more = offset;
            }
            follows
        });
        ports
    }

    /// Returns the single ports of the range.
    pub fn each(self) -> impl Iterator<Item = Self> {
        (0..=self.more).map_while(move |offset| self.nth(offset))
    }

    /// Returns the host's ports.
    pub fn ports(self) -> RangeInclusive<u16> {
        self.at.port()..=self.at.port().saturating_add(self.more)
    }

    /// Returns the container's ports.
    pub fn targets(self) -> RangeInclusive<u16> {
        self.target..=self.target.saturating_add(self.more)
    }

    /// Returns the host's address, unless the ports are published at all of them.
    pub fn address(self) -> Option<IpAddr> {
        Some(self.at.ip()).filter(|addr| !addr.is_unspecified())
    }

    /// Returns the container's port for a client that calls this address of the host, if the range has that port.
    pub fn target_of(self, called: SocketAddr) -> Option<u16> {
        let is_at = self.address().map_or(self.at.is_ipv4() == called.is_ipv4(), |addr| addr == called.ip());
        if !is_at || !self.ports().contains(&called.port()) {
            return None;
        }
        self.target.checked_add(called.port() - self.at.port())
    }

    /// Reads a container's ranges from the label [`DOCKER_PORTS_LABEL`].
    pub fn of_labels(labels: &BTreeMap<String, String>) -> Vec<Self> {
        labels.get(DOCKER_PORTS_LABEL).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
    }

    fn nth(self, offset: u16) -> Option<Self> {
        let at = SocketAddr::new(self.at.ip(), self.at.port().checked_add(offset)?);
        Some(Self::single(self.protocol, at, self.target.checked_add(offset)?))
    }
}

/// Formats the host's side, such as `5432/tcp` or `192.0.2.1:7000-7010/udp`.
impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address() {
            Some(_) => write!(f, "{}", self.at)?,
            None => write!(f, "{}", self.at.port())?,
        }
        if self.more > 0 {
            write!(f, "-{}", self.ports().end())?;
        }
        write!(f, "/{}", self.protocol)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ports_that_are_consecutive_on_both_sides_are_joined() {
        let single = |at: &str, target| PortRange::single(Protocol::Udp, at.parse().unwrap(), target);
        let ports = [
            single("0.0.0.0:7000", 80),
            single("0.0.0.0:7001", 81),
            single("0.0.0.0:7002", 82),
            single("0.0.0.0:7003", 90),
            single("192.0.2.1:7004", 91),
            single("[::]:65535", 65535),
        ];
        let ranges = PortRange::join(ports.into_iter().rev());
        let texts = Vec::from_iter(ranges.iter().map(ToString::to_string));
        assert_eq!(texts, ["7000-7002/udp", "7003/udp", "192.0.2.1:7004/udp", "65535/udp"]);
        assert!(ranges.iter().flat_map(|range| range.each()).eq(ports));
    }

    #[test]
    fn a_range_leads_on_only_its_own_addresses_and_ports() {
        let range = PortRange { more: 2, ..PortRange::single(Protocol::Tcp, "0.0.0.0:7000".parse().unwrap(), 80) };
        let target = |called: &str| range.target_of(called.parse().unwrap());
        assert_eq!(target("192.0.2.1:7002"), Some(82));
        assert_eq!(target("192.0.2.1:7003"), None);
        assert_eq!(target("[2001:db8::1]:7000"), None);
    }
}
