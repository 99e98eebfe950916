//! `cargo xtask bench --threads`: the throughput between one host and four others, by `--threads`.
//!
//! All hosts and streams share this machine, so the curve rises only as long as there are idle processors.

use std::path::PathBuf;
use std::process::Command;

use crate::capture::stdout_of;
use crate::{built, in_parallel, install_packages, iperf, optimised_program, prepare_for_namespaces, project_root};

const THREADS: [&str; 4] = ["1", "2", "4", "8"];
/// The other hosts' containers.
const OTHER_CONTAINERS: [&str; 4] = ["c2", "c3", "c4", "c5"];
const ROUNDS: usize = 3;

/// Prints the medians of interleaved rounds as a table.
pub(crate) fn measure() -> Result<(), String> {
    prepare_for_namespaces()?;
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
        let [sent, received] = [sent, received].map(|rates| iperf::median(rates).unwrap_or_default());
        println!("| {threads} | {sent:.1} | {received:.1} |");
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
