//! Root-only files, replaced atomically.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;
use weft_linux::system::files::{self, Durability};

/// Only the owner may read or write.
const MODE: u32 = 0o600;

/// Reads what [`save`] wrote; nothing if there is no such file.
pub(crate) fn load<T: DeserializeOwned>(dir: &Path, name: &str) -> io::Result<Option<T>> {
    match files::read(dir.join(name), files::MAX_RECORDS) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => Ok(Some(serde_json::from_slice(&text?)?)),
    }
}

/// Replaces a file of a directory with a value as JSON, by way of `fresh` beside it.
pub(crate) fn save(dir: &Path, fresh: &str, name: &str, value: &impl Serialize) -> io::Result<()> {
    replace(&File::open(dir)?, fresh, name, &serde_json::to_vec(value)?)
}

/// Replaces a file in a directory via the temporary file `fresh`. It is durable once the directory is synced.
pub(crate) fn replace(dir: &File, fresh: &str, name: &str, text: &[u8]) -> io::Result<()> {
    files::replace(&within(dir, name), &within(dir, fresh), MODE, Durability::Synced, |file| file.write_all(text))
}

/// The same without waiting for the disk, for a file that need not outlast a power cut.
pub(super) fn replace_unsynced(dir: &File, fresh: &str, name: &str, text: &[u8]) -> io::Result<()> {
    files::replace(&within(dir, name), &within(dir, fresh), MODE, Durability::Unsynced, |file| file.write_all(text))
}

/// The path of a file in an open directory, even if that has moved.
pub(super) fn within(dir: &File, name: &str) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}/{name}", dir.as_raw_fd()))
}
