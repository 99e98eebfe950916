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
/// The value of [`HEALTH_LABEL`] for a container of `docker compose run` or of a hook, which is a backend of no service.
pub const ONE_OFF: &str = "one-off";
/// The value of [`HEALTH_LABEL`] for a container that gets no clients, because its host is not its service's home.
pub const NOT_AT_HOME: &str = "not-at-home";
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
/// The label, known to routers only, with the project of a container that declares a service; empty if it is in none.
pub const PROJECT_LABEL: &str = "weft.service.project";

/// A service, as applied and as stored on all hosts.
///
/// Invariant: the JSON keeps the order of its keys, since hosts sign and compare it as text.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ServiceSpec {
    /// The client subnets that may connect to the service's published ports; empty for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub publish_from: Vec<Cidr>,
    /// True if published ports lead only to backends on the same host, which then see the client's address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub publish_local: bool,
    /// The method by which the backend of a new connection is chosen.
    #[serde(default, skip_serializing_if = "Balance::is_random")]
    pub balance: Balance,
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
    /// The ports on which the service is published outside the network, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub publish: Option<Publication>,
}

impl ServiceSpec {
    /// Creates a service without addresses, published ports or options.
    pub fn new(name: String, ports: Vec<Port>, labels: BTreeMap<String, String>) -> Self {
        Self { name, ports, labels, ..Self::default() }
    }

    /// Returns the service with the default way of balancing, and without limits on its published ports.
    #[must_use]
    pub fn without_options(&self) -> Self {
        Self { publish_from: Vec::new(), publish_local: false, balance: Balance::Random, ..self.clone() }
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
#[non_exhaustive]
pub struct Services {
    /// The services, sorted by name.
    pub services: Vec<ServiceStatus>,
    /// The nickname of the host of each ingress address. A host forwards connections to its published ports from that
    /// address.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ingress: BTreeMap<IpAddr, String>,
}

impl Services {
    /// Creates the response from services and ingress addresses.
    pub fn new(services: Vec<ServiceStatus>, ingress: BTreeMap<IpAddr, String>) -> Self {
        Self { services, ingress }
    }
}

/// A service and its status, as seen by this host. `PUT /services` returns it.
///
/// JSON has `publish_from`, `publish_local`, `balance` and `publish` beside the key `service`, not within it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StatusJson", into = "StatusJson")]
#[non_exhaustive]
pub struct ServiceStatus {
    /// The service as it was applied, with the addresses that it was allocated.
    pub service: ServiceSpec,
    /// The time at which the service was applied, in Unix seconds.
    pub since: u64,
    /// The addresses of the containers that connections go to.
    pub backends: Vec<IpAddr>,
    /// The service's faults and their remedies, one sentence each.
    pub trouble: Vec<String>,
    /// True if the service is declared by the labels of containers.
    pub declared: bool,
    /// The active host, which currently has the service's floating address.
    pub carrier: Option<Carrier>,
}

impl ServiceStatus {
    /// Creates the status of a service without backends or faults.
    pub fn new(service: ServiceSpec) -> Self {
        Self { service, since: 0, backends: Vec::new(), trouble: Vec::new(), declared: false, carrier: None }
    }

    /// Returns the number of backend containers, each of which has one address of each family.
    pub fn backend_count(&self) -> usize {
        let ipv4 = self.backends.iter().filter(|addr| addr.is_ipv4()).count();
        ipv4.max(self.backends.len() - ipv4)
    }
}

/// A [`ServiceStatus`] as JSON has it.
#[derive(Serialize, Deserialize)]
struct StatusJson {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    publish_from: Vec<Cidr>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    publish_local: bool,
    #[serde(default, skip_serializing_if = "Balance::is_random")]
    balance: Balance,
    service: ServiceSpec,
    since: u64,
    backends: Vec<IpAddr>,
    trouble: Vec<String>,
    #[serde(default)]
    declared: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    publish: Option<Publication>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    carrier: Option<Carrier>,
}

impl From<ServiceStatus> for StatusJson {
    fn from(status: ServiceStatus) -> Self {
        let ServiceStatus { service, since, backends, trouble, declared, carrier } = status;
        let ServiceSpec { publish_from, publish_local, balance, publish, .. } = service.clone();
        let service = ServiceSpec { publish: None, ..service.without_options() };
        Self { publish_from, publish_local, balance, service, since, backends, trouble, declared, publish, carrier }
    }
}

impl From<StatusJson> for ServiceStatus {
    fn from(json: StatusJson) -> Self {
        let StatusJson { publish_from, publish_local, balance, publish, .. } = json;
        let StatusJson { since, backends, trouble, declared, carrier, .. } = json;
        let service = ServiceSpec { publish_from, publish_local, balance, publish, ..json.service };
        Self { service, since, backends, trouble, declared, carrier }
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

    const OPTIONS: &str = r#""publish_from":["192.0.2.0/24"],"publish_local":true,"balance":"client""#;
    const WEB: &str = r#""name":"web","ports":[{"protocol":"tcp","port":80,"target":8080}],"labels":{"app":"web"},"addresses":["10.32.0.9/12"]"#;
    const PUBLISH: &str = r#""publish":{"ports":[{"protocol":"tcp","port":8000,"target":80}]}"#;

    #[test]
    fn a_service_keeps_the_text_that_hosts_have_signed() {
        for text in [format!("{{{WEB}}}"), format!("{{{OPTIONS},{WEB},{PUBLISH}}}")] {
            let service: ServiceSpec = serde_json::from_str(&text).unwrap();
            assert_eq!(serde_json::to_string(&service).unwrap(), text);
        }
    }

    #[test]
    fn a_service_with_an_unknown_key_is_refused() {
        let error = serde_json::from_str::<ServiceSpec>(&format!(r#"{{{OPTIONS},{WEB},"publsh":null}}"#)).unwrap_err();
        assert!(error.to_string().contains("unknown field `publsh`"), "{error}");
    }

    #[test]
    fn a_status_has_the_options_and_published_ports_beside_the_service() {
        let state = r#""since":1,"backends":["10.32.0.1"],"trouble":[],"declared":false"#;
        let text = format!(r#"{{{OPTIONS},"service":{{{WEB}}},{state},{PUBLISH}}}"#);
        let status: ServiceStatus = serde_json::from_str(&text).unwrap();
        assert!(status.service.publish_local && status.service.publish.is_some());
        assert_eq!(serde_json::to_string(&status).unwrap(), text);
    }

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
