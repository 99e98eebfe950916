//! The command line: arguments, the resulting API calls, and output.
//!
//! [`commands`] has a module for each command, and [`weave`] and [`weave_name`] what scripts for Weave Net need. [`values`]
//! reads flags, variables and the configuration file. [`run()`] runs every command except the long-running `launch`,
//! `proxy` and `lab`.
//!
//! The root package builds its top-level command from [`ClientCommand`], [`LaunchArgs`] and [`GlobalArgs`], adds what
//! only the router knows, and exits with one of the [`exit`] codes.
//!
//! Invariant: standard output carries what was asked for and nothing else, as text or as one JSON
//! value; everything else goes to standard error. A reader that goes away early is no error.
#![forbid(unsafe_code)]

mod caller;
pub mod commands;
mod config_file;
pub mod exit;
pub mod flag_parsers;
mod labels;
mod lookup;
mod output;
pub mod relaunch;
pub mod service;
mod settings;
pub mod status;
mod suggestions;
mod table;
#[cfg(test)]
mod testing;
pub mod values;
pub mod variables;
pub mod weave;
pub mod weave_name;

pub use commands::launch::LaunchArgs;
pub use commands::proxy::ProxyArgs;
pub use commands::{ClientCommand, DebugCommand, GlobalArgs, run};
pub use output::{Output, OutputError, Paint, summary, with_causes};
