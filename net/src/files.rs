//! Deleting and replacing files.

use std::fs::{self, File};
use std::io;
use std::path::Path;

/// Deletes a file, if it is there.
pub fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Replaces a file atomically by way of `fresh`: readers find the old one or the new one, also after a power cut.
pub fn replace(
    path: &Path,
    fresh: &Path,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let mut file = File::create(fresh)?;
    fill(&mut file)?;
    file.sync_all()?;
    // A program cannot be run while it is open for writing.
    drop(file);
    fs::rename(fresh, path)
}
