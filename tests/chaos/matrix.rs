//! The reachability check: every container pings every other by name, until all pings are answered.

use std::process::Stdio;
use std::time::{Duration, Instant};

use support::finish;
use support::lab::Lab;

/// Waits until every container reaches every other by name. Returns how long that took, or which pings still fail.
pub(crate) fn wait_for_full_reachability(lab: &Lab, hosts: u16, within: Duration) -> Result<Duration, String> {
    let started = Instant::now();
    let mut pending: Vec<u16> = (1..=hosts).collect();
    loop {
        let failures = ping(lab, hosts, &pending);
        let took = started.elapsed();
        if failures.is_empty() {
            return Ok(took);
        }
        if took >= within {
            let messages = failures.iter().map(|(from, output)| format!("c{from}: {output}"));
            return Err(messages.collect::<Vec<_>>().join("; "));
        }
        pending = failures.into_iter().map(|(from, _)| from).collect();
    }
}

/// Lets these containers ping all others once, in parallel. Returns those that missed an answer, with their output.
fn ping(lab: &Lab, hosts: u16, from: &[u16]) -> Vec<(u16, String)> {
    let mut children = Vec::new();
    for &n in from {
        let others: Vec<_> = (1..=hosts).filter(|other| *other != n).map(|other| format!("c{other}")).collect();
        let mut command = lab.command(&format!("c{n}"), &["weft", "lab", "ping", "--timeout", "1000"]);
        command.args(others).stdout(Stdio::piped()).stderr(Stdio::piped());
        children.push((n, command.spawn().unwrap()));
    }

    let mut failures = Vec::new();
    for (n, child) in children {
        let outcome = finish(child, "a ping");
        if outcome.code != Some(0) {
            failures.push((n, format!("{} {}", outcome.stdout.trim(), outcome.stderr.trim())));
        }
    }
    failures
}
