//! Gets addresses for containers, gateways and services.

use weft_api::{Cidr, ContainerId};
use weft_gossip::Kind;
use weft_peer::{Answer, Failure, Now, Peer, Pending, holder};

use crate::daemon::Handle;

/// Runs a command whose reply carries an address.
pub(super) async fn obtain(
    daemon: &Handle,
    command: impl FnOnce(&mut Peer, Now) -> Result<Pending<()>, Failure> + Send + 'static,
) -> Result<Cidr, Failure> {
    match daemon.request(|daemon, now| command(&mut daemon.peer, now)).await? {
        ((), Answer::Address(cidr)) => Ok(cidr),
        ((), Answer::Done | Answer::Attached(_) | Answer::Survey(..)) => {
            Err(Failure::unavailable("the allocator returned no address"))
        }
    }
}

/// An object's address of one family: the `wanted` one, the one that it had `before`, or a new one.
pub(super) async fn of_object(
    daemon: &Handle,
    (kind, name): (Kind, &str),
    wanted: Option<Cidr>,
    before: Option<Cidr>,
    is_ipv4: bool,
) -> Result<Cidr, Failure> {
    let holder = ContainerId::new(holder(kind, name)).map_err(Failure::bad)?;
    match (wanted, before) {
        (Some(subnet), before) if subnet == subnet.subnet() && subnet.size() > 2 => match before {
            Some(before) if before.subnet() == subnet => Ok(before),
            _ => obtain(daemon, move |peer, now| peer.endpoints(now).allocate(&holder, Some(subnet))).await,
        },
        (Some(wanted), before) if before != Some(wanted) => {
            obtain(daemon, move |peer, now| peer.endpoints(now).claim(&holder, wanted)).await
        }
        (_, Some(before)) if before.addr().is_ipv4() == is_ipv4 => Ok(before),
        _ => {
            let subnet = default_subnets(daemon).await?.into_iter().find(|subnet| subnet.addr().is_ipv4() == is_ipv4);
            let subnet = subnet.ok_or_else(|| {
                Failure::missing("this host has no address range of that family")
                    .hint("say which address it is to have in the network")
            })?;
            obtain(daemon, move |peer, now| peer.endpoints(now).allocate(&holder, Some(subnet))).await
        }
    }
}

/// The default subnets for containers, at most one per family.
pub(super) async fn default_subnets(daemon: &Handle) -> Result<Vec<Cidr>, Failure> {
    let network = daemon.query(|peer| peer.status().network()).await?;
    Ok(network.default_subnet.into_iter().chain(network.default_subnet6).collect())
}
