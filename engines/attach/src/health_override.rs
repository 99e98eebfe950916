//! Overrides the health of a container of any engine, for example to drain it.

use weft_api::service::{HealthSet, SetHealth};
use weft_api::{CallError, Client};
use weft_linux::net::netns::with_netlink;

use crate::{AttachableContainer, Target};

/// Overrides the health that the container's engine reports; a `health` of `None` removes the override. The container
/// is named as for `attach`, or by one of its names or addresses in the network, which are all that weft knows of
/// podman and CNI containers.
///
/// # Errors
/// The container is not attached on this host.
pub async fn set_health(client: &Client, container: &str, health: Option<&str>) -> Result<HealthSet, CallError> {
    let container = addresses(container).await.unwrap_or_else(|| vec![container.to_owned()]);
    let health = health.map(str::to_owned);
    client.set_health(&SetHealth { container, health }).await
}

/// Returns the non-loopback addresses in a target's namespace; `None` if the target is not found or has none.
async fn addresses(target: &str) -> Option<Vec<String>> {
    let ns = AttachableContainer::find(&target.parse::<Target>().ok()?).await.ok()?.ns?;
    let listed = with_netlink(&ns, async |_, netlink| netlink.all_addresses().await).await.ok()?.ok()?;
    let addresses: Vec<String> =
        listed.iter().map(|cidr| cidr.addr()).filter(|addr| !addr.is_loopback()).map(|addr| addr.to_string()).collect();
    if addresses.is_empty() { None } else { Some(addresses) }
}
