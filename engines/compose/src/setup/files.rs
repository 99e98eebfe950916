//! Reads and changes the files in a project's folder.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use weft_api::values::decoded;
use weft_linux::system::files::remove_if_present;

/// Changes of files that can be taken back together.
#[derive(Debug, Default)]
pub(super) struct Edit {
    /// The former contents of each changed file; `None` if it did not exist.
    before: BTreeMap<PathBuf, Option<Vec<u8>>>,
}

impl Edit {
    /// Writes a file, and creates the folders that it needs.
    pub(super) fn write(&mut self, path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
        self.set(path, Some(bytes))
    }

    /// Removes a file if it exists, and the folders that it leaves empty.
    pub(super) fn remove(&mut self, path: &Path) -> anyhow::Result<()> {
        self.set(path, None)
    }

    /// Returns whether any file differs from what it was.
    pub(super) fn has_changes(&self) -> bool {
        self.before.iter().any(|(path, before)| read(path).ok().as_ref() != Some(before))
    }

    /// Restores all files.
    pub(super) fn roll_back(self) -> anyhow::Result<()> {
        for (path, bytes) in &self.before {
            if read(path)? != *bytes {
                replace(path, bytes.as_deref())?;
            }
        }
        Ok(())
    }

    fn set(&mut self, path: &Path, bytes: Option<&[u8]>) -> anyhow::Result<()> {
        let before = read(path)?;
        if before.as_deref() == bytes {
            return Ok(());
        }
        self.before.entry(path.to_owned()).or_insert(before);
        replace(path, bytes)
    }
}

/// Reads a text file; `None` if it does not exist.
pub(super) fn read_text(path: impl AsRef<Path>) -> anyhow::Result<Option<String>> {
    let text = read(&path)?.map(|bytes| decoded(&bytes));
    text.transpose().with_context(|| format!("cannot read {}", path.as_ref().display()))
}

/// Reads a file; `None` if it does not exist.
pub(super) fn read(path: impl AsRef<Path>) -> anyhow::Result<Option<Vec<u8>>> {
    match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).with_context(|| format!("cannot read {}", path.as_ref().display())),
    }
}

fn replace(path: &Path, bytes: Option<&[u8]>) -> anyhow::Result<()> {
    if let Some(bytes) = bytes {
        return write_in_place(path, bytes).with_context(|| format!("cannot write {}", path.display()));
    }
    remove_if_present(path).with_context(|| format!("cannot remove {}", path.display()))?;
    for folder in path.ancestors().skip(1) {
        if fs::remove_dir(folder).is_err() {
            break;
        }
    }
    Ok(())
}

/// Writes a file so that it keeps its owner and its links. It is not emptied first: a full disk or an interruption
/// leaves the user's lines, which come before ours.
fn write_in_place(path: &Path, bytes: &[u8]) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let mut file = File::options().write(true).create(true).truncate(false).open(path)?;
    file.write_all(bytes)?;
    file.set_len(bytes.len() as u64)
}
