//! `cargo xtask test`: all tests, in two lanes.
//!
//! Tests with namespaces and sockets mostly wait, so they run one program at a time, the longest as soon as it is
//! built. Building the others, and the tests that only compute, go on beside them at the lowest priority, where they
//! make nobody miss a deadline. The tests that make load come after the others, and few at a time.

use std::env;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::thread::{self, ScopedJoinHandle};

use crate::needs::Unmet;
use crate::step::{Step, cargo};
use crate::{built, install_packages, prometheus};

/// The test programs that compute for long, and neither wait nor look at the clock.
const COMPUTING: &[&str] = &["sim", "weft_gossip", "weft_ipam", "weft_router"];

/// The test program that waits longest. Cargo builds it only when it is named.
const LONGEST: &str = "netns";

/// The tests of that program that flood a router or keep the machine busy, by the beginnings of their names. Each router has a
/// session of its own, and so gets only a small share of the processors beside dozens of others.
const UNDER_LOAD: &[&str] = &[
    "abuse::",
    "conntrack::a_container_whose_table_is_nearly_full",
    "handover::each_router_is_replaced",
    "hostile::noise_and_replays",
    "outside_names::a_container_that_asks_for_what_never_comes",
    "policy_model::the_largest_policy_of_kubernetes",
    "traffic::a_container_gets_big_tcp_packets",
];

/// Those of them that repeat a shorter test many times, or at a much larger size.
const LONG: &[&str] =
    &["handover::each_router_is_replaced_twenty_times", "policy_model::the_largest_policy_of_kubernetes"];

/// Cargo's arguments to build what `cargo test` would run, and to say where that is.
const BUILD: &str = "test --workspace --locked --no-run --message-format json-render-diagnostics";

/// How many tests of one program run at a time.
const TEST_THREADS: &str = "RUST_TEST_THREADS";
/// How many more tests than there are processors run at a time, if they mostly wait.
const WAITING_TESTS: usize = 5;

/// Whether the [`LONG`] tests are run.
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
    /// Its package's folder, which it expects to be run in.
    folder: &'a Path,
}

/// Runs all tests that can run here, whatever comes of the first, and names those that cannot.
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
    let (built, prometheus) = (built?, prometheus?);
    let longest = programs(&built).next().ok_or(format!("cargo did not build {LONGEST}"))?;
    let unmet = Unmet::find(prometheus.is_some());
    let mut failures = run_all(netns_steps(&longest, length, prometheus.as_deref(), &unmet), &unmet)?;
    failures.extend(unmet.report());
    match failures.is_empty() {
        true => Ok(()),
        false => Err(failures.join("; ")),
    }
}

/// Builds weft as the tests have it, and says where it is. Naming any test gives the dependencies the features that they
/// have in all tests, so that none is compiled twice.
pub(crate) fn program() -> Result<PathBuf, String> {
    cargo("build", "test --workspace --locked --no-run --test tidy").run()?;
    built("debug/weft")
}

/// Builds the tests in namespaces, and says where their program is.
pub(crate) fn netns_program() -> Result<String, String> {
    let built = cargo("build", BUILD).args(["--test", "netns"]).output()?;
    let program = programs(&built).next().ok_or("cargo did not build netns")?;
    Ok(program.path.to_owned())
}

/// The runs of the longest program: first the tests that mostly wait, then those that make load.
fn netns_steps(program: &Program<'_>, length: Length, prometheus: Option<&Path>, unmet: &Unmet) -> Vec<Step> {
    let mut quiet = waiting(program, WAITING_TESTS).args(skip(UNDER_LOAD)).args(unmet.netns_arguments());
    if let Some(programs) = prometheus {
        quiet = quiet.env("WEFT_TEST_PROMETHEUS", programs);
    }
    if !unmet.has_root() {
        return vec![quiet];
    }
    let mut loaded = waiting(program, 0).args(UNDER_LOAD);
    if length == Length::Usual {
        loaded = loaded.args(skip(LONG));
    }
    vec![quiet, loaded]
}

/// Runs the steps of the longest program, builds and runs the others, and returns which have failed.
fn run_all(longest: Vec<Step>, unmet: &Unmet) -> Result<Vec<String>, String> {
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
        let steps = computing.iter().map(compute).chain([examples()]);
        let beside: Vec<_> = steps.map(|step| scope.spawn(|| step.run_aside())).collect();
        let mut failures = join(longest)?;
        for program in &shorter {
            failures.extend(waiting(program, WAITING_TESTS).args(unmet.unit_arguments()).run().err());
        }
        for step in beside {
            let (printed, done) = join(step)?;
            print!("{printed}");
            failures.extend(done.err());
        }
        Ok(failures)
    })
}

fn join<T>(thread: ScopedJoinHandle<'_, T>) -> Result<T, String> {
    thread.join().map_err(|_| "a thread panicked".to_owned())
}

/// The test programs that cargo's messages name.
fn programs(messages: &str) -> impl Iterator<Item = Program<'_>> {
    messages.lines().filter_map(|line| {
        let value = |key| line.split_once(key)?.1.split('"').next();
        let profile = line.split_once(r#""profile":{"#)?.1.split('}').next()?;
        let program = Program {
            name: value(r#""name":""#)?,
            path: value(r#""executable":""#)?,
            folder: Path::new(value(r#""manifest_path":""#)?).parent()?,
        };
        profile.contains(r#""test":true"#).then_some(program)
    })
}

/// The step that runs a program's tests: one for each processor, and `more`, unless the environment says how many.
fn waiting(program: &Program<'_>, more: usize) -> Step {
    let step = Step::new(program.name, program.path).within(program.folder);
    if env::var_os(TEST_THREADS).is_some() {
        return step;
    }
    let processors = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    step.env(TEST_THREADS, (processors + more).to_string())
}

/// The arguments that leave these tests out.
fn skip(tests: &[&str]) -> Vec<String> {
    tests.iter().map(|test| format!("--skip={test}")).collect()
}

fn compute(program: &Program<'_>) -> Step {
    lowest_priority(program.name, program.path).within(program.folder)
}

fn examples() -> Step {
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
    fn a_program_that_is_built_for_tests_to_call_is_not_run() {
        let message = |test| {
            format!(
                r#"{{"manifest_path":"/p/Cargo.toml","target":{{"name":"weft","test":true}},"profile":{{"test":{test}}},"executable":"/p/x"}}"#
            )
        };
        let messages = [message(false), message(true), "{}".to_owned()].join("\n");
        let expected = Program { name: "weft", path: "/p/x", folder: Path::new("/p") };
        assert_eq!(programs(&messages).collect::<Vec<_>>(), [expected]);
    }
}
