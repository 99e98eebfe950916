//! What this host remembers of earlier passwords and of its own changes, for when it gets another password.
//!
//! It is in a separate file, since earlier releases would reject a state file with extra fields.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use tracing::warn;

use super::{PasswordState, SharedState, private_file};

/// `weft reset` deletes it.
pub(super) const FILE: &str = "history.json";

/// The contents of the file.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct History {
    /// Earlier passwords.
    pub(crate) passwords: PasswordHistory,
    /// The last revision made on this host of each object, by kind and id.
    pub(crate) changes: BTreeMap<String, BTreeMap<String, SharedState>>,
}

/// The passwords that this host has had.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PasswordHistory {
    /// The ids of those that it knew while it had a peer, the latest last.
    pub(crate) used: Vec<String>,
    /// Those that a launch with another password displaced, the latest last.
    pub(crate) displaced: Vec<Displaced>,
}

/// The passwords of a network, set aside in case the launch that displaced them was a mistake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Displaced {
    /// By id.
    pub(crate) passwords: BTreeMap<String, PasswordState>,
    /// Whether the host has had a peer since, which may have been of another network.
    pub(crate) had_peer: bool,
}

impl History {
    /// Loads it; empty if the file is missing or damaged, as after restoring a backup of the state alone.
    pub(crate) fn load(dir: &Path) -> Self {
        let read: io::Result<Option<Self>> = private_file::load(dir, FILE);
        let read =
            read.inspect_err(|error| warn!(%error, "{FILE} cannot be read: it starts empty"));
        read.ok().flatten().unwrap_or_default()
    }
}
