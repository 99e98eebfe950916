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

const POLL: Duration = Duration::from_millis(100);

/// Waits until no router holds the state; returns false if a signal ends the wait.
///
/// # Errors
/// Signals cannot be received.
pub async fn until_needed(state_dir: &Path) -> io::Result<bool> {
    // The first process of a container gets only the signals that it handles.
    let (mut end, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    while matches!(Store::open(state_dir), Err(StateError::Locked(_))) {
        tokio::select! {
            _ = end.recv() => return Ok(false),
            _ = interrupt.recv() => return Ok(false),
            () = sleep(POLL) => {}
        }
    }
    Ok(true)
}
