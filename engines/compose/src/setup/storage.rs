//! The storage of a project of which each host has its own, and the services that see the same files in it.
//!
//! Paths are compared as they are written. A symbolic link on this machine says nothing about the hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};
use std::{cmp, fmt};

use weft_api::compose::is_of_system;

use super::project::Project;
use super::service::{Mount, Service};

/// The mounts of local storage that a project has.
#[derive(Debug)]
pub(super) struct Storage<'a> {
    mounts: Vec<LocalMount<'a>>,
    /// The ties between services.
    pub(super) ties: Vec<Tie<'a>>,
    /// The ties between a job, which is the first user, and a service.
    pub(super) ties_of_jobs: Vec<Tie<'a>>,
}

/// Local storage that two services or jobs see, and that one of them writes to.
#[derive(Debug)]
pub(super) struct Tie<'a> {
    pub(super) users: [&'a str; 2],
    /// The name of the storage in messages.
    pub(super) storage: String,
}

#[derive(Debug)]
struct LocalMount<'a> {
    /// The name of the service or the job.
    user: &'a str,
    mount: &'a Mount,
    source: Source,
}

/// The place on a host that a mount leads to.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// A volume that belongs to one container.
    Anonymous,
    /// A volume, by Docker's name for it.
    Volume(String),
    /// An absolute path.
    Path(PathBuf),
}

impl<'a> Storage<'a> {
    /// Finds the mounts that lie outside the `shared` storage, which has the form of `Placement::shared`.
    pub(super) fn new(project: &'a Project, shared: &BTreeSet<String>) -> Self {
        let shared = Vec::from_iter(shared.iter().map(|name| Source::named(project, name)));
        let mounts = local_mounts(project, &project.services, &shared);
        let of_jobs = local_mounts(project, &project.jobs, &shared);
        Self { ties: ties(&mounts, &mounts), ties_of_jobs: ties(&of_jobs, &mounts), mounts }
    }

    /// Returns whether a service can write to a local volume or folder.
    pub(super) fn has_data(&self, service: &str) -> bool {
        self.mounts.iter().any(|local| local.user == service && !local.mount.read_only && !local.mount.is_file())
    }

    /// Returns whether a service has data, or sees what another one writes.
    pub(super) fn sees_data(&self, service: &str) -> bool {
        self.has_data(service) || self.ties.iter().any(|tie| tie.users.contains(&service))
    }
}

fn local_mounts<'a>(project: &Project, users: &'a BTreeMap<String, Service>, shared: &[Source]) -> Vec<LocalMount<'a>> {
    let mut mounts = Vec::new();
    for (user, service) in users {
        for mount in &service.volumes {
            if let Some(source) = Source::of(project, mount)
                && !shared.iter().any(|shared| shared.contains(&source))
            {
                mounts.push(LocalMount { user, mount, source });
            }
        }
    }
    mounts
}

fn ties<'a>(mounts: &[LocalMount<'a>], others: &[LocalMount<'a>]) -> Vec<Tie<'a>> {
    mounts.iter().flat_map(|one| others.iter().filter_map(|other| one.tie_with(other))).collect()
}

impl<'a> LocalMount<'a> {
    fn tie_with(&self, other: &Self) -> Option<Tie<'a>> {
        if self.user == other.user || (self.mount.read_only && other.mount.read_only) {
            return None;
        }
        let inner = match (self.source.contains(&other.source), other.source.contains(&self.source)) {
            (false, false) => return None,
            (true, false) => other,
            (false, true) => self,
            // Both orders of a pair must give the same name.
            (true, true) => cmp::min_by_key(self, other, |local| &local.mount.source),
        };
        Some(Tie { users: [self.user, other.user], storage: inner.to_string() })
    }
}

impl fmt::Display for LocalMount<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.mount.kind == "volume" { "volume" } else { "path" };
        write!(f, "the {kind} {}", self.mount.source)
    }
}

impl Source {
    /// Returns the source of a mount; `None` if the project's files show that it has no data of one host.
    pub(super) fn of(project: &Project, mount: &Mount) -> Option<Self> {
        match mount.kind.as_str() {
            "bind" if !is_of_system(Path::new(&mount.source), &project.directory) => {
                Some(Self::path(project, &mount.source))
            }
            "volume" if mount.source.is_empty() => Some(Self::Anonymous),
            "volume" if project.volumes.get(&mount.source).is_none_or(|volume| volume.is_local()) => {
                Some(Self::volume(project, &mount.source))
            }
            _ => None,
        }
    }

    /// Returns the source that an item of `Placement::shared` names.
    pub(super) fn named(project: &Project, name: &str) -> Self {
        if name.contains('/') { Self::path(project, name) } else { Self::volume(project, name) }
    }

    /// Returns whether all files of the other source are in this one.
    pub(super) fn contains(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Volume(name), Self::Volume(other)) => name == other,
            (Self::Path(path), Self::Path(other)) => other.starts_with(path),
            _ => false,
        }
    }

    fn volume(project: &Project, key: &str) -> Self {
        let Some(volume) = project.volumes.get(key) else {
            return Self::Volume(key.to_owned());
        };
        let mut definitions = project.volumes.values().filter(|other| other.name == volume.name);
        match definitions.find_map(|definition| definition.bound_path()) {
            Some(path) => Self::path(project, path),
            None => Self::Volume(volume.name.clone()),
        }
    }

    fn path(project: &Project, path: &str) -> Self {
        Self::Path(absolute(&project.directory, path))
    }
}

/// Returns a path as Compose resolves it from a folder, which takes out `..` without following links.
pub(super) fn absolute(folder: &Path, path: impl AsRef<Path>) -> PathBuf {
    let mut resolved = PathBuf::new();
    for component in folder.join(path).components() {
        if component == Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(component);
        }
    }
    resolved
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn services_are_tied_if_they_see_the_same_files_and_one_of_them_writes() {
        for (db, backup, tie) in [
            ("/shop/data/db", "/shop/data:ro", Some("the path /shop/data/db")),
            ("/shop/data", "/shop/data/db/dump.sql:ro", Some("the path /shop/data/db/dump.sql")),
            ("/shop/data", "/shop/logs/../data/:ro", Some("the path /shop/data")),
            ("/shop/data", "/shop/database", None),
            ("/shop/settings:ro", "/shop:ro", None),
            ("/var/log/db", "/var/log", None),
            ("data", "alias:ro", Some("the volume alias")),
            ("data", "bound", None),
            ("bound", "/srv:ro", Some("the volume bound")),
            ("", "", None),
        ] {
            let project = project(db, backup);
            let ties = Storage::new(&project, &BTreeSet::new()).ties;
            let named = BTreeSet::from_iter(ties.iter().map(|tie| tie.storage.as_str()));
            assert_eq!(named, BTreeSet::from_iter(tie), "{db} and {backup}");
        }
    }

    #[test]
    fn shared_storage_ties_nothing_and_is_no_data_of_one_host() {
        for (mount, shared) in [("data", "data"), ("data", "alias"), ("/shop/data/db", "./data"), ("bound", "/srv")] {
            let project = project(mount, mount);
            assert!(Storage::new(&project, &BTreeSet::new()).has_data("db"));
            let storage = Storage::new(&project, &[shared.to_owned()].into());
            assert!(storage.ties.is_empty() && !storage.sees_data("db"), "{mount} in {shared}");
        }
    }

    /// Returns a project in which two services have one mount each, given as `SOURCE` or `SOURCE:ro`.
    fn project(db: &str, backup: &str) -> Project {
        let [db, backup] = [db, backup].map(|text| {
            let kind = if text.starts_with('/') { "bind" } else { "volume" };
            let mount =
                json!({ "type": kind, "source": text.trim_end_matches(":ro"), "read_only": text.ends_with(":ro") });
            json!({ "volumes": [mount] })
        });
        let volumes = json!({
            "data": { "name": "rows" },
            "alias": { "name": "rows" },
            "bound": { "name": "shop_bound", "driver_opts": { "type": "none", "o": "rw,bind", "device": "/srv/db" } },
        });
        let project = json!({ "services": { "db": db, "backup": backup }, "volumes": volumes });
        Project { directory: "/shop".into(), ..serde_json::from_value(project).unwrap() }
    }
}
