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
use crate::policy::closed_links::ClosedLinks;
use crate::service::{ReturnRoute, ServiceRules};
use crate::tables::docker_bridges::JoinedBridge;
use crate::tables::expose::Exposed;

/// The desired links of this host's networks. The links of the default network are fixed when the router starts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Links {
    /// The host's own addresses in the default network.
    pub exposed: BTreeSet<Cidr>,
    /// The other networks, each with candidate names for its links. The first candidate whose names are free, or belong
    /// to that network already, is used.
    pub networks: BTreeMap<NetworkKey, Vec<LinkNames>>,
    /// The bridges of Docker that have the containers of some of those networks.
    pub docker_bridges: Vec<JoinedBridge>,
    /// True while a new run does not know the containers that other hosts have on those bridges. The routes of an
    /// earlier run stay until then.
    pub awaits_containers: bool,
}

/// The names of the links of one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LinkNames {
    /// The name of the bridge that containers are attached to.
    pub bridge: String,
    /// The name of the TAP, which is the router's port on the bridge.
    pub tap: String,
}

/// The traffic that the host's packet filter must let through.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostFilter {
    /// The bridges of all networks.
    pub bridges: BTreeSet<String>,
    /// The internal bridges of Docker on which weft's gateways and published ports must get past Docker's rules.
    pub internal_bridges: BTreeSet<String>,
    /// True if containers have IPv6 addresses.
    pub has_ipv6: bool,
    /// True if pods depend on the packet filter seeing bridged frames, as they do for Kubernetes Services.
    pub needs_bridge_netfilter: bool,
    /// The forwarding and NAT rules of a host that has addresses in the default network, or is a candidate for a
    /// gateway.
    pub exposed: Option<Exposed>,
}

/// The desired state of the VXLANs, which exist only while some host is admitted and the guard of their port is in place.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FastDatapath {
    /// True if the fast datapath is enabled. If not, the VXLANs of an earlier run are removed at once, not adopted.
    pub is_enabled: bool,
    /// The addresses of the hosts that may send to the VXLANs' port.
    pub admitted: BTreeSet<Ipv4Addr>,
    /// The networks that get a VXLAN beside the default one, each with its number.
    pub networks: BTreeMap<NetworkKey, Network>,
}

/// The desired state of one gateway for which this host is a candidate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayInstance {
    /// The gateway's definition.
    pub gateway: Arc<Gateway>,
    /// True if this host should have the gateway's addresses. They expire unless the reconciler renews them.
    pub is_active: bool,
    /// True if the addresses are to be announced to neighbours, because another host has or had them.
    pub announces: bool,
    /// True if the LAN is to be probed for the outer address before it is taken. False after a takeover from a host
    /// that may still answer for the address.
    pub probes: bool,
    /// True if the outer address is to be given up while another machine answers for it, because this host could serve
    /// nobody.
    pub yields: bool,
    /// The addresses of the containers that leave by the outer address, while this host is active.
    pub users: Vec<IpAddr>,
    /// The containers in the subnet of the inner address that are not on the default network, each with its bridge.
    pub elsewhere: BTreeMap<IpAddr, String>,
}

/// The desired state of this host's containers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Containers {
    /// The containers' interfaces, by the name of the host's end. A listed interface that is deleted is created again.
    pub ports: BTreeMap<String, ContainerPort>,
    /// The services, for the containers of all networks; `None` if there never was one, so that none has a table.
    /// A new container has its table when the part is applied; a change that takes seconds may reach the others later.
    pub services: Option<ServiceRules>,
}

/// The desired state of one interface of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerPort {
    /// The interface's network; `None` while that network is down.
    pub network: Option<Network>,
    /// The interface's MAC, which the bridge ties to the port.
    pub mac: MacAddr,
    /// The subnets that the container reaches through gateways, each with the gateway's address; `None` if there never
    /// was a gateway.
    pub routes: Option<BTreeMap<Cidr, IpAddr>>,
    /// The container's routes to the clients of published ports; `None` if no service was ever added.
    pub return_routes: Option<BTreeSet<ReturnRoute>>,
    /// The container's interfaces that are closed; `None` unless it has one that policies cannot filter.
    pub closed_links: Option<ClosedLinks>,
    /// True while the container's engine has yet to report its labels or its published ports.
    pub awaits_engine: bool,
}

/// The port to which a bridge sends the frames for a MAC. There are too many MACs to compare as a whole, so each change
/// is passed to the reconciler on its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// The frames go to whichever port the bridge learns: the MAC is local or unknown.
    Learned,
    /// The frames go to the router.
    Router {
        /// True if the entry stays even when a local container sends from this MAC.
        is_pinned: bool,
        /// True if an earlier run's entry on the VXLAN stays, because the peer's datapath is not decided yet.
        may_adopt: bool,
    },
    /// The frames go through the network's VXLAN, or to the router while that is not possible.
    Vxlan {
        /// The underlay address and VXLAN port of the peer.
        to: (Ipv4Addr, u16),
        /// True if the entry stays even when a local container sends from this MAC.
        is_pinned: bool,
    },
}
