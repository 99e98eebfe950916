//! The settings that the CNI plugin and podman's driver send for an attachment, beyond its addresses and names.
//!
//! The state file stores them among the engine's labels. The router reads these labels only for the ids of CNI
//! attachments, and removes them from the labels that an engine reports, so an image cannot set them.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde_with::{DeserializeFromStr, SerializeDisplay};

use crate::ContainerId;
use crate::policy::MAX_LABEL;
use crate::service::Protocol;

/// The prefix of a CNI attachment's id, which has the form `cni:NETWORK:CONTAINER:INTERFACE`.
pub const PREFIX: &str = ContainerId::CNI_PREFIX;
/// The label with the [`PortMapping`]s that the host publishes, separated by commas.
pub const PORT_MAPPINGS_LABEL: &str = "weft.port-mappings";
/// The label that lists the keys of the CNI network's configuration that the plugin ignored.
pub const NOT_OBEYED_LABEL: &str = "weft.not-obeyed";

/// The published ports and ignored configuration keys of a CNI attachment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CniSettings {
    /// The host's ports that lead to the container.
    pub ports: Vec<PortMapping>,
    /// The keys of the network's configuration that were ignored, separated by commas.
    pub ignored_keys: String,
}

impl CniSettings {
    /// Creates the settings of an attachment with these ports and ignored keys.
    pub fn new(ports: Vec<PortMapping>, ignored_keys: &[String]) -> Self {
        Self { ports, ignored_keys: ignored_keys.join(", ") }
    }

    /// Removes the labels that hold the settings from an engine's labels, and returns the settings.
    pub fn take(labels: &mut BTreeMap<String, String>) -> Self {
        let ports = labels.remove(PORT_MAPPINGS_LABEL).unwrap_or_default();
        let ignored_keys = labels.remove(NOT_OBEYED_LABEL).unwrap_or_default();
        Self { ports: PortMapping::parse_all(&ports).collect(), ignored_keys }
    }

    /// Stores the settings in an engine's labels, replacing any earlier settings.
    pub fn write(&self, labels: &mut BTreeMap<String, String>) {
        for (label, value) in [(PORT_MAPPINGS_LABEL, self.ports_text()), (NOT_OBEYED_LABEL, self.ignored_keys.clone())]
        {
            labels.remove(label);
            if !value.is_empty() {
                labels.insert(label.to_owned(), value);
            }
        }
    }

    /// Checks that the published ports are within [`PortMapping::MAX_PORTS`] and fit into one label of the state file.
    ///
    /// # Errors
    /// There are too many ports. The message states the limit.
    pub fn check(&self) -> Result<(), String> {
        let count: usize = self.ports.iter().map(|mapping| usize::from(mapping.count)).sum();
        if count > PortMapping::MAX_PORTS || PORT_MAPPINGS_LABEL.len() + self.ports_text().len() > MAX_LABEL {
            let limit = PortMapping::MAX_PORTS;
            return Err(format!("too many ports are published: a container can have {limit}, in about 40 ranges"));
        }
        Ok(())
    }

    fn ports_text(&self) -> String {
        Vec::from_iter(self.ports.iter().map(PortMapping::to_string)).join(",")
    }
}

/// Consecutive ports of the host that lead to a container, written as `tcp/ADDRESS/8080/80/1`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, SerializeDisplay, DeserializeFromStr)]
pub struct PortMapping {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The host address that the ports are published on. An unspecified address stands for all addresses of its family,
    /// and `None` for all addresses.
    pub host_addr: Option<IpAddr>,
    /// The host's first port.
    pub host_port: u16,
    /// The container's first port.
    pub container_port: u16,
    /// The number of ports.
    pub count: u16,
}

impl PortMapping {
    /// The maximum number of ports that one attachment publishes. It is limited because each port needs its own rules.
    pub const MAX_PORTS: usize = 1024;

    /// Parses the value of [`PORT_MAPPINGS_LABEL`], skipping invalid mappings.
    pub fn parse_all(text: &str) -> impl Iterator<Item = Self> {
        text.split(',').filter_map(Self::parse_one)
    }

    fn parse_one(text: &str) -> Option<Self> {
        let mut parts = text.split('/');
        let protocol = match parts.next()? {
            "tcp" => Protocol::Tcp,
            "udp" => Protocol::Udp,
            _ => return None,
        };
        let host_addr = match parts.next()? {
            "" => None,
            addr => Some(addr.parse().ok()?),
        };
        Some(Self {
            protocol,
            host_addr,
            host_port: parts.next()?.parse().ok()?,
            container_port: parts.next()?.parse().ok()?,
            count: parts.next()?.parse().ok()?,
        })
    }

    /// Returns each pair of a host port and the container port that it leads to.
    pub fn ports(self) -> impl Iterator<Item = (u16, u16)> {
        let pairs = (self.host_port..=u16::MAX).zip(self.container_port..=u16::MAX);
        pairs.take(self.count.into())
    }
}

impl FromStr for PortMapping {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match Self::parse_one(text) {
            Some(mapping) if !text.contains(',') => Ok(mapping),
            Some(_) | None => Err(format!("{text:?} is not a port mapping, such as tcp//8080/80/1")),
        }
    }
}

impl fmt::Display for PortMapping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addr = self.host_addr.map(|addr| addr.to_string());
        write!(f, "{}/{}/", self.protocol, addr.unwrap_or_default())?;
        write!(f, "{}/{}/{}", self.host_port, self.container_port, self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_port_mappings_round_trip_and_stop_at_port_65535() {
        let text = "tcp//8080/80/1,udp/::1/65534/53/9";
        let read: Vec<_> = PortMapping::parse_all(&format!("x,{text},tcp/x/1/1/1")).collect();
        assert_eq!(format!("{},{}", read[0], read[1]), text);
        assert_eq!(read.len(), 2);
        assert!(read[1].ports().eq([(65534, 53), (65535, 54)]));
    }
}
