//! `cargo xtask bench --threads`: the throughput between one host and four others, by `--threads`.
//!
//! All hosts and streams share this machine, so the curve rises only as long as there are idle processors.

use std::path::PathBuf;
use std::process::Command;

use crate::overlays::report::{figure, middle, ratio};
use crate::overlays::shuffled;
use xtask::capture::stdout_of;
use xtask::iperf;
use xtask::{built, in_parallel, install_packages, optimised_program, prepare_for_namespaces, project_root};

const THREADS: [&str; 4] = ["1", "2", "4", "8"];
/// The other hosts' containers.
const OTHER_CONTAINERS: [&str; 4] = ["c2", "c3", "c4", "c5"];
const ROUNDS: usize = 3;

/// Prints the medians of shuffled rounds, and their ratios to one thread.
pub(crate) fn measure() -> Result<(), String> {
    prepare_for_namespaces()?;
    install_packages(&[("iperf3", "iperf3")])?;
    optimised_program()?;
    let mut rates = THREADS.map(|_| [Vec::new(), Vec::new()]);
    for _ in 0..ROUNDS {
        for turn in shuffled(THREADS.len()) {
            let lab = Lab::up(THREADS[turn])?;
            let [sent, received] = &mut rates[turn];
            sent.push(Some(lab.throughput(&[])?));
            received.push(Some(lab.throughput(&["--reverse"])?));
        }
    }
    println!("| `--threads` | sent, Gbit/s | of one thread | received, Gbit/s | of one thread |");
    println!("| --- | --- | --- | --- | --- |");
    for (threads, ours) in THREADS.iter().zip(&rates) {
        let [sent, received] =
            [0, 1].map(|way| format!("{} | {}", figure(middle(&ours[way])), ratio(&ours[way], &rates[0][way])));
        println!("| {threads} | {sent} | {received} |");
    }
    Ok(())
}

/// A lab of five hosts with one container each, which is taken down on drop.
struct Lab {
    program: PathBuf,
    name: String,
}

impl Lab {
    fn up(threads: &str) -> Result<Self, String> {
        let lab = Self { program: built("release/weft")?, name: format!("threads-{}", std::process::id()) };
        let mut up = Command::new(project_root().join("tests/bench/lab-up.sh"));
        stdout_of(up.arg(&lab.program).args([&lab.name, "5", "--threads", threads]))?;
        Ok(lab)
    }

    fn run(&self, verb: &str, args: &[&str]) -> Result<String, String> {
        stdout_of(Command::new(&self.program).args(["lab", verb, "--name", &self.name]).args(args))
    }

    /// Measures the total Gbit/s of parallel streams between the first container and each of the others.
    fn throughput(&self, options: &[&str]) -> Result<f64, String> {
        let rates = in_parallel(OTHER_CONTAINERS, |other| {
            self.run("exec", &[other, "--", "sh", "-c", "iperf3 -s -1 -D; sleep 0.5"])?;
            let client = ["c1", "--", "iperf3", "-f", "m", "-O1", "-t3", "-c", other];
            iperf::received(&self.run("exec", &[&client, options].concat())?)
        })?;
        Ok(rates.iter().sum::<f64>() / 1000.0)
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        let _ = self.run("down", &[]);
    }
}
