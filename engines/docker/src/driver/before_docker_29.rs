//! Reads and locks dockerd's files for the module of this name in [`weft_plugin`], which finds out who asks for an address.
//!
//! A starting dockerd is made to start the containers on weft in turn, so that each request has one origin. dockerd
//! calls the plugin before it starts any container, and reads a file of each container's layer before it asks for the
//! container's addresses. A lease on that file holds the container back, unknown to dockerd and its clients.
//!
//! Invariant: no lease outlasts dockerd's start, or the plugin.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use weft_attach::docker_client::Docker;
use weft_linux::system::file_lease::FileLease;
use weft_plugin::{Sighting, Sightings};

use super::Driver;
use super::dockerd::Dockerd;
use crate::runtime::record::DockerNetwork;

/// The first release of Docker that names the container in a request for an address.
const FIRST_NAMING_RELEASE: u32 = 29;
/// The time after which the kernel ends a lease for which somebody waits.
const LEASE_TIMEOUT: Duration = Duration::from_secs(45);
/// The time that dockerd may take to mount a container whose turn has come. It may have read the file for another reason.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(1);
/// The time after which a container that is still starting holds up the others no longer.
const TURN_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Looks at all containers of a dockerd. `may_be_for` tells whether a network may be the one of the request.
pub(super) fn sightings(dockerd: &Dockerd, may_be_for: impl Fn(&DockerNetwork) -> bool) -> Sightings {
    let mut sightings = Sightings::new();
    for id in dockerd.containers() {
        let sighting = match dockerd.if_starting(id.clone()).map(|starting| starting.record) {
            // Until its first start, a container may know its network only by whatever its user has typed.
            Some(record) if record.networks.iter().any(|network| network.id.is_empty() || may_be_for(network)) => {
                Sighting::Starting { name: record.names.name, restarts: record.restarts }
            }
            None if dockerd.is_stopped(&id) => Sighting::Stopped,
            Some(_) | None => Sighting::Other,
        };
        sightings.insert(id, sighting);
    }
    sightings
}

impl Driver {
    /// Holds back the containers of the address book, if this is the first call of a dockerd that serves no client yet.
    pub(super) async fn start_turns(&self, caller: u32) {
        let mut containers = self.machine.with(|plugin, _| plugin.handle_activation(caller));
        let Some(dockerd) = Dockerd::of(caller) else {
            return;
        };
        containers.retain(|id| dockerd.is_stopped(id));
        if containers.len() < 2 || spawn_blocking(move || names_containers(caller)).await.is_ok_and(|names| names) {
            return;
        }
        let held = containers.into_iter().filter_map(|id| Some((id.clone(), dockerd.hold_back(&id)?))).collect();
        let docker = self.docker.subscribe();
        spawn_blocking(move || give_turns(&dockerd, held, &docker));
    }
}

/// Returns whether a dockerd is known to name its containers. One that is starting answers no call, so its program is
/// asked. That fails from within another container's files, and the turns then do no harm but to take time.
fn names_containers(dockerd: u32) -> bool {
    let output = Command::new(format!("/proc/{dockerd}/exe")).arg("--version").output();
    output.is_ok_and(|output| release(&String::from_utf8_lossy(&output.stdout)) >= Some(FIRST_NAMING_RELEASE))
}

/// Reads the major version from the output of `dockerd --version`.
fn release(output: &str) -> Option<u32> {
    output.strip_prefix("Docker version ")?.split('.').next()?.parse().ok()
}

fn give_turns(dockerd: &Dockerd, mut held: BTreeMap<String, FileLease>, docker: &watch::Receiver<Option<Arc<Docker>>>) {
    let mut idle_since = Instant::now();
    while !held.is_empty() && !is_serving(docker) && idle_since.elapsed() < LEASE_TIMEOUT {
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

fn is_serving(docker: &watch::Receiver<Option<Arc<Docker>>>) -> bool {
    docker.has_changed().is_err() || docker.borrow().is_some()
}

fn wait_until(limit: Duration, is_done: impl Fn() -> bool) {
    let started = Instant::now();
    while !is_done() && started.elapsed() < limit {
        thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_release_is_read_from_dockers_own_builds_and_from_debians() {
        assert_eq!(release("Docker version 29.0.1, build 198b5e3\n"), Some(29));
        assert_eq!(release("Docker version 20.10.24+dfsg1, build 5d6db84\n"), Some(20));
        assert_eq!(release("Docker version dev, build unknown\n"), None);
    }
}
