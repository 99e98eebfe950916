//! Reads dockerd's own files, for the calls during which it cannot be asked.
//!
//! The files are internal to dockerd, so nothing here is an error: what is not found is unknown.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use serde::Deserialize;
use weft_linux::net::netns::NetNs;
use weft_linux::system::file_lease::FileLease;
use weft_linux::system::process;

use crate::files::read_json;
use crate::runtime::record::DockerdRecord;

/// A file that dockerd keeps open, relative to its data folder.
const DATABASE: &str = "volumes/metadata.db";
/// The folder in which runc keeps a folder for each of Docker's containers that has a process.
const RUNC_ROOT: &str = "run/docker/runtime-runc/moby";

/// The folders of a running dockerd, by paths that also work from another mount namespace.
#[derive(Debug, Clone)]
pub(crate) struct Dockerd {
    data: PathBuf,
    runc: PathBuf,
    started_at: SystemTime,
}

/// A container that dockerd is starting.
#[derive(Debug)]
pub(super) struct Starting {
    pub(super) id: String,
    pub(super) record: DockerdRecord,
}

/// The part of runc's `state.json` that leads to the container's namespace.
#[derive(Deserialize)]
struct RuncState {
    init_process_pid: u32,
}

impl Dockerd {
    /// Finds the folders of a process; `None` if it is no dockerd, or not visible.
    pub(crate) fn of(pid: u32) -> Option<Self> {
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
        let database = descriptors.flat_map(|fd| fs::read_link(fd.path())).find(|file| file.ends_with(DATABASE))?;
        let root = PathBuf::from(format!("/proc/{pid}/root"));
        let data = root.join(database.ancestors().nth(2)?.strip_prefix("/").ok()?);
        let after_boot = Duration::from_millis(process::stat(pid)?.starttime * 1000 / procfs::ticks_per_second());
        let started_at = SystemTime::now().checked_sub(weft_linux::uptime().saturating_sub(after_boot))?;
        Some(Self { data, runc: root.join(RUNC_ROOT), started_at })
    }

    /// Returns the folder of a container, which exists as long as the container does.
    pub(super) fn folder(&self, id: &str) -> PathBuf {
        self.data.join("containers").join(id)
    }

    /// Returns the ids of all containers, running or not.
    pub(super) fn containers(&self) -> impl Iterator<Item = String> + use<> {
        let folders = fs::read_dir(self.data.join("containers")).into_iter().flatten().flatten();
        folders.flat_map(|folder| folder.file_name().into_string())
    }

    /// Returns the containers that are starting.
    pub(super) fn starting(&self) -> Vec<Starting> {
        self.containers().filter_map(|id| self.if_starting(id)).collect()
    }

    /// Describes a container if it is starting, and its first process does not run yet.
    ///
    /// From Docker 28 on, a container asks for its addresses while runc holds that process back. Before, it asks between
    /// the mounting of its root and the call of runc, which shows with the usual storage driver. A dockerd that has
    /// crashed leaves both signs behind for good, so only those of the running one count.
    pub(super) fn if_starting(&self, id: String) -> Option<Starting> {
        let of_runc = self.runc.join(&id);
        let is_held_by_runc = self.has_made(&of_runc.join("exec.fifo"));
        if !is_held_by_runc && (of_runc.join("state.json").exists() || !self.has_mounted(&id)) {
            return None;
        }
        let record = DockerdRecord::read(&self.folder(&id), &id)?;
        (is_held_by_runc || !record.is_running).then_some(Starting { id, record })
    }

    /// Keeps dockerd from mounting a container's root, for as long as the result exists.
    pub(super) fn hold_back(&self, id: &str) -> Option<FileLease> {
        FileLease::take(&self.layer_of(id)?.join("lower")).ok()
    }

    /// Returns whether a container is known to be neither running nor starting.
    pub(super) fn is_stopped(&self, id: &str) -> bool {
        self.layer_of(id).is_some_and(|layer| !is_mount_point(&layer.join("merged")))
    }

    /// Opens the network namespace of a starting container, if runc has created it.
    pub(super) fn namespace(&self, container: &Starting) -> Option<NetNs> {
        let state: RuncState = read_json(&self.runc.join(&container.id).join("state.json"))?;
        NetNs::of_pid(state.init_process_pid).ok()
    }

    fn has_mounted(&self, id: &str) -> bool {
        self.layer_of(id).is_some_and(|layer| {
            // The kernel makes this folder anew for each mount.
            is_mount_point(&layer.join("merged")) && self.has_made(&layer.join("work/work"))
        })
    }

    /// Returns whether a file exists, and was written since this dockerd has started.
    fn has_made(&self, file: &Path) -> bool {
        fs::metadata(file).and_then(|file| file.modified()).is_ok_and(|written| written >= self.started_at)
    }

    /// Returns the folder of a container's writable layer, if the storage driver is the usual one.
    fn layer_of(&self, id: &str) -> Option<PathBuf> {
        let name = fs::read_to_string(self.data.join("image/overlay2/layerdb/mounts").join(id).join("mount-id"));
        Some(self.data.join("overlay2").join(name.ok()?))
    }
}

fn is_mount_point(folder: &Path) -> bool {
    let [own, parent] = [folder, &folder.join("..")].map(|path| fs::metadata(path).map(|found| found.dev()));
    matches!((own, parent), (Ok(own), Ok(parent)) if own != parent)
}
