//! The counters of frames and datagrams. Each worker has its own, so that no two write the same cache line.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

use weft_router::frames::drop_reason::DropReason;
use weft_wire::lane::Lane;

/// The number of workers that frames are steered to: one for each lane.
const WORKERS: usize = Lane::COUNT as usize;

thread_local! {
    /// The number of the worker that this thread is, if it is one.
    static WORKER: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Gives this thread the values of the worker with this number.
pub(super) fn become_worker(number: usize) {
    WORKER.set(Some(number));
}

/// Gives a value its own cache lines.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(super) struct CacheAligned<T>(pub(super) T);

/// A value for each worker, and one that all other threads share.
#[derive(Debug, Default)]
pub struct PerWorker<T> {
    workers: [CacheAligned<T>; WORKERS],
    others: CacheAligned<T>,
}

impl<T> PerWorker<T> {
    /// Returns the value of the calling thread.
    pub(super) fn own(&self) -> &T {
        &WORKER.get().and_then(|number| self.workers.get(number)).unwrap_or(&self.others).0
    }

    /// Returns the values of the workers, in order.
    pub fn workers(&self) -> impl Iterator<Item = &T> {
        self.workers.iter().map(|value| &value.0)
    }

    /// Returns the sum of one counter over all threads.
    pub fn total(&self, counter: impl Fn(&T) -> &AtomicU64) -> u64 {
        self.workers().chain([&self.others.0]).map(|value| counter(value).load(Ordering::Relaxed)).sum()
    }
}

impl PerWorker<Counters> {
    /// Returns the drop count for each reason.
    pub fn drops(&self) -> impl Iterator<Item = (DropReason, u64)> {
        DropReason::ALL.into_iter().map(|reason| (reason, self.total(|counters| &counters.drops[reason.index()])))
    }
}

/// Frames and datagrams, counted since the start.
#[derive(Default)]
pub struct Counters {
    /// Frames captured from local containers.
    pub frames_captured: AtomicU64,
    /// Frames delivered to local containers.
    pub frames_injected: AtomicU64,
    /// Flooded frames that were captured or received.
    pub frames_flooded: AtomicU64,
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
    /// The total length of the captured frames, in bytes.
    pub bytes_captured: AtomicU64,
    /// The total length of the injected frames, in bytes.
    pub bytes_injected: AtomicU64,
    /// Datagrams sent to neighbours, by UDP or in a data stream.
    pub datagrams_sent: AtomicU64,
    /// Datagrams received by UDP or in a data stream, including those that fail authentication.
    pub datagrams_received: AtomicU64,
    /// Trains whose datagrams had to be sent one by one, instead of in one system call.
    pub gso_fallbacks: AtomicU64,
    drops: [AtomicU64; DropReason::ALL.len()],
}

impl Counters {
    pub(super) fn drop(&self, reason: DropReason, count: usize) {
        if let Some(counter) = self.drops.get(reason.index()) {
            add(counter, count);
        }
    }

    /// Returns the sum of the bytes captured and injected.
    pub(super) fn bytes(&self) -> u64 {
        let captured = self.bytes_captured.load(Ordering::Relaxed);
        captured.wrapping_add(self.bytes_injected.load(Ordering::Relaxed))
    }
}

pub(super) fn add(counter: &AtomicU64, amount: usize) {
    counter.fetch_add(amount as u64, Ordering::Relaxed);
}
