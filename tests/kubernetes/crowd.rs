//! The step that starts and deletes many pods at once.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::{ensure, eventually};
use weft_api::Report;

use super::cluster::Cluster;
use super::pods::IMAGE;

const POD_COUNT: usize = 200;
/// The time that a busy machine may take to start or to delete all pods.
const PODS_TIMEOUT: Duration = Duration::from_secs(900);

/// Checks that each pod gets its own address of both families, and that deletion frees them. Reports how long weft's
/// `ADD` took, and how long containerd needed for all plugins together.
pub(crate) fn create_and_delete(cluster: &Cluster) -> String {
    let nodes = ["n1", "n2"];
    let before = nodes.map(|node| held_addresses(cluster, node));
    let histograms_before = nodes.map(|node| setup_histogram(cluster, node));
    nodes.iter().for_each(|node| start_accounting(cluster, node));

    let pods: Vec<Value> = (0..POD_COUNT).map(|number| pod(number, nodes[number % 2])).collect();
    let started = Instant::now();
    cluster.apply(&json!({ "apiVersion": "v1", "kind": "List", "items": pods }).to_string());
    let addresses = eventually("all pods run", PODS_TIMEOUT, || {
        let pods = cluster.get("pods -l crowd");
        let addresses: Vec<String> = pods["items"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|pod| pod["status"]["phase"] == "Running")
            .filter_map(|pod| pod["status"]["podIPs"].as_array())
            .flatten()
            .map(|address| address["ip"].to_string())
            .collect();
        ensure(addresses.len() == 2 * POD_COUNT, addresses.len())?;
        Ok::<_, String>(addresses)
    });
    let up = started.elapsed().as_secs_f64();
    let distinct: BTreeSet<&String> = addresses.iter().collect();
    assert_eq!(distinct.len(), 2 * POD_COUNT, "an address is there twice");

    let mut buckets: Vec<(f64, u64)> = Vec::new();
    for (node, before) in nodes.iter().zip(&histograms_before) {
        for ((limit, count), (_, old)) in setup_histogram(cluster, node).into_iter().zip(before) {
            buckets.push((limit, count - old));
        }
    }
    let all_plugins = median(&buckets) * 1000.0;
    // The kernel records the name of the thread that ends last, which is `weft` or `weft-netns`. These two nodes
    // have the standard `loopback`, since weft's own would have the same names.
    let [weft, loopback, portmap] = ["weft", "loopback", "portmap"].map(|plugin| {
        let mut lifetimes = nodes.map(|node| lifetimes(cluster, node, plugin)).concat();
        assert!(lifetimes.len() >= POD_COUNT, "{plugin}: {lifetimes:?}");
        lifetimes.sort_by(f32::total_cmp);
        lifetimes[lifetimes.len() / 2]
    });

    cluster.kubectl("delete pods -l crowd --wait=false");
    eventually("all addresses are free again", PODS_TIMEOUT, || {
        let now = nodes.map(|node| held_addresses(cluster, node));
        // Pods of an earlier step may have been on their way out.
        let is_free = now.iter().zip(&before).all(|(now, old)| now.is_subset(old));
        ensure(is_free, format!("{now:?} and not {before:?}"))
    });
    let down = started.elapsed().as_secs_f64() - up;
    format!(
        ": up in {up:.0} s, gone in {down:.0} s; ADD at the median under {weft:.0} ms (loopback {loopback:.0}, \
         portmap {portmap:.0}; containerd for all three {all_plugins:.0})"
    )
}

/// Makes the kernel record each process that exits on a node from now on, see acct(2).
fn start_accounting(cluster: &Cluster, node: &str) {
    let call = "import ctypes, sys; sys.exit(ctypes.CDLL(None).acct(b'/run/acct'))";
    let line = format!(": > /run/acct && python3 -c \"{call}\"");
    cluster.on(node, &line).success();
}

/// Returns an upper bound of the milliseconds from `fork` to `exit` for each process whose name starts with `program`.
fn lifetimes(cluster: &Cluster, node: &str, program: &str) -> Vec<f32> {
    let records = fs::read(cluster.path(node, "run/acct")).unwrap();
    // `struct acct_v3`: `ac_etime`, in whole hundredths of a second, is at 28 and `ac_comm` at 48.
    records
        .as_chunks::<64>()
        .0
        .iter()
        .filter(|record| record[48..].starts_with(program.as_bytes()))
        .map(|record| f32::from_ne_bytes(record[28..32].try_into().unwrap()))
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

/// Returns the addresses that containers hold on a node, as pairs of container and address.
fn held_addresses(cluster: &Cluster, node: &str) -> BTreeSet<(String, String)> {
    let report: Report = serde_json::from_str(&cluster.weft(node, "report")).unwrap();
    report.holders().map(|holder| (holder.container.to_string(), holder.cidr.to_string())).collect()
}

/// Returns containerd's histogram of the time that all plugins together take to set up a pod, as pairs of an upper
/// limit in seconds and a cumulative count.
fn setup_histogram(cluster: &Cluster, node: &str) -> Vec<(f64, u64)> {
    let request = "exec 3<>/dev/tcp/127.0.0.1/1338; printf 'GET /v1/metrics HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3";
    let metrics = cluster.on(node, request).success();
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

/// Returns the smallest limit of a cumulative histogram that covers half of the calls.
fn median(buckets: &[(f64, u64)]) -> f64 {
    let all = count_up_to(buckets, f64::INFINITY);
    assert!(all >= POD_COUNT as u64, "containerd counts too few calls: {buckets:?}");
    let mut limits: Vec<f64> = buckets.iter().map(|(limit, _)| *limit).collect();
    limits.sort_by(f64::total_cmp);
    limits.into_iter().find(|limit| count_up_to(buckets, *limit) * 2 >= all).unwrap()
}

/// Adds up the buckets of all nodes that have this limit.
fn count_up_to(buckets: &[(f64, u64)], limit: f64) -> u64 {
    buckets.iter().filter(|(bucket_limit, _)| *bucket_limit == limit).map(|(_, count)| count).sum()
}
