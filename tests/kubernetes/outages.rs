//! Nodes, routers and ports that fail. What counts is the endpoints of a Service and the traffic to it, not the nodes'
//! conditions.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::{ensure, eventually};

use super::cluster::{Cluster, LONG};
use super::lifecycle::{CHART, roll_out};
use super::pods::{ask, cluster_service, server};

/// Long enough for a node whose readiness followed that of its peer to be switched off twice.
const CLOSED_FOR: Duration = Duration::from_secs(70);
const CONNECTIONS: usize = 20;

/// As the manual says: the pods of a node without a router stay endpoints and are not restarted, the other nodes raise
/// the alert, and draining the node mends the Service.
pub(crate) fn router_is_gone(cluster: &Cluster) -> String {
    cluster.make(&[backend("web-1", "n1", "web"), backend("web-2", "n2", "web"), cluster_service("web")]);
    cluster.has_endpoints("web", &["web-1", "web-2"]);
    cluster.seen("a", "web-2", 80);
    let router = cluster.router("n2");
    cluster.helm(&format!("upgrade weft {CHART} --reuse-values --set image.tag=missing,image.pullPolicy=Never"));
    cluster.kubectl(&format!("delete pod -n kube-system {router}"));
    cluster.kubectl(&format!("wait node/n2 --for=condition=Ready=False --timeout={}s", LONG.as_secs()));
    eventually("the alert's metric counts the node", LONG, || {
        let metrics = cluster.inside("a", "wget -qO- http://10.88.0.1:6782/metrics").stdout;
        ensure(metrics.contains("weft_peers{state=\"unreachable\"} 1"), metrics)
    });
    cluster.has_endpoints("web", &["web-1", "web-2"]);
    let answered = connections_answered(cluster, "a", "web");
    assert!((1..CONNECTIONS).contains(&answered), "{answered} of {CONNECTIONS}");
    assert_eq!(cluster.get("pod web-2")["status"]["containerStatuses"][0]["restartCount"], 0);

    cluster.kubectl("drain n2 --ignore-daemonsets --force --pod-selector=app=web");
    cluster.has_endpoints("web", &["web-1"]);
    all_are_answered(cluster, "a", "web");
    cluster.kubectl("uncordon n2");
    cluster.helm("rollback weft");
    roll_out(cluster);
    cluster.kubectl("delete pod web-1");
    cluster.seen("a", "b", 80);
    format!(": {answered} of {CONNECTIONS} connections were answered before the node was drained")
}

/// Neither node can tell whose fault it is, so both go on starting pods and serving their own.
pub(crate) fn port_is_closed(cluster: &Cluster) -> String {
    let drop = "chain in { type filter hook input priority 0; th dport 6783 drop; th sport 6783 drop; }";
    cluster.on("n2", &format!("nft 'table inet closed {{ {drop}; }}'")).success();
    eventually("the nodes have lost each other", LONG, || {
        let connections = cluster.weft("n1", "status connections");
        ensure(!connections.contains("established"), connections)
    });
    let start = Instant::now();
    let mut rounds = 0;
    while start.elapsed() < CLOSED_FOR {
        rounds += 1;
        for node in &cluster.nodes {
            let name = format!("{node}-{rounds}");
            cluster.make(&[backend(&name, node, &name), cluster_service(&name)]);
            cluster.has_endpoints(&name, &[&name]);
            cluster.seen(node, &cluster_ip(cluster, &name), 80);
        }
    }
    let refusals = cluster.get("events --field-selector reason=NetworkNotReady -n default");
    assert_eq!(refusals["items"], json!([]));
    cluster.on("n2", "nft delete table inet closed").success();
    all_are_answered(cluster, "n1-1", "n2-1");
    format!(": each node started {rounds} pods meanwhile")
}

/// The router of the last node starts without a lease from any other, and its new pods serve.
pub(crate) fn last_node_restarts(cluster: &Cluster) -> String {
    cluster.power_off("n2");
    cluster.power_off("n3");
    let router = cluster.on("n1", "pgrep -f '^weft launch|/weft launch'").success();
    cluster.on("n1", &format!("kill -9 {}", router.replace('\n', " "))).success();
    let start = Instant::now();
    cluster.make(&[backend("last", "n1", "last"), cluster_service("last")]);
    cluster.has_endpoints("last", &["last"]);
    all_are_answered(cluster, "a", "last");
    format!(": a new pod serves after {:.0} s", start.elapsed().as_secs_f64())
}

/// A server that the Service of this name selects, and that its kubelet probes.
fn backend(name: &str, node: &str, service: &str) -> Value {
    let mut pod = server(name, node, None);
    pod["metadata"]["labels"]["app"] = json!(service);
    pod["spec"]["containers"][0]["livenessProbe"] = json!({ "tcpSocket": { "port": 80 }, "periodSeconds": 5 });
    pod
}

fn cluster_ip(cluster: &Cluster, service: &str) -> String {
    cluster.get(&format!("service {service}"))["spec"]["clusterIP"].as_str().unwrap().to_owned()
}

/// How many of [`CONNECTIONS`] from a pod to a Service are answered before their first SYN is repeated.
fn connections_answered(cluster: &Cluster, client: &str, service: &str) -> usize {
    let connect = ask(&cluster_ip(cluster, service), 80).replace("connect-timeout=1", "connect-timeout=0.9");
    cluster.inside(client, &format!("for _ in $(seq {CONNECTIONS}); do {connect}; done")).stdout.lines().count()
}

fn all_are_answered(cluster: &Cluster, client: &str, service: &str) {
    eventually(&format!("{service} answers every connection"), LONG, || {
        let answered = connections_answered(cluster, client, service);
        ensure(answered == CONNECTIONS, answered)
    });
}
