//! Leases on files, by which this process makes others wait while they open them; see `fcntl(2)`.
//!
//! The kernel lets an opener go on when the lease is dropped or its process ends, and after 45 seconds at the latest.

#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

use nix::errno::Errno;
use nix::libc::{self, c_int};

/// The command that chooses a file's signal, which not every C library names.
const F_SETSIG: c_int = 10;

/// An exclusive lease on a file.
#[derive(Debug)]
pub struct FileLease(File);

impl FileLease {
    /// Takes the lease.
    ///
    /// # Errors
    /// The file is open elsewhere, belongs to another user, or is on a file system without leases.
    pub fn take(path: &Path) -> io::Result<Self> {
        let lease = Self(File::open(path)?);
        // The kernel announces an opener by a signal. The usual one would end the process, and this one is ignored.
        lease.control(F_SETSIG, libc::SIGURG)?;
        lease.control(libc::F_SETLEASE, libc::F_WRLCK)?;
        Ok(lease)
    }

    /// Returns whether another process has begun to open the file.
    pub fn is_awaited(&self) -> bool {
        !self.control(libc::F_GETLEASE, 0).is_ok_and(|kind| kind == libc::F_WRLCK)
    }

    fn control(&self, command: c_int, argument: c_int) -> io::Result<c_int> {
        // SAFETY: the descriptor is open, and each command used here takes an integer and touches no memory.
        Ok(Errno::result(unsafe { libc::fcntl(self.0.as_raw_fd(), command, argument) })?)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};
    use std::{fs, thread};

    use super::*;

    #[test]
    fn an_opener_waits_until_the_lease_is_dropped() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        fs::write(&path, "text").unwrap();
        // A child of another test may have the file open for a moment.
        let deadline = Instant::now() + Duration::from_secs(30);
        let lease = loop {
            match FileLease::take(&path) {
                Ok(lease) => break lease,
                Err(error) => assert!(Instant::now() < deadline, "{error}"),
            }
        };
        assert!(!lease.is_awaited());
        let reader = thread::spawn(move || fs::read_to_string(path).unwrap());
        while !lease.is_awaited() {
            assert!(Instant::now() < deadline);
            thread::yield_now();
        }
        assert!(!reader.is_finished());
        drop(lease);
        assert_eq!(reader.join().unwrap(), "text");
    }
}
