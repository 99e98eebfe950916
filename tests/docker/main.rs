//! End-to-end tests of weft with real Docker daemons, on up to three simulated hosts with a dockerd each. `engines` has
//! the scenarios that all container engines share. Run by `cargo xtask docker`, which installs what is needed.
//!
//! This target is not part of a plain `cargo test` (`test = false` in `Cargo.toml`), so nothing here ever
//! skips itself: whoever runs it has asked for it, and what is missing is an error.
//!
//! Every scenario brings up a [`support::bed::Bed`] of its own, which goes down with its guard whatever happens; so
//! scenarios may run at once and one that fails leaves the others alone. A new area is a file of its own
//! here with `#[test]` functions.
#![forbid(unsafe_code)]
// clippy allows these only in functions with `#[test]`, but this whole target is test code.
#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout)]

mod absence;
mod bridges;
mod comparison;
mod deployments;
mod discovery;
mod docker_network;
mod engines;
mod example;
mod first_query;
mod gateway_bridge;
mod groups;
mod handover;
mod hardened;
mod isolation;
mod labels;
mod leaving;
mod managers;
mod migrate;
mod names;
mod networks;
mod overhead;
mod placement;
mod plain;
mod policies;
mod policy_paths;
mod projects;
mod reboots;
mod restoration;
mod routers;
mod runtime;
mod services;
mod swarm;
mod traces;
mod weave;
