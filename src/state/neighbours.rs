//! The file with the last known addresses of neighbours.

use std::io;
use std::path::Path;

use tracing::warn;
use weft_peer::state::Neighbours;

use super::private_file;

/// The file in the state directory. `weft reset` deletes it and its temporary file.
const FILE: &str = "neighbours.json";
const TEMP_FILE: &str = ".state-neighbours";

/// Loads the last run's neighbours; none if the file is missing or damaged, since it is only a hint.
pub(crate) fn load(dir: &Path) -> Neighbours {
    let read = private_file::load(dir, FILE)
        .inspect_err(|error| warn!(%error, "{FILE} cannot be read: this host knows no earlier neighbours"));
    read.ok().flatten().unwrap_or_default()
}

pub(crate) fn save(dir: &Path, neighbours: &Neighbours) -> io::Result<()> {
    private_file::save(dir, TEMP_FILE, FILE, neighbours)
}

/// Forgets the neighbours of a former network.
pub(crate) fn forget(dir: &Path) -> io::Result<()> {
    weft_linux::system::files::remove_if_present(&dir.join(FILE))
}

#[cfg(test)]
mod tests {
    use weft_wire::PeerName;

    use super::*;

    #[test]
    fn saved_neighbours_are_loaded_and_a_damaged_file_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(load(dir.path()), Neighbours::new());
        let known = Neighbours::from([(PeerName::from_bytes([2; 6]), "[fd00::1]:6783".parse().unwrap())]);
        save(dir.path(), &known).unwrap();
        assert_eq!(load(dir.path()), known);
        std::fs::write(dir.path().join(FILE), "{\"a\":").unwrap();
        assert_eq!(load(dir.path()), Neighbours::new());
    }
}
