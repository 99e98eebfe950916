//! The parts of the desired state.
//!
//! Policies, services and containers are shared by `Arc`, and one that has not changed keeps its allocation. So
//! comparing two versions, and finding what is new in one, costs a comparison of pointers for each.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use weft_api::Cidr;
use weft_wire::{MacAddr, Network, NetworkKey};

use crate::gateway::Gateway;
use crate::service::{ReturnRoute, ServiceRules};
use crate::tables::expose::Exposed;

/// The links of this host's networks. Those of the default network are fixed when the router starts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Links {
    /// The host's own addresses in the default network.
    pub exposed: BTreeSet<Cidr>,
    /// The other networks, each with the names that its links may have: the first that are free or its own are taken.
    pub networks: BTreeMap<NetworkKey, Vec<LinkNames>>,
}

/// The links of one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkNames {
    /// Where containers are plugged in.
    pub bridge: String,
    /// The router's port on it.
    pub tap: String,
}

/// What the host's packet filter must let through.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostFilter {
    /// The bridges of all networks.
    pub bridges: BTreeSet<String>,
    /// Whether containers have IPv6 addresses.
    pub has_ipv6: bool,
    /// Whether pods depend on the packet filter seeing bridged frames, as they do for Kubernetes Services.
    pub needs_bridge_netfilter: bool,
    /// Set while the host has addresses in the default network, or may carry a gateway.
    pub exposed: Option<Exposed>,
}

/// The VXLAN, which exists only while some host is admitted and the guard of its port is in place.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FastDatapath {
    /// If not, what an earlier run left is removed at once instead of being adopted.
    pub is_enabled: bool,
    /// The hosts that may send to it.
    pub admitted: BTreeSet<Ipv4Addr>,
}

/// A gateway that this host may carry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayInstance {
    /// The gateway.
    pub gateway: Arc<Gateway>,
    /// Whether this host has its addresses. They expire unless the driver renews them.
    pub is_active: bool,
    /// Whether to announce the addresses to neighbours, because another host has or had them.
    pub announces: bool,
    /// Whether to ask the LAN for the outer address before taking it. Not after a host that may still answer for it.
    pub probes: bool,
    /// Whether to give the outer address up while another machine answers for it, because this host could serve nobody.
    pub yields: bool,
    /// The containers that leave by the outer address, while it is active.
    pub users: Vec<IpAddr>,
}

/// This host's containers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Containers {
    /// Their interfaces, by the names of the host's ends. One that is deleted while it is listed here is made again.
    pub ports: BTreeMap<String, ContainerPort>,
    /// The services, for the containers of all networks; `None` if there never was one, so that none has a table.
    /// A new container has its table when the part is applied; a change that takes seconds may reach the others later.
    pub services: Option<ServiceRules>,
}

/// An interface of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerPort {
    /// Its network, unless that is down.
    pub network: Option<Network>,
    /// Its MAC, which the bridge ties to the port.
    pub mac: MacAddr,
    /// The subnets that it reaches through gateways, each with the gateway's address; `None` if there never was a gateway.
    pub routes: Option<BTreeMap<Cidr, IpAddr>>,
    /// Its routes to the clients of published ports; `None` if no service was ever added.
    pub return_routes: Option<BTreeSet<ReturnRoute>>,
}

/// Where a bridge sends the frames for a MAC. MACs are too many to compare as a whole, so each change is passed on its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// To whichever port the bridge learns: the MAC is local or unknown.
    Learned,
    /// To the router.
    Router {
        /// Whether it stays so even if a local container sends from this MAC.
        is_pinned: bool,
        /// Whether an entry of an earlier run on the VXLAN stays, because the peer's datapath is not decided yet.
        may_adopt: bool,
    },
    /// Through the VXLAN, or to the router while that cannot be done.
    Vxlan {
        /// The peer's host and port.
        to: (Ipv4Addr, u16),
        /// As for [`Placement::Router`].
        is_pinned: bool,
    },
}
