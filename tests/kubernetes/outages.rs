//! The steps in which nodes, routers and ports fail. They are judged by the endpoints of a Service and the traffic to
//! it, not by the nodes' conditions.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::{ensure, eventually};

use super::cluster::{CLUSTER_TIMEOUT, Cluster};
use super::lifecycle::{CHART, wait_for_rollout};
use super::pods::{client_command, cluster_service, server};

/// The time for which the port stays closed. A node whose readiness depended on its peer would become unready twice in
/// it.
const PORT_CLOSED_DURATION: Duration = Duration::from_secs(70);
const CONNECTIONS: usize = 20;

/// Checks what the manual says of a node without a router: its pods stay endpoints and are not restarted, the other
/// nodes raise the alert, and draining the node repairs the Service.
pub(crate) fn router_is_gone(cluster: &Cluster) -> String {
    cluster.create_and_wait(&[backend("web-1", "n1", "web"), backend("web-2", "n2", "web"), cluster_service("web")]);
    cluster.wait_for_endpoints("web", &["web-1", "web-2"]);
    cluster.observed_source("a", "web-2", 80);
    let router = cluster.router("n2");
    cluster.helm(&format!("upgrade weft {CHART} --reuse-values --set image.tag=missing,image.pullPolicy=Never"));
    cluster.kubectl(&format!("delete pod -n kube-system {router}"));
    cluster.kubectl(&format!("wait node/n2 --for=condition=Ready=False --timeout={}s", CLUSTER_TIMEOUT.as_secs()));
    eventually("the alert's metric counts the node", CLUSTER_TIMEOUT, || {
        let request =
            r"exec 3<>/dev/tcp/127.0.0.1/6782; printf 'GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n' >&3; cat <&3";
        let metrics = cluster.on("n1", request).stdout;
        ensure(metrics.contains("weft_peers{state=\"unreachable\"} 1"), metrics)
    });
    cluster.wait_for_endpoints("web", &["web-1", "web-2"]);
    let answered = connections_answered(cluster, "a", "web");
    assert!((1..CONNECTIONS).contains(&answered), "{answered} of {CONNECTIONS}");
    assert_eq!(cluster.get("pod web-2")["status"]["containerStatuses"][0]["restartCount"], 0);

    cluster.kubectl("drain n2 --ignore-daemonsets --force --pod-selector=app=web");
    cluster.wait_for_endpoints("web", &["web-1"]);
    wait_until_all_are_answered(cluster, "a", "web");
    cluster.kubectl("uncordon n2");
    cluster.helm("rollback weft");
    wait_for_rollout(cluster);
    cluster.kubectl("delete pod web-1");
    cluster.observed_source("a", "b", 80);
    format!(": {answered} of {CONNECTIONS} connections were answered before the node was drained")
}

/// Closes weft's port between two nodes. Neither can know whose fault it is, so both must go on starting and serving
/// pods.
pub(crate) fn port_is_closed(cluster: &Cluster) -> String {
    let chain = "chain in { type filter hook input priority 0; th dport 6783 drop; th sport 6783 drop; }";
    cluster.on("n2", &format!("nft 'table inet closed {{ {chain}; }}'")).success();
    eventually("the nodes have lost each other", CLUSTER_TIMEOUT, || {
        let connections = cluster.weft("n1", "status connections");
        ensure(!connections.contains("established"), connections)
    });
    let start = Instant::now();
    let mut rounds = 0;
    while start.elapsed() < PORT_CLOSED_DURATION {
        rounds += 1;
        for node in &cluster.nodes {
            let name = format!("{node}-{rounds}");
            cluster.create_and_wait(&[backend(&name, node, &name), cluster_service(&name)]);
            cluster.wait_for_endpoints(&name, &[&name]);
            cluster.observed_source(node, &cluster_ip(cluster, &name), 80);
        }
    }

    let refusals = cluster.get("events --field-selector reason=NetworkNotReady -n default");
    assert_eq!(refusals["items"], json!([]));
    cluster.on("n2", "nft delete table inet closed").success();
    wait_until_all_are_answered(cluster, "n1-1", "n2-1");
    format!(": each node started {rounds} pods meanwhile")
}

/// Checks that the router of the last node starts without a lease from any other, and that its new pods are reachable.
pub(crate) fn last_node_restarts(cluster: &Cluster) -> String {
    cluster.power_off("n2");
    cluster.power_off("n3");
    let router = cluster.on("n1", "pgrep -f '^weft launch|/weft launch'").success();
    cluster.on("n1", &format!("kill -9 {}", router.replace('\n', " "))).success();
    let start = Instant::now();
    cluster.create_and_wait(&[backend("last", "n1", "last"), cluster_service("last")]);
    cluster.wait_for_endpoints("last", &["last"]);
    wait_until_all_are_answered(cluster, "a", "last");
    format!(": a new pod serves after {:.0} s", start.elapsed().as_secs_f64())
}

/// Returns a server pod that the Service `service` selects, and that its kubelet probes.
fn backend(name: &str, node: &str, service: &str) -> Value {
    let mut pod = server(name, node, None);
    pod["metadata"]["labels"]["app"] = json!(service);
    pod["spec"]["containers"][0]["livenessProbe"] = json!({ "tcpSocket": { "port": 80 }, "periodSeconds": 5 });
    pod
}

fn cluster_ip(cluster: &Cluster, service: &str) -> String {
    cluster.get(&format!("service {service}"))["spec"]["clusterIP"].as_str().unwrap().to_owned()
}

/// Counts how many of [`CONNECTIONS`] from a pod to a Service are answered before their first SYN is repeated.
fn connections_answered(cluster: &Cluster, client: &str, service: &str) -> usize {
    let connect = client_command(&cluster_ip(cluster, service), 80).replace("connect-timeout=1", "connect-timeout=0.9");
    cluster.in_pod(client, &format!("for _ in $(seq {CONNECTIONS}); do {connect}; done")).stdout.lines().count()
}

fn wait_until_all_are_answered(cluster: &Cluster, client: &str, service: &str) {
    eventually(&format!("{service} answers every connection"), CLUSTER_TIMEOUT, || {
        let answered = connections_answered(cluster, client, service);
        ensure(answered == CONNECTIONS, answered)
    });
}
