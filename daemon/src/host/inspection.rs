//! Inspects a local container for `weft trace`, which may run on this host or another.
//!
//! Nothing is sent but a poll, and nothing is read of the traffic but whether one connection's packets pass.

use std::net::SocketAddr;
use std::time::Duration;
use std::{io, iter};

use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};
use weft_api::inspection::{Inspect, Inspection, Passage};
use weft_linux::container::inside;
use weft_linux::container::poller::Poller;
use weft_linux::firewall::nftables;
use weft_linux::sockets::packet::PacketReceiver;
use weft_linux::system::executor::block_on;
use weft_peer::{AttachPoint, Failure};
use weft_rules::policy::{self, denied};

/// The time for which a container is polled or a connection watched: well within the timeout of a survey.
const INSPECTION_TIMEOUT: Duration = Duration::from_millis(1200);
/// The limit on concurrent inspections, each of which has a thread.
static INSPECTION_SLOTS: Semaphore = Semaphore::const_new(8);

/// Inspects a container, off the event loop's thread.
pub(crate) async fn inspect(site: AttachPoint, request: Inspect) -> Result<Inspection, Failure> {
    let slot = INSPECTION_SLOTS
        .try_acquire()
        .map_err(|_| Failure::unavailable("too many containers are being inspected: try again"))?;
    let task = spawn_blocking(move || {
        let _slot = slot;
        block_on(run_inspection(&site, request))?
    });
    let inspection = task.await.map_err(Failure::unavailable)?;
    inspection.map_err(|error| Failure::unavailable(format!("cannot inspect the container: {error}")))
}

async fn run_inspection(site: &AttachPoint, request: Inspect) -> io::Result<Inspection> {
    let mut inspection = Inspection::default();
    if let Some((from, to)) = request.connection {
        let before = denied_packets(from, to);
        [inspection.request, inspection.reply] = watch(from, to).await?;
        inspection.denied = denied_packets(from, to) > before;
    } else {
        let poller = Poller::open(&site.bridge, site.mac, request.container).await?;
        inspection.answers = poller.poll(0, INSPECTION_TIMEOUT).await?.is_some();
    }
    let ns = inside::namespace_behind(&site.port).await;
    inspection.listeners = ns.and_then(|ns| inside::listeners(&ns, request.protocol).ok());
    Ok(inspection)
}

/// Returns whether the packets of a connection pass this host, in each direction.
async fn watch(from: SocketAddr, to: SocketAddr) -> io::Result<[Passage; 2]> {
    let receivers = [open_receivers(from, to)?, open_receivers(to, from)?];
    let deadline = Instant::now() + INSPECTION_TIMEOUT;

    let mut passages = [Passage::default(); 2];
    for (passage, [incoming, outgoing]) in iter::zip(&mut passages, &receivers) {
        passage.entered = sees_packet(incoming, deadline).await;
        passage.left = sees_packet(outgoing, deadline).await;
    }
    Ok(passages)
}

/// Opens receivers for the incoming and the outgoing segments of one direction of a connection.
fn open_receivers(from: SocketAddr, to: SocketAddr) -> io::Result<[PacketReceiver; 2]> {
    Ok([PacketReceiver::segments(from, to, false)?, PacketReceiver::segments(from, to, true)?])
}

async fn sees_packet(receiver: &PacketReceiver, deadline: Instant) -> bool {
    matches!(timeout_at(deadline, receiver.next(&mut [0])).await, Ok(Ok(_)))
}

/// Returns the number of packets from one address to a port that this host's policies have dropped.
fn denied_packets(from: SocketAddr, to: SocketAddr) -> u64 {
    let sets = denied::DENIED_SETS.into_iter();
    sets.flat_map(|set| nftables::elements(policy::TABLE, set).unwrap_or_default())
        .filter_map(|element| denied::denied_flow(&element))
        .filter(|flow| (flow.from, flow.to, flow.port) == (from.ip(), to.ip(), Some(to.port())))
        .map(|flow| flow.frames)
        .sum()
}
