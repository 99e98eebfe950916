//! The router process: everything that has a clock, a socket or a thread. What to do is decided in `weft_peer`.
//!
//! | module | |
//! | --- | --- |
//! | [`launch`], [`join`], [`restart`], [`env_file`] | the commands that start a router, and the variables of its service |
//! | [`startup`], `config` | the order of startup, and the validated configuration |
//! | `daemon` | the event loop, which runs the peer, and TCP under its control connections |
//! | `handover` | how one router takes over from another |
//! | `http`, `metrics` | the API's server side, and the status page |
//! | [`state`] | what survives a restart |
//! | `resolver` | DNS sockets and upstream servers |
//! | `kubernetes` | what the API server says, as input for the peer |
//! | [`docker`] | the processes that Docker talks to |
//! | [`process`] | this program started once more, and its supervision |
//! | `host`, `log` | time, randomness and the machine's identity; log lines |
//!
//! It is a library only so that `main` and the tests can use it.
#![forbid(unsafe_code)]

mod config;
mod daemon;
pub mod docker;
pub mod env_file;
mod handover;
mod host;
mod http;
pub mod join;
mod kubernetes;
pub mod launch;
mod log;
mod metrics;
pub mod process;
mod resolver;
pub mod restart;
pub mod startup;
pub mod state;
