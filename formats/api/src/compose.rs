//! The services of Compose projects: where they belong, and where they run.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// The file with a project's [`Placement`], relative to the project's folder.
pub const PLACEMENT_FILE: &str = ".weft/placement.json";
/// The folders that describe a host, and hold no data of an application.
const SYSTEM_FOLDERS: [&str; 8] = ["/dev", "/etc", "/proc", "/run", "/sys", "/var/lib/docker", "/var/log", "/var/run"];

/// The nicknames of hosts, in lower case.
pub type Hosts = BTreeSet<String>;

/// The hosts of a project's services. A service that has none runs wherever Compose is run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Placement {
    /// The hosts that `--place` has given.
    pub given: BTreeMap<String, Hosts>,
    /// The hosts that follow from a constraint, or from what a service shares with another.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub derived: BTreeMap<String, Hosts>,
    /// The services that get the discovery socket in place of Docker's.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub discovery: BTreeSet<String>,
    /// The storage that all hosts share, as `--shared` has declared it: volumes by their names in the project's file,
    /// and folders by their paths, which begin with `./` within the project's folder and with `/` outside it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub shared: BTreeSet<String>,
    /// The services that the setup has left without hosts; `None` if the release that wrote the file did not list them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unplaced: Option<BTreeSet<String>>,
}

impl Placement {
    /// Returns the hosts of a service, if it is placed.
    pub fn hosts_of(&self, service: &str) -> Option<&Hosts> {
        self.given.get(service).or(self.derived.get(service))
    }

    /// Returns the hosts of all services.
    pub fn hosts(&self) -> BTreeSet<&str> {
        self.given.values().chain(self.derived.values()).flatten().map(String::as_str).collect()
    }
}

/// The containers that one host has of a Compose service. `/compose-services` takes and gives lists of these.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ComposeService {
    /// The name of the project.
    pub project: String,
    /// The name of the service in the project's file.
    pub service: String,
    /// The state of each container, by its name.
    pub containers: BTreeMap<String, State>,
    /// The hosts of the service according to this host's files; `None` if it is not placed.
    pub placed_on: Option<Hosts>,
    /// True if the containers can write to a volume, or to a folder of the host.
    pub has_data: bool,
    /// The project's bridges that the containers run on, and that weft does not join.
    pub local_networks: BTreeSet<String>,
    /// A checksum of the project's first file, if it can be read.
    pub file: Option<String>,
    /// A checksum of the project's placement, if it has one.
    pub placement: Option<String>,
    /// The nickname of the host. The router that answers fills in this field and the following ones.
    pub host: String,
    /// True if the host is unreachable, so that this is the last known state.
    pub down: bool,
    /// True if the host has a scope, so that its word must not hold up other hosts.
    pub scoped: bool,
}

impl ComposeService {
    /// Returns whether the host is up and runs a container of the service.
    pub fn is_running(&self) -> bool {
        !self.down && self.containers.values().any(|state| state.is_running())
    }

    /// Returns whether the host is one of these.
    pub fn is_on(&self, hosts: &Hosts) -> bool {
        hosts.contains(&self.host.to_lowercase())
    }
}

/// The state of a container, with the result of its health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum State {
    /// The container has never been started.
    Created,
    /// The container runs, and has no health check.
    Running,
    /// The container runs, and its health check has no result yet.
    Starting,
    /// The container passes its health check.
    Healthy,
    /// The container fails its health check.
    Unhealthy,
    /// The container is paused.
    Paused,
    /// The container has ended, and Docker will start it again.
    Restarting,
    /// The container has ended with this exit code.
    Exited(u8),
}

impl State {
    /// Returns whether the container has processes.
    pub const fn is_running(self) -> bool {
        !matches!(self, Self::Created | Self::Restarting | Self::Exited(_))
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Created => "created",
            Self::Running => "running",
            Self::Starting => "starting",
            Self::Healthy => "healthy",
            Self::Unhealthy => "unhealthy",
            Self::Paused => "paused",
            Self::Restarting => "restarting",
            Self::Exited(code) => return write!(f, "exited({code})"),
        })
    }
}

/// Returns whether a bind mount from this path gives a container a part of the host's system, such as Docker's socket.
pub fn is_of_system(source: &Path) -> bool {
    source == Path::new("/") || SYSTEM_FOLDERS.iter().any(|folder| source.starts_with(folder))
}
