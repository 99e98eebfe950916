//! A router that was replaced, and must not exit.
//!
//! Kubernetes, Docker and other supervisors start a process that exits again, and it would take over from its successor in
//! turn. So it waits until it is ended, or until the successor is, as when a rollout is undone.

use std::path::Path;
use std::thread;
use std::time::Duration;

use crate::state::{StateError, Store};

const STATE_LOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until no router holds the state.
pub fn until_needed(state_dir: &Path) {
    while matches!(Store::open(state_dir), Err(StateError::Locked(_))) {
        thread::sleep(STATE_LOCK_POLL_INTERVAL);
    }
}
