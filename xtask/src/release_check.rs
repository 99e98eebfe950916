//! `cargo xtask release-check`: every check at full length, among them those that take too long for each change.
//!
//! Each part that passes is recorded with its commit, and a later run on that commit resumes with the others.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::time::Instant;

use crate::capture::stdout_of;
use crate::needs::prepare_for_namespaces;
use crate::step::Step;
use crate::{built, command, failed_at, own_program, released};

/// The parts of a release check, the quick ones first. Each is a task. The simulations of more than 50 hosts take
/// hours, and run weekly in `.github/workflows/large.yml`.
pub(crate) const PARTS: &[&str] = &[
    "page",
    "lint",
    "test --long",
    "sim --optimised",
    "sim --optimised --break each",
    "sim --optimised --story ephemeral --seed 1",
    "fuzz",
    "chaos",
    "chaos --docker 20 histories --count 12",
    "chaos --docker 28 histories --seed 13 --count 12",
    "chaos histories --reference",
    "docker --docker 28",
    "docker --docker 26 --short",
    "docker --docker 20 --compose 2 --short",
    "sim --optimised production 50",
    "scale --peers 3,20,50",
    "release --try",
    "machines --tests",
    "machines --defaults",
    "machines --edge",
    "machines --stock",
    "machines --guide",
    "machines --owner",
    "machines --first-host",
    "machines --compose",
    "machines --last-release",
    "machines --install",
    "machines --vpn",
    "machines --names 10",
    "machines --upgrades 3",
    "machines",
    "kubernetes --proxy iptables",
    "kubernetes --proxy nftables",
];

/// Runs the parts that have not passed on this commit, even after a failure, and names those that failed. If any
/// parts are `chosen`, only those run.
pub(crate) fn check(chosen: &[String]) -> Result<(), String> {
    let parts = if chosen.is_empty() { PARTS.to_vec() } else { chosen.iter().map(String::as_str).collect() };
    prepare_for_namespaces()?;
    let commit = clean_commit()?;
    released::build_missing()?;
    let xtask = own_program()?;
    resume(&built("release-check.tsv")?, &commit, &parts, |part| {
        ensure_unchanged(&commit)?;
        // With `CI`, a test that cannot run fails its part.
        Step::new(part, &xtask).args(part.split(' ')).env("CI", "true").run()?;
        ensure_unchanged(&commit)
    })
}

/// Runs each part that `record` does not list for this commit, and adds a line for each that passes: the commit, the
/// part and its seconds, separated by tabs.
fn resume(
    record: &Path,
    commit: &str,
    parts: &[&str],
    mut run: impl FnMut(&str) -> Result<(), String>,
) -> Result<(), String> {
    let mut file = File::options().create(true).append(true).open(record).map_err(failed_at(record))?;
    for (number, part) in (1..).zip(parts) {
        let progress = format!("release-check: part {number} of {}, {part}", parts.len());
        if recorded_seconds(record, commit, part)?.is_some() {
            println!("{progress}, has passed on {commit}");
            continue;
        }
        println!("{progress}");
        let started = Instant::now();
        match run(part) {
            Ok(()) => writeln!(file, "{commit}\t{part}\t{}", started.elapsed().as_secs()).map_err(failed_at(record))?,
            Err(why) => println!("release-check: {why}"),
        }
    }

    let mut failed = 0;
    for part in parts {
        if let Some(seconds) = recorded_seconds(record, commit, part)? {
            println!("{commit} {seconds:6} s  {part}");
        } else {
            println!("{commit}   FAILED  {part}");
            failed += 1;
        }
    }
    println!("release-check: {} passed, {failed} failed", parts.len() - failed);
    if failed == 0 { Ok(()) } else { Err("the next run on this commit repeats only the parts that failed".to_owned()) }
}

fn recorded_seconds(record: &Path, commit: &str, part: &str) -> Result<Option<u64>, String> {
    let prefix = format!("{commit}\t{part}\t");
    let text = fs::read_to_string(record).map_err(failed_at(record))?;
    Ok(text.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok()))
}

/// Returns the commit that is checked out, provided that no file differs from it.
fn clean_commit() -> Result<String, String> {
    let changes = stdout_of(command("git").args(["status", "--porcelain"]))?;
    if !changes.is_empty() {
        return Err(format!("a release check is of one commit, so commit or remove these changes:\n{changes}"));
    }
    Ok(stdout_of(command("git").args(["rev-parse", "--short=8", "HEAD"]))?.trim().to_owned())
}

fn ensure_unchanged(commit: &str) -> Result<(), String> {
    if clean_commit()? == commit { Ok(()) } else { Err(format!("{commit} is no longer checked out")) }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::task::Task;

    #[test]
    fn each_part_is_a_task() {
        for part in PARTS {
            let task = Task::try_parse_from(format!("xtask {part}").split(' '));
            assert!(task.is_ok(), "{part}: {task:?}");
        }
    }

    #[test]
    fn a_run_repeats_only_the_parts_that_have_not_passed_on_its_commit() {
        let record = std::env::temp_dir().join(format!("weft-release-check-{}", std::process::id()));
        let parts = ["machines", "machines --edge"];
        for (commit, failing, expected) in [
            ("one", Some("machines"), &parts[..]),
            ("one", None, &["machines"]),
            ("one", None, &[]),
            ("two", None, &parts),
        ] {
            let mut started = Vec::new();
            let result = resume(&record, commit, &parts, |part| {
                started.push(part.to_owned());
                if failing == Some(part) { Err("it fails".to_owned()) } else { Ok(()) }
            });
            assert_eq!(started, expected);
            assert_eq!(result.is_err(), failing.is_some());
        }
        fs::remove_file(record).unwrap();
    }
}
