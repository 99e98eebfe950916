//! `cargo xtask bench`: the time that each stage of the data path takes, or its number of instructions, which does not
//! depend on the machine's load.
//!
//! Valgrind counts the instructions. Each bench runs twice, the second time with more rounds, so the difference belongs
//! to the extra rounds alone. Valgrind lacks AVX-512, so sealing is counted as on a processor without it.

use std::process::Output;

use xtask::step::cargo;
use xtask::{install_packages, is_installed};

/// All bench programs, as pairs of package and bench name.
const BENCHES: &[(&str, &str)] = &[("weft-wire", "parse"), ("weft-router", "data_path")];
/// The number of rounds in the first of the two counted runs.
const BASE_ROUNDS: u64 = 100;
/// The number of rounds that the second run adds to the first.
const EXTRA_ROUNDS: u64 = 2000;

/// Times the benches with `filter` in their names.
pub(crate) fn time(filter: &str) -> Result<(), String> {
    for (package, bench) in BENCHES {
        let args = format!("bench --locked --package {package} --bench {bench} -- {filter}");
        cargo("bench", &args).run()?;
    }
    Ok(())
}

/// Counts the instructions of one round of each bench with `filter` in its name.
pub(crate) fn count(filter: &str) -> Result<(), String> {
    install_packages(&[("valgrind", "valgrind")])?;
    if !is_installed("valgrind") {
        return Err("there is no valgrind (Debian's valgrind): install it".into());
    }
    println!("instructions  bench");
    for (package, bench) in BENCHES {
        let bench = Bench { package, bench };
        for name in bench.names(filter)? {
            let base = bench.instructions(&name, BASE_ROUNDS)?;
            let longer = bench.instructions(&name, BASE_ROUNDS + EXTRA_ROUNDS)?;
            println!("{:>12}  {name}", longer.saturating_sub(base) / EXTRA_ROUNDS);
        }
    }
    Ok(())
}

/// A bench program, identified by its package and its name for `cargo bench --bench`.
struct Bench {
    package: &'static str,
    bench: &'static str,
}

impl Bench {
    /// Lists the benches in this program that have `filter` in their names.
    fn names(&self, filter: &str) -> Result<Vec<String>, String> {
        let output = self.run(&[], &["--list", filter])?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        let names = stdout.lines().filter_map(|line| line.strip_suffix(": benchmark"));
        Ok(names.map(str::to_owned).collect())
    }

    /// Counts the instructions of a whole run of one bench with the given number of rounds.
    fn instructions(&self, name: &str, rounds: u64) -> Result<u64, String> {
        let rounds = rounds.to_string();
        let samples = ["--sample-count", "1", "--sample-size", &rounds];
        let args = [&["--exact", name], samples.as_slice()].concat();
        let output = self.run(&["--config", VALGRIND_RUNNER], &args)?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        stderr
            .lines()
            .find_map(|line| line.split_once(" Collected : "))
            .and_then(|(_, count)| count.trim().parse().ok())
            .ok_or_else(|| format!("valgrind has not counted {name}:\n{stderr}"))
    }

    fn run(&self, cargo_args: &[&str], args: &[&str]) -> Result<Output, String> {
        let output = xtask::command("cargo")
            .args(cargo_args)
            .args(["bench", "--locked", "--package", self.package])
            .args(["--bench", self.bench, "--"])
            .args(args)
            .output()
            .map_err(|e| format!("cargo: {e}"))?;
        if output.status.success() {
            Ok(output)
        } else {
            let stderr = String::from_utf8_lossy(&output.stderr);
            Err(format!("{} {args:?} failed:\n{stderr}", self.bench))
        }
    }
}

/// The cargo setting that runs the built program under valgrind.
const VALGRIND_RUNNER: &str = "target.'cfg(all())'.runner = \
    ['valgrind', '--tool=callgrind', '--callgrind-out-file=/dev/null']";
