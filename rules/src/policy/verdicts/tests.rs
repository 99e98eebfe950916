//! Tests of what policies allow and deny, case by case.

use serde_json::{Value, json};
use weft_api::docker_ports::PortRange;

use super::openings::{End, Opening, Relabelled, openings};
use super::*;
use crate::policy::selector::NAMESPACE_NAME;

/// Returns a local container with this address and these labels.
fn container(addr: &str, labels: &str) -> PolicyContainer {
    let pairs = labels.split_whitespace().filter_map(|pair| pair.split_once('='));
    PolicyContainer {
        labels: Some(pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).collect()),
        addresses: vec![addr.parse().unwrap()],
        port: Some(format!("port-{addr}")),
    }
}

fn policy(name: &str, spec: Value) -> Policy {
    let (namespace, name) = name.split_once('/').unwrap_or(("default", name));
    let metadata = json!({ "name": name, "namespace": namespace });
    Policy::new(json!({ "metadata": metadata, "spec": spec })).unwrap()
}

/// Parses a packet such as `10.0.0.1 > 10.0.0.2:80/udp`. Without a port it is a ping.
fn packet(text: &str) -> Packet {
    let (from, to) = text.split_once(" > ").unwrap();
    let (to, port) = to.split_once(':').map_or((to, None), |(to, port)| (to, Some(port)));
    let port = port.map(|port| {
        let (port, protocol) = port.split_once('/').unwrap_or((port, "tcp"));
        (protocol.parse().unwrap(), port.parse().unwrap())
    });
    let [from, to] = [from, to].map(|addr| addr.parse().unwrap());
    Packet { from, to, port }
}

/// Describes the ends that deny a connection, as in `ingress of default/p1`. The text is empty if it is allowed.
fn denials(verdicts: &Verdicts, text: &str) -> String {
    match verdicts.judge(&packet(text)) {
        Verdict::Allowed => String::new(),
        Verdict::Denied(denied) => {
            let mut descriptions = Vec::new();
            for end in denied {
                let policies: Vec<_> = end.policies.iter().map(PolicyId::to_string).collect();
                descriptions.push(format!("{} of {}", end.direction.label(), policies.join(", ")));
            }
            descriptions.join("; ")
        }
    }
}

#[test]
fn the_subnets_of_a_published_port_give_each_client_its_own_verdict() {
    let block = json!({ "ipBlock": { "cidr": "10.0.0.0/8", "except": ["10.1.0.0/16"] } });
    let inner = json!({ "ipBlock": { "cidr": "10.1.2.0/24" } });
    let outside = json!({ "podSelector": { "matchLabels": { "weft.outside": "true" } } });
    let ingress = json!([
        { "from": [block, inner], "ports": [{ "port": 81 }] },
        { "from": [outside], "ports": [{ "port": 82, "endPort": 83 }] },
        { "from": [{ "podSelector": {} }] },
    ]);
    let db = container("10.0.0.1", "");
    let verdicts = compile([&policy("p", json!({ "ingress": ingress }))], &[], &Namespaces::default());
    let single = |at: &str| PortRange::single(weft_wire::Protocol::Tcp, at.parse().unwrap(), 80);
    let ranges = [PortRange { more: 3, ..single("0.0.0.0:8080") }, single("127.0.0.1:9090")];

    assert_eq!(verdicts.closed_ports(&db, &ranges), [single("0.0.0.0:8080")]);
    let ports = verdicts.clients_of_ports(&db, &ranges);
    assert_eq!(ports.len(), 3);
    for (client, admitted_from) in [("10.0.0.1", 81), ("10.1.0.1", 82), ("10.1.2.3", 81), ("2001:db8::1", 82)] {
        let client = client.parse().unwrap();
        for (range, clients) in &ports {
            let (_, is_admitted) = clients.by_subnet().find(|(subnet, _)| subnet.contains(client)).unwrap();
            assert_eq!(is_admitted, range.target >= admitted_from, "{client} at {range}");
            assert_eq!(is_admitted, verdicts.judge_client(&db, client, (PolicyProtocol::Tcp, range.target)).is_none());
        }
    }
}

/// Checks the examples of the NetworkPolicy API's documentation, and related cases that its text decides.
#[test]
fn verdicts_agree_with_the_kubernetes_documentation() {
    let containers = [
        container("10.0.0.1", "role=db"),
        container("10.0.0.2", "role=frontend"),
        container("10.0.0.3", "role=other"),
        container("10.0.0.4", "weft.namespace=myproject role=frontend"),
        container("10.0.0.5", "weft.namespace=myproject role=other"),
    ];
    let db = json!({ "matchLabels": { "role": "db" } });
    let frontend = json!({ "matchLabels": { "role": "frontend" } });
    let myproject = json!({ "matchLabels": { "kubernetes.io/metadata.name": "myproject" } });
    let ingress = |rules: Value| json!({ "podSelector": db, "ingress": rules });
    let egress = |rules: Value| json!({ "podSelector": db, "policyTypes": ["Egress"], "egress": rules });
    let denied_in = "ingress of default/p";
    let denied_out = "egress of default/p";
    for (spec, cases) in [
        // Deny all ingress: an empty selector, no rule.
        (
            json!({ "podSelector": {} }),
            vec![
                ("10.0.0.2 > 10.0.0.1:80", denied_in),
                ("10.0.0.2 > 10.0.0.1", denied_in),
                ("10.0.0.1 > 192.0.2.1:80", ""),
                ("10.0.0.1 > 10.0.0.4:80", ""),
            ],
        ),
        // Allow all ingress.
        (
            json!({ "podSelector": {}, "ingress": [{}] }),
            vec![("10.0.0.2 > 10.0.0.1:80", ""), ("192.0.2.1 > 10.0.0.1", "")],
        ),
        // Deny and allow all egress.
        (
            json!({ "podSelector": {}, "policyTypes": ["Egress"] }),
            vec![
                ("10.0.0.1 > 192.0.2.1:80", denied_out),
                ("10.0.0.1 > 10.0.0.2:80", denied_out),
                ("10.0.0.4 > 10.0.0.1:80", ""),
            ],
        ),
        (
            json!({ "podSelector": {}, "policyTypes": ["Egress"], "egress": [{}] }),
            vec![("10.0.0.1 > 192.0.2.1:80", "")],
        ),
        // Both at once.
        (
            json!({ "podSelector": {}, "policyTypes": ["Ingress", "Egress"] }),
            vec![
                ("10.0.0.1 > 10.0.0.2:80", "egress of default/p; ingress of default/p"),
                ("10.0.0.4 > 10.0.0.2:80", denied_in),
            ],
        ),
        // One selector for pods: those of the policy's own namespace.
        (
            ingress(json!([{ "from": [{ "podSelector": frontend }] }])),
            vec![
                ("10.0.0.2 > 10.0.0.1:80", ""),
                ("10.0.0.3 > 10.0.0.1:80", denied_in),
                ("10.0.0.4 > 10.0.0.1:80", denied_in),
                ("10.0.0.3 > 10.0.0.2:80", ""),
            ],
        ),
        // One selector for namespaces: all pods in them.
        (
            ingress(json!([{ "from": [{ "namespaceSelector": myproject }] }])),
            vec![("10.0.0.4 > 10.0.0.1:80", ""), ("10.0.0.5 > 10.0.0.1:80", ""), ("10.0.0.2 > 10.0.0.1:80", denied_in)],
        ),
        // Both in one element: those pods in those namespaces.
        (
            ingress(json!([{ "from": [{ "namespaceSelector": myproject, "podSelector": frontend }] }])),
            vec![
                ("10.0.0.4 > 10.0.0.1:80", ""),
                ("10.0.0.5 > 10.0.0.1:80", denied_in),
                ("10.0.0.2 > 10.0.0.1:80", denied_in),
            ],
        ),
        // In two elements: either.
        (
            ingress(json!([{ "from": [{ "namespaceSelector": myproject }, { "podSelector": frontend }] }])),
            vec![("10.0.0.5 > 10.0.0.1:80", ""), ("10.0.0.2 > 10.0.0.1:80", ""), ("10.0.0.3 > 10.0.0.1:80", denied_in)],
        ),
        // An empty selector of namespaces: all of them.
        (
            ingress(json!([{ "from": [{ "namespaceSelector": {} }] }])),
            vec![
                ("10.0.0.3 > 10.0.0.1:80", ""),
                ("10.0.0.5 > 10.0.0.1:80", ""),
                ("192.0.2.1 > 10.0.0.1:80", denied_in),
            ],
        ),
        // Addresses with an exception.
        (
            ingress(json!([{ "from": [{ "ipBlock": { "cidr": "172.17.0.0/16", "except": ["172.17.1.0/24"] } }] }])),
            vec![
                ("172.17.0.9 > 10.0.0.1:80", ""),
                ("172.17.1.9 > 10.0.0.1:80", denied_in),
                ("172.18.0.9 > 10.0.0.1:80", denied_in),
            ],
        ),
        // Ports: with a protocol, TCP without one, a range, one for all ports of a protocol.
        (
            ingress(
                json!([{ "ports": [{ "port": 6379 }, { "protocol": "UDP", "port": 53 }, { "protocol": "SCTP" }] }]),
            ),
            vec![
                ("10.0.0.3 > 10.0.0.1:6379", ""),
                ("10.0.0.3 > 10.0.0.1:6379/udp", denied_in),
                ("10.0.0.3 > 10.0.0.1:53/udp", ""),
                ("10.0.0.3 > 10.0.0.1:7/sctp", ""),
                ("10.0.0.3 > 10.0.0.1", denied_in),
            ],
        ),
        (
            egress(
                json!([{ "to": [{ "ipBlock": { "cidr": "10.0.0.0/24" } }], "ports": [{ "port": 32000, "endPort": 32768 }] }]),
            ),
            vec![
                ("10.0.0.1 > 10.0.0.3:32000", ""),
                ("10.0.0.1 > 10.0.0.3:32768", ""),
                ("10.0.0.1 > 10.0.0.3:32769", denied_out),
                ("10.0.0.1 > 10.0.1.3:32000", denied_out),
                ("10.0.0.2 > 10.0.1.3:32000", ""),
            ],
        ),
        // A rule asks for its peers and its ports; two rules allow either.
        (
            ingress(json!([
                { "from": [{ "podSelector": frontend }], "ports": [{ "port": 80 }] },
                { "from": [{ "podSelector": { "matchLabels": { "role": "other" } } }], "ports": [{ "port": 443 }] },
            ])),
            vec![
                ("10.0.0.2 > 10.0.0.1:80", ""),
                ("10.0.0.2 > 10.0.0.1:443", denied_in),
                ("10.0.0.3 > 10.0.0.1:443", ""),
            ],
        ),
    ] {
        let verdicts = compile([&policy("p", spec.clone())], &containers, &Namespaces::new());
        for (conversation, expected) in cases {
            assert_eq!(denials(&verdicts, conversation), expected, "{conversation} under {spec}");
        }
    }
}

#[test]
fn a_connection_is_allowed_if_any_selecting_policy_allows_it() {
    let containers = [container("10.0.0.1", "a=1"), container("10.0.0.2", "a=2")];
    let one = policy("one", spec_allowing_from("2"));
    let other = policy("other", spec_allowing_from("3"));
    assert_eq!(denials(&compile([&one, &other], &containers, &Namespaces::new()), "10.0.0.2 > 10.0.0.1"), "");
    assert_eq!(
        denials(&compile([&other], &containers, &Namespaces::new()), "10.0.0.2 > 10.0.0.1"),
        "ingress of default/other"
    );
}

fn spec_allowing_from(value: &str) -> Value {
    json!({ "podSelector": { "matchLabels": { "a": "1" } }, "ingress": [{ "from": [{ "podSelector": { "matchLabels": { "a": value } } }] }] })
}

#[test]
fn a_named_port_is_resolved_by_the_listening_container() {
    let containers = [
        container("10.0.0.1", "weft.ports=web=80,dns=53/udp"),
        container("10.0.0.2", "weft.ports=web=8080"),
        container("10.0.0.3", ""),
    ];
    let named = json!([{ "ports": [{ "port": "web" }, { "protocol": "UDP", "port": "dns" }] }]);
    let ingress = policy("p", json!({ "ingress": named }));
    let egress = policy("p", json!({ "policyTypes": ["Egress"], "egress": named }));
    for policy in [&ingress, &egress] {
        let verdicts = compile([policy], &containers, &Namespaces::new());
        for (conversation, is_allowed) in [
            ("10.0.0.2 > 10.0.0.1:80", true),
            ("10.0.0.2 > 10.0.0.1:53/udp", true),
            ("10.0.0.1 > 10.0.0.2:8080", true),
            ("10.0.0.1 > 10.0.0.2:80", false),
            ("10.0.0.1 > 10.0.0.3:80", false),
        ] {
            assert_eq!(denials(&verdicts, conversation).is_empty(), is_allowed, "{conversation}");
        }
    }
}

#[test]
fn a_container_with_unknown_labels_is_isolated_by_any_policy() {
    let unknown = PolicyContainer { labels: None, ..container("10.0.0.1", "") };
    let containers = [unknown, container("10.0.0.2", "")];
    let ingress = policy("p", json!({ "podSelector": { "matchLabels": { "a": "1" } }, "ingress": [{}] }));
    let verdicts = compile([&ingress], &containers, &Namespaces::new());
    assert_eq!(denials(&verdicts, "10.0.0.2 > 10.0.0.1"), "ingress of ");
    assert_eq!(denials(&verdicts, "10.0.0.1 > 10.0.0.2"), "");
    let verdicts = compile([], &containers, &Namespaces::new());
    assert_eq!(denials(&verdicts, "10.0.0.2 > 10.0.0.1"), "");
}

#[test]
fn namespaces_are_selected_by_their_labels() {
    let containers = [
        container("10.0.0.1", "weft.namespace=db"),
        container("10.0.0.2", "weft.namespace=shop"),
        container("10.0.0.3", "weft.namespace=other"),
    ];
    let namespaces = Namespaces::from([
        labelled_namespace("shop", [("team", "a")]),
        labelled_namespace("other", [(NAMESPACE_NAME, "shop")]),
    ]);
    let verdicts = |by: Value| {
        let from = json!([{ "namespaceSelector": { "matchLabels": by } }]);
        let spec = json!({ "ingress": [{ "from": from }] });
        compile([&policy("db/p", spec)], &containers, &namespaces)
    };
    for by in [json!({ "team": "a" }), json!({ NAMESPACE_NAME: "shop" })] {
        let verdicts = verdicts(by);
        assert_eq!(denials(&verdicts, "10.0.0.2 > 10.0.0.1"), "");
        // No namespace can pass itself off as another one.
        let denied = denials(&verdicts, "10.0.0.3 > 10.0.0.1");
        assert_eq!(denied, "ingress of db/p");
    }
}

fn labelled_namespace(name: &str, labels: [(&str, &str); 1]) -> (String, Labels) {
    let labels = labels.map(|(k, v)| (k.to_owned(), v.to_owned()));
    (name.to_owned(), Labels::from(labels))
}

#[test]
fn an_unpublished_label_is_not_taken_for_absent_until_its_host_confirms_that() {
    let untrusted = json!({ "matchExpressions": [{ "key": "untrusted", "operator": "DoesNotExist" }] });
    let spec = json!({ "podSelector": {}, "ingress": [{ "from": [{ "podSelector": untrusted }] }] });
    let policies = [policy("p", spec)];
    // First the client's host does not know the policy, and then it does.
    for (known, expected) in [(0, "ingress of default/p"), (1, "")] {
        let mut client = container("10.0.0.1", "");
        let keys = crate::policy::NegatedKeys::of(policies[..known].iter());
        keys.add_absent_label(client.labels.as_mut().unwrap());
        let containers = [client, container("10.0.0.2", "")];
        let verdicts = compile(&policies, &containers, &Namespaces::new());
        assert_eq!(denials(&verdicts, "10.0.0.1 > 10.0.0.2:80"), expected);
    }
}

#[test]
fn policies_that_select_neither_end_do_not_cut_the_search_for_openings_short() {
    const COUNT: u32 = 700;
    let admitting = |to: u32, from: u32| {
        let [own, peer] = [to, from].map(|n| json!({ "matchLabels": { "app": format!("a{n}") } }));
        policy(&format!("p{to}"), json!({ "podSelector": own, "ingress": [{ "from": [{ "podSelector": peer }] }] }))
    };
    let before: Vec<_> = (0..COUNT).map(|n| admitting(n, n)).collect();
    let mut after = before.clone();
    after[0] = admitting(0, 1);
    let address = |n: u32| IpAddr::from(Ipv4Addr::from_bits(0x0a00_0001 + n));
    let labels: Vec<_> = (0..COUNT).map(|n| Labels::from([("app".to_owned(), format!("a{n}"))])).collect();
    let containers: Vec<_> =
        (0..).zip(&labels).map(|(n, labels)| Relabelled { address: address(n), labels: [Some(labels); 2] }).collect();

    let verdicts = [&before, &after].map(|policies| compile(policies, &[], &Namespaces::new()));
    let [from, to] = [1, 0].map(|n| [End::Container(address(n))].into());
    assert_eq!(openings(verdicts, &containers), (vec![Opening { from, to, ports: "all ports".to_owned() }], true));
}
