//! Network policies with the verdicts that the documentation of the Kubernetes API requires. They are the same for pods
//! and for plain containers.

use std::collections::BTreeSet;

use serde_json::{Value, json};

/// A pod, or a plain container with equivalent labels, that sends and receives the test traffic.
#[derive(Debug)]
pub struct Workload {
    /// The name of the pod or container.
    pub name: &'static str,
    /// The number of the host that runs the pod or container.
    pub host: usize,
    /// The Kubernetes namespace of the pod or container.
    pub namespace: &'static str,
    /// The value of the label `role` of the pod or container.
    pub role: &'static str,
}

/// The test's pods or containers. Each role exists on both hosts, and once outside the namespace of the policies.
pub const WORKLOADS: [Workload; 6] = [
    workload("c1", 1, "default", "web"),
    workload("c2", 1, "default", "db"),
    workload("c3", 1, "shop", "web"),
    workload("c4", 2, "default", "web"),
    workload("c5", 2, "default", "db"),
    workload("c6", 2, "shop", "db"),
];

/// The ports on which every pod or container listens. The first also has the name `web`.
pub const PORTS: [(&str, u16); 3] = [("tcp", 7001), ("tcp", 7002), ("udp", 7001)];

const fn workload(name: &'static str, host: usize, namespace: &'static str, role: &'static str) -> Workload {
    Workload { name, host, namespace, role }
}

/// An attempt of one pod or container to reach a port of another.
#[derive(Debug, Clone, Copy)]
struct Flow {
    from: &'static Workload,
    to: &'static Workload,
    protocol: &'static str,
    port: u16,
}

impl Flow {
    fn is_to(self, protocol: &str, port: u16) -> bool {
        (self.protocol, self.port) == (protocol, port)
    }
}

impl Workload {
    /// Returns whether the pod is in the namespace of the policies.
    fn is_default(&self) -> bool {
        self.namespace == "default"
    }

    fn is_default_web(&self) -> bool {
        self.is_default() && self.role == "web"
    }

    fn is_default_db(&self) -> bool {
        self.is_default() && self.role == "db"
    }

    fn is_shop(&self) -> bool {
        self.namespace == "shop"
    }
}

type FlowPredicate = fn(Flow) -> bool;

/// A policy, together with the flows that it must let through.
#[derive(Debug)]
pub struct Case {
    /// A description of the case, for messages.
    pub description: &'static str,
    /// The `spec` of the policy.
    pub spec: Value,
    /// Selects the flows that the policy isolates.
    isolates: FlowPredicate,
    /// Selects the isolated flows that the policy allows.
    allows: FlowPredicate,
}

impl Case {
    /// Returns the flows that must get through, in the form `c1 c3 tcp 7001`.
    pub fn expected(&self) -> BTreeSet<String> {
        let mut allowed = BTreeSet::new();
        for from in &WORKLOADS {
            for to in WORKLOADS.iter().filter(|to| to.name != from.name) {
                for (protocol, port) in PORTS {
                    let flow = Flow { from, to, protocol, port };
                    if !(self.isolates)(flow) || (self.allows)(flow) {
                        allowed.insert(format!("{} {} {protocol} {port}", from.name, to.name));
                    }
                }
            }
        }
        allowed
    }
}

/// Returns all policy cases. `addresses` lists the addresses of each entry of [`WORKLOADS`].
pub fn cases(addresses: &[Vec<String>]) -> Vec<Case> {
    let ingress = ingress_rules(addresses).into_iter().map(|(words, rules, allows)| Case {
        description: words,
        spec: json!({ "podSelector": db(), "ingress": rules }),
        isolates: |f| f.to.is_default_db(),
        allows,
    });
    let egress = egress_rules(addresses).into_iter().map(|(words, rules, allows)| Case {
        description: words,
        spec: json!({ "podSelector": db(), "policyTypes": ["Egress"], "egress": rules }),
        isolates: |f| f.from.is_default_db(),
        allows,
    });
    ingress.chain(egress).chain(isolation_cases()).collect()
}

/// A description, a list of ingress or egress rules, and the flows that these allow.
type RuleCase = (&'static str, Value, FlowPredicate);

fn db() -> Value {
    json!({ "matchLabels": { "role": "db" } })
}

fn web() -> Value {
    json!({ "podSelector": { "matchLabels": { "role": "web" } } })
}

fn shop() -> Value {
    json!({ "namespaceSelector": { "matchLabels": { "kubernetes.io/metadata.name": "shop" } } })
}

fn label_expression(key: &str, operator: &str, values: &[&str]) -> Value {
    let mut expression = json!({ "key": key, "operator": operator });
    if !values.is_empty() {
        expression["values"] = json!(values);
    }
    json!({ "matchExpressions": [expression] })
}

/// Returns `ipBlock` peers that match exactly these addresses, of either family.
fn ip_blocks(addresses: &[String]) -> Value {
    addresses.iter().map(|addr| json!({ "ipBlock": { "cidr": host_prefix(addr) } })).collect()
}

/// Returns `ipBlock` peers that match everything except these addresses.
fn ip_blocks_except(addresses: &[String]) -> Value {
    addresses
        .iter()
        .map(|addr| {
            let all = if addr.contains(':') { "::/0" } else { "0.0.0.0/0" };
            json!({ "ipBlock": { "cidr": all, "except": [host_prefix(addr)] } })
        })
        .collect()
}

/// Returns the CIDR that contains only this address.
fn host_prefix(addr: &str) -> String {
    let length = if addr.contains(':') { 128 } else { 32 };
    format!("{addr}/{length}")
}

/// Returns the cases of ingress rules, for a policy that selects the databases.
#[rustfmt::skip]
fn ingress_rules(addresses: &[Vec<String>]) -> Vec<RuleCase> {
    let web_in_shop = json!({ "namespaceSelector": shop()["namespaceSelector"], "podSelector": web()["podSelector"] });
    let web_everywhere = json!({ "namespaceSelector": {}, "podSelector": web()["podSelector"] });
    let mut contradiction = label_expression("role", "NotIn", &["web"]);
    contradiction["matchLabels"] = json!({ "role": "web" });
    vec![
        ("no rule allows nothing", json!([]), |_| false),
        ("an empty rule allows all", json!([{}]), |_| true),
        ("a selector of pods: those of its namespace", json!([{ "from": [web()] }]), |f| f.from.is_default_web()),
        ("an empty selector of pods: all of its namespace", json!([{ "from": [{ "podSelector": {} }] }]), |f| f.from.is_default()),
        ("a selector of namespaces: all pods there", json!([{ "from": [shop()] }]), |f| f.from.is_shop()),
        ("an empty selector of namespaces: all pods", json!([{ "from": [{ "namespaceSelector": {} }] }]), |_| true),
        ("both in one element: those pods there", json!([{ "from": [web_in_shop] }]), |f| f.from.is_shop() && f.from.role == "web"),
        ("these pods in all namespaces", json!([{ "from": [web_everywhere] }]), |f| f.from.role == "web"),
        ("two elements: either", json!([{ "from": [shop(), web()] }]), |f| f.from.is_shop() || f.from.is_default_web()),
        ("an empty list of peers: all", json!([{ "from": [], "ports": [{ "port": 7002 }] }]), |f| f.is_to("tcp", 7002)),
        ("an empty list of ports: all", json!([{ "from": [web()], "ports": [] }]), |f| f.from.is_default_web()),
        ("a port without a protocol is TCP", json!([{ "ports": [{ "port": 7001 }] }]), |f| f.is_to("tcp", 7001)),
        ("a port with the protocol UDP", json!([{ "ports": [{ "protocol": "UDP", "port": 7001 }] }]), |f| f.is_to("udp", 7001)),
        ("a protocol alone: all its ports", json!([{ "ports": [{ "protocol": "TCP" }] }]), |f| f.protocol == "tcp"),
        ("a port by name", json!([{ "ports": [{ "port": "web" }] }]), |f| f.is_to("tcp", 7001)),
        ("two ports: either", json!([{ "ports": [{ "port": 7002 }, { "protocol": "UDP" }] }]), |f| !f.is_to("tcp", 7001)),
        ("a range of ports", json!([{ "ports": [{ "port": 7002, "endPort": 7009 }] }]), |f| f.is_to("tcp", 7002)),
        ("peers and ports: both must hold", json!([{ "from": [web()], "ports": [{ "port": 7001 }] }]), |f| f.from.is_default_web() && f.is_to("tcp", 7001)),
        ("two rules: either", json!([{ "from": [web()] }, { "ports": [{ "port": 7001 }] }]), |f| f.from.is_default_web() || f.is_to("tcp", 7001)),
        ("a label among values", json!([{ "from": [{ "podSelector": label_expression("role", "In", &["web", "cache"]) }] }]), |f| f.from.is_default_web()),
        ("a label of other values", json!([{ "from": [{ "podSelector": label_expression("role", "NotIn", &["web"]) }] }]), |f| f.from.is_default_db()),
        ("a label that is there", json!([{ "from": [{ "podSelector": label_expression("role", "Exists", &[]) }] }]), |f| f.from.is_default()),
        ("a label that is not there", json!([{ "from": [{ "podSelector": label_expression("role", "DoesNotExist", &[]) }] }]), |_| false),
        ("labels and expressions: both must hold", json!([{ "from": [{ "podSelector": contradiction }] }]), |_| false),
        ("a namespace among others", json!([{ "from": [{ "namespaceSelector": label_expression("kubernetes.io/metadata.name", "In", &["shop", "bar"]) }] }]), |f| f.from.is_shop()),
        ("a range of addresses", json!([{ "from": ip_blocks(&addresses[3]) }]), |f| f.from.name == "c4"),
        ("a range with an exception", json!([{ "from": ip_blocks_except(&addresses[3]) }]), |f| f.from.name != "c4"),
    ]
}

/// Returns the cases of egress rules, for a policy that selects the databases.
#[rustfmt::skip]
fn egress_rules(addresses: &[Vec<String>]) -> Vec<RuleCase> {
    vec![
        ("no rule allows nothing out", json!([]), |_| false),
        ("an empty rule allows all out", json!([{}]), |_| true),
        ("out to pods of its namespace", json!([{ "to": [web()] }]), |f| f.to.is_default_web()),
        ("out to a namespace", json!([{ "to": [shop()] }]), |f| f.to.is_shop()),
        ("out to either of two", json!([{ "to": [shop(), web()] }]), |f| f.to.is_shop() || f.to.is_default_web()),
        ("out to a port", json!([{ "ports": [{ "port": 7002 }] }]), |f| f.is_to("tcp", 7002)),
        ("out to a port by name", json!([{ "ports": [{ "port": "web" }] }]), |f| f.is_to("tcp", 7001)),
        ("out to a port of some", json!([{ "to": [shop()], "ports": [{ "protocol": "UDP", "port": 7001 }] }]), |f| f.to.is_shop() && f.is_to("udp", 7001)),
        ("out to an address", json!([{ "to": ip_blocks(&addresses[0]) }]), |f| f.to.name == "c1"),
    ]
}

fn case(words: &'static str, spec: Value, isolates: FlowPredicate, allows: FlowPredicate) -> Case {
    Case { description: words, spec, isolates, allows }
}

/// Returns the cases that test which pods a policy isolates, and in which direction.
fn isolation_cases() -> Vec<Case> {
    let from_web = json!([{ "from": [web()] }]);
    let to_web = json!([{ "to": [web()] }]);
    vec![
        case(
            "an empty selector isolates all pods of the namespace",
            json!({ "podSelector": {} }),
            |f| f.to.is_default(),
            |_| false,
        ),
        case(
            "an empty selector isolates all pods for egress",
            json!({ "podSelector": {}, "policyTypes": ["Egress"] }),
            |f| f.from.is_default(),
            |_| false,
        ),
        case(
            "isolation in both directions",
            json!({ "podSelector": {}, "policyTypes": ["Ingress", "Egress"] }),
            |f| f.from.is_default() || f.to.is_default(),
            |_| false,
        ),
        case(
            "egress rules without policy types isolate both directions",
            json!({ "podSelector": db(), "egress": to_web }),
            |f| f.from.is_default_db() || f.to.is_default_db(),
            |f| f.to.is_default_web(),
        ),
        case(
            "both ends must allow it",
            json!({ "podSelector": {}, "policyTypes": ["Ingress", "Egress"], "ingress": from_web, "egress": to_web }),
            |f| f.from.is_default() || f.to.is_default(),
            |f| f.from.is_default_web() && f.to.is_default_web(),
        ),
    ]
}
