//! `cargo xtask test`: the tests without needs as the user, and then those with needs as root.

use std::path::PathBuf;

use crate::needs::Need;
use crate::step::cargo;
use crate::{built, nextest, own_program, sudo};

/// The list of the namespace tests that cover each feature once.
const FEATURES: &str = "tests/netns/features.txt";

/// The tests that a command line selects. The default is all but the long simulations and the namespace tests, and of
/// the latter those in `tests/netns/features.txt`.
#[derive(Debug, Default, clap::Args)]
#[group(multiple = false)]
pub struct Selection {
    /// Run all namespace tests, and the long simulations
    #[arg(long)]
    all: bool,
    /// Run the tests that have one of these words in their name
    words: Vec<String>,
}

/// Builds and runs the selected tests, and goes on after a failure.
pub(crate) fn run(selection: &Selection) -> Result<(), String> {
    nextest::build("")?;
    let filter = selection.filter()?;
    if nextest::matching(&filter)?.is_empty() {
        return Err("no test has such a name; `cargo xtask docker WORD` runs those with Docker".to_owned());
    }
    let without_needs = nextest::run_without_needs(&filter);
    let with_needs = sudo::step("tests with needs", &own_program()?)
        .args(["test-built"])
        .args(selection.all.then_some("--all"))
        .args(&selection.words)
        .run_untimed();
    without_needs.and(with_needs)
}

/// Runs the selected tests that have needs, without cargo.
pub(crate) fn run_built(selection: &Selection) -> Result<(), String> {
    nextest::run_with_needs(&selection.filter()?)
}

/// Builds weft as the tests do, and returns its path. Naming any test gives the dependencies the features that they
/// have in all tests, so that none is compiled twice.
pub fn program() -> Result<PathBuf, String> {
    cargo("build", "test --locked --no-run --test tidy").run()?;
    built("debug/weft")
}

impl Selection {
    fn filter(&self) -> Result<String, String> {
        if self.all {
            return Ok("all()".to_owned());
        }
        if !self.words.is_empty() {
            return Ok(nextest::filter_of_words(&self.words));
        }
        let simulations = nextest::with_needs("package(=sim)")?;
        let long = simulations.iter().filter(|test| test.needs.contains(&Need::Time));
        let long = nextest::filter_of_names(long.map(|test| test.name.as_str()));
        Ok(format!("(all() - binary_id(=weft::netns) - {long}) | {}", nextest::filter_of_list(FEATURES)?))
    }
}
