//! The homes of Compose services with data: the hosts whose copies of such a service get clients.

use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use weft_wire::MacAddr;

use crate::Cidr;
use crate::compose::Hosts;

/// A place on one host in which a service keeps data.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Storage {
    /// A volume, by Docker's name for it.
    Volume(String),
    /// A folder of the host.
    Folder(PathBuf),
}

impl fmt::Display for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Volume(name) => write!(f, "the volume {name}"),
            Self::Folder(path) => write!(f, "the folder {}", path.display()),
        }
    }
}

/// All that one host's Docker has of services with data. `PUT /copies` takes this.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopiesReport {
    /// The services with data that have containers here.
    pub copies: Vec<LocalCopy>,
    /// The MACs of all running containers, if there are copies that can be closed.
    pub macs: BTreeSet<MacAddr>,
    /// The storage of this host's recorded copies that no longer exists.
    pub removed: BTreeSet<Storage>,
}

/// The containers that this host has of one service with data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalCopy {
    /// The name of the project.
    pub project: String,
    /// The name of the service in the project's file.
    pub service: String,
    /// The namespace that the containers' labels name, if any.
    pub namespace: Option<String>,
    /// The hosts of the service according to this host's files; none if it is not placed.
    pub placed_on: Hosts,
    /// The storage that the containers can write to, and that no other host sees.
    pub storage: BTreeSet<Storage>,
    /// True if the project runs on Docker alone, and may be a separate one of the same name. Such a copy is never closed.
    pub is_plain: bool,
    /// True if one of the containers has ever been started.
    pub has_run: bool,
    /// True if one of the containers runs. A plain copy leaves this field and the following ones out.
    pub is_running: bool,
    /// The subnets of the containers' networks.
    pub subnets: BTreeSet<Cidr>,
    /// The MACs of the running containers.
    pub macs: BTreeSet<MacAddr>,
}

impl LocalCopy {
    /// Returns whether this is a copy of that service.
    pub fn is_of(&self, project: &str, service: &str) -> bool {
        self.project == project && self.service == service
    }
}

/// One host's data of a service, as the network remembers it. `GET /copies` gives a list of all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct DataCopy {
    /// The name of the project.
    pub project: String,
    /// The name of the service in the project's file.
    pub service: String,
    /// The nickname of the host, or the last one that it had.
    pub host: String,
    /// Whether the copy gets clients.
    pub role: Role,
    /// The storage that the copy had when it last had a container.
    pub storage: BTreeSet<Storage>,
    /// True if a container has run on that storage.
    pub has_run: bool,
    /// True if the project has last run there on Docker alone, so that the copy is not closed whatever its role.
    pub is_plain: bool,
    /// True if the host is the one that answers.
    pub is_local: bool,
    /// True if the host has a scope, so that its word must not hold up other hosts.
    pub scoped: bool,
}

impl DataCopy {
    /// Returns whether this is a copy of that service.
    pub fn is_of(&self, project: &str, service: &str) -> bool {
        self.project == project && self.service == service
    }

    /// Returns whether this copy counts for a project here. The word of a host with a scope counts only on that host.
    pub fn counts_for(&self, project: &str) -> bool {
        self.project == project && (self.is_local || !self.scoped)
    }

    /// Returns whether the host is one of these.
    pub fn is_on(&self, hosts: &Hosts) -> bool {
        hosts.contains(&self.host.to_lowercase())
    }
}

/// The part that one host's data plays for its service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// The copy gets clients.
    Home,
    /// The copy is older than a take on another host. It is closed until it is taken again.
    Former,
    /// Another host was first. The copy is closed until it is taken, or placed beside all homes.
    #[default]
    Second,
}

/// The request of `POST /homes`, which makes this host the home of a service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Take {
    /// The name of the project.
    pub project: String,
    /// The name of the service in the project's file.
    pub service: String,
    /// The hosts of the service according to the project's files. The homes among them stay, if this host is one too.
    #[serde(default)]
    pub placed_on: Hosts,
}
