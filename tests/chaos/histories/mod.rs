//! `cargo xtask chaos histories`: generated histories of ordinary operations on real Docker hosts, judged by a model.
//!
//! A history is a text with one step in each line:
//!
//! | step | meaning |
//! | --- | --- |
//! | `HOST LINE` | runs a shell line with the words of `functions.sh`; beside the next steps if it ends in `&` |
//! | `HOST reboot`, `HOST power_cut`, `HOST restart_docker [-9]` | does that, and waits for the containers that come back |
//! | `judge` | ends all outages, and waits until the [`model`] holds |
//! | `plant BREAKAGE`, `deploy HOST` | tries the [`verdict`] with a breakage, or during healthy deployments |
//! | `expect KIND` | waits until the model has this complaint, after a planted fault |
//!
//! The model reads from Docker what runs where, so any part of a history is a history too, and a failed one shrinks. With
//! `--reference` the hosts have no weft, which tests the model against Docker's own bridges. With `--data` the
//! steps and the model are those of [`data`].

mod addresses;
mod container;
mod data;
mod generate;
mod model;
mod play;
mod probes;
mod site;
mod verdict;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::Duration;
use std::{fs, thread};

use clap::Parser;

use generate::Generator;
use play::{Played, play};

/// The folder for the histories that were played.
const FOLDER: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/histories");

/// Play generated histories on real Docker hosts
#[derive(Debug, Parser)]
#[command(name = "cargo xtask chaos histories")]
pub(crate) struct Options {
    /// The first seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The number of histories
    #[arg(long, default_value_t = 4)]
    count: u64,
    /// The number of judgements in each
    #[arg(long, default_value_t = 8)]
    rounds: usize,
    /// The number of histories that run side by side
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// The seconds until the model must hold
    #[arg(long, default_value_t = 90)]
    patience: u64,
    /// Leave out the breakages and deployments that try `weft check`, which take a third of the time
    #[arg(long)]
    no_verdict: bool,
    /// Leave weft out, to test the model against Docker's bridges
    #[arg(long)]
    reference: bool,
    /// Deploy, break and move a database instead, while clients on all hosts write to it
    #[arg(long, conflicts_with = "reference")]
    data: bool,
    /// Play this history instead
    #[arg(long, value_name = "FILE")]
    replay: Option<PathBuf>,
    /// Drop all steps of that history which its first complaint does not need
    #[arg(long, requires = "replay")]
    shrink: bool,
}

impl Options {
    fn patience(&self) -> Duration {
        Duration::from_secs(self.patience)
    }
}

/// Plays the histories. The last line counts the steps; success means that there were some, and no complaint.
pub(crate) fn run(options: &Options) -> ExitCode {
    fs::create_dir_all(FOLDER).unwrap();
    let played = match &options.replay {
        Some(file) => vec![replay(file, options)],
        None => play_seeds(options),
    };
    let steps: usize = played.iter().map(Played::operations).sum();
    let failed = played.iter().filter(|history| !history.complaints.is_empty()).count();
    println!("histories: {} played, {steps} steps, {failed} failed", played.len());
    if failed == 0 && steps > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn play_seeds(options: &Options) -> Vec<Played> {
    let seeds = Mutex::new(options.seed..options.seed + options.count);
    let work = || {
        let mut all = Vec::new();
        while let Some(seed) = next_seed(&seeds) {
            let played = play_seed(seed, options);
            let prefix = if options.data { "data-" } else { "" };
            played.report(&Path::new(FOLDER).join(format!("{prefix}{seed}.steps")));
            all.push(played);
        }
        all
    };
    thread::scope(|scope| {
        let jobs: Vec<_> = (0..options.jobs).map(|_| scope.spawn(work)).collect();
        jobs.into_iter().flat_map(|job| job.join().unwrap()).collect()
    })
}

fn play_seed(seed: u64, options: &Options) -> Played {
    if options.data {
        let mut generator = data::Generator::new(seed, options.rounds);
        return data::play(options, |situation| generator.next_step(situation));
    }
    let mut generator = Generator::new(seed, options.rounds);
    play(options, |containers| generator.next_step(containers))
}

fn next_seed(seeds: &Mutex<impl Iterator<Item = u64>>) -> Option<u64> {
    seeds.lock().unwrap().next()
}

fn replay(file: &Path, options: &Options) -> Played {
    let text = fs::read_to_string(file).unwrap();
    let steps: Vec<_> = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let mut played = play_steps(&steps, options);
    if options.shrink && !played.complaints.is_empty() {
        played = shrink(played, options);
    }
    let name = file.file_stem().unwrap().to_string_lossy();
    played.report(&Path::new(FOLDER).join(format!("{name}-replayed.steps")));
    played
}

fn play_steps(steps: &[&str], options: &Options) -> Played {
    let mut steps = steps.iter().map(|step| (*step).to_owned());
    if options.data { data::play(options, |_| steps.next()) } else { play(options, |_| steps.next()) }
}

/// Drops ever shorter runs of steps, as long as the same kind of complaint remains. The first and the last step stay.
fn shrink(mut shortest: Played, options: &Options) -> Played {
    let kind = shortest.complaints[0].kind;
    let mut length = shortest.steps.len() / 2;
    while length > 0 {
        let mut start = 1;
        while start + 1 < shortest.steps.len() {
            let mut fewer: Vec<&str> = shortest.steps.iter().map(String::as_str).collect();
            fewer.drain(start..(start + length).min(fewer.len() - 1));
            let played = play_steps(&fewer, options);
            if played.complaints.iter().any(|complaint| complaint.kind == kind) {
                println!("{} steps are enough", played.steps.len());
                shortest = played;
            } else {
                start += length;
            }
        }
        length /= 2;
    }
    shortest
}
