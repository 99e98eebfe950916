//! Clients whose Compose project decides what some names mean.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use crate::{Name, NameTable};

/// A local container that is in a project, or may be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Client {
    /// It is in a project.
    Member {
        /// The project, as the label that follows a service's name in `db.PROJECT.weft.local`.
        project: String,
        /// The names that the project has, whether their containers run or not.
        names: Arc<BTreeSet<Name>>,
    },
    /// Its engine is about to report its project, if it has one. Some project has each of these names.
    Pending(Arc<BTreeSet<Name>>),
}

impl Client {
    /// Whether it is too early to say what a name means to this client.
    pub(crate) fn must_wait(&self, name: &Name) -> bool {
        matches!(self, Self::Pending(names) if names.contains(name))
    }

    /// The addresses, possibly none, of a name in the client's project; `None` if that has no such name.
    pub(crate) fn lookup(&self, name: &Name, table: &NameTable) -> Option<Vec<IpAddr>> {
        let Self::Member { project, names } = self else {
            return None;
        };
        let own = table.lookup(&name.within(project)?);
        (!own.is_empty() || names.contains(name)).then_some(own)
    }
}
