//! Resolves user input to a container: a stable id and an open network namespace.
//!
//! Addresses and names are keyed by the id, so it must not change during the container's life or be reused afterwards.
//! It is Docker's own id; for a process, its PID and start time, since PIDs are reused; for a namespace, its path, so
//! that one recreated under the same name gets its address back.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use thiserror::Error;
use weft_api::endpoint::Owner;
use weft_api::{ContainerId, ContainerIdError};
use weft_linux::net::netns::NetNs;
use weft_linux::system::process::stat;

use crate::docker_client::{Docker, DockerError, DockerNames};
use crate::target::{Target, process_of};

/// Anything that can be attached: a Docker container, a process or a network namespace.
#[derive(Debug)]
pub struct AttachableContainer {
    /// The id under which the router records the container's addresses and names.
    pub id: ContainerId,
    /// The container's network namespace; `None` if the container is no longer running.
    pub ns: Option<NetNs>,
    /// The container's Docker names; `None` unless it is a Docker container.
    pub docker: Option<DockerNames>,
}

/// An error from resolving a [`Target`] to a container.
#[derive(Debug, Error)]
pub enum FindError {
    /// No such process.
    #[error("there is no process {0}")]
    NoProcess(u32),
    /// The container's network namespace cannot be opened.
    #[error("cannot open the network namespace of {target}: {source}")]
    Open {
        /// The container's name, process or namespace path.
        target: String,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The query to Docker failed.
    #[error("{0}")]
    Docker(#[from] DockerError),
    /// The path or name is not valid in a container id.
    #[error("{0}")]
    Id(#[from] ContainerIdError),
}

impl AttachableContainer {
    /// Resolves a target. A Docker container or namespace path that is gone is returned without a namespace, so that
    /// its resources can still be freed.
    ///
    /// # Errors
    /// There is no such process or container, or its namespace cannot be opened.
    pub async fn find(target: &Target) -> Result<Self, FindError> {
        match target {
            Target::Pid(pid) => by_pid(*pid),
            Target::NetNs(path) => by_path(path),
            Target::Docker(name) => by_docker(&Docker::open().await?, name).await,
        }
    }

    /// Finds the container with this id. Returns `None` if it is gone, or if the id is not a container's.
    pub async fn of_id(id: &ContainerId, docker: Option<&Docker>) -> Option<Self> {
        if let Some(path) = Owner::Namespace.key(id.as_str()) {
            return by_path(Path::new(path)).ok();
        }
        if let Some((pid, _)) = process_of(id) {
            return by_pid(pid).ok().filter(|found| found.id == *id);
        }
        by_docker(docker?, id.as_str()).await.ok()
    }

    /// Returns whether the id belongs to a process with this PID, whatever its start time.
    pub fn is_of_pid(id: &ContainerId, pid: u32) -> bool {
        process_of(id).is_some_and(|(number, _)| number == pid)
    }
}

/// Returns whether the process or namespace with this id is known to be gone. False if that cannot be determined.
pub fn has_ended(id: &ContainerId) -> bool {
    if let Some(path) = Owner::Namespace.key(id.as_str()) {
        return is_missing(Path::new(path));
    }
    let Some((pid, start)) = process_of(id) else {
        return false;
    };
    match stat(pid) {
        // A process that has exited but was not reaped has no namespaces.
        Some(stat) => matches!(stat.state, 'Z' | 'X') || stat.starttime != start,
        // Without /proc, every process would seem to be gone.
        None => is_missing(Path::new(&format!("/proc/{pid}"))) && !is_missing(Path::new("/proc/self")),
    }
}

fn is_missing(path: &Path) -> bool {
    fs::symlink_metadata(path).is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

fn by_pid(pid: u32) -> Result<AttachableContainer, FindError> {
    let start = stat(pid).ok_or(FindError::NoProcess(pid))?.starttime;
    let ns = NetNs::of_pid(pid).map_err(|source| FindError::Open { target: format!("process {pid}"), source })?;
    Ok(AttachableContainer { id: Owner::Process.id(&format!("{pid}-{start}"))?, ns: Some(ns), docker: None })
}

fn by_path(path: &Path) -> Result<AttachableContainer, FindError> {
    let path = with_canonical_dir(path);
    let id = Owner::Namespace.id(&path.display().to_string())?;
    let ns = match NetNs::open(&path) {
        Ok(ns) => Some(ns),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(source) => {
            let target = path.display().to_string();
            return Err(FindError::Open { target, source });
        }
    };
    Ok(AttachableContainer { id, ns, docker: None })
}

/// Finds a Docker container by its name or id.
pub async fn by_docker(docker: &Docker, name: &str) -> Result<AttachableContainer, FindError> {
    let found = docker.inspect(name).await?;
    let ns = match found.pid {
        Some(pid) => Some(NetNs::of_pid(pid).map_err(|source| FindError::Open { target: name.to_owned(), source })?),
        None => None,
    };
    Ok(AttachableContainer { id: found.id, ns, docker: Some(found.names) })
}

/// Resolves symbolic links in the path's directory, so that `/var/run` and `/run` give the same id. The last component
/// stays, because a namespace link in `/proc` leads to no path.
fn with_canonical_dir(path: &Path) -> PathBuf {
    let dir = path.parent().and_then(|dir| fs::canonicalize(dir).ok());
    match (dir, path.file_name()) {
        (Some(dir), Some(name)) => dir.join(name),
        (None, _) | (_, None) => path.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_of_a_process_is_stable_and_matches_only_its_pid() {
        let own = std::process::id();
        let found = by_pid(own).unwrap();
        assert!(found.id.as_str().starts_with(&format!("pid-{own}-")));
        assert_eq!(by_pid(own).unwrap().id, found.id);
        assert!(AttachableContainer::is_of_pid(&found.id, own));
        assert!(!AttachableContainer::is_of_pid(&found.id, own + 1));
        assert!(!AttachableContainer::is_of_pid(&ContainerId::expose(), own));
    }

    #[test]
    fn only_exited_processes_and_missing_namespaces_have_ended() {
        let id = |text: &str| ContainerId::new(text).unwrap();
        let own = by_pid(std::process::id()).unwrap().id;
        assert!(!has_ended(&own));
        let earlier = format!("pid-{}-1", std::process::id());
        for gone in [earlier.as_str(), "pid-4000000001-5"] {
            assert!(has_ended(&id(gone)), "{gone}");
        }
        let gone = id("netns:/run/netns/none-such");
        assert!(has_ended(&gone));
        for other in ["netns:/proc/self/ns/net", "pid-x", "weft:expose", "cni:a"] {
            assert!(!has_ended(&id(other)), "{other}");
        }
    }

    #[tokio::test]
    async fn an_id_finds_its_process_but_not_a_later_one_with_the_same_pid() {
        let found = by_pid(std::process::id()).unwrap();
        assert!(AttachableContainer::of_id(&found.id, None).await.is_some());
        let earlier = format!("pid-{}-1", std::process::id());
        let earlier = ContainerId::new(earlier).unwrap();
        assert!(AttachableContainer::of_id(&earlier, None).await.is_none());
        assert!(AttachableContainer::of_id(&ContainerId::expose(), None).await.is_none());
    }

    #[test]
    fn a_missing_process_is_an_error_and_a_missing_path_is_a_gone_container() {
        assert!(matches!(by_pid(u32::MAX), Err(FindError::NoProcess(_))));
        let gone = by_path(Path::new("/var/run/../run/netns/none-such")).unwrap();
        assert!(gone.ns.is_none());
    }

    #[test]
    fn symlinked_directories_resolve_to_the_same_namespace_path() {
        let dir = tempfile::TempDir::new().unwrap();
        let real = dir.path().join("real");
        fs::create_dir(&real).unwrap();
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&real, &link).unwrap();
        assert_eq!(with_canonical_dir(&link.join("c1")), with_canonical_dir(&real.join("c1")));
        let ns = Path::new("/proc/self/ns/net");
        assert!(by_path(ns).unwrap().ns.is_some());
    }
}
