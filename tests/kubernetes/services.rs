//! All ways to a pod, in both families: its address, ClusterIP, NodePort and hostPort.

use std::net::IpAddr;
use std::thread;

use serde_json::{Value, json};

use super::cluster::Cluster;
use super::pods::{server, service};

const HOST_PORT: u16 = 8081;
/// That of `a` keeps the client's address, that of `b` is at every node.
const NODE_PORTS: [u16; 2] = [30_080, 30_081];

/// `a` and `c` are on one node, `b` and `d` on the others.
pub(crate) fn make_pods(cluster: &Cluster) -> String {
    cluster.make(&[
        server("a", "n1", Some(HOST_PORT)),
        server("b", "n2", None),
        server("c", "n1", None),
        server("d", "n3", Some(HOST_PORT)),
        service("a", NODE_PORTS[0], true),
        service("b", NODE_PORTS[1], false),
    ]);
    String::new()
}

/// A client's way to a pod.
#[derive(Debug)]
struct Way {
    from: &'static str,
    to: (String, u16),
    /// The client's own address, unless a node has to lead the answer back.
    seen: Option<IpAddr>,
    /// Policies let a pod's own node through.
    is_of_own_node: bool,
}

fn ways(cluster: &Cluster) -> Vec<Way> {
    let [a, b, c] = ["a", "b", "c"].map(|pod| cluster.addresses(pod));
    let [to_a, to_b] = ["a", "b"].map(|service| cluster.service_addresses(service));
    let on_lan = |n: u8| [format!("10.88.0.{n}"), format!("fd88::{n}")].map(|addr| addr.parse().unwrap());
    let [n1, n2, n3, out] = [1, 2, 3, 100].map(on_lan);
    let all = [
        ("a", b, 80, Some(a), false),
        ("a", to_b, 80, Some(a), false),
        ("b", to_a, 80, Some(b), false),
        ("c", to_a, 80, Some(c), false),
        ("n3", to_b, 80, None, false),
        ("n2", to_b, 80, None, true),
        ("out", n1, NODE_PORTS[0], Some(out), false),
        ("out", n3, NODE_PORTS[1], None, false),
        ("c", n3, NODE_PORTS[1], None, false),
        ("out", n1, HOST_PORT, Some(out), false),
        ("out", n3, HOST_PORT, Some(out), false),
        ("n2", n1, HOST_PORT, Some(n2), false),
        ("b", n1, HOST_PORT, None, false),
        ("b", n3, HOST_PORT, None, false),
    ];
    let both = |(from, to, port, seen, is_of_own_node): (_, [IpAddr; 2], _, Option<[IpAddr; 2]>, _)| {
        [0, 1].map(|family| Way {
            from,
            to: (to[family].to_string(), port),
            seen: seen.map(|seen| seen[family]),
            is_of_own_node,
        })
    };
    all.into_iter().flat_map(both).collect()
}

fn is_open(cluster: &Cluster, way: &Way) {
    let seen = cluster.seen(way.from, &way.to.0, way.to.1);
    assert_eq!(seen, way.seen.unwrap_or(seen), "{way:?}");
}

pub(crate) fn all_ways_are_open(cluster: &Cluster) -> String {
    let ways = ways(cluster);
    ways.iter().for_each(|way| is_open(cluster, way));
    // A pod reaches itself through its service, and others by weft's names.
    cluster.service_addresses("a").iter().for_each(|own| _ = cluster.seen("a", &own.to_string(), 80));
    for name in ["b", "b.default.weft.local"] {
        cluster.seen("a", name, 80);
    }
    format!(": {} ways", ways.len())
}

pub(crate) fn with_default_deny(cluster: &Cluster) -> String {
    let apply = |name: &str, mut spec: Value| {
        spec["podSelector"] = json!({});
        spec["policyTypes"] = json!(["Ingress", "Egress"]);
        let policy = json!({ "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": { "name": name }, "spec": spec });
        cluster.apply(&policy.to_string());
    };
    let ways = ways(cluster);
    apply("deny", json!({}));
    for some in ways.chunks(7) {
        thread::scope(|scope| {
            for way in some {
                scope.spawn(|| match way.is_of_own_node {
                    true => is_open(cluster, way),
                    false => cluster.is_denied(way.from, &way.to.0, way.to.1),
                });
            }
        });
    }
    // Policies see the port of the pod, unless the client's own node leaves the translation to another.
    let egress = [80, HOST_PORT, NODE_PORTS[1]].map(|port| json!({ "port": port }));
    apply("web", json!({ "ingress": [{ "ports": [{ "port": 80 }] }], "egress": [{ "ports": egress }] }));
    ways.iter().for_each(|way| is_open(cluster, way));
    cluster.kubectl("delete networkpolicy deny web");
    format!(": {} ways, closed and opened", ways.len())
}
