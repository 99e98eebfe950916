//! Looks at a local container for `weft trace`, on this host or another.
//!
//! Nothing is sent but a poll, and nothing is read of the traffic but whether one connection's packets pass.

use std::net::SocketAddr;
use std::time::Duration;
use std::{io, iter};

use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};
use weft_api::inspection::{Inspect, Inspection, Passage};
use weft_desired::policy::{self, denied};
use weft_linux::container::inside;
use weft_linux::container::poller::Poller;
use weft_linux::firewall::nftables;
use weft_linux::sockets::packet::PacketReceiver;
use weft_linux::system::executor::block_on;
use weft_peer::{Failure, Site};

/// How long the container is polled or a connection watched: well within the time that a survey waits.
const PATIENCE: Duration = Duration::from_millis(1200);
/// Inspections at one time; each has a thread.
static SLOTS: Semaphore = Semaphore::const_new(8);

/// Inspects a container, off the event loop's thread.
pub(crate) async fn inspect(site: Site, request: Inspect) -> Result<Inspection, Failure> {
    let slot =
        SLOTS.try_acquire().map_err(|_| Failure::unavailable("too many containers are being inspected: try again"))?;
    let looking = spawn_blocking(move || {
        let _slot = slot;
        block_on(look(&site, request))?
    });
    let found = looking.await.map_err(Failure::unavailable)?;
    found.map_err(|error| Failure::unavailable(format!("cannot inspect the container: {error}")))
}

async fn look(site: &Site, request: Inspect) -> io::Result<Inspection> {
    let mut found = Inspection::default();
    if let Some((from, to)) = request.connection {
        let before = denied_packets(from, to);
        [found.request, found.reply] = watch(from, to).await?;
        found.denied = denied_packets(from, to) > before;
    } else {
        let poller = Poller::open(&site.bridge, site.mac, request.container).await?;
        found.answers = poller.poll(0, PATIENCE).await?.is_some();
    }
    let ns = inside::namespace_behind(&site.port).await;
    found.listeners = ns.and_then(|ns| inside::listeners(&ns, request.protocol).ok());
    Ok(found)
}

/// Whether the packets of a connection pass this host, in each direction.
async fn watch(from: SocketAddr, to: SocketAddr) -> io::Result<[Passage; 2]> {
    let open = |from, to| {
        let at = |outgoing| PacketReceiver::segments(from, to, outgoing);
        io::Result::Ok([at(false)?, at(true)?])
    };
    let receivers = [open(from, to)?, open(to, from)?];
    let deadline = Instant::now() + PATIENCE;
    let sees =
        async |receiver: &PacketReceiver| matches!(timeout_at(deadline, receiver.next(&mut [0])).await, Ok(Ok(_)));
    let mut passages = [Passage::default(); 2];
    for (passage, [incoming, outgoing]) in iter::zip(&mut passages, &receivers) {
        (passage.entered, passage.left) = (sees(incoming).await, sees(outgoing).await);
    }
    Ok(passages)
}

/// How many packets from one address to a port this host's policies have dropped.
fn denied_packets(from: SocketAddr, to: SocketAddr) -> u64 {
    let sets = denied::DENIED_SETS.into_iter();
    sets.flat_map(|set| nftables::elements(policy::TABLE, set).unwrap_or_default())
        .filter_map(|element| denied::denied_flow(&element))
        .filter(|flow| (flow.from, flow.to, flow.port) == (from.ip(), to.ip(), Some(to.port())))
        .map(|flow| flow.frames)
        .sum()
}
