//! The plugin's part of following Docker: the network `weft`, the router's list of Docker's networks, and the addresses
//! that a swarm's manager has asked for.
//!
//! Docker's events trigger a check of the network, and everything is checked periodically. Missed events do not matter,
//! since each check reconciles the state.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info};
use weft_api::endpoint::{Endpoints, Owner, Sync};
use weft_api::{Client, ContainerId};

use super::docker_network::{passes, reconcile_network};
use super::reserved_addresses::Daemon;
use super::{Plugin, is_our_driver, known};
use crate::docker_client::{Docker, DockerError};

/// weft's own call: returns once Docker's network has been checked and, if possible, created.
pub const READY: &str = "Weft.Ready";
/// How often everything is looked at.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The retry delay if Docker or the router was down.
const RETRY: Duration = Duration::from_secs(2);
/// The shortest time between two checks.
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// Checks of Docker's network: requests for one, and how many have finished.
#[derive(Debug, Default)]
pub(super) struct Checks {
    wanted: Notify,
    done: watch::Sender<u64>,
}

impl Checks {
    /// Waits until Docker's network is there, or is known not to come.
    pub(super) async fn ready(&self) {
        let mut done = self.done.subscribe();
        self.wanted.notify_one();
        // The sender lives as long as we do.
        let _ = done.changed().await;
    }
}

/// Looks after Docker's networks while Docker runs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Upkeep<'a> {
    pub(crate) plugin: &'a Plugin,
    /// The name of the network that Docker is to have, if any.
    pub(crate) docker_network: Option<&'static str>,
}

impl<'a> Upkeep<'a> {
    /// The plugin's client of the router.
    pub(crate) fn router(self) -> &'a Client {
        &self.plugin.router
    }

    /// Docker has announced that a network came or went.
    pub(crate) fn handle_network_event(self) {
        self.plugin.checks.wanted.notify_one();
    }

    /// Docker does not serve its API: it is down, or starts its containers.
    pub(crate) fn handle_docker_away(self) {
        self.plugin.reserved_addresses.see(Daemon::Away);
    }

    /// Waits until Docker is worth another try after this error.
    pub(crate) async fn wait_for_docker(self, error: &anyhow::Error) {
        if let Some(DockerError::Absent { .. } | DockerError::Remote(_)) = error.downcast_ref() {
            self.plugin.checks.done.send_modify(|done| *done += 1);
        }
        let _ = timeout(RETRY, self.plugin.checks.wanted.notified()).await;
    }

    /// Checks at once, on request and periodically, for as long as the caller polls it.
    pub(crate) async fn reconcile_forever(self, docker: &Arc<Docker>) -> anyhow::Error {
        self.plugin.reserved_addresses.see(Daemon::There(Arc::clone(docker)));
        let mut last_logged = String::new();
        let mut next_report = Instant::now();
        loop {
            let is_settled = self.check_network(docker, &mut last_logged).await;
            if is_settled {
                self.plugin.checks.done.send_modify(|done| *done += 1);
            }
            if next_report <= Instant::now() {
                let reported = self.report(docker).await;
                let reported = reported.inspect_err(|error| debug!(%error, "Docker's networks cannot be checked"));
                next_report = Instant::now() + if reported.is_ok() { CHECK_INTERVAL } else { RETRY };
            }
            let until = if is_settled { next_report - Instant::now() } else { RETRY };
            sleep(MIN_INTERVAL).await;
            let _ = timeout(until, self.plugin.checks.wanted.notified()).await;
        }
    }

    /// Makes Docker's network if it is missing; returns whether there is nothing to wait for.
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
        !passes(&error)
    }

    /// Tells the router which networks Docker has, and which addresses its swarm.
    async fn report(self, docker: &Docker) -> anyhow::Result<()> {
        let mut report = Sync::new([Owner::DockerNetwork, Owner::SwarmAddress]);
        report.running = known::register_all(docker, self.router()).await?;
        let records = self.router().endpoints().await?;
        if records.of(Owner::SwarmAddress).next().is_some() {
            // A node that is no manager any more cannot tell.
            let swarm = docker.swarm_addresses(is_our_driver).await.unwrap_or_default();
            report.running.extend(needed(&records, Owner::SwarmAddress, |addr| !swarm.is_unused(addr)));
        }
        self.router().sync(&report).await?;
        Ok(())
    }
}

/// The records of this owner with an address that is in use, or that a container may have to reclaim because no other
/// can be had.
pub(crate) fn needed(records: &Endpoints, owner: Owner, is_used: impl Fn(IpAddr) -> bool) -> Vec<ContainerId> {
    let needed = records
        .of(owner)
        .filter(|record| record.addresses.iter().any(|cidr| is_used(cidr.addr()) || records.is_fenced(cidr.addr())));
    needed.map(|record| record.id.clone()).collect()
}
