//! Applies each policy case by `kubectl`, and checks which pods reach each other across two nodes and two namespaces.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::thread;
use std::time::Instant;

use serde_json::{Value, json};
use support::bed::PROPAGATION_TIMEOUT;
use support::policy_cases::{WORKLOADS, Workload, cases};
use support::{ensure, eventually};

use super::cluster::{CLUSTER_TIMEOUT, Cluster};
use super::pods::{IMAGE, client_command, server_command};

/// The indices of the IPv4 and the IPv6 address in a pod's list.
const FAMILIES: [usize; 2] = [0, 1];
/// A UDP echo server in one process. `socat` forks for each datagram, and can fall silent when several come at once.
const UDP_ECHO: &str = r#"perl -MIO::Socket::IP -e '
    $s = IO::Socket::IP->new(Proto => "udp", LocalHost => "::", LocalPort => 7001, V6Only => 0) or die $@;
    while ($from = recv($s, $text, 99, 0)) { send($s, $text, 0, $from) }'"#;

/// Checks that policies mean the same for pods as for plain containers, through the routers and through the fast
/// datapath.
pub(crate) fn check_all_cases(cluster: &Cluster) -> String {
    cluster.kubectl("create namespace shop");
    let pods: Vec<Value> = WORKLOADS.iter().map(pod).collect();
    cluster.apply(&json!({ "apiVersion": "v1", "kind": "List", "items": pods }).to_string());
    for namespace in ["default", "shop"] {
        let timeout = CLUSTER_TIMEOUT.as_secs();
        cluster.kubectl(&format!("wait -n {namespace} --for=condition=Ready pod -l case --timeout={timeout}s"));
    }
    let addresses: Vec<Vec<String>> = WORKLOADS.iter().map(|place| pod_addresses(cluster, place)).collect();

    let started = Instant::now();
    let count = try_cases(cluster, &addresses);
    trust(cluster, "10.88.0.0/24");
    try_cases(cluster, &addresses);
    trust(cluster, "");

    cluster.kubectl("delete networkpolicy case");
    cluster.kubectl("delete pod -l case --wait=false");
    cluster.kubectl("delete namespace shop --wait=false");
    let took = started.elapsed().as_secs_f64();
    format!(
        ": {count} cases through the router and through the kernel in {took:.0} s, 90 verdicts each for IPv4 and for IPv6"
    )
}

fn pod_addresses(cluster: &Cluster, place: &Workload) -> Vec<String> {
    let pod = cluster.get(&format!("pod -n {} {}", place.namespace, place.name));
    let pod_ips = &pod["status"]["podIPs"];
    FAMILIES.map(|family| pod_ips[family]["ip"].as_str().expect("an address of each family").to_owned()).to_vec()
}

/// Applies each case and waits for its verdicts. Returns the number of cases.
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
            eventually(case.description, PROPAGATION_TIMEOUT, || {
                let reached = reached(cluster, addresses, family);
                let differs: Vec<_> = reached.symmetric_difference(&expected).collect();
                let spec = &case.spec;
                let like = &addresses[0][family];
                ensure(differs.is_empty(), format!("{spec}, at addresses like {like}: {differs:?}"))
            });
        }
    }
    cases.len()
}

/// Sets the trusted subnet on all nodes, and waits until frames take the fast datapath, or the routers if `subnet` is
/// empty.
fn trust(cluster: &Cluster, subnet: &str) {
    for node in &cluster.nodes {
        cluster.weft(node, format!("settings set trusted-subnets {subnet}").trim());
    }
    for node in &cluster.nodes {
        eventually("frames take the expected datapath", PROPAGATION_TIMEOUT, || {
            let status = cluster.weft(node, "status connections");
            let by_kernel = status.matches(" fastdp ").count();
            let wanted = if subnet.is_empty() { 0 } else { 2 };
            ensure(by_kernel == wanted, status)
        });
    }
}

fn pod(place: &Workload) -> Value {
    let Workload { name, host, namespace, role } = place;
    let serve = format!("{UDP_ECHO} & {} & {}", server_command(7001), server_command(7002));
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

/// Lets all pods probe each other in parallel, and returns the flows that got through, in the form `c1 c3 tcp 7001`.
fn reached(cluster: &Cluster, addresses: &[Vec<String>], family: usize) -> BTreeSet<String> {
    thread::scope(|scope| {
        let mut probes = Vec::new();
        for from in &WORKLOADS {
            let mut script = String::new();
            for (to, addresses) in WORKLOADS.iter().zip(addresses) {
                if to.name != from.name {
                    script += &probe_script(from, to, &addresses[family]);
                }
            }
            script += " wait";
            probes.push(scope.spawn(move || cluster.in_pod_of_namespace(from.namespace, from.name, &script)));
        }

        let mut flows = BTreeSet::new();
        for probe in probes {
            flows.extend(probe.join().unwrap().stdout.lines().map(str::to_owned));
        }
        flows
    })
}

/// Returns shell lines that probe all ports of a pod in the background, and print each flow that gets through.
fn probe_script(from: &Workload, to: &Workload, address: &str) -> String {
    let pair = format!("{} {}", from.name, to.name);
    let mut script = String::new();
    for port in [7001, 7002] {
        let connect = client_command(address, port);
        script += &format!("({connect} >/dev/null && echo {pair} tcp {port}) 2>/dev/null &\n");
    }
    let udp_target = SocketAddr::new(address.parse().unwrap(), 7001);
    script + &format!("(echo {pair} udp 7001 | socat -t2 - UDP:{udp_target}) 2>/dev/null &\n")
}

/// Returns the subject or peer of a ClusterNetworkPolicy that selects an app's pods in all namespaces.
fn app_pods(app: &str) -> Value {
    json!({ "pods": { "namespaceSelector": {}, "podSelector": { "matchLabels": { "app": app } } } })
}

/// Checks a ClusterNetworkPolicy, whose definition is installed while weft runs. No policy of a namespace may override
/// it.
pub(crate) fn cluster_network_policy(cluster: &Cluster) -> String {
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

    let policies = json!({ "apiVersion": "v1", "kind": "List", "items": [{
        "apiVersion": format!("{group}/v1alpha2"), "kind": "ClusterNetworkPolicy", "metadata": { "name": "b" },
        "spec": { "tier": "Admin", "priority": 1, "subject": app_pods("b"), "ingress": [
            { "action": "Pass", "from": [app_pods("a")] },
            { "action": "Deny", "from": [{ "namespaces": {} }] },
        ] },
    }, {
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": { "name": "all" },
        "spec": { "podSelector": {}, "ingress": [{}] },
    }] });
    cluster.apply(&policies.to_string());

    let addresses = cluster.service_addresses("b").map(|address| address.to_string());
    for b in &addresses {
        cluster.wait_until_denied("c", b, 80);
        cluster.observed_source("a", b, 80);
    }
    cluster.delete(&policies.to_string());
    cluster.observed_source("c", &addresses[0], 80);
    String::new()
}
