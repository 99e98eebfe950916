//! Reads what the folder of a Compose project says about that project.

use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use weft_api::compose::{HOOK_COMMENT, OVERRIDE_FILES, PLACEMENT_FILE, Placement, checksum};
use weft_api::values::decoded_lossy;
use weft_attach::docker_client::Docker;
use weft_attach::docker_client::compose::Replica;
use weft_linux::system::files;

/// The entries of a folder of which one shows that `weft setup compose` has run there.
const SIGNS_OF_SETUP: [&str; 2] = [".weft", "compose.weft.yaml"];

/// The folder from which a project's newest container was created. An older one may have the paths of another.
#[derive(Debug)]
pub(super) struct Checkout {
    pub(super) folder: PathBuf,
    /// The time at which weft's files came into the folder, in Unix seconds, or 0 if that is not known; `None` if the
    /// folder does not have them.
    pub(super) set_up_at: Option<i64>,
    /// True if one of the project's files has the lines that load weft's.
    pub(super) has_hook: bool,
    pub(super) placement: Placement,
    pub(super) file_checksum: Option<String>,
    /// The checksum of the placement, unless that places nothing.
    pub(super) placement_checksum: Option<String>,
}

impl Checkout {
    /// Reads the folder of a project with these containers; `None` if there are none.
    pub(super) fn of<'a>(replicas: impl Iterator<Item = &'a Replica>, host: &HostFiles) -> Option<Self> {
        let Replica { folder, file, .. } = replicas.max_by_key(|replica| replica.created)?;
        let sign = SIGNS_OF_SETUP.iter().find_map(|sign| host.path(&folder.join(sign)).metadata().ok());
        let set_up_at = sign.map(|sign| {
            let age = sign.created().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
            age.map_or(0, |age| age.as_secs().cast_signed())
        });
        let mut hooked = OVERRIDE_FILES.iter().chain(&[".env"]).filter_map(|name| host.read(&folder.join(name)));
        let recorded = host.read(&folder.join(PLACEMENT_FILE));
        let placement = recorded.as_ref().and_then(|text| serde_json::from_str::<Placement>(&decoded_lossy(text)).ok());
        let places_any = placement.as_ref().is_none_or(|all| !all.hosts().is_empty());
        Some(Self {
            folder: folder.clone(),
            set_up_at,
            has_hook: hooked.any(|text| decoded_lossy(&text).contains(HOOK_COMMENT)),
            placement: placement.unwrap_or_default(),
            file_checksum: host.read(file).as_deref().map(checksum),
            placement_checksum: if places_any { recorded.as_deref().map(checksum) } else { None },
        })
    }
}

/// The files of dockerd's host. The plugin may run in a container, while the labels have the paths of that host.
#[derive(Debug, Clone)]
pub(super) struct HostFiles {
    /// The root folder of dockerd; `None` if its process is not visible, so that this process's own has to do.
    root: Option<PathBuf>,
}

impl HostFiles {
    pub(super) fn of(docker: &Docker) -> Self {
        Self { root: docker.process().map(|pid| format!("/proc/{pid}/root").into()) }
    }

    /// Returns the way to a path of the host.
    pub(super) fn path(&self, path: &Path) -> PathBuf {
        match &self.root {
            Some(root) => root.join(path.strip_prefix("/").unwrap_or(path)),
            None => path.to_owned(),
        }
    }

    /// Returns whether the host is known not to have a path.
    pub(super) fn lacks(&self, path: &Path) -> bool {
        // The root goes when dockerd does, so it is looked at last.
        matches!(self.path(path).try_exists(), Ok(false)) && self.root.as_ref().is_some_and(|root| root.exists())
    }

    /// Reads a regular file. An image can bring labels with any path, and reading a pipe or a device might never end.
    fn read(&self, path: &Path) -> Option<Vec<u8>> {
        let path = self.path(path);
        path.metadata().ok().filter(|file| file.is_file() && file.len() > 0)?;
        files::read(path, files::MAX_SETTINGS_FILE_SIZE).ok()
    }
}
