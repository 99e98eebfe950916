//! Makes a starting dockerd start the containers on weft in turn, so that each request for an address has one origin.
//!
//! dockerd calls the plugin before it starts any container, and reads a file of each container's layer before it asks for
//! the container's addresses. A lease on that file holds the container back, unknown to dockerd and its clients.
//!
//! Invariant: no lease outlasts dockerd's start, or the plugin.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use weft_linux::system::file_lease::FileLease;

use super::Plugin;
use super::dockerd::Dockerd;
use super::reserved_addresses::DockerStatus;

/// The time after which the kernel ends a lease for which somebody waits.
const LEASE_TIMEOUT: Duration = Duration::from_secs(45);
/// The time that dockerd may take to mount a container whose turn has come. It may have read the file for another reason.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time after which a container that is still starting holds up the others no longer.
const TURN_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Plugin {
    /// Holds back the containers of the address book, if this is the first call of a dockerd that serves no client yet.
    pub(super) fn start_turns(&self, caller: u32) {
        let status = self.reserved_addresses.subscribe();
        if is_serving(&status) || self.dockerd_with_turns.swap(caller, Ordering::Relaxed) == caller {
            return;
        }
        let Some((dockerd, file)) = Dockerd::of(caller).zip(self.address_book.as_ref()) else {
            return;
        };
        let mut held = BTreeMap::new();
        for id in file.read().containers().into_iter().filter(|id| dockerd.is_stopped(id)) {
            held.extend(dockerd.hold_back(id).map(|lease| (id.to_owned(), lease)));
        }
        if held.len() > 1 {
            spawn_blocking(move || give_turns(&dockerd, held, &status));
        }
    }
}

fn give_turns(dockerd: &Dockerd, mut held: BTreeMap<String, FileLease>, status: &watch::Receiver<DockerStatus>) {
    let mut idle_since = Instant::now();
    while !held.is_empty() && !is_serving(status) && idle_since.elapsed() < LEASE_TIMEOUT {
        let Some(id) = held.iter().find(|(_, lease)| lease.is_awaited()).map(|(id, _)| id.clone()) else {
            thread::sleep(POLL_INTERVAL);
            continue;
        };
        held.remove(&id);
        wait_until(MOUNT_TIMEOUT, || !dockerd.is_stopped(&id));
        wait_until(TURN_TIMEOUT, || dockerd.if_starting(id.clone()).is_none());
        idle_since = Instant::now();
    }
}

fn is_serving(status: &watch::Receiver<DockerStatus>) -> bool {
    status.has_changed().is_err() || matches!(*status.borrow(), DockerStatus::Running(_))
}

fn wait_until(limit: Duration, is_done: impl Fn() -> bool) {
    let started = Instant::now();
    while !is_done() && started.elapsed() < limit {
        thread::sleep(POLL_INTERVAL);
    }
}
