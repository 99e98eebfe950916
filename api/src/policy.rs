//! Requests and responses about network policies.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use thiserror::Error;

use crate::service::HEALTH_LABEL;

/// The label of a container that names its namespace; without it that is `default`.
pub const NAMESPACE_LABEL: &str = "weft.namespace";
/// The label by which a rule's `podSelector` names the clients of published ports, with the value `true`.
pub const OUTSIDE_LABEL: &str = "weft.outside";
/// The label of a container that names its ports: `web=80,dns=53/udp`.
pub const PORTS_LABEL: &str = "weft.ports";
/// The label of a container that names its pod, as engines write it.
pub const POD_NAME_LABEL: &str = "io.kubernetes.pod.name";
/// The label with a pod's unique id.
pub const POD_UID_LABEL: &str = "io.kubernetes.pod.uid";

/// `GET /policies`: the policies in force.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policies {
    /// Sorted by name.
    pub policies: Vec<PolicyInfo>,
    /// Why this host is not enforcing them, if it is not.
    pub trouble: Option<String>,
}

/// One policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyInfo {
    /// `NAMESPACE/NAME`.
    pub name: String,
    /// When it was applied, Unix seconds.
    pub since: u64,
    /// The addresses of the containers it selects, on all hosts.
    pub containers: Vec<IpAddr>,
    /// The manifest, of the kind `NetworkPolicy`.
    pub manifest: Value,
    /// Where it was created, and must be changed.
    #[serde(default)]
    pub source: Source,
}

/// Where a policy comes from.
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
    /// Report what they would select, and change nothing.
    #[serde(default)]
    pub dry_run: bool,
}

/// The policies that were applied, as they select containers at present.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedPolicies {
    /// In the order of the request.
    pub policies: Vec<PolicyInfo>,
}

/// `POST /policies/test`: would this connection be allowed?
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TestPolicies {
    /// The source address.
    pub from: IpAddr,
    /// The destination address.
    pub to: IpAddr,
    /// `tcp`, `udp` or `sctp`, and the port; none for a ping.
    pub port: Option<(String, u16)>,
}

/// The ends that deny the connection; empty if it is allowed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestedPolicies {
    /// The receiver's policies, the sender's, or both.
    pub denied: Vec<DeniedBy>,
}

/// One end that denies a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeniedBy {
    /// `ingress` if the receiver is isolated, `egress` if the sender is.
    pub direction: String,
    /// The policies that isolate it, none of which allows this; none while its labels are not known.
    pub policies: Vec<String>,
}

/// `GET /policies/denied`: what policies denied on this host within the last hour.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeniedTraffic {
    /// The most frequent first.
    pub flows: Vec<DeniedFlow>,
}

/// The protocol of a [`DeniedFlow`] whose frames `from` sent as another container. Its `to` is the address that they
/// claimed, or `0.0.0.0` where that was a MAC or in a neighbour advertisement.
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
    /// How many frames were dropped.
    pub frames: u64,
    /// The ends that would deny it now; empty if policies have changed since.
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

/// The answer to [`SetLabels`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct FormerLabels {
    /// The operator's previous labels for the container.
    #[serde(default)]
    pub operator: BTreeMap<String, String>,
}

/// Whether operator labels only drain a container or end that, which leaves its other labels in place.
pub fn is_health_only(labels: &BTreeMap<String, String>) -> bool {
    labels.keys().eq([HEALTH_LABEL])
}

/// Why an operator cannot give a label, or select by it.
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

/// Bounds an engine's labels, since images may carry arbitrary ones, without changing what selectors make of them.
///
/// Keys that no selector can name are dropped, and values that none can name are replaced. Of more than [`MAX_LABELS`]
/// labels one too many is left, by which the router knows that they are incomplete.
pub fn selectable(labels: BTreeMap<String, String>) -> BTreeMap<String, String> {
    let is_own = |(key, _): &(String, String)| [NAMESPACE_LABEL, POD_NAME_LABEL, POD_UID_LABEL].contains(&key.as_str());
    let (own, others): (Vec<_>, Vec<_>) = labels.into_iter().partition(is_own);
    let shorten = |(key, value): (String, String)| {
        let fits = key.len() + value.len() <= MAX_LABEL;
        (key, if fits { value } else { TOO_LONG.to_owned() })
    };
    own.into_iter()
        .chain(others)
        .filter(|(key, _)| (1..=MAX_LABEL).contains(&key.len()) && !key.contains('='))
        .take(MAX_LABELS + 1)
        .map(shorten)
        .collect()
}

/// The engine label of a container whose real labels are unknown. Every policy isolates such a container.
pub const LABELS_LOST: &str = "weft.labels-lost";
/// Maximum number of labels that an engine, or an operator, gives one container.
pub const MAX_LABELS: usize = 1024;
/// Maximum length of a label, in bytes.
pub const MAX_LABEL: usize = 1024;
/// Stands for the value of a longer label.
const TOO_LONG: &str = "(too long)";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_label_still_exists() {
        let labels = [("secret", "x".repeat(MAX_LABEL)), ("a=b", String::new())];
        let labels = selectable(labels.map(|(key, value)| (key.to_owned(), value)).into());
        assert_eq!(labels, [("secret".into(), TOO_LONG.into())].into());
    }

    #[test]
    fn too_many_labels_stay_too_many_and_still_name_their_pod() {
        let keys = (0..2 * MAX_LABELS).map(|number| format!("a{number}"));
        let keys = keys.chain([POD_NAME_LABEL.to_owned()]);
        let labels = selectable(keys.map(|key| (key, String::new())).collect());
        assert_eq!(labels.len(), MAX_LABELS + 1);
        assert!(labels.contains_key(POD_NAME_LABEL));
        assert_eq!(selectable(labels.clone()), labels);
    }
}
