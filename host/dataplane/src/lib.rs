//! The loops that carry frames, on plain OS threads.
//!
//! ```text
//!  bridge ─ TAP ─▶ capture ─ decide ─ segment ─ seal ─▶ UDP      ┐ threads "weft-frames",
//!  bridge ◀─ TAP ─ inject ◀─ coalesce ◀─ decide ◀─ open ◀─ UDP   ┘ which relay too
//!  open and inject, as in the second line ◀─ TCP data streams      thread "weft-streams"
//! ```
//!
//! The control side owns all state. The loops read an immutable [`Forwarding`] snapshot, which the control side
//! replaces on every change. They report events (a new MAC, a heartbeat, a key due for rotation) through a bounded,
//! non-blocking queue. So no frame allocates or waits for the control side, and a slow control side only loses reports.
//!
//! Each `worker` serves one queue of every network's TAP and one socket. The kernel steers frames and datagrams to
//! them by lane, so both directions of a flow stay on one worker, and in order.
//!
//! Both directions batch: a super-frame gets one forwarding decision and is sent in one system call, and frames that
//! arrive together are written to the TAP together. No frame waits for others to arrive. On the wire a large TCP
//! segment is sealed once, short frames of one burst are sealed together, and any other frame is sealed by itself.
//!
//! Every dropped frame and datagram is counted under its [`DropReason`](weft_router::frames::drop_reason::DropReason).

#![forbid(unsafe_code)]

mod activity;
mod admission;
mod batch;
mod bundles;
mod capture;
mod counters;
mod data_stream;
mod deliver;
mod forwarding;
mod frame_buffer;
mod group_rates;
mod incoming;
mod inject;
mod loss;
mod polling;
mod receive;
mod receivers;
mod send;
mod send_queue;
mod sources;
mod standing_queue;
#[cfg(test)]
mod tests;
mod threads;
mod train;
mod transport;
mod worker;

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Instant;

use arc_swap::ArcSwap;
use dashmap::DashSet;
use tokio::sync::mpsc;
use weft_linux::sockets::steering::steer_datagrams;
use weft_linux::sockets::tap::Tap;
use weft_linux::sockets::udp::report_ecn;
use weft_linux::sockets::wait::Waker;
use weft_router::ConnId;
use weft_router::frames::flood::{DuplicateFilter, FloodNumber};
use weft_router::frames::macs::table::Location;
use weft_router::frames::session::SendSession;
use weft_wire::lane::Lane;
use weft_wire::message::{Heartbeat, PROBE_LEN, Probe, SegmentHeader};
use weft_wire::packet::{HEADER_LEN, OVERHEAD, ReceiverIndex, TAG_LEN};
use weft_wire::{MacAddr, Network};

pub use activity::{Activity, Traffic};
use counters::{CacheAligned, add};
pub use counters::{Counters, PerWorker};
pub use data_stream::{DataStream, Leftovers, MAX_STREAM_DATAGRAM_LEN};
pub use forwarding::{BigTcpDestinations, ByPeer, Egress, Forwarding, PeerRoute, Streams, Taps};
pub use incoming::Receiver;
use receivers::Receivers;
use send_queue::SendQueue;
use sources::Sources;
use threads::{Phase, Threads};

use self::group_rates::GroupRates;
pub use transport::{Transport, UdpSockets};

/// Capacity of the report queue. Excess reports are dropped (a MAC is reported again with its next frame, and a
/// heartbeat is resent by its sender).
const MAX_REPORTS: usize = 1024;
/// A frame shorter than this that arrives alone, after another one that did, is probably a request or a reply. It is
/// forwarded before checking for more frames, since that check is a system call.
const SHORT_FRAME_LEN: usize = 1024;
/// The size of a buffer that holds the largest datagram or frame (64 KiB) with all its headers.
const BUFFER_LEN: usize = 65_536 + 256;

/// An event that the loops report to the control side.
#[derive(Debug)]
pub enum Report {
    /// A frame's source MAC is missing from the MAC table, or is listed at another location.
    Seen(Sighting),
    /// The local interface with this MAC may have joined or left a multicast group.
    Membership(MacAddr),
    /// An authenticated heartbeat arrived.
    Heartbeat {
        /// The id of the data stream that the heartbeat arrived on or, for UDP, of the connection.
        conn: ConnId,
        /// The sender's address.
        from: SocketAddr,
        /// The parsed heartbeat.
        heartbeat: Heartbeat,
    },
    /// An authenticated segment of a detached control connection arrived.
    Segment {
        /// The control connection that the segment belongs to.
        conn: ConnId,
        /// The parsed header of the segment.
        header: SegmentHeader,
        /// The bytes of the control connection that the segment contains.
        payload: Vec<u8>,
    },
    /// An authenticated reply to a probe arrived.
    Probed {
        /// The connection whose path was probed.
        conn: ConnId,
        /// The parsed reply.
        answer: Probe,
    },
    /// The kernel refuses to send datagrams of this size to the connection's peer.
    TooLong {
        /// The connection on which sending failed.
        conn: ConnId,
        /// The size of the refused datagrams, in bytes.
        size: usize,
    },
    /// A data stream was closed by the neighbour, or has failed.
    Closed {
        /// The id of the data stream.
        stream: ConnId,
        /// The error from reading the stream.
        error: io::Error,
    },
    /// A session has reached its key's usage limit.
    RekeyDue {
        /// The connection that needs a new send key.
        conn: ConnId,
    },
}

/// The source MAC of a frame, and the host that the frame came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Sighting {
    /// The network that the frame is in.
    pub network: Network,
    /// The frame's source MAC.
    pub mac: MacAddr,
    /// The origin of the frame: this host or a peer.
    pub at: Location,
}

/// The next sequence numbers for frames. A handover passes them on, because neighbours drop a frame whose number they
/// have seen recently.
#[derive(Debug, Clone, Copy, Default)]
pub struct SequenceNumbers {
    /// The number of the next flooded frame.
    pub flood: u32,
    /// The number of the next fragmented frame.
    pub split: u32,
}

/// The control side's handle to the threads that forward frames.
pub struct DataPlane {
    shared: Arc<Shared>,
    threads: Threads,
}

/// State shared by all data-plane threads and the control side.
struct Shared {
    /// The socket of each lane.
    lanes: Vec<UdpSocket>,
    /// The backlog of each lane's socket.
    send_queues: Vec<CacheAligned<Mutex<SendQueue>>>,
    /// True while this host moves enough frames to fill a queue.
    is_loaded: AtomicBool,
    /// The TAP of the default network.
    tap: Arc<Tap>,
    phase: Arc<Phase>,
    /// Wake the workers, in order, when the TAPs change.
    worker_wakers: Vec<Waker>,
    /// Wakes the thread that polls the data streams when that set changes, or one has bytes waiting.
    streams_waker: Waker,
    forwarding: ArcSwap<Forwarding>,
    receivers: Receivers,
    sources: Sources,
    counters: PerWorker<Counters>,
    /// The sequence number for the frames that this host floods, shared by all networks.
    floods: FloodNumber,
    group_rates: GroupRates,
    /// Flooded frames already received from any neighbour.
    duplicates: Mutex<DuplicateFilter>,
    /// The sequence number for fragmented frames. No number repeats while a neighbour may still be reassembling.
    splits: AtomicU32,
    reports: mpsc::Sender<Report>,
    /// MACs reported but not yet handled, so that a burst from one MAC causes one report.
    pending_sightings: DashSet<Sighting>,
}

/// Returns the default number of workers: one per two processors, which leaves the rest to the containers, and at most
/// eight, which is how many lanes a neighbour sends on.
pub fn default_threads() -> NonZeroUsize {
    let processors = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    NonZeroUsize::new((processors / 2).min(Lane::COUNT.into())).unwrap_or(NonZeroUsize::MIN)
}

impl DataPlane {
    /// Spawns the data-plane threads, including one worker for each pair of a TAP queue and a receiving socket. No
    /// thread reads anything before [`Self::start`].
    ///
    /// # Errors
    /// A thread cannot be started, or there are no descriptors left.
    pub fn new(
        tap: Arc<Tap>,
        sockets: UdpSockets,
        forwarding: Forwarding,
    ) -> io::Result<(Self, mpsc::Receiver<Report>)> {
        let (report_sender, report_receiver) = mpsc::channel(MAX_REPORTS);
        let mut threads = Threads::default();
        let shared = Arc::new(Shared::new(tap, sockets.lanes, forwarding, threads.phase(), report_sender)?);

        if let Err(error) = steer_datagrams(&sockets.receiving) {
            tracing::info!(%error, "datagrams are spread over the threads by their ports, and not by their lanes");
        }
        for (number, (socket, waker)) in sockets.receiving.into_iter().zip(&shared.worker_wakers).enumerate() {
            report_ecn(&socket)?;
            let ready = worker::ready_set(&socket, waker)?;
            let shared = shared.clone();
            threads.spawn("weft-frames", move || worker::run(&shared, &socket, ready, number))?;
        }
        let for_streams = shared.clone();
        threads.spawn("weft-streams", move || receive::run_streams(&for_streams))?;

        Ok((Self { shared, threads }, report_receiver))
    }

    /// Starts forwarding, and numbers frames from `numbers` on.
    pub fn start(&self, numbers: SequenceNumbers) {
        self.shared.floods.set(numbers.flood);
        self.shared.splits.store(numbers.split, Ordering::Relaxed);
        self.threads.start();
    }

    /// Stops the threads, once each has forwarded the frames that it has read. Later frames wait in the kernel for a
    /// successor.
    pub fn halt(&mut self) -> SequenceNumbers {
        self.threads.halt();
        SequenceNumbers { flood: self.shared.floods.next(), split: self.shared.splits.load(Ordering::Relaxed) }
    }

    /// Returns the default network's TAP.
    pub fn tap(&self) -> &Arc<Tap> {
        &self.shared.tap
    }

    /// Calls `map` for each receive session that no thread is using. After [`Self::halt`] that is every session.
    pub fn map_receivers<T>(&self, map: impl Fn(ReceiverIndex, &Receiver) -> T) -> Vec<T> {
        self.shared.receivers.map(map)
    }

    /// Returns the local address that a neighbour sends to, if known.
    pub fn source_for(&self, remote: SocketAddr) -> Option<IpAddr> {
        self.shared.sources.path_to(remote).from
    }

    /// Sets the source address for datagrams to a neighbour, until its heartbeats arrive at another local address.
    pub fn set_source_for(&self, remote: SocketAddr, source: Option<IpAddr>) {
        self.shared.sources.record(remote, source);
    }

    /// Replaces the forwarding snapshot.
    pub fn set_forwarding(&self, forwarding: Forwarding) {
        let taps = forwarding.taps.clone();
        let streams = forwarding.streams.clone();
        let before = self.shared.forwarding.swap(Arc::new(forwarding));
        if !Arc::ptr_eq(&before.taps, &taps) {
            self.shared.wake_workers();
        }
        if !Arc::ptr_eq(&before.streams, &streams) {
            self.shared.streams_waker.wake();
        }
    }

    /// Accepts datagrams with this receiver index.
    pub fn install(&self, index: ReceiverIndex, receiver: Receiver) {
        self.shared.receivers.insert(index, receiver);
    }

    /// Stops accepting datagrams with this receiver index, and with the indexes of the same key's other lanes.
    pub fn retire(&self, index: ReceiverIndex) {
        self.shared.receivers.remove(|other, _| other.on(Lane::MAIN) == index.on(Lane::MAIN));
    }

    /// Stops accepting datagrams on this connection.
    pub fn uninstall(&self, conn: ConnId) {
        self.shared.receivers.remove(|_, other| other == conn);
    }

    /// Marks a sighting as handled, so that it can be reported again.
    pub fn mark_handled(&self, sighting: &Sighting) {
        self.shared.pending_sightings.remove(sighting);
    }

    /// Sets whether replies to heartbeats say that this host moves enough frames to fill a queue.
    pub fn set_loaded(&self, is_loaded: bool) {
        self.shared.is_loaded.store(is_loaded, Ordering::Relaxed);
    }

    /// Lets the multicast groups that have fallen silent become quiet again. Call this twice a second.
    pub fn age_group_rates(&self) {
        self.shared.group_rates.age();
    }

    /// Sends a heartbeat through a session.
    pub fn send_heartbeat(&self, session: &SendSession, to: &Transport, heartbeat: Heartbeat) {
        self.shared.send_short(session, to, &heartbeat.emit());
    }

    /// Sends a segment of a control connection through a session.
    pub fn send_segment(&self, session: &SendSession, to: &Transport, header: SegmentHeader, payload: &[u8]) {
        let mut datagram = [&[0; HEADER_LEN][..], &header.emit(), payload, &[0; TAG_LEN]].concat();
        self.shared.seal_and_send(session, to, &mut datagram);
    }

    /// Sends a probe, padded to its stated size, through a session. Returns whether the probe fits the MTU of this
    /// host's network interfaces.
    pub fn send_probe(&self, session: &SendSession, to: SocketAddr, probe: Probe) -> bool {
        let mut datagram = vec![0; usize::from(probe.size).max(PROBE_LEN + OVERHEAD)];
        if let Some(message) = datagram.get_mut(HEADER_LEN..HEADER_LEN + PROBE_LEN) {
            message.copy_from_slice(&probe.emit());
        }
        let transport = Transport::Udp(probe.lane, to);
        self.shared.seal_and_send(session, &transport, &mut datagram).too_long == 0
    }

    /// Returns the traffic counters.
    pub fn counters(&self) -> &PerWorker<Counters> {
        &self.shared.counters
    }
}

impl Shared {
    fn new(
        tap: Arc<Tap>,
        lanes: Vec<UdpSocket>,
        forwarding: Forwarding,
        phase: Arc<Phase>,
        reports: mpsc::Sender<Report>,
    ) -> io::Result<Self> {
        Ok(Self {
            send_queues: lanes.iter().map(|_| CacheAligned(Mutex::new(SendQueue::new(Instant::now())))).collect(),
            lanes,
            is_loaded: AtomicBool::new(false),
            group_rates: GroupRates::new(),
            worker_wakers: tap.queues().iter().map(|_| Waker::new()).collect::<Result<_, _>>()?,
            streams_waker: Waker::new()?,
            tap,
            phase,
            forwarding: ArcSwap::from_pointee(forwarding),
            receivers: Receivers::default(),
            sources: Sources::default(),
            counters: PerWorker::default(),
            floods: FloodNumber::starting_at(0),
            duplicates: Mutex::default(),
            splits: AtomicU32::new(0),
            reports,
            pending_sightings: DashSet::new(),
        })
    }

    /// Returns the TAP of a network, or `None` if this host is not in that network.
    fn tap_of<'a>(&'a self, network: Network, forwarding: &'a Forwarding) -> Option<&'a Tap> {
        if network == Network::DEFAULT { Some(&self.tap) } else { forwarding.taps.get(&network).map(|tap| &**tap) }
    }

    fn wake_workers(&self) {
        self.worker_wakers.iter().for_each(Waker::wake);
    }

    /// Reports to the control side, unless the queue is full.
    fn report(&self, report: Report) {
        let _ = self.reports.try_send(report);
    }

    /// Returns whether the report queue has capacity for MACs and segments, which come in bursts. Half of the queue is
    /// reserved for the other reports, such as heartbeats.
    fn has_capacity_for_bursts(&self) -> bool {
        self.reports.capacity() > self.reports.max_capacity() / 2
    }

    /// Reports something that comes in bursts, and that is repeated or noticed later if the queue has no capacity.
    fn report_if_room(&self, report: Report) {
        if self.has_capacity_for_bursts() {
            self.report(report);
        }
    }

    /// Reports a MAC, unless it is already queued.
    fn report_mac(&self, sighting: Sighting) {
        if !self.has_capacity_for_bursts() {
            return;
        }
        let is_new = self.pending_sightings.insert(sighting);
        if is_new && self.reports.try_send(Report::Seen(sighting)).is_err() {
            self.pending_sightings.remove(&sighting);
        }
    }
}
