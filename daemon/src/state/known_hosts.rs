//! The file with what this host last knew of the others.

use std::io;
use std::path::{Path, PathBuf};

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tracing::{debug, warn};
use weft_peer::state::KnownHosts;

use super::private_file;

/// The file in the state directory. `weft reset` deletes it and its temporary file.
const FILE: &str = "neighbours.json";
const TEMP_FILE: &str = ".state-neighbours";

/// Loads the hosts of the last run; none if the file is missing or damaged, since it is only a hint.
pub(crate) fn load(dir: &Path) -> KnownHosts {
    let read = private_file::load(dir, FILE)
        .inspect_err(|error| warn!(%error, "{FILE} cannot be read: this host knows no earlier neighbours"));
    read.ok().flatten().unwrap_or_default()
}

/// Starts a task that saves the latest value that is sent to it, one write at a time.
pub(crate) fn spawn_writer(dir: PathBuf) -> watch::Sender<KnownHosts> {
    let (sender, mut latest) = watch::channel(KnownHosts::new());
    tokio::spawn(async move {
        while latest.changed().await.is_ok() {
            let (dir, hosts) = (dir.clone(), latest.borrow_and_update().clone());
            if let Ok(Err(error)) = spawn_blocking(move || private_file::save(&dir, TEMP_FILE, FILE, &hosts)).await {
                debug!(%error, "the other hosts are not remembered");
            }
        }
    });
    sender
}

/// Forgets the hosts of a former network.
pub(crate) fn forget(dir: &Path) -> io::Result<()> {
    weft_linux::system::files::remove_if_present(&dir.join(FILE))
}

#[cfg(test)]
mod tests {
    use weft_peer::state::KnownHost;
    use weft_wire::PeerName;

    use super::*;

    #[test]
    fn the_file_is_loaded_and_a_damaged_one_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(load(dir.path()), KnownHosts::new());
        let host = KnownHost { addresses: vec!["[fd00::1]:6783".parse().unwrap()], ..KnownHost::default() };
        let known = KnownHosts::from([(PeerName::from_bytes([2; 6]), host)]);
        let current = serde_json::to_string(&known).unwrap();
        for (text, expected) in [(current.as_str(), &known), ("{", &KnownHosts::new())] {
            std::fs::write(dir.path().join(FILE), text).unwrap();
            assert_eq!(load(dir.path()), *expected, "{text}");
        }
    }
}
