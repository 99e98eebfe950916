//! Deleting, replacing and locking files.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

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

/// Takes the exclusive `flock` of a file, until it is closed. Returns false if somebody else holds a lock on it.
pub fn try_lock(file: &File) -> io::Result<bool> {
    try_flock(file, FlockOperation::NonBlockingLockExclusive)
}

/// Takes a shared `flock` of a file, until it is closed. Returns false if somebody else holds the exclusive one.
pub fn try_lock_shared(file: &File) -> io::Result<bool> {
    try_flock(file, FlockOperation::NonBlockingLockShared)
}

fn try_flock(file: &File, operation: FlockOperation) -> io::Result<bool> {
    match flock(file, operation) {
        Ok(()) => Ok(true),
        Err(Errno::WOULDBLOCK) => Ok(false),
        Err(errno) => Err(errno.into()),
    }
}
