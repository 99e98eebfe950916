//! What network policies mean, case by case, by the words of the API's documentation: the same for pods and for plain
//! containers.

use std::collections::BTreeSet;

use serde_json::{Value, json};

/// A pod, or a container with labels that say the same.
#[derive(Debug)]
pub struct Place {
    /// The name of the pod or container.
    pub name: &'static str,
    /// Its host, by number.
    pub host: usize,
    /// Its namespace in Kubernetes.
    pub namespace: &'static str,
    /// The value of its label `role`.
    pub role: &'static str,
}

/// Each role is there on both hosts, and once in a namespace other than that of the policies.
pub const PLACES: [Place; 6] = [
    place("c1", 1, "default", "web"),
    place("c2", 1, "default", "db"),
    place("c3", 1, "shop", "web"),
    place("c4", 2, "default", "web"),
    place("c5", 2, "default", "db"),
    place("c6", 2, "shop", "db"),
];

/// Where all listen. The first is called `web`, too.
pub const PORTS: [(&str, u16); 3] = [("tcp", 7001), ("tcp", 7002), ("udp", 7001)];

const fn place(name: &'static str, host: usize, namespace: &'static str, role: &'static str) -> Place {
    Place { name, host, namespace, role }
}

/// Somebody asks somebody else at a port.
#[derive(Debug, Clone, Copy)]
struct Question {
    from: &'static Place,
    to: &'static Place,
    protocol: &'static str,
    port: u16,
}

impl Question {
    fn is_to(self, protocol: &str, port: u16) -> bool {
        (self.protocol, self.port) == (protocol, port)
    }
}

impl Place {
    /// Whether it is of the policies' own namespace.
    fn is_near(&self) -> bool {
        self.namespace == "default"
    }

    fn is_near_web(&self) -> bool {
        self.is_near() && self.role == "web"
    }

    fn is_near_db(&self) -> bool {
        self.is_near() && self.role == "db"
    }

    fn is_shop(&self) -> bool {
        self.namespace == "shop"
    }
}

type Holds = fn(Question) -> bool;

/// One policy, and whom it lets through.
#[derive(Debug)]
pub struct Case {
    /// The case in words, for messages.
    pub words: &'static str,
    /// The `spec` of the policy.
    pub spec: Value,
    /// What it is about.
    isolates: Holds,
    /// What it allows of that.
    allows: Holds,
}

impl Case {
    /// Who reaches whom: `c1 c3 tcp 7001`.
    pub fn expected(&self) -> BTreeSet<String> {
        let pairs = PLACES.iter().flat_map(|from| {
            let others = PLACES.iter().filter(|to| to.name != from.name);
            others.map(move |to| (from, to))
        });
        let questions =
            pairs.flat_map(|(from, to)| PORTS.map(|(protocol, port)| Question { from, to, protocol, port }));
        let reached = questions.filter(|question| {
            let (isolates, allows) = (self.isolates, self.allows);
            !isolates(*question) || allows(*question)
        });
        let words = |q: Question| format!("{} {} {} {}", q.from.name, q.to.name, q.protocol, q.port);
        reached.map(words).collect()
    }
}

/// All cases; `addresses` are those of [`PLACES`].
pub fn cases(addresses: &[Vec<String>]) -> Vec<Case> {
    let ingress = incoming(addresses).into_iter().map(|(words, rules, allows)| Case {
        words,
        spec: json!({ "podSelector": db(), "ingress": rules }),
        isolates: |q| q.to.is_near_db(),
        allows,
    });
    let egress = outgoing(addresses).into_iter().map(|(words, rules, allows)| Case {
        words,
        spec: json!({ "podSelector": db(), "policyTypes": ["Egress"], "egress": rules }),
        isolates: |q| q.from.is_near_db(),
        allows,
    });
    ingress.chain(egress).chain(whole()).collect()
}

type Rules = (&'static str, Value, Holds);

fn db() -> Value {
    json!({ "matchLabels": { "role": "db" } })
}

fn web() -> Value {
    json!({ "podSelector": { "matchLabels": { "role": "web" } } })
}

fn shop() -> Value {
    json!({ "namespaceSelector": { "matchLabels": { "kubernetes.io/metadata.name": "shop" } } })
}

fn by(key: &str, operator: &str, values: &[&str]) -> Value {
    let mut expression = json!({ "key": key, "operator": operator });
    if !values.is_empty() {
        expression["values"] = json!(values);
    }
    json!({ "matchExpressions": [expression] })
}

/// One container by its addresses, of either family.
fn alone(addresses: &[String]) -> Value {
    let one = |addr: &String| {
        let length = if addr.contains(':') { 128 } else { 32 };
        json!({ "ipBlock": { "cidr": format!("{addr}/{length}") } })
    };
    addresses.iter().map(one).collect()
}

/// Everybody but one container.
fn all_but(addresses: &[String]) -> Value {
    let one = |addr: &String| {
        let (all, length) = if addr.contains(':') { ("::/0", 128) } else { ("0.0.0.0/0", 32) };
        json!({ "ipBlock": { "cidr": all, "except": [format!("{addr}/{length}")] } })
    };
    addresses.iter().map(one).collect()
}

/// What may come to databases.
#[rustfmt::skip]
fn incoming(addresses: &[Vec<String>]) -> Vec<Rules> {
    let both = json!({ "namespaceSelector": shop()["namespaceSelector"], "podSelector": web()["podSelector"] });
    let everywhere = json!({ "namespaceSelector": {}, "podSelector": web()["podSelector"] });
    let mut neither = by("role", "NotIn", &["web"]);
    neither["matchLabels"] = json!({ "role": "web" });
    vec![
        ("no rule allows nothing", json!([]), |_| false),
        ("an empty rule allows all", json!([{}]), |_| true),
        ("a selector of pods: those of its namespace", json!([{ "from": [web()] }]), |q| q.from.is_near_web()),
        ("an empty selector of pods: all of its namespace", json!([{ "from": [{ "podSelector": {} }] }]), |q| q.from.is_near()),
        ("a selector of namespaces: all pods there", json!([{ "from": [shop()] }]), |q| q.from.is_shop()),
        ("an empty selector of namespaces: all pods", json!([{ "from": [{ "namespaceSelector": {} }] }]), |_| true),
        ("both in one element: those pods there", json!([{ "from": [both] }]), |q| q.from.is_shop() && q.from.role == "web"),
        ("these pods in all namespaces", json!([{ "from": [everywhere] }]), |q| q.from.role == "web"),
        ("two elements: either", json!([{ "from": [shop(), web()] }]), |q| q.from.is_shop() || q.from.is_near_web()),
        ("an empty list of peers: all", json!([{ "from": [], "ports": [{ "port": 7002 }] }]), |q| q.is_to("tcp", 7002)),
        ("an empty list of ports: all", json!([{ "from": [web()], "ports": [] }]), |q| q.from.is_near_web()),
        ("a port is one of TCP", json!([{ "ports": [{ "port": 7001 }] }]), |q| q.is_to("tcp", 7001)),
        ("unless it says otherwise", json!([{ "ports": [{ "protocol": "UDP", "port": 7001 }] }]), |q| q.is_to("udp", 7001)),
        ("a protocol alone: all its ports", json!([{ "ports": [{ "protocol": "TCP" }] }]), |q| q.protocol == "tcp"),
        ("a port by name", json!([{ "ports": [{ "port": "web" }] }]), |q| q.is_to("tcp", 7001)),
        ("two ports: either", json!([{ "ports": [{ "port": 7002 }, { "protocol": "UDP" }] }]), |q| !q.is_to("tcp", 7001)),
        ("a range of ports", json!([{ "ports": [{ "port": 7002, "endPort": 7009 }] }]), |q| q.is_to("tcp", 7002)),
        ("peers and ports: both must hold", json!([{ "from": [web()], "ports": [{ "port": 7001 }] }]), |q| q.from.is_near_web() && q.is_to("tcp", 7001)),
        ("two rules: either", json!([{ "from": [web()] }, { "ports": [{ "port": 7001 }] }]), |q| q.from.is_near_web() || q.is_to("tcp", 7001)),
        ("a label among values", json!([{ "from": [{ "podSelector": by("role", "In", &["web", "cache"]) }] }]), |q| q.from.is_near_web()),
        ("a label of other values", json!([{ "from": [{ "podSelector": by("role", "NotIn", &["web"]) }] }]), |q| q.from.is_near_db()),
        ("a label that is there", json!([{ "from": [{ "podSelector": by("role", "Exists", &[]) }] }]), |q| q.from.is_near()),
        ("a label that is not there", json!([{ "from": [{ "podSelector": by("role", "DoesNotExist", &[]) }] }]), |_| false),
        ("labels and expressions: both must hold", json!([{ "from": [{ "podSelector": neither }] }]), |_| false),
        ("a namespace among others", json!([{ "from": [{ "namespaceSelector": by("kubernetes.io/metadata.name", "In", &["shop", "bar"]) }] }]), |q| q.from.is_shop()),
        ("a range of addresses", json!([{ "from": alone(&addresses[3]) }]), |q| q.from.name == "c4"),
        ("a range with an exception", json!([{ "from": all_but(&addresses[3]) }]), |q| q.from.name != "c4"),
    ]
}

/// Where databases may go.
#[rustfmt::skip]
fn outgoing(addresses: &[Vec<String>]) -> Vec<Rules> {
    vec![
        ("no rule allows nothing out", json!([]), |_| false),
        ("an empty rule allows all out", json!([{}]), |_| true),
        ("out to pods of its namespace", json!([{ "to": [web()] }]), |q| q.to.is_near_web()),
        ("out to a namespace", json!([{ "to": [shop()] }]), |q| q.to.is_shop()),
        ("out to either of two", json!([{ "to": [shop(), web()] }]), |q| q.to.is_shop() || q.to.is_near_web()),
        ("out to a port", json!([{ "ports": [{ "port": 7002 }] }]), |q| q.is_to("tcp", 7002)),
        ("out to a port by name", json!([{ "ports": [{ "port": "web" }] }]), |q| q.is_to("tcp", 7001)),
        ("out to a port of some", json!([{ "to": [shop()], "ports": [{ "protocol": "UDP", "port": 7001 }] }]), |q| q.to.is_shop() && q.is_to("udp", 7001)),
        ("out to an address", json!([{ "to": alone(&addresses[0]) }]), |q| q.to.name == "c1"),
    ]
}

/// What a policy is about, and which way.
fn whole() -> Vec<Case> {
    let case = |words, spec, isolates, allows| Case { words, spec, isolates, allows };
    let (from_web, to_web) = (json!([{ "from": [web()] }]), json!([{ "to": [web()] }]));
    vec![
        case(
            "an empty selector is about all pods of the namespace",
            json!({ "podSelector": {} }),
            |q| q.to.is_near(),
            |_| false,
        ),
        case(
            "so is one for what goes out",
            json!({ "podSelector": {}, "policyTypes": ["Egress"] }),
            |q| q.from.is_near(),
            |_| false,
        ),
        case(
            "both ways at once",
            json!({ "podSelector": {}, "policyTypes": ["Ingress", "Egress"] }),
            |q| q.from.is_near() || q.to.is_near(),
            |_| false,
        ),
        case(
            "rules for what goes out make it about both ways",
            json!({ "podSelector": db(), "egress": to_web }),
            |q| q.from.is_near_db() || q.to.is_near_db(),
            |q| q.to.is_near_web(),
        ),
        case(
            "both ends must allow it",
            json!({ "podSelector": {}, "policyTypes": ["Ingress", "Egress"], "ingress": from_web, "egress": to_web }),
            |q| q.from.is_near() || q.to.is_near(),
            |q| q.from.is_near_web() && q.to.is_near_web(),
        ),
    ]
}
