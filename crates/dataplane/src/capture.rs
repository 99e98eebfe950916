//! Capture: reads frames from the TAPs in bursts, and hands them to a [`Sender`].

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::thread;
use std::time::{Duration, Instant};

use weft_linux::sockets::datagrams::frames_per_train;
use weft_linux::sockets::tap::{Queue, Tap, is_gone};
use weft_linux::sockets::wait::Wait;
use weft_linux::system::priority;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::offload::{Resegmenter, Segmenter, unpadded};
use weft_wire::Network;

use super::forwarding::{Forwarding, Snapshot};
use super::frame_buffer::FrameBuffer;
use super::priority_boost::PriorityBoost;
use super::send::Sender;
use super::standing_queue::StandingQueue;
use super::{SHORT, Shared};

/// Reads after which a partial batch is flushed, however busy the TAP is with other traffic.
const MAX_READS: u32 = 64;

/// The delay before reattaching to a removed TAP, and between retries. By then a network that the host is leaving is
/// out of the snapshot.
const REATTACH_DELAY: Duration = Duration::from_secs(1);
/// The pause after any other read error.
const ERROR_PAUSE: Duration = Duration::from_millis(100);

/// State private to this loop.
struct Loop<'a> {
    shared: &'a Shared,
    resegmenter: Resegmenter,
    sender: Sender<'a>,
    /// Whether the last frame came alone.
    alone: bool,
    boost: PriorityBoost,
    standing_queue: StandingQueue,
    /// Whether a failure to reattach to a TAP has been logged.
    without_tap: bool,
}

/// Serves the queue with this number of the default network's TAP.
pub(super) fn run(shared: &Shared, number: usize) {
    let Some(queue) = shared.tap.queues().get(number) else {
        return;
    };
    let mut buffer = FrameBuffer::new();
    let mut forwarding = arc_swap::Cache::new(&shared.forwarding);
    let mut this = Loop::new(shared);
    let from = (Network::DEFAULT, &*shared.tap);
    while !shared.phase.is_halted() {
        let read = if this.resegmenter.is_waiting() {
            queue.recv_now(buffer.room())
        } else {
            queue.recv(buffer.room()).map(Some)
        };
        let is_short = matches!(read, Ok(Some(len)) if len < SHORT);
        match this.burst(from, queue, read, &mut buffer, &mut forwarding) {
            // After a frame that came alone, nothing is left unsent.
            Ok(()) if is_short && this.alone => lend(shared, number),
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            // One thread reattaches on behalf of all.
            Err(error) if is_gone(&error) && number == 0 => {
                thread::park_timeout(REATTACH_DELAY);
                if !shared.phase.is_halted() {
                    this.attach_again(from);
                }
            }
            Err(error) => {
                tracing::debug!(%error, "reading the TAP failed");
                thread::park_timeout(ERROR_PAUSE);
            }
        }
    }
    this.flush(forwarding.load(), from);
}

/// Serves all other networks, as they come and go.
pub(super) fn run_further(shared: &Shared) {
    let mut buffer = FrameBuffer::new();
    let mut forwarding = arc_swap::Cache::new(&shared.forwarding);
    let mut this = Loop::new(shared);
    // Networks whose TAPs cannot be read at present, and whether these were removed.
    let mut failed: BTreeMap<Network, bool> = BTreeMap::new();
    while !shared.phase.is_halted() {
        let networks = forwarding.load().taps.clone();
        let there: Vec<(Network, &Tap)> =
            networks.iter().filter(|(of, _)| !failed.contains_key(of)).map(|(of, tap)| (*of, &**tap)).collect();
        let until = (!failed.is_empty()).then(|| Instant::now() + REATTACH_DELAY);
        match this.serve(&there, until, &mut buffer, &mut forwarding) {
            // Others may have come under the same name.
            Ended::Changed => failed.clear(),
            Ended::Failed(network, error) => {
                tracing::debug!(%error, %network, "reading a TAP failed");
                failed.insert(network, is_gone(&error));
            }
            Ended::Over => failed.retain(|network, gone| {
                networks.get(network).filter(|_| *gone).is_some_and(|tap| !this.attach_again((*network, tap)))
            }),
        }
    }
}

/// Lends a queue if a receive thread asks for one, and waits until it is returned.
fn lend(shared: &Shared, queue: usize) {
    for loan in &shared.loans {
        if loan.lend(queue) {
            return;
        }
    }
}

/// Raises the priority of this thread, or restores it.
fn set_raised(first: bool) {
    let done = if first { priority::raise() } else { priority::restore() };
    if let Err(error) = done {
        tracing::debug!(%error, "the capture thread runs at normal priority");
    }
}

/// Why serving a set of TAPs ended.
enum Ended {
    /// The set changed, or the loops are halted.
    Changed,
    /// This network's TAP cannot be read.
    Failed(Network, io::Error),
    /// The deadline passed.
    Over,
}

impl<'a> Loop<'a> {
    fn new(shared: &'a Shared) -> Self {
        Self {
            shared,
            resegmenter: Resegmenter::new(frames_per_train),
            sender: Sender::new(shared),
            alone: false,
            boost: PriorityBoost::default(),
            standing_queue: StandingQueue::default(),
            without_tap: false,
        }
    }

    /// Reattaches to a removed TAP and returns whether that worked. The host's link upkeep adds it to the bridge again.
    fn attach_again(&mut self, (network, tap): (Network, &Tap)) -> bool {
        match tap.attach_again() {
            Ok(()) => {
                tracing::warn!(%network, "a TAP device was removed: it is created again");
                self.without_tap = false;
                true
            }
            Err(error) => {
                if !self.without_tap {
                    tracing::warn!(%network, "a TAP device was removed and cannot be created again, so containers of this network reach no other hosts: {error}");
                }
                self.without_tap = true;
                false
            }
        }
    }

    /// Captures frames from these TAPs until the set changes or the deadline passes.
    fn serve(
        &mut self,
        networks: &[(Network, &Tap)],
        until: Option<Instant>,
        buffer: &mut FrameBuffer,
        forwarding: &mut Snapshot<'_>,
    ) -> Ended {
        let taps = networks.iter().map(|(_, tap)| tap.queue().as_fd());
        let mut taps = Wait::new(taps, &self.shared.waker);
        loop {
            let woken = taps.wait(until);
            for (_, from) in taps.ready().zip(networks).filter(|(ready, _)| *ready) {
                let queue = from.1.queue();
                let read = queue.recv_now(buffer.room());
                let done = self.burst(*from, queue, read, buffer, forwarding);
                self.flush(forwarding.load(), *from);
                if let Err(error) = done {
                    return Ended::Failed(from.0, error);
                }
            }
            if woken || self.shared.phase.is_halted() {
                return Ended::Changed;
            }
            if until.is_some_and(|until| until <= Instant::now()) {
                return Ended::Over;
            }
        }
    }

    /// Captures a frame that was read, and up to [`MAX_READS`] that are waiting. If there may be more, the resegmenter
    /// keeps what it holds.
    fn burst(
        &mut self,
        from: (Network, &Tap),
        queue: &Queue,
        mut read: io::Result<Option<usize>>,
        buffer: &mut FrameBuffer,
        forwarding: &mut Snapshot<'_>,
    ) -> io::Result<()> {
        let (mut reads, mut long) = (0, 0);
        while let Ok(Some(len)) = read {
            reads += 1;
            long += u32::from(len >= SHORT);
            self.capture(forwarding.load(), from, buffer, len);
            if self.alone && reads == 1 && len < SHORT {
                self.sender.flush();
            }
            self.alone = reads == 1;
            if reads == MAX_READS {
                break;
            }
            read = queue.recv_now(buffer.room());
        }
        let is_empty = reads < MAX_READS;
        if is_empty {
            self.standing_queue.note_empty();
            self.flush(forwarding.load(), from);
        } else {
            self.sender.flush();
        }
        if let Some(first) = self.boost.note(reads, long, is_empty) {
            set_raised(first);
        }
        read.map(|_| ())
    }

    /// Sends all that waits for more frames from this TAP.
    fn flush(&mut self, forwarding: &Forwarding, from: (Network, &Tap)) {
        self.resegmenter.flush(|header, padded| self.sender.send(forwarding, from, header, padded));
        self.sender.flush();
    }

    /// Forwards a frame of which `len` bytes were read, header included.
    fn capture(&mut self, forwarding: &Forwarding, from: (Network, &Tap), buffer: &mut FrameBuffer, len: usize) {
        let Some((header, padded)) = buffer.frame(len, &self.shared.counters) else {
            return;
        };
        let frame = unpadded(padded);
        if self.standing_queue.drops(header, frame) {
            let frames = Segmenter::new(header, frame).map_or(1, |segments| segments.frames());
            return self.shared.counters.drop(DropReason::Congestion, frames);
        }
        self.resegmenter.push(header, padded, |header, padded| self.sender.send(forwarding, from, header, padded));
    }
}
