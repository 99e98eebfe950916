//! A copy of what the state says about this host's containers, beside the control socket.
//!
//! There it lasts as long as the containers do, until the host restarts, and no backup replaces it. So the next router
//! knows them whole, with their labels, whatever became of the state file. It holds no secret.
//!
//! Invariant: it is written before the state file, so it is never the older of the two; or else it is deleted.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use tracing::{debug, warn};
use weft_settings::paths::runtime_copy_beside;
use weft_wire::PeerName;

use super::{State, private_file};

/// The path of the runtime copy, and the peer that writes it.
#[derive(Debug, Clone)]
pub(crate) struct RuntimeCopy {
    path: PathBuf,
    peer: PeerName,
}

#[derive(Serialize, Deserialize)]
struct Contents {
    peer: PeerName,
    state: State,
}

impl RuntimeCopy {
    /// Returns the runtime copy of the router with this control socket and peer name.
    pub(crate) fn new(socket: &Path, peer: PeerName) -> Self {
        let path = runtime_copy_beside(socket);
        Self { path, peer }
    }

    /// Loads the copy, unless there is none or a later run has saved `state` without writing a copy.
    pub(crate) fn load(&self, state: &State) -> Option<State> {
        let contents = match self.read() {
            Ok(contents) => contents,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(error) => {
                warn!(path = %self.path.display(), %error, "the last run's list of containers is not used");
                return None;
            }
        };
        let is_stale = contents.peer == self.peer && contents.state.generation < state.generation;
        (!is_stale).then_some(contents.state)
    }

    fn read(&self) -> io::Result<Contents> {
        let file = File::open(&self.path)?;
        // The control socket may be in a directory such as /tmp.
        if file.metadata()?.uid() != fs::metadata("/proc/self")?.uid() {
            return Err(io::Error::other("another user put it there"));
        }
        Ok(serde_json::from_reader(io::BufReader::new(file))?)
    }

    /// Replaces the copy. The router works without one, so a failure is only logged.
    pub(super) fn save(&self, state: &State) {
        if let Err(error) = self.write(state) {
            debug!(path = %self.path.display(), %error, "cannot write the list of containers");
            let _ = fs::remove_file(&self.path);
        }
    }

    fn write(&self, state: &State) -> io::Result<()> {
        let state = State {
            format: state.format,
            generation: state.generation,
            pools: state.pools.clone(),
            names: state.names.clone(),
            exposed: state.exposed.clone(),
            bindings: state.bindings.clone(),
            networks: state.networks.clone(),
            policies: state.policies.clone(),
            operator_labels: state.operator_labels.clone(),
            engine_labels: state.engine_labels.clone(),
            attachments: state.attachments.clone(),
            ..State::default()
        };
        let path = std::path::absolute(&self.path)?;
        let dir = path.parent().unwrap_or(&path);
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        DirBuilder::new().recursive(true).mode(0o755).create(dir)?;
        let peer = self.peer;
        let text = serde_json::to_vec(&Contents { peer, state })?;
        private_file::replace_unsynced(&File::open(dir)?, &format!(".{name}.new"), &name, &text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copy_has_no_secret_and_is_ignored_after_a_later_run_of_the_same_peer() {
        let dir = tempfile::TempDir::new().unwrap();
        let copy_of = |peer: &str| RuntimeCopy::new(&dir.path().join("weft.sock"), peer.parse().unwrap());
        let own = copy_of("02:00:00:00:00:01");
        let other = copy_of("02:00:00:00:00:02");
        let run = |generation| State { generation, secret: "5ec7e7".to_owned(), ..State::default() };
        own.save(&run(7));
        assert_eq!(own.load(&run(7)).unwrap().secret, "");
        assert!(own.load(&run(6)).is_some() && other.load(&run(8)).is_some());
        assert_eq!(own.load(&run(8)), None);
        fs::write(&own.path, "{").unwrap();
        assert_eq!(own.load(&run(7)), None);
    }
}
