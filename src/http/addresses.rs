//! Gets addresses for containers, gateways and services.

use weft_api::Cidr;
use weft_peer::{Answer, Failure, Now, Peer, Pending};

use crate::daemon::Handle;

/// Runs a command whose reply carries an address.
pub(super) async fn obtain(
    daemon: &Handle,
    command: impl FnOnce(&mut Peer, Now) -> Result<Pending<()>, Failure> + Send + 'static,
) -> Result<Cidr, Failure> {
    match daemon.request(|daemon, now| command(&mut daemon.peer, now)).await? {
        ((), Answer::Address(cidr)) => Ok(cidr),
        ((), Answer::Done | Answer::Attached(_) | Answer::Survey(..) | Answer::Findings(_)) => {
            Err(Failure::unavailable("the allocator returned no address"))
        }
    }
}
