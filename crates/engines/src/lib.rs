//! Attaches containers to the network from outside the router, by calling `api` and using `net`.
//!
//! The router allocates addresses and names and owns the bridge; the process that attaches a container creates the
//! interface, in its own namespaces. So anything with a network namespace can be attached, and the router needs no
//! knowledge of Docker.
//!
//! [`Target`] and [`AddressSpec`] are what people type; [`find`] turns the first into a
//! [`Container`]; [`runtime`] and [`proxy`] attach what Docker starts, [`cni`] what podman and Kubernetes do; [`network`] is Docker's plugin, which
//! [`managed`] has Docker run for a swarm; [`watch`] follows what Docker does; [`adopt`] takes over what Weave Net attached; [`attach`], [`detach`], [`expose`], [`names`] and [`list`] are one command each.
//!
//! Invariant: a command that fails releases everything it acquired.
#![forbid(unsafe_code)]

pub mod address;
pub mod adopt;
mod archive;
pub mod attach;
mod calls;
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

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::anyhow;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

pub use address::{AddressSpec, ParseAddressError};
pub use docker::DockerNames;
pub use find::Container;
pub use target::{ParseTargetError, Target};

/// Adds the failed action and the file's path to a system error.
pub(crate) fn cannot(action: &str, path: &Path) -> impl FnOnce(io::Error) -> anyhow::Error {
    let what = format!("cannot {action} {}", path.display());
    move |error| anyhow!("{what}: {error}")
}

/// The path with a suffix added to its file name.
pub(crate) fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(suffix);
    path.with_file_name(name)
}

/// The content of a JSON file; none if it cannot be read or parsed.
pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// Takes the object under a key out of a JSON object. Anything else there, such as Go's `null`, counts as an empty one.
pub(crate) fn take_object(outer: &mut Map<String, Value>, key: &str) -> Map<String, Value> {
    match outer.remove(key) {
        Some(Value::Object(inner)) => inner,
        Some(_) | None => Map::new(),
    }
}
