//! Keeps these in step with Docker: the leases, the network `weft`, the gateway bridge, the router's lists of Docker's
//! networks and bridges, and the addresses that a swarm's manager has requested.
//!
//! Docker's events trigger a check of the network, and everything is checked periodically. Missed events do not matter,
//! since each check reconciles the state.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info};
use weft_api::endpoint::{Endpoints, Owner, Sync};
use weft_api::{Client, ContainerId};
use weft_attach::docker_client::{Docker, DockerError};

use super::choice::Candidate;
use super::docker_network::{is_transient, reconcile_network};
use super::released::ReleasedAddresses;
use super::reserved_addresses::{DockerStatus, STARTING_SILENCE};
use super::{Containers, Leases, Plugin, is_our_driver, known, lock};

/// The name of weft's own plugin call, which returns once Docker's network has been checked and, if possible, created,
/// and the router knows the faults of the gateway bridge and of the projects.
pub const READY: &str = "Weft.Ready";
/// The interval between periodic checks of Docker's networks and the swarm's addresses.
const NETWORK_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The retry delay if Docker or the router was down.
const DOCKER_RETRY_DELAY: Duration = Duration::from_secs(2);
/// The shortest time between two checks.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Checks of Docker's network: requests for one, and how many have finished.
#[derive(Debug, Default)]
pub(super) struct NetworkChecks {
    requested: Notify,
    finished: watch::Sender<u64>,
}

impl NetworkChecks {
    /// Requests a check.
    pub(super) fn request(&self) {
        self.requested.notify_one();
    }

    /// Requests a check, and waits until Docker's network exists or is known not to be coming.
    pub(super) async fn ready(&self) {
        let mut finished = self.finished.subscribe();
        self.requested.notify_one();
        // The sender lives as long as we do.
        let _ = finished.changed().await;
    }
}

/// The task that reconciles Docker's networks while Docker runs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Upkeep<'a> {
    pub(crate) plugin: &'a Plugin,
    /// The name of the network that Docker is to have, if any.
    pub(crate) docker_network: Option<&'static str>,
}

impl<'a> Upkeep<'a> {
    /// Returns the plugin's client for the router.
    pub(crate) fn router(self) -> &'a Client {
        &self.plugin.router
    }

    /// Requests a check, after Docker has announced that a network was created or removed.
    pub(crate) fn handle_network_event(self) {
        self.plugin.checks.request();
    }

    /// Requests a check of the gateway bridge, after Docker's containers may have changed.
    pub(crate) fn handle_containers_checked(self) {
        self.plugin.gateway_bridge.request_check();
    }

    /// Checks the gateway bridge whenever containers change. Never returns.
    pub(crate) async fn follow_containers(self, docker: &Docker) -> anyhow::Error {
        self.plugin.gateway_bridge.check_forever(docker, self.router(), self.docker_network.is_some()).await
    }

    /// Passes each adoption of a container on as a signal. Never returns.
    pub(crate) async fn signal_adoptions(self, signal: &Notify) -> anyhow::Error {
        loop {
            self.plugin.bridged.adopted.notified().await;
            signal.notify_one();
        }
    }

    /// Handles each list of Docker's containers that the watch has read. Never returns.
    pub(crate) async fn restore_containers(self, docker: &Docker, lists: watch::Receiver<Containers>) -> anyhow::Error {
        self.plugin.restore_forever(docker, lists).await
    }

    /// Starts a container, and lets the plugin know whose requests to expect and whether it has refused them.
    pub(crate) async fn start(self, docker: &Docker, id: &str, name: &str) -> Result<(), DockerError> {
        *lock(&self.plugin.started_by_us) = Some(Candidate::named(name));
        let started = docker.start(id).await;
        *lock(&self.plugin.started_by_us) = None;
        let mut failed = lock(&self.plugin.failed_starts);
        match &started {
            Err(error) if !error.is_refusal() => failed.insert(name.to_owned(), error.to_string()),
            Ok(()) | Err(_) => failed.remove(name),
        };
        started
    }

    /// Opens Docker. A dockerd that is starting its containers answers only afterwards.
    pub(crate) async fn open_docker(self) -> Result<Arc<Docker>, DockerError> {
        let mut opening = pin!(Docker::open());
        let opened = timeout(STARTING_SILENCE, &mut opening).await;
        let docker = Arc::new(match opened {
            Ok(opened) => opened?,
            Err(_) => {
                self.plugin.reserved_addresses.set_docker_status(DockerStatus::Starting);
                opening.await?
            }
        });
        self.plugin.reserved_addresses.set_docker_status(DockerStatus::Running(Arc::clone(&docker)));
        Ok(docker)
    }

    /// Records that Docker is not serving its API. No guess at a container's address outlasts a dockerd.
    pub(crate) fn handle_docker_away(self) {
        self.plugin.reserved_addresses.set_docker_status(DockerStatus::Unavailable);
        *lock(&self.plugin.released) = ReleasedAddresses::default();
        *lock(&self.plugin.started_by_us) = None;
    }

    /// Waits before the next attempt to reach Docker. If Docker is absent, stopped or remote, releases the callers of [`READY`].
    pub(crate) async fn wait_for_docker(self, error: &anyhow::Error) {
        if let Some(DockerError::Absent { .. } | DockerError::Stopped | DockerError::Remote(_)) = error.downcast_ref() {
            self.plugin.checks.finished.send_modify(|count| *count += 1);
        }
        let _ = timeout(DOCKER_RETRY_DELAY, self.plugin.checks.requested.notified()).await;
    }

    /// Checks Docker's networks at once, on request and periodically. Never returns.
    pub(crate) async fn reconcile_forever(self, docker: &Docker) -> anyhow::Error {
        let mut last_logged = String::new();
        let mut next_report = Instant::now();
        loop {
            if let Err(error) = Leases::of(self.router()).end_unlisted(docker).await {
                debug!(%error, "the leases cannot be compared with Docker's endpoints");
            }
            let is_settled = self.check_network(docker, &mut last_logged).await;
            self.plugin.gateway_bridge.check(docker, self.router(), self.docker_network.is_some()).await;
            if let Err(error) = known::report_projects(docker, self.router()).await {
                debug!(%error, "the networks of Compose projects cannot be reported");
            }
            if is_settled {
                self.plugin.checks.finished.send_modify(|count| *count += 1);
            }
            if let Err(error) = self.plugin.check_bridges(docker).await {
                debug!(%error, "Docker's bridges cannot be checked");
            }
            if next_report <= Instant::now() {
                let reported = self
                    .report(docker)
                    .await
                    .inspect_err(|error| debug!(%error, "Docker's networks cannot be checked"));
                next_report =
                    Instant::now() + if reported.is_ok() { NETWORK_CHECK_INTERVAL } else { DOCKER_RETRY_DELAY };
            }
            let delay = if is_settled { next_report - Instant::now() } else { DOCKER_RETRY_DELAY };
            sleep(MIN_CHECK_INTERVAL).await;
            let _ = timeout(delay, self.plugin.checks.requested.notified()).await;
        }
    }

    /// Creates Docker's network if it is missing. Returns false after a transient error, when a retry is worthwhile.
    async fn check_network(self, docker: &Docker, last_logged: &mut String) -> bool {
        let Some(name) = self.docker_network else {
            return true;
        };
        let Err(error) = reconcile_network(docker, self.router(), name).await else {
            last_logged.clear();
            return true;
        };
        let why = error.to_string();
        if why != *last_logged {
            info!(why, "Docker's network {name} is not maintained for now");
            *last_logged = why;
        }
        !is_transient(&error)
    }

    /// Reports Docker's networks and the addresses that its swarm uses to the router.
    async fn report(self, docker: &Docker) -> anyhow::Result<()> {
        let mut report = Sync::new([Owner::DockerNetwork, Owner::SwarmAddress]);
        report.running = known::register_all(docker, self.router()).await?;
        let records = self.router().endpoints().await?;
        if records.of(Owner::SwarmAddress).next().is_some() {
            // A node that is no longer a manager cannot list the swarm's addresses.
            let swarm = docker.swarm_addresses(is_our_driver).await.unwrap_or_default();
            report.running.extend(needed(&records, Owner::SwarmAddress, |addr| !swarm.is_unused(addr)));
        }
        self.router().sync(&report).await?;
        Ok(())
    }
}

/// Returns the ids of this owner's records that must be kept: those with an address that is in use, or that a container
/// may have to reclaim because no other can be allocated.
pub(crate) fn needed(records: &Endpoints, owner: Owner, is_used: impl Fn(IpAddr) -> bool) -> Vec<ContainerId> {
    records
        .of(owner)
        .filter(|record| record.addresses.iter().any(|cidr| is_used(cidr.addr()) || records.is_fenced(cidr.addr())))
        .map(|record| record.id.clone())
        .collect()
}
