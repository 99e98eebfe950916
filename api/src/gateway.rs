//! Requests and responses about gateways: exits from the network, each carried by one host at a time.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use weft_wire::PeerName;

use crate::Cidr;

/// A gateway, as applied and as stored on all hosts. All its addresses are in one family.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Gateway {
    /// Its name: 1 to 40 lower-case letters, digits and hyphens.
    pub name: String,
    /// The destination subnets.
    pub to: Vec<Cidr>,
    /// The hosts that may carry it, by nickname or name, in order of preference; empty = any host in the subnet of
    /// `address`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    /// The source address of outgoing connections; none = the address of the active host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// The interface that gets `address`, or without one the only interface to leave by; none = the one that is in the
    /// subnet of `address`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// The labels of the containers that use it; none = all containers.
    #[serde(default, rename = "for", skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Its address in the network, which containers send to; none = one that the router allocates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inner: Option<Cidr>,
}

/// `GET /gateways`: all gateways.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gateways {
    /// Sorted by name.
    pub gateways: Vec<GatewayInfo>,
}

/// A gateway and its status, as seen by this host. `PUT /gateways` returns it once a host carries the gateway, or after
/// a few seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayInfo {
    /// What was applied.
    pub gateway: Gateway,
    /// When it was applied, Unix seconds.
    pub since: u64,
    /// The active host, if any.
    pub carrier: Option<Carrier>,
    /// The addresses of the containers that use it, on all hosts.
    pub containers: Vec<IpAddr>,
    /// Problems and their remedies, one sentence each.
    pub trouble: Vec<String>,
}

/// The host that carries a gateway.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Carrier {
    /// Its name.
    pub peer: PeerName,
    /// Its nickname.
    pub nickname: String,
    /// When it became active, Unix seconds.
    pub since: u64,
}

/// `GET /routes/{container}`: the gateway routes of a local container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GatewayRoutes {
    /// None for most containers.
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
