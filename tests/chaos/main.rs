//! `cargo xtask chaos`: real routers in real namespaces, broken at random, and how long they take to recover.
//!
//! Six hosts with a router and a container each, made by `weft lab`. Again and again one thing is
//! broken: a router is killed or stopped and launched again, two hosts are cut off from each other, a
//! host from all, a firewall is emptied or drops what routers send. When that is over, every container must
//! reach every other by name within [`RECOVERY_TIMEOUT`]. At the end nothing may have piled up: no zombies,
//! namespaces, links, firewall rules, file descriptors or memory. Then one host is overloaded for a minute,
//! from all sides at once ([`overload`]).
//!
//! `cargo xtask chaos histories` does the like with Docker: see [`histories`].
//!
//! The choice of faults comes from a seed; how long things take does not, since all of it is real.
//!
//! Invariant: the last line counts faults and checks; success means that every check held and that
//! no count is zero.
#![forbid(unsafe_code)]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "all of this is test"
)]

mod census;
mod faults;
mod histories;
mod matrix;
mod overload;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};
use support::lab::Lab;

use census::Census;
use faults::Fault;

const HOSTS: u16 = 6;
/// The time after a repair within which every container must reach every other.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time for which a fault lasts.
const MAX_FAULT_MILLIS: u64 = 8_000;

const USAGE: &str = "\
cargo xtask chaos [--minutes M] [--seed S]
cargo xtask chaos [--docker RELEASE] histories --help

  --minutes M   how long (10 unless told otherwise)
  --seed S      which faults, in which order
";

/// The results of a chaos run so far.
#[derive(Default)]
struct Tally {
    checks: u64,
    faults: u64,
    failures: Vec<String>,
    /// The recovery time after each fault, with a description of the fault.
    recoveries: Vec<(Duration, String)>,
}

fn main() -> ExitCode {
    if support::tasks::perform_task() {
        return ExitCode::SUCCESS;
    }
    let args: Vec<String> = std::env::args().skip(1).collect();
    if args.first().is_some_and(|word| word == "histories") {
        return histories::run(&histories::Options::parse_from(args));
    }
    let Some((minutes, seed)) = parse(&args) else {
        eprint!("{USAGE}");
        return ExitCode::from(2);
    };
    if !support::is_root() {
        eprintln!("chaos: this needs namespaces of its own: run it as root");
        return ExitCode::FAILURE;
    }
    let mut tally = Tally::default();
    let result = catch_unwind(AssertUnwindSafe(|| run(minutes, seed, &mut tally)));
    if result.is_err() {
        tally.failures.push("the run broke off, see above".to_owned());
    }
    report(tally, seed)
}

fn parse(args: &[String]) -> Option<(f64, u64)> {
    let mut minutes = 10.0;
    let mut seed = 1;
    for pair in args.chunks(2) {
        match pair {
            [name, value] if name == "--minutes" => minutes = value.parse().ok()?,
            [name, value] if name == "--seed" => seed = value.parse().ok()?,
            _ => return None,
        }
    }
    Some((minutes, seed))
}

fn run(minutes: f64, seed: u64, tally: &mut Tally) {
    let mut rng = ChaCha20Rng::seed_from_u64(seed);
    let lab = Lab::up("chaos", HOSTS, 1, &[]);
    let took =
        matrix::wait_for_full_reachability(&lab, HOSTS, RECOVERY_TIMEOUT * 3).expect("a lab that is up is whole");
    println!("a lab of {HOSTS} hosts is whole after {:.1} s", took.as_secs_f64());
    let before = Census::take(&lab, HOSTS);

    let end = Instant::now() + Duration::from_secs_f64(minutes * 60.0);
    while Instant::now() < end {
        let fault = Fault::draw(&mut rng, HOSTS);
        let broken_for = Duration::from_millis(rng.next_u64() % MAX_FAULT_MILLIS);
        tally.faults += 1;
        fault.inject(&lab);
        std::thread::sleep(broken_for);
        fault.repair(&lab);
        let what = format!("{fault}, for {:.1} s", broken_for.as_secs_f64());
        tally.checks += u64::from(HOSTS) * u64::from(HOSTS - 1);
        match matrix::wait_for_full_reachability(&lab, HOSTS, RECOVERY_TIMEOUT) {
            Ok(took) => {
                println!("{:6.2} s  {what}", took.as_secs_f64());
                tally.recoveries.push((took, what));
            }
            Err(why) => {
                println!("  never   {what}: {why}");
                tally.failures.push(format!("not whole after {what}: {why}"));
                // The next fault must start from a working network, or it would be blamed for this one.
                if let Err(why) = matrix::wait_for_full_reachability(&lab, HOSTS, RECOVERY_TIMEOUT * 12) {
                    tally.failures.push(format!("not even two minutes later: {why}"));
                    break;
                }
            }
        }
    }

    let (checks, failures) = before.compare(&lab);
    tally.checks += checks;
    tally.failures.extend(failures);
    drop(lab);

    let (checks, failures) = overload::run();
    tally.checks += checks;
    tally.failures.extend(failures);

    tally.checks += 1;
    tally.failures.extend(census::leftover_processes());
}

fn report(mut tally: Tally, seed: u64) -> ExitCode {
    tally.recoveries.sort();
    if let Some(last) = tally.recoveries.len().checked_sub(1) {
        for percent in [50, 90, 99, 100] {
            let (took, what) = &tally.recoveries[last * percent / 100];
            println!("{percent:3} %: whole within {:.2} s  ({what})", took.as_secs_f64());
        }
    }
    for failure in &tally.failures {
        println!("wrong: {failure}");
    }
    let faults = tally.faults;
    let checks = tally.checks;
    let failed = tally.failures.len();
    println!("chaos: seed {seed}, {checks} checks, {faults} faults, {failed} failed");
    let has_passed = failed == 0 && faults > 0 && checks > 0 && !tally.recoveries.is_empty();
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
