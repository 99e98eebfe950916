//! Whole peers on a simulated network: the main test of weft.
//!
//! Each peer is the one that the product runs (the crate `peer`), with the real switch decision and real sealed
//! packets. What is around it is simulated: clocks that jump from event to event, TCP and UDP that are late, lossy, cut
//! or one-way, disks that are slow or full, kernels that take their time, and crashes. Everything random comes from one
//! seed, so a run can be repeated exactly.
//!
//! * The hosts: `world` has the clock and the event queue, `peer` one host, and `effects` carries out a peer's effects
//!   on `underlay`, `dataplane`, `disk`, `kernel` and `clock`. `commands` plays the operator.
//! * The checks: `model` has the invariants that hold at any moment, and `settled` those that hold once faults have
//!   stopped. `objects`, `policies`, `passwords` and `certificates` each have an operator's actions and the checks of
//!   their results.
//! * The *stories*, which are random scenarios generated from a seed: `stories` has the table of all. `broken` runs
//!   them with a rule switched off, and `seeds` runs many seeds and counts the results.
//! * Fixed scenarios, as tests: `scenarios`, `sparse`, `liveness`, `clones`, `declared`, `pools` and `operator`.
//!
//! Hosts and containers are identified by their indices, which are called `n` and `c` throughout.
//!
//! `cargo xtask sim` runs many more seeds than the tests do, or one of them alone.
#![forbid(unsafe_code)]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::wildcard_enum_match_arm,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "all of this is test"
)]

mod broken;
mod certificates;
mod chaos;
mod clock;
#[cfg(test)]
mod clones;
mod commands;
mod dataplane;
mod decisions;
#[cfg(test)]
mod declared;
#[cfg(test)]
mod discovery;
mod disk;
mod effects;
mod endpoints;
mod ephemeral;
mod floods;
mod handover;
mod homes;
mod kernel;
mod kubernetes;
mod lines;
#[cfg(test)]
mod liveness;
mod model;
mod objects;
mod operations;
#[cfg(test)]
mod operator;
mod pairing;
mod passwords;
mod paths;
mod peer;
mod plans;
mod plugin;
mod policies;
#[cfg(test)]
mod pools;
mod production;
mod program;
mod reclaim;
mod reuse;
mod rogue;
mod scale;
#[cfg(test)]
mod scenarios;
mod seeds;
mod settled;
#[cfg(test)]
mod sparse;
mod stolen;
mod stories;
mod underlay;
mod wires;
mod world;
mod year;

fn main() -> std::process::ExitCode {
    program::run()
}
