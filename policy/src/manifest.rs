//! A policy as users write it: a manifest of kind `NetworkPolicy`.
//!
//! A misspelt field would silently allow or block traffic, so unknown fields in the specification are rejected. Other
//! Kubernetes data, such as annotations, is ignored.

use std::collections::BTreeSet;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use thiserror::Error;
use weft_api::Cidr;

use crate::id::{NameError, PolicyId};
use crate::selector::{DEFAULT_NAMESPACE, Labels, Selector, namespace};

/// Who may talk to the containers that are selected, and whom they may talk to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// Its namespace and name.
    pub id: PolicyId,
    pub(crate) spec: Spec,
}

/// Why a manifest is rejected.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ManifestError {
    /// It is malformed.
    #[error("not a valid NetworkPolicy: {0}")]
    Form(String),
    /// It is of another kind.
    #[error(
        "this is a {kind} of {version}: only NetworkPolicy of networking.k8s.io/v1 is supported"
    )]
    Kind {
        /// Its kind.
        kind: String,
        /// Its version.
        version: String,
    },
    /// The name is missing or invalid.
    #[error(transparent)]
    Name(#[from] NameError),
    /// Part of it is semantically invalid.
    #[error("{0}")]
    Meaningless(String),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Manifest {
    #[serde(default = "version")]
    api_version: String,
    #[serde(default = "kind")]
    kind: String,
    metadata: Metadata,
    spec: Spec,
}

#[derive(Debug, Serialize, Deserialize)]
struct Metadata {
    name: String,
    #[serde(default = "default_namespace")]
    namespace: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Spec {
    #[serde(default)]
    pub(crate) pod_selector: Selector,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    policy_types: Option<Vec<Direction>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ingress: Option<Vec<IngressRule>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    egress: Option<Vec<EgressRule>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct IngressRule {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    from: Vec<Peer>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ports: Vec<Port>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct EgressRule {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    to: Vec<Peer>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ports: Vec<Port>,
}

/// A peer that a rule allows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Peer {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pod_selector: Option<Selector>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) namespace_selector: Option<Selector>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ip_block: Option<IpBlock>,
}

/// An address range, inside or outside the network.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct IpBlock {
    pub(crate) cidr: Cidr,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) except: Vec<Cidr>,
}

/// The ports that a rule allows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Port {
    #[serde(default)]
    pub(crate) protocol: Protocol,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) port: Option<Number>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) end_port: Option<u16>,
}

/// A port by its number or by the name that its container gives it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged, from = "Written")]
pub(crate) enum Number {
    Number(u16),
    Name(String),
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Written {
    Number(u16),
    Text(String),
}

/// A port name is never all digits, so a quoted number is a number.
impl From<Written> for Number {
    fn from(written: Written) -> Self {
        match written {
            Written::Number(number) => Self::Number(number),
            Written::Text(text) => match text.trim().parse() {
                Ok(number) => Self::Number(number),
                Err(_) => Self::Name(text),
            },
        }
    }
}

weft_wire::labelled! {
    /// The direction of traffic, as seen by the container. The label is the user-facing spelling.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    pub enum Direction {
        /// To the container.
        #[serde(alias = "ingress")]
        Ingress = "ingress",
        /// From the container.
        #[serde(alias = "egress")]
        Egress = "egress",
    }
}

weft_wire::labelled! {
    /// A protocol with ports. The label is the spelling for nftables and for users.
    #[derive(
        Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
    )]
    pub enum Protocol {
        /// TCP.
        #[default]
        #[serde(rename = "TCP", alias = "tcp")]
        Tcp = "tcp",
        /// UDP.
        #[serde(rename = "UDP", alias = "udp")]
        Udp = "udp",
        /// SCTP.
        #[serde(rename = "SCTP", alias = "sctp")]
        Sctp = "sctp",
    }
}

impl Protocol {
    /// Its number in IP headers.
    pub const fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
            Self::Sctp => 132,
        }
    }
}

impl FromStr for Protocol {
    type Err = ManifestError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut all = Self::ALL.into_iter();
        let known = all.find(|p| p.label().eq_ignore_ascii_case(text));
        let fault = || format!("{text:?} is not a protocol: tcp, udp or sctp");
        known.ok_or_else(|| ManifestError::Meaningless(fault()))
    }
}

impl Policy {
    /// Validates a manifest that was read from JSON or YAML.
    ///
    /// # Errors
    /// [`ManifestError`] says what is wrong with it.
    pub fn new(manifest: Value) -> Result<Self, ManifestError> {
        let read = serde_json::from_value(without_nulls(manifest)?);
        let manifest: Manifest = read.map_err(|e| ManifestError::Form(e.to_string()))?;
        if (manifest.api_version.as_str(), manifest.kind.as_str()) != (VERSION, KIND) {
            return Err(ManifestError::Kind {
                kind: manifest.kind,
                version: manifest.api_version,
            });
        }
        let Metadata { name, namespace } = &manifest.metadata;
        let id = PolicyId::new(namespace, name)?;
        manifest.spec.check()?;
        let spec = manifest.spec;
        Ok(Self { id, spec })
    }

    /// The fail-closed substitute for a specification that cannot be parsed, such as one from a later release. It
    /// isolates the selected containers, as far as they can be determined, and allows nothing.
    pub fn closed(id: PolicyId, spec: &serde_json::Value) -> Self {
        let read = |field: &str| spec.get(field).cloned().unwrap_or_default();
        let selector = serde_json::from_value(read("podSelector"));
        let selector = selector.ok().filter(|s: &Selector| s.fault().is_none());
        let types = serde_json::from_value(read("policyTypes"));
        let types = types.unwrap_or_else(|_| Direction::ALL.to_vec());
        let spec = Spec::without_rules(selector.unwrap_or_default(), types);
        Self { id, spec }
    }

    /// The manifest, as [`Policy::new`] takes it.
    pub fn to_json(&self) -> Value {
        let manifest = Manifest {
            api_version: version(),
            kind: kind(),
            metadata: Metadata {
                name: self.id.name().to_owned(),
                namespace: self.id.namespace().to_owned(),
            },
            spec: self.spec.clone(),
        };
        // All keys are strings, and every value can be represented in JSON.
        serde_json::to_value(manifest).unwrap_or_default()
    }

    /// A policy with the same selector that isolates nothing, to find out which containers it selects.
    #[must_use]
    pub fn trial(&self) -> Self {
        let spec = Spec::without_rules(self.spec.pod_selector.clone(), Vec::new());
        let id = self.id.trial();
        Self { id, spec }
    }

    /// Whether it isolates the containers that it selects, in any direction.
    pub fn isolates(&self) -> bool {
        Direction::ALL.iter().any(|way| self.spec.isolates(*way))
    }

    /// Whether it selects a container with these labels.
    pub fn selects(&self, labels: &Labels) -> bool {
        self.id.namespace() == namespace(labels) && self.spec.pod_selector.matches(labels)
    }

    /// Collects the container label keys that it refers to.
    pub(crate) fn label_keys<'a>(&'a self, into: &mut BTreeSet<&'a str>) {
        self.spec.pod_selector.keys(into);
        for peer in self.spec.all_rules().flat_map(|(peers, _)| peers) {
            if let Some(selector) = &peer.pod_selector {
                selector.keys(into);
            }
        }
    }
}

impl Spec {
    const fn without_rules(pod_selector: Selector, types: Vec<Direction>) -> Self {
        Self {
            pod_selector,
            policy_types: Some(types),
            ingress: None,
            egress: None,
        }
    }

    /// Whether it isolates the containers it selects in this direction.
    pub(crate) fn isolates(&self, direction: Direction) -> bool {
        match (&self.policy_types, direction) {
            (Some(types), _) => types.contains(&direction),
            (None, Direction::Ingress) => true,
            (None, Direction::Egress) => {
                self.egress.as_ref().is_some_and(|rules| !rules.is_empty())
            }
        }
    }

    /// The peers and ports that each rule allows; an empty list means all.
    pub(crate) fn rules(&self, direction: Direction) -> Vec<(&[Peer], &[Port])> {
        match direction {
            Direction::Ingress => {
                let rules = self.ingress.iter().flatten();
                rules
                    .map(|rule| (&rule.from[..], &rule.ports[..]))
                    .collect()
            }
            Direction::Egress => {
                let rules = self.egress.iter().flatten();
                rules.map(|rule| (&rule.to[..], &rule.ports[..])).collect()
            }
        }
    }

    fn all_rules(&self) -> impl Iterator<Item = (&[Peer], &[Port])> {
        let rules = |direction| self.rules(direction);
        Direction::ALL.into_iter().flat_map(rules)
    }

    fn check(&self) -> Result<(), ManifestError> {
        let peers = || self.all_rules().flat_map(|(peers, _)| peers);
        let selectors = peers().flat_map(|peer| [&peer.pod_selector, &peer.namespace_selector]);
        let mut selectors = selectors.flatten().chain([&self.pod_selector]);
        let mut ports = self.all_rules().flat_map(|(_, ports)| ports);
        let fault = selectors
            .find_map(Selector::fault)
            .or_else(|| peers().find_map(Peer::fault))
            .or_else(|| ports.find_map(Port::fault));
        fault.map_or(Ok(()), |fault| Err(ManifestError::Meaningless(fault)))
    }
}

impl Peer {
    fn fault(&self) -> Option<String> {
        let selects = self.pod_selector.is_some() || self.namespace_selector.is_some();
        match &self.ip_block {
            None if selects => None,
            None => Some("a rule names an empty peer: give it a podSelector, a namespaceSelector or an ipBlock".to_owned()),
            Some(_) if selects => Some("a peer has both an ipBlock and a selector: write them as two peers".to_owned()),
            Some(block) => {
                let is_outside = |except: &&Cidr| {
                    !block.cidr.contains(except.addr()) || except.prefix() <= block.cidr.prefix()
                };
                let outside = block.except.iter().find(is_outside);
                outside.map(|except| format!("the exception {except} is not part of {}", block.cidr))
            }
        }
    }
}

impl Port {
    fn fault(&self) -> Option<String> {
        match (&self.port, self.end_port) {
            (Some(Number::Name(name)), _) if !is_port_name(name) => Some(format!(
                "{name:?} is not a port: a number, or a name of lower-case letters, digits and hyphens"
            )),
            (Some(Number::Number(0)), _) => Some("0 is not a port".to_owned()),
            (Some(Number::Number(first)), Some(last)) if last < *first => {
                Some(format!("the endPort {last} is before the port {first}"))
            }
            (Some(Number::Name(_)) | None, Some(last)) => Some(format!(
                "the endPort {last} needs a port with a number before it"
            )),
            _ => None,
        }
    }
}

/// RFC 6335, section 5.1.
fn is_port_name(name: &str) -> bool {
    let fits = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    (1..=15).contains(&name.len())
        && name.chars().all(fits)
        && name.contains(|c: char| c.is_ascii_lowercase())
}

/// Treats null fields as absent, except labels: dropping one would make a selector match more.
fn without_nulls(value: Value) -> Result<Value, ManifestError> {
    match value {
        Value::Object(fields) => {
            let fields = fields.into_iter().filter(|(_, value)| !value.is_null());
            let fields = fields.map(|(key, value)| {
                let labels = value.as_object().filter(|_| key == "matchLabels");
                let mut labels = labels.into_iter().flatten();
                if let Some((label, _)) = labels.find(|(_, value)| value.is_null()) {
                    let fault = format!("the label {label} has no value: \"\" is an empty one");
                    return Err(ManifestError::Meaningless(fault));
                }
                Ok((key, without_nulls(value)?))
            });
            fields.collect()
        }
        Value::Array(items) => items.into_iter().map(without_nulls).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Ok(value),
    }
}

fn version() -> String {
    VERSION.to_owned()
}

fn kind() -> String {
    KIND.to_owned()
}

fn default_namespace() -> String {
    DEFAULT_NAMESPACE.to_owned()
}

const VERSION: &str = "networking.k8s.io/v1";
const KIND: &str = "NetworkPolicy";

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn with_spec(spec: serde_json::Value) -> Result<Policy, ManifestError> {
        Policy::new(json!({ "metadata": { "name": "p1" }, "spec": spec }))
    }

    #[test]
    fn a_manifest_is_read_and_written_back() {
        let manifest = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            "metadata": { "name": "db", "namespace": "shop", "annotations": { "a": "b" } },
            "spec": {
                "podSelector": { "matchLabels": { "role": "db" } },
                "policyTypes": ["Ingress", "Egress"],
                "ingress": [{
                    "from": [
                        { "ipBlock": { "cidr": "172.17.0.0/16", "except": ["172.17.1.0/24"] } },
                        { "namespaceSelector": { "matchLabels": { "project": "x" } }, "podSelector": {} },
                    ],
                    "ports": [{ "protocol": "TCP", "port": 6379 }, { "protocol": "UDP", "port": "dns" }],
                }],
                "egress": [{ "ports": [{ "protocol": "SCTP", "port": 32000, "endPort": 32768 }] }],
            },
        });
        let policy = Policy::new(manifest.clone()).unwrap();
        assert_eq!(policy.id.to_string(), "shop/db");
        let again = Policy::new(policy.to_json()).unwrap();
        assert_eq!(again, policy);
        let mut keys = BTreeSet::new();
        policy.label_keys(&mut keys);
        assert_eq!(keys.into_iter().collect::<Vec<_>>(), ["role"]);
    }

    #[test]
    fn what_is_not_understood_isolates_and_allows_nothing() {
        let id = || PolicyId::new("shop", "new").unwrap();
        let labels = |role: &str| {
            let labels = [("role", role), ("weft.namespace", "shop")];
            labels.map(|(k, v)| (k.to_owned(), v.to_owned())).into()
        };
        let spec = json!({ "podSelector": { "matchLabels": { "role": "db" } }, "policyTypes": ["Ingress"], "ingress": [{ "until": 5 }] });
        let closed = Policy::closed(id(), &spec);
        assert!(closed.selects(&labels("db")) && !closed.selects(&labels("web")));
        let isolates = |policy: &Policy| Direction::ALL.map(|way| policy.spec.isolates(way));
        assert_eq!(isolates(&closed), [true, false]);
        assert!(closed.spec.all_rules().next().is_none());
        let closed = Policy::closed(id(), &json!({ "podSelector": 5 }));
        assert!(closed.selects(&labels("web")) && isolates(&closed) == [true, true]);
    }

    #[test]
    fn a_number_in_quotes_is_a_port() {
        let ports = |port: serde_json::Value| {
            with_spec(json!({ "ingress": [{ "ports": [{ "port": port }] }] }))
        };
        assert_eq!(ports(json!("5432")), ports(json!(5432)));
        assert!(ports(json!("web")).is_ok());
        for wrong in ["Web", "66000", "a port", ""] {
            let refused = ports(json!(wrong)).unwrap_err().to_string();
            assert!(refused.contains("is not a port"), "{refused}");
        }
    }

    #[test]
    fn what_has_no_value_is_as_if_it_were_left_out() {
        for (written, meant) in [
            (json!({ "podSelector": null, "egress": null }), json!({})),
            (
                json!({ "podSelector": { "matchLabels": null }, "ingress": [{ "from": null, "ports": [{ "port": 80 }] }] }),
                json!({ "ingress": [{ "ports": [{ "port": 80 }] }] }),
            ),
        ] {
            assert_eq!(with_spec(written.clone()), with_spec(meant), "{written}");
        }
        let role = json!({ "matchLabels": { "role": null } });
        for spec in [
            json!({ "podSelector": role }),
            json!({ "ingress": [{ "from": [{ "podSelector": role }] }] }),
            json!({ "egress": [{ "to": [{ "namespaceSelector": role }] }] }),
        ] {
            let refused = with_spec(spec.clone()).unwrap_err().to_string();
            assert!(refused.contains("the label role"), "{spec}: {refused}");
        }
        // Nothing at all would allow everything.
        assert!(with_spec(json!({ "ingress": [{ "from": [null] }] })).is_err());
    }

    #[test]
    fn keywords_may_be_in_lower_case() {
        let spec = |protocol: &str, direction: &str| {
            with_spec(
                json!({ "policyTypes": [direction], "ingress": [{ "ports": [{ "protocol": protocol }] }] }),
            )
        };
        assert_eq!(spec("udp", "ingress"), spec("UDP", "Ingress"));
        assert_eq!(
            spec("tcp", "egress").unwrap().to_json(),
            spec("TCP", "Egress").unwrap().to_json()
        );
    }

    #[test]
    fn a_trial_selects_the_same_and_isolates_nobody() {
        let spec = json!({ "podSelector": { "matchLabels": { "a": "1" } }, "egress": [{}] });
        let policy = with_spec(spec).unwrap();
        let trial = policy.trial();
        for labels in [
            Labels::new(),
            Labels::from([("a".to_owned(), "1".to_owned())]),
        ] {
            assert_eq!(trial.selects(&labels), policy.selects(&labels));
        }
        assert!(
            !Direction::ALL
                .iter()
                .any(|direction| trial.spec.isolates(*direction))
        );
        assert_eq!(Policy::new(trial.to_json()), Ok(trial));
    }

    #[test]
    fn the_directions_follow_from_what_is_there() {
        for (spec, ingress, egress) in [
            (json!({}), true, false),
            (json!({ "egress": [] }), true, false),
            (json!({ "egress": [{}] }), true, true),
            (json!({ "policyTypes": ["Egress"] }), false, true),
            (
                json!({ "policyTypes": ["Ingress"], "egress": [{}] }),
                true,
                false,
            ),
        ] {
            let policy = with_spec(spec.clone()).unwrap();
            let isolates = Direction::ALL.map(|direction| policy.spec.isolates(direction));
            assert_eq!(isolates, [ingress, egress], "{spec}");
        }
    }

    #[test]
    fn what_would_mean_something_else_is_refused_with_a_reason() {
        let block = |cidr: &str, except: &str| json!({ "ingress": [{ "from": [{ "ipBlock": { "cidr": cidr, "except": [except] } }] }] });
        for (spec, reason) in [
            (json!({ "podselector": {} }), "podselector"),
            (json!({ "ingress": [{ "to": [] }] }), "unknown field `to`"),
            (json!({ "ingress": [{ "from": [{}] }] }), "empty peer"),
            (
                json!({ "ingress": [{ "ports": [{ "port": 80, "endPort": 70 }] }] }),
                "endPort 70 is before",
            ),
            (
                json!({ "ingress": [{ "ports": [{ "port": "web", "endPort": 70 }] }] }),
                "needs a port with a number",
            ),
            (
                json!({ "ingress": [{ "ports": [{ "protocol": "ICMP" }] }] }),
                "ICMP",
            ),
            (
                json!({ "ingress": [{ "ports": [{ "port": 0 }] }] }),
                "0 is not a port",
            ),
            (
                block("10.0.0.0/8", "11.0.0.0/16"),
                "11.0.0.0/16 is not part of 10.0.0.0/8",
            ),
            (block("10.0.0.0/8", "10.0.0.0/8"), "is not part of"),
            (
                json!({ "podSelector": { "matchExpressions": [{ "key": "a", "operator": "In" }] } }),
                "needs values",
            ),
        ] {
            let refused = with_spec(spec.clone()).unwrap_err().to_string();
            assert!(refused.contains(reason), "{spec}: {refused}");
        }
        let other =
            json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "p" }, "spec": {} });
        let refused = Policy::new(other).unwrap_err().to_string();
        assert!(refused.contains("a Pod of v1"), "{refused}");
        for name in ["", "Big", "a/b", "-a", &"a".repeat(254)] {
            assert!(PolicyId::new("default", name).is_err(), "{name}");
        }
    }
}
