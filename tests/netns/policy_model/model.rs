//! Network policies as the Kubernetes API describes them, as plainly as possible, and random ones. Nothing here uses
//! weft's code.

mod cluster;
mod largest;

use std::collections::BTreeMap;
use std::net::IpAddr;

use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};
use serde_json::{Value, json};
use support::tasks::probes::PORTS;

pub(super) use self::cluster::ClusterPolicy;
use self::cluster::{ADMIN, BASELINE, verdict};

type Labels = BTreeMap<&'static str, &'static str>;

const NAMESPACES: [&str; 2] = ["default", "shop"];
const NAMESPACE_NAME: &str = "kubernetes.io/metadata.name";
const KEYS: [&str; 2] = ["role", "tier"];
const VALUES: [&str; 2] = ["a", "b"];
const PROTOCOLS: [&str; 2] = ["TCP", "UDP"];
/// The name that each pod gives to one of its ports.
const PORT_NAME: &str = "main";

#[derive(Debug, Clone)]
pub(super) struct Pod {
    namespace: &'static str,
    labels: Labels,
    named_port: (&'static str, u16),
}

/// One end of a connection; no pod if it is outside.
#[derive(Debug, Clone, Copy)]
pub(super) struct End<'a> {
    pub(super) pod: Option<&'a Pod>,
    pub(super) addr: IpAddr,
}

#[derive(Debug, Clone)]
pub(super) struct Policy {
    pub(super) namespace: &'static str,
    selector: Selector,
    /// For ingress and egress: whether `policyTypes` names it.
    types: [bool; 2],
    rules: [Vec<Rule>; 2],
}

#[derive(Debug, Clone)]
struct Rule {
    peers: Vec<Peer>,
    ports: Vec<(&'static str, Port)>,
}

#[derive(Debug, Clone)]
enum Peer {
    Pods { namespaces: Option<Selector>, pods: Option<Selector> },
    Block { cidr: Cidr, except: Vec<Cidr> },
}

#[derive(Debug, Clone, Copy)]
enum Port {
    Any,
    Number(u16),
    Range(u16, u16),
    Named,
}

#[derive(Debug, Clone)]
struct Selector {
    labels: Labels,
    /// Key, operator and value.
    expressions: Vec<(&'static str, &'static str, &'static str)>,
}

#[derive(Debug, Clone, Copy)]
struct Cidr(IpAddr, u32);

const INGRESS: usize = 0;
const EGRESS: usize = 1;

/// Whether `from` may open a connection to a port of `to`.
pub(super) fn allows(policies: &[Policy], of_cluster: &[ClusterPolicy], from: End, to: End, port: (&str, u16)) -> bool {
    let side = |direction: usize, own: End, other: End| {
        let Some(pod) = own.pod else {
            return true;
        };
        let isolating: Vec<&Policy> = policies
            .iter()
            .filter(|policy| policy.namespace == pod.namespace && policy.isolates(direction))
            .filter(|policy| policy.selector.matches(&pod.labels))
            .collect();
        let allows = |policy: &&Policy| {
            let mut rules = policy.rules[direction].iter();
            rules.any(|rule| rule.has_peer(policy.namespace, other) && rule.has_port(to, port))
        };
        let of_tier = |tier| {
            verdict(of_cluster, tier, pod, direction, |rule| rule.has_peer("", other) && rule.has_port(to, port))
        };
        let of_namespace = (!isolating.is_empty()).then(|| isolating.iter().any(allows));
        of_tier(ADMIN).or(of_namespace).or_else(|| of_tier(BASELINE)).unwrap_or(true)
    };
    side(EGRESS, from, to) && side(INGRESS, to, from)
}

impl Pod {
    /// Its labels, and those by which weft is told the rest.
    pub(super) fn labels(&self) -> BTreeMap<String, String> {
        let (protocol, port) = self.named_port;
        let named = format!("{PORT_NAME}={port}/{}", protocol.to_lowercase());
        let more = [("weft.namespace", self.namespace), ("weft.ports", &named)];
        let all = self.labels.iter().map(|(key, value)| (*key, *value));
        let all = all.chain(more);
        all.map(|(key, value)| (key.into(), value.into())).collect()
    }
}

impl Policy {
    /// Without `policyTypes` a policy isolates for ingress, and for egress if it has such rules.
    fn isolates(&self, direction: usize) -> bool {
        if self.types.contains(&true) {
            self.types[direction]
        } else {
            direction == INGRESS || !self.rules[EGRESS].is_empty()
        }
    }

    pub(super) fn manifest(&self, name: &str) -> Value {
        let types = ["Ingress", "Egress"].into_iter().zip(self.types);
        let types: Vec<_> = types.filter(|(_, is)| *is).map(|(name, _)| name).collect();
        let rules = |direction: usize, peers: &str| -> Value {
            let rules = self.rules[direction].iter();
            rules.map(|rule| rule.manifest(peers)).collect()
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

impl Rule {
    fn has_peer(&self, own_namespace: &str, other: End) -> bool {
        let is_meant = |peer: &Peer| match peer {
            Peer::Pods { namespaces, pods } => other.pod.is_some_and(|pod| {
                let in_namespace = match namespaces {
                    Some(selector) => selector.matches(&[(NAMESPACE_NAME, pod.namespace)].into()),
                    None => pod.namespace == own_namespace,
                };
                in_namespace && pods.iter().all(|selector| selector.matches(&pod.labels))
            }),
            Peer::Block { cidr, except } => {
                cidr.contains(other.addr) && !except.iter().any(|cidr| cidr.contains(other.addr))
            }
        };
        self.peers.is_empty() || self.peers.iter().any(is_meant)
    }

    fn has_port(&self, server: End, (protocol, number): (&str, u16)) -> bool {
        let is_meant = |port: Port| match port {
            Port::Any => true,
            Port::Number(only) => number == only,
            Port::Range(first, last) => (first..=last).contains(&number),
            Port::Named => server.pod.map(|pod| pod.named_port) == Some((protocol, number)),
        };
        let mut ports = self.ports.iter();
        self.ports.is_empty() || ports.any(|(of, port)| *of == protocol && is_meant(*port))
    }

    fn manifest(&self, peers_key: &str) -> Value {
        let peers = self.peers.iter().map(|peer| match peer {
            Peer::Pods { namespaces, pods } => {
                let selectors = [("namespaceSelector", namespaces), ("podSelector", pods)];
                let given = selectors.into_iter();
                given.filter_map(|(key, selector)| Some((key, selector.as_ref()?.manifest()))).collect()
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
    fn matches(&self, labels: &Labels) -> bool {
        let has = |key: &str, value: &str| labels.get(key) == Some(&value);
        let holds = |&(key, operator, value): &(&str, &str, &str)| match operator {
            "In" => has(key, value),
            "NotIn" => !has(key, value),
            "Exists" => labels.contains_key(key),
            _ => !labels.contains_key(key),
        };
        self.labels.iter().all(|(key, value)| has(key, value)) && self.expressions.iter().all(holds)
    }

    fn manifest(&self) -> Value {
        let expressions = self.expressions.iter().map(|(key, operator, value)| {
            let values = Vec::from_iter(operator.ends_with("In").then_some(value));
            json!({ "key": key, "operator": operator, "values": values })
        });
        json!({ "matchLabels": self.labels, "matchExpressions": expressions.collect::<Value>() })
    }
}

impl Cidr {
    /// The block around an address that has this many bits for hosts.
    fn around(addr: IpAddr, host_bits: u32) -> Self {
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

/// Makes random pods and policies from a seed.
pub(super) struct Dice {
    rng: ChaCha20Rng,
    /// What blocks are laid around.
    addresses: Vec<IpAddr>,
}

impl Dice {
    pub(super) fn new(seed: u64, addresses: Vec<IpAddr>) -> Self {
        let rng = ChaCha20Rng::seed_from_u64(seed);
        Self { rng, addresses }
    }

    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.rng.next_u32() as usize % bound
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())]
    }

    /// As many things as one of `counts` says.
    fn some<T>(&mut self, counts: &[usize], mut one: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.pick(counts)).map(|_| one(self)).collect()
    }

    fn namespace(&mut self) -> &'static str {
        NAMESPACES[self.pick(&[0, 0, 1])]
    }

    pub(super) fn pod(&mut self) -> Pod {
        let labels = self.some(&[0, 1, 2, 3], |dice| (dice.pick(&KEYS), dice.pick(&VALUES)));
        Pod {
            namespace: self.namespace(),
            labels: labels.into_iter().collect(),
            named_port: (self.pick(&PROTOCOLS), self.pick(&PORTS)),
        }
    }

    pub(super) fn policy(&mut self) -> Policy {
        Policy {
            namespace: self.namespace(),
            selector: self.selector(&KEYS, &VALUES),
            types: [(); 2].map(|()| self.below(2) == 0),
            rules: [(); 2].map(|()| self.some(&[0, 1, 1, 2, 2], Self::rule)),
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
            peers: self.some(&[0, 1, 1, 2], Self::peer),
            ports: self.some(&[0, 1, 2], |dice| (dice.pick(&PROTOCOLS), dice.pick(&ports))),
        }
    }

    fn peer(&mut self) -> Peer {
        let kind = self.below(5);
        if kind < 3 {
            return Peer::Pods {
                namespaces: (kind != 0).then(|| self.selector(&[NAMESPACE_NAME], &NAMESPACES)),
                pods: (kind != 1).then(|| self.selector(&KEYS, &VALUES)),
            };
        }
        let at = self.below(self.addresses.len());
        let addr = self.addresses[at];
        let cidr = Cidr::around(addr, self.pick(&[4, 16, 128]));
        let except = self.some(&[0, 1], |dice| Cidr::around(addr, dice.pick(&[0, 1])));
        Peer::Block { cidr, except }
    }

    fn selector(&mut self, keys: &[&'static str], values: &[&'static str]) -> Selector {
        let operators = ["In", "NotIn", "Exists", "DoesNotExist"];
        let labels = self.some(&[0, 0, 1], |dice| (dice.pick(keys), dice.pick(values)));
        Selector {
            labels: labels.into_iter().collect(),
            expressions: self.some(&[0, 0, 1], |dice| (dice.pick(keys), dice.pick(&operators), dice.pick(values))),
        }
    }
}
