//! A policy as users write it: a manifest of kind `NetworkPolicy`, or one for the whole `cluster`.

mod cluster;
mod read;
mod values;

use std::collections::BTreeSet;
use std::str::FromStr;

use serde::Serialize;
use serde_json::{Value, json};
use weft_api::Cidr;

use self::cluster::ClusterSpec;
use crate::policy::field::{Field, ManifestError, Origin};
use crate::policy::id::PolicyId;
use crate::policy::selector::{Labels, Namespaces, Selector, namespace};

/// Who may talk to the containers that are selected, and whom they may talk to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// Its namespace and name.
    pub id: PolicyId,
    body: Body,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Body {
    Namespace(Spec),
    Cluster(Box<ClusterSpec>),
}

/// The policies that are asked together, in the order in which they are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tier {
    /// Cluster-wide policies that no namespace can override.
    Admin,
    /// Those of namespaces. If any selects a container, nothing after them is asked.
    Namespace,
    /// Cluster-wide policies for the other containers.
    Baseline,
}

/// What a rule does with the traffic that it matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Accept,
    Deny,
    /// Leaves it to the next tier.
    Pass,
}

/// A rule of either kind of policy. An empty list means all.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PolicyRule<'a> {
    pub(crate) action: Action,
    pub(crate) peers: &'a [Peer],
    pub(crate) ports: &'a [Port],
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Spec {
    pub(crate) pod_selector: Selector,
    #[serde(skip_serializing_if = "Option::is_none")]
    policy_types: Option<Vec<Direction>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ingress: Option<Vec<IngressRule>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    egress: Option<Vec<EgressRule>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct IngressRule {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    from: Vec<Peer>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ports: Vec<Port>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct EgressRule {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    to: Vec<Peer>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ports: Vec<Port>,
}

/// A peer that a rule allows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Peer {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pod_selector: Option<Selector>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) namespace_selector: Option<Selector>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ip_block: Option<IpBlock>,
}

impl Peer {
    /// Whether it stands for the clients from outside the network, and for no container.
    pub(crate) fn is_outside(&self) -> bool {
        self.pod_selector.as_ref().is_some_and(Selector::names_outside)
    }
}

/// An address range, inside or outside the network.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct IpBlock {
    pub(crate) cidr: Cidr,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) except: Vec<Cidr>,
}

/// The ports that a rule allows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Port {
    pub(crate) protocol: PolicyProtocol,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) port: Option<Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) end_port: Option<u16>,
}

/// A port by its number or by the name that its container gives it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub(crate) enum Number {
    Number(u16),
    Name(String),
}

weft_wire::labelled! {
    /// The direction of traffic, as seen by the container. The label is the user-facing spelling.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
    pub enum Direction {
        /// To the container.
        Ingress = "ingress",
        /// From the container.
        Egress = "egress",
    }
}

weft_wire::labelled! {
    /// A protocol that a policy can name. Unlike a [`weft_wire::Protocol`] it may be SCTP, and manifests spell it in
    /// upper case. The label is the spelling for nftables and for users.
    #[derive(
        Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize,
    )]
    pub enum PolicyProtocol {
        /// TCP.
        #[default]
        #[serde(rename = "TCP")]
        Tcp = "tcp",
        /// UDP.
        #[serde(rename = "UDP")]
        Udp = "udp",
        /// SCTP.
        #[serde(rename = "SCTP")]
        Sctp = "sctp",
    }
}

impl PolicyProtocol {
    /// Its number in IP headers.
    pub const fn number(self) -> u8 {
        match self {
            Self::Tcp => weft_wire::Protocol::Tcp.number(),
            Self::Udp => weft_wire::Protocol::Udp.number(),
            Self::Sctp => 132,
        }
    }
}

impl FromStr for PolicyProtocol {
    type Err = ManifestError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut all = Self::ALL.into_iter();
        let known = all.find(|p| p.label().eq_ignore_ascii_case(text));
        let fault = || format!("{text:?} is not a protocol: tcp, udp or sctp");
        known.ok_or_else(|| ManifestError::at(&[], fault()))
    }
}

impl Policy {
    /// Validates a manifest that was read from JSON or YAML.
    ///
    /// # Errors
    /// [`ManifestError`] says what is wrong with it.
    pub fn new(manifest: Value) -> Result<Self, ManifestError> {
        let policy = read::policy(&Field::root(&manifest, Origin::Written))?;
        let pairs = policy.pairs();
        if pairs > MAX_PAIRS {
            let cause = format!(
                "its rules combine {pairs} pairs of a peer and a port, and at most {MAX_PAIRS} fit the kernel: use port ranges or larger subnets"
            );
            return Err(ManifestError::at(&["spec"], cause));
        }
        Ok(policy)
    }

    /// Reads a manifest that this or an earlier release has accepted.
    pub fn stored(manifest: &Value) -> Result<Self, ManifestError> {
        read::policy(&Field::root(manifest, Origin::Stored))
    }

    /// The fail-closed substitute for a specification that cannot be parsed, such as one from a later release. It
    /// isolates the selected containers, as far as they can be determined, and allows nothing.
    pub fn closed(id: PolicyId, spec: &serde_json::Value) -> Self {
        let spec = Field::root(spec, Origin::Written);
        if id.is_of_cluster() {
            let body = Body::Cluster(Box::new(ClusterSpec::closed(&spec)));
            return Self { id, body };
        }
        let selector = Selector::read(&spec.get("podSelector"));
        let types = read::directions(&spec.get("policyTypes")).ok();
        let types = types.filter(|types| !types.is_empty());
        let types = types.unwrap_or_else(|| Direction::ALL.to_vec());
        let spec = Spec::without_rules(selector.unwrap_or_default(), types);
        Self { id, body: Body::Namespace(spec) }
    }

    /// The fail-closed substitute for this policy, if the kernel refuses its rules. It isolates the same containers, and
    /// allows nothing.
    #[must_use]
    pub fn to_closed(&self) -> Self {
        let body = match &self.body {
            Body::Namespace(spec) => {
                let isolated = Direction::ALL.into_iter().filter(|way| spec.isolates(*way));
                Body::Namespace(Spec::without_rules(spec.pod_selector.clone(), isolated.collect()))
            }
            Body::Cluster(spec) => Body::Cluster(Box::new(spec.to_closed())),
        };
        Self { id: self.id.clone(), body }
    }

    /// How many pairs of a peer and a port its rules have; an exception counts as a peer. The kernel holds or checks a
    /// rule for each.
    fn pairs(&self) -> usize {
        let mut pairs = 0_usize;
        for rule in Direction::ALL.into_iter().flat_map(|way| self.rules(way)) {
            let blocks = rule.peers.iter().filter_map(|peer| peer.ip_block.as_ref());
            let exceptions: usize = blocks.map(|block| block.except.len()).sum();
            let peers = rule.peers.len().max(1) + exceptions;
            pairs = pairs.saturating_add(peers.saturating_mul(rule.ports.len().max(1)));
        }
        pairs
    }

    /// The manifest, as [`Policy::new`] takes it.
    pub fn to_json(&self) -> Value {
        let (name, namespace) = (self.id.name(), self.id.namespace());
        match &self.body {
            Body::Namespace(spec) => json!({
                "apiVersion": VERSION, "kind": KIND, "metadata": { "name": name, "namespace": namespace }, "spec": spec,
            }),
            Body::Cluster(spec) => json!({
                "apiVersion": cluster::VERSION, "kind": cluster::KIND, "metadata": { "name": name }, "spec": spec.written,
            }),
        }
    }

    /// The directions that have a list of rules but are not isolated, so that all their traffic passes.
    pub fn ignored_rules(&self) -> impl Iterator<Item = Direction> {
        let written = match &self.body {
            Body::Namespace(spec) => [spec.ingress.is_some(), spec.egress.is_some()],
            Body::Cluster(_) => [false; 2],
        };
        let directions = Direction::ALL.into_iter().zip(written);
        directions.filter_map(|(way, written)| (written && !self.restricts(way)).then_some(way))
    }

    /// Whether it has a say in the traffic of the containers that it selects, in any direction.
    pub fn isolates(&self) -> bool {
        Direction::ALL.iter().any(|way| self.restricts(*way))
    }

    /// Whether it has a say in the traffic of the containers that it selects in this direction.
    pub fn restricts(&self, direction: Direction) -> bool {
        match &self.body {
            Body::Namespace(spec) => spec.isolates(direction),
            Body::Cluster(spec) => !spec.rules(direction).is_empty(),
        }
    }

    /// Whether it isolates a container whose labels are unknown. Such a one is in no rule that denies, so a cluster-wide
    /// policy keeps it from everything.
    pub(crate) fn restricts_unlabelled(&self, direction: Direction) -> bool {
        self.restricts(direction) || self.id.is_of_cluster() && self.isolates()
    }

    /// Whether it selects a container with these labels.
    pub fn selects(&self, labels: &Labels, namespaces: &Namespaces) -> bool {
        match &self.body {
            Body::Namespace(spec) => self.id.namespace() == namespace(labels) && spec.pod_selector.matches(labels),
            Body::Cluster(spec) => {
                let Peer { namespace_selector, pod_selector, .. } = &spec.subject;
                namespace_selector.iter().all(|it| it.matches_namespace(namespace(labels), namespaces))
                    && pod_selector.iter().all(|it| it.matches(labels))
            }
        }
    }

    /// Its tier, and its priority there: the lowest is asked first.
    pub(crate) fn rank(&self) -> (Tier, u64) {
        match &self.body {
            Body::Namespace(_) => (Tier::Namespace, 0),
            Body::Cluster(spec) => (spec.tier, spec.priority),
        }
    }

    /// Its rules for a direction, in their order.
    pub(crate) fn rules(&self, direction: Direction) -> Vec<PolicyRule<'_>> {
        let rule = |action, peers, ports| PolicyRule { action, peers, ports };
        match (&self.body, direction) {
            (Body::Namespace(spec), Direction::Ingress) => {
                spec.ingress.iter().flatten().map(|it| rule(Action::Accept, &it.from, &it.ports)).collect()
            }
            (Body::Namespace(spec), Direction::Egress) => {
                spec.egress.iter().flatten().map(|it| rule(Action::Accept, &it.to, &it.ports)).collect()
            }
            (Body::Cluster(spec), _) => {
                spec.rules(direction).iter().map(|it| rule(it.action, &it.peers, &it.ports)).collect()
            }
        }
    }

    /// Collects the container label keys that it refers to.
    pub(crate) fn label_keys<'a>(&'a self, into: &mut BTreeSet<&'a str>) {
        let own = match &self.body {
            Body::Namespace(spec) => Some(&spec.pod_selector),
            Body::Cluster(spec) => spec.subject.pod_selector.as_ref(),
        };
        own.into_iter().chain(self.peer_selectors()).for_each(|selector| selector.keys(into));
    }

    /// The selectors by which its rules choose containers.
    pub(crate) fn peer_selectors(&self) -> impl Iterator<Item = &Selector> {
        let rules = Direction::ALL.into_iter().flat_map(|way| self.rules(way));
        rules.flat_map(|rule| rule.peers).filter_map(|peer| peer.pod_selector.as_ref())
    }
}

impl Spec {
    const fn without_rules(pod_selector: Selector, types: Vec<Direction>) -> Self {
        Self { pod_selector, policy_types: Some(types), ingress: None, egress: None }
    }

    /// Whether it isolates the containers it selects in this direction.
    pub(crate) fn isolates(&self, direction: Direction) -> bool {
        match (&self.policy_types, direction) {
            (Some(types), _) => types.contains(&direction),
            (None, Direction::Ingress) => true,
            (None, Direction::Egress) => self.egress.as_ref().is_some_and(|rules| !rules.is_empty()),
        }
    }
}

/// The most pairs of a peer and a port in a policy. No manifest of 5 KiB has as many, but one from Kubernetes could have
/// enough to exhaust the host's memory.
const MAX_PAIRS: usize = 131_072;
const VERSION: &str = "networking.k8s.io/v1";
/// The `kind` of a policy's manifest.
pub const KIND: &str = "NetworkPolicy";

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
        assert!(
            closed.selects(&labels("db"), &Namespaces::new()) && !closed.selects(&labels("web"), &Namespaces::new())
        );
        let isolates = |policy: &Policy| Direction::ALL.map(|way| policy.restricts(way));
        assert_eq!(isolates(&closed), [true, false]);
        assert!(Direction::ALL.iter().all(|way| closed.rules(*way).is_empty()));
        let closed = Policy::closed(id(), &json!({ "podSelector": 5 }));
        assert!(closed.selects(&labels("web"), &Namespaces::new()) && isolates(&closed) == [true, true]);
        let closed = Policy::closed(id(), &json!({ "policyTypes": [], "until": 5 }));
        assert_eq!(isolates(&closed), [true, true]);
    }

    #[test]
    fn a_policy_with_more_pairs_than_fit_the_kernel_is_refused() {
        let ports: Vec<_> = (1..=512).map(|port| json!({ "port": port })).collect();
        for (peers, is_accepted) in [(256, true), (257, false)] {
            let from = vec![json!({ "podSelector": {} }); peers];
            let read = with_spec(json!({ "ingress": [{ "from": from, "ports": ports }] }));
            assert_eq!(read.is_ok(), is_accepted, "{peers}");
        }
    }

    #[test]
    fn a_closed_policy_isolates_the_same_directions_and_allows_nothing() {
        let spec = json!({ "podSelector": { "matchLabels": { "a": "b" } }, "egress": [{}] });
        let expected = json!({ "podSelector": spec["podSelector"], "policyTypes": ["Ingress", "Egress"] });
        assert_eq!(Ok(with_spec(spec).unwrap().to_closed()), with_spec(expected));
    }

    #[test]
    fn a_number_in_quotes_is_a_port() {
        let ports = |port: serde_json::Value| with_spec(json!({ "ingress": [{ "ports": [{ "port": port }] }] }));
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
            with_spec(json!({ "policyTypes": [direction], "ingress": [{ "ports": [{ "protocol": protocol }] }] }))
        };
        assert_eq!(spec("udp", "ingress"), spec("UDP", "Ingress"));
        assert_eq!(spec("tcp", "egress").unwrap().to_json(), spec("TCP", "Egress").unwrap().to_json());
    }

    #[test]
    fn the_dry_run_of_release_0_2_0_asks_for_labels_and_isolates_nobody() {
        let selector = json!({ "matchExpressions": [{ "key": "a", "operator": "Exists" }] });
        let spec = json!({ "podSelector": selector, "policyTypes": [] });
        let trial = Policy::stored(&json!({ "metadata": { "name": "dry-run" }, "spec": spec })).unwrap();
        assert!(trial.selects(&Labels::from([("a".to_owned(), "1".to_owned())]), &Namespaces::new()));
        assert!(!trial.selects(&Labels::new(), &Namespaces::new()) && !trial.isolates());
    }

    #[test]
    fn empty_policy_types_are_published_as_absent() {
        // Earlier releases isolate nothing for an empty list.
        let policy = with_spec(json!({ "policyTypes": [] })).unwrap();
        assert_eq!(policy.to_json()["spec"], json!({ "podSelector": {} }));
    }

    #[test]
    fn what_earlier_releases_stored_is_read() {
        let labels = json!({ "matchLabels": { "a=b": "\u{1b}", "": "x".repeat(2000) } });
        let spec = json!({ "podSelector": labels, "policyTypes": [] });
        let manifest = json!({ "metadata": { "name": "p" }, "spec": spec });
        assert!(Policy::stored(&manifest).unwrap().isolates());
        assert!(Policy::new(manifest).is_err());
    }

    #[test]
    fn rules_of_a_direction_that_is_not_isolated_are_pointed_out() {
        for (spec, ignored) in [
            (json!({ "ingress": [], "egress": [{}] }), None),
            (json!({ "egress": [] }), Some(Direction::Egress)),
            (json!({ "policyTypes": ["Egress"], "ingress": [{}] }), Some(Direction::Ingress)),
        ] {
            assert_eq!(with_spec(spec).unwrap().ignored_rules().next(), ignored);
        }
    }

    #[test]
    fn the_directions_follow_from_what_is_there() {
        for (spec, ingress, egress) in [
            (json!({}), true, false),
            (json!({ "policyTypes": [] }), true, false),
            (json!({ "policyTypes": [], "egress": [{}] }), true, true),
            (json!({ "egress": [] }), true, false),
            (json!({ "egress": [{}] }), true, true),
            (json!({ "policyTypes": ["Egress"] }), false, true),
            (json!({ "policyTypes": ["Ingress"], "egress": [{}] }), true, false),
        ] {
            let policy = with_spec(spec.clone()).unwrap();
            let isolates = Direction::ALL.map(|direction| policy.restricts(direction));
            assert_eq!(isolates, [ingress, egress], "{spec}");
        }
    }

    #[test]
    fn what_would_mean_something_else_is_refused_with_a_reason() {
        let block = |cidr: &str, except: &str| json!({ "ingress": [{ "from": [{ "ipBlock": { "cidr": cidr, "except": [except] } }] }] });
        for (spec, reason) in [
            (json!({ "podselector": {} }), "podselector"),
            (json!([]), "spec: found a list"),
            (json!({ "ingress": [[]] }), "spec.ingress[0]: found a list"),
            (json!({ "ingress": [null] }), "the item is empty"),
            (json!({ "podSelector": [] }), "podSelector: found a list"),
            (json!({ "podSelector": { "role": null } }), "field `role`"),
            (json!({ "podSelector": { "matchLabels": { "role=db": "" } } }), "no container can have"),
            (json!({ "ingress": [{ "to": [] }] }), "unknown field `to`"),
            (json!({ "ingress": [{ "from": [{}] }] }), "empty peer"),
            (json!({ "ingress": [{ "ports": [{ "port": 80, "endPort": 70 }] }] }), "endPort 70 is before"),
            (json!({ "ingress": [{ "ports": [{ "port": "web", "endPort": 70 }] }] }), "needs a port with a number"),
            (json!({ "ingress": [{ "ports": [{ "protocol": "ICMP" }] }] }), "ICMP"),
            (json!({ "ingress": [{ "ports": [{ "port": 0 }] }] }), "0 is not a port"),
            (block("10.0.0.0/8", "11.0.0.0/16"), "11.0.0.0/16 is not part of 10.0.0.0/8"),
            (block("10.0.0.0/8", "10.0.0.0/8"), "is not part of"),
            (json!({ "podSelector": { "matchExpressions": [{ "key": "a", "operator": "In" }] } }), "needs values"),
        ] {
            let refused = with_spec(spec.clone()).unwrap_err().to_string();
            assert!(refused.contains(reason), "{spec}: {refused}");
        }
        let other = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "p" }, "spec": {} });
        let refused = Policy::new(other).unwrap_err().to_string();
        assert!(refused.contains("a Pod of v1"), "{refused}");
        for name in ["", "Big", "a/b", "-a", &"a".repeat(254)] {
            assert!(PolicyId::new("default", name).is_err(), "{name}");
        }
    }
}
