//! Requests and responses about services: one name and address for all containers with given labels.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;
pub use weft_wire::Protocol;

use crate::Cidr;
use crate::gateway::Carrier;

/// The label with a container's health. With any value other than [`HEALTHY`] it gets no new connections.
pub const HEALTH_LABEL: &str = "weft.health";
/// Docker's status for a container whose health check passes.
pub const HEALTHY: &str = "healthy";
/// The value of [`HEALTH_LABEL`] for a container that its engine is stopping.
pub const STOPPING: &str = "stopping";
/// The value of [`HEALTH_LABEL`] that `weft service drain` gives a container.
pub const DRAINED: &str = "drained";
/// The value of [`HEALTH_LABEL`] for a container of `docker compose run`, which is a backend of no service.
pub const ONE_OFF: &str = "one-off";
/// The label by which a container declares the service that it serves.
pub const NAME_LABEL: &str = "weft.service";
/// The label with the ports of the service that a container declares, such as `80:8080,53/udp`.
pub const PORTS_LABEL: &str = "weft.service.ports";
/// The label with the [`Balance`] of the service that a container declares.
pub const BALANCE_LABEL: &str = "weft.service.balance";
/// The label of a container that Docker has paused.
pub const PAUSED_LABEL: &str = "weft.paused";
/// The label that chooses which of a container's subnets its declared service gets an address in.
pub const SUBNET_LABEL: &str = "weft.service.subnet";

/// A service, as applied and as stored on all hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Service {
    /// The service's name in the network's domain: 1 to 63 lower-case letters, digits and hyphens.
    pub name: String,
    /// The service's ports; at least one.
    pub ports: Vec<Port>,
    /// The labels that select backends, at least one; a container needs all of them.
    pub labels: BTreeMap<String, String>,
    /// The service's addresses in the network, at most one of each family. If empty, the router allocates them. A
    /// subnet stands for a free address in it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<Cidr>,
}

/// A service with the ports that it publishes. As JSON it is a [`Service`] with one more key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Definition {
    /// The service.
    #[serde(flatten)]
    pub service: Service,
    /// The ports on which the service is published outside the network, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publish: Option<Publication>,
}

impl From<Service> for Definition {
    fn from(service: Service) -> Self {
        Self { service, publish: None }
    }
}

/// The ports and hosts at which clients outside the network reach a service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Publication {
    /// The hosts' ports, each with a port of the service as its target.
    pub ports: Vec<Port>,
    /// The hosts that publish the ports, by nickname or name; empty for all hosts. With `address`, they are in order of
    /// preference.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    /// A floating address that one of the hosts has at a time. If `None`, the ports are published on all addresses of
    /// the hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// The interface that gets `address`; `None` for the interface that is in its subnet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
}

/// A [`Definition`] or a [`ServiceStatus`] with the service's [`Options`]. As JSON it has the keys of both.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithOptions<T> {
    /// The service's options. This field comes first, so that it consumes its keys before `service` rejects unknown
    /// ones.
    #[serde(flatten)]
    pub options: Options,
    /// The definition or status.
    #[serde(flatten)]
    pub service: T,
}

/// The optional settings of a service. A host of release 0.2.0 ignores a service that sets any of them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Options {
    /// The client subnets that may connect to the service's published ports; empty for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub publish_from: Vec<Cidr>,
    /// True if published ports lead only to backends on the same host, which then see the client's address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub publish_local: bool,
    /// The method by which the backend of a new connection is chosen.
    #[serde(default, skip_serializing_if = "Balance::is_random")]
    pub balance: Balance,
}

/// The method by which the backend of a new connection is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Balance {
    /// Chooses a backend at random.
    #[default]
    Random,
    /// Chooses by the client's address, so that a client keeps its backend.
    Client,
    /// Chooses at random among the backends on the client's own host, if it has any.
    Local,
}

/// An invalid [`Balance`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0:?} is not a balancing method: use random, client or local")]
pub struct ParseBalanceError(String);

impl Balance {
    /// Returns whether this is the default method, [`Self::Random`].
    pub fn is_random(&self) -> bool {
        *self == Self::Random
    }
}

impl fmt::Display for Balance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Random => "random",
            Self::Client => "client",
            Self::Local => "local",
        })
    }
}

impl FromStr for Balance {
    type Err = ParseBalanceError;

    fn from_str(text: &str) -> Result<Self, ParseBalanceError> {
        [Self::Random, Self::Client, Self::Local]
            .into_iter()
            .find(|balance| balance.to_string().eq_ignore_ascii_case(text.trim()))
            .ok_or_else(|| ParseBalanceError(text.to_owned()))
    }
}

/// A port of a service, and the one that its containers listen on. As text: `80`, `80:8080`, `53/udp`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Port {
    /// The transport protocol.
    #[serde(default)]
    pub protocol: Protocol,
    /// The port that clients connect to; not 0.
    pub port: u16,
    /// The port on which the containers listen; not 0.
    pub target: u16,
}

/// An invalid service port.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0:?} is not a service port, such as 80, 80:8080 or 53/udp")]
pub struct ParsePortError(String);

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.port)?;
        if self.target != self.port {
            write!(f, ":{}", self.target)?;
        }
        write!(f, "/{}", self.protocol)
    }
}

impl FromStr for Port {
    type Err = ParsePortError;

    fn from_str(text: &str) -> Result<Self, ParsePortError> {
        parse_port(text).ok_or_else(|| ParsePortError(text.to_owned()))
    }
}

/// Parses `PORT[:TARGET][/PROTOCOL]`.
fn parse_port(text: &str) -> Option<Port> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (port, target) = ports.split_once(':').unwrap_or((ports, ports));
    Some(Port {
        protocol: Protocol::ALL.into_iter().find(|known| known.label().eq_ignore_ascii_case(protocol))?,
        port: port.parse::<NonZeroU16>().ok()?.get(),
        target: target.parse::<NonZeroU16>().ok()?.get(),
    })
}

/// The response to `GET /services`: all services.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Services {
    /// The services, sorted by name.
    pub services: Vec<ServiceInfo>,
}

/// A service and its status, as seen by this host. `PUT /services` returns it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceInfo {
    /// The service as it was applied, with the addresses that it was allocated.
    pub service: Service,
    /// The time at which the service was applied, in Unix seconds.
    pub since: u64,
    /// The addresses of the containers that connections go to.
    pub backends: Vec<IpAddr>,
    /// The service's faults and their remedies, one sentence each.
    pub trouble: Vec<String>,
}

impl ServiceInfo {
    /// Returns the number of backend containers, each of which has one address of each family.
    pub fn backend_count(&self) -> usize {
        let ipv4 = self.backends.iter().filter(|addr| addr.is_ipv4()).count();
        ipv4.max(self.backends.len() - ipv4)
    }
}

/// A [`ServiceInfo`] extended by the service's origin, published ports and active host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceStatus {
    /// The service and its backends.
    #[serde(flatten)]
    pub info: ServiceInfo,
    /// True if the service is declared by the labels of containers.
    #[serde(default)]
    pub declared: bool,
    /// The ports on which the service is published outside the network, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publish: Option<Publication>,
    /// The active host, which currently has the service's floating address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub carrier: Option<Carrier>,
}

/// The response to `GET /services`, with a [`ServiceStatus`] for each service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceStatuses {
    /// The services, sorted by name.
    pub services: Vec<ServiceStatus>,
}

/// [`ServiceStatuses`] with the services' options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ServicesWithOptions {
    /// The services, sorted by name.
    pub services: Vec<WithOptions<ServiceStatus>>,
    /// The nickname of the host of each ingress address. A host forwards connections to its published ports from that
    /// address. Hosts of release 0.2.0 are missing.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ingress: BTreeMap<IpAddr, String>,
}

impl ServicesWithOptions {
    /// Creates the response from services and ingress addresses.
    pub fn new(services: Vec<WithOptions<ServiceStatus>>, ingress: BTreeMap<IpAddr, String>) -> Self {
        Self { services, ingress }
    }
}

/// The request `PUT /backend`: overrides the health that an engine reports for a local container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetHealth {
    /// Addresses of the container, or else one of its names.
    pub container: Vec<String>,
    /// The new value of the container's [`HEALTH_LABEL`]; `None` to return to the health that its engine reports.
    pub health: Option<String>,
}

/// The response to [`SetHealth`], sent once all hosts have applied the change or after some seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthSet {
    /// The container's addresses.
    pub addresses: Vec<IpAddr>,
    /// The services that select the container.
    pub services: Vec<String>,
    /// The nicknames of the reachable hosts that have not applied the change yet.
    pub behind: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_ports_round_trip_through_text_and_invalid_ones_are_rejected() {
        for (text, shown) in
            [("80", "80/tcp"), ("80:8080", "80:8080/tcp"), ("53/UDP", "53/udp"), ("53:5353/udp", "53:5353/udp")]
        {
            let port: Port = text.parse().unwrap();
            assert_eq!(port.to_string(), shown);
            assert_eq!(shown.parse(), Ok(port));
        }
        for wrong in ["", "0", "80:", "80:0", "70000", "80/sctp", "http", "1:2:3"] {
            assert!(wrong.parse::<Port>().is_err(), "{wrong}");
        }
    }
}
