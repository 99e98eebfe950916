//! Containers that Docker has just stopped or started: what is left of the last run goes, and one that had addresses
//! is attached at once.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};
use weft_api::{CallError, Client, ContainerId};
use weft_linux::Netlink;
use weft_linux::container::attach::inspect;
use weft_linux::container::ports::NotedPorts;
use weft_linux::net::netns::NetNs;

use super::reattach::attach_again;
use crate::attach::{AttachError, IFNAME, is_ifname};
use crate::docker::adopt::waiting;
use crate::docker_client::Docker;

/// How long a container is tried again, for example while the router is being replaced.
const PATIENCE: Duration = Duration::from_secs(60);

/// Follows each of these containers, given with the time of its event; returns those to try again.
pub(super) async fn follow_all(
    router: &Client,
    docker: &Docker,
    containers: BTreeMap<ContainerId, Instant>,
) -> BTreeMap<ContainerId, Instant> {
    let mut again = BTreeMap::new();
    for (id, since) in containers {
        match follow(router, docker, &id).await {
            Ok(()) => {}
            Err(error) if since.elapsed() < PATIENCE || waits_for_address(&error) => drop(again.insert(id, since)),
            // The next router starts a watch of its own.
            Err(error) if error.downcast_ref().is_some_and(CallError::is_absence) => {}
            Err(error) => {
                warn!(container = id.short(), %error, "the container has started, but cannot be attached")
            }
        }
    }
    again
}

/// Returns whether an attach failed only because other hosts must answer first, which may take any time.
fn waits_for_address(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(AttachError::NoAddressYet(_)))
}

async fn follow(router: &Client, docker: &Docker, id: &ContainerId) -> anyhow::Result<()> {
    let links = Netlink::new()?;
    // First: Docker answers only once a start is over, so no port of a later run is among these.
    let ports = NotedPorts::list(&links, id.as_str()).await?;
    let running = docker.service(id.as_str()).await?;
    let Some(service) = running.filter(|service| service.running) else {
        return Ok(ports.remove_stale(&links, None).await?);
    };
    // It has ended, which Docker is about to report, or its process is not visible from here.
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
    // Somebody else is attaching it.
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
