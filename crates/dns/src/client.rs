//! Clients whose Compose project decides what some names mean.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use crate::{Name, NameTable};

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

impl Client {
    /// Returns whether the meaning of a name depends on the client's project, which is not known yet.
    pub(crate) fn must_wait(&self, name: &Name) -> bool {
        matches!(self, Self::Pending(names) if names.contains(name))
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
