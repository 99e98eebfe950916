//! What this host remembers of earlier passwords and of its own changes, for when it gets another password.
//!
//! It is in a separate file, since earlier releases would reject a state file with extra fields.

use std::io;
use std::path::Path;

use tracing::warn;

use super::{History, private_file};

/// `weft reset` deletes it.
pub(super) const FILE: &str = "history.json";

/// Loads it; empty if the file is missing or damaged, as after restoring a backup of the state alone.
pub(crate) fn load(dir: &Path) -> History {
    let read: io::Result<Option<History>> = private_file::load(dir, FILE);
    let read = read.inspect_err(|error| warn!(%error, "{FILE} cannot be read: it starts empty"));
    read.ok().flatten().unwrap_or_default()
}
