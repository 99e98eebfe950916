//! The command line of `cargo xtask sim`.
//!
//! Invariants: the last line counts what was done; success means that every check held and that no
//! count is zero. With `--break`, a failing run is the expected result, but still exits as a failure.

use std::ops::Range;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use crate::broken::{Broken, NAMED_STORIES, Story};
use crate::scale;
use crate::seeds::{SEEDS_FOR_ALL_KINDS, Tally, run_seeds};

const USAGE: &str = "\
cargo xtask sim [--seeds N] [--from S] [--seed S] [--story NAME] [--break RULE]

  --seeds N      run the seeds 0 to N-1 (default 1000)
  --from S       begin with this seed instead of 0
  --seed S       run only this seed, to replay a failure
  --story NAME   another story: rogue or conversion (certificates), paths (bad links),
                 endpoints (attaches that are cut short), year (hosts and keys come and go),
                 stolen (a scoped host publishes and sends anything),
                 kubernetes (nodes are deleted and recreated during partitions),
                 ephemeral (a thousand hosts come and go; one seed takes a minute)
  --break RULE   switch a rule off: the runs must fail. RULE is one of
";

/// The parsed command line.
struct Options {
    seeds: Range<u64>,
    story: Option<Story>,
    broken: Broken,
}

/// Runs the simulations that this process's arguments select, and returns the exit code.
pub fn run() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let [first, counts @ ..] = args.as_slice() {
        if first == "scale" {
            return measure_all(counts);
        }
    }
    let options = match parse(&args) {
        Ok(options) => options,
        Err(why) => {
            eprint!("{why}\n\n{USAGE}");
            for rule in Broken::ALL {
                eprintln!("    {:14} {}", rule.rule(), rule.meaning());
            }
            return ExitCode::from(2);
        }
    };
    // The report prints each panic's message with its seed.
    std::panic::set_hook(Box::new(|_| {}));
    let began = Instant::now();
    let story = options.story.unwrap_or(options.broken.story());
    let tally = run_seeds(story, options.seeds.clone(), options.broken);
    let expects_all_kinds = options.seeds.end - options.seeds.start >= SEEDS_FOR_ALL_KINDS && options.story.is_none();
    exit_code(report(&tally, began.elapsed(), expects_all_kinds))
}

fn exit_code(is_success: bool) -> ExitCode {
    if is_success { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs the simulated part of `cargo xtask scale`, and prints a row for each number of peers. Each row is measured
/// in a process of its own, so that its memory figure is independent of the others.
fn measure_all(counts: &[String]) -> ExitCode {
    if let [mode, count] = counts {
        if mode == "alone" {
            if let Ok(count) = count.parse() {
                return measure(count);
            }
        }
    }
    let counts: Result<Vec<usize>, _> = counts.iter().map(|count| count.parse()).collect();
    let Some(counts) = counts.ok().filter(|all| all.iter().all(|n| (10..=2000).contains(n))) else {
        eprintln!("scale: give numbers of peers from 10 to 2000");
        return ExitCode::from(2);
    };

    println!("{}", scale::TABLE_HEADER);
    let program = std::env::current_exe().unwrap();
    let mut good = 0;
    for peers in &counts {
        let status = std::process::Command::new(&program).args(["scale", "alone", &peers.to_string()]).status();
        if status.unwrap().success() {
            good += 1;
        }
    }
    println!(
        "scale, simulated: {} sizes, {} peers, {} checks, {} sizes out of bounds",
        counts.len(),
        counts.iter().sum::<usize>(),
        counts.len() * scale::CHECKS,
        counts.len() - good
    );
    exit_code(good == counts.len() && good > 0)
}

fn measure(peers: usize) -> ExitCode {
    let row = scale::measure(peers);
    row.print();
    let violations = row.violations();
    for violation in &violations {
        println!("broken: {violation}");
    }
    exit_code(violations.is_empty())
}

fn parse(args: &[String]) -> Result<Options, String> {
    let mut options = Options { seeds: 0..1000, story: None, broken: Broken::Nothing };
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let value = args.next().ok_or(format!("{arg} needs a value"))?;
        let number = value.parse::<u64>().map_err(|_| format!("{arg}: {value} is not a number"));
        match arg.as_str() {
            "--seeds" => options.seeds.end = options.seeds.start + number?,
            "--from" => {
                let first = number?;
                let count = options.seeds.end - options.seeds.start;
                options.seeds = first..first + count;
            }
            "--seed" => {
                let seed = number?;
                options.seeds = seed..seed + 1;
            }
            "--story" => {
                let named = NAMED_STORIES.into_iter().find(|(name, _)| name == value);
                options.story = Some(named.ok_or(format!("there is no story {value}"))?.1);
            }
            "--break" => {
                let rule = Broken::ALL.into_iter().find(|rule| rule.rule() == value);
                options.broken = rule.ok_or(format!("there is no rule {value}"))?;
            }
            _ => return Err(format!("{arg} is not known")),
        }
    }
    Ok(options)
}

/// Prints the failures and counts of a tally; returns whether the runs have passed.
fn report(tally: &Tally, took: Duration, expects_all_kinds: bool) -> bool {
    for (seed, why) in &tally.failures {
        println!("seed {seed}: {why}");
    }
    for (kind, times) in tally.faults.iter().chain(&tally.events) {
        println!("{times:>12}  {kind}");
    }
    let missing = if expects_all_kinds { tally.missing_kind() } else { None };
    if let Some(kind) = missing {
        println!("not once: {kind}");
    }
    let Tally { seeds, checks, .. } = *tally;
    let faults = tally.fault_count();
    println!(
        "sim: {seeds} seeds, {checks} checks, {faults} faults, {} virtual seconds in {:.0} s, {} failed",
        tally.virtual_time.as_secs(),
        took.as_secs_f64(),
        tally.failures.len(),
    );
    tally.failures.is_empty() && missing.is_none() && seeds > 0 && checks > 0 && faults > 0
}
