//! Reading, deleting, replacing and locking files.

use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::time::SystemTime;

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

/// The size limit of a file with settings, a password, a key or certificates, in bytes.
pub const MAX_SETTINGS: u64 = 1 << 20;
/// The size limit of a file that grows with containers or objects, such as the state, in bytes.
pub const MAX_RECORDS: u64 = 128 << 20;

/// Reads a whole file of at most `limit` bytes. It may be a pipe or a device that never ends.
pub fn read(path: impl AsRef<Path>, limit: u64) -> io::Result<Vec<u8>> {
    read_from(File::open(path)?, limit)
}

/// Reads an input to its end, or fails with [`io::ErrorKind::FileTooLarge`] after `limit` bytes, a number of MiB.
pub fn read_from(input: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if input.take(limit + 1).read_to_end(&mut bytes)? as u64 > limit {
        let why = format!("it is longer than {} MiB: check that it is the right file", limit >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

/// Deletes a file, if it is there.
pub fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Replaces a file atomically by way of `fresh`: readers find the old one or the new one, also after a power cut.
pub fn replace(path: &Path, fresh: &Path, fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    let mut file = File::create(fresh)?;
    let written = fill(&mut file).and_then(|()| file.sync_all());
    // A program cannot be run while it is open for writing.
    drop(file);
    written.and_then(|()| fs::rename(fresh, path)).inspect_err(|_| drop(fs::remove_file(fresh)))
}

/// Gives a file this content and mode, or leaves it as it was, as on a full disk.
pub fn write(path: &Path, mode: u32, mut content: impl Read) -> io::Result<()> {
    // Two pods may write at once, with the same process id. No engine takes a file with this ending for a network.
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let fresh = path.with_extension(format!("{}.weft-new", now.as_nanos()));
    // Nobody else may open it before it has its mode.
    File::options().write(true).create_new(true).mode(0o600).open(&fresh)?;
    replace(path, &fresh, |file| {
        file.set_permissions(Permissions::from_mode(mode))?;
        io::copy(&mut content, file).map(drop)
    })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_input_is_read_up_to_the_limit_and_refused_beyond_it() {
        let longest = read_from(io::repeat(0).take(MAX_SETTINGS), MAX_SETTINGS);
        assert_eq!(longest.unwrap().len() as u64, MAX_SETTINGS);
        let error = read("/dev/zero", MAX_SETTINGS).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
    }

    #[test]
    fn a_write_that_fails_leaves_the_old_file_and_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("unit");
        write(&path, 0o644, b"old".as_slice()).unwrap();
        // A directory cannot be read, so the write fails after its first bytes.
        let broken = b"new".chain(File::open(dir.path()).unwrap());
        write(&path, 0o644, broken).unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
