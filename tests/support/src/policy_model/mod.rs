//! A plain model of network policies as the Kubernetes API describes them, and a generator of random ones. Nothing here
//! uses weft's code.

mod cluster;
mod largest;

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::tasks::probes::PORTS;
use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};
use serde_json::{Value, json};

pub use self::cluster::ClusterPolicy;
use self::cluster::{ADMIN, BASELINE, verdict};

type Labels = BTreeMap<&'static str, &'static str>;

const NAMESPACES: [&str; 2] = ["default", "shop"];
const NAMESPACE_NAME: &str = "kubernetes.io/metadata.name";
const KEYS: [&str; 2] = ["role", "tier"];
const VALUES: [&str; 2] = ["a", "b"];
const PROTOCOLS: [&str; 2] = ["TCP", "UDP"];
/// The name that each pod gives to one of its ports.
const PORT_NAME: &str = "main";

/// A container.
#[derive(Debug, Clone)]
pub struct Pod {
    namespace: &'static str,
    labels: Labels,
    named_port: (&'static str, u16),
}

/// One end of a connection.
#[derive(Debug, Clone, Copy)]
pub struct Endpoint<'a> {
    /// The container; `None` for an end outside.
    pub pod: Option<&'a Pod>,
    /// The end's address.
    pub addr: IpAddr,
}

/// A NetworkPolicy.
#[derive(Debug, Clone)]
pub struct Policy {
    /// The policy's namespace.
    pub namespace: &'static str,
    selector: Selector,
    /// For ingress and for egress, true if `policyTypes` names that direction.
    types: [bool; 2],
    rules: [Vec<Rule>; 2],
}

/// A rule of a policy. An empty list matches everything.
#[derive(Debug, Clone)]
pub struct Rule {
    /// The other ends of the connections that the rule allows.
    pub peers: Vec<Peer>,
    /// The ports of those connections, each with its protocol.
    pub ports: Vec<(&'static str, Port)>,
}

/// An item of a rule's `from` or `to`.
#[derive(Debug, Clone)]
#[expect(missing_docs, reason = "the manual describes the selectors")]
pub enum Peer {
    Outside,
    Pods { namespaces: Option<Selector>, pods: Option<Selector> },
    Block { cidr: Cidr, except: Vec<Cidr> },
}

/// An item of a rule's `ports`.
#[derive(Debug, Clone, Copy)]
#[expect(missing_docs, reason = "the manual describes the ports")]
pub enum Port {
    Any,
    Number(u16),
    Range(u16, u16),
    Named,
}

/// A selector of labels.
#[derive(Debug, Clone)]
pub struct Selector {
    labels: Labels,
    /// The match expressions, each as key, operator and value.
    expressions: Vec<(&'static str, &'static str, &'static str)>,
}

/// An address block: its first address and its number of host bits.
#[derive(Debug, Clone, Copy)]
pub struct Cidr(IpAddr, u32);

const INGRESS: usize = 0;
const EGRESS: usize = 1;

/// Returns whether `from` may open a connection to a port of `to`.
pub fn allows(
    policies: &[Policy],
    cluster_policies: &[ClusterPolicy],
    from: Endpoint,
    to: Endpoint,
    port: (&str, u16),
) -> bool {
    let side_allows = |direction: usize, own: Endpoint, other: Endpoint| {
        let Some(pod) = own.pod else {
            return true;
        };
        let matches = |rule: &Rule, namespace: &str| rule.has_peer(namespace, other) && rule.has_port(to, port);

        if let Some(is_accepted) = verdict(cluster_policies, ADMIN, pod, direction, |rule| matches(rule, "")) {
            return is_accepted;
        }

        let isolating: Vec<&Policy> = policies
            .iter()
            .filter(|policy| policy.namespace == pod.namespace && policy.isolates(direction))
            .filter(|policy| policy.selector.matches(&pod.labels))
            .collect();
        if !isolating.is_empty() {
            return isolating
                .iter()
                .any(|policy| policy.rules[direction].iter().any(|rule| matches(rule, policy.namespace)));
        }

        verdict(cluster_policies, BASELINE, pod, direction, |rule| matches(rule, "")).unwrap_or(true)
    };
    side_allows(EGRESS, from, to) && side_allows(INGRESS, to, from)
}

impl Pod {
    /// Returns a pod of the default namespace with the label `role`.
    pub fn with_role(role: &'static str) -> Self {
        Self { namespace: "default", labels: Selector::of_role(role).labels, named_port: ("TCP", 1) }
    }

    /// Returns the pod's labels, plus the `weft.` labels that give weft its namespace and named port.
    pub fn labels(&self) -> BTreeMap<String, String> {
        let (protocol, port) = self.named_port;
        let named = format!("{PORT_NAME}={port}/{}", protocol.to_lowercase());
        let weft_labels = [("weft.namespace", self.namespace), ("weft.ports", &named)];
        self.labels
            .iter()
            .map(|(key, value)| (*key, *value))
            .chain(weft_labels)
            .map(|(key, value)| (key.into(), value.into()))
            .collect()
    }
}

impl Policy {
    /// Returns a policy for the pods [`Pod::with_role`], which isolates them in the directions that have a list of rules.
    pub fn for_role(role: &'static str, ingress: Option<Vec<Rule>>, egress: Option<Vec<Rule>>) -> Self {
        Self {
            namespace: "default",
            selector: Selector::of_role(role),
            types: [ingress.is_some(), egress.is_some()],
            rules: [ingress, egress].map(Option::unwrap_or_default),
        }
    }

    /// Returns whether the policy isolates in a direction. Without `policyTypes` it isolates for ingress, and for
    /// egress if it has egress rules.
    fn isolates(&self, direction: usize) -> bool {
        if self.types.contains(&true) {
            self.types[direction]
        } else {
            direction == INGRESS || !self.rules[EGRESS].is_empty()
        }
    }

    /// Returns the policy's manifest.
    pub fn manifest(&self, name: &str) -> Value {
        let types: Vec<_> = ["Ingress", "Egress"]
            .into_iter()
            .zip(self.types)
            .filter(|(_, is_named)| *is_named)
            .map(|(name, _)| name)
            .collect();
        let rules = |direction: usize, peers_key: &str| -> Value {
            self.rules[direction].iter().map(|rule| rule.manifest(peers_key)).collect()
        };
        json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": { "name": name, "namespace": self.namespace },
            "spec": {
                "podSelector": self.selector.manifest(),
                "policyTypes": types,
                "ingress": rules(INGRESS, "from"),
                "egress": rules(EGRESS, "to"),
            },
        })
    }
}

impl Peer {
    /// Returns the peer that selects the pods [`Pod::with_role`].
    pub fn with_role(role: &'static str) -> Self {
        Self::Pods { namespaces: None, pods: Some(Selector::of_role(role)) }
    }

    /// Returns whether this peer of a rule in `own_namespace` selects the endpoint `other`.
    fn selects(&self, own_namespace: &str, other: Endpoint) -> bool {
        match self {
            Self::Outside => other.pod.is_none(),
            Self::Pods { namespaces, pods } => other.pod.is_some_and(|pod| {
                let in_namespace = match namespaces {
                    Some(selector) => selector.matches(&[(NAMESPACE_NAME, pod.namespace)].into()),
                    None => pod.namespace == own_namespace,
                };
                in_namespace && pods.iter().all(|selector| selector.matches(&pod.labels))
            }),
            Self::Block { cidr, except } => {
                cidr.contains(other.addr) && !except.iter().any(|cidr| cidr.contains(other.addr))
            }
        }
    }
}

impl Port {
    /// Returns whether this port of a rule selects the port `number` of `server`.
    fn selects(self, server: Endpoint, (protocol, number): (&str, u16)) -> bool {
        match self {
            Self::Any => true,
            Self::Number(only) => number == only,
            Self::Range(first, last) => (first..=last).contains(&number),
            Self::Named => server.pod.map(|pod| pod.named_port) == Some((protocol, number)),
        }
    }
}

impl Rule {
    fn has_peer(&self, own_namespace: &str, other: Endpoint) -> bool {
        self.peers.is_empty() || self.peers.iter().any(|peer| peer.selects(own_namespace, other))
    }

    fn has_port(&self, server: Endpoint, (protocol, number): (&str, u16)) -> bool {
        self.ports.is_empty()
            || self
                .ports
                .iter()
                .any(|(rule_protocol, port)| *rule_protocol == protocol && port.selects(server, (protocol, number)))
    }

    fn manifest(&self, peers_key: &str) -> Value {
        let peers = self.peers.iter().map(|peer| match peer {
            Peer::Outside => json!({ "podSelector": { "matchLabels": { "weft.outside": "true" } } }),
            Peer::Pods { namespaces, pods } => {
                let selectors = [("namespaceSelector", namespaces), ("podSelector", pods)];
                selectors.into_iter().filter_map(|(key, selector)| Some((key, selector.as_ref()?.manifest()))).collect()
            }
            Peer::Block { cidr, except } => {
                let except: Vec<String> = except.iter().map(Cidr::text).collect();
                json!({ "ipBlock": { "cidr": cidr.text(), "except": except } })
            }
        });
        let ports = self.ports.iter().map(|(protocol, port)| match port {
            Port::Any => json!({ "protocol": protocol }),
            Port::Number(port) if *protocol == "TCP" => json!({ "port": port }),
            Port::Number(port) => json!({ "protocol": protocol, "port": port }),
            Port::Range(port, end) => json!({ "protocol": protocol, "port": port, "endPort": end }),
            Port::Named => json!({ "protocol": protocol, "port": PORT_NAME }),
        });
        json!({ peers_key: peers.collect::<Value>(), "ports": ports.collect::<Value>() })
    }
}

impl Selector {
    fn of_role(role: &'static str) -> Self {
        Self { labels: [("role", role)].into(), expressions: Vec::new() }
    }

    fn matches(&self, labels: &Labels) -> bool {
        let has = |key: &str, value: &str| labels.get(key) == Some(&value);
        let expressions_hold = self.expressions.iter().all(|&(key, operator, value)| match operator {
            "In" => has(key, value),
            "NotIn" => !has(key, value),
            "Exists" => labels.contains_key(key),
            _ => !labels.contains_key(key),
        });
        expressions_hold && self.labels.iter().all(|(key, value)| has(key, value))
    }

    fn manifest(&self) -> Value {
        let expressions = self.expressions.iter().map(|(key, operator, value)| {
            let values = if operator.ends_with("In") { vec![value] } else { Vec::new() };
            json!({ "key": key, "operator": operator, "values": values })
        });
        json!({ "matchLabels": self.labels, "matchExpressions": expressions.collect::<Value>() })
    }
}

impl Cidr {
    /// Returns the block that contains `addr` and has `host_bits` host bits.
    pub fn around(addr: IpAddr, host_bits: u32) -> Self {
        match addr {
            IpAddr::V4(addr) => {
                let first = addr.to_bits() & u32::MAX.checked_shl(host_bits).unwrap_or(0);
                Self(first.to_be_bytes().into(), host_bits.min(32))
            }
            IpAddr::V6(addr) => {
                let first = addr.to_bits() & u128::MAX.checked_shl(host_bits).unwrap_or(0);
                Self(first.to_be_bytes().into(), host_bits)
            }
        }
    }

    fn contains(self, addr: IpAddr) -> bool {
        Self::around(addr, self.1).0 == self.0
    }

    fn text(&self) -> String {
        let bits = if self.0.is_ipv4() { 32 } else { 128 };
        format!("{}/{}", self.0, bits - self.1)
    }
}

/// A seeded generator of random pods and policies.
#[derive(Debug)]
pub struct Generator {
    rng: ChaCha20Rng,
    /// The addresses around which random IP blocks are built.
    addresses: Vec<IpAddr>,
}

impl Generator {
    /// Creates a generator whose blocks lie around these addresses.
    pub fn new(seed: u64, addresses: Vec<IpAddr>) -> Self {
        let rng = ChaCha20Rng::seed_from_u64(seed);
        Self { rng, addresses }
    }

    /// Returns a random number below a bound.
    pub fn below(&mut self, bound: usize) -> usize {
        self.rng.next_u32() as usize % bound
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())]
    }

    /// Picks one of `counts` at random, and generates that many items.
    fn repeat<T>(&mut self, counts: &[usize], mut generate: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.pick(counts)).map(|_| generate(self)).collect()
    }

    fn namespace(&mut self) -> &'static str {
        NAMESPACES[self.pick(&[0, 0, 1])]
    }

    /// Returns a random pod.
    pub fn pod(&mut self) -> Pod {
        let labels = self.repeat(&[0, 1, 2, 3], |generator| (generator.pick(&KEYS), generator.pick(&VALUES)));
        Pod {
            namespace: self.namespace(),
            labels: labels.into_iter().collect(),
            named_port: (self.pick(&PROTOCOLS), self.pick(&PORTS)),
        }
    }

    /// Returns a random policy.
    pub fn policy(&mut self) -> Policy {
        Policy {
            namespace: self.namespace(),
            selector: self.selector(&KEYS, &VALUES),
            types: [(); 2].map(|()| self.below(2) == 0),
            rules: [(); 2].map(|()| self.repeat(&[0, 1, 1, 2, 2], Self::rule)),
        }
    }

    fn rule(&mut self) -> Rule {
        let [low, high] = PORTS;
        let ports = [
            Port::Any,
            Port::Number(low),
            Port::Number(high),
            Port::Range(low - 1, low),
            Port::Range(high, high + 1),
            Port::Range(low, high),
            Port::Named,
            Port::Named,
        ];
        Rule {
            peers: self.repeat(&[0, 1, 1, 2], Self::peer),
            ports: self.repeat(&[0, 1, 2], |generator| (generator.pick(&PROTOCOLS), generator.pick(&ports))),
        }
    }

    fn peer(&mut self) -> Peer {
        let kind = self.below(5);
        if kind < 3 {
            return Peer::Pods {
                namespaces: if kind == 0 { None } else { Some(self.selector(&[NAMESPACE_NAME], &NAMESPACES)) },
                pods: if kind == 1 { None } else { Some(self.selector(&KEYS, &VALUES)) },
            };
        }
        let index = self.below(self.addresses.len());
        let addr = self.addresses[index];
        let cidr = Cidr::around(addr, self.pick(&[4, 16, 128]));
        let except = self.repeat(&[0, 1], |generator| Cidr::around(addr, generator.pick(&[0, 1])));
        Peer::Block { cidr, except }
    }

    fn selector(&mut self, keys: &[&'static str], values: &[&'static str]) -> Selector {
        let operators = ["In", "NotIn", "Exists", "DoesNotExist"];
        let labels = self.repeat(&[0, 0, 1], |generator| (generator.pick(keys), generator.pick(values)));
        Selector {
            labels: labels.into_iter().collect(),
            expressions: self.repeat(&[0, 0, 1], |generator| {
                (generator.pick(keys), generator.pick(&operators), generator.pick(values))
            }),
        }
    }
}
