//! `cargo xtask release-check`: every check at full length, among them those that take too long for each change.

use std::env;

use crate::is_root;
use crate::step::Step;

/// The tasks, the quick ones first.
const TASKS: &[&str] = &[
    "lint",
    "msrv",
    "test --long",
    "page",
    "sim",
    "fuzz",
    "chaos",
    "docker --docker 20",
    "docker --docker 26",
    "docker --docker 28",
    "release --try",
    "machines",
    "machines --upgrades 20",
    "kubernetes --proxy iptables",
    "kubernetes --proxy nftables",
];

/// Runs all tasks, whatever comes of the first, and names those that failed.
pub(crate) fn check() -> Result<(), String> {
    if !is_root() {
        return Err("its hosts are namespaces and emulated machines: run it as root".into());
    }
    let this = env::current_exe().map_err(|e| format!("where this program is: {e}"))?;
    let failures: Vec<String> =
        TASKS.iter().filter_map(|task| Step::new(task, &this).args(task.split(' ')).run().err()).collect();
    if !failures.is_empty() {
        return Err(failures.join("; "));
    }
    println!("release-check: {} passed, 0 failed", TASKS.len());
    Ok(())
}
