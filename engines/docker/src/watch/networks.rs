//! Keeps these in step with Docker: the leases, the network `weft`, the gateway bridge, the router's lists of Docker's
//! networks and bridges, and the addresses that a swarm's manager has requested.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{debug, info};
use weft_api::Cidr;
use weft_api::endpoint::{Owner, Sync};
use weft_attach::docker_client::Docker;
use weft_plugin::Chore;

use super::{Watch, is_news};
use crate::driver::{AssignedAddresses, is_our_driver, is_transient, known, reconcile_network, remove_unused_pairs};

/// The interval between reports of Docker's networks and the swarm's addresses.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// The retry delay if Docker or the router was down.
const RETRY_DELAY: Duration = Duration::from_secs(2);

impl Watch {
    /// Checks Docker's networks, and returns the pause until the next check. No failed part holds up the others.
    pub(super) async fn check_networks(&self, docker: &Docker) -> Duration {
        if let Err(error) = self.end_unlisted_leases(docker).await {
            debug!(%error, "the leases cannot be compared with Docker's endpoints");
        }
        let is_settled = !self.maintains_network || self.check_own_network(docker).await;
        self.driver.check_gateway_bridge(docker, self.maintains_network).await;
        if let Err(error) = known::report_projects(docker, self.driver.patient_router()).await {
            debug!(%error, "the networks of Compose projects cannot be reported");
        }
        if is_settled {
            self.driver.machine.with(|plugin, _| plugin.handle_ready());
        }
        if let Err(error) = self.driver.check_bridges(docker).await {
            debug!(%error, "Docker's bridges cannot be checked");
        }

        let next_report = self.findings.borrow().next_network_report;
        let next_report = match next_report {
            Some(due) if Instant::now() < due => due,
            Some(_) | None => {
                let reported = self.report_networks(docker).await;
                let reported = reported.inspect_err(|error| debug!(%error, "Docker's networks cannot be checked"));
                Instant::now() + if reported.is_ok() { REPORT_INTERVAL } else { RETRY_DELAY }
            }
        };
        self.findings.borrow_mut().next_network_report = Some(next_report);
        if is_settled { next_report - Instant::now() } else { RETRY_DELAY }
    }

    pub(super) async fn end_unlisted_leases(&self, docker: &Docker) -> anyhow::Result<()> {
        let mut listed = BTreeSet::new();
        for network in docker.networks_with(|network| is_our_driver(&network.ipam.driver)).await? {
            for member in docker.network(&network.id).await?.containers.into_values() {
                listed.extend([member.ipv4, member.ipv6].iter().flat_map(|text| text.parse()).map(Cidr::addr));
            }
        }
        let leases = AssignedAddresses::of(&self.router).all()?;
        let ended = self.driver.machine.with(|plugin, now| plugin.handle_endpoints(&listed, &leases, now));
        if !ended.is_empty() {
            remove_unused_pairs(&ended).await?;
            // The router frees their records once that chore has reported them as unused.
            self.driver.machine.request(Chore::Containers);
        }
        Ok(())
    }

    /// Creates Docker's network if it is missing. Returns false after a transient error, when a retry is worthwhile.
    async fn check_own_network(&self, docker: &Docker) -> bool {
        let reconciled = reconcile_network(docker, self.driver.patient_router(), self.network).await;
        let last_error = &mut self.findings.borrow_mut().last_network_error;
        let Err(error) = reconciled else {
            last_error.clear();
            return true;
        };
        if is_news(last_error, &error) {
            info!(why = %error, "Docker's network {} is not maintained for now", self.network);
        }
        !is_transient(&error)
    }

    /// Reports Docker's networks and the addresses that its swarm uses to the router.
    async fn report_networks(&self, docker: &Docker) -> anyhow::Result<()> {
        let router = self.driver.patient_router();
        let mut report = Sync::new([Owner::DockerNetwork, Owner::SwarmAddress]);
        report.running = known::register_all(docker, router).await?;
        let records = router.endpoints().await?;
        if records.of(Owner::SwarmAddress).next().is_some() {
            // A node that is no longer a manager cannot list the swarm's addresses.
            let swarm = docker.swarm_addresses(is_our_driver).await.unwrap_or_default();
            report.running.extend(records.needed(Owner::SwarmAddress, |addr| !swarm.is_unused(addr)));
        }
        router.sync(&report).await?;
        Ok(())
    }
}
