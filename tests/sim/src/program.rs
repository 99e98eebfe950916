//! The command line of `cargo xtask sim`.
//!
//! Invariants: the last line counts what was done; success means that every check held and that no
//! count is zero. With `--break RULE`, a failing run is the expected result, but still exits as a failure.

use std::ops::Range;
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::broken::Broken;
use crate::scale;
use crate::seeds::{SEEDS_FOR_ALL_KINDS, Tally, find_failing_seed, on_all_processors, run_seeds};
use crate::stories::{STORIES, Story};

const USAGE: &str = "\
cargo xtask sim [--story NAME] [--seeds N] [--from S] [--seed S] [--break RULE]

  --story NAME   run only this story; otherwise all stories share the seeds
  --seeds N      run this many seeds (default 2000)
  --from S       begin each story with this seed instead of 0
  --seed S       run only this seed, to replay a failure
  --break RULE   switch a rule off, in the story that shows it: the runs must fail
  --break each   switch off each rule in turn, and succeed if a check notices each
";

/// The parsed command line.
struct Options {
    seeds: Range<u64>,
    story: Option<Story>,
    broken: Broken,
}

/// Runs the simulations that this process's arguments select, and returns the exit code.
pub(crate) fn run() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let [first, counts @ ..] = args.as_slice() {
        if first == "production" {
            return exit_code(counts.iter().all(|hosts| hosts.parse().is_ok_and(crate::production::measure)));
        }
        if first == "scale" {
            return measure_all(counts);
        }
    }
    if args == ["--help"] {
        print_usage();
        return ExitCode::SUCCESS;
    }
    if args == ["--break", "each"] {
        return break_each_rule();
    }
    let options = match parse(&args) {
        Ok(options) => options,
        Err(why) => {
            eprintln!("{why}\n");
            print_usage();
            return ExitCode::from(2);
        }
    };
    // The report prints each panic's message with its seed.
    std::panic::set_hook(Box::new(|_| {}));
    let began = Instant::now();
    let Options { seeds, story, broken } = options;
    if let Some(story) = story.or(broken.story().and_then(Story::named)) {
        let tally = run_story(story, seeds, broken);
        return exit_code(report(&tally, began.elapsed(), false));
    }
    let count = seeds.end - seeds.start;
    let mut tally = Tally::default();
    for story in STORIES {
        tally.merge(run_story(*story, seeds.start..seeds.start + story.share_of(count), broken));
    }
    exit_code(report(&tally, began.elapsed(), count >= SEEDS_FOR_ALL_KINDS))
}

/// Tests the checks themselves, and prints a line for each rule.
fn break_each_rule() -> ExitCode {
    std::panic::set_hook(Box::new(|_| {}));
    let unnoticed = AtomicUsize::new(0);
    on_all_processors(Broken::ALL.into_iter(), |broken| match find_failing_seed(broken) {
        Ok(seed) => println!("ok     {:18} seed {seed} notices", broken.rule()),
        Err(why) => {
            println!("FAILED {:18} {why}", broken.rule());
            unnoticed.fetch_add(1, Ordering::Relaxed);
        }
    });
    let failed = unnoticed.into_inner();
    println!("rules: {} passed, {failed} failed", Broken::ALL.len() - failed);
    exit_code(failed == 0)
}

fn print_usage() {
    eprintln!("{USAGE}\nStories:");
    for story in STORIES {
        eprintln!("  {:18} {}", story.name, story.about);
    }
    eprintln!("\nRules:");
    for rule in Broken::ALL {
        eprintln!("  {:18} {}", rule.rule(), rule.meaning());
    }
}

/// Runs seeds of a story, and prints a line for the story and the command that replays each failure.
fn run_story(story: Story, seeds: Range<u64>, broken: Broken) -> Tally {
    let began = Instant::now();
    let tally = run_seeds(story, seeds, broken);
    let rule = if broken == Broken::Nothing { String::new() } else { format!(" --break {}", broken.rule()) };
    for (seed, why) in &tally.failures {
        println!("cargo xtask sim --story {} --seed {seed}{rule}: {why}", story.name);
    }
    print_summary(story.name, &tally, began.elapsed());
    tally
}

fn print_summary(name: &str, tally: &Tally, took: Duration) {
    println!(
        "{name}: {} seeds, {} checks, {} faults, {} virtual seconds in {:.0} s, {} failed",
        tally.seeds,
        tally.checks,
        tally.fault_count(),
        tally.virtual_time.as_secs(),
        took.as_secs_f64(),
        tally.failures.len()
    );
}

fn exit_code(is_success: bool) -> ExitCode {
    if is_success { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs the simulated part of `cargo xtask scale`, and prints a row for each number of peers. Each row is measured
/// in a process of its own, so that its memory figure is independent of the others.
fn measure_all(counts: &[String]) -> ExitCode {
    if let [mode, count] = counts
        && mode == "alone"
        && let Ok(count) = count.parse()
    {
        return measure(count);
    }
    let counts: Result<Vec<usize>, _> = counts.iter().map(|count| count.parse()).collect();
    let Some(counts) = counts.ok().filter(|all| all.iter().all(|n| (3..=2000).contains(n))) else {
        eprintln!("scale: give numbers of peers from 3 to 2000");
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
    let mut options = Options { seeds: 0..2000, story: None, broken: Broken::Nothing };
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
            "--story" => options.story = Some(Story::named(value).ok_or(format!("there is no story {value}"))?),
            "--break" => {
                let rule = Broken::ALL.into_iter().find(|rule| rule.rule() == value);
                options.broken = rule.ok_or(format!("there is no rule {value}"))?;
            }
            _ => return Err(format!("{arg} is not known")),
        }
    }
    Ok(options)
}

/// Prints the counts of a tally; returns whether the runs have passed.
fn report(tally: &Tally, took: Duration, expects_all_kinds: bool) -> bool {
    for (kind, times) in tally.faults.iter().chain(&tally.events) {
        println!("{times:>12}  {kind}");
    }
    let missing = if expects_all_kinds { tally.missing_kind() } else { None };
    if let Some(kind) = missing {
        println!("not once: {kind}");
    }
    print_summary("sim", tally, took);
    tally.failures.is_empty() && missing.is_none() && tally.checks > 0 && tally.fault_count() > 0
}
