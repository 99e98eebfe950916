//! Attach errors and their remedies.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;
use weft_api::{CallError, Cidr};
use weft_linux::container::attach::AttachError as InterfaceError;

use crate::Target;
use crate::attach::find::FindError;
use crate::attach::target::NETNS_DIR;

/// Why a container is not attached.
#[derive(Debug, Error)]
pub enum AttachError {
    /// It is not found.
    #[error("{0}")]
    Find(#[from] FindError),
    /// It is found, but does not run.
    #[error("{0} is not running: start it, then attach it")]
    NotRunning(Target),
    /// There is no such network namespace.
    #[error("{}", missing(.0))]
    NoNamespace(PathBuf),
    /// It is this host itself.
    #[error("{0} has the host's own network: give the host an address with `weft attach --host` instead")]
    HostNetwork(Target),
    /// A network namespace, the host's or the container's, cannot be looked at.
    #[error("cannot look at a network namespace: {0}")]
    Namespace(#[source] io::Error),
    /// The router refused, or is not running.
    #[error("{0}")]
    Call(#[from] CallError),
    /// Its new labels could not be stored, or the policies that select it could not be enforced.
    #[error("cannot attach a container until its labels are stored and any policies apply: {0}")]
    Policies(#[source] CallError),
    /// Its interface takes its labels from Docker.
    #[error(
        "{0} is on a network of Docker's, where policies select it by the labels it was started with: use `docker run --label`"
    )]
    LabelledByDocker(Target),
    /// Its bandwidth label is invalid.
    #[error("{0:?} is not a bandwidth: give bits per second, such as 500k, 50M or 1G; at least 8k")]
    Bandwidth(String),
    /// There is no range to allocate from.
    #[error("net:default cannot be allocated: address allocation is switched off, so name each address as A.B.C.D/N")]
    NoAllocation,
    /// The interface cannot be made.
    #[error("{0}")]
    Interface(#[from] InterfaceError),
    /// There is no MAC for it.
    #[error("the system provides no random numbers: {0}")]
    Random(#[from] getrandom::Error),
    /// A name was requested, but DNS is off.
    #[error("the name {0} cannot be registered: DNS is switched off")]
    NoDns(String),
    /// Two of its interfaces would be in the same subnet.
    #[error(
        "{wanted} and its interface {ifname} on another network are in one subnet, so it could reach only one of them: choose another subnet, as in `net:{free}`"
    )]
    SameSubnet {
        /// The address it was to get.
        wanted: Cidr,
        /// The interface that is there.
        ifname: String,
        /// A subnet that would do.
        free: Cidr,
    },
    /// The user pressed Ctrl-C.
    #[error("interrupted: nothing was attached")]
    Interrupted,
    /// There was no address in time.
    #[error("no address within {} s: `weft network ranges` on this host says why", .0.as_secs())]
    NoAddressYet(Duration),
}

/// What to do about a network namespace that is not there.
fn missing(path: &Path) -> String {
    match path.strip_prefix(NETNS_DIR) {
        Ok(name) => {
            let name = name.display();
            format!("there is no network namespace {name}: `ip netns add {name}` makes one")
        }
        Err(_) => format!("there is no network namespace at {}", path.display()),
    }
}
