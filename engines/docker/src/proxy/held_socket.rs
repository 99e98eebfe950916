//! A listening socket that is valid as long as its file exists: another program may delete or replace the file.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::net::UnixListener;
use weft_linux::system::files;

use super::own_socket;
use crate::files::io_error_context;

/// The file of a listening unix socket that this process created. Dropping this value deletes the file.
#[derive(Debug)]
pub struct HeldSocket {
    path: PathBuf,
    /// The file's device and inode numbers. No other file has them while this process listens.
    file: (u64, u64),
}

/// The way in which a listening socket lost its file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// The socket's file was deleted.
    Deleted,
    /// Another file has taken the socket's path.
    Replaced,
}

impl HeldSocket {
    /// Listens at a path that is free, or replaces one of weft's sockets there.
    ///
    /// # Errors
    /// Fails if the path has a file that is not weft's, or the socket cannot be created.
    pub fn bind(path: &Path) -> anyhow::Result<(Self, UnixListener)> {
        if fs::symlink_metadata(path).is_ok() && !own_socket::is_own(path) {
            return Err(own_socket::foreign_file_error(path));
        }
        let temporary = path.with_file_name(format!(".{}", std::process::id()));
        let (listener, file) =
            files::replace_socket(path, &temporary, None).map_err(io_error_context("listen on", path))?;
        let held = Self { path: path.to_owned(), file: (file.dev(), file.ino()) };
        own_socket::mark_as_ours(&held.path)?;
        Ok((held, listener))
    }

    /// Returns the socket's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns when the file is deleted or replaced.
    pub async fn lost(&self) -> Loss {
        let mut checks = tokio::time::interval(SOCKET_POLL_INTERVAL);
        loop {
            checks.tick().await;
            if let Some(loss) = self.loss() {
                return loss;
            }
        }
    }

    fn loss(&self) -> Option<Loss> {
        match inode(&self.path) {
            Ok(file) if file != self.file => Some(Loss::Replaced),
            Err(error) if error.kind() == ErrorKind::NotFound => Some(Loss::Deleted),
            Ok(_) | Err(_) => None,
        }
    }
}

impl AsRef<Self> for HeldSocket {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl Drop for HeldSocket {
    fn drop(&mut self) {
        if self.loss() != Some(Loss::Replaced) {
            let _ = own_socket::remove(&self.path);
        }
    }
}

fn inode(path: &Path) -> io::Result<(u64, u64)> {
    let metadata = fs::symlink_metadata(path)?;
    Ok((metadata.dev(), metadata.ino()))
}

/// The interval between checks that the socket's file still exists.
const SOCKET_POLL_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn deletion_and_replacement_are_detected_and_a_replacement_is_kept() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("x.sock");
        let (held, listener) = HeldSocket::bind(&path).unwrap();
        let timeout = SOCKET_POLL_INTERVAL * 3;
        let lost = tokio::time::timeout(timeout, held.lost()).await;
        assert!(lost.is_err(), "{lost:?}");
        fs::remove_file(&path).unwrap();
        assert_eq!(held.lost().await, Loss::Deleted);
        let other = std::os::unix::net::UnixListener::bind(&path).unwrap();
        assert_eq!(held.lost().await, Loss::Replaced);
        drop((held, listener));
        assert!(path.exists());
        drop(other);
    }

    #[tokio::test]
    async fn a_socket_left_by_a_killed_process_is_taken_over() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("x.sock");
        let (held, listener) = HeldSocket::bind(&path).unwrap();
        drop(listener);
        std::mem::forget(held);
        drop(HeldSocket::bind(&path).unwrap());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
