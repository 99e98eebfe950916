//! `cargo xtask bench --threads`: what one host sends to four others and receives from them, by `--threads`.
//!
//! All hosts and streams share this machine, so the curve rises only as long as there are idle processors.

use std::path::PathBuf;
use std::process::Command;

use crate::debian::finish;
use crate::{built, in_parallel, install_packages, iperf, needs_namespaces, optimised_program};

const THREADS: [&str; 4] = ["1", "2", "4", "8"];
/// The other hosts' containers.
const OTHERS: [&str; 4] = ["c2", "c3", "c4", "c5"];
const ROUNDS: usize = 3;

/// Prints the medians of interleaved rounds as a table.
pub(crate) fn measure() -> Result<(), String> {
    needs_namespaces()?;
    install_packages(&[("iperf3", "iperf3")])?;
    optimised_program()?;
    let mut rows = THREADS.map(|threads| (threads, Vec::new(), Vec::new()));
    for _ in 0..ROUNDS {
        for (threads, sent, received) in &mut rows {
            let lab = Lab::up(threads)?;
            sent.push(lab.throughput(&[])?);
            received.push(lab.throughput(&["--reverse"])?);
        }
    }
    println!("| `--threads` | sent, Gbit/s | received, Gbit/s |\n| --- | --- | --- |");
    for (threads, sent, received) in rows {
        let [sent, received] = [sent, received].map(|all| iperf::median(all).unwrap_or_default());
        println!("| {threads} | {sent:.1} | {received:.1} |");
    }
    Ok(())
}

/// Five hosts with a container each. They go with this value.
struct Lab {
    program: PathBuf,
}

impl Lab {
    fn up(threads: &str) -> Result<Self, String> {
        let lab = Self { program: built("release/weft")? };
        lab.run("up", &["--hosts=5", "--", "--threads", threads])?;
        Ok(lab)
    }

    fn run(&self, verb: &str, words: &[&str]) -> Result<String, String> {
        let name = format!("--name=threads-{}", std::process::id());
        finish(Command::new(&self.program).args(["lab", verb, &name]).args(words))
    }

    /// Gbit/s of one stream between the first container and each of the others, together.
    fn throughput(&self, options: &[&str]) -> Result<f64, String> {
        let rates = in_parallel(OTHERS, |other| {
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
