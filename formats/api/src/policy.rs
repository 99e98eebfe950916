//! Requests and responses about network policies.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use thiserror::Error;
use weft_wire::PeerName;

use crate::service::HEALTH_LABEL;

/// The label of a container that names its namespace; without it that is `default`.
pub const NAMESPACE_LABEL: &str = "weft.namespace";
/// The label by which Docker's plugin reports a container whose networks do not lead to the outside.
pub const INTERNAL_LABEL: &str = "weft.internal";
/// The label that lists, separated by commas, the keys to which containers that share an address give different values.
pub const CONFLICTS_LABEL: &str = "weft.conflicts";
/// The label by which a rule's `podSelector` names the clients of published ports, with the value `true`.
pub const OUTSIDE_LABEL: &str = "weft.outside";
/// The label in which a router names an interface of a container that no policy can filter, such as macvlan's.
pub const UNFILTERED_LABEL: &str = "weft.unfiltered";
/// The label of a container that names its ports: `web=80,dns=53/udp`.
pub const PORTS_LABEL: &str = "weft.ports";
/// The label of a container that names its pod, as engines write it.
pub const POD_NAME_LABEL: &str = "io.kubernetes.pod.name";
/// The label with a pod's unique id.
pub const POD_UID_LABEL: &str = "io.kubernetes.pod.uid";

/// The response to `GET /policies`: the policies in force.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policies {
    /// The policies, sorted by name.
    pub policies: Vec<PolicyInfo>,
    /// The error that keeps this host from enforcing the policies; `None` if it enforces them.
    pub trouble: Option<String>,
}

/// A network policy and the containers that it selects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyInfo {
    /// The policy's name, as `NAMESPACE/NAME`.
    pub name: String,
    /// The time at which the policy was applied, in Unix seconds.
    pub since: u64,
    /// The addresses of the containers that the policy selects, on all hosts.
    pub containers: Vec<IpAddr>,
    /// The manifest, of the kind `NetworkPolicy`.
    pub manifest: Value,
    /// The system in which the policy was created, and in which it must be changed.
    #[serde(default)]
    pub source: Source,
}

/// The system in which a policy was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    /// `weft policy apply`: it applies on all hosts.
    #[default]
    Weft,
    /// The Kubernetes API server: it applies on the nodes of that cluster.
    Kubernetes,
}

/// `PUT /policies`: create or replace policies by name, atomically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApplyPolicies {
    /// Manifests of the kind `NetworkPolicy`.
    pub manifests: Vec<Value>,
    /// If true, the router reports what the policies would select, and changes nothing.
    #[serde(default)]
    pub dry_run: bool,
}

/// The policies that were applied, as they select containers at present.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedPolicies {
    /// The applied policies, in the order of the request.
    pub policies: Vec<PolicyInfo>,
}

/// The request `POST /policies/test`: tests whether policies would allow a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TestPolicies {
    /// The source address.
    pub from: IpAddr,
    /// The destination address.
    pub to: IpAddr,
    /// The protocol (`tcp`, `udp` or `sctp`) and the destination port; `None` for a ping.
    pub port: Option<(String, u16)>,
}

/// The response to [`TestPolicies`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestedPolicies {
    /// The ends whose policies deny the connection: the receiver, the sender or both. Empty if it is allowed.
    pub denied: Vec<DeniedBy>,
    /// The container and its port, if the destination is a port that Docker publishes for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leads_to: Option<SocketAddr>,
}

/// The response to `GET /host-addresses`: the addresses of each host's network interfaces.
pub type HostAddresses = BTreeMap<PeerName, Vec<IpAddr>>;

/// One end that denies a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeniedBy {
    /// `ingress` if the receiver is isolated, `egress` if the sender is.
    pub direction: String,
    /// The policies that isolate this end, none of which allows the connection; empty while the container's labels are
    /// unknown.
    pub policies: Vec<String>,
}

/// The response to `GET /policies/denied`: the traffic that policies denied on this host within the last hour.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeniedTraffic {
    /// The denied flows, the most frequent first.
    pub flows: Vec<DeniedFlow>,
}

/// The `protocol` of a [`DeniedFlow`] in which `from` impersonated another container. The flow's `to` is the address
/// that the frames claimed, or `0.0.0.0` if they claimed a MAC or were neighbour advertisements.
pub const SPOOFED: &str = "spoofed";

/// A flow that was denied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeniedFlow {
    /// The source address.
    pub from: IpAddr,
    /// The destination address.
    pub to: IpAddr,
    /// `tcp`, `udp`, `sctp`, `icmp`, or [`SPOOFED`].
    pub protocol: String,
    /// The port; none for a ping.
    pub port: Option<u16>,
    /// The number of dropped frames.
    pub frames: u64,
    /// The ends that would deny the flow now; empty if the policies have changed and allow it.
    pub denied: Vec<DeniedBy>,
}

/// `PUT /labels/{container}`: sets the labels of a local container. The response is sent once the container's policies
/// are in force.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetLabels {
    /// Labels from the container engine; none if the engine reports them later.
    #[serde(default)]
    pub engine: Option<BTreeMap<String, String>>,
    /// Labels set by an operator, which override the engine's; none if unchanged. They replace the earlier ones, unless
    /// [`is_health_only`].
    #[serde(default)]
    pub operator: Option<BTreeMap<String, String>>,
}

/// The response to [`SetLabels`]: the labels that were replaced.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct FormerLabels {
    /// The operator's previous labels for the container.
    #[serde(default)]
    pub operator: BTreeMap<String, String>,
}

/// Returns whether an operator's labels consist only of [`HEALTH_LABEL`]. Such an update starts or stops draining a
/// container, and leaves its other labels in place.
pub fn is_health_only(labels: &BTreeMap<String, String>) -> bool {
    labels.keys().eq([HEALTH_LABEL])
}

/// The error for a label that an operator cannot set or select by.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("no container can have this label: {0}")]
pub struct LabelError(&'static str);

/// Checks a label that an operator gives or selects by.
///
/// # Errors
/// [`selectable`] would not leave it as it is, or it has a control character.
pub fn check_label(key: &str, value: &str) -> Result<(), LabelError> {
    if key.is_empty() || key.contains('=') {
        Err(LabelError("its key is empty or contains `=`"))
    } else if key.len() + value.len() > MAX_LABEL {
        Err(LabelError("it is longer than 1 KiB"))
    } else if key.chars().chain(value.chars()).any(char::is_control) {
        Err(LabelError("it contains a control character, such as a line end"))
    } else {
        Ok(())
    }
}

/// Limits the number and length of an engine's labels, without changing which selectors match them. Images may carry
/// arbitrary labels.
///
/// Keys that no selector can name are dropped, and values that none can name are replaced. If there are more than
/// [`MAX_LABELS`] labels, one more than that is kept, so that the router can tell that they are incomplete.
pub fn selectable(labels: BTreeMap<String, String>) -> BTreeMap<String, String> {
    // The labels that identify the container come first, so that they are never cut off.
    let (identifying, others): (Vec<_>, Vec<_>) = labels
        .into_iter()
        .partition(|(key, _)| [NAMESPACE_LABEL, POD_NAME_LABEL, POD_UID_LABEL].contains(&key.as_str()));
    identifying
        .into_iter()
        .chain(others)
        .filter(|(key, _)| (1..=MAX_LABEL).contains(&key.len()) && !key.contains('='))
        .take(MAX_LABELS + 1)
        .map(
            |(key, value)| if key.len() + value.len() <= MAX_LABEL { (key, value) } else { (key, TOO_LONG.to_owned()) },
        )
        .collect()
}

/// The engine label of a container whose real labels are unknown. Every policy isolates such a container.
pub const LABELS_LOST: &str = "weft.labels-lost";
/// Maximum number of labels that an engine, or an operator, gives one container.
pub const MAX_LABELS: usize = 1024;
/// Maximum length of a label, in bytes.
pub const MAX_LABEL: usize = 1024;
/// The placeholder for the value of a label that is longer than [`MAX_LABEL`].
const TOO_LONG: &str = "(too long)";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overlong_label_keeps_its_key_and_an_invalid_key_is_dropped() {
        let labels = [("secret", "x".repeat(MAX_LABEL)), ("a=b", String::new())];
        let labels = selectable(labels.map(|(key, value)| (key.to_owned(), value)).into());
        assert_eq!(labels, [("secret".into(), TOO_LONG.into())].into());
    }

    #[test]
    fn truncated_labels_stay_over_the_limit_and_keep_the_pod_name() {
        let keys = (0..2 * MAX_LABELS).map(|number| format!("a{number}")).chain([POD_NAME_LABEL.to_owned()]);
        let labels = selectable(keys.map(|key| (key, String::new())).collect());
        assert_eq!(labels.len(), MAX_LABELS + 1);
        assert!(labels.contains_key(POD_NAME_LABEL));
        assert_eq!(selectable(labels.clone()), labels);
    }
}
