//! Makes a container's address on a project network the one that its programs see towards the outside, as soon as Docker
//! has put it on the gateway bridge.

use std::time::Duration;

use anyhow::Context;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tracing::warn;
use weft_linux::container::own_address::{self, POLL_INTERVAL};
use weft_linux::container::sandboxes::Sandbox;

use super::PluginError;
use super::link::VethPair;

/// The time that Docker may take from its last call to creating a container's namespace.
const NAMESPACE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time that Docker may take from then on to add the default route. A container on internal networks gets none.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(10);

/// A lock that keeps [`restore`] from choosing the address of an interface that is about to be deleted.
pub(super) static CHANGING: Mutex<()> = Mutex::const_new(());

/// Gives a running container its own address again, if this endpoint is on a project network of weft's driver.
pub(super) async fn restore(endpoint: &str) -> anyhow::Result<()> {
    let _changing = CHANGING.lock().await;
    let Some(sandbox) = VethPair::of(endpoint)?.sandbox().await?.filter(|sandbox| sandbox.alias.is_of_project) else {
        return Ok(());
    };
    let ns = sandbox.open().await.context("its namespace is not found")?;
    Ok(own_address::set(&ns, Vec::new(), Duration::ZERO).await?)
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
    if let Some(ns) = sandbox.open().await
        && let Err(error) = own_address::set(&ns, sandbox.alias.addresses, Duration::ZERO).await
    {
        warn!(sandbox = sandbox.alias.key, %error, "the container may lose its default route");
    }
}
