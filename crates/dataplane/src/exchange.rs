//! Lets a polling receive thread read the TAP too, while short requests and replies alternate.
//!
//! Most of such a round trip is spent waking threads. The receive thread is awake anyway, so it borrows a queue (see
//! [`Loan`]) and sends the replies itself. It returns the queue when either direction carries more than single
//! short frames, since two threads then do better.
//!
//! Invariant: the thread reads a borrowed queue before each poll of its socket, and returns it before it blocks.

use weft_linux::sockets::tap::Queue;
use weft_wire::Network;

use super::forwarding::Snapshot;
use super::frame_buffer::FrameBuffer;
use super::loan::Loan;
use super::send::Sender;
use super::{SHORT, Shared};

/// Short datagrams in a row, each arriving alone, that start an exchange. Mixed traffic thus causes few loans.
const MIN_SINGLES: u8 = 8;
/// Frames in a row from the TAP that end it. Fewer may be an acknowledgement and a reply in parts.
const MAX_BACKLOG: u8 = 8;

/// A receive thread's part in capturing.
pub(super) struct Exchange<'a> {
    shared: &'a Shared,
    loan: &'a Loan,
    buffer: FrameBuffer,
    sender: Sender<'a>,
    singles: u8,
    /// Frames read since the queue was last empty.
    backlog: u8,
}

impl<'a> Exchange<'a> {
    pub(super) fn new(shared: &'a Shared, loan: &'a Loan) -> Self {
        Self { shared, loan, buffer: FrameBuffer::new(), sender: Sender::new(shared), singles: 0, backlog: 0 }
    }

    /// Notes whether a receive returned one short datagram.
    pub(super) fn note_received(&mut self, is_single: bool) {
        if is_single { self.singles = self.singles.saturating_add(1) } else { self.end() }
    }

    /// During an exchange, asks for a queue or forwards its next frame.
    pub(super) fn poll(&mut self, forwarding: &mut Snapshot<'_>) {
        if self.singles < MIN_SINGLES {
            return;
        }
        let queues = self.shared.tap.queues();
        let queue = self.loan.request().and_then(|lent| queues.get(lent));
        if queue.is_some_and(|queue| !self.forward(queue, forwarding)) {
            self.end();
        }
    }

    /// Returns the queue to its capture thread.
    pub(super) fn end(&mut self) {
        if self.singles >= MIN_SINGLES {
            self.loan.release();
        }
        (self.singles, self.backlog) = (0, 0);
    }

    /// Forwards a frame if one is waiting, and returns whether the exchange goes on.
    fn forward(&mut self, queue: &Queue, forwarding: &mut Snapshot<'_>) -> bool {
        let len = match queue.recv_now(self.buffer.room()) {
            Ok(Some(len)) => len,
            Ok(None) => {
                self.backlog = 0;
                return true;
            }
            // The capture thread gets the same error, and deals with it.
            Err(_) => return false,
        };
        if let Some((header, padded)) = self.buffer.frame(len, &self.shared.counters) {
            let from = (Network::DEFAULT, &*self.shared.tap);
            self.sender.send(forwarding.load(), from, header, padded);
            self.sender.flush();
        }
        self.backlog += 1;
        len < SHORT && self.backlog < MAX_BACKLOG
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::sync::atomic::Ordering::Relaxed;
    use std::{fs, thread};

    use weft_linux::sockets::tap::{HEADER_LEN, Tap};

    use super::*;
    use crate::batch::tests::{in_namespace, shared};
    use crate::inject::tests::far_end;

    #[derive(Debug, Clone, Copy)]
    enum Step {
        /// A frame of this length reaches the TAP.
        Frame(usize),
        Poll,
        /// Several datagrams arrive at once.
        Burst,
    }
    use Step::{Burst, Frame, Poll};

    #[test]
    #[ignore = "needs root"]
    fn a_queue_is_kept_only_while_short_frames_come_singly() {
        let in_turns = [Frame(60), Poll, Poll].repeat(20);
        let backlog = [[Frame(60); 9], [Poll; 9]].concat();
        in_namespace(|| {
            // So that the bridge sends nothing of its own. Kernels without IPv6 lack the file.
            let _ = fs::write("/proc/sys/net/ipv6/conf/default/disable_ipv6", "1");
            let (shared, _reports) = shared(UdpSocket::bind("10.9.0.1:0").unwrap());
            let far = far_end();
            for (steps, forwarded, is_kept) in [
                (&in_turns[..], 20, true),
                (&[Frame(SHORT), Frame(60), Poll, Poll], 1, false),
                (&backlog, 8, false),
                (&[Burst, Frame(60), Poll], 0, false),
            ] {
                assert_eq!(run(&shared, &far, steps), (forwarded, is_kept), "{steps:?}");
            }
        });
    }

    /// Takes these steps with a borrowed queue. Returns the frames forwarded, and whether the queue is still borrowed.
    fn run(shared: &Shared, far: &Tap, steps: &[Step]) -> (u64, bool) {
        while shared.tap.queue().recv_now(&mut [0; 2048]).unwrap().is_some() {}
        let loan = &shared.loans[0];
        let mut forwarding = arc_swap::Cache::new(&shared.forwarding);
        let mut exchange = Exchange::new(shared, loan);
        (0..MIN_SINGLES).for_each(|_| exchange.note_received(true));
        exchange.poll(&mut forwarding);
        thread::scope(|scope| {
            let lender = scope.spawn(|| assert!(loan.lend(0)));
            while !lender.is_finished() && loan.request().is_none() {
                thread::yield_now();
            }
            for step in steps {
                match *step {
                    Frame(len) => {
                        let mut frame = vec![0xff; len];
                        frame[6..14].copy_from_slice(&[2, 0, 0, 0, 0, 5, 0x88, 0xb5]);
                        far.send(&[0; HEADER_LEN], &frame).unwrap();
                    }
                    Poll => exchange.poll(&mut forwarding),
                    Burst => exchange.note_received(false),
                }
            }
            let is_kept = loan.request().is_some();
            loan.release();
            (shared.counters.frames_captured.swap(0, Relaxed), is_kept)
        })
    }
}
