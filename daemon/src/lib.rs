//! The router process: everything that has a clock, a socket or a thread. What to do is decided in `weft_peer`.
//!
//! | module | |
//! | --- | --- |
//! | [`startup`], [`config`] | the order of startup, and the settings checked against each other |
//! | `daemon` | the event loop, which runs the peer, and TCP under its control connections |
//! | [`handover`] | how one router takes over from another |
//! | `http`, `metrics` | the API's server side, and the status page |
//! | [`state`] | what survives a restart |
//! | `resolver` | DNS sockets and upstream servers |
//! | [`kubernetes`] | what the API server says, as input for the peer |
//! | `host` | time, randomness and the machine's identity |
//!
//! This crate parses no arguments and prints no results. The commands of `weft-cli` do that, and call the public items
//! here.
#![forbid(unsafe_code)]

pub mod config;
mod daemon;
pub mod handover;
mod host;
mod http;
pub mod kubernetes;
mod metrics;
mod resolver;
pub mod startup;
pub mod state;

pub use http::frontend::{Frontend, Watch};
