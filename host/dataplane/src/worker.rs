//! A worker: one thread that serves a queue of each network's TAP and a UDP socket.
//!
//! Most of the cost of a short frame lies in waking a thread. One thread for both directions is awake already when a
//! container answers, and finds more frames at each wake than two threads would.
//!
//! Invariant: a worker sleeps only when it holds no frame, and neither direction keeps the other from its turn.

use std::collections::BTreeMap;
use std::io;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use weft_linux::sockets::ready::ReadySet;
use weft_linux::sockets::tap::{Queue, Tap, is_gone};
use weft_linux::sockets::wait::Waker;
use weft_linux::system::priority;
use weft_wire::Network;

use super::Shared;
use super::capture::Capture;
use super::counters::become_worker;
use super::forwarding::{Snapshot, Taps};
use super::polling::Polling;
use super::receive::Reception;

/// The longest time that a worker sleeps. This bounds how long it keeps retired keys in memory.
const MAX_WORKER_SLEEP: Duration = Duration::from_secs(1);
/// The pause in reading a TAP that was removed. By then a network that the host is leaving is out of the snapshot.
const REATTACH_DELAY: Duration = Duration::from_secs(1);
/// The pause in reading a TAP after any other error.
const TAP_ERROR_PAUSE: Duration = Duration::from_millis(100);
/// The number of socket reads that move as many bytes as a full burst from the TAP.
const READS_PER_FULL_BURST: usize = 16;
/// The token of the socket. Those of the queues count from zero.
const SOCKET: usize = usize::MAX;
const WAKER: usize = SOCKET - 1;

struct Worker<'a> {
    shared: &'a Shared,
    number: usize,
    ready: ReadySet,
    forwarding: Snapshot<'a>,
    capture: Capture<'a>,
    reception: Reception<'a>,
    polling: Polling,
    /// The networks whose TAPs cannot be read, each with the error and the time of the next attempt.
    failed: BTreeMap<Network, (io::Error, Instant)>,
    /// The token of the queue that had more frames than a burst reads. The capture still holds some of them.
    behind: Option<usize>,
}

/// A queue that a worker reads.
struct Source<'a> {
    from: (Network, &'a Tap),
    queue: &'a Queue,
}

/// Creates the set of descriptors that a worker begins with.
pub(super) fn ready_set(socket: &UdpSocket, waker: &Waker) -> io::Result<ReadySet> {
    let ready = ReadySet::new()?;
    ready.add(socket, SOCKET)?;
    ready.add(waker, WAKER)?;
    Ok(ready)
}

/// Serves the queues and the socket with this number until the loops are halted.
pub(super) fn run(shared: &Shared, socket: &UdpSocket, ready: ReadySet, number: usize) {
    become_worker(number);
    let mut worker = Worker {
        shared,
        number,
        ready,
        forwarding: Snapshot::new(&shared.forwarding),
        capture: Capture::new(shared),
        reception: Reception::new(shared, socket),
        polling: Polling::new(Instant::now()),
        failed: BTreeMap::new(),
        behind: None,
    };
    while !shared.phase.is_halted() {
        let mut taps = Taps::clone(&worker.forwarding.load().taps);
        taps.insert(Network::DEFAULT, shared.tap.clone());
        worker.retry_failed(&taps);
        let sources = worker.sources(&taps);
        if let Err((network, error)) = worker.serve(&sources) {
            tracing::debug!(%error, %network, "reading a TAP failed");
            let pause = if is_gone(&error) { REATTACH_DELAY } else { TAP_ERROR_PAUSE };
            worker.failed.insert(network, (error, Instant::now() + pause));
        }
        worker.flush_behind(&sources);
        for source in sources {
            worker.ready.remove(source.queue);
        }
    }
    worker.reception.flush(worker.forwarding.load());
}

impl Worker<'_> {
    /// Ends the pauses that are over. The first worker reattaches to removed TAPs on behalf of all.
    fn retry_failed(&mut self, taps: &Taps) {
        self.failed.retain(|network, (error, retry_at)| {
            let Some(tap) = taps.get(network) else { return false };
            let is_due = *retry_at <= Instant::now();
            if is_due && is_gone(error) && self.number == 0 && self.capture.attach_again((*network, tap)) {
                self.shared.wake_workers();
            }
            !is_due
        });
    }

    /// Returns this worker's queues. A TAP from a predecessor may have more or fewer than there are workers.
    fn sources<'t>(&self, taps: &'t Taps) -> Vec<Source<'t>> {
        let mut sources = Vec::new();
        for (network, tap) in taps.iter().filter(|(network, _)| !self.failed.contains_key(network)) {
            let own = tap.queues().iter().skip(self.number).step_by(self.shared.worker_wakers.len());
            sources.extend(own.map(|queue| Source { from: (*network, tap), queue }));
        }
        sources
    }

    /// Serves both directions in turns, until the loops are halted, or a TAP is added, removed, failing or due a retry.
    fn serve(&mut self, sources: &[Source<'_>]) -> Result<(), (Network, io::Error)> {
        for (token, source) in sources.iter().enumerate() {
            self.ready.add(source.queue, token).map_err(|error| (source.from.0, error))?;
        }
        let retry_at = self.failed.values().map(|(_, retry_at)| *retry_at).min();
        let sleep = if retry_at.is_some() { TAP_ERROR_PAUSE } else { MAX_WORKER_SLEEP };
        let mut has_captured = false;
        let mut expects_answer = false;
        while !self.shared.phase.is_halted() {
            if self.behind.is_some() || self.reception.is_waiting() {
                self.ready.wait(Duration::ZERO);
            } else if !self.polling.poll(expects_answer, || self.ready.wait(Duration::ZERO)) {
                self.ready.wait(sleep);
            }
            let now = Instant::now();
            if self.is_woken() || retry_at.is_some_and(|at| at <= now) {
                break;
            }
            if let Some(is_bulk) = self.polling.record_traffic(|| self.shared.counters.own().bytes(), now) {
                set_priority(is_bulk);
            }
            let has_received = self.receive(now);
            has_captured = self.capture(sources, !has_captured)?;
            expects_answer = has_received && !has_captured;
            self.reception.expire(self.forwarding.load(), now);
        }
        Ok(())
    }

    fn is_woken(&mut self) -> bool {
        let is_woken = self.ready.ready().any(|token| token == WAKER);
        if is_woken && let Some(waker) = self.shared.worker_wakers.get(self.number) {
            waker.clear();
            // A network that has failed may have a new TAP by now.
            self.failed.clear();
        }
        is_woken
    }

    /// Reads the socket if it is ready, and returns whether datagrams arrived.
    fn receive(&mut self, now: Instant) -> bool {
        if !self.ready.ready().any(|token| token == SOCKET) {
            self.reception.flush(self.forwarding.load());
            return false;
        }
        let reads = if self.behind.is_some() { READS_PER_FULL_BURST } else { 1 };
        (0..reads).take_while(|_| self.reception.read(&mut self.forwarding, now)).count() > 0
    }

    /// Reads a burst from each queue that is ready, and returns whether any was.
    fn capture(&mut self, sources: &[Source<'_>], were_empty: bool) -> Result<bool, (Network, io::Error)> {
        let mut is_any_ready = false;
        for token in self.ready.ready() {
            let Some(&Source { from, queue }) = sources.get(token) else { continue };
            is_any_ready = true;
            if self.behind != Some(token) {
                self.flush_behind(sources);
            }
            let has_more =
                self.capture.burst(from, queue, were_empty, &mut self.forwarding).map_err(|error| (from.0, error))?;
            self.behind = has_more.then_some(token);
        }
        if !is_any_ready {
            self.flush_behind(sources);
        }
        Ok(is_any_ready)
    }

    fn flush_behind(&mut self, sources: &[Source<'_>]) {
        if let Some(source) = self.behind.take().and_then(|token| sources.get(token)) {
            self.capture.flush(self.forwarding.load(), source.from);
        }
    }
}

/// Raises this thread's priority for bulk traffic, whose senders wait for it. At other times a raised thread would
/// interrupt a sender at each short frame, instead of finding many at once.
fn set_priority(is_bulk: bool) {
    let changed = if is_bulk { priority::raise_highest() } else { priority::restore() };
    if let Err(error) = changed {
        tracing::debug!(%error, "the thread that forwards frames runs at normal priority");
    }
}
