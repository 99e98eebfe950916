//! Creates Docker's gateway bridge before Docker does, and gives containers on project networks their own address there.
//!
//! Docker's own would turn on `br_netfilter`, which cuts off the host's bridged virtual machines, and have a private
//! subnet, which cluster software would announce. A bridge that exists is left alone.

use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};
use weft_linux::Netlink;
use weft_linux::container::own_address::{self, POLL_INTERVAL};
use weft_linux::container::sandboxes::Sandbox;
use weft_linux::firewall::gateway_bridge::{BRIDGE, Separation, is_ours, remove_tables, separate, subnet};

use super::PluginError;
use crate::docker_client::Docker;

/// The time that Docker may take from its last call to creating a container's namespace.
const NAMESPACE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that Docker may take from then on to add the default route. A container on internal networks gets none.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which the tables are checked, besides when another program changes them.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after such a change, since a firewall's reload is a burst of them.
const SETTLE_TIME: Duration = Duration::from_millis(100);

/// Creates the bridge's Docker network, unless there is one.
pub(super) async fn create(docker: &Docker) -> anyhow::Result<()> {
    if !docker.networks_named(BRIDGE).await?.is_empty() || Netlink::new()?.exists(BRIDGE).await? {
        return Ok(());
    }
    separate()?;
    let network = json!({
        "Name": BRIDGE,
        "CheckDuplicate": true,
        "EnableIPv6": false,
        "IPAM": { "Config": [{ "Subnet": subnet() }] },
        "Options": { "com.docker.network.bridge.name": BRIDGE },
    });
    docker.create_network_from(&network).await?;
    info!(subnet = %subnet(), "Docker has the network {BRIDGE}");
    Ok(())
}

/// Removes the bridge and its tables, if weft has created it and no container is on it.
pub(super) async fn remove(docker: &Docker) -> anyhow::Result<()> {
    if !is_ours(&Netlink::new()?).await || docker.remove_network(BRIDGE).await.is_ok() {
        remove_tables()?;
    }
    Ok(())
}

/// Fails unless the containers on the bridge are kept apart.
pub(super) async fn ensure_separation() -> Result<(), PluginError> {
    if is_ours(&Netlink::new()?).await {
        separate().map_err(PluginError::Separation)?;
    }
    Ok(())
}

/// Restores the tables of the gateway bridge whenever they are lost, for the life of the process.
pub async fn guard_gateway_bridge() -> anyhow::Result<()> {
    let netlink = Netlink::new()?;
    let mut tables = Separation::watching();
    loop {
        if is_ours(&netlink).await {
            if let Err(error) = tables.write() {
                warn!(%error, "the containers on {BRIDGE} are not kept apart");
            }
        }
        let _ = timeout(CHECK_INTERVAL, tables.disturbed()).await;
        sleep(SETTLE_TIME).await;
    }
}

/// Makes a container's address on a project network its own, if Docker has set its namespace up.
pub(super) async fn adopt_address(sandbox: Sandbox) -> Result<(), PluginError> {
    let Some(ns) = sandbox.open().await else {
        return Ok(());
    };
    own_address::set(&ns, Vec::new(), Duration::ZERO).await.map_err(PluginError::OwnAddress)
}

/// Does the same as soon as the container has a default route, since Docker before 28 makes no call after `Join`.
pub(super) fn adopt_address_when_routed(sandbox: Sandbox) {
    tokio::spawn(async move {
        if let Err(error) = adopt_address_later(&sandbox).await {
            warn!(sandbox = sandbox.alias.key, %error, "the default route does not have the container's address");
        }
    });
}

async fn adopt_address_later(sandbox: &Sandbox) -> anyhow::Result<()> {
    let deadline = Instant::now() + NAMESPACE_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(ns) = sandbox.open().await {
            own_address::set(&ns, Vec::new(), ROUTE_TIMEOUT).await?;
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
    anyhow::bail!("its namespace is not found")
}

/// Takes an endpoint's address off the default route, which the kernel would delete with it.
pub(super) async fn give_up_address(sandbox: Sandbox) {
    if let Some(ns) = sandbox.open().await {
        if let Err(error) = own_address::set(&ns, sandbox.alias.addresses, Duration::ZERO).await {
            warn!(sandbox = sandbox.alias.key, %error, "the container may lose its default route");
        }
    }
}
