//! The clients for which names resolve in their own way: by their Compose project, or without the outside.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{Name, NameTable};

/// The local containers for which names resolve in their own way, by their addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Clients {
    /// The containers that are in a Compose project, or may be.
    pub projects: BTreeMap<IpAddr, Client>,
    /// The containers that are not known to have a way to the outside.
    pub outside: BTreeMap<IpAddr, Outside>,
}

/// The reason why a client's queries are not forwarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outside {
    /// The client's engine is about to report whether it may reach the outside.
    Unknown,
    /// The client may not reach the outside, and its queries would be a channel to it.
    Closed,
}

/// A local container that is in a Compose project, or may turn out to be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Client {
    /// The container is in a project.
    Member {
        /// The project, as the label that follows a service's name in `db.PROJECT.weft.local`.
        project: String,
        /// The names that the project has, whether their containers run or not.
        names: Arc<BTreeSet<Name>>,
    },
    /// The container's engine is about to report its project, if it has one. The set holds the names of all projects.
    Pending(Arc<BTreeSet<Name>>),
}

/// A container's interface to one of weft's Docker networks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// The first address of the interface.
    pub address: IpAddr,
    /// The name of the Docker network in lower case, once it is known.
    pub network: Option<String>,
    /// True on a project network, whose clients get no container that they share no network with.
    pub is_of_project: bool,
}

impl Client {
    /// Returns whether the meaning of a name depends on the client's project, which is not known yet.
    pub(crate) fn must_wait(&self, name: &Name, table: &NameTable) -> bool {
        matches!(self, Self::Pending(names) if names.contains(name) || table.is_declared(name))
    }

    /// Returns the addresses, possibly none, of a name in the client's project; `None` if the project has no such name.
    pub(crate) fn lookup(&self, name: &Name, table: &NameTable) -> Option<Vec<IpAddr>> {
        let Self::Member { project, names } = self else {
            return None;
        };
        let addresses = table.lookup(&name.within(project)?);
        if addresses.is_empty() && !names.contains(name) {
            return None;
        }
        Some(addresses)
    }
}
