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
use weft_linux::system::process::stat_field;

use crate::Target;
use crate::docker_client::{Docker, DockerError, DockerNames};

/// Something with a network namespace.
#[derive(Debug)]
pub struct Container {
    /// What its addresses and names are filed under.
    pub id: ContainerId,
    /// Its network namespace; none if it does not run any more.
    pub ns: Option<NetNs>,
    /// What Docker calls it, if it is one of Docker's.
    pub docker: Option<DockerNames>,
}

/// Why a container is not found.
#[derive(Debug, Error)]
pub enum FindError {
    /// No such process.
    #[error("there is no process {0}")]
    NoProcess(u32),
    /// Its namespace cannot be opened.
    #[error("cannot open the network namespace of {target}: {source}")]
    Open {
        /// Whose.
        target: String,
        /// What the system says.
        source: io::Error,
    },
    /// The query to Docker failed.
    #[error("{0}")]
    Docker(#[from] DockerError),
    /// The path or name is not one we can keep.
    #[error("{0}")]
    Id(#[from] ContainerIdError),
}

impl Container {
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

    /// Finds the container an id was made for; none if it is gone, or was never a container.
    pub async fn of_id(id: &ContainerId, docker: Option<&Docker>) -> Option<Self> {
        if let Some(path) = Owner::Namespace.key(id.as_str()) {
            return by_path(Path::new(path)).ok();
        }
        if let Some((pid, _)) = process_of(id) {
            return by_pid(pid).ok().filter(|found| found.id == *id);
        }
        by_docker(docker?, id.as_str()).await.ok()
    }

    /// Whether an id was made for a process of this number, at whatever time it ran.
    pub fn is_of_pid(id: &ContainerId, pid: u32) -> bool {
        process_of(id).is_some_and(|(number, _)| number == pid)
    }
}

/// Whether the process or namespace that an id was made for is gone; not if that cannot be seen.
pub fn has_ended(id: &ContainerId) -> bool {
    let is_missing = |path: &Path| {
        let found = fs::symlink_metadata(path);
        found.is_err_and(|error| error.kind() == ErrorKind::NotFound)
    };
    if let Some(path) = Owner::Namespace.key(id.as_str()) {
        return is_missing(Path::new(path));
    }
    let Some((pid, start)) = process_of(id) else {
        return false;
    };
    let process = PathBuf::from(format!("/proc/{pid}"));
    match fs::read_to_string(process.join("stat")) {
        Ok(stat) => is_zombie(&stat) || start_time(&stat).is_some_and(|found| found != start),
        // Without /proc all would seem to be gone.
        Err(_) => is_missing(&process) && !is_missing(Path::new("/proc/self")),
    }
}

/// The number and the start time of the process that an id was made for.
pub(super) fn process_of(id: &ContainerId) -> Option<(u32, u64)> {
    let (pid, start) = Owner::Process.key(id.as_str())?.split_once('-')?;
    Some((pid.parse().ok()?, start.parse().ok()?))
}

fn by_pid(pid: u32) -> Result<Container, FindError> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).map_err(|_| FindError::NoProcess(pid))?;
    let start = start_time(&stat).ok_or(FindError::NoProcess(pid))?;
    let ns = NetNs::of_pid(pid).map_err(|source| FindError::Open { target: format!("process {pid}"), source })?;
    Ok(Container { id: Owner::Process.id(&format!("{pid}-{start}"))?, ns: Some(ns), docker: None })
}

fn by_path(path: &Path) -> Result<Container, FindError> {
    let path = settled(path);
    let id = Owner::Namespace.id(&path.display().to_string())?;
    let ns = match NetNs::open(&path) {
        Ok(ns) => Some(ns),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(source) => {
            let target = path.display().to_string();
            return Err(FindError::Open { target, source });
        }
    };
    Ok(Container { id, ns, docker: None })
}

/// Finds a container of Docker's by its name or id.
pub(crate) async fn by_docker(docker: &Docker, name: &str) -> Result<Container, FindError> {
    let found = docker.inspect(name).await?;
    let ns = match found.pid {
        Some(pid) => Some(NetNs::of_pid(pid).map_err(|source| FindError::Open { target: name.to_owned(), source })?),
        None => None,
    };
    Ok(Container { id: found.id, ns, docker: Some(found.names) })
}

/// The path with links in its directory resolved, so that `/var/run` and `/run` give one id. The last
/// part stays: a link in `/proc` leads to no path.
fn settled(path: &Path) -> PathBuf {
    let dir = path.parent().and_then(|dir| fs::canonicalize(dir).ok());
    match (dir, path.file_name()) {
        (Some(dir), Some(name)) => dir.join(name),
        (None, _) | (_, None) => path.to_owned(),
    }
}

/// When a process started, in clock ticks after the system did.
fn start_time(stat: &str) -> Option<u64> {
    stat_field(stat, 22)
}

/// Whether a process has ended, and its parent has not asked for its exit code: then it has no namespaces any more.
fn is_zombie(stat: &str) -> bool {
    matches!(stat_field(stat, 3), Some('Z' | 'X'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_told_from_a_later_one_of_its_number() {
        let us = std::process::id();
        let found = by_pid(us).unwrap();
        assert!(found.id.as_str().starts_with(&format!("pid-{us}-")));
        assert_eq!(by_pid(us).unwrap().id, found.id);
        assert!(Container::is_of_pid(&found.id, us));
        assert!(!Container::is_of_pid(&found.id, us + 1));
        assert!(!Container::is_of_pid(&ContainerId::expose(), us));
    }

    #[test]
    fn what_is_gone_is_told_from_what_runs_and_from_what_others_look_after() {
        let id = |text: &str| ContainerId::new(text).unwrap();
        let us = by_pid(std::process::id()).unwrap().id;
        assert!(!has_ended(&us));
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
    async fn an_id_leads_back_to_its_container_only() {
        let found = by_pid(std::process::id()).unwrap();
        assert!(Container::of_id(&found.id, None).await.is_some());
        let earlier = format!("pid-{}-1", std::process::id());
        let earlier = ContainerId::new(earlier).unwrap();
        assert!(Container::of_id(&earlier, None).await.is_none());
        assert!(Container::of_id(&ContainerId::expose(), None).await.is_none());
    }

    #[test]
    fn the_start_time_is_found_behind_any_program_name() {
        let fields: Vec<String> = (3..=40).map(|n| n.to_string()).collect();
        let stat = format!("17 (a) b (c) {}", fields.join(" "));
        assert_eq!(start_time(&stat), Some(22));
        assert_eq!(start_time("17 (cut"), None);
        assert_eq!(start_time("17 (cut) S 1"), None);
        assert!(is_zombie("17 (a) b) Z 1") && !is_zombie("17 (a) Z) S 1"));
    }

    #[test]
    fn a_missing_process_is_an_error_and_a_missing_path_is_a_gone_container() {
        assert!(matches!(by_pid(u32::MAX), Err(FindError::NoProcess(_))));
        let gone = by_path(Path::new("/var/run/../run/netns/none-such")).unwrap();
        assert!(gone.ns.is_none());
    }

    #[test]
    fn two_ways_to_one_path_give_one_id() {
        let dir = tempfile::TempDir::new().unwrap();
        let real = dir.path().join("real");
        fs::create_dir(&real).unwrap();
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&real, &link).unwrap();
        assert_eq!(settled(&link.join("c1")), settled(&real.join("c1")));
        let ns = Path::new("/proc/self/ns/net");
        assert!(by_path(ns).unwrap().ns.is_some());
    }
}
