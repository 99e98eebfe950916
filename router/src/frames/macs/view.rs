//! The state that forwarding decisions are based on.

use std::net::{IpAddr, Ipv4Addr};

use weft_wire::PeerName;

use super::owners::Owners;
use super::table::MacView;

/// The state that the forwarding decision for a frame is based on.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    /// Our own name.
    pub us: PeerName,
    /// The location of each MAC.
    pub macs: &'a MacView,
    /// The owners of the published addresses.
    pub owners: &'a Owners,
    /// The address of the resolver (usually 169.254.67.83), which each host's bridge has for itself.
    pub dns: Ipv4Addr,
    /// The addresses that local containers use although another container holds them, sorted.
    pub conflicts: &'a [IpAddr],
}
