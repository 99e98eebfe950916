//! Measures a thousand policies for a thousand containers: the time until a change is in force on another host, and
//! the throughput of a stream between two containers that policies select.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::lab::{Lab, PROPAGATION_TIMEOUT};
use support::{ensure, eventually};

use super::SETTLE_TIME;

use super::yardstick::exceeds;

/// The number of containers, half of them on each host, and of policies. The first two containers are the stream's
/// ends.
const COUNT: usize = 1000;
const ROUNDS: usize = 3;
/// The number of streams with policies, and of those without.
const STREAMS: usize = 10;
/// The time within which a changed policy must be in force, in process starts.
const MAX_DELAY: u32 = 2000;
/// The share of its throughput without policies that a stream must keep. Where copying and encryption are fast, the
/// filter's hooks take up to a twentieth of the processor time.
const MIN_THROUGHPUT_SHARE: f64 = 0.9;

/// Measures and prints the delay of a change and the throughput. Returns the number of checks, and the violated bounds.
pub(super) fn measure() -> (usize, Vec<String>) {
    let lab = Lab::bare("scalepolicies", 2, 1);
    let server = attach_all(&lab);
    lab.wait_for_ping("c1", &server, PROPAGATION_TIMEOUT);

    // Each container lets the one before it in.
    apply(&lab, (1..=COUNT).map(|n| policy(n, n - 1)).collect());
    let delay = median(|| {
        apply(&lab, vec![policy(2, 0)]);
        eventually("the server is closed", PROPAGATION_TIMEOUT, || {
            ensure(lab.ping("c1", &server).is_err(), "it answers")
        });
        sleep(SETTLE_TIME);
        let started = Instant::now();
        apply(&lab, vec![policy(2, 1)]);
        lab.ok("c1", &["ping", "-c1", "-i0.02", "-w20", &server]);
        started.elapsed().as_secs_f64()
    });
    let share = throughput_share(&lab, &server);
    println!(
        "{COUNT} policies and containers: a change is in force after {delay:.2} s, throughput is {share:.2} of that without"
    );

    let checks = [
        exceeds(&format!("{COUNT} policies: a change"), Duration::from_secs_f64(delay), MAX_DELAY),
        (share < MIN_THROUGHPUT_SHARE).then(|| format!("{COUNT} policies: {share:.2} of the throughput is left")),
    ];
    (checks.len(), checks.into_iter().flatten().collect())
}

/// Launches the routers and attaches all containers, number N with the label `app=aN`. Returns the address of the
/// second.
fn attach_all(lab: &Lab) -> String {
    lab.launch(2, &[]);
    let mut address = String::new();
    for n in [1, 2] {
        let script = format!("weft attach --label app=a{n} netns:c{n}");
        address = lab.ok(&format!("host{n}"), &["sh", "-ec", &script]);
    }
    // Batches keep each command within its timeout.
    for first in (3..=COUNT).step_by(50) {
        let last = (first + 49).min(COUNT);
        let script =
            format!("for n in $(seq {first} {last}); do ip netns add n$n; weft attach --label app=a$n netns:n$n; done");
        lab.ok(["host1", "host2"][first / 50 % 2], &["sh", "-ec", &script]);
    }
    address.trim().to_owned()
}

/// Returns the policy that admits only container `from` to container `to`.
fn policy(to: usize, from: usize) -> Value {
    let ingress = json!([{ "from": [{ "podSelector": app_selector(&format!("a{from}")) }] }]);
    json!({
        "metadata": { "name": format!("p{to}") },
        "spec": { "podSelector": app_selector(&format!("a{to}")), "ingress": ingress },
    })
}

pub(super) fn app_selector(app: &str) -> Value {
    json!({ "matchLabels": { "app": app } })
}

pub(super) fn apply(lab: &Lab, policies: Vec<Value>) {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("policies.json");
    fs::write(&file, json!({ "items": policies }).to_string()).unwrap();
    lab.ok("host1", &["weft", "policy", "apply", file.to_str().unwrap()]);
}

/// Returns the throughput in `lab`, divided by that in a lab without policies. Other work on the machine comes and goes,
/// and can only slow a stream down, so the labs take turns and the fastest stream of each counts.
fn throughput_share(lab: &Lab, server: &str) -> f64 {
    let plain = Lab::up("scaleplain", 2, 1, &[]);
    let plain_server = plain.sh("host2", "weft attach netns:c2");
    sleep(SETTLE_TIME);
    let (mut with, mut without) = (0.0_f64, 0.0_f64);
    for _ in 0..STREAMS {
        with = with.max(throughput(lab, server));
        without = without.max(throughput(&plain, plain_server.trim()));
    }
    with / without
}

/// Measures the bits a second from the first container to the second.
fn throughput(lab: &Lab, server: &str) -> f64 {
    lab.ok("c2", &["iperf3", "--server", "--one-off", "--daemon"]);
    let client = format!("sleep 0.3; iperf3 --json --time 2 --client {server}");
    let report: Value = serde_json::from_str(&lab.ok("c1", &["sh", "-c", &client])).unwrap();
    report["end"]["sum_received"]["bits_per_second"].as_f64().unwrap()
}

fn median(measure: impl Fn() -> f64) -> f64 {
    let mut values = [(); ROUNDS].map(|()| measure());
    values.sort_by(f64::total_cmp);
    values[ROUNDS / 2]
}
