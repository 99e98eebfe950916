//! Cluster-wide policies: tiers, priorities, and rules with actions.

use serde_json::{Value, json};

use super::{
    Dice, EGRESS, INGRESS, KEYS, NAMESPACE_NAME, NAMESPACES, PORT_NAME, PROTOCOLS, Peer, Pod, Port, Rule, Selector,
    VALUES,
};

pub(super) const ADMIN: &str = "Admin";
pub(super) const BASELINE: &str = "Baseline";

#[derive(Debug, Clone)]
pub(in super::super) struct ClusterPolicy {
    tier: &'static str,
    priority: usize,
    /// The selectors of its subject.
    namespaces: Selector,
    pods: Option<Selector>,
    /// For ingress and egress, each with its action.
    rules: [Vec<(&'static str, Rule)>; 2],
}

/// Whether a tier accepts or denies, by its first rule that `matches`; none if it leaves that to the next.
pub(super) fn verdict(
    all: &[ClusterPolicy],
    tier: &str,
    pod: &Pod,
    direction: usize,
    matches: impl Fn(&Rule) -> bool,
) -> Option<bool> {
    let mut asked: Vec<_> = all.iter().filter(|policy| policy.tier == tier && policy.selects(pod)).collect();
    asked.sort_by_key(|policy| policy.priority);
    let mut rules = asked.iter().flat_map(|policy| &policy.rules[direction]);
    let (action, _) = rules.find(|(_, rule)| matches(rule))?;
    (*action != "Pass").then_some(*action == "Accept")
}

impl ClusterPolicy {
    fn selects(&self, pod: &Pod) -> bool {
        self.namespaces.matches(&[(NAMESPACE_NAME, pod.namespace)].into())
            && self.pods.iter().all(|pods| pods.matches(&pod.labels))
    }

    pub(in super::super) fn manifest(&self, name: &str) -> Value {
        let rules = |direction: usize, key: &str| -> Value {
            let rule = |(action, rule): &(&str, Rule)| {
                let peers: Value = rule.peers.iter().map(peer).collect();
                json!({ "action": action, key: peers, "protocols": protocols(&rule.ports) })
            };
            self.rules[direction].iter().map(rule).collect()
        };
        json!({
            "apiVersion": "policy.networking.k8s.io/v1alpha2",
            "kind": "ClusterNetworkPolicy",
            "metadata": { "name": name },
            "spec": {
                "tier": self.tier, "priority": self.priority,
                "subject": pods(&self.namespaces, self.pods.as_ref()),
                "ingress": rules(INGRESS, "from"), "egress": rules(EGRESS, "to"),
            },
        })
    }
}

fn pods(namespaces: &Selector, pods: Option<&Selector>) -> Value {
    match pods {
        None => json!({ "namespaces": namespaces.manifest() }),
        Some(pods) => {
            json!({ "pods": { "namespaceSelector": namespaces.manifest(), "podSelector": pods.manifest() } })
        }
    }
}

fn peer(peer: &Peer) -> Value {
    match peer {
        Peer::Pods { namespaces, pods: of } => pods(namespaces.as_ref().unwrap(), of.as_ref()),
        Peer::Block { cidr, .. } => json!({ "networks": [cidr.text()] }),
    }
}

fn protocols(ports: &[(&str, Port)]) -> Value {
    let one = |(protocol, port): &(&str, Port)| {
        let number = match port {
            Port::Named => return json!({ "destinationNamedPort": PORT_NAME }),
            Port::Any => json!({ "range": { "start": 1, "end": u16::MAX } }),
            Port::Number(number) => json!({ "number": number }),
            Port::Range(start, end) => json!({ "range": { "start": start, "end": end } }),
        };
        json!({ protocol.to_lowercase(): { "destinationPort": number } })
    };
    ports.iter().map(one).collect()
}

impl Dice {
    /// The API leaves the order of equal priorities open, so policies of different `number` get different ones.
    pub(in super::super) fn cluster_policy(&mut self, number: usize) -> ClusterPolicy {
        let rule = |dice: &mut Self, direction| (dice.pick(&["Accept", "Deny", "Pass"]), dice.cluster_rule(direction));
        ClusterPolicy {
            tier: self.pick(&[ADMIN, BASELINE]),
            priority: self.below(100) * 10 + number,
            namespaces: self.selector(&[NAMESPACE_NAME], &NAMESPACES),
            pods: (self.below(2) == 0).then(|| self.selector(&KEYS, &VALUES)),
            rules: [INGRESS, EGRESS].map(|direction| self.some(&[0, 1, 2, 3], |dice| rule(dice, direction))),
        }
    }

    /// A rule of what these policies can say: peers always, with their namespaces, and networks for egress alone.
    fn cluster_rule(&mut self, direction: usize) -> Rule {
        let can_say = |peer: &Peer| match peer {
            Peer::Pods { namespaces, .. } => namespaces.is_some(),
            Peer::Block { except, .. } => direction == EGRESS && except.is_empty(),
        };
        let mut rules = std::iter::repeat_with(|| self.rule());
        let mut rule = rules.find(|rule| !rule.peers.is_empty() && rule.peers.iter().all(can_say)).unwrap();
        // A name is given without a protocol.
        if rule.ports.iter().any(|(_, port)| matches!(port, Port::Named)) {
            rule.ports.extend(PROTOCOLS.map(|protocol| (protocol, Port::Named)));
        }
        rule
    }
}
