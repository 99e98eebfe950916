//! `cargo xtask test`: all tests, in two lanes.
//!
//! Tests with namespaces and sockets mostly wait, and cargo runs one test program at a time. So those that only compute
//! run beside them, at the lowest priority, where they make nobody miss a deadline.

use std::num::NonZeroUsize;
use std::path::Path;
use std::process::Stdio;
use std::{env, thread};

use crate::step::Step;
use crate::{command, install_packages, prometheus};

/// The test programs that compute for long, and neither wait nor look at the clock.
const COMPUTING: &[&str] = &[
    "cluster",
    "weft_frames",
    "weft_gossip",
    "weft_ipam",
    "weft_router",
];

/// How many tests of one program run at a time.
const TEST_THREADS: &str = "RUST_TEST_THREADS";

/// A test program that cargo has built.
#[derive(Debug, PartialEq, Eq)]
struct Program<'a> {
    name: &'a str,
    path: &'a str,
    /// Its package's folder, which it expects to be run in.
    folder: &'a Path,
}

/// Runs all tests, whatever comes of the first.
pub(crate) fn run() -> Result<(), String> {
    install_packages(&[
        ("nft", "nftables"),
        ("iptables", "iptables"),
        ("ip", "iproute2"),
        ("ethtool", "ethtool"),
        ("sysctl", "procps"),
        ("strace", "strace"),
    ])?;
    let prometheus = prometheus::programs();
    let built = build()?;
    let (computing, mut waiting): (Vec<_>, Vec<_>) =
        programs(&built).partition(|program| COMPUTING.contains(&program.name));
    if computing.len() != COMPUTING.len() {
        return Err(format!("cargo did not build all of {COMPUTING:?}"));
    }
    // The other programs leave the processors nearly idle, so they go first, while there is computing to do.
    waiting.sort_by_key(|program| program.name == "netns");
    let (beside, mut failures) = thread::scope(|scope| {
        // All at once, so that one program's last test leaves no processor idle.
        let steps = computing.iter().map(compute).chain([examples()]);
        let beside: Vec<_> = steps.map(|step| scope.spawn(|| step.run_aside())).collect();
        let run = |program| wait_for(program, prometheus.as_deref()).err();
        let failures: Vec<String> = waiting.iter().filter_map(run).collect();
        let beside: Result<Vec<_>, _> = beside.into_iter().map(|step| step.join()).collect();
        (beside, failures)
    });
    for (printed, done) in beside.map_err(|_| "a thread ended")? {
        print!("{printed}");
        failures.extend(done.err());
    }
    match failures.is_empty() {
        true => Ok(()),
        false => Err(failures.join("; ")),
    }
}

/// Builds what `cargo test` would run, and returns cargo's messages about it.
fn build() -> Result<String, String> {
    let args = "test --workspace --locked --no-run --message-format json-render-diagnostics";
    let mut cargo = command("cargo");
    cargo.args(args.split(' ')).stderr(Stdio::inherit());
    let output = cargo.output().map_err(|error| format!("cargo: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err("the tests do not build".to_owned()),
    }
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

fn wait_for(program: &Program<'_>, prometheus: Option<&Path>) -> Result<(), String> {
    let mut step = Step::new(program.name, program.path).within(program.folder);
    if env::var_os(TEST_THREADS).is_none() {
        let processors = thread::available_parallelism().map_or(1, NonZeroUsize::get);
        step = step.env(TEST_THREADS, (processors + 5).to_string());
    }
    if let Some(programs) = prometheus {
        step = step.env("WEFT_TEST_PROMETHEUS", programs);
    }
    step.run()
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
        let expected = Program {
            name: "weft",
            path: "/p/x",
            folder: Path::new("/p"),
        };
        assert_eq!(programs(&messages).collect::<Vec<_>>(), [expected]);
    }
}
