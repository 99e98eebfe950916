//! Reads and writes the files in a project's folder.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::Path;

use anyhow::Context;
use weft_linux::system::files::remove_if_present;

/// Reads a file; `None` if it does not exist.
pub(super) fn read(name: &str) -> anyhow::Result<Option<Vec<u8>>> {
    match fs::read(name) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).with_context(|| format!("cannot read {name}")),
    }
}

/// Writes a file in place, so that it keeps its owner and its links. It is not emptied first: a full disk or an
/// interruption leaves the user's lines, which come before ours.
pub(super) fn write(name: &str, bytes: &[u8]) -> anyhow::Result<()> {
    let written = File::options().write(true).create(true).truncate(false).open(name).and_then(|mut file| {
        file.write_all(bytes)?;
        file.set_len(bytes.len() as u64)
    });
    written.with_context(|| format!("cannot write {name}"))
}

/// Removes a file, if it exists.
pub(super) fn remove(name: &str) -> anyhow::Result<()> {
    remove_if_present(Path::new(name)).with_context(|| format!("cannot remove {name}"))
}
