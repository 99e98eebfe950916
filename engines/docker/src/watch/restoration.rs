//! Restores the own names of Docker's containers, and reports what containers lack.
//!
//! The plugin mends that name while a container starts. A plugin that is being replaced may not get that far, and a
//! container may undo it, so it is checked whenever Docker lists the container differently, and periodically.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use weft_api::container_fault::{self, ContainerFault, Setting};
use weft_attach::docker_client::{Docker, Endpoint, ListedContainer};

use super::Watch;
use crate::driver::{Dockerd, restore_own_name};

/// The time after which a container is checked again, though nothing has changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The pause before a container with a fault is checked again.
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// The last check of each container.
pub(super) type Checks = BTreeMap<ListedContainer, Check>;

#[derive(Debug)]
pub(super) struct Check {
    at: Instant,
    has_failed: bool,
}

impl Watch {
    /// Checks the containers of the last list. Returns the pause after which one of them needs another check.
    pub(super) async fn restore_containers(&self, docker: &Docker) -> anyhow::Result<Option<Duration>> {
        let mut problems = self.driver.machine.with(|plugin, _| plugin.problems());
        let dockerd = docker.process().and_then(Dockerd::of);
        let mut has_failures = false;
        {
            let findings = &mut *self.findings.borrow_mut();
            let mut before = std::mem::take(&mut findings.own_names);
            for (container, endpoints) in &findings.on_weft {
                let check = match before.remove(container) {
                    Some(last) if !last.has_failed && last.at.elapsed() < CHECK_INTERVAL => last,
                    last => {
                        let fault = dockerd.as_ref().and_then(|dockerd| restore(container, endpoints, dockerd));
                        let check = Check { at: Instant::now(), has_failed: fault.is_some() };
                        // A container that is just ending fails once.
                        if last.is_some_and(|last| last.has_failed) {
                            problems.extend(fault.map(Into::into));
                        }
                        check
                    }
                };
                has_failures |= check.has_failed;
                findings.own_names.insert(container.clone(), check);
            }
        }
        self.router.report_problems(container_fault::SOURCE, &problems).await?;
        Ok(has_failures.then_some(RETRY_DELAY))
    }
}

/// Restores a container's own name, and returns the fault if that fails.
fn restore(container: &ListedContainer, endpoints: &[Endpoint], dockerd: &Dockerd) -> Option<ContainerFault> {
    let id = container.id.as_str();
    let error = endpoints.iter().try_for_each(|endpoint| restore_own_name(dockerd, id, &endpoint.addresses)).err()?;
    Some(ContainerFault::new(container.short_name().to_owned(), Setting::OwnName, error.to_string()))
}
