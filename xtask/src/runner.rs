//! Runs tests, each once and in a process of its own, and reports how long they took and which could not run.
//!
//! Most tests wait for conditions, and run side by side. The timed ones follow, one at a time.

use std::cmp::Reverse;
use std::env;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::in_parallel;
use crate::needs::{Provisions, Variables};
use crate::test_list::Test;

/// The variable that sets how many tests run side by side.
pub(crate) const TEST_THREADS: &str = "RUST_TEST_THREADS";
/// The number of the slowest tests that the summary lists.
const SLOWEST: usize = 20;

/// The result of one test.
struct Verdict {
    name: String,
    took: Duration,
    has_passed: bool,
}

/// Runs all of these tests that the machine can run, even after a failure. `jobs` of them run side by side, unless
/// [`TEST_THREADS`] is set.
pub(crate) fn run(tests: Vec<Test>, jobs: usize, mut variables: Variables) -> Result<(), String> {
    if tests.is_empty() {
        return Err("no test of this task has such a name; `cargo test NAME` runs those without needs".to_owned());
    }
    let jobs = env::var(TEST_THREADS).ok().and_then(|jobs| jobs.parse().ok()).unwrap_or(jobs).max(1);
    let provisions = Provisions::make(tests.iter().flat_map(|test| test.needs.iter().copied()));
    variables.extend(provisions.variables.clone());
    let (runnable, left_out): (Vec<_>, Vec<_>) =
        tests.into_iter().partition(|test| provisions.first_unmet(&test.needs).is_none());
    let (timed, waiting): (Vec<_>, Vec<_>) = runnable.into_iter().partition(Test::is_timed);

    let mut verdicts = run_group(&waiting, jobs, &variables)?;
    verdicts.extend(run_group(&timed, 1, &variables)?);
    print_slowest(&mut verdicts);
    let completeness = report_left_out(&left_out, &provisions);

    let failed: Vec<&str> =
        verdicts.iter().filter(|verdict| !verdict.has_passed).map(|verdict| verdict.name.as_str()).collect();
    println!("{} passed, {} failed, {} skipped", verdicts.len() - failed.len(), failed.len(), left_out.len());
    if failed.is_empty() { completeness } else { Err(format!("these tests failed:\n  {}", failed.join("\n  "))) }
}

fn run_group(tests: &[Test], jobs: usize, variables: &Variables) -> Result<Vec<Verdict>, String> {
    if tests.is_empty() {
        return Ok(Vec::new());
    }
    println!("== {} tests, {jobs} at a time", tests.len());
    let next = AtomicUsize::new(0);
    let verdicts = in_parallel(0..jobs, |_| {
        let mut verdicts = Vec::new();
        while let Some(test) = tests.get(next.fetch_add(1, Ordering::Relaxed)) {
            verdicts.push(run_test(test, variables)?);
        }
        Ok(verdicts)
    })?;
    Ok(verdicts.into_iter().flatten().collect())
}

fn run_test(test: &Test, variables: &Variables) -> Result<Verdict, String> {
    let name = test.full_name();
    let mut command = test.program.command();
    command.args(["--include-ignored", "--exact", &test.name]).envs(variables.clone());
    let started = Instant::now();
    let output = command.output().map_err(|error| format!("{name}: {error}"))?;
    let took = started.elapsed();
    let has_passed = output.status.success();
    if has_passed {
        println!("ok     {:5.1} s  {name}", took.as_secs_f64());
    } else {
        let text = [output.stdout, output.stderr].concat();
        println!("FAILED {:5.1} s  {name}\n{}", took.as_secs_f64(), String::from_utf8_lossy(&text));
    }
    Ok(Verdict { name, took, has_passed })
}

fn print_slowest(verdicts: &mut [Verdict]) {
    if verdicts.len() <= SLOWEST {
        return;
    }
    verdicts.sort_by_key(|verdict| Reverse(verdict.took));
    println!("== the slowest tests");
    for verdict in verdicts.iter().take(SLOWEST) {
        println!("{:12.1} s  {}", verdict.took.as_secs_f64(), verdict.name);
    }
}

/// Names the tests that were not run, each under what it lacks. Fails if `CI` is set and should have had that.
fn report_left_out(tests: &[Test], provisions: &Provisions) -> Result<(), String> {
    for (need, why) in &provisions.unmet {
        let lacking: Vec<_> = tests.iter().filter(|test| provisions.first_unmet(&test.needs) == Some(*need)).collect();
        for test in &lacking {
            println!("not run         {}", test.full_name());
        }
        if !lacking.is_empty() {
            println!("== not run without {}: the {} above; {why}", need.name(), lacking.len());
        }
    }
    match provisions.unmet.keys().find(|need| need.is_required_in_ci()) {
        Some(need) if env::var_os("CI").is_some() => Err(format!("CI must run the tests that need {}", need.name())),
        _ => Ok(()),
    }
}
