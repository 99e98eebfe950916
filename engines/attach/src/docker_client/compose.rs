//! What Docker says about a container of a Compose service.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::SystemTime;

use weft_api::compose::{Purpose, State, created_for, is_of_system};
use weft_api::home::Storage;
use weft_api::policy::NAMESPACE_LABEL;

use super::call::escape;
use super::model::{ContainerDetails, ContainerSummary, Image};
use super::{Docker, DockerError};

const FOLDER_LABEL: &str = "com.docker.compose.project.working_dir";
const FILES_LABEL: &str = "com.docker.compose.project.config_files";

/// A container that Compose has created for a service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Replica {
    /// The name of the Compose project.
    pub project: String,
    /// The name of the service in that project.
    pub service: String,
    /// The namespace that the container's labels name, if any.
    pub namespace: Option<String>,
    /// True for a container of `docker compose run`.
    pub is_one_off: bool,
    /// How far the container has come.
    pub state: State,
    /// The time of the container's creation, in Unix seconds.
    pub created: i64,
    /// The project's folder.
    pub folder: PathBuf,
    /// The project's first file.
    pub file: PathBuf,
    /// The volumes and the paths of the host that the container can write to.
    pub written: Vec<Storage>,
}

impl Replica {
    /// Reads an item of Docker's list; `None` if it serves no Compose service, or is being removed.
    pub(super) fn parse(summary: &ContainerSummary) -> Option<Self> {
        let labels = &summary.labels;
        let (project, service) = created_for(labels)?;
        let purpose = Purpose::of(labels);
        if purpose == Purpose::Hook {
            return None;
        }
        let folder = PathBuf::from(labels.get(FOLDER_LABEL)?);
        let writable = summary.mounts.iter().filter(|mount| mount.is_writable);
        let mut written = Vec::from_iter(writable.filter_map(|mount| match mount.kind.as_str() {
            "volume" => Some(Storage::Volume(mount.name.clone())),
            "bind" if !is_of_system(&mount.source, &folder) => Some(Storage::Folder(mount.source.clone())),
            _ => None,
        }));
        written.sort();
        Some(Self {
            project: project.clone(),
            service: service.clone(),
            namespace: labels.get(NAMESPACE_LABEL).cloned(),
            is_one_off: purpose == Purpose::OneOff,
            state: state_of(summary)?,
            created: summary.created,
            folder,
            file: labels.get(FILES_LABEL)?.split(',').next()?.into(),
            written,
        })
    }
}

impl Docker {
    /// Returns the time at which a container was last started, if that run has ended with success.
    pub async fn start_of_success(&self, container: &str) -> Result<Option<SystemTime>, DockerError> {
        let details = self.details(container).find::<ContainerDetails>().await?;
        let state = details.and_then(|found| found.state).filter(|state| !state.running && state.exit_code == 0);
        Ok(state.and_then(|state| humantime::parse_rfc3339(&state.started_at).ok()))
    }

    /// Returns the digests under which registries have an image; none if it does not exist.
    pub async fn image_digests(&self, image: &str) -> Result<BTreeSet<String>, DockerError> {
        let found = self.get(&format!("/images/{}/json", escape(image))).find::<Image>().await?;
        let named = found.into_iter().flat_map(|image| image.digests);
        Ok(named.filter_map(|named| Some(named.split_once('@')?.1.to_owned())).collect())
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
