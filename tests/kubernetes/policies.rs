//! Each case of the API's documentation, applied by `kubectl`: who reaches whom among pods of two nodes and namespaces.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::thread;
use std::time::Instant;

use serde_json::{Value, json};
use support::bed::SOON;
use support::policy_cases::{PLACES, Place, cases};
use support::{ensure, eventually};

use super::cluster::{Cluster, LONG};
use super::pods::{IMAGE, ask, serve};

/// Where a pod's IPv4 and IPv6 address are in its list.
const FAMILIES: [usize; 2] = [0, 1];
/// One process answers all datagrams: `socat` forks for each, and can fall silent when several come at once.
const UDP_ECHO: &str = r#"perl -MIO::Socket::IP -e '
    $s = IO::Socket::IP->new(Proto => "udp", LocalHost => "::", LocalPort => 7001, V6Only => 0) or die $@;
    while ($from = recv($s, $text, 99, 0)) { send($s, $text, 0, $from) }'"#;

/// Policies mean for pods what they mean for plain containers.
pub(crate) fn all_hold(cluster: &Cluster) -> String {
    cluster.kubectl("create namespace shop");
    let pods: Vec<Value> = PLACES.iter().map(pod).collect();
    cluster.apply(&json!({ "apiVersion": "v1", "kind": "List", "items": pods }).to_string());
    for namespace in ["default", "shop"] {
        let timeout = LONG.as_secs();
        cluster.kubectl(&format!("wait -n {namespace} --for=condition=Ready pod -l case --timeout={timeout}s"));
    }
    let address = |place: &Place| {
        let pod = cluster.get(&format!("pod -n {} {}", place.namespace, place.name));
        let both = &pod["status"]["podIPs"];
        let of = |family: usize| both[family]["ip"].as_str().map(str::to_owned);
        FAMILIES.map(|family| of(family).expect("an address of each family")).to_vec()
    };
    let addresses: Vec<Vec<String>> = PLACES.iter().map(address).collect();
    let begin = Instant::now();
    let count = try_cases(cluster, &addresses);
    trust(cluster, "10.88.0.0/24");
    try_cases(cluster, &addresses);
    trust(cluster, "");
    cluster.kubectl("delete networkpolicy case");
    cluster.kubectl("delete pod -l case --wait=false");
    cluster.kubectl("delete namespace shop --wait=false");
    let took = begin.elapsed().as_secs_f64();
    format!(
        ": {count} cases through the router and through the kernel in {took:.0} s, 90 verdicts each for IPv4 and for IPv6"
    )
}

/// Applies each case and waits for its verdicts; says how many there were.
fn try_cases(cluster: &Cluster, addresses: &[Vec<String>]) -> usize {
    let cases = cases(addresses);
    for case in &cases {
        let policy = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            "metadata": { "name": "case", "namespace": "default" }, "spec": case.spec,
        });
        cluster.apply(&policy.to_string());
        let expected = case.expected();
        for family in FAMILIES {
            eventually(case.words, SOON, || {
                let reached = reached(cluster, addresses, family);
                let differs: Vec<_> = reached.symmetric_difference(&expected).collect();
                let (spec, like) = (&case.spec, &addresses[0][family]);
                ensure(differs.is_empty(), format!("{spec}, at addresses like {like}: {differs:?}"))
            });
        }
    }
    cases.len()
}

/// Has the kernel carry frames between the nodes if they are in this subnet, and the routers if there is none.
fn trust(cluster: &Cluster, subnet: &str) {
    for node in &cluster.nodes {
        cluster.weft(node, format!("set trusted-subnets {subnet}").trim());
    }
    for node in &cluster.nodes {
        eventually("frames go that way", SOON, || {
            let status = cluster.weft(node, "status connections");
            let by_kernel = status.matches(" fastdp ").count();
            let wanted = if subnet.is_empty() { 0 } else { 2 };
            ensure(by_kernel == wanted, status)
        });
    }
}

fn pod(place: &Place) -> Value {
    let Place { name, host, namespace, role } = place;
    let serve = format!("{UDP_ECHO} & {} & {}", serve(7001), serve(7002));
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": name, "namespace": namespace, "labels": { "role": role, "case": "1" } },
        "spec": {
            "nodeName": format!("n{host}"),
            "terminationGracePeriodSeconds": 0,
            "containers": [{
                "name": "c", "image": IMAGE, "command": ["sh", "-c", serve],
                "ports": [{ "name": "web", "containerPort": 7001 }],
            }],
        },
    })
}

/// Who reaches whom: `c1 c3 tcp 7001`. All ask at once.
fn reached(cluster: &Cluster, addresses: &[Vec<String>], family: usize) -> BTreeSet<String> {
    thread::scope(|scope| {
        let asking = PLACES.iter().map(|from| {
            let others = { PLACES.iter().zip(addresses) }.filter(|(to, _)| to.name != from.name);
            let questions: String = others.map(|(to, addresses)| questions(from, to, &addresses[family])).collect();
            let line = format!("{questions} wait");
            scope.spawn(move || cluster.inside_of(from.namespace, from.name, &line))
        });
        let asking: Vec<_> = asking.collect();
        let answers = asking.into_iter().map(|asked| asked.join().unwrap().stdout);
        answers.flat_map(|printed| printed.lines().map(str::to_owned).collect::<Vec<_>>()).collect()
    })
}

/// Lines for a shell that prints who answers.
fn questions(from: &Place, to: &Place, address: &str) -> String {
    let (from, to) = (from.name, to.name);
    let tcp = |port: u16| format!("({} >/dev/null && echo {from} {to} tcp {port}) 2>/dev/null &\n", ask(address, port));
    let at = SocketAddr::new(address.parse().unwrap(), 7001);
    let udp = format!("(echo {from} {to} udp 7001 | socat -t2 - UDP:{at}) 2>/dev/null &\n");
    tcp(7001) + &tcp(7002) + &udp
}

/// Its definition is installed while weft runs. No policy of a namespace overrides it.
pub(crate) fn of_cluster(cluster: &Cluster) -> String {
    let group = "policy.networking.k8s.io";
    let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": format!("clusternetworkpolicies.{group}"), "annotations": { "api-approved.kubernetes.io": "unapproved" } },
        "spec": {
            "group": group, "scope": "Cluster",
            "names": { "kind": "ClusterNetworkPolicy", "plural": "clusternetworkpolicies" },
            "versions": [{ "name": "v1alpha2", "served": true, "storage": true, "schema": schema }],
        },
    });
    cluster.apply(&definition.to_string());
    cluster.kubectl("wait --for=condition=Established crd --all");
    let pods =
        |app: &str| json!({ "pods": { "namespaceSelector": {}, "podSelector": { "matchLabels": { "app": app } } } });
    let policies = json!({ "apiVersion": "v1", "kind": "List", "items": [{
        "apiVersion": format!("{group}/v1alpha2"), "kind": "ClusterNetworkPolicy", "metadata": { "name": "b" },
        "spec": { "tier": "Admin", "priority": 1, "subject": pods("b"), "ingress": [
            { "action": "Pass", "from": [pods("a")] },
            { "action": "Deny", "from": [{ "namespaces": {} }] },
        ] },
    }, {
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": { "name": "all" },
        "spec": { "podSelector": {}, "ingress": [{}] },
    }] });
    cluster.apply(&policies.to_string());
    let addresses = cluster.service_addresses("b").map(|address| address.to_string());
    for b in &addresses {
        cluster.is_denied("c", b, 80);
        cluster.seen("a", b, 80);
    }
    cluster.delete(&policies.to_string());
    cluster.seen("c", &addresses[0], 80);
    String::new()
}
