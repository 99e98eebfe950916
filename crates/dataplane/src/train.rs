//! A train: outgoing datagrams that leave in one system call, sealed in the buffer that they are sent from.
//!
//! Invariant: all datagrams are for one lane of one neighbour, and all but the last have the same length. A datagram
//! that does not fit the train sends it off first, so datagrams leave in order, whatever their destination.

use std::sync::Arc;

use weft_linux::sockets::datagrams::{MAX_TRAIN, MAX_TRAIN_BYTES};
use weft_linux::system::allocator::untouched_buffer;
use weft_router::frames::drop_reason::DropReason;
use weft_wire::packet::{HEADER_LEN, OVERHEAD};

use super::{BUFFER_LEN, Egress, Report, SHORT_FRAME_LEN, Shared, add};

/// Datagrams waiting to be sent together.
pub(super) struct Train {
    /// The buffer whose first `len` bytes are the sealed datagrams.
    buffer: Box<[u8]>,
    len: usize,
    count: usize,
    /// Length of the first datagram.
    size: usize,
    /// True if the last datagram is shorter than the first, so that no more can be added.
    closed: bool,
    to: Option<Arc<Egress>>,
}

impl Train {
    pub(super) fn new() -> Self {
        Self { buffer: untouched_buffer(BUFFER_LEN), len: 0, count: 0, size: 0, closed: false, to: None }
    }

    /// Adds a datagram with one sealed message of `len` bytes, which `write` fills in.
    pub(super) fn put(&mut self, shared: &Shared, egress: &Arc<Egress>, len: usize, write: impl FnOnce(&mut [u8])) {
        self.put_datagram(shared, egress, len + OVERHEAD, |datagram| {
            if let Some(message) = datagram.get_mut(HEADER_LEN..HEADER_LEN + len) {
                write(message);
            }
            egress.session.seal(datagram)
        });
    }

    /// Adds a datagram of `len` bytes, unless `write` fails.
    pub(super) fn put_datagram(
        &mut self,
        shared: &Shared,
        egress: &Arc<Egress>,
        len: usize,
        write: impl FnOnce(&mut [u8]) -> Result<(), DropReason>,
    ) {
        if !self.can_append(egress, len) {
            self.flush(shared);
        }
        let end = self.len + len;
        let datagram = self.buffer.get_mut(self.len..end);
        if let Err(reason) = datagram.ok_or(DropReason::MalformedFrame).and_then(write) {
            shared.counters.drop(reason, 1);
            return;
        }

        if self.count == 0 {
            self.size = len;
            self.to = Some(egress.clone());
        }
        self.closed = len < self.size;
        self.count += 1;
        self.len = end;
    }

    /// Sends the train.
    pub(super) fn flush(&mut self, shared: &Shared) {
        let Some(egress) = self.to.take() else {
            return;
        };
        let train = self.buffer.get(..self.len).unwrap_or_default();
        send(shared, &egress, train, self.size);
        self.len = 0;
        self.count = 0;
        self.size = 0;
        self.closed = false;
    }

    /// Returns whether a message of `len` bytes can leave as the short last one of a train of full datagrams.
    pub(super) fn can_end_with(&self, egress: &Arc<Egress>, len: usize) -> bool {
        self.size >= SHORT_FRAME_LEN && self.can_append(egress, len + OVERHEAD)
    }

    fn can_append(&self, egress: &Arc<Egress>, len: usize) -> bool {
        match &self.to {
            None => true,
            Some(to) => {
                Arc::ptr_eq(to, egress)
                    && !self.closed
                    && len <= self.size
                    && self.count < MAX_TRAIN
                    && self.len + len <= MAX_TRAIN_BYTES
            }
        }
    }
}

/// Sends consecutive datagrams of `size` bytes without blocking; those that do not fit the send buffer are dropped.
pub(super) fn send(shared: &Shared, egress: &Egress, train: &[u8], size: usize) {
    let counters = &shared.counters;
    let conn = egress.conn;
    let sent = shared.transmit(&egress.transport, train, size, false);
    if sent.singly {
        add(&counters.gso_fallbacks, 1);
    }
    if sent.too_long > 0 {
        counters.drop(DropReason::DatagramTooLong, sent.too_long);
        shared.report(Report::TooLong { conn, size });
    }
    egress.activity.record_sent();
    egress.activity.count_sent(train.len());
    if egress.session.needs_rekey() {
        shared.report(Report::RekeyDue { conn });
    }
}
