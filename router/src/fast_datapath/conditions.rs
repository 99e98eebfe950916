//! The preconditions of the fast datapath to a peer, and the messages shown when one is not met.

use std::net::IpAddr;

use crate::ConnId;

/// The properties of a connection that decide whether the fast datapath can be used.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Conditions {
    pub(crate) conn: ConnId,
    /// The source address of the peer's datagrams, once that is proven.
    pub(crate) addr: Option<IpAddr>,
    /// True if we trust the underlay between the two hosts (`--trusted-subnets`).
    pub(crate) we_trust: bool,
    /// True if the peer trusts the underlay between the two hosts.
    pub(crate) they_trust: bool,
    pub(crate) our_mtu: u16,
    pub(crate) their_mtu: u16,
    /// True if the link is established, so that frames may flow at all.
    pub(crate) established: bool,
    /// True if the link is so bad that frames take another route.
    pub(crate) is_avoided: bool,
}

/// The UDP port of our VXLAN interface, or the reason why there is none.
pub(crate) type Support = Result<u16, String>;

/// The reason why frames go sealed through the routers, and not through the kernels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum WhySealed {
    /// Neither end asked for the fast datapath.
    Unasked,
    Unsupported(String),
    UntrustedHere,
    UntrustedThere,
    Ipv6,
    Avoided,
    Mtu(u16, u16),
    Refused(String),
    Waiting,
    Silent {
        mtu: u16,
        port: u16,
    },
}

impl WhySealed {
    /// Returns the reason as text for the user; `None` if neither end asked for the fast datapath.
    pub(super) fn text(&self) -> Option<String> {
        Some(match self {
            Self::Unasked => return None,
            Self::Unsupported(why) => why.clone(),
            Self::UntrustedHere => {
                "trusted by the peer only: launch with the subnet in --trusted-subnets here too".to_owned()
            }
            Self::UntrustedThere => {
                "trusted by us only: launch with the subnet in --trusted-subnets there too".to_owned()
            }
            Self::Ipv6 => "the hosts must reach each other by IPv4 for that".to_owned(),
            Self::Avoided => "a detour is better than the direct path".to_owned(),
            Self::Mtu(ours, theirs) => format!("--mtu is {ours} here and {theirs} there"),
            Self::Refused(why) => format!("peer says: {why}"),
            Self::Waiting => "not proven yet".to_owned(),
            Self::Silent { mtu, port } => format!(
                "frames of {mtu} bytes do not get through: is UDP port {port} open, and the path wide enough for {} bytes?",
                mtu.saturating_add(VXLAN_OVERHEAD)
            ),
        })
    }
}

/// Returns the first precondition of the fast datapath that is not met, if any.
pub(super) fn obstacle(conditions: &Conditions, support: &Support) -> Option<WhySealed> {
    match (conditions.we_trust, conditions.they_trust) {
        (false, false) => return Some(WhySealed::Unasked),
        (false, true) => return Some(WhySealed::UntrustedHere),
        (true, false) => return Some(WhySealed::UntrustedThere),
        (true, true) => {}
    }
    if let Err(why) = support {
        return Some(WhySealed::Unsupported(why.clone()));
    }
    if matches!(conditions.addr, Some(IpAddr::V6(_))) {
        return Some(WhySealed::Ipv6);
    }
    if conditions.is_avoided {
        return Some(WhySealed::Avoided);
    }
    if conditions.our_mtu != conditions.their_mtu {
        return Some(WhySealed::Mtu(conditions.our_mtu, conditions.their_mtu));
    }
    None
}

/// VXLAN encapsulation overhead in bytes: Ethernet, VXLAN, UDP and IPv4 headers.
const VXLAN_OVERHEAD: u16 = 14 + 8 + 8 + 20;
