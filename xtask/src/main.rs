//! `cargo xtask`: runs one of the project's tasks.

use std::process::ExitCode;

use clap::Parser;
use xtask::Task;

fn main() -> ExitCode {
    xtask::finish(Task::parse().run())
}
