//! A router that was replaced, and must not exit.
//!
//! Kubernetes, Docker and other supervisors start a process that exits again, and it would take over from its successor in
//! turn. So it waits until it is ended, or until the successor is, as when a rollout is undone.

use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use crate::state::{StateError, Store};

const STATE_LOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until no router holds the state; returns false if a signal ends the wait.
///
/// # Errors
/// Signals cannot be received.
pub async fn until_needed(state_dir: &Path) -> io::Result<bool> {
    // The first process of a container gets only the signals that it handles.
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    while matches!(Store::open(state_dir), Err(StateError::Locked(_))) {
        tokio::select! {
            _ = terminate.recv() => return Ok(false),
            _ = interrupt.recv() => return Ok(false),
            () = sleep(STATE_LOCK_POLL_INTERVAL) => {}
        }
    }
    Ok(true)
}
