//! Shared support for the tests that run real programs.
//!
//! | module | contents |
//! | --- | --- |
//! | [`lab`] | hosts and containers in network namespaces, made by `weft lab` |
//! | [`bed`] | hosts with a real dockerd each |
//! | [`tasks`] | servers, clients and floods that a [`Helper`] runs inside a host or a container |
//! | [`programs`] | the paths of the program under test, of earlier releases and of tools |
//! | [`api_server`], [`api_objects`] | a stand-in for the API server of Kubernetes |
//! | [`iptables`] | an `iptables` that is slow or fails |
//! | [`policy_cases`], [`policy_model`] | network policies with their expected verdicts, and a plain model of their meaning |
//!
//! Nothing here skips a test: whatever is missing is a panic. `cargo xtask test` decides which tests can run.
#![forbid(unsafe_code)]
#![allow(clippy::unwrap_used, clippy::panic, clippy::print_stdout, reason = "a test fails by panicking")]

pub mod api_objects;
pub mod api_server;
pub mod bed;
mod command;
mod helper;
pub mod iptables;
pub mod lab;
pub mod policy_cases;
pub mod policy_model;
pub mod programs;
pub mod tasks;
mod wait;

pub use command::{Outcome, finish, is_root, run, run_within, signal, words};
pub use helper::{Helper, volume};
pub use wait::{ensure, eventually, in_time};
