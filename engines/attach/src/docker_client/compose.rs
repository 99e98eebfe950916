//! What Docker's list says about a container of a Compose service.

use std::path::PathBuf;

use weft_api::compose::{State, is_of_system};

use super::model::ContainerSummary;
use super::names::{COMPOSE_SERVICE, is_one_off};

/// The label with the name of the Compose project of a container or a network.
pub const PROJECT_LABEL: &str = "com.docker.compose.project";
const FOLDER_LABEL: &str = "com.docker.compose.project.working_dir";
const FILES_LABEL: &str = "com.docker.compose.project.config_files";

/// A container that Compose has created for a service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Replica {
    /// The name of the Compose project.
    pub project: String,
    /// The name of the service in that project.
    pub service: String,
    /// How far the container has come.
    pub state: State,
    /// The time of the container's creation, in Unix seconds.
    pub created: i64,
    /// The project's folder.
    pub folder: PathBuf,
    /// The project's first file.
    pub file: PathBuf,
    /// The places on the host of the volumes and the bind mounts that the container can write to.
    pub written: Vec<PathBuf>,
}

impl Replica {
    /// Reads an item of Docker's list; `None` if it serves no Compose service, or is being removed.
    pub(super) fn parse(summary: &ContainerSummary) -> Option<Self> {
        let labels = &summary.labels;
        if is_one_off(labels) {
            return None;
        }
        let writable = summary.mounts.iter().filter(|mount| mount.is_writable);
        let data =
            writable.filter(|mount| mount.kind == "volume" || mount.kind == "bind" && !is_of_system(&mount.source));
        let mut written: Vec<_> = data.map(|mount| mount.source.clone()).collect();
        written.sort();
        Some(Self {
            project: labels.get(PROJECT_LABEL)?.clone(),
            service: labels.get(COMPOSE_SERVICE)?.clone(),
            state: state_of(summary)?,
            created: summary.created,
            folder: labels.get(FOLDER_LABEL)?.into(),
            file: labels.get(FILES_LABEL)?.split(',').next()?.into(),
            written,
        })
    }
}

/// Reads the state. The list has the details only in texts such as `Up 5 minutes (healthy)` and `Exited (0) 1 hour ago`.
pub(super) fn state_of(summary: &ContainerSummary) -> Option<State> {
    Some(match (summary.state.as_str(), summary.status.split(['(', ')']).nth(1)) {
        ("created", _) => State::Created,
        ("running", Some("health: starting")) => State::Starting,
        ("running", Some("healthy")) => State::Healthy,
        ("running", Some("unhealthy")) => State::Unhealthy,
        ("running", _) => State::Running,
        ("paused", _) => State::Paused,
        ("restarting", _) => State::Restarting,
        ("exited", Some(code)) => State::Exited(code.parse().unwrap_or(u8::MAX)),
        _ => return None,
    })
}
