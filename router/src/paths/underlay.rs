//! What this host knows about the networks that its paths lead through.

use std::net::IpAddr;

use weft_wire::Subnet;

/// The subnets that decide between equally near addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Underlay {
    pub(crate) trusted: Vec<Subnet>,
    pub(crate) tunnels: Vec<Subnet>,
}

impl Underlay {
    pub(crate) fn is_trusted(&self, ip: IpAddr) -> bool {
        self.trusted.iter().any(|subnet| subnet.contains(ip.into()))
    }

    pub(crate) fn is_tunnel(&self, ip: IpAddr) -> bool {
        self.tunnels.iter().any(|subnet| subnet.contains(ip.into()))
    }
}
