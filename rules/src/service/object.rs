//! The definition of a service, and the selection of its backends.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use thiserror::Error;
use weft_api::Cidr;
use weft_api::service as api;

/// A service that all peers agree on.
///
/// Invariant: it has labels and addresses, with at most one address per family, and ports unless it is closed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    spec: api::ServiceSpec,
    /// The project whose containers declare the service, which is empty for containers in none. It is `None` if the
    /// service was added, or only hosts of release 0.5.0 declare it.
    project: Option<String>,
}

/// The reason why a service's definition is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ServiceError {
    /// The service's name is invalid.
    #[error(
        "{0:?} is not a valid service name: use 1 to {MAX_NAME} lower-case letters, digits and hyphens, with no hyphen at either end"
    )]
    Name(String),
    /// The service has no port.
    #[error("a service needs a port, such as 80")]
    NoPort,
    /// A port is listed twice, so its target is ambiguous.
    #[error("the port {0} is given twice")]
    PortTwice(String),
    /// The service has no label, so it would select every container.
    #[error("a service needs a label that its containers have, such as app=web")]
    NoLabel,
    /// The service has no address in the network, or several of one family.
    #[error("a service needs an address in the network, at most one of each family")]
    Addresses,
    /// A published port leads to none of the service's ports.
    #[error("{0} cannot be published: the number after the colon must be a port of the service")]
    NoSuchPort(api::Port),
    /// The floating address is of a family in which the service has no address in the network.
    #[error("the service has no address in the network of the family of {0}")]
    Family(IpAddr),
}

impl Service {
    /// Validates a service's definition, including its addresses.
    pub fn new(mut spec: api::ServiceSpec) -> Result<Self, ServiceError> {
        check(&spec)?;
        let ipv4_count = spec.addresses.iter().filter(|cidr| cidr.addr().is_ipv4()).count();
        let ipv6_count = spec.addresses.len() - ipv4_count;
        if spec.addresses.is_empty() || ipv4_count > 1 || ipv6_count > 1 {
            return Err(ServiceError::Addresses);
        }
        if let Some(floating) = spec.publish.as_ref().and_then(|publication| publication.address) {
            let same_family_count = if floating.is_ipv4() { ipv4_count } else { ipv6_count };
            if same_family_count == 0 {
                return Err(ServiceError::Family(floating));
            }
        }
        for subnet in &mut spec.publish_from {
            *subnet = subnet.subnet();
        }
        Ok(Self { spec, project: None })
    }

    /// Limits a declared service to the containers of one project, and gives it the name under which it is listed.
    #[must_use]
    pub fn of_project(mut self, project: &str, listed_name: &str) -> Self {
        self.project = Some(project.to_owned());
        listed_name.clone_into(&mut self.spec.name);
        self
    }

    /// Returns the project to which a declared service belongs, which is empty for that of containers in none.
    pub fn project(&self) -> Option<&str> {
        self.project.as_deref()
    }

    /// Returns the service's name without the project by which it may be listed.
    pub fn bare_name(&self) -> &str {
        self.spec.name.split_once('.').map_or(&self.spec.name, |(name, _)| name)
    }

    /// Returns whether the service's published ports admit a client with this address.
    pub fn admits(&self, client: IpAddr) -> bool {
        let subnets = &self.spec.publish_from;
        subnets.is_empty() || subnets.iter().any(|subnet| subnet.contains(client))
    }

    /// Returns the fail-closed substitute that is used if the kernel refuses this service's rules. The substitute
    /// refuses every connection.
    #[must_use]
    pub fn to_closed(&self) -> Self {
        let mut closed = Self { spec: self.spec.without_options(), project: self.project.clone() };
        closed.spec.ports.clear();
        closed.spec.publish = None;
        closed
    }

    /// Returns the settings with which the service is published to clients outside the network, if it is.
    pub fn publication(&self) -> Option<&api::Publication> {
        self.spec.publish.as_ref()
    }

    /// Returns the service's published ports, each with the port of the backends as its target.
    pub fn published_ports(&self) -> impl Iterator<Item = api::Port> {
        self.spec
            .publish
            .iter()
            .flat_map(|publication| &publication.ports)
            .filter_map(|port| Some(api::Port { target: service_port(port, &self.spec)?.target, ..*port }))
    }

    /// Returns whether the service selects a container with these labels.
    pub fn selects(&self, labels: &BTreeMap<String, String>) -> bool {
        self.spec.labels.iter().all(|(key, value)| labels.get(key) == Some(value)) && self.is_open_to(labels)
    }

    /// Returns whether a container with these labels is in the service's project, if the service has one.
    fn is_open_to(&self, labels: &BTreeMap<String, String>) -> bool {
        let Some(own) = &self.project else {
            return true;
        };
        match labels.get(api::PROJECT_LABEL) {
            Some(project) => project == own,
            // A host of release 0.5.0 tells no project, and knows only the service that is listed by its bare name.
            None => self.bare_name() == self.spec.name,
        }
    }

    /// Returns the service's full specification.
    pub fn spec(&self) -> &api::ServiceSpec {
        &self.spec
    }

    /// Returns an address that this service and `other` both have, if there is one.
    pub fn shared_address(&self, other: &Self) -> Option<IpAddr> {
        let mut own = self.spec.addresses.iter().map(|own| own.addr());
        own.find(|addr| other.spec.addresses.iter().any(|cidr| cidr.addr() == *addr))
    }

    /// Returns a container's backend addresses: its first one in each of the service's subnets, if it has the labels.
    pub fn backends(&self, labels: &BTreeMap<String, String>, addresses: &[IpAddr]) -> impl Iterator<Item = IpAddr> {
        let service_addresses = if self.selects(labels) { self.spec.addresses.as_slice() } else { &[] };
        service_addresses
            .iter()
            .filter_map(|own| addresses.iter().copied().find(|addr| own.contains(*addr) && *addr != own.addr()))
    }
}

/// Validates everything except the addresses, which may not be allocated yet.
pub fn check(spec: &api::ServiceSpec) -> Result<(), ServiceError> {
    if !is_name(&spec.name) {
        return Err(ServiceError::Name(spec.name.clone()));
    }
    check_ports(&spec.ports)?;
    if spec.labels.is_empty() {
        return Err(ServiceError::NoLabel);
    }
    if let Some(api::Publication { ports, .. }) = &spec.publish {
        check_ports(ports)?;
        if let Some(port) = ports.iter().find(|port| service_port(port, spec).is_none()) {
            return Err(ServiceError::NoSuchPort(*port));
        }
    }
    Ok(())
}

/// Parses a service's address, or `net:SUBNET` for any address in that subnet.
pub fn parse_address(text: &str) -> Result<Cidr, <Cidr as std::str::FromStr>::Err> {
    match text.strip_prefix("net:") {
        Some(subnet) => subnet.parse().map(Cidr::subnet),
        None => text.parse(),
    }
}

/// Parses one client's address, or a subnet.
pub fn parse_clients(text: &str) -> Result<Cidr, String> {
    if let Ok(addr) = text.parse::<IpAddr>() {
        return Ok(Cidr::of(addr, if addr.is_ipv4() { 32 } else { 128 }));
    }
    text.parse().map_err(|_| "give an address or a subnet, such as 203.0.113.0/24".to_owned())
}

/// Fails if a subnet of clients has host bits, since a slip in the prefix would admit strangers.
pub fn check_clients(cidr: Cidr) -> Result<Cidr, String> {
    if cidr != cidr.subnet() {
        return Err(format!("write {} for one client, or {} for all of that subnet", cidr.addr(), cidr.subnet()));
    }
    Ok(cidr)
}

fn check_ports(ports: &[api::Port]) -> Result<(), ServiceError> {
    if ports.is_empty() {
        return Err(ServiceError::NoPort);
    }
    let mut seen = BTreeSet::new();
    for port in ports {
        if !seen.insert((port.protocol, port.port)) {
            return Err(ServiceError::PortTwice(format!("{}/{}", port.port, port.protocol)));
        }
    }
    Ok(())
}

/// Returns the service's port that a published port leads to.
fn service_port<'a>(published: &api::Port, spec: &'a api::ServiceSpec) -> Option<&'a api::Port> {
    spec.ports.iter().find(|own| (own.protocol, own.port) == (published.protocol, published.target))
}

/// Returns whether a service's name is valid. It must be one DNS label (RFC 1123 §2.1), and is also used in chain
/// names.
pub(crate) fn is_name(name: &str) -> bool {
    (1..=MAX_NAME).contains(&name.len())
        && name.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-')
        && !name.starts_with('-')
        && !name.ends_with('-')
}

/// The maximum length of a service's name in bytes, which is that of a DNS label.
const MAX_NAME: usize = 63;

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Builds a service from a minimal valid definition, with the fields of `overrides` replaced.
    pub(crate) fn service(overrides: &Value) -> Result<Service, ServiceError> {
        let mut spec = json!({
            "name": "web", "ports": [{ "port": 80, "target": 8080 }], "labels": { "app": "web" },
            "addresses": ["10.32.0.9/12", "fd57::9/64"],
        });
        for (key, value) in overrides.as_object().unwrap() {
            spec[key] = value.clone();
        }
        Service::new(serde_json::from_value(spec).unwrap())
    }

    #[test]
    fn an_invalid_service_is_refused_with_the_reason() {
        let twice = json!([{ "port": 80, "target": 80 }, { "port": 80, "target": 81 }]);
        for (invalid, reason) in [
            (json!({ "name": "a b" }), "not a valid service name"),
            (json!({ "name": "a-" }), "not a valid service name"),
            (json!({ "ports": [] }), "needs a port"),
            (json!({ "ports": twice }), "80/tcp is given twice"),
            (json!({ "labels": {} }), "needs a label"),
            (json!({ "publish": { "ports": [{ "port": 80, "target": 8080 }] } }), "must be a port of the service"),
            (json!({ "addresses": [] }), "needs an address"),
            (json!({ "addresses": ["10.32.0.9/12", "10.32.0.8/12"] }), "at most one of each"),
        ] {
            let error = service(&invalid).unwrap_err().to_string();
            assert!(error.contains(reason), "{invalid}: {error}");
        }
    }

    #[test]
    fn a_container_is_a_backend_if_it_has_the_labels_and_an_address_in_the_services_subnets() {
        let addresses = ["10.99.0.1", "10.32.0.1", "10.128.0.1", "fd57::1"];
        let addresses: Vec<IpAddr> = addresses.map(|addr| addr.parse().unwrap()).into();
        let web = service(&json!({})).unwrap();
        assert_eq!(web.backends(&app_label("web"), &addresses).collect::<Vec<_>>(), [addresses[1], addresses[3]]);
        assert_eq!(web.backends(&app_label("db"), &addresses).next(), None);
    }

    fn app_label(value: &str) -> BTreeMap<String, String> {
        BTreeMap::from([("app".to_owned(), value.to_owned())])
    }
}
