//! Whole peers on a simulated network: the main test of weft.
//!
//! Each peer is the one that the product runs (the crate `peer`), with the real switch decision and real sealed packets.
//! What is around it is simulated: clocks that jump from event to event, TCP and UDP that are late, lossy, cut or one-way,
//! disks that are slow or full, kernels that take their time, and crashes. Everything random comes from one seed, so a run
//! can be repeated exactly.
//!
//! * The hosts: `world` has the time and all that is on its way, `peer` one host, and `effects` what its peer wants of it.
//!   `underlay`, `dataplane`, `disk`, `kernel` and `clock` carry that out, and `commands` is the operator.
//! * The checks: `model` has what must be true at any moment, and `settled` what must be true once all is quiet.
//!   `objects`, `policies`, `passwords` and `certificates` each have what an operator does to these, and what must come of it.
//! * The stories that a seed tells: `chaos`, `reclaim`, `decisions`, `operations`, `endpoints`, `rogue`, `stolen`, `paths`,
//!   `kubernetes` and `year`. `broken` tells them with a rule switched off, and `seeds` counts what came of many.
//! * Single stories, as tests: `scenarios`, `sparse`, `liveness`, `clones`, `ephemeral` and `pools`.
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
mod disk;
mod effects;
mod endpoints;
mod ephemeral;
mod handover;
mod kernel;
mod kubernetes;
#[cfg(test)]
mod liveness;
mod model;
mod objects;
mod operations;
mod passwords;
mod paths;
mod peer;
mod policies;
#[cfg(test)]
mod pools;
mod program;
mod reclaim;
mod rogue;
mod scale;
#[cfg(test)]
mod scenarios;
mod seeds;
mod settled;
#[cfg(test)]
mod sparse;
mod stolen;
mod underlay;
mod wires;
mod world;
mod year;

pub use program::run;
