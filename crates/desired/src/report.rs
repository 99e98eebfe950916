//! What the driver tells the peer: how far the desired state is in force, and what it observes on the host.

use std::collections::{BTreeMap, BTreeSet};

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
    pub trouble: Option<String>,
    /// Whether the host has its addresses.
    pub has_address: bool,
}

/// The troubles that other hosts act on. Earlier releases take each for a reason not to carry a gateway.
impl GatewayStatus {
    /// The host can carry it, but any host with a route of its own to the destination is preferred.
    pub const LAST_RESORT: &str = "only its default route leads to the destination";
    /// How the trouble begins of a host that has found the outer address in use.
    pub const IN_USE: &str = "another machine answers for";
}
