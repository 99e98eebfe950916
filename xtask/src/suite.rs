//! `cargo xtask test`: a plain `cargo test`, and then the tests that it ignores for what they need.
//!
//! The second half is a task of its own, `test-built`, which needs no cargo. It can thus run under `sudo`, and on an
//! emulated machine.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::{env, fs, thread};

use crate::needs::Need;
use crate::runner::{self, TEST_THREADS};
use crate::step::cargo;
use crate::test_list::{self, Test};
use crate::{built, failed_at, own_program, sudo, write_file};

/// The list of the namespace tests that cover each feature once.
const FEATURES: &str = "tests/netns/features.txt";
/// The file in the target folder with cargo's messages about the test programs.
pub(crate) const BUILD_MESSAGES: &str = "test-programs.json";
/// The number of tests that run side by side beyond one per processor, since they mostly wait.
const EXTRA_JOBS: usize = 6;

/// The tests that a command line selects. The default is all but the long simulations and the namespace tests, and of
/// the latter the [`FEATURES`].
#[derive(Debug, Default, clap::Args)]
#[group(multiple = false)]
pub(crate) struct Selection {
    /// Run the other namespace tests instead, except the long ones
    #[arg(long)]
    rest: bool,
    /// Run all tests, and the long repetitions
    #[arg(long)]
    long: bool,
    /// Run the tests that `cargo test` ignores and that have one of these words in their name
    words: Vec<String>,
}

/// Builds and runs the selected tests, and goes on after a failure.
pub(crate) fn run(selection: &Selection) -> Result<(), String> {
    write_file(&built(BUILD_MESSAGES)?, test_list::build("")?)?;
    let plain = if selection.rest || !selection.words.is_empty() { Ok(()) } else { run_plain() };
    let with_needs = sudo::step("tests with needs", &own_program()?)
        .args(["test-built"])
        .args(selection.rest.then_some("--rest"))
        .args(selection.long.then_some("--long"))
        .args(&selection.words)
        .run_untimed();
    plain.and(with_needs)
}

fn run_plain() -> Result<(), String> {
    let threads = env::var(TEST_THREADS).unwrap_or_else(|_| jobs().to_string());
    cargo("tests without needs", "test --locked --no-fail-fast --quiet").env(TEST_THREADS, threads).run()
}

/// Runs the selected tests that have needs, with the programs that [`BUILD_MESSAGES`] names.
pub(crate) fn run_built(selection: &Selection) -> Result<(), String> {
    let path = built(BUILD_MESSAGES)?;
    let mut tests = Vec::new();
    for program in test_list::programs(&fs::read_to_string(&path).map_err(failed_at(&path))?) {
        tests.extend(program.tests()?.into_iter().filter(|test| !test.needs.is_empty()));
    }
    runner::run(selection.choose(tests)?, jobs(), Vec::new())
}

/// Builds weft as the tests do, and returns its path. Naming any test gives the dependencies the features that they
/// have in all tests, so that none is compiled twice.
pub(crate) fn program() -> Result<PathBuf, String> {
    cargo("build", "test --locked --no-run --test tidy").run()?;
    built("debug/weft")
}

fn jobs() -> usize {
    thread::available_parallelism().map_or(1, NonZeroUsize::get) + EXTRA_JOBS
}

impl Selection {
    fn choose(&self, tests: Vec<Test>) -> Result<Vec<Test>, String> {
        if self.long {
            return Ok(tests);
        }
        if !self.words.is_empty() {
            return Ok(tests.into_iter().filter(|test| test.matches(&self.words)).collect());
        }
        let (features, mut others) = test_list::split_by_list(tests, FEATURES)?;
        if self.rest {
            others.retain(|test| test.program.name == "netns" && !test.matches(&["::long::"]));
            return Ok(others);
        }
        others.retain(|test| test.program.name != "netns" && !test.needs.contains(&Need::Time));
        Ok(features.into_iter().chain(others).collect())
    }
}
