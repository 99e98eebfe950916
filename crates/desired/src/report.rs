//! What the driver tells the peer: how far the desired state is in force, and what it observes on the host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use thiserror::Error;
use weft_api::Cidr;
use weft_wire::{MacAddr, NetworkKey};

use crate::{LinkNames, Part};

/// News from the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Report {
    /// A part was reconciled with a new version, or its trouble has changed.
    Applied(Applied),
    /// The links of a network are up, or cannot be made. Precedes the [`Report::Applied`] of the version that asked.
    Network(NetworkKey, Result<LinkNames, String>),
    /// The host's addresses on all links.
    Addresses(Vec<Cidr>),
    /// Which of them other hosts may use.
    Cards(Cards),
    /// The host's ends of containers' interfaces.
    Ports(Ports),
    /// Containers' interfaces to networks that are not weft's, by the containers' ports.
    OtherLinks(BTreeMap<String, Vec<OtherLink>>),
    /// The gateways that this host may carry, by name.
    Gateways(BTreeMap<String, GatewayStatus>),
    /// The number of the port behind which a bridge has learned a MAC that the peer asked about.
    Learned(NetworkKey, MacAddr, Option<u32>),
    /// A frame from the VXLAN that looks like a probe.
    VxlanProbe(Vec<u8>),
    /// How full a table of tracked flows is, in percent.
    Tracking(Tracker, u8),
}

/// The host's addresses, by what their links lead to. Those of engines' private bridges are in neither list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cards {
    /// Those at which other hosts may reach this one.
    pub underlay: Vec<IpAddr>,
    /// Those on weft's own bridges.
    pub overlay: Vec<IpAddr>,
}

weft_wire::labelled! {
    /// Whose table of tracked flows is meant.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Tracker {
        /// That of the host itself.
        Host = "host",
        /// The fullest among those of its containers.
        Containers = "containers",
    }
}

/// The outcome of reconciling a part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The part.
    pub part: Part,
    /// The version that was reconciled. Earlier ones may have been skipped.
    pub version: u64,
    /// What is not as desired; the driver keeps trying.
    pub trouble: Vec<Trouble>,
}

/// Something that is not as desired.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Trouble {
    /// What it concerns.
    pub subject: Subject,
    /// Why, and what to do about it.
    pub why: String,
}

/// What a [`Trouble`] concerns.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The part as a whole, or something that its text names.
    Host,
    /// An exposed address, or the rules that an exposed host needs.
    Exposed,
    /// The connection tracking of a container.
    Tracking,
    /// The policy, service or gateway of this name, and no other.
    Object(String),
    /// The gateway routes of the container behind this port.
    Routes(String),
    /// The table of services of the container behind this port.
    Services(String),
}

/// The host's ends of containers' interfaces, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ports {
    /// The version of [`Part::Containers`] before they were listed. The list says nothing about ports added later.
    pub version: u64,
    /// Those that exist.
    pub present: BTreeSet<String>,
    /// Those that the driver would make again if they were deleted, or that went a moment ago and may be replaced.
    pub restorable: BTreeSet<String>,
    /// The ids of the containers that all these are noted for.
    pub containers: BTreeSet<String>,
    /// Those that pass BIG TCP packets whole.
    pub big_tcp: BTreeSet<String>,
}

/// An interface by which a container sends and receives without passing a bridge of weft's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherLink {
    /// The host's bridge that it leads to, or else its name in the container.
    pub network: String,
    /// Its first address.
    pub address: Cidr,
}

/// A gateway's status on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayStatus {
    /// Why this host cannot carry it, if so.
    pub trouble: Option<GatewayTrouble>,
    /// Whether the host has its addresses.
    pub has_address: bool,
    /// Whether another machine answers for the outer address too.
    pub is_contested: bool,
}

/// Why a host cannot carry a gateway, or should not.
///
/// Gossip and the handover carry the text, and the hosts of release 0.2.0 act on it, so it must not be reworded. Earlier
/// releases take each trouble for a reason not to carry the gateway.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum GatewayTrouble {
    /// The host can carry it, but any host with a route of its own to the destination is preferred.
    #[error("{}", LAST_RESORT)]
    LastResort,
    /// The host has found the outer address in use.
    #[error("{}{place}{}", IN_USE, IN_USE_REMEDY)]
    AddressInUse {
        /// The address and the link, as in `192.0.2.9 on eth0`.
        place: String,
    },
    /// The floating address is that of a service in the local mode, and the host has none of its backends.
    #[error("{}", NO_BACKEND)]
    NoBackend,
    /// Any other fault.
    #[error("{0}")]
    Other(String),
}

impl GatewayTrouble {
    /// Reads the trouble that another router has sent.
    pub fn from_wire(text: &str) -> Self {
        if text == LAST_RESORT {
            return Self::LastResort;
        }
        if text == NO_BACKEND {
            return Self::NoBackend;
        }
        match text.strip_prefix(IN_USE) {
            Some(rest) => Self::AddressInUse { place: rest.trim_end_matches(IN_USE_REMEDY).to_owned() },
            None => Self::Other(text.to_owned()),
        }
    }

    /// Whether another machine has the outer address.
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::AddressInUse { .. })
    }
}

impl From<String> for GatewayTrouble {
    fn from(why: String) -> Self {
        Self::Other(why)
    }
}

const LAST_RESORT: &str = "only its default route leads to the destination";
const NO_BACKEND: &str = "it has no healthy backend";
const IN_USE: &str = "another machine answers for ";
const IN_USE_REMEDY: &str = ": choose a free address";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateways_trouble_travels_in_the_words_of_the_released_routers() {
        for (trouble, text) in [
            (GatewayTrouble::LastResort, "only its default route leads to the destination"),
            (
                GatewayTrouble::AddressInUse { place: "192.0.2.9 on eth0".to_owned() },
                "another machine answers for 192.0.2.9 on eth0: choose a free address",
            ),
            (GatewayTrouble::Other("eth0 is down".to_owned()), "eth0 is down"),
        ] {
            assert_eq!(trouble.to_string(), text);
            assert_eq!(GatewayTrouble::from_wire(text), trouble);
        }
    }
}
