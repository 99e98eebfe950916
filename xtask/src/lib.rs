//! The tasks that developers and CI run: `cargo xtask check`, `cargo xtask test`, and the rest.
//!
//! They are written once, in Rust, so that both run the same commands. A task installs the tools that it needs beyond
//! cargo, because a machine that happens to have a tool hides that others lack it.
//!
//! [`Task`] lists them. The public modules also serve the programs in `tests/machines` and `tests/bench`.
#![forbid(unsafe_code)]

pub mod capture;
mod chart;
mod conda;
pub mod debian;
pub mod docker;
pub mod engines;
mod fuzz;
pub mod iperf;
mod kubernetes;
mod lint;
pub mod needs;
pub mod nextest;
mod packages;
mod project;
mod prometheus;
pub mod release;
pub mod released;
mod sim;
pub mod step;
mod sudo;
pub mod suite;
mod task;
pub mod tiers;

use std::path::PathBuf;
use std::process::ExitCode;
use std::thread;

pub use crate::needs::prepare_for_namespaces;
use crate::packages::require_packages;
pub use crate::packages::{install_packages, is_installed, is_root};
use crate::project::own_program;
pub use crate::project::{built, command, command_line, failed_at, lock, project_root, write_file};
use crate::release::Platform;
use crate::step::cargo;
pub use crate::task::Task;

/// Prints a task's error, if it has one, and returns the program's exit code.
pub fn finish(result: Result<(), String>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Builds the static program for this machine.
pub fn static_program() -> Result<release::Program, String> {
    Platform::host()?.program()
}

/// Builds the optimised program, as a user does.
pub fn optimised_program() -> Result<PathBuf, String> {
    cargo("build", "build --release --locked --bin weft").run()?;
    built("release/weft")
}

/// Runs `work` on each item in its own thread, and waits for all. Returns the results, or the first item's error.
pub fn in_parallel<T: Send, R: Send>(
    items: impl IntoIterator<Item = T>,
    work: impl Fn(T) -> Result<R, String> + Sync,
) -> Result<Vec<R>, String> {
    let results: Vec<_> = thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(|| work(item))).collect();
        threads.into_iter().map(|thread| thread.join()).collect()
    });
    results.into_iter().map(|result| result.map_err(|_| "a thread panicked".to_owned())?).collect()
}
