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
use super::{SHORT_FRAME_LEN, Shared};

/// The most reads in one burst. The batch is then flushed, however busy the TAP is with other traffic.
const MAX_READS_PER_BURST: u32 = 64;

/// The delay before reattaching to a removed TAP, and between retries. By then a network that the host is leaving is
/// out of the snapshot.
pub(super) const REATTACH_DELAY: Duration = Duration::from_secs(1);

/// One thread's state for reading frames from the TAPs and sending them to neighbours.
pub(super) struct Capture<'a> {
    shared: &'a Shared,
    buffer: FrameBuffer,
    resegmenter: Resegmenter,
    sender: Sender<'a>,
    /// True if the last frame was the first of its burst, so that it probably arrived alone.
    last_was_alone: bool,
    standing_queue: StandingQueue,
    /// True if a failure to reattach to a TAP has been logged, and no attempt has succeeded since.
    reattach_failure_logged: bool,
}

/// Captures frames from the TAPs of all non-default networks, until the data plane is halted.
pub(super) fn run_other_networks(shared: &Shared) {
    let mut forwarding = arc_swap::Cache::new(&shared.forwarding);
    let mut capture = Capture::new(shared);
    // The networks whose TAPs cannot be read at present, each with whether its TAP was removed.
    let mut failed: BTreeMap<Network, bool> = BTreeMap::new();

    while !shared.phase.is_halted() {
        let taps = forwarding.load().taps.clone();
        let readable: Vec<(Network, &Tap)> = taps
            .iter()
            .filter(|(network, _)| !failed.contains_key(network))
            .map(|(network, tap)| (*network, &**tap))
            .collect();
        let retry_at = if failed.is_empty() { None } else { Some(Instant::now() + REATTACH_DELAY) };

        match capture.serve(&readable, retry_at, &mut forwarding) {
            // A failed network may have a new TAP by now.
            StopReason::Changed => failed.clear(),
            StopReason::Failed(network, error) => {
                tracing::debug!(%error, %network, "reading a TAP failed");
                failed.insert(network, is_gone(&error));
            }
            // A network stays failed only if its TAP was removed and cannot be reattached.
            StopReason::TimedOut => failed.retain(|network, was_removed| {
                *was_removed && taps.get(network).is_some_and(|tap| !capture.attach_again((*network, tap)))
            }),
        }
    }
}

/// The reason why [`Capture::serve`] returned.
enum StopReason {
    /// The set of TAPs changed, or the data plane is halted.
    Changed,
    /// This network's TAP cannot be read.
    Failed(Network, io::Error),
    /// The deadline passed.
    TimedOut,
}

impl<'a> Capture<'a> {
    pub(super) fn new(shared: &'a Shared) -> Self {
        Self {
            shared,
            buffer: FrameBuffer::new(),
            resegmenter: Resegmenter::new(frames_per_train),
            sender: Sender::new(shared),
            last_was_alone: false,
            standing_queue: StandingQueue::default(),
            reattach_failure_logged: false,
        }
    }

    /// Reattaches to a removed TAP and returns whether that worked. The host's link upkeep adds it to the bridge again.
    pub(super) fn attach_again(&mut self, (network, tap): (Network, &Tap)) -> bool {
        match tap.attach_again() {
            Ok(()) => {
                tracing::warn!(%network, "a TAP device was removed and has been created again");
                self.reattach_failure_logged = false;
                true
            }
            Err(error) => {
                if !self.reattach_failure_logged {
                    tracing::warn!(%network, "a TAP device was removed and cannot be created again, so containers of this network reach no other hosts: {error}");
                }
                self.reattach_failure_logged = true;
                false
            }
        }
    }

    /// Captures frames from these TAPs until the set changes or the deadline passes.
    fn serve(
        &mut self,
        networks: &[(Network, &Tap)],
        until: Option<Instant>,
        forwarding: &mut Snapshot<'_>,
    ) -> StopReason {
        let queues = networks.iter().map(|(_, tap)| tap.queue().as_fd());
        let mut wait = Wait::new(queues).or_woken(&self.shared.networks_waker);
        loop {
            let woken = wait.wait(until);
            for (is_ready, &(network, tap)) in wait.ready().zip(networks) {
                if !is_ready {
                    continue;
                }
                let result = self.burst((network, tap), tap.queue(), forwarding);
                // A full burst leaves frames in the resegmenter. They must be sent before another network's TAP is
                // read.
                self.flush(forwarding.load(), (network, tap));
                if let Err(error) = result {
                    return StopReason::Failed(network, error);
                }
            }

            if woken || self.shared.phase.is_halted() {
                return StopReason::Changed;
            }
            if until.is_some_and(|until| until <= Instant::now()) {
                return StopReason::TimedOut;
            }
        }
    }

    /// Captures up to [`MAX_READS_PER_BURST`] frames that are waiting, and returns whether there may be more. In that
    /// case the resegmenter may still hold frames, so the caller has to call again or flush.
    pub(super) fn burst(
        &mut self,
        from: (Network, &Tap),
        queue: &Queue,
        forwarding: &mut Snapshot<'_>,
    ) -> io::Result<bool> {
        for index in 0..MAX_READS_PER_BURST {
            let read = queue.recv_now(self.buffer.read_area());
            let Ok(Some(len)) = read else {
                self.standing_queue.record_empty();
                self.flush(forwarding.load(), from);
                return read.map(|_| false);
            };
            self.capture(forwarding.load(), from, len);

            let is_first = index == 0;
            if self.last_was_alone && is_first && len < SHORT_FRAME_LEN {
                self.sender.flush();
            }
            self.last_was_alone = is_first;
        }
        self.sender.flush();
        Ok(true)
    }

    /// Sends the frames from this TAP that the resegmenter and the sender still hold.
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
        if self.standing_queue.should_drop(header, frame) {
            let frames = Segmenter::new(header, frame).map_or(1, |segments| segments.frames());
            self.shared.counters.drop(DropReason::Congestion, frames);
            return;
        }
        self.resegmenter.push(header, padded, |header, padded| self.sender.send(forwarding, from, header, padded));
    }
}
