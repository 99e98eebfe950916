//! `cargo xtask nightly` and `cargo xtask release-check`: the checks that take too long for each change.
//!
//! Each part that passes is recorded with a digest of its inputs, and does not run again until one of them changes.

mod parts;

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write;
use std::path::Path;
use std::time::Instant;

pub use self::parts::MANUAL_PAGES;
use self::parts::Part;
pub(crate) use self::parts::{NIGHTLY, RELEASE};
use crate::capture::stdout_of;
use crate::needs::prepare_for_namespaces;
use crate::step::Step;
use crate::{built, command, failed_at, own_program, project_root, released};

/// Runs the parts of a tier that have not passed with their present inputs, even after a failure, and names those that
/// failed. If any parts are `chosen`, only those run.
pub(crate) fn run(tier: &[Part], chosen: &[String]) -> Result<(), String> {
    let parts: Vec<Part> = if chosen.is_empty() {
        tier.to_vec()
    } else {
        chosen.iter().filter_map(|task| tier.iter().find(|part| part.task == task)).copied().collect()
    };
    prepare_for_namespaces()?;
    released::build_if_missing()?;
    let xtask = own_program()?;
    resume(&built("passes.tsv")?, &parts, digest_of_inputs, |part| {
        // With `CI`, a test that cannot run fails its part.
        Step::new(part.task, &xtask).args(part.task.split(' ')).env("CI", "true").run()
    })
}

/// Runs each part that `record` does not list with its present digest, and adds a line for each that passes: the
/// digest, the task and its seconds, separated by tabs.
fn resume(
    record: &Path,
    parts: &[Part],
    digest: impl Fn(&Part) -> Result<u64, String>,
    mut run: impl FnMut(&Part) -> Result<(), String>,
) -> Result<(), String> {
    let mut file = File::options().create(true).append(true).open(record).map_err(failed_at(record))?;
    for (number, part) in (1..).zip(parts) {
        let inputs = digest(part)?;
        let progress = format!("== part {number} of {}, {}", parts.len(), part.task);
        if recorded_seconds(record, inputs, part)?.is_some() {
            println!("{progress}, has passed with these inputs");
            continue;
        }
        println!("{progress}");
        let started = Instant::now();
        match run(part) {
            Ok(()) if digest(part)? == inputs => {
                let seconds = started.elapsed().as_secs();
                writeln!(file, "{inputs:016x}\t{}\t{seconds}", part.task).map_err(failed_at(record))?;
            }
            Ok(()) => println!("== the inputs of {} changed while it ran", part.task),
            Err(why) => println!("== {why}"),
        }
    }

    let mut failed = 0;
    for part in parts {
        if let Some(seconds) = recorded_seconds(record, digest(part)?, part)? {
            println!("{seconds:6} s  {}", part.task);
        } else {
            println!("  FAILED  {}", part.task);
            failed += 1;
        }
    }
    println!("{} passed, {failed} failed", parts.len() - failed);
    if failed == 0 { Ok(()) } else { Err("the next run keeps each pass whose inputs have not changed".to_owned()) }
}

fn recorded_seconds(record: &Path, inputs: u64, part: &Part) -> Result<Option<u64>, String> {
    let prefix = format!("{inputs:016x}\t{}\t", part.task);
    let text = fs::read_to_string(record).map_err(failed_at(record))?;
    Ok(text.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok()))
}

/// Returns a digest of the compiler's version, and of the names and contents of a part's files, committed or not.
fn digest_of_inputs(part: &Part) -> Result<u64, String> {
    let mut digest = DefaultHasher::new();
    stdout_of(command("rustc").arg("--version"))?.hash(&mut digest);
    let listed = stdout_of(command("git").args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]))?;
    let mut files: Vec<&Path> = listed.split_terminator('\0').map(Path::new).collect();
    files.sort();
    for file in files {
        let path = project_root().join(file);
        // Git also lists a deleted file until that is staged.
        if part.depends_on(file) && path.is_file() {
            file.hash(&mut digest);
            fs::read(&path).map_err(failed_at(&path))?.hash(&mut digest);
        }
    }
    Ok(digest.finish())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const PARTS: [Part; 2] = [Part { task: "machines", reads: &[] }, Part { task: "machines --edge", reads: &[] }];

    #[test]
    fn a_run_repeats_only_the_parts_that_failed_or_whose_inputs_changed() {
        let folder = tempfile::tempdir().unwrap();
        for (inputs_of_edge, failing, expected) in [
            (1, Some("machines"), &["machines", "machines --edge"][..]),
            (1, None, &["machines"]),
            (1, None, &[]),
            (2, None, &["machines --edge"]),
        ] {
            let mut started = Vec::new();
            let digest = |part: &Part| Ok(if part.task == "machines" { 0 } else { inputs_of_edge });
            let result = resume(&folder.path().join("record"), &PARTS, digest, |part| {
                started.push(part.task);
                if failing == Some(part.task) { Err("it fails".to_owned()) } else { Ok(()) }
            });
            assert_eq!(started, expected);
            assert_eq!(result.is_err(), failing.is_some());
        }
    }

    #[test]
    fn a_part_whose_inputs_change_while_it_runs_has_not_passed() {
        let folder = tempfile::tempdir().unwrap();
        let record = folder.path().join("record");
        let inputs = Cell::new(0);
        let edit = |_: &Part| {
            inputs.set(1);
            Ok(())
        };
        assert!(resume(&record, &PARTS[..1], |_| Ok(inputs.get()), edit).is_err());
        assert_eq!(fs::read_to_string(record).unwrap(), "");
    }
}
