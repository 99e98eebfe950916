//! The services of Compose projects: where they belong, and where they run.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Not;
use std::path::Path;

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

/// The file with a project's [`Placement`], relative to the project's folder.
pub const PLACEMENT_FILE: &str = ".weft/placement.json";
/// The names of the override file. Compose loads only the first that exists, whatever the main file is called.
pub const OVERRIDE_FILES: [&str; 4] =
    ["compose.override.yml", "compose.override.yaml", "docker-compose.override.yml", "docker-compose.override.yaml"];
/// The comment in front of the lines that make Compose load weft's files, in the override file or in `.env`.
pub const HOOK_COMMENT: &str = "# Added by `weft setup compose`.";
/// The label with the name of the Compose project of a container or a network.
pub const PROJECT_LABEL: &str = "com.docker.compose.project";
/// The label with the name of the Compose service of a container.
pub const SERVICE_LABEL: &str = "com.docker.compose.service";
/// The label that Compose gives to the containers of a service: `True` for those of `docker compose run`.
const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";
/// The label of a container that runs a step of a service, such as `pre_start`.
const HOOK_LABEL: &str = "com.docker.compose.hook";
/// The label with the version of Compose, which it gives to containers and to the images that it builds.
const VERSION_LABEL: &str = "com.docker.compose.version";
/// The folders that describe a host, and hold no data of an application.
const SYSTEM_FOLDERS: [&str; 8] = ["/dev", "/etc", "/proc", "/run", "/sys", "/var/lib/docker", "/var/log", "/var/run"];

/// The reason why a container has the labels of a Compose service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// The container serves the service.
    Replica,
    /// The container is one of `docker compose run`.
    OneOff,
    /// The container runs a step of the service, such as `pre_start`.
    Hook,
    /// The container has only inherited the labels from an image that Compose has built, and is in no project.
    Inherited,
}

impl Purpose {
    /// Reads a container's labels. A container that has none of Compose's marks counts as a replica.
    pub fn of(labels: &BTreeMap<String, String>) -> Self {
        if labels.contains_key(HOOK_LABEL) {
            return Self::Hook;
        }
        match labels.get(ONE_OFF_LABEL) {
            Some(value) if value == "True" => Self::OneOff,
            None if labels.contains_key(VERSION_LABEL) => Self::Inherited,
            Some(_) | None => Self::Replica,
        }
    }

    /// Returns whether the container has been given all labels of a service without serving it.
    pub const fn is_task(self) -> bool {
        matches!(self, Self::OneOff | Self::Hook)
    }
}

/// Returns the project and the service for which Compose has created a container with these labels.
pub fn created_for(labels: &BTreeMap<String, String>) -> Option<(&String, &String)> {
    if Purpose::of(labels) == Purpose::Inherited {
        return None;
    }
    labels.get(PROJECT_LABEL).zip(labels.get(SERVICE_LABEL))
}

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
    /// True if the containers can write to storage of their host. The router fills this in.
    pub has_data: bool,
    /// True if the service is newer than the placement, which neither gives it hosts nor leaves it without.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_new: bool,
    /// The checksum of the deployment for which the service has last run as a job, if that run has succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completed: Option<JobChecksum>,
    /// The project's bridges that the containers run on, and that weft does not join.
    pub local_networks: BTreeSet<String>,
    /// A checksum of the project's first file, if it can be read.
    pub file: Option<String>,
    /// A checksum of the project's placement, if it has one.
    pub placement: Option<String>,
    /// True if the project's folder has weft's files, but not the lines that make Compose load them.
    #[serde(skip_serializing_if = "Not::not")]
    pub lacks_hook: bool,
    /// True if the containers get no clients, because the host is not the service's home. The router fills in this
    /// field and the following ones.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_closed: bool,
    /// The nickname of the host.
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

    /// Returns whether the service is a job that has succeeded, and whose containers have been removed since.
    pub fn is_pruned_job(&self) -> bool {
        self.containers.is_empty() && self.completed.is_some()
    }

    /// Returns whether the host is one of these.
    pub fn is_on(&self, hosts: &Hosts) -> bool {
        hosts.contains(&self.host.to_lowercase())
    }
}

/// What a job does in one deployment, as checksums that are the same on all hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobChecksum {
    /// The checksum of the job's settings, as Compose resolves them.
    pub settings: String,
    /// The digests that registries have for the job's image; none if the host has not pulled it.
    pub image: BTreeSet<String>,
    /// The checksums of what Git has of the job's folders: by their paths in the container, and under `build` that from
    /// which its image is built.
    pub sources: BTreeMap<String, String>,
}

/// The announcement that Compose is about to run a job on this host. The plugin's `POST /jobs` takes it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRun {
    /// The name of the project.
    pub project: String,
    /// The name of the job's service.
    pub service: String,
    /// What the job is about to do.
    pub checksum: JobChecksum,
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
    /// Docker does not answer, so the container may have ended.
    Unknown,
}

impl State {
    /// Returns whether the container has processes.
    pub const fn is_running(self) -> bool {
        !matches!(self, Self::Created | Self::Restarting | Self::Exited(_) | Self::Unknown)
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
            Self::Unknown => "unknown",
            Self::Exited(code) => return write!(f, "exited({code})"),
        })
    }
}

/// Returns a checksum of a text, whatever its line endings. Hosts compare it, so it must be the same in every release.
pub fn checksum(text: &[u8]) -> String {
    let bytes = Vec::from_iter(text.iter().copied().filter(|byte| *byte != b'\r'));
    format!("{:016x}", SipHasher13::new().hash(&bytes))
}

/// Returns whether a bind mount from this path gives a container a part of the host's system, such as Docker's socket.
/// What is within the folder of its `project` is not, even if that lies below `/etc`.
pub fn is_of_system(source: &Path, project: &Path) -> bool {
    let is_of_project = SYSTEM_FOLDERS.iter().any(|folder| project.starts_with(folder) && project != Path::new(folder))
        && source.starts_with(project);
    source == Path::new("/") || !is_of_project && SYSTEM_FOLDERS.iter().any(|folder| source.starts_with(folder))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_projects_own_folder_is_no_part_of_the_system() {
        for (source, project, expected) in [
            ("/etc/shop/data", "/etc/shop", false),
            ("/etc/ssl", "/etc/shop", true),
            ("/etc/ssl", "/etc", true),
            ("/run/docker.sock", "/", true),
            ("/srv/data", "/etc/shop", false),
        ] {
            assert_eq!(is_of_system(Path::new(source), Path::new(project)), expected, "{source} in {project}");
        }
    }
}
