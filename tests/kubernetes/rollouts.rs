//! The routers are replaced while pods use the network, and nothing fails.

use std::process::Command;
use std::{fs, thread};

use support::Helper;
use support::programs::tool;

use super::cluster::Cluster;
use super::lifecycle::wait_for_rollout;
use super::pods::server;

const ROLLOUTS: usize = 20;

/// Restarts all routers many times under pings, a stream, queries, connections to a Service, and pods that come and go.
pub(crate) fn restart_under_load(cluster: &Cluster) -> String {
    let b = cluster.addresses("b")[0];
    let service = cluster.service_addresses("b")[0];
    let sink = start_task(cluster, "b", "flow-serve 0.0.0.0:7000");
    let stream = start_task(cluster, "d", &format!("flow {b} 7000"));
    let pings = start_task(cluster, "a", &format!("steady ping {b}"));
    let queries = start_task(cluster, "a", "steady query d.default.weft.local");
    let connections = start_task(cluster, "d", &format!("steady connect {service}:80"));

    let pods = thread::scope(|scope| {
        let rollouts = scope.spawn(|| {
            for _ in 0..ROLLOUTS {
                cluster.kubectl("rollout restart -n kube-system daemonset/weft");
                wait_for_rollout(cluster);
            }
        });
        let mut pods = 0;
        for node in cluster.nodes.iter().cycle() {
            if rollouts.is_finished() {
                break;
            }
            start_and_delete_pod(cluster, node);
            pods += 1;
        }
        pods
    });

    assert_eq!(stream.end(), sink.end());
    let ([pings, lost, longest], _) = tally(pings);
    let [queries, connections] = [queries, connections].map(|task| {
        let ([tried, failed, _], lines) = tally(task);
        assert!(tried > 0 && failed == 0, "{lines:?}");
        tried
    });
    format!(
        ": {ROLLOUTS} times, under {queries} queries, {connections} connections and {pods} pods; \
         {lost} of {pings} pings lost, the slowest took {} ms",
        longest / 1000
    )
}

/// Stops a `steady` task. Returns its counts (tried, failed, longest in microseconds) and all its reports.
fn tally(task: Helper) -> ([u64; 3], Vec<String>) {
    let lines = task.end();
    let numbers: Vec<u64> = lines[0].split(' ').map(|n| n.parse().unwrap()).collect();
    (numbers.try_into().unwrap(), lines)
}

/// Starts and deletes a pod, which must get its address at the kubelet's first attempt.
fn start_and_delete_pod(cluster: &Cluster, node: &str) {
    cluster.create_and_wait(&[server("visitor", node, None)]);
    cluster.kubectl("delete pod visitor");
    let warnings = cluster.get("events --field-selector involvedObject.name=visitor,type=Warning");
    assert_eq!(warnings["items"], serde_json::json!([]));
}

/// Starts a task in a pod's network namespace.
fn start_task(cluster: &Cluster, pod: &str, task: &str) -> Helper {
    let namespace = cluster.in_pod(pod, "readlink /proc/self/ns/net").success();
    let mut namespace_links = fs::read_dir("/proc").unwrap().flatten().map(|process| process.path().join("ns/net"));
    let path = namespace_links.find(|path| fs::read_link(path).is_ok_and(|link| link.as_os_str() == namespace.trim()));
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", path.unwrap().display())).arg(tool("WEFT_TEST_HELPER"));
    Helper::start(command, pod, task)
}
