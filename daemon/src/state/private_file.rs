//! Root-only files, replaced atomically.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;
use weft_linux::system::files::{self, Durability};

/// The file mode that lets only the owner read or write.
const MODE: u32 = 0o600;

/// Reads a file that [`save`] wrote. Returns `None` if it does not exist.
pub(crate) fn load<T: DeserializeOwned>(dir: &Path, name: &str) -> io::Result<Option<T>> {
    match files::read(dir.join(name), files::MAX_RECORDS_FILE_SIZE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => Ok(Some(serde_json::from_slice(&text?)?)),
    }
}

/// Replaces a file of a directory with a value as JSON, by way of `temp_name` beside it.
pub(crate) fn save(dir: &Path, temp_name: &str, name: &str, value: &impl Serialize) -> io::Result<()> {
    replace(&File::open(dir)?, temp_name, name, &serde_json::to_vec(value)?)
}

/// Replaces a file in a directory via the temporary file `temp_name`. It is durable once the directory is synced.
pub(crate) fn replace(dir: &File, temp_name: &str, name: &str, text: &[u8]) -> io::Result<()> {
    files::replace(&within(dir, name), &within(dir, temp_name), MODE, Durability::Synced, |file| file.write_all(text))
}

/// Replaces a file like [`replace`], but without waiting for the disk, for a file that need not outlast a power cut.
pub(super) fn replace_unsynced(dir: &File, temp_name: &str, name: &str, text: &[u8]) -> io::Result<()> {
    files::replace(&within(dir, name), &within(dir, temp_name), MODE, Durability::Unsynced, |file| file.write_all(text))
}

/// Returns the path of a file in an open directory, which is valid even if the directory has moved.
pub(super) fn within(dir: &File, name: &str) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}/{name}", dir.as_raw_fd()))
}
