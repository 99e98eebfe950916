//! Builds and sends the attach request by which the router assigns a container's addresses, names and labels.

use std::time::Duration;

use tokio::time::timeout;
use weft_api::endpoint::{AddressSpec, Attach, Attached, Detach};
use weft_api::types::Network;
use weft_api::{CallError, Cidr, Client, ContainerId};
use weft_linux::container::attach::has_ipv6;

use super::AttachError;

/// The time that an attach may take beyond its wait for addresses, since the router also waits for disk and kernel.
const ATTACH_TIMEOUT_MARGIN: Duration = Duration::from_secs(20);

/// Builds the attach request for these addresses on the `default` network. Empty `specs` ask for one address of each
/// default subnet.
pub fn request(specs: &[AddressSpec], default: &Network, limit: Option<Duration>) -> Result<Attach, AttachError> {
    let specs = or_default(specs);
    if default.pool.is_none() && specs.contains(&AddressSpec::DefaultSubnet) {
        return Err(AttachError::NoAllocation);
    }
    let mut request = Attach::new(default.key.clone(), specs.to_vec());
    request.without_ipv6 = !has_ipv6();
    request.timeout_ms = limit.map(|limit| u64::try_from(limit.as_millis()).unwrap_or(u64::MAX));
    Ok(request)
}

/// Sends an attach request for a container that `held` these addresses before. After an error it holds no others.
pub async fn send(client: &Client, id: &ContainerId, request: &Attach, held: &[Cidr]) -> Result<Attached, AttachError> {
    let limit = request.timeout_ms.map_or(Duration::MAX, Duration::from_millis);
    let error = tokio::select! {
        answer = timeout(limit.saturating_add(ATTACH_TIMEOUT_MARGIN), client.attach(id, request)) => match answer {
            Ok(Err(CallError::Refused { status: Attach::TIMED_OUT, .. })) => return Err(AttachError::NoAddressYet(limit)),
            Ok(answer) => return Ok(answer?),
            Err(_) => AttachError::NoAddressYet(limit),
        },
        _ = tokio::signal::ctrl_c() => AttachError::Interrupted,
    };
    // The router rolls back a request whose caller has gone, but perhaps only after this process has exited.
    undo(client, id, held).await;
    Err(error)
}

/// Rolls back the last attach request for a container that `held` these addresses before.
pub async fn undo(client: &Client, id: &ContainerId, held: &[Cidr]) {
    let keep = held.iter().map(|cidr| cidr.addr()).collect();
    // If the router misses this call, it frees the addresses when the container stops.
    let _ = client.detach(id, &Detach::Undo { keep }).await;
}

/// Returns `specs`, or if that is empty, a request for one address of each default subnet.
pub(crate) fn or_default(specs: &[AddressSpec]) -> &[AddressSpec] {
    if specs.is_empty() {
        return &[AddressSpec::DefaultSubnet];
    }
    specs
}
