//! The router's records that hold addresses for Docker, each one address under an id of its own.

use std::net::IpAddr;
use std::time::Duration;

use weft_api::endpoint::{AddressSpec, Attach, Owner};
use weft_api::{Called, Cidr, Client, ContainerId};
use weft_wire::NetworkKey;

use super::PluginError;
use super::pool::{AddressSpace, Pool};

/// Returns the owner of the router's record for an address of this pool.
pub(super) const fn owner(pool: &Pool, shared: bool) -> Owner {
    match pool.space {
        AddressSpace::Global => Owner::SwarmAddress,
        AddressSpace::Local if shared => Owner::DockerReserved,
        AddressSpace::Local => Owner::DockerAddress,
    }
}

/// Returns whether a record holds an address for one of Docker's networks.
pub(super) fn is_ours(id: &ContainerId) -> bool {
    matches!(Owner::of(id.as_str()), Owner::DockerAddress | Owner::DockerReserved | Owner::SwarmAddress)
}

/// Generates a random id for the record that will hold one address.
pub(super) fn new_holder(owner: Owner) -> Result<ContainerId, PluginError> {
    Ok(owner.id(&format!("{:016x}", getrandom::u64()?)).map_err(anyhow::Error::from)?)
}

/// Reserves an address for an interface that dockerd has yet to ask for.
pub(super) async fn reserve(router: &Client, holder: &ContainerId, spec: AddressSpec) -> Called<Option<IpAddr>> {
    let reserved = router.attach(holder, &Attach::new(NetworkKey::Default, vec![spec])).await?;
    Ok(reserved.addresses.first().map(|cidr| cidr.addr()))
}

/// Reserves one particular address, for which the router may have to ask another host.
pub(super) async fn reserve_within(router: &Client, holder: &ContainerId, cidr: Cidr, limit: Duration) -> Called<()> {
    let mut request = Attach::new(NetworkKey::Default, vec![AddressSpec::Exact(cidr)]);
    request.timeout_ms = limit.as_millis().try_into().ok();
    router.attach(holder, &request).await.map(drop)
}
