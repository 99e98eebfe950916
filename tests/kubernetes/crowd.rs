//! Many pods at once.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::{ensure, eventually};
use weft_api::Report;

use super::cluster::Cluster;
use super::pods::IMAGE;

const COUNT: usize = 200;
/// How long a busy machine may take for all of them.
const PODS_TIMEOUT: Duration = Duration::from_secs(900);

/// Each gets its own address of both families, and gives them back. Says how long weft's `ADD` took, and how long
/// containerd needed for all plugins together.
pub(crate) fn come_and_go(cluster: &Cluster) -> String {
    let nodes = ["n1", "n2"];
    let before = nodes.map(|node| held(cluster, node));
    let calls = nodes.map(|node| calls(cluster, node));
    nodes.iter().for_each(|node| start_accounting(cluster, node));
    let pods: Vec<Value> = (0..COUNT).map(|number| pod(number, nodes[number % 2])).collect();
    let begin = Instant::now();
    cluster.apply(&json!({ "apiVersion": "v1", "kind": "List", "items": pods }).to_string());
    let addresses = eventually("all pods run", PODS_TIMEOUT, || {
        let pods = cluster.get("pods -l crowd");
        let pods = pods["items"].as_array().unwrap().iter();
        let running = pods.filter(|pod| pod["status"]["phase"] == "Running");
        let addresses = running.filter_map(|pod| pod["status"]["podIPs"].as_array());
        let addresses = addresses.flatten().map(|address| address["ip"].to_string());
        let addresses: Vec<String> = addresses.collect();
        ensure(addresses.len() == 2 * COUNT, addresses.len())?;
        Ok::<_, String>(addresses)
    });
    let up = begin.elapsed().as_secs_f64();
    let different: BTreeSet<&String> = addresses.iter().collect();
    assert_eq!(different.len(), 2 * COUNT, "an address is there twice");
    let mut took: Vec<(f64, u64)> = Vec::new();
    for (node, before) in nodes.iter().zip(&calls) {
        for ((limit, count), (_, old)) in self::calls(cluster, node).into_iter().zip(before) {
            took.push((limit, count - old));
        }
    }
    let all_plugins = median(&took) * 1000.0;
    // The kernel records the name of the thread that ends last, which is `weft-cni` or `weft-netns`.
    let [weft, loopback, portmap] = ["weft-", "loopback", "portmap"].map(|plugin| {
        let lifetimes = nodes.map(|node| lifetimes(cluster, node, plugin));
        let mut lifetimes = lifetimes.concat();
        assert!(lifetimes.len() >= COUNT, "{plugin}: {lifetimes:?}");
        lifetimes.sort_by(f32::total_cmp);
        lifetimes[lifetimes.len() / 2]
    });
    cluster.kubectl("delete pods -l crowd --wait=false");
    eventually("all addresses are free again", PODS_TIMEOUT, || {
        let now = nodes.map(|node| held(cluster, node));
        // Pods of an earlier step may have been on their way out.
        let is_free = now.iter().zip(&before).all(|(now, old)| now.is_subset(old));
        ensure(is_free, format!("{now:?} and not {before:?}"))
    });
    let down = begin.elapsed().as_secs_f64() - up;
    format!(
        ": up in {up:.0} s, gone in {down:.0} s; ADD at the median under {weft:.0} ms (loopback {loopback:.0}, \
         portmap {portmap:.0}; containerd for all three {all_plugins:.0})"
    )
}

/// Has the kernel record each process of a node that ends from now on, see acct(2).
fn start_accounting(cluster: &Cluster, node: &str) {
    let call = "import ctypes, sys; sys.exit(ctypes.CDLL(None).acct(b'/run/acct'))";
    let line = format!(": > /run/acct && python3 -c \"{call}\"");
    cluster.on(node, &line).success();
}

/// For each process whose name starts with `program`, an upper bound of the time from `fork` to `exit`, in milliseconds.
fn lifetimes(cluster: &Cluster, node: &str, program: &str) -> Vec<f32> {
    let records = fs::read(cluster.path(node, "run/acct")).unwrap();
    // `struct acct_v3`: `ac_etime`, in whole hundredths of a second, is at 28 and `ac_comm` at 48.
    let records = records.chunks_exact(64);
    let runs = records.filter(|record| record[48..].starts_with(program.as_bytes()));
    runs.map(|record| f32::from_ne_bytes(record[28..32].try_into().unwrap()))
        .map(|hundredths| (hundredths + 1.0) * 10.0)
        .collect()
}

fn pod(number: usize, node: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": format!("crowd-{number}"), "labels": { "crowd": "1" } },
        "spec": {
            "nodeName": node,
            "terminationGracePeriodSeconds": 0,
            "containers": [{ "name": "c", "image": IMAGE }],
        },
    })
}

/// Who holds which addresses of a node.
fn held(cluster: &Cluster, node: &str) -> BTreeSet<(String, String)> {
    let report: Report = serde_json::from_str(&cluster.weft(node, "report")).unwrap();
    let holders = report.holders();
    let held = holders.map(|holder| (holder.container.to_string(), holder.cidr.to_string()));
    held.collect()
}

/// How often all plugins together took no longer than so many seconds to set up a pod, by containerd's count.
fn calls(cluster: &Cluster, node: &str) -> Vec<(f64, u64)> {
    let ask = "exec 3<>/dev/tcp/127.0.0.1/1338; printf 'GET /v1/metrics HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3";
    let metrics = cluster.on(node, ask).success();
    let lines = metrics.lines().filter(|line| {
        line.contains("network_plugin_operations_duration") && line.contains("_bucket") && line.contains("set_up_pod")
    });
    let counts = lines.filter_map(|line| {
        let (_, limit) = line.split_once("le=\"")?;
        let limit = limit.split('"').next()?.parse().ok()?;
        Some((limit, line.rsplit(' ').next()?.parse().ok()?))
    });
    counts.collect()
}

/// The smallest limit that held for half of the calls; buckets count all below them.
fn median(took: &[(f64, u64)]) -> f64 {
    let count = |limit: f64| -> u64 { took.iter().filter(|(l, _)| *l == limit).map(|(_, n)| n).sum() };
    let all = count(f64::INFINITY);
    assert!(all >= COUNT as u64, "containerd counts too few calls: {took:?}");
    let mut limits: Vec<f64> = took.iter().map(|(limit, _)| *limit).collect();
    limits.sort_by(f64::total_cmp);
    limits.into_iter().find(|limit| count(*limit) * 2 >= all).unwrap()
}
