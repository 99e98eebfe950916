//! Requests and responses about services: one name and address for all containers with given labels.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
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
/// The health of a container that its engine has begun to stop.
pub const STOPPING: &str = "stopping";
/// The health that `weft service drain` gives a container.
pub const DRAINED: &str = "drained";
/// The label by which a container declares the service that it serves.
pub const NAME_LABEL: &str = "weft.service";
/// The label with that service's ports, such as `80:8080,53/udp`.
pub const PORTS_LABEL: &str = "weft.service.ports";
/// The label with that service's [`Balance`].
pub const BALANCE_LABEL: &str = "weft.service.balance";
/// The label of a container that Docker has paused.
pub const PAUSED_LABEL: &str = "weft.paused";
/// The label that chooses among the container's subnets.
pub const SUBNET_LABEL: &str = "weft.service.subnet";

/// A service, as applied and as stored on all hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Service {
    /// Its name in the network's domain: 1 to 63 lower-case letters, digits and hyphens.
    pub name: String,
    /// Its ports; at least one.
    pub ports: Vec<Port>,
    /// The labels that select backends, at least one; a container needs all of them.
    pub labels: BTreeMap<String, String>,
    /// Its addresses in the network, at most one of each family; none = those that the router allocates.
    /// A subnet stands for a free address in it.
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
    /// Its way in from outside, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publish: Option<Publication>,
}

impl From<Service> for Definition {
    fn from(service: Service) -> Self {
        Self { service, publish: None }
    }
}

/// Where clients outside the network reach a service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Publication {
    /// The hosts' ports, each with a port of the service as its target.
    pub ports: Vec<Port>,
    /// The hosts, by nickname or name; with `address`, in order of preference. Empty = all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<String>,
    /// A floating address that one of them has at a time; none = all their own addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// The interface that gets `address`; none = the one that is in its subnet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
}

/// A [`Definition`] or a [`ServiceStatus`] with the service's [`Options`]. As JSON it has the keys of both.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WithOptions<T> {
    /// The options. They come first, to take their keys before `service` refuses those that it does not know.
    #[serde(flatten)]
    pub options: Options,
    /// The definition or status.
    #[serde(flatten)]
    pub service: T,
}

/// The settings of a service that have defaults. A host of release 0.2.0 ignores a service that has any.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Options {
    /// The subnets of the clients that its published ports admit. Empty = all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub publish_from: Vec<Cidr>,
    /// Whether its published ports lead only to the backends of their own host, which then see the client's address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub publish_local: bool,
    /// How a backend is chosen.
    #[serde(default, skip_serializing_if = "Balance::is_random")]
    pub balance: Balance,
}

/// How the backend of a new connection is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Balance {
    /// At random.
    #[default]
    Random,
    /// By the client's address, so that one client keeps its backend.
    Client,
    /// At random among those of the client's own host, if it has any.
    Local,
}

/// An invalid [`Balance`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0:?} is no way to choose a backend: use random, client or local")]
pub struct ParseBalanceError(String);

impl Balance {
    /// Whether it is the default.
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
        let mut all = [Self::Random, Self::Client, Self::Local].into_iter();
        all.find(|balance| balance.to_string().eq_ignore_ascii_case(text.trim()))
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
    /// What clients connect to, not 0.
    pub port: u16,
    /// Where the containers listen, not 0.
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
        let wrong = || ParsePortError(text.to_owned());
        let number = |text: &str| text.parse().ok().filter(|n| *n > 0).ok_or_else(wrong);
        let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let mut known = Protocol::ALL.into_iter();
        let protocol = known.find(|known| known.label().eq_ignore_ascii_case(protocol));
        let (port, target) = ports.split_once(':').unwrap_or((ports, ports));
        Ok(Self { protocol: protocol.ok_or_else(wrong)?, port: number(port)?, target: number(target)? })
    }
}

/// `GET /services`: all services.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Services {
    /// Sorted by name.
    pub services: Vec<ServiceInfo>,
}

/// A service and its status, as seen by this host. `PUT /services` returns it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceInfo {
    /// What was applied, with the addresses it got.
    pub service: Service,
    /// When it was applied, Unix seconds.
    pub since: u64,
    /// The addresses of the containers that connections go to.
    pub backends: Vec<IpAddr>,
    /// Problems and their remedies, one sentence each.
    pub trouble: Vec<String>,
}

impl ServiceInfo {
    /// How many containers serve it. Each has one address of each family.
    pub fn backend_count(&self) -> usize {
        let ipv4 = self.backends.iter().filter(|addr| addr.is_ipv4()).count();
        ipv4.max(self.backends.len() - ipv4)
    }
}

/// A [`ServiceInfo`] with the further keys that the router sends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceStatus {
    /// The service and its backends.
    #[serde(flatten)]
    pub info: ServiceInfo,
    /// Whether containers' labels declare it.
    #[serde(default)]
    pub declared: bool,
    /// Its way in from outside, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publish: Option<Publication>,
    /// The host that has its floating address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub carrier: Option<Carrier>,
}

/// [`Services`] with the further keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceStatuses {
    /// Sorted by name.
    pub services: Vec<ServiceStatus>,
}

/// [`ServiceStatuses`] with the services' options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ServicesWithOptions {
    /// Sorted by name.
    pub services: Vec<WithOptions<ServiceStatus>>,
    /// The ingress addresses, from which hosts pass the connections to their published ports on, each with its host's
    /// nickname. Those of release 0.2.0 are missing.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ingress: BTreeMap<IpAddr, String>,
}

impl ServicesWithOptions {
    /// The answer with these services and ingress addresses.
    pub fn new(services: Vec<WithOptions<ServiceStatus>>, ingress: BTreeMap<IpAddr, String>) -> Self {
        Self { services, ingress }
    }
}

/// `PUT /backend`: overrides what an engine says of the health of a local container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetHealth {
    /// Addresses of the container, or else one of its names.
    pub container: Vec<String>,
    /// Its [`HEALTH_LABEL`]; none = what its engine says.
    pub health: Option<String>,
}

/// The answer to [`SetHealth`], once all hosts have followed or after some seconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthSet {
    /// The container's addresses.
    pub addresses: Vec<IpAddr>,
    /// The services that select it.
    pub services: Vec<String>,
    /// The nicknames of the hosts within reach that have not followed.
    pub behind: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_read_back() {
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
