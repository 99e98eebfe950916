//! Reading, deleting, replacing and locking files.

use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, Read};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::time::SystemTime;

use weft_api::values::decoded;

/// The size limit of a file with settings, a password, a key or certificates, in bytes.
pub const MAX_SETTINGS_FILE_SIZE: u64 = 1 << 20;
/// The size limit of a file that grows with containers or objects, such as the state, in bytes.
pub const MAX_RECORDS_FILE_SIZE: u64 = 128 << 20;

/// Reads a whole file of at most `limit` bytes. The file may be a pipe, or a device that never ends.
pub fn read(path: impl AsRef<Path>, limit: u64) -> io::Result<Vec<u8>> {
    read_from(File::open(path)?, limit)
}

/// Reads a whole text file of at most `limit` bytes, and [decodes](decoded) it.
pub fn read_text(path: impl AsRef<Path>, limit: u64) -> io::Result<String> {
    decoded(&read(path, limit)?)
}

/// Reads an input to its end, or fails with [`io::ErrorKind::FileTooLarge`] if it has more than `limit` bytes. The
/// error message gives the limit in whole MiB.
pub fn read_from(input: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if input.take(limit + 1).read_to_end(&mut bytes)? as u64 > limit {
        let message = format!("it is longer than {} MiB: check that it is the right file", limit >> 20);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Returns whether a path is on a file system that other machines can mount too.
pub fn is_on_network_file_system(path: &Path) -> bool {
    // The magic numbers of NFS, CIFS, SMB 2 and Ceph, from `linux/magic.h`.
    const KINDS: [i128; 4] = [0x6969, 0xff53_4d42, 0xfe53_4d42, 0x00c3_6400];
    rustix::fs::statfs(path).is_ok_and(|found| KINDS.contains(&found.f_type.into()))
}

/// Returns whether an error says that no file is at a path.
pub fn is_absence(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// Deletes a file, if it exists.
pub fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// The choice of whether [`replace`] waits until the new content is on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// The content is on disk before it gets its name, so a power cut leaves the old file or the new one.
    Synced,
    /// The file need not outlast a power cut.
    Unsynced,
}

/// Replaces a file atomically. The new file is created at the path `temporary` with `mode`, less the umask, and `fill`
/// writes it.
pub fn replace(
    path: &Path,
    temporary: &Path,
    mode: u32,
    durability: Durability,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    // The file is closed before it is renamed, because a program cannot be run while it is open for writing.
    replace_entry(path, temporary, |temporary| {
        let mut file = File::options().write(true).create_new(true).mode(mode).open(temporary)?;
        fill(&mut file)?;
        match durability {
            Durability::Synced => file.sync_all(),
            Durability::Unsynced => Ok(()),
        }
    })
}

/// Replaces a directory entry of any kind atomically: `create` creates it at the path `temporary`, in the same
/// directory, and it is then renamed. After a failure `path` is unchanged, and `temporary` is removed.
pub fn replace_entry<T>(path: &Path, temporary: &Path, create: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    // A crash may have left a temporary entry, with another mode or owner.
    remove_if_present(temporary)?;
    let replaced = create(temporary).and_then(|created| fs::rename(temporary, path).map(|()| created));
    if replaced.is_err() {
        let _ = fs::remove_file(temporary);
    }
    replaced
}

/// Writes a file atomically with this content and mode. After a failure, such as a full disk, the old file is
/// unchanged.
pub fn write(path: &Path, mode: u32, mut content: impl Read) -> io::Result<()> {
    // The name contains the time because two pods with the same process id may write at once. No container engine
    // mistakes a file with this extension for a network configuration.
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let temporary = path.with_extension(format!("{}.weft-new", now.as_nanos()));
    // Nobody else may open it before it has its mode.
    replace(path, &temporary, 0o600, Durability::Synced, |file| {
        file.set_permissions(Permissions::from_mode(mode))?;
        io::copy(&mut content, file).map(drop)
    })
}

/// Takes the exclusive `flock` of a file, until it is closed. Returns false if somebody else holds a lock on it.
pub fn try_lock(file: &File) -> io::Result<bool> {
    is_locked(file.try_lock())
}

/// Takes a shared `flock` of a file, until it is closed. Returns false if somebody else holds the exclusive one.
pub fn try_lock_shared(file: &File) -> io::Result<bool> {
    is_locked(file.try_lock_shared())
}

fn is_locked(attempt: Result<(), TryLockError>) -> io::Result<bool> {
    match attempt {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_input_is_read_up_to_the_limit_and_refused_beyond_it() {
        let longest = read_from(io::repeat(0).take(MAX_SETTINGS_FILE_SIZE), MAX_SETTINGS_FILE_SIZE);
        assert_eq!(longest.unwrap().len() as u64, MAX_SETTINGS_FILE_SIZE);
        let error = read("/dev/zero", MAX_SETTINGS_FILE_SIZE).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
    }

    #[test]
    fn a_file_left_by_a_crash_does_not_pass_on_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let [path, temporary] = ["state", "temporary"].map(|name| dir.path().join(name));
        write(&temporary, 0o644, b"left".as_slice()).unwrap();
        replace(&path, &temporary, 0o600, Durability::Unsynced, |_| Ok(())).unwrap();
        let replaced = fs::metadata(&path).unwrap();
        assert_eq!((replaced.len(), replaced.permissions().mode() & 0o777), (0, 0o600));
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
