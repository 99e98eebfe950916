//! What very many names on one host cost it.

use std::fs;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use support::lab::Lab;

const NAMES: usize = 10_000;
/// How often a container is attached and detached.
const TIMES: u32 = 20;
/// Seconds until a router that is launched anew answers for all its names.
const MOST_RESTART: f64 = 2.0;
/// Milliseconds of the event loop's time that an attach may cost, with the detach after it.
const MOST_ATTACH: f64 = 20.0;

/// Measures and prints it; what was out of bounds, and how many checks that took.
pub(super) fn measure() -> (usize, Vec<String>) {
    let lab = Lab::bare("scalenames", 1, 1);
    lab.ok("host1", &["weft", "launch"]);
    lab.ok("host1", &["weft", "dns-add", "10.99.0.1", "--name", "name0"]);
    lab.ok("host1", &["weft", "stop"]);
    give_names(&lab);

    let began = Instant::now();
    lab.ok("host1", &["weft", "launch"]);
    let last = format!("name{}", NAMES - 1);
    lab.ok("host1", &["weft", "dns-lookup", &last]);
    let restart = began.elapsed().as_secs_f64();

    let before = busy(&lab);
    for _ in 0..TIMES {
        lab.ok("host1", &["weft", "attach", "netns:c1"]);
        lab.ok("host1", &["weft", "detach", "netns:c1"]);
    }
    let attach = (busy(&lab) - before).as_secs_f64() * 1000.0 / f64::from(TIMES);
    println!(
        "{NAMES} names on one host: launched anew in {restart:.2} s, {attach:.1} ms of the event loop for an attach"
    );
    let bounds = [
        (restart, MOST_RESTART, "s until it is launched anew"),
        (attach, MOST_ATTACH, "ms of the event loop for an attach"),
    ];
    let broken = bounds.iter().filter(|(found, most, _)| found > most);
    let broken =
        broken.map(|(found, most, what)| format!("{NAMES} names: {found:.2} {what}, and not {most} at the most"));
    (bounds.len(), broken.collect())
}

/// Writes the names into the state of host 1, whose router is stopped.
fn give_names(lab: &Lab) {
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

/// How long the thread of the event loop has run.
fn busy(lab: &Lab) -> Duration {
    let script = "p=$(cat /run/weft/weft.pid); cat /proc/$p/task/$p/schedstat";
    let printed = lab.ok("host1", &["sh", "-c", script]);
    let nanoseconds = printed.split_whitespace().next().unwrap();
    Duration::from_nanos(nanoseconds.parse().unwrap())
}
