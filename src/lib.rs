//! The map of the router process: everything that has a clock, a socket or a thread.
//!
//! | module | |
//! | --- | --- |
//! | `launch` | `weft launch`: background or foreground |
//! | `start` | puts the parts together and runs them |
//! | `config` | the arguments, parsed into meaning |
//! | `node` | owns every machine; the event loop |
//! | `event` | what wakes the node, what may be asked of it |
//! | `survey` | the answers of other hosts, waited for |
//! | `streams` | TCP under the control connections |
//! | `host` | bridge, TAP, addresses |
//! | `http` | the API's server side |
//! | `runtime_files`, `socket` | the control socket, and whose a socket is |
//! | `docker_sockets` | whether Docker finds weft |
//! | `kubernetes` | what the API server of a Kubernetes cluster tells |
//! | `run` | what tells the runs of one peer apart |
//! | `program` | this program, started once more |
//! | [`state`] | what survives a restart; `weft state` |
//! | `log` | log lines, written by a thread |
//! | `machine_identity` | whether this is the host the state was written on |
//! | `convert` | between the machines' types and those of the API and the state |
//! | [`plugin`] | `weft plugin`: the socket of Docker's network plugin |
//! | `metrics` | what Prometheus is told |
//! | [`proxy`] | `weft proxy`: Docker's API once more |
//!
//! It is a library only so that `main` and the tests can use it.
#![forbid(unsafe_code)]

mod config;
mod convert;
mod docker_sockets;
mod event;
mod host;
mod http;
mod kubernetes;
pub mod launch;
mod log;
mod machine_identity;
mod metrics;
mod node;
pub mod plugin;
pub mod program;
pub mod proxy;
mod resolver;
mod run;
mod runtime_files;
mod socket;
pub mod start;
pub mod state;
mod status_page;
mod streams;
mod survey;
mod survivors;
mod vxlan;
