//! Requests and responses about gateways: exits from the network, each with one active host at a time.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use weft_wire::PeerName;

use crate::Cidr;

/// A gateway, as applied and as stored on all hosts. All its addresses are in one family.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Gateway {
    /// The gateway's name: 1 to 40 lower-case letters, digits and hyphens.
    pub name: String,
    /// The destination subnets.
    pub to: Vec<Cidr>,
    /// The hosts that may become the gateway's active host, by nickname or name, in order of preference. If empty, any
    /// host in the subnet of `address` may.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    /// The source address of outgoing connections; `None` for the address of the active host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// The host interface that gets `address` or, without an address, the only interface that traffic may leave by.
    /// `None` selects the interface that is in the subnet of `address`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// The labels that select the containers that use the gateway; empty for all containers.
    #[serde(default, rename = "for", skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// The gateway's address in the network, which containers send to. If `None`, the router allocates one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inner: Option<Cidr>,
}

/// The response to `GET /gateways`: all gateways.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gateways {
    /// The gateways, sorted by name.
    pub gateways: Vec<GatewayInfo>,
}

/// A gateway and its status, as seen by this host. `PUT /gateways` returns it once the gateway has an active host, or
/// after a few seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayInfo {
    /// The gateway's definition, as it was applied.
    pub gateway: Gateway,
    /// The time at which the gateway was applied, in Unix seconds.
    pub since: u64,
    /// The active host, which forwards the gateway's traffic; `None` if no host is active.
    pub carrier: Option<Carrier>,
    /// The addresses of the containers that use the gateway, on all hosts.
    pub containers: Vec<IpAddr>,
    /// The gateway's faults and their remedies, one sentence each.
    pub trouble: Vec<String>,
}

/// The active host: the one host that currently forwards a gateway's traffic or has a service's floating address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Carrier {
    /// The active host's peer name.
    pub peer: PeerName,
    /// The active host's nickname.
    pub nickname: String,
    /// The time at which the host became active, in Unix seconds.
    pub since: u64,
}

/// The response to `GET /routes/{container}`: the gateway routes of a local container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GatewayRoutes {
    /// The routes; empty if the container uses no gateway.
    pub routes: Vec<GatewayRoute>,
}

/// A route through a gateway.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayRoute {
    /// The destination subnet.
    pub to: Cidr,
    /// The gateway's address in the network.
    pub via: IpAddr,
}
