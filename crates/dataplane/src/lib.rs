//! The loops that carry frames, on plain OS threads.
//!
//! ```text
//!  bridge ─ TAP ─▶ capture ─ decide ─ segment ─ seal ─▶ UDP      ┐ threads "weft-frames",
//!  bridge ◀─ TAP ─ inject ◀─ coalesce ◀─ decide ◀─ open ◀─ UDP   ┘ which relay too
//!  further TAPs ─▶ the first line, one thread for all              thread "weft-networks"
//!                  the second line, one thread for all ◀─ TCP      thread "weft-streams"
//! ```
//!
//! The control side owns all state. The loops read an immutable [`Forwarding`] snapshot, which the control side
//! replaces on every change. They report events (a new MAC, a heartbeat, a key due for rotation) through a bounded,
//! non-blocking queue. So no frame allocates or waits for the control side, and a slow control side only loses reports.
//!
//! Each `worker` serves one queue of the default network's TAP and one socket; one more thread polls the TAPs of all
//! other networks. The kernel spreads flows over the queues, and the lanes of neighbours over the sockets, so each flow
//! stays in order.
//!
//! Both directions batch: a super-frame gets one forwarding decision and is sent in one system call, and frames that
//! arrive together are written to the TAP together. No frame waits for others to arrive. On the wire a large TCP segment
//! is sealed once, short frames of one burst are sealed together, and any other frame is sealed by itself.
//!
//! Every dropped frame and datagram is counted under its [`DropReason`].

#![forbid(unsafe_code)]

mod activity;
mod batch;
mod bundles;
mod capture;
mod carrier;
mod data_stream;
mod deliver;
mod forwarding;
mod frame_buffer;
mod incoming;
mod inject;
mod loss;
mod polling;
mod receive;
mod receivers;
mod send;
mod sources;
mod standing_queue;
#[cfg(test)]
mod tests;
mod threads;
mod train;
mod worker;

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;

use arc_swap::ArcSwap;
use dashmap::DashSet;
use tokio::sync::mpsc;
use weft_linux::sockets::tap::Tap;
use weft_linux::sockets::wait::Waker;
use weft_router::ConnId;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::flood::{DuplicateFilter, FloodNumber};
use weft_router::frames::macs::table::Location;
use weft_router::frames::session::SendSession;
use weft_wire::lane::Lane;
use weft_wire::message::{Heartbeat, PROBE_LEN, Probe, SegmentHeader};
use weft_wire::packet::{HEADER_LEN, OVERHEAD, ReceiverIndex, TAG_LEN};
use weft_wire::{MacAddr, Network};

pub use activity::{Activity, Traffic};
pub use carrier::{Carrier, UdpSockets};
pub use data_stream::{DataStream, Leftovers, STREAM_LIMIT};
pub use forwarding::{ByPeer, Destinations, Egress, Forwarding, PeerRoute, Streams, Taps};
pub use incoming::Receiver;
use receivers::Receivers;
use sources::Sources;
use threads::{Phase, Threads};

/// Capacity of the report queue. Excess reports are dropped (a MAC is reported again with its next frame, and a
/// heartbeat is resent by its sender).
const MAX_REPORTS: usize = 1024;
/// A frame shorter than this that arrives alone, after another one that did, is probably a request or a reply. It is
/// forwarded before checking for more frames, since that check is a system call.
const SHORT: usize = 1024;
/// The largest datagram and the largest frame, with room for every header.
const BUFFER: usize = 65_536 + 256;

/// An event that the loops report to the control side.
#[derive(Debug)]
pub enum Report {
    /// A source MAC was seen where the table does not have it.
    Seen(Sighting),
    /// An authentic heartbeat.
    Heartbeat {
        /// The data stream that it came over, or else the connection.
        conn: ConnId,
        /// Where it came from.
        from: SocketAddr,
        /// The local address that it arrived at by UDP, if that is known.
        to: Option<IpAddr>,
        /// Its contents.
        heartbeat: Heartbeat,
    },
    /// An authentic segment of a control connection.
    Segment {
        /// The connection.
        conn: ConnId,
        /// Its header.
        header: SegmentHeader,
        /// Its bytes.
        payload: Vec<u8>,
    },
    /// The authentic answer to a probe.
    Probed {
        /// The connection.
        conn: ConnId,
        /// Its contents.
        answer: Probe,
    },
    /// The kernel refuses to send datagrams of this size to the connection's peer.
    TooLong {
        /// The connection.
        conn: ConnId,
        /// The size in bytes.
        size: usize,
    },
    /// A data stream has ended.
    Closed {
        /// The stream.
        stream: ConnId,
        /// Why.
        error: io::Error,
    },
    /// A session has reached its key's usage limit.
    RekeyDue {
        /// The connection.
        conn: ConnId,
    },
}

/// A MAC, and where it was seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Sighting {
    /// The network that the frame is in.
    pub network: Network,
    /// The frame's source.
    pub mac: MacAddr,
    /// This host or a peer.
    pub at: Location,
}

/// Where the numbering of frames stands. Neighbours drop a frame whose number they have seen lately.
#[derive(Debug, Clone, Copy, Default)]
pub struct Numbers {
    /// Of the next frame that is flooded.
    pub flood: u32,
    /// Of the next frame that is fragmented.
    pub split: u32,
}

/// A handle to the loops.
pub struct DataPlane {
    shared: Arc<Shared>,
    threads: Threads,
}

/// State shared by both loops and the control side.
struct Shared {
    /// The socket of each lane.
    lanes: Vec<UdpSocket>,
    /// The default network's.
    tap: Arc<Tap>,
    phase: Arc<Phase>,
    /// Wakes the thread that polls the other networks' TAPs when that set changes.
    waker: Waker,
    /// Wakes the thread that polls the data streams when that set changes, or one has bytes waiting.
    streams_waker: Waker,
    forwarding: ArcSwap<Forwarding>,
    receivers: Receivers,
    sources: Sources,
    counters: Counters,
    /// Numbers the frames we flood, in whatever network.
    floods: FloodNumber,
    /// Flooded frames already received from any neighbour.
    duplicates: Mutex<DuplicateFilter>,
    /// Numbers fragmented frames; no neighbour sees a number twice while it matters.
    splits: AtomicU32,
    reports: mpsc::Sender<Report>,
    /// MACs reported but not yet handled, so that a burst from one MAC causes one report.
    news: DashSet<Sighting>,
}

/// Frames and datagrams, counted since the start.
#[derive(Default)]
pub struct Counters {
    /// Frames captured from local containers.
    pub frames_captured: AtomicU64,
    /// Frames delivered to local containers.
    pub frames_injected: AtomicU64,
    /// Frames that were passed on from one peer to another.
    pub frames_relayed: AtomicU64,
    /// ARP requests and neighbour solicitations that we answered.
    pub arp_replies: AtomicU64,
    /// Frames fragmented because they were too long for a path.
    pub frames_fragmented: AtomicU64,
    /// Frames reassembled from fragments.
    pub frames_reassembled: AtomicU64,
    /// Lost pieces that were rebuilt from parity.
    pub pieces_repaired: AtomicU64,
    /// Packets that were delivered in place of several super-frames.
    pub big_tcp_packets: AtomicU64,
    /// Bytes of `frames_captured`.
    pub bytes_captured: AtomicU64,
    /// Bytes of `frames_injected`.
    pub bytes_injected: AtomicU64,
    /// Datagrams sent.
    pub datagrams_sent: AtomicU64,
    /// Datagrams received.
    pub datagrams_received: AtomicU64,
    /// Datagrams meant to be sent in one call, which had to be sent one by one.
    pub gso_fallbacks: AtomicU64,
    drops: [AtomicU64; DropReason::ALL.len()],
}

impl Counters {
    fn drop(&self, reason: DropReason, count: usize) {
        if let Some(counter) = self.drops.get(reason.index()) {
            add(counter, count);
        }
    }

    /// Bytes captured and injected.
    fn bytes(&self) -> u64 {
        let captured = self.bytes_captured.load(Ordering::Relaxed);
        captured.wrapping_add(self.bytes_injected.load(Ordering::Relaxed))
    }

    /// The drop count for each reason.
    pub fn drops(&self) -> impl Iterator<Item = (DropReason, u64)> + '_ {
        let counts = self.drops.iter().map(|c| c.load(Ordering::Relaxed));
        DropReason::ALL.into_iter().zip(counts)
    }
}

fn add(counter: &AtomicU64, n: usize) {
    counter.fetch_add(n as u64, Ordering::Relaxed);
}

/// The default number of workers: one per two processors, which leaves the rest to the containers, and at most eight,
/// which is how many lanes a neighbour sends on.
pub fn default_threads() -> NonZeroUsize {
    let processors = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    NonZeroUsize::new((processors / 2).min(Lane::COUNT.into())).unwrap_or(NonZeroUsize::MIN)
}

impl DataPlane {
    /// Prepares the loops for the default network's TAP: a worker for each of its queues, with one of as many sockets,
    /// which share one address. None reads anything before [`Self::start`].
    ///
    /// # Errors
    /// A thread cannot be started, or there are no descriptors left.
    pub fn new(tap: Arc<Tap>, sockets: UdpSockets, first: Forwarding) -> io::Result<(Self, mpsc::Receiver<Report>)> {
        let (reports, reported) = mpsc::channel(MAX_REPORTS);
        let mut threads = Threads::default();
        let shared = Arc::new(Shared::new(tap, sockets.lanes, first, threads.phase(), reports)?);
        for (queue, socket) in sockets.receiving.into_iter().enumerate() {
            let shared = shared.clone();
            threads.spawn("weft-frames", move || worker::run(&shared, &socket, queue))?;
        }
        let networks = shared.clone();
        threads.spawn("weft-networks", move || capture::run_further(&networks))?;
        let streams = shared.clone();
        threads.spawn("weft-streams", move || receive::run_streams(&streams))?;
        Ok((Self { shared, threads }, reported))
    }

    /// Lets the loops run.
    pub fn start(&self, numbers: Numbers) {
        self.shared.floods.set(numbers.flood);
        self.shared.splits.store(numbers.split, Ordering::Relaxed);
        self.threads.start();
    }

    /// Ends the loops, once each has forwarded what it has read. Further frames wait in the kernel for a successor.
    pub fn halt(&mut self) -> Numbers {
        self.threads.halt();
        Numbers { flood: self.shared.floods.next(), split: self.shared.splits.load(Ordering::Relaxed) }
    }

    /// The default network's TAP.
    pub fn tap(&self) -> &Arc<Tap> {
        &self.shared.tap
    }

    /// Maps the receive sessions, all of them if the loops have ended.
    pub fn map_receivers<T>(&self, map: impl Fn(ReceiverIndex, &Receiver) -> T) -> Vec<T> {
        self.shared.receivers.map(map)
    }

    /// The address of this host that a neighbour sends to, if that is known.
    pub fn source_for(&self, remote: SocketAddr) -> Option<IpAddr> {
        self.shared.sources.path_to(remote).from
    }

    /// Sets what [`Self::source_for`] returns, until the neighbour's datagrams say otherwise.
    pub fn set_source_for(&self, remote: SocketAddr, source: Option<IpAddr>) {
        self.shared.sources.note(remote, source);
    }

    /// Replaces the forwarding snapshot.
    pub fn set_forwarding(&self, forwarding: Forwarding) {
        let (taps, streams) = (forwarding.taps.clone(), forwarding.streams.clone());
        let before = self.shared.forwarding.swap(Arc::new(forwarding));
        if !Arc::ptr_eq(&before.taps, &taps) {
            self.shared.waker.wake();
        }
        if !Arc::ptr_eq(&before.streams, &streams) {
            self.shared.streams_waker.wake();
        }
    }

    /// Accepts datagrams with this receiver index.
    pub fn install(&self, index: ReceiverIndex, receiver: Receiver) {
        self.shared.receivers.insert(index, receiver);
    }

    /// Stops accepting datagrams with this receiver index, or that of another lane of its key.
    pub fn retire(&self, index: ReceiverIndex) {
        self.shared.receivers.remove(|other, _| other.on(Lane::MAIN) == index.on(Lane::MAIN));
    }

    /// Stops accepting datagrams on this connection.
    pub fn uninstall(&self, conn: ConnId) {
        self.shared.receivers.remove(|_, other| other == conn);
    }

    /// Marks a sighting as handled, so that it can be reported again.
    pub fn heard(&self, sighting: &Sighting) {
        self.shared.news.remove(sighting);
    }

    /// Sends a heartbeat through a session.
    pub fn send_heartbeat(&self, session: &SendSession, to: &Carrier, heartbeat: Heartbeat) {
        self.shared.send_short(session, to, &heartbeat.emit());
    }

    /// Sends a segment of a control connection through a session.
    pub fn send_segment(&self, session: &SendSession, to: &Carrier, header: SegmentHeader, payload: &[u8]) {
        let mut datagram = [&[0; HEADER_LEN][..], &header.emit(), payload, &[0; TAG_LEN]].concat();
        self.shared.seal_and_send(session, to, &mut datagram);
    }

    /// Sends a probe, padded to its stated size, through a session. Returns whether it fits the MTU of this host's
    /// links.
    pub fn send_probe(&self, session: &SendSession, to: SocketAddr, probe: Probe) -> bool {
        let mut datagram = vec![0; usize::from(probe.size).max(PROBE_LEN + OVERHEAD)];
        if let Some(message) = datagram.get_mut(HEADER_LEN..HEADER_LEN + PROBE_LEN) {
            message.copy_from_slice(&probe.emit());
        }
        let carrier = Carrier::Udp(probe.lane, to);
        self.shared.seal_and_send(session, &carrier, &mut datagram).too_long == 0
    }

    /// The traffic counters.
    pub fn counters(&self) -> &Counters {
        &self.shared.counters
    }
}

impl Shared {
    fn new(
        tap: Arc<Tap>,
        lanes: Vec<UdpSocket>,
        first: Forwarding,
        phase: Arc<Phase>,
        reports: mpsc::Sender<Report>,
    ) -> io::Result<Self> {
        Ok(Self {
            lanes,
            streams_waker: Waker::new()?,
            tap,
            phase,
            waker: Waker::new()?,
            forwarding: ArcSwap::from_pointee(first),
            receivers: Receivers::default(),
            sources: Sources::default(),
            counters: Counters::default(),
            floods: FloodNumber::starting_at(0),
            duplicates: Mutex::default(),
            splits: AtomicU32::new(0),
            reports,
            news: DashSet::new(),
        })
    }

    /// The TAP of a network, if this host is in it.
    fn tap_of<'a>(&'a self, network: Network, forwarding: &'a Forwarding) -> Option<&'a Tap> {
        if network == Network::DEFAULT { Some(&self.tap) } else { forwarding.taps.get(&network).map(|tap| &**tap) }
    }

    /// Reports to the control side, unless the queue is full.
    fn report(&self, report: Report) {
        let _ = self.reports.try_send(report);
    }

    /// Whether reports that come in bursts are taken. Half of the queue is reserved for heartbeats and the like.
    fn has_room(&self) -> bool {
        self.reports.capacity() > self.reports.max_capacity() / 2
    }

    /// Reports a segment if there is room. The neighbour sends it again otherwise.
    fn report_segment(&self, segment: Report) {
        if self.has_room() {
            self.report(segment);
        }
    }

    /// Reports a MAC, unless it is already queued.
    fn report_mac(&self, sighting: Sighting) {
        if self.has_room() && self.news.insert(sighting) && self.reports.try_send(Report::Seen(sighting)).is_err() {
            self.news.remove(&sighting);
        }
    }
}
