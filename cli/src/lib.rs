//! The command line: arguments, the resulting API calls, and output.
//!
//! [`main`] is the whole program, and exits with one of the [`exit`] codes. [`commands`] has a module for each command,
//! and a folder `weave` for those of Weave Net. `values` reads the command line, `flags` defines
//! those of the router's settings, and `env_file` reads the service's file of variables. The commands that run a router,
//! its plugin or its proxy call `weft_daemon`.
//!
//! Invariant: standard output carries what was asked for and nothing else, as text or as one JSON
//! value; everything else goes to standard error. A closed pipe is not an error.
#![forbid(unsafe_code)]

mod caller;
pub mod commands;
mod env_file;
pub mod exit;
mod flags;
mod labels;
mod lookup;
mod output;
mod program;
pub mod service;
pub mod status;
mod suggestions;
mod table;
#[cfg(test)]
mod testing;
mod values;
pub mod variables;

pub use commands::launch::LaunchArgs;
pub use commands::{ClientCommand, DebugCommand, GlobalArgs, run};
pub use output::{Output, OutputError, Paint, summary, with_causes};
pub use program::main;
