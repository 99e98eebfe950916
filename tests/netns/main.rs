//! Tests of the whole product in real network namespaces, through `weft lab`: routers, containers and a virtual LAN
//! behave as on separate machines, and nothing is mocked.
//!
//! Every test brings up its own labs, so tests may run in parallel and a failure does not affect the others. Tasks that
//! must run *inside* a lab (sending unusual frames, capturing on the LAN) are performed by this same test program, see
//! [`helper`].
//!
//! Tests of traffic send `WEFT_TEST_VOLUME` times as much, if that is set.
//!
//! Labs need root, so a plain `cargo test` ignores their tests. `cargo xtask test` runs those of `features.txt`, and
//! with `--all` the others too. A test that bounds time or loss, or that keeps the machine busy, is in a module `timed`.
#![forbid(unsafe_code)]
// Clippy's exceptions for tests apply only to `#[test]` functions, but the helper functions here are test code too.
#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout)]

mod addresses;
mod admission;
mod attacks;
mod commands;
mod engines;
mod frames;
mod helper;
mod host;
mod lab;
mod lifecycle;
mod load;
mod monitoring;
mod names;
mod paths;
mod policy;
mod service;
