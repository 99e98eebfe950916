//! The router process: everything that has a clock, a socket or a thread. What to do is decided in `weft_peer`.
//!
//! | module | |
//! | --- | --- |
//! | [`launch`], [`start`], `config` | `weft launch`: the arguments, the order of startup, background or foreground |
//! | [`env_file`] | the variables of the service, from `/etc/default/weft` |
//! | [`restart`], `handover`, `revival` | `weft restart`, how one router takes over from another, and the start after a crash |
//! | `daemon` | the event loop, which runs the peer, and TCP under its control connections |
//! | `http`, `metrics` | the API's server side, and the status page |
//! | `inspection` | what this host sees of a container, for `weft trace` |
//! | [`state`], `survivors`, `machine_identity` | what survives a restart; `weft state` |
//! | `resolver` | DNS sockets and upstream servers |
//! | `kubernetes` | what the API server says, as input for the peer |
//! | [`plugin`], [`proxy`], `docker_sockets`, `scope` | the processes that Docker talks to |
//! | `listeners`, `runtime_files`, `socket` | the ports, the control socket, and whose a socket is |
//! | `log`, `clock`, `random`, [`program`] | log lines, time, randomness, and this program started once more |
//!
//! It is a library only so that `main` and the tests can use it.
#![forbid(unsafe_code)]

mod adoption;
mod clock;
mod config;
mod daemon;
mod docker_sockets;
pub mod env_file;
mod handover;
mod http;
mod inspection;
pub mod join;
mod kubernetes;
pub mod launch;
mod listeners;
mod log;
mod machine_identity;
mod metrics;
pub mod plugin;
pub mod program;
pub mod proxy;
mod random;
mod resolver;
pub mod restart;
mod revival;
mod runtime_files;
mod scope;
mod socket;
pub mod start;
pub mod state;
mod survivors;
