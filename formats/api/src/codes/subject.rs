//! The things that warnings and problems are about.

use serde::{Deserialize, Serialize};

/// What a problem is about. With the code, it tells the problem from all others.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Subject {
    /// The kind of thing.
    pub kind: SubjectKind,
    /// The thing's name among those of its kind.
    pub name: String,
}

/// A kind of [`Subject`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum SubjectKind {
    /// The routers that report the problem. The name is empty, or that of a part.
    Router,
    /// A host.
    Host,
    /// The connection from a host to another host or to a target.
    Link,
    /// The difference between what hosts know, by its checksum.
    Difference,
    /// An IP address, a MAC address or a subnet.
    Address,
    /// A DNS name.
    Name,
    /// A container.
    Container,
    /// A network of Docker.
    Network,
    /// A Compose project, or `PROJECT/PART`.
    Project,
    /// A policy, service, gateway or name, as in `service web`.
    Object,
    /// A kind of a later release.
    #[serde(other)]
    Other,
}

impl SubjectKind {
    /// Returns the subject of this kind with a name.
    pub fn named(self, name: impl ToString) -> Subject {
        Subject { kind: self, name: name.to_string() }
    }
}
