//! Reads and names the JSON files of Docker and of its OCI runtime.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use weft_linux::system::files;

/// Returns a function that turns an I/O error into the error "cannot ACTION PATH: CAUSE".
pub(crate) fn io_error_context(action: &str, path: &Path) -> impl FnOnce(io::Error) -> anyhow::Error {
    let what = format!("cannot {action} {}", path.display());
    move |error| anyhow!("{what}: {error}")
}

/// Returns the path with a suffix added to its file name.
pub(crate) fn with_name_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(suffix);
    path.with_file_name(name)
}

/// Reads and parses a JSON file; returns `None` if either step fails.
pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&files::read(path, files::MAX_RECORDS_FILE_SIZE).ok()?).ok()
}

/// Takes the object under a key out of a JSON object. Anything else there, such as Go's `null`, counts as an empty one.
pub(crate) fn take_object(outer: &mut Map<String, Value>, key: &str) -> Map<String, Value> {
    match outer.remove(key) {
        Some(Value::Object(inner)) => inner,
        Some(_) | None => Map::new(),
    }
}
