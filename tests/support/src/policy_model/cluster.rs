//! Cluster-wide policies: tiers, priorities, and rules with actions.

use serde_json::{Value, json};

use super::{
    EGRESS, Generator, INGRESS, KEYS, NAMESPACE_NAME, NAMESPACES, PORT_NAME, PROTOCOLS, Peer, Pod, Port, Rule,
    Selector, VALUES,
};

pub(super) const ADMIN: &str = "Admin";
pub(super) const BASELINE: &str = "Baseline";

/// A ClusterNetworkPolicy.
#[derive(Debug, Clone)]
pub struct ClusterPolicy {
    tier: &'static str,
    priority: usize,
    /// The selector of the namespaces that the policy applies to; `pods` may narrow it.
    namespaces: Selector,
    pods: Option<Selector>,
    /// The ingress rules and the egress rules, each rule with its action.
    rules: [Vec<(&'static str, Rule)>; 2],
}

/// Returns whether a tier accepts a connection, by its first rule that `matches`. Returns `None` if no rule matches or
/// the rule passes to the next tier.
pub(super) fn verdict(
    policies: &[ClusterPolicy],
    tier: &str,
    pod: &Pod,
    direction: usize,
    matches: impl Fn(&Rule) -> bool,
) -> Option<bool> {
    let mut selecting: Vec<_> = policies.iter().filter(|policy| policy.tier == tier && policy.selects(pod)).collect();
    selecting.sort_by_key(|policy| policy.priority);
    let mut rules = selecting.iter().flat_map(|policy| &policy.rules[direction]);
    let (action, _) = rules.find(|(_, rule)| matches(rule))?;
    if *action == "Pass" { None } else { Some(*action == "Accept") }
}

impl ClusterPolicy {
    fn selects(&self, pod: &Pod) -> bool {
        self.namespaces.matches(&[(NAMESPACE_NAME, pod.namespace)].into())
            && self.pods.iter().all(|pods| pods.matches(&pod.labels))
    }

    /// Returns the policy's manifest.
    pub fn manifest(&self, name: &str) -> Value {
        let rules = |direction: usize, key: &str| -> Value {
            self.rules[direction]
                .iter()
                .map(|(action, rule)| {
                    let peers: Value = rule.peers.iter().map(peer_manifest).collect();
                    let protocols: Value = rule.ports.iter().map(protocol_manifest).collect();
                    json!({ "action": action, key: peers, "protocols": protocols })
                })
                .collect()
        };
        json!({
            "apiVersion": "policy.networking.k8s.io/v1alpha2",
            "kind": "ClusterNetworkPolicy",
            "metadata": { "name": name },
            "spec": {
                "tier": self.tier, "priority": self.priority,
                "subject": pods_manifest(&self.namespaces, self.pods.as_ref()),
                "ingress": rules(INGRESS, "from"), "egress": rules(EGRESS, "to"),
            },
        })
    }
}

fn pods_manifest(namespaces: &Selector, pods: Option<&Selector>) -> Value {
    match pods {
        None => json!({ "namespaces": namespaces.manifest() }),
        Some(pods) => {
            json!({ "pods": { "namespaceSelector": namespaces.manifest(), "podSelector": pods.manifest() } })
        }
    }
}

fn peer_manifest(peer: &Peer) -> Value {
    match peer {
        Peer::Pods { namespaces, pods: pod_selector } => {
            pods_manifest(namespaces.as_ref().unwrap(), pod_selector.as_ref())
        }
        Peer::Block { cidr, .. } => json!({ "networks": [cidr.text()] }),
        Peer::Outside => panic!("a cluster-wide policy has no such peer"),
    }
}

fn protocol_manifest((protocol, port): &(&str, Port)) -> Value {
    let number = match port {
        Port::Named => return json!({ "destinationNamedPort": PORT_NAME }),
        Port::Any => json!({ "range": { "start": 1, "end": u16::MAX } }),
        Port::Number(number) => json!({ "number": number }),
        Port::Range(start, end) => json!({ "range": { "start": start, "end": end } }),
    };
    json!({ protocol.to_lowercase(): { "destinationPort": number } })
}

/// Returns whether a cluster-wide policy can have this peer: pods need a namespace selector, and IP blocks are only
/// for egress and have no exceptions.
fn is_expressible(peer: &Peer, direction: usize) -> bool {
    match peer {
        Peer::Pods { namespaces, .. } => namespaces.is_some(),
        Peer::Block { except, .. } => direction == EGRESS && except.is_empty(),
        Peer::Outside => false,
    }
}

impl Generator {
    /// Generates a cluster-wide policy. The API leaves the order of equal priorities open, so policies with different
    /// `number`s get different priorities.
    pub fn cluster_policy(&mut self, number: usize) -> ClusterPolicy {
        ClusterPolicy {
            tier: self.pick(&[ADMIN, BASELINE]),
            priority: self.below(100) * 10 + number,
            namespaces: self.selector(&[NAMESPACE_NAME], &NAMESPACES),
            pods: if self.below(2) == 0 { Some(self.selector(&KEYS, &VALUES)) } else { None },
            rules: [INGRESS, EGRESS].map(|direction| {
                self.repeat(&[0, 1, 2, 3], |generator| {
                    (generator.pick(&["Accept", "Deny", "Pass"]), generator.cluster_rule(direction))
                })
            }),
        }
    }

    /// Generates a rule that a cluster-wide policy can express: it has peers, and all of them are expressible.
    fn cluster_rule(&mut self, direction: usize) -> Rule {
        let mut rule = std::iter::repeat_with(|| self.rule())
            .find(|rule| !rule.peers.is_empty() && rule.peers.iter().all(|peer| is_expressible(peer, direction)))
            .unwrap();
        // A named port has no protocol in this API, so it matches both.
        if rule.ports.iter().any(|(_, port)| matches!(port, Port::Named)) {
            rule.ports.extend(PROTOCOLS.map(|protocol| (protocol, Port::Named)));
        }
        rule
    }
}
