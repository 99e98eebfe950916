//! Attach errors and their remedies.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;
use weft_api::{CallError, Cidr};
use weft_linux::container::attach::AttachError as InterfaceError;

use crate::Target;
use crate::find::FindError;
use crate::target::NETNS_DIR;

/// An error from attaching a container.
#[derive(Debug, Error)]
pub enum AttachError {
    /// The container was not found.
    #[error("{0}")]
    Find(#[from] FindError),
    /// The container exists but is not running.
    #[error("{0} is not running: start it, then attach it")]
    NotRunning(Target),
    /// There is no such network namespace.
    #[error("{}", missing_namespace_message(.0))]
    NoNamespace(PathBuf),
    /// The target shares the host's own network namespace.
    #[error("{0} has the host's own network: give the host an address with `weft attach --host` instead")]
    HostNetwork(Target),
    /// The host's or the container's network namespace cannot be inspected.
    #[error("cannot look at a network namespace: {0}")]
    Namespace(#[source] io::Error),
    /// The router refused, or is not running.
    #[error("{0}")]
    Call(#[from] CallError),
    /// The container's new labels could not be stored, or the policies that select it could not be enforced.
    #[error("cannot attach a container until its labels are stored and any policies apply: {0}")]
    Policies(#[source] CallError),
    /// Labels were given for a container on a Docker network, which takes its labels from Docker.
    #[error(
        "{0} is on a network of Docker's, where policies select it by the labels it was started with: use `docker run --label`"
    )]
    LabelledByDocker(Target),
    /// A bandwidth, given as an option or as a label, is invalid.
    #[error("{0:?} is not a bandwidth: give bits per second, such as 500k, 50M or 1G; at least 8k")]
    Bandwidth(String),
    /// There is no range to allocate from.
    #[error("net:default cannot be allocated: address allocation is switched off, so name each address as A.B.C.D/N")]
    NoAllocation,
    /// The container's interface cannot be created.
    #[error("{0}")]
    Interface(#[from] InterfaceError),
    /// The system provided no random numbers for the interface's MAC address.
    #[error("the system provides no random numbers: {0}")]
    Random(#[from] getrandom::Error),
    /// A name was requested, but DNS is off.
    #[error("the name {0} cannot be registered: DNS is switched off")]
    NoDns(String),
    /// Two interfaces of the container would be in the same subnet.
    #[error(
        "{wanted} and its interface {ifname} on another network are in one subnet, so it could reach only one of them: choose another subnet, as in `net:{free}`"
    )]
    SameSubnet {
        /// The address that the new interface was to get.
        wanted: Cidr,
        /// The name of the existing interface in that subnet.
        ifname: String,
        /// A free subnet to suggest to the user.
        free: Cidr,
    },
    /// The user pressed Ctrl-C.
    #[error("interrupted: nothing was attached")]
    Interrupted,
    /// The router assigned no address before the timeout.
    #[error("no address within {} s: `weft network ranges` on this host says why", .0.as_secs())]
    NoAddressYet(Duration),
}

/// Returns the error message for a missing network namespace, with the command that creates a named one.
fn missing_namespace_message(path: &Path) -> String {
    match path.strip_prefix(NETNS_DIR) {
        Ok(name) => {
            let name = name.display();
            format!("there is no network namespace {name}: `ip netns add {name}` makes one")
        }
        Err(_) => format!("there is no network namespace at {}", path.display()),
    }
}
