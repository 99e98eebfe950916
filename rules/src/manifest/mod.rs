//! The documents of `weft apply` and `weft export`: one for each thing that an admin sets up.
//!
//! Invariant: reading what [`Manifest::to_json`] has written gives the same manifest.

mod read;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use weft_api::Cidr;
use weft_api::gateway::Gateway;
use weft_api::service::{Port, ServiceSpec};

use crate::policy::{ManifestError, Policy, Rejected};

/// The `apiVersion` of all kinds but policies, which have that of Kubernetes.
const API_VERSION: &str = "weft/v1";

/// One thing that an admin sets up. A service or gateway may still lack its address in the network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Manifest {
    /// A network policy.
    Policy(Policy),
    /// A service.
    Service(ServiceSpec),
    /// A gateway.
    Gateway(Gateway),
    /// A host, and the namespaces to which its containers are limited.
    Scope(String, Vec<String>),
    /// A name for something outside the network.
    Name(OutsideName),
}

/// A DNS name that belongs to the network, and not to a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OutsideName {
    /// The name, without the network's domain.
    pub name: String,
    /// The addresses that the name resolves to.
    pub addresses: BTreeSet<IpAddr>,
}

impl Manifest {
    /// Reads documents that are to be applied together; returns a manifest for each.
    ///
    /// # Errors
    /// A document is invalid, or would replace another of them.
    pub fn admit<'a>(documents: impl IntoIterator<Item = &'a Value>) -> Result<Vec<Self>, Rejected> {
        let mut manifests = Vec::new();
        let mut titles = BTreeMap::new();
        for (index, document) in documents.into_iter().enumerate() {
            let manifest = read::manifest(document).map_err(|error| Rejected { index, error, duplicate_of: None })?;
            if let Some(first) = titles.insert(manifest.title(), index) {
                let cause = format!("the {} is defined twice: rename one, or merge them", manifest.title());
                return Err(Rejected {
                    index,
                    error: ManifestError::at(&["metadata", "name"], cause),
                    duplicate_of: Some(first),
                });
            }
            manifests.push(manifest);
        }
        Ok(manifests)
    }

    /// Gives a service or gateway its addresses in the network.
    pub fn set_addresses(&mut self, addresses: Vec<Cidr>) {
        match self {
            Self::Service(service) => service.addresses = addresses,
            Self::Gateway(gateway) => gateway.inner = addresses.first().copied(),
            Self::Policy(_) | Self::Scope(..) | Self::Name(_) => {}
        }
    }

    /// Returns the kind and the name, such as `service web`.
    pub fn title(&self) -> String {
        match self {
            Self::Policy(policy) => format!("policy {}", policy.id),
            Self::Service(service) => format!("service {}", service.name),
            Self::Gateway(gateway) => format!("gateway {}", gateway.name),
            Self::Scope(host, _) => format!("scope {host}"),
            Self::Name(outside) => format!("name {}", outside.name),
        }
    }

    /// Returns the document, without the fields that have their defaults.
    pub fn to_json(&self) -> Value {
        let (kind, name, spec) = match self {
            Self::Policy(policy) => return policy.to_json(),
            Self::Service(service) => ("Service", &service.name, service_spec(service)),
            Self::Gateway(gateway) => ("Gateway", &gateway.name, gateway_spec(gateway)),
            Self::Scope(host, namespaces) => ("Scope", host, json!({ "namespaces": namespaces })),
            Self::Name(outside) => ("Name", &outside.name, json!({ "addresses": outside.addresses })),
        };
        json!({ "apiVersion": API_VERSION, "kind": kind, "metadata": { "name": name }, "spec": spec })
    }
}

fn service_spec(service: &ServiceSpec) -> Value {
    let publish = service.publish.as_ref().map(|publish| {
        without_defaults(json!({
            "ports": ports(&publish.ports),
            "hosts": publish.hosts,
            "from": service.publish_from,
            "local": service.publish_local,
            "address": publish.address,
            "interface": publish.interface,
        }))
    });
    without_defaults(json!({
        "ports": ports(&service.ports),
        "labels": service.labels,
        "addresses": service.addresses,
        "balance": (!service.balance.is_random()).then_some(service.balance),
        "publish": publish,
    }))
}

fn gateway_spec(gateway: &Gateway) -> Value {
    without_defaults(json!({
        "to": gateway.to,
        "hosts": gateway.hosts,
        "address": gateway.address,
        "interface": gateway.interface,
        "labels": gateway.labels,
        "inner": gateway.inner,
    }))
}

fn ports(ports: &[Port]) -> Vec<String> {
    ports.iter().map(Port::to_string).collect()
}

fn without_defaults(mut spec: Value) -> Value {
    if let Some(fields) = spec.as_object_mut() {
        fields.retain(|_, value| ![json!(null), json!(false), json!([])].contains(value));
    }
    spec
}

#[cfg(test)]
mod tests {
    use super::*;

    fn document(kind: &str, spec: &Value) -> Value {
        json!({ "apiVersion": API_VERSION, "kind": kind, "metadata": { "name": "one" }, "spec": spec })
    }

    #[test]
    fn what_is_written_reads_as_the_same() {
        let publish = json!({ "ports": ["8080:80"], "hosts": ["h1"], "from": ["192.0.2.7"], "local": true });
        let service =
            json!({ "ports": [80, "53/udp"], "labels": { "a": "" }, "balance": "client", "publish": publish });
        let documents = [
            document("Service", &service),
            document("Gateway", &json!({ "to": ["0.0.0.0/0"], "address": "192.0.2.9", "labels": {} })),
            document("Scope", &json!({ "namespaces": ["edge"] })),
            document("Name", &json!({ "addresses": ["2001:db8::7", "192.0.2.7"] })),
        ];
        let manifests = Manifest::admit(&documents).unwrap();
        let written: Vec<Value> = manifests.iter().map(Manifest::to_json).collect();
        assert_eq!(Manifest::admit(&written).unwrap(), manifests);
    }

    #[test]
    fn a_mistake_is_named_by_its_field() {
        for (kind, spec, field) in [
            ("Servce", json!({}), "kind: "),
            ("Service", json!({ "ports": [80, "http"] }), "spec.ports[1]: "),
            ("Service", json!({ "ports": [80], "selector": {} }), "spec.selector: "),
            ("Service", json!({ "publish": { "from": [] } }), "spec.publish.from: "),
            ("Service", json!({ "publish": { "from": ["192.0.2.7/3"] } }), "spec.publish.from[0]: "),
            ("Gateway", json!({ "to": ["0.0.0.0/0"], "hosts": ["h1"] }), "spec.labels: "),
            ("Scope", json!({ "namespaces": [] }), "spec.namespaces: "),
            ("Name", json!({ "addresses": ["192.0.2"] }), "spec.addresses[0]: "),
        ] {
            let error = Manifest::admit([&document(kind, &spec)]).unwrap_err().error.to_string();
            assert!(error.starts_with(field), "{error}");
        }
    }
}
