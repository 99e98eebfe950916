//! The record needed to roll a migrated host back to Weave Net, in a file beside the router's state.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};
use weft_api::Cidr;
use weft_linux::system::files;
use weft_settings::paths::DEFAULT_STATE_DIR;

use super::boot::Boot;

const FILE: &str = "weave-net.json";

/// Weave Net's setup on this host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// Its router's container.
    pub(super) container: String,
    /// That container's Docker restart policy.
    pub(super) restart: String,
    /// The addresses of the host on its bridge.
    pub(super) exposed: Vec<Cidr>,
    /// The services that were enabled or disabled.
    #[serde(default)]
    pub(super) boot: Boot,
    /// Its programs, which links to weft have replaced.
    #[serde(default)]
    pub(super) programs: Vec<PathBuf>,
}

impl Record {
    pub(super) fn write(&self) -> anyhow::Result<()> {
        let written = || {
            fs::create_dir_all(DEFAULT_STATE_DIR)?;
            files::write(&path(), 0o600, serde_json::to_vec_pretty(self)?.as_slice())
        };
        written().with_context(not_saved)
    }

    /// None if this host was not moved.
    pub(super) fn read() -> anyhow::Result<Option<Self>> {
        let text = match files::read(path(), files::MAX_RECORDS) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.with_context(not_saved)?,
        };
        serde_json::from_slice(&text).with_context(not_saved)
    }

    pub(super) fn remove(&self) -> anyhow::Result<()> {
        fs::remove_file(path()).with_context(not_saved)
    }
}

/// The path of the record.
pub(super) fn path() -> PathBuf {
    Path::new(DEFAULT_STATE_DIR).join(FILE)
}

fn not_saved() -> String {
    format!("cannot keep {} for the way back", path().display())
}
