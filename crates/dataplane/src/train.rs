//! A train: outgoing datagrams that leave in one system call, sealed in the buffer that they are sent from.
//!
//! Invariant: all datagrams are for one lane of one neighbour, and all but the last have the same length. A datagram that
//! does not fit the train sends it off first, so datagrams leave in order, whatever their destination.

use std::sync::Arc;

use weft_linux::sockets::datagrams::{MAX_TRAIN, MAX_TRAIN_BYTES};
use weft_linux::system::allocator::untouched_buffer;
use weft_router::frames::drop_reason::DropReason;
use weft_wire::packet::{HEADER_LEN, OVERHEAD};

use super::{BUFFER, Egress, Report, SHORT, Shared, add};

/// Datagrams waiting to be sent together.
pub(super) struct Train {
    /// The datagrams; `len` bytes of it.
    buffer: Box<[u8]>,
    len: usize,
    count: usize,
    /// Length of the first datagram.
    size: usize,
    /// Whether the last datagram is shorter.
    closed: bool,
    to: Option<Arc<Egress>>,
}

impl Train {
    pub(super) fn new() -> Self {
        Self { buffer: untouched_buffer(BUFFER), len: 0, count: 0, size: 0, closed: false, to: None }
    }

    /// Seals one message of `len` bytes, which `write` writes.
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
        if !self.takes(egress, len) {
            self.flush(shared);
        }
        let end = self.len + len;
        let datagram = self.buffer.get_mut(self.len..end);
        if let Err(reason) = datagram.ok_or(DropReason::MalformedFrame).and_then(write) {
            return shared.counters.drop(reason, 1);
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
        (self.len, self.count, self.size, self.closed) = (0, 0, 0, false);
    }

    /// Whether a message of `len` bytes can leave as the short last one of a train of full datagrams.
    pub(super) fn can_end_with(&self, egress: &Arc<Egress>, len: usize) -> bool {
        self.size >= SHORT && self.takes(egress, len + OVERHEAD)
    }

    fn takes(&self, egress: &Arc<Egress>, len: usize) -> bool {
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

/// Sends consecutive datagrams of `size` bytes without blocking; what the socket has no room for is dropped.
pub(super) fn send(shared: &Shared, egress: &Egress, train: &[u8], size: usize) {
    let (counters, conn) = (&shared.counters, egress.conn);
    let sent = shared.transmit(&egress.carrier, train, size, false);
    if sent.singly {
        add(&counters.gso_fallbacks, 1);
    }
    if sent.too_long > 0 {
        counters.drop(DropReason::DatagramTooLong, sent.too_long);
        shared.report(Report::TooLong { conn, size });
    }
    egress.activity.note_sent();
    egress.activity.count_sent(train.len());
    if egress.session.needs_rekey() {
        shared.report(Report::RekeyDue { conn });
    }
}
