//! The routers are replaced while pods use the network, and nothing fails.

use std::process::Command;
use std::{fs, thread};

use support::Helper;
use support::programs::tool;

use super::cluster::Cluster;
use super::lifecycle::roll_out;
use super::pods::server;

const ROLLOUTS: usize = 20;

/// Under pings, a stream, queries, connections to a service, and pods that come and go.
pub(crate) fn harm_nothing(cluster: &Cluster) -> String {
    let (b, service) = (cluster.addresses("b")[0], cluster.service_addresses("b")[0]);
    let sink = start_task(cluster, "b", "flow-serve 0.0.0.0:7000");
    let stream = start_task(cluster, "d", &format!("flow {b} 7000"));
    let pings = start_task(cluster, "a", &format!("steady ping {b}"));
    let queries = start_task(cluster, "a", "steady query d.default.weft.local");
    let connections = start_task(cluster, "d", &format!("steady connect {service}:80"));

    let pods = thread::scope(|scope| {
        let rollouts = scope.spawn(|| {
            for _ in 0..ROLLOUTS {
                cluster.kubectl("rollout restart -n kube-system daemonset/weft");
                roll_out(cluster);
            }
        });
        let nodes = cluster.nodes.iter().cycle();
        let nodes = nodes.take_while(|_| !rollouts.is_finished());
        nodes.map(|node| visit(cluster, node)).count()
    });

    assert_eq!(stream.end(), sink.end());
    let tally = |task: Helper| {
        let lines = task.end();
        let numbers: Vec<u64> = lines[0].split(' ').map(|n| n.parse().unwrap()).collect();
        (<[u64; 3]>::try_from(numbers).unwrap(), lines)
    };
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

/// A pod comes and goes. It must get its address at the kubelet's first attempt.
fn visit(cluster: &Cluster, node: &str) {
    cluster.make(&[server("visitor", node, None)]);
    cluster.kubectl("delete pod visitor");
    let warnings = cluster.get("events --field-selector involvedObject.name=visitor,type=Warning");
    assert_eq!(warnings["items"], serde_json::json!([]));
}

/// Starts a task in a pod's network namespace.
fn start_task(cluster: &Cluster, pod: &str, task: &str) -> Helper {
    let namespace = cluster.inside(pod, "readlink /proc/self/ns/net").success();
    let mut all = fs::read_dir("/proc").unwrap().flatten().map(|process| process.path().join("ns/net"));
    let path = all.find(|path| fs::read_link(path).is_ok_and(|link| link.as_os_str() == namespace.trim()));
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", path.unwrap().display())).arg(tool("WEFT_TEST_HELPER"));
    Helper::start(command, pod, task)
}
