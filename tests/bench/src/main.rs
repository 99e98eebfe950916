//! `cargo xtask bench`: the stages of the data path, weft beside other overlays, and its threads.

mod overlays;
mod stages;
mod threads;

use std::process::ExitCode;

use clap::Parser;

fn main() -> ExitCode {
    xtask::finish(run(&Options::parse()))
}

/// Time each stage of the data path, or compare weft with other overlays
#[derive(Debug, Parser)]
#[command(bin_name = "cargo xtask bench")]
struct Options {
    /// Count instructions with valgrind instead of measuring time
    #[arg(long)]
    instructions: bool,
    /// Compare weft with kernel VXLAN, wireguard-go, nebula and the program in WEFT_RELEASED, and write tables and a
    /// chart (root, 5 rounds); cases and contenders are chosen by comma-separated parts of their names
    #[arg(long, exclusive = true, num_args = 0..=3, value_names = ["ROUNDS", "CASES", "CONTENDERS"])]
    overlays: Option<Vec<String>>,
    /// Measure the throughput between one host and four others, by the number of its threads (root)
    #[arg(long, exclusive = true)]
    threads: bool,
    /// Run only the benches with this word in their name
    word: Option<String>,
}

/// Runs the selected benchmark.
fn run(options: &Options) -> Result<(), String> {
    let word = options.word.as_deref().unwrap_or_default();
    if let Some(args) = &options.overlays {
        overlays::measure(args)
    } else if options.threads {
        threads::measure()
    } else if options.instructions {
        stages::count(word)
    } else {
        stages::time(word)
    }
}
