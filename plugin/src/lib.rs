//! Putting containers on the network, from outside the router: callers of `api` that use `net`.
//!
//! The router gives out addresses and names and owns the bridge; whoever attaches a container makes
//! the interface, in the namespaces where it runs. So attaching works for anything with a network
//! namespace, and the router need not know Docker.
//!
//! [`Target`] and [`AddressSpec`] are what people type; [`find`] turns the first into a
//! [`Container`]; [`runtime`] and [`proxy`] attach what Docker starts, [`cni`] what podman and Kubernetes do; [`network`] is Docker's plugin, which
//! [`managed`] has Docker run for a swarm; [`watch`] follows what Docker does; [`adopt`] takes over what Weave Net attached; [`attach`], [`detach`], [`expose`], [`names`] and [`list`] are one command each.
//!
//! Invariant: a command that fails has given back whatever it was given on the way.
#![forbid(unsafe_code)]

pub mod address;
pub mod adopt;
mod archive;
pub mod attach;
pub mod cni;
pub mod detach;
pub mod docker;
pub mod expose;
pub mod find;
pub mod list;
pub mod managed;
pub mod names;
pub mod network;
mod obtain;
pub mod proxy;
pub mod resolver;
pub mod runtime;
pub mod setup;
pub mod target;
#[cfg(test)]
mod testing;
pub mod watch;

use std::io;
use std::path::Path;

use anyhow::anyhow;

pub use address::{AddressSpec, ParseAddressError};
pub use docker::DockerNames;
pub use find::Container;
pub use target::{ParseTargetError, Target};

/// An error of the system with what could not be done to which file.
pub(crate) fn cannot(action: &str, path: &Path) -> impl FnOnce(io::Error) -> anyhow::Error {
    let what = format!("cannot {action} {}", path.display());
    move |error| anyhow!("{what}: {error}")
}
