//! dockerd's configuration as it was before setup, kept beside it until `--undo`.
//!
//! The backup that each write leaves is no substitute: the second write replaces it.

use std::path::Path;

use serde_json::{Map, Value};
use weft_linux::system::files::remove_if_present;

use super::file::File;
use crate::files::{io_error_context, with_name_suffix};

const SUFFIX: &str = ".weft-original";

/// Loads the saved original of a configuration. Returns `None` if there was no file, or setup ran in a release that
/// kept none.
pub(super) fn load(config: &Path) -> Option<File> {
    File::open(&with_name_suffix(config, SUFFIX)).ok().filter(|original| original.json.is_some())
}

/// Keeps a configuration, as it was when it was opened, as the original.
pub(super) fn save(config: &File) -> anyhow::Result<()> {
    match config.json {
        Some(_) => config.put(&with_name_suffix(&config.path, SUFFIX), &config.before),
        None => remove(&config.path),
    }
}

/// Deletes the original of a configuration, if there is one.
pub(super) fn remove(config: &Path) -> anyhow::Result<()> {
    let path = with_name_suffix(config, SUFFIX);
    remove_if_present(&path).map_err(io_error_context("delete", &path))
}

/// Returns whether two configurations are equal, treating an empty list or object like a missing key.
pub(super) fn is_equivalent(one: &Map<String, Value>, other: &Map<String, Value>) -> bool {
    is_subset(one, other) && is_subset(other, one)
}

/// Returns whether each setting in `part` has the same value in `whole`, or is empty and missing there.
fn is_subset(part: &Map<String, Value>, whole: &Map<String, Value>) -> bool {
    part.iter().all(|(key, value)| match whole.get(key) {
        Some(found) => found == value,
        None => value.as_array().is_some_and(Vec::is_empty) || value.as_object().is_some_and(Map::is_empty),
    })
}
