//! A listening socket that is valid as long as its file exists: another program may delete or replace the file.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::net::UnixListener;
use weft_linux::system::files;

use super::own_socket;
use crate::cannot;

/// The file of such a socket, which goes when this is dropped.
#[derive(Debug)]
pub struct HeldSocket {
    path: PathBuf,
    /// Device and number of the file. No other has them while this process listens.
    file: (u64, u64),
}

/// What became of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// It was deleted.
    Deleted,
    /// Another one is there.
    Replaced,
}

impl HeldSocket {
    /// Listens at a path where nothing is, or in the place of a socket of ours.
    ///
    /// # Errors
    /// Something is there that is not ours, or no socket can be made there.
    pub fn bind(path: &Path) -> anyhow::Result<(Self, UnixListener)> {
        if fs::symlink_metadata(path).is_ok() && !own_socket::is_own(path) {
            return Err(own_socket::foreign(path));
        }
        let fresh = path.with_file_name(format!(".{}", std::process::id()));
        let (listener, file) = files::replace_socket(path, &fresh, None).map_err(cannot("listen on", path))?;
        let held = Self { path: path.to_owned(), file: (file.dev(), file.ino()) };
        own_socket::mark_as_ours(&held.path)?;
        Ok((held, listener))
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns when the file is deleted or replaced.
    pub async fn lost(&self) -> Loss {
        let mut checks = tokio::time::interval(POLL_INTERVAL);
        loop {
            checks.tick().await;
            if let Some(loss) = self.loss() {
                return loss;
            }
        }
    }

    fn loss(&self) -> Option<Loss> {
        match number(&self.path) {
            Ok(file) => (file != self.file).then_some(Loss::Replaced),
            Err(error) => (error.kind() == ErrorKind::NotFound).then_some(Loss::Deleted),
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

fn number(path: &Path) -> io::Result<(u64, u64)> {
    let found = fs::symlink_metadata(path)?;
    Ok((found.dev(), found.ino()))
}

/// How often the file is looked at.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_socket_is_missed_when_it_is_gone_and_anothers_stays() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("x.sock");
        let (held, listener) = HeldSocket::bind(&path).unwrap();
        let timeout = POLL_INTERVAL * 3;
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
    async fn what_a_process_that_was_killed_left_is_taken_over() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("x.sock");
        let (held, listener) = HeldSocket::bind(&path).unwrap();
        drop(listener);
        std::mem::forget(held);
        drop(HeldSocket::bind(&path).unwrap());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
