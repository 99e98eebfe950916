//! The command line: arguments, the resulting API calls, and output.
//!
//! [`args`], [`launch`] and [`proxy`] define the arguments, which [`values`] parses. [`run()`] runs every command
//! except the long-running `launch` and `proxy`. [`status`] formats the report for `weft status`, [`check`] turns the
//! status of all hosts into the output of `weft check`, and [`template`] fills in `weft report --format`.
//!
//! The root package builds its top-level command from [`ClientCommand`], [`LaunchArgs`] and [`GlobalArgs`], adds what
//! only the router knows, and exits with one of the [`exit`] codes.
//!
//! Invariant: standard output carries what was asked for and nothing else, as text or as one JSON
//! value; everything else goes to standard error. A reader that goes away early is no error.
#![forbid(unsafe_code)]

pub mod args;
mod attaching;
mod bundle;
mod caller;
mod capture;
pub mod check;
pub mod commands;
mod config_file;
pub mod diagnosis;
mod dns_options;
mod docker;
pub mod examples;
pub mod exit;
pub mod flag_parsers;
mod frames;
mod gateway;
pub mod greeting;
mod labels;
pub mod launch;
mod migrate;
mod operands;
mod output;
pub mod passwords;
mod ping;
mod policy;
pub mod proxy;
mod reset;
mod revocation;
mod run;
mod service;
mod settings;
mod setup;
pub mod status;
mod stopping;
mod suggestions;
pub mod template;
#[cfg(test)]
mod testing;
pub mod topology;
mod trace;
pub mod values;
pub mod variables;
pub mod watch;
pub mod weave;
pub mod weave_name;

pub use args::{ClientCommand, GlobalArgs};
pub use launch::LaunchArgs;
pub use output::{Output, OutputError, Paint, with_causes};
pub use proxy::ProxyArgs;
pub use run::run;
