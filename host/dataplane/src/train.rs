//! A train: outgoing datagrams that leave in one system call, sealed in the buffer that they are sent from.
//!
//! Invariant: a lane of a neighbour has at most one train, whose datagrams have one ECN field and, but for the last,
//! one length. A datagram that does not fit the train sends it off first, so a lane's datagrams leave in order.

use std::sync::Arc;

use weft_linux::sockets::datagrams::{MAX_TRAIN, MAX_TRAIN_BYTES};
use weft_linux::system::allocator::untouched_buffer;
use weft_router::frames::drop_reason::DropReason;
use weft_wire::ecn::Ecn;
use weft_wire::packet::{HEADER_LEN, OVERHEAD};

use super::admission::Passage;
use super::{BUFFER_LEN, Egress, Report, SHORT_FRAME_LEN, Shared, add};

/// The number of trains that can be open at once.
const MAX_OPEN_TRAINS: usize = 8;

/// The trains of one thread. With one for each lane, frames to several neighbours do not cut each other's short.
pub(super) struct Trains([Train; MAX_OPEN_TRAINS]);

impl Trains {
    pub(super) fn new() -> Self {
        Self(std::array::from_fn(|_| Train::new()))
    }

    /// Returns the train of this lane, or else an empty one. If all are taken, the remaining lanes share the last.
    pub(super) fn of(&mut self, egress: &Egress) -> &mut Train {
        let own = self.0.iter().position(|train| train.to.as_ref().is_some_and(|to| to.is_same_lane(egress)));
        let position = own.or_else(|| self.0.iter().position(|train| train.to.is_none()));
        &mut self.0[position.unwrap_or(MAX_OPEN_TRAINS - 1)]
    }

    /// Sends all trains.
    pub(super) fn flush(&mut self, shared: &Shared) {
        for train in &mut self.0 {
            train.flush(shared);
        }
    }
}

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
    ecn: Ecn,
}

impl Train {
    fn new() -> Self {
        Self {
            buffer: untouched_buffer(BUFFER_LEN),
            len: 0,
            count: 0,
            size: 0,
            closed: false,
            to: None,
            ecn: Ecn::NotEct,
        }
    }

    /// Adds a datagram with one sealed message of `len` bytes, which `write` fills in.
    pub(super) fn put(&mut self, shared: &Shared, passage: Passage<'_>, len: usize, write: impl FnOnce(&mut [u8])) {
        self.put_datagram(shared, passage, len + OVERHEAD, |datagram| {
            if let Some(message) = datagram.get_mut(HEADER_LEN..HEADER_LEN + len) {
                write(message);
            }
            passage.egress.session.seal(datagram)
        });
    }

    /// Adds a datagram of `len` bytes, unless `write` fails.
    pub(super) fn put_datagram(
        &mut self,
        shared: &Shared,
        passage: Passage<'_>,
        len: usize,
        write: impl FnOnce(&mut [u8]) -> Result<(), DropReason>,
    ) {
        if !self.can_append(passage, len) {
            self.flush(shared);
        }
        let end = self.len + len;
        let datagram = self.buffer.get_mut(self.len..end);
        if let Err(reason) = datagram.ok_or(DropReason::MalformedFrame).and_then(write) {
            shared.counters.own().drop(reason, 1);
            return;
        }

        if self.count == 0 {
            self.size = len;
            self.to = Some(passage.egress.clone());
            self.ecn = passage.ecn;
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
        send(shared, Passage::new(&egress, self.ecn), train, self.size);
        self.len = 0;
        self.count = 0;
        self.size = 0;
        self.closed = false;
    }

    /// Returns whether a message of `len` bytes can leave as the short last one of a train of full datagrams.
    pub(super) fn can_end_with(&self, passage: Passage<'_>, len: usize) -> bool {
        self.size >= SHORT_FRAME_LEN && self.can_append(passage, len + OVERHEAD)
    }

    fn can_append(&self, passage: Passage<'_>, len: usize) -> bool {
        match &self.to {
            None => true,
            Some(to) => {
                Arc::ptr_eq(to, passage.egress)
                    && self.ecn == passage.ecn
                    && !self.closed
                    && len <= self.size
                    && self.count < MAX_TRAIN
                    && self.len + len <= MAX_TRAIN_BYTES
            }
        }
    }
}

/// Sends consecutive datagrams of `size` bytes without blocking; those that do not fit the send buffer are dropped.
pub(super) fn send(shared: &Shared, Passage { egress, ecn, .. }: Passage<'_>, train: &[u8], size: usize) {
    let counters = shared.counters.own();
    let conn = egress.conn;
    let sent = shared.transmit(&egress.transport, train, size, ecn, false);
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
