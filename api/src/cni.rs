//! What the CNI plugin and podman's driver tell the router of an attachment beyond its addresses and names.
//!
//! The state file, and plugins of release 0.2.0, have it among the engine's labels. The router heeds these labels only
//! under the ids of attachments, and the plugin removes them from those that the engine reports: an image cannot set them.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use crate::ContainerId;
use crate::policy::MAX_LABEL;
use crate::service::Protocol;

/// What the id of an attachment begins with: `cni:NETWORK:CONTAINER:INTERFACE`.
pub const PREFIX: &str = ContainerId::CNI_PREFIX;
/// The label with the [`PortMapping`]s that the host publishes, separated by commas.
pub const PORT_MAPPINGS_LABEL: &str = "weft.port-mappings";
/// The label with the keys of the network's configuration that were not obeyed.
pub const NOT_OBEYED_LABEL: &str = "weft.not-obeyed";

/// What an attachment asks of its host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CniSettings {
    /// The host's ports that lead to the container.
    pub ports: Vec<PortMapping>,
    /// The keys of the network's configuration that were ignored, separated by commas.
    pub ignored_keys: String,
}

impl CniSettings {
    /// The settings of an attachment with these ports and ignored keys.
    pub fn new(ports: Vec<PortMapping>, ignored_keys: &[String]) -> Self {
        Self { ports, ignored_keys: ignored_keys.join(", ") }
    }

    /// Takes the settings out of an engine's labels.
    pub fn take(labels: &mut BTreeMap<String, String>) -> Self {
        let ports = labels.remove(PORT_MAPPINGS_LABEL).unwrap_or_default();
        let ignored_keys = labels.remove(NOT_OBEYED_LABEL).unwrap_or_default();
        Self { ports: PortMapping::parse_all(&ports).collect(), ignored_keys }
    }

    /// Puts the settings among an engine's labels, in place of any that are there.
    pub fn write(&self, labels: &mut BTreeMap<String, String>) {
        for (label, value) in [(PORT_MAPPINGS_LABEL, self.ports_text()), (NOT_OBEYED_LABEL, self.ignored_keys.clone())]
        {
            labels.remove(label);
            if !value.is_empty() {
                labels.insert(label.to_owned(), value);
            }
        }
    }

    /// Refuses more ports than the router publishes, or than the state file takes.
    ///
    /// # Errors
    /// The text says how many a container can have.
    pub fn check(&self) -> Result<(), String> {
        let count: usize = self.ports.iter().map(|mapping| usize::from(mapping.count)).sum();
        if count > PortMapping::MAX_PORTS || PORT_MAPPINGS_LABEL.len() + self.ports_text().len() > MAX_LABEL {
            let most = PortMapping::MAX_PORTS;
            return Err(format!("too many ports are published: a container can have {most}, in about 40 ranges"));
        }
        Ok(())
    }

    fn ports_text(&self) -> String {
        Vec::from_iter(self.ports.iter().map(PortMapping::to_string)).join(",")
    }
}

/// Consecutive ports of the host that lead to a container, written as `tcp/ADDRESS/8080/80/1`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PortMapping {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The host's address; an unspecified one stands for all of its family, and none for all.
    pub host_addr: Option<IpAddr>,
    /// The host's first port.
    pub host_port: u16,
    /// The container's first port.
    pub container_port: u16,
    /// The number of ports.
    pub count: u16,
}

impl PortMapping {
    /// The most ports that one attachment publishes. Each takes rules of its own.
    pub const MAX_PORTS: usize = 1024;

    /// The mappings in the value of [`PORT_MAPPINGS_LABEL`]; what is none is left out.
    pub fn parse_all(text: &str) -> impl Iterator<Item = Self> {
        text.split(',').filter_map(|one| {
            let mut parts = one.split('/');
            let protocol = match parts.next()? {
                "tcp" => Protocol::Tcp,
                "udp" => Protocol::Udp,
                _ => return None,
            };
            let host_addr = Some(parts.next()?).filter(|addr| !addr.is_empty());
            Some(Self {
                protocol,
                host_addr: host_addr.map(str::parse).transpose().ok()?,
                host_port: parts.next()?.parse().ok()?,
                container_port: parts.next()?.parse().ok()?,
                count: parts.next()?.parse().ok()?,
            })
        })
    }

    /// Each port of the host with the container's.
    pub fn ports(self) -> impl Iterator<Item = (u16, u16)> {
        let pairs = (self.host_port..=u16::MAX).zip(self.container_port..=u16::MAX);
        pairs.take(self.count.into())
    }
}

weft_wire::serde_as_text!(PortMapping);

impl FromStr for PortMapping {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mapping = Self::parse_all(text).next().filter(|_| !text.contains(','));
        mapping.ok_or_else(|| format!("{text:?} is not a port mapping, such as tcp//8080/80/1"))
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
    fn mappings_are_read_as_written_and_end_with_the_last_port() {
        let text = "tcp//8080/80/1,udp/::1/65534/53/9";
        let read: Vec<_> = PortMapping::parse_all(&format!("x,{text},tcp/x/1/1/1")).collect();
        assert_eq!(format!("{},{}", read[0], read[1]), text);
        assert_eq!(read.len(), 2);
        assert!(read[1].ports().eq([(65534, 53), (65535, 54)]));
    }
}
