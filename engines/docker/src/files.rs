//! Attaches containers to the network from outside the router, through its API and netlink.
//!
//! The router keeps each container's [record](weft_api::endpoint) and owns the bridge; the process that attaches it creates the
//! interface, in its own namespaces. So anything with a network namespace can be attached, and the router needs no
//! knowledge of Docker.
//!
//! [`attach`] has what any container needs, whatever started it. [`cni`] serves podman, Nomad, containerd and
//! Kubernetes, [`podman`] sets that engine up, and [`docker`] serves Docker.
//! [`docker_client`] is below them all, because any container may be named as Docker names it.
//!
//! Invariant: a command that fails releases everything it acquired.
#![forbid(unsafe_code)]

pub mod attach;
mod calls;
pub mod cni;
pub mod docker;
pub mod docker_client;
pub mod podman;
pub mod rootless;
#[cfg(test)]
mod testing;

use std::io;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use weft_linux::system::files;

pub use attach::find::Container;
pub use attach::target::{ParseTargetError, Target};
pub use docker_client::DockerNames;
pub use weft_api::endpoint::{AddressSpec, ParseAddressError};

/// Returns a function that turns an I/O error into the error "cannot ACTION PATH: CAUSE".
pub(crate) fn io_error_context(action: &str, path: &Path) -> impl FnOnce(io::Error) -> anyhow::Error {
    let what = format!("cannot {action} {}", path.display());
    move |error| anyhow!("{what}: {error}")
}

/// Returns the path with a suffix added to its file name.
pub(crate) fn with_name_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(suffix);
    path.with_file_name(name)
}

/// Reads and parses a JSON file; returns `None` if either step fails.
pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&files::read(path, files::MAX_RECORDS_FILE_SIZE).ok()?).ok()
}

/// Takes the object under a key out of a JSON object. Anything else there, such as Go's `null`, counts as an empty one.
pub(crate) fn take_object(outer: &mut Map<String, Value>, key: &str) -> Map<String, Value> {
    match outer.remove(key) {
        Some(Value::Object(inner)) => inner,
        Some(_) | None => Map::new(),
    }
}
