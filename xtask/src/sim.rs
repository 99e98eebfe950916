//! `cargo xtask sim` and `cargo xtask scale`: the simulated cluster of `tests/sim`.

use std::path::PathBuf;

use crate::needs::prepare_for_namespaces;
use crate::step::{Step, cargo};
use crate::{built, install_packages, static_program};

/// The largest cluster that is measured with real routers, which all share one machine.
const MAX_REAL_ROUTERS: u16 = 50;

/// Runs the simulator. In its optimised build, a seed takes less than half as long.
pub(crate) fn run(is_optimised: bool, options: &[String]) -> Result<(), String> {
    let program = if is_optimised { build_optimised_sim() } else { build_sim() }?;
    Step::new("sim", program).args(options).run_untimed()
}

fn build_optimised_sim() -> Result<PathBuf, String> {
    cargo("build of sim", "build --locked --profile sim --package sim").run()?;
    built("sim/sim")
}

/// Builds the simulator. Naming any test gives its dependencies the features that they have in `cargo xtask test`, so
/// that none is compiled twice.
fn build_sim() -> Result<PathBuf, String> {
    cargo("build of sim", "build --workspace --locked --bin sim --test tidy").run()?;
    built("debug/sim")
}

/// Measures clusters of these sizes: all in simulation, and those that fit on one machine also with real routers. The
/// second measurement runs even if the first fails.
pub(crate) fn scale(sizes: &[u16]) -> Result<(), String> {
    let real: Vec<String> = sizes.iter().filter(|size| **size <= MAX_REAL_ROUTERS).map(u16::to_string).collect();
    let simulated = Step::new("simulated", build_optimised_sim()?).args(["scale"]);
    let mut outcomes = vec![simulated.args(sizes.iter().map(u16::to_string)).count_checks()];
    if !real.is_empty() {
        prepare_for_namespaces()?;
        install_packages(&[("iperf3", "iperf3"), ("ping", "iputils-ping")])?;
        let test = cargo("with real routers", "test --workspace --quiet --locked --test scale --");
        outcomes.push(test.env("WEFT_TEST_ROUTER", static_program()?.file).args(&real).count_checks());
    }

    let failed = outcomes.iter().filter(|outcome| outcome.is_err()).count();
    let check_counts: Vec<u64> = outcomes.iter().flatten().copied().collect();
    println!(
        "scale: {} sizes simulated, {} with real routers, {} checks made, {failed} of the two failed",
        sizes.len(),
        real.len(),
        check_counts.iter().sum::<u64>()
    );
    if failed == 0 && check_counts.iter().all(|count| *count > 0) {
        Ok(())
    } else {
        Err("see the lines that say `broken`".into())
    }
}
