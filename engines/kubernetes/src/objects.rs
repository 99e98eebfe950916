//! Kubernetes objects, with only the fields that weft needs.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A kind of object that can be listed and watched.
pub trait Object: Clone + DeserializeOwned + Send + 'static {
    /// The API path for this kind, across all namespaces. It is relative to one of [`Self::VERSIONS`], if there are any.
    const PATH: &'static str;
    /// The paths of the versions of the kind's API group, the preferred one first, if a cluster has that group only once
    /// its definitions are installed.
    const VERSIONS: &'static [&'static str] = &[];

    /// Returns the object's metadata.
    fn metadata(&self) -> &Metadata;
}

/// Metadata common to all objects.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Metadata {
    /// The object's name within its namespace.
    pub name: String,
    /// The object's namespace; empty for a cluster-wide object.
    pub namespace: String,
    /// The object's unique id, which is never reused.
    pub uid: String,
    /// The object's version, which is opaque to clients.
    pub resource_version: String,
    /// The time at which the object was created, such as `2026-01-31T12:00:00Z`.
    pub creation_timestamp: Option<String>,
    /// The time of the object's deletion, which is set once it is being deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deletion_timestamp: Option<String>,
    /// The object's labels, which selectors match.
    pub labels: BTreeMap<String, String>,
    /// The object's annotations.
    pub annotations: BTreeMap<String, String>,
}

/// A Kubernetes Node: a host of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct Node {
    /// The node's name, labels and other metadata.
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
    /// Returns the parts of the cluster's pod ranges that the controller manager has assigned to this node, if any.
    pub fn pod_ranges(&self) -> &[String] {
        if self.spec.pod_ranges.is_empty() { self.spec.pod_range.as_slice() } else { &self.spec.pod_ranges }
    }

    /// Returns whether the node has the condition `NetworkUnavailable`, which keeps pods away.
    pub fn is_network_unavailable(&self) -> bool {
        let mut conditions = self.status.conditions.iter();
        conditions.any(|condition| condition.kind == "NetworkUnavailable" && condition.status == "True")
    }

    /// Returns whether weft can run on the node, which it cannot on Windows or on a virtual kubelet.
    pub fn can_run_weft(&self) -> bool {
        let label = |key: &str| self.metadata.labels.get(key).map(String::as_str);
        label("kubernetes.io/os").is_none_or(|os| os == "linux")
            && label("type") != Some("virtual-kubelet")
            && label("eks.amazonaws.com/compute-type") != Some("fargate")
            && self.spec.taints.iter().all(|taint| taint.key != "virtual-kubelet.io/provider")
    }

    /// Returns the address at which other nodes reach this one. As for Kubernetes' own components, that is its first
    /// internal address, or else its first external one.
    pub fn address(&self) -> Option<IpAddr> {
        ["InternalIP", "ExternalIP"].into_iter().find_map(|kind| {
            let mut of_kind = self.status.addresses.iter().filter(|address| address.kind == kind);
            of_kind.find_map(|address| address.address.parse().ok())
        })
    }
}

/// A Kubernetes Pod, with its ports and addresses.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct Pod {
    /// The pod's name, namespace, labels and other metadata.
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
    containers: Vec<PodContainer>,
    /// The init containers, some of which keep running as sidecars.
    init_containers: Vec<PodContainer>,
    host_network: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
struct PodContainer {
    ports: Vec<Port>,
}

/// A port that a container declares.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Port {
    /// The name by which policies refer to the port; empty if it has none.
    #[serde(default)]
    pub name: String,
    /// The port's number in the container.
    pub container_port: u16,
    /// The port's protocol: `TCP`, `UDP` or `SCTP`.
    #[serde(default = "tcp")]
    pub protocol: String,
}

fn tcp() -> String {
    "TCP".to_owned()
}

impl Pod {
    /// The annotation on a mirror pod that holds the kubelet's id for the static pod.
    const MIRRORED: &str = "kubernetes.io/config.hash";

    /// Returns the named ports of all the pod's containers.
    pub fn named_ports(&self) -> impl Iterator<Item = &Port> {
        let containers = self.spec.containers.iter().chain(&self.spec.init_containers);
        let ports = containers.flat_map(|container| &container.ports);
        ports.filter(|port| !port.name.is_empty())
    }

    /// Returns the pod's own addresses while it runs. It has none if it is in its node's network, or is being deleted.
    pub fn running_addresses(&self) -> Vec<IpAddr> {
        if self.status.phase != "Running" || self.spec.host_network || self.metadata.deletion_timestamp.is_some() {
            return Vec::new();
        }
        self.status.addresses.iter().filter_map(|address| address.ip.parse().ok()).collect()
    }

    /// Strips the pod down to its name and the fields that identify it to the kubelet.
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

    /// Returns whether this is the pod that the kubelet knows by this uid.
    pub fn has_uid(&self, uid: &str) -> bool {
        let mirrored = self.metadata.annotations.get(Self::MIRRORED);
        self.metadata.uid == uid || mirrored.is_some_and(|mirrored| mirrored == uid)
    }
}

/// A Kubernetes Namespace, whose labels policies can select.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct Namespace {
    /// The namespace's name, labels and other metadata.
    pub metadata: Metadata,
}

/// A Kubernetes ServiceCIDR: ranges that the addresses of Services come from. Clusters have these from 1.33 on.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct ServiceCidr {
    /// The object's name and other metadata.
    pub metadata: Metadata,
    spec: ServiceCidrSpec,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
struct ServiceCidrSpec {
    cidrs: Vec<String>,
}

impl ServiceCidr {
    /// Returns the address ranges of Services, one for each family.
    pub fn ranges(&self) -> &[String] {
        &self.spec.cidrs
    }
}

/// A Kubernetes NetworkPolicy, whose specification is not parsed yet.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(default)]
pub struct NetworkPolicy {
    /// The policy's name, namespace and other metadata.
    pub metadata: Metadata,
    /// The policy's specification, as raw JSON.
    pub spec: Value,
}

/// A Kubernetes ClusterNetworkPolicy, which applies to the whole cluster.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(transparent)]
pub struct ClusterNetworkPolicy(pub NetworkPolicy);

impl Object for ClusterNetworkPolicy {
    const PATH: &'static str = "/clusternetworkpolicies";
    const VERSIONS: &'static [&'static str] =
        &["/apis/policy.networking.k8s.io/v1beta1", "/apis/policy.networking.k8s.io/v1alpha2"];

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
        let both = json!([
            node_address("Hostname", "n1"),
            node_address("ExternalIP", "192.0.2.1"),
            node_address("InternalIP", "fd00::1"),
            node_address("InternalIP", "10.0.0.1"),
        ]);
        assert_eq!(node_with(both).address(), "fd00::1".parse().ok());
        assert_eq!(node_with(json!([node_address("ExternalIP", "192.0.2.1")])).address(), "192.0.2.1".parse().ok());
        assert_eq!(node_with(json!([])).address(), None);
        assert_eq!(serde_json::from_str::<Node>("{}").unwrap().address(), None);
    }

    fn node_with(addresses: Value) -> Node {
        let node = json!({ "metadata": { "name": "n1" }, "status": { "addresses": addresses, "images": [] } });
        serde_json::from_value(node).unwrap()
    }

    fn node_address(kind: &str, address: &str) -> Value {
        json!({ "type": kind, "address": address })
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
    fn named_ports_are_collected_from_all_containers_of_a_pod() {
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
        assert!(pod.has_uid("1") && pod.has_uid("2") && !pod.has_uid("3"));
    }
}
