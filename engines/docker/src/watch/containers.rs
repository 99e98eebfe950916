//! Compares Docker's containers with the router's records, and corrects the differences.
//!
//! The router decides which records have expired: see [`Sync`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};
use weft_api::ContainerId;
use weft_api::docker_ports::{DockerPorts, PortRange};
use weft_api::endpoint::{Endpoints, Owner, Sync};
use weft_attach::HOST_PREFIX;
use weft_attach::docker_client::{Docker, ListedContainer};
use weft_linux::Netlink;
use weft_linux::container::docker_ports;
use weft_plugin::{Chore, Listed};

use super::inventory::{Inventory, OnWeft};
use super::labels::Labelling;
use super::local_names::LocalNames;
use super::naming::Naming;
use super::projects::Member;
use super::reattach::attach_again;
use super::{Watch, claims, discovery, restarts};
use crate::driver::{AssignedAddresses, plugged_addresses, register_endpoints};

/// The pause before a restarted container that could not be attached is tried again.
const REATTACH_DELAY: Duration = Duration::from_secs(1);

/// What one check of the containers leaves to the next. A new plugin process starts without it.
#[derive(Debug, Default)]
pub(super) struct Tracked {
    naming: Naming,
    labelling: Labelling,
    inventory: Inventory,
    discovery: discovery::Reported,
}

impl Watch {
    /// Attaches the containers that have restarted, and compares all with the router's records. Returns the pause after
    /// which another check is needed, if any.
    pub(super) async fn check_containers(&self, docker: &Docker) -> anyhow::Result<Option<Duration>> {
        if !self.findings.borrow().has_listed_running {
            // Any running container may have restarted while nobody was listening.
            let running = docker.running().await?;
            let findings = &mut self.findings.borrow_mut();
            findings.events.pending.extend(running.into_iter().map(|id| (id, Instant::now())));
            findings.has_listed_running = true;
        }
        let pending = std::mem::take(&mut self.findings.borrow_mut().events.pending);
        let mut to_retry = restarts::handle_all(&self.router, docker, pending).await;
        let reattach_delay = (!to_retry.is_empty()).then_some(REATTACH_DELAY);
        {
            let newer = &mut self.findings.borrow_mut().events.pending;
            to_retry.append(newer);
            *newer = to_retry;
        }

        let again_in = self.reconcile(docker).await?;
        if !self.findings.borrow_mut().events.just_ended().is_empty() {
            self.driver.machine.request(Chore::Containers);
        }
        Ok(reattach_delay.or(again_in))
    }

    /// Compares Docker's containers with the router's records and corrects the differences. Returns the delay after
    /// which the router wants the next report, if any.
    pub(super) async fn reconcile(&self, docker: &Docker) -> anyhow::Result<Option<Duration>> {
        let mut tracked = self.tracked.take();
        let reconciled = self.reconcile_with(&mut tracked, docker).await;
        self.tracked.replace(tracked);
        reconciled
    }

    async fn reconcile_with(&self, tracked: &mut Tracked, docker: &Docker) -> anyhow::Result<Option<Duration>> {
        let Tracked { naming, labelling, inventory, discovery } = tracked;
        let router = &self.router;
        let machine = &self.driver.machine;
        let ended = self.findings.borrow_mut().events.just_ended();
        // A rename is applied once, so the records must be newer than its event: they have the name to be replaced.
        naming.add_former_names(std::mem::take(&mut self.findings.borrow_mut().events.renamed));
        // The order matters: a container that starts meanwhile shows only in the later lists, and needs no repair.
        let records = router.endpoints().await?;
        let links = Netlink::new()?;
        inventory.host_ends = links.list_links(HOST_PREFIX).await?.into_iter().collect();
        inventory.attached = links.list_aliases(HOST_PREFIX).await?.into_iter().collect();
        let asked_at = Instant::now();
        let mut containers = docker.containers().await?;
        self.findings.borrow_mut().listing = Some((asked_at, Arc::new(containers.clone())));
        machine.request(Chore::Copies);
        // Docker's list lags behind its events.
        for container in &mut containers {
            container.running &= !ended.contains(&container.id);
        }

        labelling.signals.clone_from(&self.findings.borrow().events.signals);
        // The claims come first, since Docker is slow to describe a container that is starting.
        claims::reconcile(router, &records, &containers, inventory).await?;
        inventory.refresh(docker, &containers, docker_ports::adopted(&links).await?).await?;
        register_endpoints(router, &records, &inventory.adopted).await;
        labelling.reconcile(router, &records, inventory).await;
        // This releases a new container's first queries, whose answers depend on its labels.
        self.local_names.send_replace(LocalNames::new(inventory, &self.findings.borrow().closed));
        let on_weft = inventory.with_plugin_endpoints(&containers);
        machine.with(|plugin, _| plugin.handle_containers(&listed(&on_weft)));
        self.findings.borrow_mut().on_weft = on_weft;
        naming.reconcile(router, &records, &containers, inventory).await?;
        // This follows the names, since it ends the wait of services that will look them up.
        self.findings.borrow_mut().members =
            containers.iter().filter_map(|found| Member::of(found, inventory)).collect();
        machine.request(Chore::Projects);
        discovery.reconcile(router, &containers, inventory).await;

        let mut used = plugged_addresses().await?;
        let running = containers.iter().filter(|container| container.running);
        used.extend(running.flat_map(|container| &container.endpoints).flat_map(|endpoint| &endpoint.addresses));
        let leases = AssignedAddresses::of(router).all()?;
        let mut report = report(&records, &containers, ended);
        report.running.extend(machine.with(|plugin, now| plugin.needed_records(&records, &used, &leases, now)));
        let synced = router.sync(&report).await?;
        for record in synced.unplugged.iter().filter_map(|id| records.get(id)) {
            let container = record.id.short();
            match attach_again(router, docker, &record.id, &record.addresses).await {
                Ok(()) => info!(container, "the container restarted: it is attached again"),
                Err(error) => warn!(container, %error, "the container restarted, but cannot be attached again"),
            }
        }
        Ok(synced.again_in_ms.map(Duration::from_millis))
    }
}

/// Describes the containers to the plugin's machine.
fn listed(containers: &OnWeft) -> Vec<Listed> {
    let listed = containers.iter().map(|(container, endpoints)| Listed {
        id: container.id.to_string(),
        name: container.short_name().to_owned(),
        addresses: endpoints.iter().flat_map(|endpoint| &endpoint.addresses).copied().collect(),
        fixed: endpoints.iter().flat_map(|endpoint| &endpoint.fixed).copied().collect(),
    });
    listed.collect()
}

/// Builds the report of Docker's containers, their endpoints and their ports.
fn report(records: &Endpoints, containers: &[ListedContainer], ended: BTreeSet<ContainerId>) -> Sync {
    let mut report = Sync::new([Owner::Docker, Owner::DockerEndpoint, Owner::DockerAddress]);
    for container in containers {
        report.declared.extend(container.declared_service.clone());
        if !container.running {
            report.stopped.push(container.id.clone());
            continue;
        }
        let mut ids = vec![container.id.clone()];
        ids.extend(container.endpoints.iter().flat_map(|endpoint| Owner::DockerEndpoint.id(&endpoint.id)));
        report.running.extend_from_slice(&ids);
        if !container.ports.is_empty() {
            report.ports.push(DockerPorts { records: ids, ranges: PortRange::join(container.ports.iter().copied()) });
        }
    }
    // The records were read first, so a container that Docker does not list is not one that is just being created.
    let listed: BTreeSet<&str> = containers.iter().map(|container| container.id.short()).collect();
    let removed = records.of(Owner::Docker).filter(|record| !listed.contains(record.id.short()));
    report.just_ended = ended.into_iter().chain(removed.map(|record| record.id.clone())).collect();
    report
}
