//! A policy as users write it: a manifest of kind `NetworkPolicy` or `ClusterNetworkPolicy`.

mod cluster;
mod read;
mod values;

use std::collections::BTreeSet;
use std::str::FromStr;

use serde::Serialize;
use serde_json::{Value, json};
use weft_api::Cidr;

use self::cluster::ClusterSpec;
pub(crate) use self::cluster::KIND as CLUSTER_KIND;
use crate::policy::field::{Field, ManifestError, Origin};
use crate::policy::id::PolicyId;
use crate::policy::selector::{Labels, Namespaces, Selector, namespace};

/// A network policy: the traffic that the containers which it selects may receive and send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// The policy's namespace and name.
    pub id: PolicyId,
    body: Body,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Body {
    Namespace(Spec),
    Cluster(Box<ClusterSpec>),
}

/// A group of policies that are evaluated together. The tiers are declared in the order of evaluation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tier {
    /// Cluster-wide policies that no namespace can override.
    Admin,
    /// The policies of namespaces. If any of them selects a container, no later tier is evaluated.
    Namespace,
    /// Cluster-wide policies for the containers that no policy of a namespace selects.
    Baseline,
}

/// The action that a policy's rule takes on the traffic that it matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Accept,
    Deny,
    /// Leaves the decision to the next tier.
    Pass,
}

/// A rule of either kind of policy. An empty list of peers or ports matches all.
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

/// The other end of the traffic that a policy's rule matches: selected containers, or an address range.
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
    /// Returns whether the peer stands for the clients from outside the network, and for no container.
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

/// A port, or a range of ports, that a policy's rule matches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Port {
    pub(crate) protocol: PolicyProtocol,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) port: Option<PortRef>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) end_port: Option<u16>,
}

/// A port by its number or by the name that its container gives it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub(crate) enum PortRef {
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
        /// The Transmission Control Protocol, which applies if a manifest names none.
        #[default]
        #[serde(rename = "TCP")]
        Tcp = "tcp",
        /// The User Datagram Protocol.
        #[serde(rename = "UDP")]
        Udp = "udp",
        /// The Stream Control Transmission Protocol.
        #[serde(rename = "SCTP")]
        Sctp = "sctp",
    }
}

impl PolicyProtocol {
    /// Returns the protocol's number in IP headers.
    pub const fn number(self) -> u8 {
        match self {
            Self::Tcp => weft_wire::Protocol::Tcp.number(),
            Self::Udp => weft_wire::Protocol::Udp.number(),
            Self::Sctp => 132,
        }
    }
}

impl From<weft_wire::Protocol> for PolicyProtocol {
    fn from(protocol: weft_wire::Protocol) -> Self {
        match protocol {
            weft_wire::Protocol::Tcp => Self::Tcp,
            weft_wire::Protocol::Udp => Self::Udp,
        }
    }
}

impl FromStr for PolicyProtocol {
    type Err = ManifestError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::ALL
            .into_iter()
            .find(|protocol| protocol.label().eq_ignore_ascii_case(text))
            .ok_or_else(|| ManifestError::at(&[], format!("{text:?} is not a protocol: tcp, udp or sctp")))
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
        if pairs > MAX_PEER_PORT_PAIRS {
            let cause = format!(
                "its rules combine {pairs} pairs of a peer and a port, and at most {MAX_PEER_PORT_PAIRS} fit the kernel: use port ranges or larger subnets"
            );
            return Err(ManifestError::at(&["spec"], cause));
        }
        Ok(policy)
    }

    /// Reads a manifest that this or an earlier release has accepted.
    pub fn stored(manifest: &Value) -> Result<Self, ManifestError> {
        read::policy(&Field::root(manifest, Origin::Stored))
    }

    /// Returns the fail-closed substitute for a specification that cannot be parsed, such as one from a later release.
    /// It isolates the selected containers, as far as they can be determined, and allows nothing.
    pub fn closed(id: PolicyId, spec: &serde_json::Value) -> Self {
        let spec = Field::root(spec, Origin::Written);
        if id.is_of_cluster() {
            let body = Body::Cluster(Box::new(ClusterSpec::closed(&spec)));
            return Self { id, body };
        }
        let selector = Selector::read(&spec.get("podSelector"));
        let types = match read::directions(&spec.get("policyTypes")) {
            Ok(types) if !types.is_empty() => types,
            Ok(_) | Err(_) => Direction::ALL.to_vec(),
        };
        let spec = Spec::without_rules(selector.unwrap_or_default(), types);
        Self { id, body: Body::Namespace(spec) }
    }

    /// Returns the fail-closed substitute that is used if the kernel refuses this policy's rules. It isolates the same
    /// containers, and allows nothing.
    #[must_use]
    pub fn to_closed(&self) -> Self {
        let body = match &self.body {
            Body::Namespace(spec) => {
                let isolated = Direction::ALL.into_iter().filter(|direction| spec.isolates(*direction));
                Body::Namespace(Spec::without_rules(spec.pod_selector.clone(), isolated.collect()))
            }
            Body::Cluster(spec) => Body::Cluster(Box::new(spec.to_closed())),
        };
        Self { id: self.id.clone(), body }
    }

    /// Counts the pairs of a peer and a port in the policy's rules; an exception counts as a peer. The kernel holds or
    /// checks a rule for each pair.
    fn pairs(&self) -> usize {
        let mut pairs = 0_usize;
        for rule in Direction::ALL.into_iter().flat_map(|direction| self.rules(direction)) {
            let blocks = rule.peers.iter().filter_map(|peer| peer.ip_block.as_ref());
            let exceptions: usize = blocks.map(|block| block.except.len()).sum();
            let peers = rule.peers.len().max(1) + exceptions;
            pairs = pairs.saturating_add(peers.saturating_mul(rule.ports.len().max(1)));
        }
        pairs
    }

    /// Returns the policy's manifest, in the form that [`Policy::new`] reads.
    pub fn to_json(&self) -> Value {
        let name = self.id.name();
        let namespace = self.id.namespace();
        match &self.body {
            Body::Namespace(spec) => json!({
                "apiVersion": VERSION, "kind": KIND, "metadata": { "name": name, "namespace": namespace }, "spec": spec,
            }),
            Body::Cluster(spec) => json!({
                "apiVersion": cluster::STORED_VERSION, "kind": cluster::KIND, "metadata": { "name": name }, "spec": spec.written,
            }),
        }
    }

    /// Returns the directions that have a list of rules but are not isolated, so that all their traffic passes.
    pub fn ignored_rules(&self) -> impl Iterator<Item = Direction> {
        Direction::ALL.into_iter().filter(|direction| {
            let has_rule_list = match (&self.body, direction) {
                (Body::Namespace(spec), Direction::Ingress) => spec.ingress.is_some(),
                (Body::Namespace(spec), Direction::Egress) => spec.egress.is_some(),
                (Body::Cluster(_), _) => false,
            };
            has_rule_list && !self.restricts(*direction)
        })
    }

    /// Returns whether the policy restricts the traffic of the containers that it selects, in any direction.
    pub fn isolates(&self) -> bool {
        Direction::ALL.iter().any(|direction| self.restricts(*direction))
    }

    /// Returns whether the policy restricts the traffic of the containers that it selects, in this direction.
    pub fn restricts(&self, direction: Direction) -> bool {
        match &self.body {
            Body::Namespace(spec) => spec.isolates(direction),
            Body::Cluster(spec) => !spec.rules(direction).is_empty(),
        }
    }

    /// Returns whether the policy isolates a container whose labels are unknown. No rule that denies can select such a
    /// container as a peer, so a cluster-wide policy isolates it in both directions.
    pub(crate) fn restricts_unlabelled(&self, direction: Direction) -> bool {
        self.restricts(direction) || (self.id.is_of_cluster() && self.isolates())
    }

    /// Returns whether the policy isolates a container in a direction. Its labels are `None` while they are unknown.
    pub fn isolates_container(&self, labels: Option<&Labels>, direction: Direction, namespaces: &Namespaces) -> bool {
        match labels {
            Some(labels) => self.restricts(direction) && self.selects(labels, namespaces),
            None => self.restricts_unlabelled(direction),
        }
    }

    /// Returns whether the policy selects a container with these labels.
    pub fn selects(&self, labels: &Labels, namespaces: &Namespaces) -> bool {
        match &self.body {
            Body::Namespace(spec) => spec.pod_selector.matches(labels) && self.id.namespace() == namespace(labels),
            Body::Cluster(spec) => {
                let Peer { namespace_selector, pod_selector, .. } = &spec.subject;
                namespace_selector
                    .as_ref()
                    .is_none_or(|selector| selector.matches_namespace(namespace(labels), namespaces))
                    && pod_selector.as_ref().is_none_or(|selector| selector.matches(labels))
            }
        }
    }

    /// Returns the policy's tier and its priority in that tier. The policy with the lowest rank is evaluated first.
    pub(crate) fn rank(&self) -> (Tier, u64) {
        match &self.body {
            Body::Namespace(_) => (Tier::Namespace, 0),
            Body::Cluster(spec) => (spec.tier, spec.priority),
        }
    }

    /// Returns the policy's rules for a direction, in the order of the manifest.
    pub(crate) fn rules(&self, direction: Direction) -> Vec<PolicyRule<'_>> {
        match (&self.body, direction) {
            (Body::Namespace(spec), Direction::Ingress) => spec
                .ingress
                .iter()
                .flatten()
                .map(|rule| PolicyRule { action: Action::Accept, peers: &rule.from, ports: &rule.ports })
                .collect(),
            (Body::Namespace(spec), Direction::Egress) => spec
                .egress
                .iter()
                .flatten()
                .map(|rule| PolicyRule { action: Action::Accept, peers: &rule.to, ports: &rule.ports })
                .collect(),
            (Body::Cluster(spec), _) => spec
                .rules(direction)
                .iter()
                .map(|rule| PolicyRule { action: rule.action, peers: &rule.peers, ports: &rule.ports })
                .collect(),
        }
    }

    /// Collects the keys of the container labels that the policy refers to.
    pub(crate) fn label_keys<'a>(&'a self, into: &mut BTreeSet<&'a str>) {
        let own = match &self.body {
            Body::Namespace(spec) => Some(&spec.pod_selector),
            Body::Cluster(spec) => spec.subject.pod_selector.as_ref(),
        };
        for selector in own.into_iter().chain(self.peer_selectors()) {
            selector.keys(into);
        }
    }

    /// Returns the selectors by which the policy's rules choose containers as peers.
    pub(crate) fn peer_selectors(&self) -> impl Iterator<Item = &Selector> {
        let rules = Direction::ALL.into_iter().flat_map(|direction| self.rules(direction));
        rules.flat_map(|rule| rule.peers).filter_map(|peer| peer.pod_selector.as_ref())
    }
}

impl Spec {
    const fn without_rules(pod_selector: Selector, types: Vec<Direction>) -> Self {
        Self { pod_selector, policy_types: Some(types), ingress: None, egress: None }
    }

    /// Returns whether the policy isolates the containers that it selects in this direction.
    pub(crate) fn isolates(&self, direction: Direction) -> bool {
        match (&self.policy_types, direction) {
            (Some(types), _) => types.contains(&direction),
            (None, Direction::Ingress) => true,
            (None, Direction::Egress) => self.egress.as_ref().is_some_and(|rules| !rules.is_empty()),
        }
    }
}

/// The maximum number of pairs of a peer and a port in a policy. No manifest of 5 KiB has as many, but one from
/// Kubernetes could have enough to exhaust the host's memory.
const MAX_PEER_PORT_PAIRS: usize = 131_072;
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
    fn an_unreadable_policy_isolates_its_containers_and_allows_nothing() {
        let id = PolicyId::new("shop", "new").unwrap();
        let spec = json!({ "podSelector": { "matchLabels": { "role": "db" } }, "policyTypes": ["Ingress"], "ingress": [{ "until": 5 }] });
        let closed = Policy::closed(id.clone(), &spec);
        assert!(
            closed.selects(&shop_labels("db"), &Namespaces::new())
                && !closed.selects(&shop_labels("web"), &Namespaces::new())
        );
        assert_eq!(isolated_directions(&closed), [true, false]);
        assert!(Direction::ALL.iter().all(|direction| closed.rules(*direction).is_empty()));
        let closed = Policy::closed(id.clone(), &json!({ "podSelector": 5 }));
        assert!(
            closed.selects(&shop_labels("web"), &Namespaces::new()) && isolated_directions(&closed) == [true, true]
        );
        let closed = Policy::closed(id, &json!({ "policyTypes": [], "until": 5 }));
        assert_eq!(isolated_directions(&closed), [true, true]);
    }

    fn isolated_directions(policy: &Policy) -> [bool; 2] {
        Direction::ALL.map(|direction| policy.restricts(direction))
    }

    fn shop_labels(role: &str) -> Labels {
        let labels = [("role", role), ("weft.namespace", "shop")];
        labels.map(|(k, v)| (k.to_owned(), v.to_owned())).into()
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
        assert_eq!(with_port(json!("5432")), with_port(json!(5432)));
        assert!(with_port(json!("web")).is_ok());
        for wrong in ["Web", "66000", "a port", ""] {
            let refused = with_port(json!(wrong)).unwrap_err().to_string();
            assert!(refused.contains("is not a port"), "{refused}");
        }
    }

    fn with_port(port: serde_json::Value) -> Result<Policy, ManifestError> {
        with_spec(json!({ "ingress": [{ "ports": [{ "port": port }] }] }))
    }

    #[test]
    fn a_null_field_is_read_as_absent_but_a_null_label_or_peer_is_refused() {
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
        // An empty peer would allow everything.
        assert!(with_spec(json!({ "ingress": [{ "from": [null] }] })).is_err());
    }

    #[test]
    fn keywords_may_be_in_lower_case() {
        assert_eq!(with_keywords("udp", "ingress"), with_keywords("UDP", "Ingress"));
        assert_eq!(
            with_keywords("tcp", "egress").unwrap().to_json(),
            with_keywords("TCP", "Egress").unwrap().to_json()
        );
    }

    fn with_keywords(protocol: &str, direction: &str) -> Result<Policy, ManifestError> {
        with_spec(json!({ "policyTypes": [direction], "ingress": [{ "ports": [{ "protocol": protocol }] }] }))
    }

    #[test]
    fn empty_policy_types_are_published_as_absent() {
        let policy = with_spec(json!({ "policyTypes": [] })).unwrap();
        assert_eq!(policy.to_json()["spec"], json!({ "podSelector": {} }));
    }

    #[test]
    fn a_stored_policy_is_read_even_if_its_labels_are_no_longer_valid() {
        let labels = json!({ "matchLabels": { "a=b": "\u{1b}", "": "x".repeat(2000) } });
        let spec = json!({ "podSelector": labels, "policyTypes": [] });
        let manifest = json!({ "metadata": { "name": "p" }, "spec": spec });
        assert!(Policy::stored(&manifest).unwrap().isolates());
        assert!(Policy::new(manifest).is_err());
    }

    #[test]
    fn rules_of_a_direction_that_is_not_isolated_are_reported_as_ignored() {
        for (spec, ignored) in [
            (json!({ "ingress": [], "egress": [{}] }), None),
            (json!({ "egress": [] }), Some(Direction::Egress)),
            (json!({ "policyTypes": ["Egress"], "ingress": [{}] }), Some(Direction::Ingress)),
        ] {
            assert_eq!(with_spec(spec).unwrap().ignored_rules().next(), ignored);
        }
    }

    #[test]
    fn the_isolated_directions_follow_from_policy_types_or_else_from_the_rules() {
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
    fn a_malformed_manifest_is_refused_with_the_reason() {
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
            (spec_with_block("10.0.0.0/8", "11.0.0.0/16"), "11.0.0.0/16 is not part of 10.0.0.0/8"),
            (spec_with_block("10.0.0.0/8", "10.0.0.0/8"), "is not part of"),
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

    fn spec_with_block(cidr: &str, except: &str) -> Value {
        json!({ "ingress": [{ "from": [{ "ipBlock": { "cidr": cidr, "except": [except] } }] }] })
    }
}
