//! Makes the router hold an address that a container or Docker has already.

use std::time::Duration;

use weft_api::endpoint::{AddressSpec, Attach, Owner};
use weft_api::{Called, Cidr, Client, ContainerId};
use weft_wire::NetworkKey;

use super::PluginError;

/// Generates a random id for the record of one container's address.
pub(super) fn new_holder() -> Result<ContainerId, PluginError> {
    Ok(Owner::DockerAddress.id(&format!("{:016x}", getrandom::u64()?)).map_err(anyhow::Error::from)?)
}

/// Reserves one particular address, for which the router may have to ask another host.
pub(super) async fn reserve(router: &Client, holder: &ContainerId, cidr: Cidr, limit: Option<Duration>) -> Called<()> {
    let mut request = Attach::new(NetworkKey::Default, vec![AddressSpec::Exact(cidr)]);
    request.timeout_ms = limit.and_then(|limit| limit.as_millis().try_into().ok());
    router.attach(holder, &request).await.map(drop)
}
