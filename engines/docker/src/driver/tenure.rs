//! The time for which one plugin process owns the plugin's socket.
//!
//! A new plugin replaces the socket, and its predecessor exits only when it has noticed that and finished its calls.
//! Until then both act on Docker, perhaps as different releases.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use weft_linux::system::process;

/// The interval at which a plugin of any release checks that it still owns its socket.
const SOCKET_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time in which a plugin notices that its socket is gone, and finishes its calls.
pub const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// One process's ownership of the plugin's socket.
#[derive(Debug, Clone)]
pub struct Tenure {
    socket: PathBuf,
    inode: u64,
    start: Instant,
    predecessor: Option<u32>,
}

impl Tenure {
    /// Begins the tenure of the socket with this inode number. `predecessor` is the process that listened at that path
    /// before, which is 0 if it is in another PID namespace.
    pub fn begin(socket: PathBuf, inode: u64, predecessor: Option<u32>) -> Self {
        Self { socket, inode, start: Instant::now(), predecessor }
    }

    /// Returns whether the socket is still this process's.
    pub(super) fn is_current(&self) -> bool {
        fs::metadata(&self.socket).is_ok_and(|file| file.ino() == self.inode)
    }

    /// Waits until the socket is replaced or deleted.
    pub async fn wait_for_end(&self) {
        while self.is_current() {
            sleep(SOCKET_CHECK_INTERVAL).await;
        }
    }

    /// Waits until the predecessor has exited, unless it overstays [`EXIT_TIMEOUT`].
    pub(super) async fn wait_for_predecessor(&self) {
        let Some(pid) = self.predecessor else {
            return;
        };
        // This covers a process that is not visible from here, and Docker's work after the last calls to it.
        sleep_until(self.start + 2 * SOCKET_CHECK_INTERVAL).await;
        let _ = timeout_at(self.start + EXIT_TIMEOUT, process::wait_for_exit(pid)).await;
    }
}
