//! The command line: arguments, the resulting API calls, and output.
//!
//! [`main`] is the whole program. [`commands`] has a module for each command, `values` reads the command line, and
//! `env_file` reads the service's file of variables. The command that runs a router calls `weft_daemon`, and all print
//! through `weft_terminal`.
#![forbid(unsafe_code)]

pub mod commands;
mod env_file;
mod labels;
mod lookup;
mod program;
pub mod service;
mod suggestions;
mod values;
pub mod variables;

pub use commands::launch::LaunchArgs;
pub use commands::{ClientCommand, DebugCommand, GlobalArgs, run};
pub use program::main;
