//! A worker: one thread that serves a queue of the default network's TAP and a UDP socket.
//!
//! Most of the cost of a short frame lies in waking a thread. One thread for both directions is awake already when a
//! container answers, and finds more frames at each wake than two threads would.
//!
//! Invariant: a worker sleeps only when it holds no frame, and neither direction keeps the other from its turn.

use std::io;
use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use weft_linux::sockets::tap::{Queue, Tap, is_gone};
use weft_linux::sockets::wait::Wait;
use weft_linux::system::priority;
use weft_wire::Network;

use super::Shared;
use super::capture::{Capture, REATTACH_DELAY};
use super::forwarding::Snapshot;
use super::polling::Polling;
use super::receive::Reception;

/// The longest time that a worker sleeps. This bounds how long it keeps retired keys in memory.
const MAX_WORKER_SLEEP: Duration = Duration::from_secs(1);
/// The pause in reading the TAP after an error other than its removal.
const TAP_ERROR_PAUSE: Duration = Duration::from_millis(100);
/// The number of socket reads that move as many bytes as a full burst from the TAP.
const READS_PER_FULL_BURST: usize = 16;

struct Worker<'a> {
    shared: &'a Shared,
    socket: &'a UdpSocket,
    forwarding: Snapshot<'a>,
    capture: Capture<'a>,
    reception: Reception<'a>,
    polling: Polling,
}

/// Serves the queue and the socket with this number until the loops are halted.
pub(super) fn run(shared: &Shared, socket: &UdpSocket, number: usize) {
    let Some(queue) = shared.tap.queues().get(number) else {
        return;
    };
    let mut worker = Worker {
        shared,
        socket,
        forwarding: Snapshot::new(&shared.forwarding),
        capture: Capture::new(shared),
        reception: Reception::new(shared, socket),
        polling: Polling::new(Instant::now()),
    };
    while let Err(error) = worker.serve_both(queue) {
        tracing::debug!(%error, "reading the TAP failed");
        worker.serve_socket(if is_gone(&error) { REATTACH_DELAY } else { TAP_ERROR_PAUSE });
        // One thread reattaches on behalf of all.
        if is_gone(&error) && number == 0 && !shared.phase.is_halted() {
            worker.capture.attach_again(default_tap(shared));
        }
    }
    worker.reception.flush(worker.forwarding.load());
    worker.capture.flush(worker.forwarding.load(), default_tap(shared));
}

impl Worker<'_> {
    /// Serves both directions in turns, until the loops are halted or the TAP fails.
    fn serve_both(&mut self, queue: &Queue) -> io::Result<()> {
        const QUEUE: usize = 0;
        const SOCKET: usize = 1;
        let mut wait = Wait::new([queue.as_fd(), self.socket.as_fd()].into_iter());
        // True while the TAP may have more frames than the last burst read.
        let mut is_behind = false;
        let mut expects_answer = false;
        while !self.shared.phase.is_halted() {
            if is_behind || self.reception.is_waiting() {
                wait.check();
            } else if !self.polling.poll(expects_answer, || wait.check()) {
                wait.wait(Some(Instant::now() + MAX_WORKER_SLEEP));
            }

            let now = Instant::now();
            if let Some(is_bulk) = self.polling.record_traffic(|| self.shared.counters.bytes(), now) {
                set_priority(is_bulk);
            }

            expects_answer = false;
            if wait.is_ready(SOCKET) || self.reception.is_waiting() {
                let reads = if is_behind { READS_PER_FULL_BURST } else { 1 };
                for _ in 0..reads {
                    if !self.reception.read(&mut self.forwarding, now) {
                        break;
                    }
                    expects_answer = true;
                }
            }
            if wait.is_ready(QUEUE) || is_behind {
                is_behind = self.capture.burst(default_tap(self.shared), queue, &mut self.forwarding)?;
                expects_answer = false;
            }
            self.reception.expire(self.forwarding.load(), now);
        }
        Ok(())
    }

    /// Serves the socket alone for a while, so that heartbeats are answered and frames relayed without a TAP.
    fn serve_socket(&mut self, duration: Duration) {
        let mut wait = Wait::new([self.socket.as_fd()].into_iter());
        let end = Instant::now() + duration;
        while !self.shared.phase.is_halted() && Instant::now() < end {
            if !self.reception.read(&mut self.forwarding, Instant::now()) {
                wait.wait(Some(end));
            }
        }
    }
}

fn default_tap(shared: &Shared) -> (Network, &Tap) {
    (Network::DEFAULT, &shared.tap)
}

/// Raises this thread's priority for bulk traffic, whose senders wait for it. At other times a raised thread would
/// interrupt a sender at each short frame, instead of finding many at once.
fn set_priority(is_bulk: bool) {
    let changed = if is_bulk { priority::raise_highest() } else { priority::restore() };
    if let Err(error) = changed {
        tracing::debug!(%error, "the thread that forwards frames runs at normal priority");
    }
}
