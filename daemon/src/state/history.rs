//! The file with this host's earlier passwords and its own changes, which it needs when it gets another password.
//!
//! The history is in a separate file, since earlier releases would reject a state file with extra fields.

use std::path::Path;

use tracing::warn;

use super::{History, private_file};

/// The history's file in the state directory. `weft reset` deletes it.
pub(super) const FILE: &str = "history.json";

/// Loads the history, which is empty if the file is missing or damaged, as after restoring a backup of the state alone.
pub(crate) fn load(dir: &Path) -> History {
    let read = private_file::load::<History>(dir, FILE)
        .inspect_err(|error| warn!(%error, "{FILE} cannot be read: it starts empty"));
    read.ok().flatten().unwrap_or_default()
}
