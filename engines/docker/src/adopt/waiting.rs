//! Containers that Weave Net's proxy created. Their first process waits for the interface before it runs their
//! program, so they must be attached at each start.

use std::time::Duration;

use tracing::warn;
use weft_api::{Cidr, Client, ContainerId};
use weft_attach::docker_client::{ContainerSettings, Docker};
use weft_attach::{ensure_ranges, obtain};

use crate::runtime::bundle::{addresses, wanted_cidr};
use crate::runtime::hosts;

/// The entry point that Weave Net's proxy gives a container; it waits for the interface.
const PROGRAM: &str = "/w/w";
/// The time allowed for allocating a container's address. Short, because other containers wait meanwhile.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether a container has Weave Net's waiting entry point and a network namespace of its own.
pub fn waits(container: &ContainerSettings) -> bool {
    container.program == PROGRAM && container.network_mode != "host" && container.namespace_owner().is_none()
}

/// Returns the addresses with which to attach a started container: those that it holds.
///
/// A container with Weave Net's waiting entry point is allocated addresses if it has none, and its host name is mapped
/// to them before its program runs.
pub(crate) async fn prepare(
    router: &Client,
    docker: &Docker,
    id: &ContainerId,
    container: &ContainerSettings,
) -> anyhow::Result<Vec<Cidr>> {
    let mut held = router.addresses(id).await?;
    if !waits(container) {
        return Ok(held);
    }
    let network = router.network().await?;
    // With another bridge, Weave Net may be running beside weft.
    if network.bridge != weft_wire::weave::BRIDGE {
        return Ok(held);
    }

    if held.is_empty() {
        let wanted = addresses(wanted_cidr(container.variables.iter().map(String::as_str)))?;
        ensure_ranges(router, &wanted).await?;
        let request = obtain::request(&wanted, &network, Some(ADDRESS_TIMEOUT))?;
        held = obtain::send(router, id, &request, &[]).await?.addresses;
    }
    let own: Vec<_> = held.iter().map(|cidr| cidr.addr()).collect();
    if let Err(error) = hosts::rewrite(docker, id.as_str(), &own, &[]).await {
        warn!(%error, "a container's own name leads to Docker's address");
    }
    Ok(held)
}
