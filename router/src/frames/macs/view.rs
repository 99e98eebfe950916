//! The state that forwarding decisions are based on.

use std::net::{IpAddr, Ipv4Addr};

use weft_wire::PeerName;

use super::owners::Owners;
use super::table::MacView;

/// What a decision rests on.
#[derive(Debug, Clone, Copy)]
pub struct View<'a> {
    /// Our own name.
    pub us: PeerName,
    /// Where each MAC is.
    pub macs: &'a MacView,
    /// Which host may use which address.
    pub owners: &'a Owners,
    /// The address of the resolver (usually 169.254.67.83), which each host's bridge has for itself.
    pub dns: Ipv4Addr,
    /// Addresses local containers use although another container holds them; sorted.
    pub conflicts: &'a [IpAddr],
}
