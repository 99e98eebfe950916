//! What a gateway is, and who uses it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use thiserror::Error;
use weft_api::service::Publication;
use weft_api::{Cidr, gateway as api};
use weft_wire::PeerName;

use crate::nft::{Ip, Name, versioned};
use crate::policy::Container;

/// A host's rank among the candidates for a gateway; the lowest carries it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank(pub usize, pub PeerName);

/// A gateway that all peers agree on, or half of one that a service publishes ports by.
///
/// Invariant: it has an address, and all its addresses are in one family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gateway {
    spec: api::Gateway,
}

/// Why a gateway is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum GatewayError {
    /// The name is invalid.
    #[error("{0:?} is not a valid gateway name: use 1 to {MAX_NAME} lower-case letters, digits and hyphens")]
    Name(String),
    /// It has no destination subnet.
    #[error("a gateway needs a destination, such as 0.0.0.0/0")]
    Nowhere,
    /// It mixes address families.
    #[error("{0} and {1} are of two address families: make one gateway for each")]
    Families(IpAddr, IpAddr),
    /// It has neither an address of its own nor a list of candidate hosts.
    #[error("a gateway without an address of its own needs the hosts that may carry it")]
    NoHosts,
    /// It has no address in the network.
    #[error("a gateway needs an address in the network")]
    NoInner,
    /// A destination lies inside the containers' subnet.
    #[error("{0} is in the subnet of the containers, {1}: a gateway leads out of it")]
    Inside(Cidr, Cidr),
}

impl Gateway {
    /// Checks a gateway.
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

    /// The outer half alone: the floating address of a service, if it has one.
    pub fn floating(service: &str, publication: &Publication) -> Option<Self> {
        let spec = api::Gateway {
            hosts: publication.hosts.clone(),
            address: Some(publication.address?),
            interface: publication.interface.clone(),
            ..nowhere(format!("service:{service}"))
        };
        Some(Self { spec })
    }

    /// The inner half alone: an address of one host, from which it passes connections to published ports on.
    pub fn ingress(inner: Cidr) -> Self {
        let spec = api::Gateway { inner: Some(inner), ..nowhere(format!("ingress:{inner}")) };
        Self { spec }
    }

    /// Whether it is an [`Self::ingress`], for which no other host is a candidate.
    pub fn is_ingress(&self) -> bool {
        self.spec.to.is_empty() && self.spec.address.is_none()
    }

    /// The full specification.
    pub fn spec(&self) -> &api::Gateway {
        &self.spec
    }

    /// Its address in the network, with the prefix of its subnet.
    pub fn inner(&self) -> Option<Cidr> {
        self.spec.inner
    }

    /// Its inner and its outer address.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        self.spec.inner.map(Cidr::addr).into_iter().chain(self.spec.address)
    }

    /// The version of its addresses.
    pub fn ip(&self) -> Ip {
        self.addresses().next().map_or(Ip::V4, Ip::of)
    }

    /// The name of the nftables set that holds its [`Self::users`].
    pub(super) fn users_set(&self) -> Name {
        versioned(&format!("users_{}", self.spec.name), self.ip())
    }

    /// The addresses from which these containers use it.
    pub fn users<'a>(&'a self, containers: &'a [Arc<Container>]) -> impl Iterator<Item = IpAddr> + 'a {
        containers.iter().filter_map(|one| self.user(one.labels.as_ref()?, &one.addresses))
    }

    /// The address from which a container uses the gateway, if it does.
    pub fn user(&self, labels: &BTreeMap<String, String>, addresses: &[IpAddr]) -> Option<IpAddr> {
        let has = |(key, value): (&String, &String)| labels.get(key) == Some(value);
        let inner = self.inner().filter(|_| !self.is_ingress())?;
        let mut own = addresses.iter().copied();
        let own = own.find(|addr| inner.contains(*addr) && *addr != inner.addr());
        own.filter(|_| self.spec.labels.iter().all(has))
    }
}

/// A host's place in a list of nicknames and names, which is empty for all hosts; none if it is not there.
pub fn rank(hosts: &[String], peer: PeerName, nickname: &str) -> Option<Rank> {
    let name = peer.to_string();
    let place = hosts.iter().position(|h| h == nickname || *h == name);
    let place = place.or_else(|| hosts.is_empty().then_some(0))?;
    Some(Rank(place, peer))
}

fn nowhere(name: String) -> api::Gateway {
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
    let first = spec.to.first().ok_or(GatewayError::Nowhere)?.addr();
    let others = spec.to.iter().chain(&spec.inner).map(|cidr| cidr.addr());
    let mut others = others.chain(spec.address);
    if let Some(other) = others.find(|other| other.is_ipv4() != first.is_ipv4()) {
        return Err(GatewayError::Families(first, other));
    }
    if spec.address.is_none() && spec.hosts.is_empty() {
        return Err(GatewayError::NoHosts);
    }
    Ok(())
}

fn is_name(name: &str) -> bool {
    let fits = |c: u8| c.is_ascii_lowercase() || c.is_ascii_digit() || c == b'-';
    (1..=MAX_NAME).contains(&name.len()) && name.bytes().all(fits)
}

/// Maximum length of a name, in bytes.
const MAX_NAME: usize = 40;

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// A gateway with this and what all need.
    pub(crate) fn gateway(more: &Value) -> Result<Gateway, GatewayError> {
        let mut spec = json!({ "name": "out", "to": ["0.0.0.0/0"], "inner": "10.32.0.9/12", "hosts": ["host1"] });
        for (key, value) in more.as_object().unwrap() {
            spec[key] = value.clone();
        }
        Gateway::new(serde_json::from_value(spec).unwrap())
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        for (wrong, said) in [
            (json!({ "name": "a b" }), "not a valid gateway name"),
            (json!({ "to": [] }), "needs a destination"),
            (json!({ "to": ["::/0"] }), "two address families"),
            (json!({ "address": "fd00::1" }), "two address families"),
            (json!({ "hosts": [] }), "needs the hosts"),
            (json!({ "to": ["10.33.0.0/16"] }), "leads out of it"),
        ] {
            let error = gateway(&wrong).unwrap_err().to_string();
            assert!(error.contains(said), "{wrong}: {error}");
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
    fn containers_use_it_by_their_labels_and_an_address_of_its_subnet() {
        let labels = |value: &str| BTreeMap::from([("out".to_owned(), value.to_owned())]);
        let [own, other]: [IpAddr; 2] = ["10.32.0.1", "10.99.0.1"].map(|a| a.parse().unwrap());
        let some = gateway(&json!({ "for": { "out": "yes" } })).unwrap();
        assert_eq!(some.user(&labels("yes"), &[other, own]), Some(own));
        assert_eq!(some.user(&labels("yes"), &[other]), None);
        assert_eq!(some.user(&labels("no"), &[own]), None);
        let all = gateway(&json!({})).unwrap();
        assert_eq!(all.user(&BTreeMap::new(), &[own]), Some(own));
    }
}
