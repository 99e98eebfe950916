//! The two files that a migration keeps beside the router's state.
//!
//! The [`WeaveNetRecord`] holds what `back` must restore, and stays for as long as the host runs weft. The [`Journal`]
//! holds what an unfinished step still needs, since the router that it was read from may be gone when the step is run
//! again.
//!
//! Invariant: a step writes the journal before it touches a router or a link, and removes it once its own check has passed.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use weft_api::Cidr;
use weft_linux::system::files;
use weft_settings::paths::DEFAULT_STATE_DIR;
use weft_settings::weave::MIGRATION_JOURNAL;

use super::boot::Boot;
use super::snapshot::{WeaveSnapshot, WeftSnapshot};

const RECORD_FILE: &str = "weave-net.json";

/// Weave Net's setup on this host before the move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct WeaveNetRecord {
    /// The name of the container with Weave Net's router.
    pub(super) container: String,
    /// The Docker restart policy of Weave Net's container.
    pub(super) restart: String,
    /// The addresses of the host on the bridge.
    pub(super) exposed: Vec<Cidr>,
    /// The exposed addresses whose subnets were not masqueraded.
    #[serde(default)]
    pub(super) unmasqueraded: Vec<Cidr>,
    /// The services that were enabled or disabled.
    #[serde(default)]
    pub(super) boot: Boot,
    /// The programs of Weave Net that links to weft have replaced.
    #[serde(default)]
    pub(super) programs: Vec<PathBuf>,
    /// True if `finish` has moved this host, and not `move`.
    #[serde(default)]
    pub(super) is_first_host: bool,
}

/// A step that has begun on this host and has not passed its check yet.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Journal {
    /// `start`: weft is being launched beside Weave Net.
    Start,
    /// `back` on the first host before `finish`: the router beside Weave Net is being removed.
    UndoStart,
    /// `move` or `finish`: weft is replacing Weave Net.
    TakeOver(WeaveSnapshot),
    /// `back` on a host that has moved: Weave Net is replacing weft.
    Back(WeftSnapshot),
}

impl WeaveNetRecord {
    /// Reads the record; returns `None` if this host was not moved.
    pub(super) fn read() -> anyhow::Result<Option<Self>> {
        read(RECORD_FILE)
    }

    pub(super) fn write(&self) -> anyhow::Result<()> {
        write(RECORD_FILE, self)
    }

    pub(super) fn remove() -> anyhow::Result<()> {
        remove(RECORD_FILE)
    }

    pub(super) fn path() -> PathBuf {
        path(RECORD_FILE)
    }
}

impl Journal {
    /// Reads the journal; returns `None` if no step is unfinished.
    pub(super) fn read() -> anyhow::Result<Option<Self>> {
        read(MIGRATION_JOURNAL)
    }

    pub(super) fn write(&self) -> anyhow::Result<()> {
        write(MIGRATION_JOURNAL, self)
    }

    pub(super) fn remove() -> anyhow::Result<()> {
        remove(MIGRATION_JOURNAL)
    }

    /// Returns the sentence that tells the user how to complete the step or take it back.
    pub(super) fn advice(&self) -> String {
        let command = match self {
            Self::Start => "weft migrate start".to_owned(),
            Self::TakeOver(WeaveSnapshot { first_host: Some(target), .. }) => format!("weft migrate move {target}"),
            Self::TakeOver(WeaveSnapshot { first_host: None, .. }) => "weft migrate finish".to_owned(),
            Self::UndoStart | Self::Back(_) => {
                return "This host is half way back to Weave Net: run `weft migrate back` again".to_owned();
            }
        };
        format!("This host is half moved: `{command}` goes on, and `weft migrate back` returns to Weave Net")
    }
}

fn path(file: &str) -> PathBuf {
    Path::new(DEFAULT_STATE_DIR).join(file)
}

fn read<T: DeserializeOwned>(file: &str) -> anyhow::Result<Option<T>> {
    let path = path(file);
    let content = match files::read(&path, files::MAX_RECORDS_FILE_SIZE) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.and_then(|text| serde_json::from_slice(&text).map_err(io::Error::from)),
    };
    content.map(Some).with_context(|| format!("cannot read {}", path.display()))
}

fn write(file: &str, content: &impl Serialize) -> anyhow::Result<()> {
    let path = path(file);
    let text = serde_json::to_vec_pretty(content)?;
    fs::create_dir_all(DEFAULT_STATE_DIR)
        .and_then(|()| files::write(&path, 0o600, text.as_slice()))
        .with_context(|| format!("cannot write {}", path.display()))
}

fn remove(file: &str) -> anyhow::Result<()> {
    let path = path(file);
    files::remove_if_present(&path).with_context(|| format!("cannot remove {}", path.display()))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_of_release_0_2_0_is_read() {
        let released = r#"{"container": "weave", "restart": "always", "exposed": ["10.32.0.1/12"],
            "boot": {"disables_theirs": true, "enables_ours": false}, "programs": ["/usr/local/bin/weave"]}"#;
        let record: WeaveNetRecord = serde_json::from_str(released).unwrap();
        assert_eq!(record.exposed, ["10.32.0.1/12".parse().unwrap()]);
        assert!(record.boot.disables_theirs && record.unmasqueraded.is_empty() && !record.is_first_host);
    }
}
