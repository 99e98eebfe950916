//! Measures what ten thousand DNS names cost the host that has them.

use std::fs;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::lab::Lab;

use super::yardstick::exceeds;

const NAMES: usize = 10_000;
/// The number of times that a container is attached and detached.
const ATTACHES: u32 = 20;
/// The time within which a relaunched router must answer for all its names, in process starts.
const MAX_RESTART: u32 = 2000;
/// The event loop's time that one attach and the detach after it may cost, in process starts.
const MAX_ATTACH: u32 = 20;
/// The same on a host with a certificate, which hashes all its names to sign each change.
const MAX_SIGNED_ATTACH: u32 = 30;

/// Measures and prints the cost of a restart and of an attach. Returns the number of checks, and the violated bounds.
pub(super) fn measure(has_certificate: bool) -> (usize, Vec<String>) {
    let lab = Lab::bare("scalenames", 1, 1);
    lab.ok("host1", &["weft", "launch"]);
    let (case, max_attach) = if has_certificate {
        lab.invite(&[]);
        (format!("{NAMES} signed names"), MAX_SIGNED_ATTACH)
    } else {
        (format!("{NAMES} names"), MAX_ATTACH)
    };
    lab.ok("host1", &["weft", "dns-add", "10.99.0.1", "--name", "name0"]);
    lab.ok("host1", &["weft", "stop"]);
    write_names_to_state(&lab);

    let started = Instant::now();
    lab.ok("host1", &["weft", "launch"]);
    let last = format!("name{}", NAMES - 1);
    lab.ok("host1", &["weft", "dns-lookup", &last]);
    let restart = started.elapsed();

    let before = event_loop_time(&lab);
    for _ in 0..ATTACHES {
        lab.ok("host1", &["weft", "attach", "netns:c1"]);
        lab.ok("host1", &["weft", "detach", "netns:c1"]);
    }
    let attach = (event_loop_time(&lab) - before) / ATTACHES;
    println!("{case} on one host: launched anew in {restart:.2?}, {attach:.1?} of the event loop for an attach");
    let checks = [
        exceeds(&format!("{case}: a launch"), restart, MAX_RESTART),
        exceeds(&format!("{case}: an attach"), attach, max_attach),
    ];
    (checks.len(), checks.into_iter().flatten().collect())
}

/// Writes the names into the state of host 1, whose router is stopped.
fn write_names_to_state(lab: &Lab) {
    let file = "/var/lib/weft/state.json";
    let mut state: Value = serde_json::from_str(&lab.ok("host1", &["cat", file])).unwrap();
    let names = state["names"].as_array_mut().unwrap();
    let first = names[0].clone();
    names.extend((1..NAMES).map(|n| {
        let mut name = first.clone();
        name["name"] = json!(format!("name{n}.weft.local."));
        name
    }));
    let folder = tempfile::tempdir().unwrap();
    let copy = folder.path().join("state.json");
    fs::write(&copy, state.to_string()).unwrap();
    lab.ok("host1", &["cp", &copy.display().to_string(), file]);
}

/// Returns the processor time of the thread that runs host1's event loop.
fn event_loop_time(lab: &Lab) -> Duration {
    let script = "p=$(cat /run/weft/weft.pid); cat /proc/$p/task/$p/schedstat";
    let stdout = lab.ok("host1", &["sh", "-c", script]);
    let nanoseconds = stdout.split_whitespace().next().unwrap();
    Duration::from_nanos(nanoseconds.parse().unwrap())
}
