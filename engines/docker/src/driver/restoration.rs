//! Follows Docker's list of containers: notes their addresses in the book, and restores their own names.
//!
//! The plugin mends that name while a container starts. A plugin that is being replaced may not get that far, and a
//! container may undo it, so it is checked whenever Docker lists the container differently, and periodically.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use tracing::debug;
use weft_api::container_fault::{self, ContainerFault, Setting};
use weft_api::monitoring::Problem;
use weft_attach::docker_client::{Docker, Endpoint, ListedContainer};

use super::address_book::{BookFile, Entry};
use super::dockerd::Dockerd;
use super::{Plugin, lock, own_name};

/// The time after which a container is checked again, though nothing has changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The pause before a container with a fault is checked again.
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// All of Docker's containers, each with its endpoints on weft.
pub(crate) type Containers = BTreeMap<ListedContainer, Vec<Endpoint>>;

/// The last check of a container.
struct Check {
    at: Instant,
    has_failed: bool,
}

impl Plugin {
    /// Handles each new list of containers. Never returns.
    pub(super) async fn restore_forever(
        &self,
        docker: &Docker,
        mut lists: watch::Receiver<Containers>,
    ) -> anyhow::Error {
        let mut checks: BTreeMap<ListedContainer, Check> = BTreeMap::new();
        // The present list may be that of an earlier dockerd.
        lists.mark_unchanged();
        let _ = lists.changed().await;
        loop {
            let containers = lists.borrow_and_update().clone();
            let mut lasting = self.note_addresses(&containers).await;
            lasting.extend(self.lasting_failed_starts(&containers));

            checks.retain(|container, _| containers.contains_key(container));
            let dockerd = docker.process().and_then(Dockerd::of);
            for (container, endpoints) in containers {
                let last = checks.get(&container);
                let has_failed = last.is_some_and(|last| last.has_failed);
                if has_failed || last.is_none_or(|last| last.at.elapsed() >= CHECK_INTERVAL) {
                    let fault = dockerd.as_ref().and_then(|dockerd| restore(&container, &endpoints, dockerd));
                    checks.insert(container, Check { at: Instant::now(), has_failed: fault.is_some() });
                    // A container that is just ending fails once.
                    lasting.extend(fault.filter(|_| has_failed));
                }
            }
            let problems: Vec<_> = lasting.into_iter().map(Problem::from).collect();
            if let Err(error) = self.router.report_problems(container_fault::SOURCE, &problems).await {
                debug!(%error, "the faults of containers cannot be reported");
            }
            let pause = if checks.values().any(|check| check.has_failed) { RETRY_DELAY } else { CHECK_INTERVAL };
            let _ = timeout(pause, lists.changed()).await;
        }
    }

    fn lasting_failed_starts(&self, containers: &Containers) -> Vec<ContainerFault> {
        let mut failed = lock(&self.failed_starts);
        failed.retain(|name, _| containers.keys().any(|found| found.short_name() == name && !found.running));
        failed.iter().map(|(name, why)| ContainerFault::new(name.clone(), Setting::Address, why.clone())).collect()
    }

    async fn note_addresses(&self, containers: &Containers) -> Vec<ContainerFault> {
        let Some(file) = self.address_book.as_ref().map(Arc::clone) else {
            return Vec::new();
        };
        let containers = containers.clone();
        spawn_blocking(move || note_in(&file, &containers)).await.unwrap_or_default()
    }
}

/// Notes the containers' addresses, and returns a fault for each container that the book lacks even so.
fn note_in(file: &BookFile, containers: &Containers) -> Vec<ContainerFault> {
    let mut current: Vec<_> = containers.iter().flat_map(|(found, endpoints)| entries(found, endpoints)).collect();
    let noted = file.update(|book| {
        book.follow(&containers.keys().map(|found| (found.id.as_str(), found.short_name())).collect());
        book.record(current.clone());
    });
    let Err(error) = noted else {
        return Vec::new();
    };
    let book = file.read();
    current.retain(|entry| book.get(entry.addr) != Some(entry));
    current.dedup_by(|one, other| one.id == other.id);
    current.into_iter().map(|entry| ContainerFault::new(entry.name, Setting::KeptAddress, error.to_string())).collect()
}

fn entries(container: &ListedContainer, endpoints: &[Endpoint]) -> Vec<Entry> {
    let addresses = endpoints.iter().flat_map(|end| end.addresses.iter().map(|addr| (*addr, end.fixed.contains(addr))));
    let entries = addresses.map(|(addr, is_fixed)| Entry {
        addr,
        name: container.short_name().to_owned(),
        id: Some(container.id.to_string()),
        is_fixed,
    });
    entries.collect()
}

/// Restores a container's own name, and returns the fault if that fails.
fn restore(container: &ListedContainer, endpoints: &[Endpoint], dockerd: &Dockerd) -> Option<ContainerFault> {
    let id = container.id.as_str();
    let error = endpoints.iter().try_for_each(|endpoint| own_name::restore(dockerd, id, &endpoint.addresses)).err()?;
    Some(ContainerFault::new(container.short_name().to_owned(), Setting::OwnName, error.to_string()))
}
