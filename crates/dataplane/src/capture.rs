//! Capture: reads frames from the TAPs in bursts, and hands them to a [`Sender`].

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use weft_linux::sockets::datagrams::frames_per_train;
use weft_linux::sockets::tap::{Queue, Tap, is_gone};
use weft_linux::sockets::wait::Wait;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::offload::{Resegmenter, Segmenter, unpadded};
use weft_wire::Network;

use super::forwarding::{Forwarding, Snapshot};
use super::frame_buffer::FrameBuffer;
use super::send::Sender;
use super::standing_queue::StandingQueue;
use super::{SHORT, Shared};

/// Reads after which a partial batch is flushed, however busy the TAP is with other traffic.
const MAX_READS: u32 = 64;

/// The delay before reattaching to a removed TAP, and between retries. By then a network that the host is leaving is
/// out of the snapshot.
pub(super) const REATTACH_DELAY: Duration = Duration::from_secs(1);

/// One thread's way from the TAPs to the neighbours.
pub(super) struct Capture<'a> {
    shared: &'a Shared,
    buffer: FrameBuffer,
    resegmenter: Resegmenter,
    sender: Sender<'a>,
    /// Whether the last frame came alone.
    alone: bool,
    standing_queue: StandingQueue,
    /// Whether a failure to reattach to a TAP has been logged.
    without_tap: bool,
}

/// Serves all other networks, as they come and go.
pub(super) fn run_further(shared: &Shared) {
    let mut forwarding = arc_swap::Cache::new(&shared.forwarding);
    let mut capture = Capture::new(shared);
    // Networks whose TAPs cannot be read at present, and whether these were removed.
    let mut failed: BTreeMap<Network, bool> = BTreeMap::new();
    while !shared.phase.is_halted() {
        let networks = forwarding.load().taps.clone();
        let there: Vec<(Network, &Tap)> =
            networks.iter().filter(|(of, _)| !failed.contains_key(of)).map(|(of, tap)| (*of, &**tap)).collect();
        let until = (!failed.is_empty()).then(|| Instant::now() + REATTACH_DELAY);
        match capture.serve(&there, until, &mut forwarding) {
            // Others may have come under the same name.
            Ended::Changed => failed.clear(),
            Ended::Failed(network, error) => {
                tracing::debug!(%error, %network, "reading a TAP failed");
                failed.insert(network, is_gone(&error));
            }
            Ended::Over => failed.retain(|network, gone| {
                networks.get(network).filter(|_| *gone).is_some_and(|tap| !capture.attach_again((*network, tap)))
            }),
        }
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

impl<'a> Capture<'a> {
    pub(super) fn new(shared: &'a Shared) -> Self {
        Self {
            shared,
            buffer: FrameBuffer::new(),
            resegmenter: Resegmenter::new(frames_per_train),
            sender: Sender::new(shared),
            alone: false,
            standing_queue: StandingQueue::default(),
            without_tap: false,
        }
    }

    /// Reattaches to a removed TAP and returns whether that worked. The host's link upkeep adds it to the bridge again.
    pub(super) fn attach_again(&mut self, (network, tap): (Network, &Tap)) -> bool {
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
    fn serve(&mut self, networks: &[(Network, &Tap)], until: Option<Instant>, forwarding: &mut Snapshot<'_>) -> Ended {
        let taps = networks.iter().map(|(_, tap)| tap.queue().as_fd());
        let mut taps = Wait::new(taps).or_woken(&self.shared.waker);
        loop {
            let woken = taps.wait(until);
            for (_, from) in taps.ready().zip(networks).filter(|(ready, _)| *ready) {
                let done = self.burst(*from, from.1.queue(), forwarding);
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

    /// Captures up to [`MAX_READS`] frames that are waiting, and returns whether there may be more. In that case the
    /// resegmenter keeps what it holds, so the caller has to call again or flush.
    pub(super) fn burst(
        &mut self,
        from: (Network, &Tap),
        queue: &Queue,
        forwarding: &mut Snapshot<'_>,
    ) -> io::Result<bool> {
        for earlier in 0..MAX_READS {
            let read = queue.recv_now(self.buffer.room());
            let Ok(Some(len)) = read else {
                self.standing_queue.note_empty();
                self.flush(forwarding.load(), from);
                return read.map(|_| false);
            };
            self.capture(forwarding.load(), from, len);
            if self.alone && earlier == 0 && len < SHORT {
                self.sender.flush();
            }
            self.alone = earlier == 0;
        }
        self.sender.flush();
        Ok(true)
    }

    /// Sends all that waits for more frames from this TAP.
    pub(super) fn flush(&mut self, forwarding: &Forwarding, from: (Network, &Tap)) {
        self.resegmenter.flush(|header, padded| self.sender.send(forwarding, from, header, padded));
        self.sender.flush();
    }

    /// Forwards a frame of which `len` bytes were read, header included.
    fn capture(&mut self, forwarding: &Forwarding, from: (Network, &Tap), len: usize) {
        let Some((header, padded)) = self.buffer.frame(len, &self.shared.counters) else {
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
