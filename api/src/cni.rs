//! What the CNI plugin and podman's driver tell the router of an attachment beyond its addresses and names.
//!
//! It travels among the engine's labels, so it is saved with the attachment and goes with it. The plugin removes these
//! labels from those that the engine reports, and the router heeds them only under the ids of attachments: an image
//! cannot set them.

use std::fmt;
use std::net::IpAddr;

use crate::ContainerId;
use crate::service::Protocol;

/// What the id of an attachment begins with: `cni:NETWORK:CONTAINER:INTERFACE`.
pub const PREFIX: &str = ContainerId::CNI_PREFIX;
/// The label with the [`PortMapping`]s that the host publishes, separated by commas.
pub const PORT_MAPPINGS_LABEL: &str = "weft.port-mappings";
/// The label with the keys of the network's configuration that were not obeyed.
pub const NOT_OBEYED_LABEL: &str = "weft.not-obeyed";

impl ContainerId {
    /// Whether this is the id of an attachment by CNI or by podman's driver.
    pub fn is_cni(&self) -> bool {
        self.as_str().starts_with(PREFIX)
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
