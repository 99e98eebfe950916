//! Gets addresses for containers, gateways and services.

use weft_api::Cidr;
use weft_peer::{Failure, Now, Peer, Pending, ReplyData};

use crate::daemon::Handle;

/// Runs a command whose reply carries an address.
pub(super) async fn obtain(
    daemon: &Handle,
    command: impl FnOnce(&mut Peer, Now) -> Result<Pending<()>, Failure> + Send + 'static,
) -> Result<Cidr, Failure> {
    match daemon.request(|daemon, now| command(&mut daemon.peer, now)).await? {
        ((), ReplyData::Address(cidr)) => Ok(cidr),
        ((), ReplyData::Done | ReplyData::Attached(_) | ReplyData::Survey(..) | ReplyData::Findings(_)) => {
            Err(Failure::unavailable("the allocator returned no address"))
        }
    }
}
