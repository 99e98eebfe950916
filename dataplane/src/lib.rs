//! The two loops that frames go through, on plain OS threads.
//!
//! ```text
//!  bridge ─ TAP ─▶ capture ─ decide ─ segment ─ seal ─▶ UDP      (threads "weft-capture")
//!  further TAPs ─▶ the same, one thread for all                  (thread "weft-networks")
//!  bridge ◀─ TAP ─ inject ◀─ coalesce ◀─ decide ◀─ open ◀─ UDP   (threads "weft-receive", relay too)
//! ```
//!
//! The control side owns all state. What the loops need of it they read from an immutable
//! [`Forwarding`] snapshot, which the control side replaces when something changes; what they notice
//! (a new MAC, a heartbeat, a key worn out) they report through a bounded queue that is never waited
//! for. So no frame allocates or waits for the control side, and a slow control side costs nothing but a report.
//!
//! Each queue of the default network's TAP is read by a thread that waits in the read itself, which is the fastest way
//! there is; the TAPs of all other networks by one that waits for any of them. There are as many sockets as queues, each
//! with a thread. The kernel spreads flows over the queues and neighbours over the sockets, so each flow stays in order.
//!
//! Both work in bulk: a super-frame is decided on once and leaves as a train of datagrams in one system call;
//! what arrives together goes to the TAP together. While short frames come one by one, each goes on before the
//! loop looks for more. On the wire each frame is sealed by itself, but for large segments of TCP, which are sealed once.
//!
//! Every frame and datagram that goes no further is counted under its [`DropReason`].

#![forbid(unsafe_code)]

mod activity;
mod batch;
mod capture;
mod deliver;
mod forwarding;
mod incoming;
mod loss;
mod polling;
mod priority_boost;
mod receive;
mod receivers;
mod sources;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::num::NonZeroUsize;
use std::process;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use arc_swap::ArcSwap;
use dashmap::DashSet;
use tokio::sync::mpsc;
use weft_net::datagrams::send_from;
use weft_net::tap::Tap;
use weft_net::taps::Waker;
use weft_net::udp::{bind_beside, is_too_long};
use weft_router::ConnId;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::flood::{DuplicateFilter, FloodNumber};
use weft_router::macs::table::Location;
use weft_router::session::SendSession;
use weft_wire::message::{HEARTBEAT_LEN, Heartbeat, PROBE_LEN, Probe};
use weft_wire::packet::{HEADER_LEN, OVERHEAD, ReceiverIndex, TAG_LEN};
use weft_wire::{MacAddr, Network};

pub use activity::{Activity, GotResponse};
pub use forwarding::{ByPeer, Egress, Forwarding, PeerRoute, Taps};
pub use incoming::Receiver;
use receivers::Receivers;
use sources::Sources;

/// Reports that may wait for the control side; more are not made (a MAC is reported again with its
/// next frame, a heartbeat again by its sender).
const MAX_REPORTS: usize = 1024;
/// The exit code when a loop has failed, as of any panic.
const FAILED: i32 = 101;
/// How long a receive thread sleeps at the most. It holds on to retired keys until it wakes.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(1);
/// A frame shorter than this that arrives alone, after another one that did, is probably a request or a reply. It is
/// forwarded before checking for more frames, since that check is a system call.
const SHORT: usize = 1024;
/// The largest datagram and the largest frame, with room for every header.
const BUFFER: usize = 65_536 + 256;

/// What the loops tell the control side.
#[derive(Debug)]
pub enum Report {
    /// A source MAC was seen where the table does not have it.
    Seen(Sighting),
    /// An authentic heartbeat.
    Heartbeat {
        /// The connection.
        conn: ConnId,
        /// Where it came from.
        from: SocketAddr,
        /// What it says.
        heartbeat: Heartbeat,
    },
    /// The authentic answer to a probe.
    Probed {
        /// The connection.
        conn: ConnId,
        /// What it says.
        answer: Probe,
    },
    /// The kernel does not send datagrams of so many bytes to this connection's peer.
    TooLong {
        /// The connection.
        conn: ConnId,
        /// The bytes.
        size: usize,
    },
    /// A session has sealed as much as its key should.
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

/// The running loops and the way to them.
pub struct DataPlane {
    shared: Arc<Shared>,
}

/// What both loops and the control side see.
struct Shared {
    /// What all threads send by.
    socket: UdpSocket,
    /// The default network's.
    tap: Tap,
    /// Ends the wait for the other networks' TAPs, when there are others.
    waker: Waker,
    forwarding: ArcSwap<Forwarding>,
    receivers: Receivers,
    sources: Sources,
    counters: Counters,
    /// Numbers the frames we flood, in whatever network.
    floods: FloodNumber,
    /// The flooded frames that came, from whichever neighbour.
    duplicates: Mutex<DuplicateFilter>,
    /// Numbers frames that go in pieces; no neighbour sees one twice while it matters.
    splits: AtomicU32,
    reports: mpsc::Sender<Report>,
    /// MACs reported and not yet dealt with, so that a burst of frames from one makes one report.
    news: DashSet<Sighting>,
}

/// Frames and datagrams, counted since the start.
#[derive(Default)]
pub struct Counters {
    /// Frames of containers of this host.
    pub frames_captured: AtomicU64,
    /// Frames for them.
    pub frames_injected: AtomicU64,
    /// Frames that were passed on from one peer to another.
    pub frames_relayed: AtomicU64,
    /// ARP requests and neighbour solicitations that we answered.
    pub arp_replies: AtomicU64,
    /// Frames that went in pieces, being too long for a path.
    pub frames_fragmented: AtomicU64,
    /// Frames that came in pieces.
    pub frames_reassembled: AtomicU64,
    /// Lost pieces that were rebuilt from parity.
    pub pieces_repaired: AtomicU64,
    /// Bytes of `frames_captured`.
    pub bytes_captured: AtomicU64,
    /// Bytes of `frames_injected`.
    pub bytes_injected: AtomicU64,
    /// Datagrams that left.
    pub datagrams_sent: AtomicU64,
    /// Datagrams that came.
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

    /// How often each reason has dropped something.
    pub fn drops(&self) -> impl Iterator<Item = (DropReason, u64)> + '_ {
        let counts = self.drops.iter().map(|c| c.load(Ordering::Relaxed));
        DropReason::ALL.into_iter().zip(counts)
    }
}

/// Starts a data-plane thread. If it ever ends, so does the process, and the service manager restarts it: without this
/// thread a router would look healthy and forward nothing.
fn start(name: &'static str, run: impl FnOnce() + Send + 'static) -> io::Result<()> {
    struct Over(&'static str);
    impl Drop for Over {
        fn drop(&mut self) {
            tracing::error!("the thread {} has failed: the router ends", self.0);
            process::exit(FAILED);
        }
    }
    let run = move || {
        let _over = Over(name);
        run();
    };
    thread::Builder::new().name(name.to_owned()).spawn(run)?;
    Ok(())
}

fn add(counter: &AtomicU64, n: usize) {
    counter.fetch_add(n as u64, Ordering::Relaxed);
}

/// How many threads should work in each direction on this host: one for every four processors, which leaves most to
/// the containers, and at most four, which is as many packets in pieces as a neighbour joins at a time.
pub fn default_threads() -> NonZeroUsize {
    let processors = thread::available_parallelism().map_or(1, NonZeroUsize::get);
    NonZeroUsize::new((processors / 4).min(4)).unwrap_or(NonZeroUsize::MIN)
}

impl DataPlane {
    /// Starts the loops on the default network's TAP and a bound UDP socket: a capture thread and a receive thread for
    /// each of the TAP's queues.
    ///
    /// # Errors
    /// A thread cannot be started, or there are no descriptors left.
    pub fn start(
        tap: Tap,
        socket: UdpSocket,
        first: Forwarding,
        flood_start: u32,
    ) -> io::Result<(Self, mpsc::Receiver<Report>)> {
        let (reports, reported) = mpsc::channel(MAX_REPORTS);
        let shared = Arc::new(Shared::new(tap, socket, first, flood_start, reports)?);
        for queue in 0..shared.tap.queues().len() {
            let socket = match queue {
                0 => shared.socket.try_clone()?,
                _ => bind_beside(&shared.socket)?,
            };
            socket.set_read_timeout(Some(RECEIVE_TIMEOUT))?;
            let (capture, receive) = (shared.clone(), shared.clone());
            start("weft-capture", move || capture::run(&capture, queue))?;
            start("weft-receive", move || receive::run(&receive, &socket))?;
        }
        let networks = shared.clone();
        start("weft-networks", move || capture::run_further(&networks))?;
        Ok((Self { shared }, reported))
    }

    /// Replaces what the loops forward by.
    pub fn set_forwarding(&self, forwarding: Forwarding) {
        let taps = forwarding.taps.clone();
        let before = self.shared.forwarding.swap(Arc::new(forwarding));
        if !Arc::ptr_eq(&before.taps, &taps) {
            self.shared.waker.wake();
        }
    }

    /// Accepts datagrams with this receiver index.
    pub fn install(&self, index: ReceiverIndex, receiver: Receiver) {
        self.shared.receivers.insert(index, receiver);
    }

    /// Accepts them no more.
    pub fn retire(&self, index: ReceiverIndex) {
        self.shared.receivers.remove(|other, _| other == index);
    }

    /// Accepts no more datagrams of this connection.
    pub fn uninstall(&self, conn: ConnId) {
        self.shared.receivers.remove(|_, other| other == conn);
    }

    /// A sighting was dealt with: should the MAC be news again, it is reported again.
    pub fn heard(&self, sighting: &Sighting) {
        self.shared.news.remove(sighting);
    }

    /// Sends a heartbeat through a session.
    pub fn send_heartbeat(&self, session: &SendSession, to: SocketAddr, heartbeat: Heartbeat) {
        self.shared.send_short(session, to, &heartbeat.emit());
    }

    /// Sends a probe, as long as it says, through a session. Answers whether it is short enough for the
    /// links of this host.
    pub fn send_probe(&self, session: &SendSession, to: SocketAddr, probe: Probe) -> bool {
        let mut datagram = vec![0; usize::from(probe.size).max(PROBE_LEN + OVERHEAD)];
        if let Some(message) = datagram.get_mut(HEADER_LEN..HEADER_LEN + PROBE_LEN) {
            message.copy_from_slice(&probe.emit());
        }
        let sent = self.shared.seal_and_send(session, to, &mut datagram);
        !sent.is_err_and(|error| is_too_long(&error))
    }

    /// What was counted.
    pub fn counters(&self) -> &Counters {
        &self.shared.counters
    }
}

impl Shared {
    fn new(
        tap: Tap,
        socket: UdpSocket,
        first: Forwarding,
        flood_start: u32,
        reports: mpsc::Sender<Report>,
    ) -> io::Result<Self> {
        Ok(Self {
            socket,
            tap,
            waker: Waker::new()?,
            forwarding: ArcSwap::from_pointee(first),
            receivers: Receivers::default(),
            sources: Sources::default(),
            counters: Counters::default(),
            floods: FloodNumber::starting_at(flood_start),
            duplicates: Mutex::default(),
            splits: AtomicU32::new(0),
            reports,
            news: DashSet::new(),
        })
    }

    /// Sends a message that is no longer than a heartbeat, without waiting.
    fn send_short(&self, session: &SendSession, to: SocketAddr, message: &[u8]) {
        let mut room = [0; HEARTBEAT_LEN + OVERHEAD];
        let end = HEADER_LEN + message.len();
        if let Some(place) = room.get_mut(HEADER_LEN..end) {
            place.copy_from_slice(message);
        }
        if let Some(datagram) = room.get_mut(..end + TAG_LEN)
            && self.seal_and_send(session, to, datagram).is_err()
        {
            self.counters.drop(DropReason::SendFailed, 1);
        }
    }

    /// Seals a datagram laid out as header, message, tag, and sends it without waiting.
    fn seal_and_send(
        &self,
        session: &SendSession,
        to: SocketAddr,
        datagram: &mut [u8],
    ) -> io::Result<()> {
        if let Err(reason) = session.seal(datagram) {
            self.counters.drop(reason, 1);
            return Ok(());
        }
        send_from(&self.socket, datagram, self.sources.way(to))?;
        add(&self.counters.datagrams_sent, 1);
        Ok(())
    }

    /// The TAP of a network, if this host has that.
    fn tap_of<'a>(&'a self, network: Network, forwarding: &'a Forwarding) -> Option<&'a Tap> {
        if network == Network::DEFAULT {
            Some(&self.tap)
        } else {
            forwarding.taps.get(&network).map(|tap| &**tap)
        }
    }

    /// Tells the control side, unless too much is waiting there already.
    fn report(&self, report: Report) {
        let _ = self.reports.try_send(report);
    }

    /// Tells the control side of a MAC, unless that waits there already. However many there are, half of the queue is left
    /// for heartbeats and the like.
    fn report_mac(&self, sighting: Sighting) {
        let has_room = self.reports.capacity() > self.reports.max_capacity() / 2;
        if has_room
            && self.news.insert(sighting)
            && self.reports.try_send(Report::Seen(sighting)).is_err()
        {
            self.news.remove(&sighting);
        }
    }
}
