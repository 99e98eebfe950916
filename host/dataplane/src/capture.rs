//! Capture: reads frames from the TAPs in bursts, and hands them to a [`Sender`].

use std::io;

use weft_linux::sockets::datagrams::frames_per_train;
use weft_linux::sockets::tap::{Queue, Tap};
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

    /// Captures up to [`MAX_READS_PER_BURST`] frames that are waiting, and returns whether there may be more. In that
    /// case the resegmenter may still hold frames, so the caller has to call again or flush. If the queue `was_empty` a
    /// moment ago, a short frame is taken to be alone, which saves the read that would confirm it.
    pub(super) fn burst(
        &mut self,
        from: (Network, &Tap),
        queue: &Queue,
        was_empty: bool,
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
                if was_empty {
                    self.standing_queue.record_empty();
                    self.flush(forwarding.load(), from);
                    return Ok(false);
                }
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
        let Some((header, padded)) = self.buffer.frame(len, self.shared.counters.own()) else {
            return;
        };
        let frame = unpadded(padded);
        if self.standing_queue.should_drop(header, frame) {
            let frames = Segmenter::new(header, frame).map_or(1, |segments| segments.frames());
            self.shared.counters.own().drop(DropReason::Congestion, frames);
            return;
        }
        self.resegmenter.push(header, padded, |header, padded| self.sender.send(forwarding, from, header, padded));
    }
}
