//! Handles containers that Docker has just stopped or started: removes the interfaces of the previous run, and attaches
//! a container that holds addresses at once.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};
use weft_api::{CallError, Client, ContainerId};
use weft_attach::docker_client::Docker;
use weft_attach::{AttachError, IFNAME, is_ifname};
use weft_linux::Netlink;
use weft_linux::container::attach::inspect;
use weft_linux::container::ports::AliasedPorts;
use weft_linux::net::netns::NetNs;

use super::reattach::attach_again;
use crate::adopt::waiting;

/// The time for which a failed attach of a restarted container is retried, for example while the router is replaced.
const REATTACH_RETRY_PERIOD: Duration = Duration::from_secs(60);

/// Handles the start or exit of each container, given with the time of its event. Returns the containers to retry.
pub(super) async fn handle_all(
    router: &Client,
    docker: &Docker,
    containers: BTreeMap<ContainerId, Instant>,
) -> BTreeMap<ContainerId, Instant> {
    let mut to_retry = BTreeMap::new();
    for (id, since) in containers {
        match handle_start_or_exit(router, docker, &id).await {
            Ok(()) => {}
            Err(error) if since.elapsed() < REATTACH_RETRY_PERIOD || waits_for_address(&error) => {
                to_retry.insert(id, since);
            }
            // The next router starts a watch of its own.
            Err(error) if error.downcast_ref().is_some_and(CallError::is_absence) => {}
            Err(error) => {
                warn!(container = id.short(), %error, "the container has started, but cannot be attached")
            }
        }
    }
    to_retry
}

/// Returns whether an attach failed only because other hosts must answer first, which may take any time.
fn waits_for_address(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(AttachError::NoAddressYet(_)))
}

async fn handle_start_or_exit(router: &Client, docker: &Docker, id: &ContainerId) -> anyhow::Result<()> {
    let links = Netlink::new()?;
    // List the ports first: Docker answers only once a start is over, so no port of a later run is among these.
    let ports = AliasedPorts::list(&links, id.as_str()).await?;
    let running = docker.container_settings(id.as_str()).await?;
    let Some(service) = running.filter(|service| service.running) else {
        return Ok(ports.remove_stale(&links, None).await?);
    };
    // The container has exited, which Docker is about to report, or its process is not visible from here.
    let Some(ns) = service.pid.and_then(|pid| NetNs::of_pid(pid).ok()) else {
        return Ok(());
    };
    if ns.is_same(&NetNs::current()?) {
        return Ok(());
    }
    ports.remove_stale(&links, Some(&ns)).await?;
    if !service.has_run_before && !waiting::waits(&service) {
        return Ok(());
    }
    // If the namespace is locked, somebody else is attaching the container.
    let Some(lock) = ns.try_lock()? else {
        return Ok(());
    };
    let views = inspect(&ns, IFNAME).await?;
    if views.iter().any(|view| is_ifname(&view.name)) {
        return Ok(());
    }
    let held = waiting::prepare(router, docker, id, &service).await?;
    drop(lock);
    if !held.is_empty() {
        attach_again(router, docker, id, &held).await?;
        info!(container = id.short(), "the container has started: it is attached");
    }
    Ok(())
}
