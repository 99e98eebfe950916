//! Kubernetes objects, with only the fields that weft needs.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A kind of object that can be listed and watched.
pub trait Object: DeserializeOwned + Send + 'static {
    /// The API path for this kind, across all namespaces.
    const PATH: &'static str;
    /// The path of its API group, if a cluster has that only once its definitions are installed.
    const GROUP: Option<&'static str> = None;

    /// The object's metadata.
    fn metadata(&self) -> &Metadata;
}

/// Metadata common to all objects.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Metadata {
    /// Its name in its namespace.
    pub name: String,
    /// Its namespace; empty for an object that is in none.
    pub namespace: String,
    /// Its unique id, which is never reused.
    pub uid: String,
    /// Its version, which is opaque to clients.
    pub resource_version: String,
    /// When it was made, such as `2026-01-31T12:00:00Z`.
    pub creation_timestamp: Option<String>,
    /// Set once it is being deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deletion_timestamp: Option<String>,
    /// What selectors match.
    pub labels: BTreeMap<String, String>,
    /// Its annotations.
    pub annotations: BTreeMap<String, String>,
}

/// A host of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct Node {
    /// Its metadata.
    pub metadata: Metadata,
    spec: NodeSpec,
    status: NodeStatus,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
struct NodeSpec {
    taints: Vec<Taint>,
    #[serde(rename = "podCIDR")]
    pod_range: Option<String>,
    #[serde(rename = "podCIDRs")]
    pod_ranges: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
struct Taint {
    key: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
struct NodeStatus {
    addresses: Vec<NodeAddress>,
    conditions: Vec<NodeCondition>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
struct NodeCondition {
    #[serde(rename = "type")]
    kind: String,
    status: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
struct NodeAddress {
    #[serde(rename = "type")]
    kind: String,
    address: String,
}

impl Node {
    /// The parts of the cluster's pod ranges that the controller manager has given this node, if it gives any.
    pub fn pod_ranges(&self) -> &[String] {
        if self.spec.pod_ranges.is_empty() { self.spec.pod_range.as_slice() } else { &self.spec.pod_ranges }
    }

    /// Whether it has the condition `NetworkUnavailable`, which keeps pods away.
    pub fn is_network_unavailable(&self) -> bool {
        let mut conditions = self.status.conditions.iter();
        conditions.any(|condition| condition.kind == "NetworkUnavailable" && condition.status == "True")
    }

    /// Whether weft can run there: not on Windows, nor on a virtual kubelet.
    pub fn can_run_weft(&self) -> bool {
        let label = |key: &str| self.metadata.labels.get(key).map(String::as_str);
        label("kubernetes.io/os").is_none_or(|os| os == "linux")
            && label("type") != Some("virtual-kubelet")
            && label("eks.amazonaws.com/compute-type") != Some("fargate")
            && self.spec.taints.iter().all(|taint| taint.key != "virtual-kubelet.io/provider")
    }

    /// The address at which other nodes reach it: as for Kubernetes' own components, its first internal one, or else its
    /// first external one.
    pub fn address(&self) -> Option<IpAddr> {
        ["InternalIP", "ExternalIP"].into_iter().find_map(|kind| {
            let mut of_kind = self.status.addresses.iter().filter(|address| address.kind == kind);
            of_kind.find_map(|address| address.address.parse().ok())
        })
    }
}

/// A pod.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct Pod {
    /// Its name, namespace, labels and such.
    pub metadata: Metadata,
    spec: PodSpec,
    status: PodStatus,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
struct PodStatus {
    phase: String,
    #[serde(rename = "podIPs")]
    addresses: Vec<PodAddress>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
struct PodAddress {
    ip: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodSpec {
    containers: Vec<Container>,
    /// Some of these keep running as sidecars.
    init_containers: Vec<Container>,
    host_network: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
struct Container {
    ports: Vec<Port>,
}

/// A port that a container declares.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Port {
    /// What policies call it; empty if it has no name.
    #[serde(default)]
    pub name: String,
    /// Its number.
    pub container_port: u16,
    /// `TCP`, `UDP` or `SCTP`.
    #[serde(default = "tcp")]
    pub protocol: String,
}

fn tcp() -> String {
    "TCP".to_owned()
}

impl Pod {
    /// The annotation on a mirror pod that holds the kubelet's id for the static pod.
    const MIRRORED: &str = "kubernetes.io/config.hash";

    /// The ports that have names.
    pub fn named_ports(&self) -> impl Iterator<Item = &Port> {
        let containers = self.spec.containers.iter().chain(&self.spec.init_containers);
        let ports = containers.flat_map(|container| &container.ports);
        ports.filter(|port| !port.name.is_empty())
    }

    /// The pod's own addresses while it runs. It has none if it is in its node's network, or is being deleted.
    pub fn running_addresses(&self) -> Vec<IpAddr> {
        if self.status.phase != "Running" || self.spec.host_network || self.metadata.deletion_timestamp.is_some() {
            return Vec::new();
        }
        self.status.addresses.iter().filter_map(|address| address.ip.parse().ok()).collect()
    }

    /// Strips the pod down to its name and the fields that [`Pod::is`] compares.
    pub fn identity(self) -> Self {
        let mut annotations = self.metadata.annotations;
        annotations.retain(|key, _| key == Self::MIRRORED);
        let metadata = Metadata {
            name: self.metadata.name,
            namespace: self.metadata.namespace,
            uid: self.metadata.uid,
            annotations,
            ..Metadata::default()
        };
        Self { metadata, ..Self::default() }
    }

    /// Whether this is the pod that the kubelet knows by this uid.
    pub fn is(&self, uid: &str) -> bool {
        let mirrored = self.metadata.annotations.get(Self::MIRRORED);
        self.metadata.uid == uid || mirrored.is_some_and(|mirrored| mirrored == uid)
    }
}

/// A namespace.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct Namespace {
    /// Its name, labels and such.
    pub metadata: Metadata,
}

/// Ranges that the addresses of Services come from. Clusters have these objects from Kubernetes 1.33 on.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct ServiceCidr {
    /// Its name and such.
    pub metadata: Metadata,
    spec: ServiceCidrSpec,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
struct ServiceCidrSpec {
    cidrs: Vec<String>,
}

impl ServiceCidr {
    /// The ranges, one for each family.
    pub fn ranges(&self) -> &[String] {
        &self.spec.cidrs
    }
}

/// Who may talk to whom.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct NetworkPolicy {
    /// Its name, namespace and such.
    pub metadata: Metadata,
    /// Its spec, as raw JSON.
    pub spec: Value,
}

/// A policy for the whole cluster.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(transparent)]
pub struct ClusterNetworkPolicy(pub NetworkPolicy);

impl Object for ClusterNetworkPolicy {
    const PATH: &'static str = "/apis/policy.networking.k8s.io/v1alpha2/clusternetworkpolicies";
    const GROUP: Option<&'static str> = Some("/apis/policy.networking.k8s.io/v1alpha2");

    fn metadata(&self) -> &Metadata {
        &self.0.metadata
    }
}

/// Implements [`Object`] for a type with `metadata`.
macro_rules! object {
    ($kind:ty, $path:literal) => {
        impl Object for $kind {
            const PATH: &'static str = $path;

            fn metadata(&self) -> &Metadata {
                &self.metadata
            }
        }
    };
}

object!(Node, "/api/v1/nodes");
object!(Pod, "/api/v1/pods");
object!(Namespace, "/api/v1/namespaces");
object!(ServiceCidr, "/apis/networking.k8s.io/v1/servicecidrs");
object!(NetworkPolicy, "/apis/networking.k8s.io/v1/networkpolicies");

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn nodes_are_reached_at_their_internal_address() {
        let node = |addresses: Value| -> Node {
            let node = json!({ "metadata": { "name": "n1" }, "status": { "addresses": addresses, "images": [] } });
            serde_json::from_value(node).unwrap()
        };
        let at = |kind: &str, address: &str| json!({ "type": kind, "address": address });
        let both = json!([
            at("Hostname", "n1"),
            at("ExternalIP", "192.0.2.1"),
            at("InternalIP", "fd00::1"),
            at("InternalIP", "10.0.0.1"),
        ]);
        assert_eq!(node(both).address(), "fd00::1".parse().ok());
        assert_eq!(node(json!([at("ExternalIP", "192.0.2.1")])).address(), "192.0.2.1".parse().ok());
        assert_eq!(node(json!([])).address(), None);
        assert_eq!(serde_json::from_str::<Node>("{}").unwrap().address(), None);
    }

    #[test]
    fn windows_nodes_and_virtual_kubelets_run_no_weft() {
        for (node, can) in [
            (json!({}), true),
            (
                json!({ "metadata": { "labels": { "kubernetes.io/os": "linux" } }, "spec": { "taints": [{ "key": "a" }] } }),
                true,
            ),
            (json!({ "metadata": { "labels": { "kubernetes.io/os": "windows" } } }), false),
            (json!({ "spec": { "taints": [{ "key": "virtual-kubelet.io/provider" }] } }), false),
        ] {
            assert_eq!(Node::deserialize(&node).unwrap().can_run_weft(), can, "{node}");
        }
    }

    #[test]
    fn ports_with_names_are_those_of_all_containers() {
        let pod = json!({
            "metadata": { "name": "p", "uid": "1", "annotations": { "kubernetes.io/config.hash": "2" } },
            "spec": {
                "containers": [{ "ports": [{ "containerPort": 80 }, { "name": "web", "containerPort": 8080 }] }],
                "initContainers": [{ "ports": [{ "name": "dns", "containerPort": 53, "protocol": "UDP" }] }, {}],
            },
        });
        let pod: Pod = serde_json::from_value(pod).unwrap();
        let ports = pod.named_ports().map(|port| (port.name.as_str(), port.container_port, port.protocol.as_str()));
        assert_eq!(ports.collect::<Vec<_>>(), [("web", 8080, "TCP"), ("dns", 53, "UDP")]);
        assert!(pod.is("1") && pod.is("2") && !pod.is("3"));
    }
}
