//! The reconciler's reports to the peer: how far the desired state is in force, and what it observes on the host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use thiserror::Error;
use weft_api::Cidr;
use weft_wire::{MacAddr, NetworkKey};

use crate::{LinkNames, Part};

/// A report from the reconciler to the peer about the state of the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Report {
    /// A new version of a part was reconciled, or the part's faults have changed.
    Applied(Applied),
    /// The links of a network are up, or cannot be created. Precedes the [`Report::Applied`] of the version that added
    /// the network.
    Network(NetworkKey, Result<LinkNames, String>),
    /// The host's addresses on all links.
    Addresses(Vec<Cidr>),
    /// The host's addresses, divided by the kind of their interface.
    InterfaceAddresses(InterfaceAddresses),
    /// The host's ends of containers' interfaces.
    Ports(Ports),
    /// The multicast groups that have listeners on this host; `None` if it needs all.
    Groups(Option<BTreeSet<MacAddr>>),
    /// Containers' interfaces to networks that are not weft's, by the containers' ports.
    OtherLinks(BTreeMap<String, Vec<OtherLink>>),
    /// The status of each gateway for which this host is a candidate, by name.
    Gateways(BTreeMap<String, GatewayStatus>),
    /// The number of the port behind which a bridge has learned a MAC that the peer asked about.
    Learned(NetworkKey, MacAddr, Option<u32>),
    /// The networks whose VXLANs accept frames.
    Vxlans(BTreeSet<NetworkKey>),
    /// A frame from the VXLAN that looks like a probe.
    VxlanProbe(Vec<u8>),
    /// The fill level of a connection tracking table, in percent.
    Tracking(Tracker, u8),
}

/// The host's addresses, divided by the kind of their interface. Of the engines' bridges, only Docker's are listed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InterfaceAddresses {
    /// The addresses at which other hosts may reach this one.
    pub underlay: Vec<IpAddr>,
    /// The addresses from which no path may lead: those on weft's own bridges, and those that the operator excludes.
    pub barred: Vec<IpAddr>,
    /// The subnets that the operator excludes from the underlay, by themselves or by their interfaces.
    pub excluded_subnets: Vec<Cidr>,
    /// The subnets of tunnel interfaces, such as a VPN's.
    pub tunnel_subnets: Vec<Cidr>,
    /// The subnets of Docker's bridges, and of those that nerdctl names alike.
    pub docker_subnets: Vec<Cidr>,
}

weft_wire::labelled! {
    /// The connection tracking table that a fill level refers to.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Tracker {
        /// The table of the host itself.
        Host = "host",
        /// The fullest table among those of the host's containers.
        Containers = "containers",
    }
}

/// The outcome of reconciling a part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The part of the desired state that was reconciled.
    pub part: Part,
    /// The version that was reconciled. Earlier ones may have been skipped.
    pub version: u64,
    /// The faults that remain; the reconciler keeps trying to correct them.
    pub faults: Vec<ReconcileFault>,
}

/// A difference between the kernel and the desired state that the reconciler could not correct.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReconcileFault {
    /// The thing that the fault concerns.
    pub subject: Subject,
    /// The message for the operator: the cause, and what to do about it.
    pub message: String,
}

/// The thing that a fault in reconciling concerns.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The part as a whole, or something that the fault's message names.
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
    /// The broadcasts of the container behind this port.
    Floods(String),
}

/// The host's ends of containers' interfaces, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ports {
    /// The version of [`Part::Containers`] before the ports were listed. The list says nothing about ports added later.
    pub version: u64,
    /// The ports that exist.
    pub present: BTreeSet<String>,
    /// The ports whose other ends are in a container. An engine may keep that end on the host during a slow start.
    pub in_containers: BTreeSet<String>,
    /// The ports that the reconciler would create again if they were deleted, or that vanished a moment ago and may be
    /// replaced.
    pub restorable: BTreeSet<String>,
    /// The ids of the containers that the aliases of these ports name.
    pub containers: BTreeSet<String>,
    /// The ports that pass BIG TCP packets whole.
    pub big_tcp: BTreeSet<String>,
    /// The ports of the containers that have just started, and may still get other interfaces or their routes.
    pub starting: BTreeSet<String>,
    /// The engines' ports on all bridges that are too old to belong to a starting container.
    pub settled: BTreeSet<String>,
    /// True if one of Docker's ports waits for its adoption, so that a container starts of which there is no record yet.
    pub awaits_adoption: bool,
}

/// An interface by which a container sends and receives without passing a bridge of weft's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherLink {
    /// The name of the host's end if the interface `is_bridged`, and else the interface's name in the container.
    pub name: String,
    /// True if the interface ends in a port of one of the host's bridges, where policies can filter it.
    pub is_bridged: bool,
    /// The interface's first address of each IP version; empty until the container's namespace has been read.
    pub addresses: Vec<IpAddr>,
}

/// A gateway's status on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayStatus {
    /// The reason why this host cannot or should not be active for the gateway, if there is one.
    pub fault: Option<GatewayFault>,
    /// True if the host has the gateway's addresses.
    pub has_address: bool,
    /// True if another machine answers for the outer address too.
    pub is_contested: bool,
}

/// The reason why a host cannot or should not be active for a gateway.
///
/// The text travels in gossip and in the handover, and other hosts act on it, so it must not be reworded.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum GatewayFault {
    /// The host can be active, but any host with a specific route to the destination is preferred.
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

impl GatewayFault {
    /// Parses the text of a gateway's fault that another router has sent.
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

    /// Returns whether the fault is that another machine has the outer address.
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::AddressInUse { .. })
    }
}

impl From<String> for GatewayFault {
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
    fn gateway_faults_keep_the_wire_texts_of_released_routers() {
        for (fault, text) in [
            (GatewayFault::LastResort, "only its default route leads to the destination"),
            (
                GatewayFault::AddressInUse { place: "192.0.2.9 on eth0".to_owned() },
                "another machine answers for 192.0.2.9 on eth0: choose a free address",
            ),
            (GatewayFault::Other("eth0 is down".to_owned()), "eth0 is down"),
        ] {
            assert_eq!(fault.to_string(), text);
            assert_eq!(GatewayFault::from_wire(text), fault);
        }
    }
}
