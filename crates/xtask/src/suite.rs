//! `cargo xtask test`: all tests, in two parallel groups.
//!
//! Tests with namespaces and sockets mostly wait, so they run one program at a time, the longest as soon as it is
//! built. Building the others, and the tests that only compute, go on beside them at the lowest priority, where they
//! make no test miss a deadline. The tests that make load come after the others, and few at a time.

use std::env;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::thread::{self, ScopedJoinHandle};

use crate::needs::UnmetNeeds;
use crate::step::{Step, cargo};
use crate::{built, install_packages, prometheus};

/// The CPU-bound test programs, which neither wait nor depend on the clock.
const COMPUTING: &[&str] = &["sim", "weft_gossip", "weft_ipam", "weft_router"];

/// The test program that waits longest. Cargo builds it only when it is named.
const LONGEST: &str = "netns";

/// The name prefixes of the tests in `tests/netns` that flood a router or keep the machine busy. Each router has its
/// own session, and so gets only a small share of the processors beside dozens of others.
const UNDER_LOAD: &[&str] = &[
    "abuse::",
    "conntrack::check_reports_a_container_whose_conntrack_table",
    "handover::each_router_is_replaced",
    "hostile::noise_and_replays",
    "outside_names::unanswered_dns_queries_of_one_container",
    "policy_model::the_kernel_enforces",
    "policy_model::the_largest",
    "traffic::a_container_gets_big_tcp_packets",
];

/// The tests under load that repeat a shorter test many times or at a much larger size. They run only with `--long`.
const LONG: &[&str] =
    &["handover::each_router_is_replaced_twenty_times", "policy_model::the_largest_policy_of_kubernetes"];

/// Cargo's arguments to build the programs that `cargo test` would run, and to report their paths.
const BUILD: &str = "test --workspace --locked --no-run --message-format json-render-diagnostics";

/// The variable that sets how many tests of one program run at a time.
const TEST_THREADS: &str = "RUST_TEST_THREADS";
/// The number of test threads beyond one per processor, for tests that mostly wait.
const EXTRA_TEST_THREADS: usize = 5;

/// The choice between a usual run and one that includes the [`LONG`] tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Length {
    Usual,
    Long,
}

/// A test program that cargo has built.
#[derive(Debug, PartialEq, Eq)]
struct Program<'a> {
    name: &'a str,
    path: &'a str,
    /// The folder of the program's package, in which it expects to run.
    folder: &'a Path,
}

/// Runs all tests that can run on this machine, even after a failure, and names those that cannot.
pub(crate) fn run(length: Length) -> Result<(), String> {
    install_packages(&[
        ("nft", "nftables"),
        ("iptables", "iptables"),
        ("ip", "iproute2"),
        ("ethtool", "ethtool"),
        ("sysctl", "procps"),
        ("strace", "strace"),
        ("/usr/bin/python3", "python3"),
    ])?;

    let (built, prometheus) = thread::scope(|scope| {
        let prometheus = scope.spawn(prometheus::programs);
        let build = cargo("build", BUILD).args(["--test", LONGEST]);
        (build.output(), join(prometheus))
    });
    let built = built?;
    let prometheus = prometheus?;
    let longest = programs(&built).next().ok_or(format!("cargo did not build {LONGEST}"))?;

    let unmet = UnmetNeeds::find(prometheus.is_some());
    let mut failures = run_all(netns_steps(&longest, length, prometheus.as_deref(), &unmet), &unmet)?;
    failures.extend(unmet.report());
    if failures.is_empty() { Ok(()) } else { Err(failures.join("; ")) }
}

/// Builds weft as the tests do, and returns its path. Naming any test gives the dependencies the features that they
/// have in all tests, so that none is compiled twice.
pub(crate) fn program() -> Result<PathBuf, String> {
    cargo("build", "test --workspace --locked --no-run --test tidy").run()?;
    built("debug/weft")
}

/// Builds the tests in `tests/netns`, and returns the path of their program.
pub(crate) fn netns_program() -> Result<String, String> {
    let built = cargo("build", BUILD).args(["--test", "netns"]).output()?;
    let program = programs(&built).next().ok_or("cargo did not build netns")?;
    Ok(program.path.to_owned())
}

/// Returns the runs of `tests/netns`: first the tests that mostly wait, then those that create load.
fn netns_steps(program: &Program<'_>, length: Length, prometheus: Option<&Path>, unmet: &UnmetNeeds) -> Vec<Step> {
    let mut quiet = waiting_step(program, EXTRA_TEST_THREADS).args(skip(UNDER_LOAD)).args(unmet.netns_arguments());
    if let Some(programs) = prometheus {
        quiet = quiet.env("WEFT_TEST_PROMETHEUS", programs);
    }
    if !unmet.has_root() {
        return vec![quiet];
    }
    let mut loaded = waiting_step(program, 0).args(UNDER_LOAD);
    if length == Length::Usual {
        loaded = loaded.args(skip(LONG));
    }
    vec![quiet, loaded]
}

/// Runs the steps of the longest program, builds and runs the other programs, and returns the failures.
fn run_all(longest: Vec<Step>, unmet: &UnmetNeeds) -> Result<Vec<String>, String> {
    thread::scope(|scope| {
        let longest = scope.spawn(|| longest.into_iter().filter_map(|step| step.run().err()).collect::<Vec<_>>());
        let build = lowest_priority("build the other tests", "cargo");
        let built = build.args(BUILD.split(' ')).args(["--quiet"]).output()?;
        let (computing, shorter): (Vec<_>, Vec<_>) =
            programs(&built).partition(|program| COMPUTING.contains(&program.name));
        if computing.len() != COMPUTING.len() {
            return Err(format!("cargo did not build all of {COMPUTING:?}"));
        }
        // All at once, so that one program's last test leaves no processor idle.
        let steps = computing.iter().map(computing_step).chain([doc_tests()]);
        let background: Vec<_> = steps.map(|step| scope.spawn(|| step.run_buffered())).collect();

        let mut failures = join(longest)?;
        for program in &shorter {
            failures.extend(waiting_step(program, EXTRA_TEST_THREADS).args(unmet.unit_arguments()).run().err());
        }
        for step in background {
            let (output, result) = join(step)?;
            print!("{output}");
            failures.extend(result.err());
        }
        Ok(failures)
    })
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> Result<T, String> {
    thread.join().map_err(|_| "a thread panicked".to_owned())
}

/// Returns the test programs that cargo's JSON messages name.
fn programs(messages: &str) -> impl Iterator<Item = Program<'_>> {
    messages.lines().filter_map(|line| {
        let profile = line.split_once(r#""profile":{"#)?.1.split('}').next()?;
        let program = Program {
            name: string_after(line, r#""name":""#)?,
            path: string_after(line, r#""executable":""#)?,
            folder: Path::new(string_after(line, r#""manifest_path":""#)?).parent()?,
        };
        profile.contains(r#""test":true"#).then_some(program)
    })
}

/// Returns the text between `prefix` and the next double quote.
fn string_after<'a>(line: &'a str, prefix: &str) -> Option<&'a str> {
    line.split_once(prefix)?.1.split('"').next()
}

/// Returns the step that runs a program's tests with one thread per processor plus `extra_threads`, unless the
/// environment sets the number.
fn waiting_step(program: &Program<'_>, extra_threads: usize) -> Step {
    let step = Step::new(program.name, program.path).current_dir(program.folder);
    if env::var_os(TEST_THREADS).is_some() {
        return step;
    }
    let processors = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    step.env(TEST_THREADS, (processors + extra_threads).to_string())
}

/// Returns the arguments that skip these tests.
fn skip(tests: &[&str]) -> Vec<String> {
    tests.iter().map(|test| format!("--skip={test}")).collect()
}

fn computing_step(program: &Program<'_>) -> Step {
    lowest_priority(program.name, program.path).current_dir(program.folder)
}

fn doc_tests() -> Step {
    let args = "test --workspace --locked --no-fail-fast --quiet --doc";
    lowest_priority("examples in comments", "cargo").args(args.split(' '))
}

fn lowest_priority(name: &str, program: &str) -> Step {
    Step::new(name, "nice").args(["-n", "19", program])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_executables_with_the_test_profile_are_test_programs() {
        let messages = [artifact_message(false), artifact_message(true), "{}".to_owned()].join("\n");
        let expected = Program { name: "weft", path: "/p/x", folder: Path::new("/p") };
        assert_eq!(programs(&messages).collect::<Vec<_>>(), [expected]);
    }

    fn artifact_message(is_test: bool) -> String {
        format!(
            r#"{{"manifest_path":"/p/Cargo.toml","target":{{"name":"weft","test":true}},"profile":{{"test":{is_test}}},"executable":"/p/x"}}"#
        )
    }
}
