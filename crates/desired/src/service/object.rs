//! The definition of a service, and the selection of its backends.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use thiserror::Error;
use weft_api::service as api;

/// A service that all peers agree on.
///
/// Invariant: it has labels and addresses, with at most one address per family, and ports unless it is closed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    spec: api::Service,
    publication: Option<api::Publication>,
    options: api::Options,
}

/// Why a service is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ServiceError {
    /// The name is invalid.
    #[error(
        "{0:?} is not a valid service name: use 1 to {MAX_NAME} lower-case letters, digits and hyphens, with no hyphen at either end"
    )]
    Name(String),
    /// It has no port.
    #[error("a service needs a port, such as 80")]
    NoPort,
    /// A port is listed twice, so its target is ambiguous.
    #[error("the port {0} is given twice")]
    PortTwice(String),
    /// It has no label, so it would select every container.
    #[error("a service needs a label that its containers have, such as app=web")]
    NoLabel,
    /// It has no address in the network.
    #[error("a service needs an address in the network, at most one of each family")]
    Addresses,
    /// A published port leads to none of the service's.
    #[error("{0} cannot be published: the number after the colon must be a port of the service")]
    NoSuchPort(api::Port),
    /// Its floating address is of a family in which it has no address.
    #[error("the service has no address in the network of the family of {0}")]
    Family(IpAddr),
}

impl Service {
    /// Checks a service.
    pub fn new(definition: api::Definition) -> Result<Self, ServiceError> {
        check(&definition)?;
        let (spec, publication) = (definition.service, definition.publish);
        let of_family = |is_ipv4| {
            let addresses = spec.addresses.iter();
            addresses.filter(|cidr| cidr.addr().is_ipv4() == is_ipv4).count()
        };
        if spec.addresses.is_empty() || of_family(true) > 1 || of_family(false) > 1 {
            return Err(ServiceError::Addresses);
        }
        match publication.as_ref().and_then(|it| it.address) {
            Some(addr) if of_family(addr.is_ipv4()) == 0 => Err(ServiceError::Family(addr)),
            _ => Ok(Self { spec, publication, options: api::Options::default() }),
        }
    }

    /// Gives it these options.
    #[must_use]
    pub fn with_options(mut self, mut options: api::Options) -> Self {
        for subnet in &mut options.publish_from {
            *subnet = subnet.subnet();
        }
        self.options = options;
        self
    }

    /// Its options.
    pub fn options(&self) -> &api::Options {
        &self.options
    }

    /// Whether its published ports admit a client with this address.
    pub fn admits(&self, client: IpAddr) -> bool {
        let subnets = &self.options.publish_from;
        subnets.is_empty() || subnets.iter().any(|subnet| subnet.contains(client))
    }

    /// The fail-closed substitute for this service, if the kernel refuses its rules. It refuses every connection.
    #[must_use]
    pub fn to_closed(&self) -> Self {
        let mut closed = self.clone();
        closed.spec.ports.clear();
        closed.publication = None;
        closed.options = api::Options::default();
        closed
    }

    /// Its way in from outside, if any.
    pub fn publication(&self) -> Option<&api::Publication> {
        self.publication.as_ref()
    }

    /// Its published ports, each with the port of the backends as its target.
    pub fn published_ports(&self) -> impl Iterator<Item = api::Port> {
        let published = self.publication.iter().flat_map(|it| &it.ports);
        published.filter_map(|port| Some(api::Port { target: behind(port, &self.spec)?.target, ..*port }))
    }

    /// Whether a container with these labels is meant to serve it.
    pub fn selects(&self, labels: &BTreeMap<String, String>) -> bool {
        self.spec.labels.iter().all(|(key, value)| labels.get(key) == Some(value))
    }

    /// The full specification.
    pub fn spec(&self) -> &api::Service {
        &self.spec
    }

    /// An address that another service has as well.
    pub fn shares(&self, other: &Self) -> Option<IpAddr> {
        let mut own = self.spec.addresses.iter().map(|own| own.addr());
        own.find(|addr| other.spec.addresses.iter().any(|its| its.addr() == *addr))
    }

    /// A container's backend addresses: those in the service's subnets, provided that it has the labels.
    pub fn backends(&self, labels: &BTreeMap<String, String>, addresses: &[IpAddr]) -> impl Iterator<Item = IpAddr> {
        let is_selected = self.selects(labels);
        let own = self.spec.addresses.iter().filter(move |_| is_selected);
        own.filter_map(|own| {
            let mut addresses = addresses.iter().copied();
            addresses.find(|addr| own.contains(*addr) && *addr != own.addr())
        })
    }
}

/// Validates everything except the addresses, which may not be allocated yet.
pub fn check(definition: &api::Definition) -> Result<(), ServiceError> {
    let spec = &definition.service;
    if !is_name(&spec.name) {
        return Err(ServiceError::Name(spec.name.clone()));
    }
    check_ports(&spec.ports)?;
    if spec.labels.is_empty() {
        return Err(ServiceError::NoLabel);
    }
    if let Some(api::Publication { ports, .. }) = &definition.publish {
        check_ports(ports)?;
        if let Some(port) = ports.iter().find(|port| behind(port, spec).is_none()) {
            return Err(ServiceError::NoSuchPort(*port));
        }
    }
    Ok(())
}

fn check_ports(ports: &[api::Port]) -> Result<(), ServiceError> {
    let mut seen = BTreeSet::new();
    match ports.iter().find(|port| !seen.insert((port.protocol, port.port))) {
        Some(twice) => Err(ServiceError::PortTwice(format!("{}/{}", twice.port, twice.protocol))),
        None if ports.is_empty() => Err(ServiceError::NoPort),
        None => Ok(()),
    }
}

/// The service's port that a published one leads to.
fn behind<'a>(published: &api::Port, spec: &'a api::Service) -> Option<&'a api::Port> {
    spec.ports.iter().find(|own| (own.protocol, own.port) == (published.protocol, published.target))
}

/// A name is one DNS label (RFC 1123 §2.1), and is also used in rule names.
fn is_name(name: &str) -> bool {
    let fits = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-';
    let is_bounded = !name.starts_with('-') && !name.ends_with('-');
    (1..=MAX_NAME).contains(&name.len()) && name.bytes().all(fits) && is_bounded
}

/// Maximum length of a name, in bytes.
const MAX_NAME: usize = 63;

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A service with this and what all need.
    pub(crate) fn service(more: &Value) -> Result<Service, ServiceError> {
        let mut spec = json!({
            "name": "web", "ports": [{ "port": 80, "target": 8080 }], "labels": { "app": "web" },
            "addresses": ["10.32.0.9/12", "fd57::9/64"],
        });
        for (key, value) in more.as_object().unwrap() {
            spec[key] = value.clone();
        }
        Service::new(serde_json::from_value(spec).unwrap())
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        let twice = json!([{ "port": 80, "target": 80 }, { "port": 80, "target": 81 }]);
        for (wrong, said) in [
            (json!({ "name": "a b" }), "not a valid service name"),
            (json!({ "name": "a-" }), "not a valid service name"),
            (json!({ "ports": [] }), "needs a port"),
            (json!({ "ports": twice }), "80/tcp is given twice"),
            (json!({ "labels": {} }), "needs a label"),
            (json!({ "publish": { "ports": [{ "port": 80, "target": 8080 }] } }), "must be a port of the service"),
            (json!({ "addresses": [] }), "needs an address"),
            (json!({ "addresses": ["10.32.0.9/12", "10.32.0.8/12"] }), "at most one of each"),
        ] {
            let error = service(&wrong).unwrap_err().to_string();
            assert!(error.contains(said), "{wrong}: {error}");
        }
    }

    #[test]
    fn containers_serve_by_their_labels_and_an_address_in_its_subnets() {
        let labels = |value: &str| BTreeMap::from([("app".to_owned(), value.to_owned())]);
        let addresses = ["10.99.0.1", "10.32.0.1", "10.128.0.1", "fd57::1"];
        let addresses: Vec<IpAddr> = addresses.map(|addr| addr.parse().unwrap()).into();
        let web = service(&json!({})).unwrap();
        let found = |value| -> Vec<IpAddr> { web.backends(&labels(value), &addresses).collect() };
        assert_eq!(found("web"), [addresses[1], addresses[3]]);
        assert_eq!(found("db"), [] as [IpAddr; 0]);
    }
}
