//! Tells the storage that all hosts share from that of one host.

use std::collections::BTreeMap;
use std::path::Path;

use weft_linux::system::files::is_on_network_file_system;

use super::call::escape;
use super::model::Volume;
use super::{Docker, DockerError};

/// The types of mounts whose data all hosts share.
const NETWORK_FILE_SYSTEMS: [&str; 6] = ["nfs", "nfs4", "cifs", "smb3", "ceph", "glusterfs"];

impl Docker {
    /// Returns the volume with this name, if it exists.
    pub async fn volume(&self, name: &str) -> Result<Option<Volume>, DockerError> {
        Ok(self.get(&format!("/volumes/{}", escape(name))).find().await?)
    }
}

impl Volume {
    /// Returns whether all hosts have the same data in the volume. A driver that does not say so is not believed.
    pub fn is_shared(&self) -> bool {
        self.scope == "global" || mounts_network_file_system(&self.options)
    }
}

/// Returns whether a volume with these options has the same data on all hosts.
pub fn mounts_network_file_system(options: &BTreeMap<String, String>) -> bool {
    options.get("type").is_some_and(|kind| NETWORK_FILE_SYSTEMS.contains(&kind.as_str()))
}

/// Returns whether a folder has the same data on all hosts. One that does not exist yet counts as its parent does.
pub fn is_shared_folder(path: &Path) -> bool {
    path.ancestors().find(|folder| folder.exists()).is_some_and(is_on_network_file_system)
}
