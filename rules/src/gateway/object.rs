//! The definition of a gateway, and the selection of the containers that use it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use thiserror::Error;
use weft_api::service::Publication;
use weft_api::{Cidr, gateway as api};
use weft_wire::PeerName;

use crate::nft::{Ip, Name, versioned};
use crate::policy::ContainerList;

/// A host's rank among the candidates for a gateway; the candidate with the lowest rank is the active host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank(pub usize, pub PeerName);

/// A gateway that all peers agree on, or half of one that a service publishes ports by.
///
/// Invariant: it has an address, and all its addresses are in one family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gateway {
    spec: api::Gateway,
}

/// The reason why a gateway's definition is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum GatewayError {
    /// The gateway's name is invalid.
    #[error("{0:?} is not a valid gateway name: use 1 to {MAX_NAME} lower-case letters, digits and hyphens")]
    Name(String),
    /// The gateway has no destination subnet.
    #[error("a gateway needs a destination, such as 0.0.0.0/0")]
    NoDestination,
    /// The gateway mixes address families.
    #[error("{0} and {1} are of two address families: add one gateway for each")]
    Families(IpAddr, IpAddr),
    /// The gateway has neither an address of its own nor a list of candidate hosts.
    #[error("a gateway without an address of its own needs the hosts that may be active for it")]
    NoHosts,
    /// The gateway has no address in the network.
    #[error("a gateway needs an address in the network")]
    NoInner,
    /// A destination lies inside the containers' subnet.
    #[error("{0} is in the subnet of the containers, {1}: a gateway leads out of it")]
    Inside(Cidr, Cidr),
}

impl Gateway {
    /// Validates a gateway's definition, and reduces its destinations to their subnets.
    pub fn new(mut spec: api::Gateway) -> Result<Self, GatewayError> {
        check(&spec)?;
        for to in &mut spec.to {
            *to = to.subnet();
        }
        let inner = spec.inner.ok_or(GatewayError::NoInner)?;
        if let Some(to) = spec.to.iter().find(|to| inner.subnet().contains(to.addr())) {
            return Err(GatewayError::Inside(*to, inner.subnet()));
        }
        Ok(Self { spec })
    }

    /// Returns the floating address of a service, if it has one, as a gateway that has only the outer half.
    pub fn floating(service: &str, publication: &Publication) -> Option<Self> {
        let spec = api::Gateway {
            hosts: publication.hosts.clone(),
            address: Some(publication.address?),
            interface: publication.interface.clone(),
            ..empty_spec(format!("service:{service}"))
        };
        Some(Self { spec })
    }

    /// Returns an ingress address as a gateway that has only the inner half. From that address one host forwards the
    /// connections to its published ports.
    pub fn ingress(inner: Cidr) -> Self {
        let spec = api::Gateway { inner: Some(inner), ..empty_spec(format!("ingress:{inner}")) };
        Self { spec }
    }

    /// Returns whether the gateway is an ingress address ([`Self::ingress`]), for which no other host is a candidate.
    pub fn is_ingress(&self) -> bool {
        self.spec.to.is_empty() && self.spec.address.is_none()
    }

    /// Returns the gateway's full specification.
    pub fn spec(&self) -> &api::Gateway {
        &self.spec
    }

    /// Returns the gateway's address in the network, with the prefix of its subnet.
    pub fn inner(&self) -> Option<Cidr> {
        self.spec.inner
    }

    /// Returns the gateway's inner and outer address, as far as it has them.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        self.spec.inner.map(Cidr::addr).into_iter().chain(self.spec.address)
    }

    /// Returns the IP version of the gateway's addresses.
    pub fn ip(&self) -> Ip {
        self.addresses().next().map_or(Ip::V4, Ip::of)
    }

    /// Returns the name of the nftables set that holds the addresses of the gateway's users.
    pub(super) fn users_set(&self) -> Name {
        versioned(&format!("users_{}", self.spec.name), self.ip())
    }

    /// Returns the addresses from which these containers use the gateway.
    pub fn users<'a>(&'a self, containers: &'a ContainerList) -> impl Iterator<Item = IpAddr> + 'a {
        containers.iter().filter_map(|container| self.user(container.labels.as_ref()?, &container.addresses))
    }

    /// Returns the address from which a container uses the gateway, if it does.
    pub fn user(&self, labels: &BTreeMap<String, String>, addresses: &[IpAddr]) -> Option<IpAddr> {
        let is_selected = self.spec.labels.iter().all(|(key, value)| labels.get(key) == Some(value));
        if self.is_ingress() || !is_selected {
            return None;
        }
        let inner = self.inner()?;
        addresses.iter().copied().find(|addr| inner.contains(*addr) && *addr != inner.addr())
    }
}

/// Returns a host's rank in a list of nicknames and names, or `None` if it is not listed. An empty list admits all
/// hosts.
pub fn rank(hosts: &[String], peer: PeerName, nickname: &str) -> Option<Rank> {
    if hosts.is_empty() {
        return Some(Rank(0, peer));
    }
    let name = peer.to_string();
    let position = hosts.iter().position(|host| host == nickname || *host == name)?;
    Some(Rank(position, peer))
}

fn empty_spec(name: String) -> api::Gateway {
    api::Gateway {
        name,
        to: Vec::new(),
        hosts: Vec::new(),
        address: None,
        interface: None,
        labels: BTreeMap::new(),
        inner: None,
    }
}

/// Validates everything that does not depend on the inner address, which may not be allocated yet.
pub fn check(spec: &api::Gateway) -> Result<(), GatewayError> {
    if !is_name(&spec.name) {
        return Err(GatewayError::Name(spec.name.clone()));
    }
    let first = spec.to.first().ok_or(GatewayError::NoDestination)?.addr();
    let mut others = spec.to.iter().chain(&spec.inner).map(|cidr| cidr.addr()).chain(spec.address);
    if let Some(other) = others.find(|other| other.is_ipv4() != first.is_ipv4()) {
        return Err(GatewayError::Families(first, other));
    }
    if spec.address.is_none() && spec.hosts.is_empty() {
        return Err(GatewayError::NoHosts);
    }
    Ok(())
}

fn is_name(name: &str) -> bool {
    (1..=MAX_NAME).contains(&name.len())
        && name.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-')
}

/// The maximum length of a gateway's name, in bytes.
const MAX_NAME: usize = 40;

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Builds a gateway from a minimal valid definition, with the fields of `overrides` replaced.
    pub(crate) fn gateway(overrides: &Value) -> Result<Gateway, GatewayError> {
        let mut spec = json!({ "name": "out", "to": ["0.0.0.0/0"], "inner": "10.32.0.9/12", "hosts": ["host1"] });
        for (key, value) in overrides.as_object().unwrap() {
            spec[key] = value.clone();
        }
        Gateway::new(serde_json::from_value(spec).unwrap())
    }

    #[test]
    fn an_invalid_gateway_is_refused_with_the_reason() {
        for (invalid, reason) in [
            (json!({ "name": "a b" }), "not a valid gateway name"),
            (json!({ "to": [] }), "needs a destination"),
            (json!({ "to": ["::/0"] }), "two address families"),
            (json!({ "address": "fd00::1" }), "two address families"),
            (json!({ "hosts": [] }), "needs the hosts"),
            (json!({ "to": ["10.33.0.0/16"] }), "leads out of it"),
        ] {
            let error = gateway(&invalid).unwrap_err().to_string();
            assert!(error.contains(reason), "{invalid}: {error}");
        }
    }

    #[test]
    fn hosts_are_ranked_by_the_list_and_without_one_by_name() {
        let [a, b] = [1, 2].map(|n| PeerName::from_bytes([2, 0, 0, 0, 0, n]));
        let listed = ["host2".to_owned(), a.to_string()];
        assert!(rank(&listed, b, "host2").unwrap() < rank(&listed, a, "host1").unwrap());
        assert_eq!(rank(&listed, b, "host3"), None);
        assert!(rank(&[], a, "host1").unwrap() < rank(&[], b, "host2").unwrap());
    }

    #[test]
    fn a_container_uses_a_gateway_if_it_has_the_labels_and_an_address_in_its_subnet() {
        let [own, other]: [IpAddr; 2] = ["10.32.0.1", "10.99.0.1"].map(|a| a.parse().unwrap());
        let some = gateway(&json!({ "for": { "out": "yes" } })).unwrap();
        assert_eq!(some.user(&out_label("yes"), &[other, own]), Some(own));
        assert_eq!(some.user(&out_label("yes"), &[other]), None);
        assert_eq!(some.user(&out_label("no"), &[own]), None);
        let all = gateway(&json!({})).unwrap();
        assert_eq!(all.user(&BTreeMap::new(), &[own]), Some(own));
    }

    fn out_label(value: &str) -> BTreeMap<String, String> {
        BTreeMap::from([("out".to_owned(), value.to_owned())])
    }
}
