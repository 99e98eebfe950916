//! Draining a container of any engine.

use weft_api::service::{HealthSet, SetHealth};
use weft_api::{CallError, Client};
use weft_linux::net::netns::with_netlink;

use crate::{Container, Target};

/// Overrides what its engine says of a container's health, or ends that. The container is given as to `attach`, or by
/// one of its names or addresses in the network, which is all that weft knows of podman's and CNI's.
///
/// # Errors
/// It is not attached on this host.
pub async fn set_health(client: &Client, container: &str, health: Option<&str>) -> Result<HealthSet, CallError> {
    let container = addresses(container).await.unwrap_or_else(|| vec![container.to_owned()]);
    let health = health.map(str::to_owned);
    client.set_health(&SetHealth { container, health }).await
}

/// The addresses in a target's namespace, if it is one and has any.
async fn addresses(target: &str) -> Option<Vec<String>> {
    let ns = Container::find(&target.parse::<Target>().ok()?).await.ok()?.ns?;
    let listed = with_netlink(&ns, async |_, there| there.all_addresses().await).await.ok()?.ok()?;
    let own = listed.iter().map(|cidr| cidr.addr()).filter(|addr| !addr.is_loopback());
    Some(own.map(|addr| addr.to_string()).collect::<Vec<_>>()).filter(|own| !own.is_empty())
}
