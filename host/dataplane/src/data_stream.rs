//! A [data stream](weft_wire::data_stream): batches of sealed datagrams as records of a TCP connection.
//!
//! Any thread may send, and sending never blocks. The queues are short, so that the flows inside see congestion as
//! loss, as they do over UDP, and not as a growing delay.
//!
//! Invariant: a record is written whole or not at all.

use std::io::{self, IoSlice, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use socket2::SockRef;
use weft_linux::sockets::backlog;
use weft_linux::sockets::datagrams::MAX_TRAIN_BYTES;
use weft_router::ConnId;
use weft_wire::data_stream::{RECORD_HEADER_LEN, RecordHeader};

use super::send_queue::SendQueue;

/// The size of the largest datagram in a data stream: eight of them fill a train.
pub const MAX_STREAM_DATAGRAM_LEN: usize = MAX_TRAIN_BYTES / 8;
/// The most unsent bytes that a data stream may queue in the kernel (`TCP_NOTSENT_LOWAT`).
const MAX_UNSENT_IN_KERNEL: u32 = 256 * 1024;
/// The most unsent bytes that a data stream queues in user space: one train, and some heartbeats. Frames are dropped
/// unless that queue is empty.
const MAX_UNSENT: usize = MAX_TRAIN_BYTES + 4096;
/// The most padding at the start of a stream: a jumbo frame.
const MAX_PADDING: usize = 9000;
/// The most bytes that are read at once: several of the longest records.
const READ_BUFFER_LEN: usize = 4 * 65_536;

/// One end of a data stream.
#[derive(Debug)]
pub struct DataStream {
    /// The id of the data stream itself.
    pub id: ConnId,
    /// The connection whose datagrams the stream transports.
    pub conn: ConnId,
    pub(super) remote: SocketAddr,
    socket: TcpStream,
    /// The bytes that did not fit the kernel's send buffer.
    unsent: Mutex<Vec<u8>>,
    /// The start of a record whose rest is yet to come.
    unread: Mutex<Vec<u8>>,
    is_closed: AtomicBool,
    /// True once a full segment has been sent.
    is_padded: AtomicBool,
    pub(super) send_queue: Mutex<SendQueue>,
}

/// The bytes of a stream that are in no kernel buffer.
#[derive(Debug, Default)]
pub struct Leftovers {
    /// The bytes that must be written to the socket before any new record.
    pub unsent: Vec<u8>,
    /// The start of an incomplete record, already read from the socket.
    pub unread: Vec<u8>,
}

/// The result of writing a record to a data stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    Whole,
    /// The unwritten part of the record is queued for [`DataStream::flush`].
    Partly,
    Dropped,
}

impl DataStream {
    /// Creates a data stream from a connected socket, and from the bytes that a predecessor left over.
    ///
    /// # Errors
    /// The TCP connection is already closed.
    pub fn new(id: ConnId, conn: ConnId, socket: TcpStream, leftovers: Leftovers) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        SockRef::from(&socket).set_tcp_notsent_lowat(MAX_UNSENT_IN_KERNEL)?;
        Ok(Self {
            id,
            conn,
            remote: weft_linux::sockets::udp::canonical(socket.peer_addr()?),
            socket,
            unsent: Mutex::new(leftovers.unsent),
            unread: Mutex::new(leftovers.unread),
            is_closed: AtomicBool::new(false),
            is_padded: AtomicBool::new(false),
            send_queue: Mutex::new(SendQueue::new(Instant::now())),
        })
    }

    /// Takes the buffered bytes, which a successor needs along with the socket. Call this after halting the data plane.
    pub fn take_leftovers(&self) -> Leftovers {
        Leftovers { unsent: std::mem::take(&mut lock(&self.unsent)), unread: std::mem::take(&mut lock(&self.unread)) }
    }

    /// Shuts the TCP connection down, even if forwarding snapshots still refer to the stream.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        // The connection may be closed already.
        let _ = self.socket.shutdown(Shutdown::Both);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    pub(super) fn has_unsent(&self) -> bool {
        !lock(&self.unsent).is_empty()
    }

    /// Returns the bytes that wait in the kernel.
    pub(super) fn backlog(&self) -> usize {
        backlog::of_stream(&self.socket)
    }

    /// Queues a full segment of empty records, once. A path that drops such segments then stalls the stream before it
    /// has answered a heartbeat, and not when frames depend on it.
    fn pad(&self) {
        if !self.is_padded.swap(true, Ordering::Relaxed) {
            let segment = SockRef::from(&self.socket).tcp_mss().unwrap_or(0) as usize;
            let records = segment.min(MAX_PADDING).div_ceil(RECORD_HEADER_LEN);
            lock(&self.unsent).extend(RecordHeader { size: 0, len: 0 }.emit().repeat(records));
        }
    }

    /// Writes consecutive datagrams of `size` bytes as one record. If earlier bytes are still queued, the record is
    /// dropped, unless it `is_urgent` and the queue has capacity.
    pub(super) fn send(&self, train: &[u8], size: usize, is_urgent: bool) -> WriteOutcome {
        let (Ok(size), Ok(len)) = (size.try_into(), train.len().try_into()) else {
            return WriteOutcome::Dropped;
        };
        let header = RecordHeader { size, len }.emit();

        self.pad();
        let mut unsent = self.lock_and_flush();
        let written = if unsent.is_empty() {
            let parts = [IoSlice::new(&header), IoSlice::new(train)];
            (&self.socket).write_vectored(&parts).unwrap_or(0)
        } else if is_urgent && unsent.len() < MAX_UNSENT {
            0
        } else {
            return WriteOutcome::Dropped;
        };

        unsent.extend_from_slice(header.get(written..).unwrap_or_default());
        let written_of_train = written.saturating_sub(RECORD_HEADER_LEN);
        unsent.extend_from_slice(train.get(written_of_train..).unwrap_or_default());
        if unsent.is_empty() { WriteOutcome::Whole } else { WriteOutcome::Partly }
    }

    /// Writes as many of the queued bytes as the kernel accepts.
    pub(super) fn flush(&self) {
        drop(self.lock_and_flush());
    }

    fn lock_and_flush(&self) -> MutexGuard<'_, Vec<u8>> {
        let mut unsent = lock(&self.unsent);
        if !unsent.is_empty() {
            // An error can be ignored here, because the next read fails too.
            let written = (&self.socket).write(&unsent).unwrap_or(0);
            unsent.drain(..written);
        }
        unsent
    }

    /// Reads once, and returns each complete record as its datagram size and its datagrams.
    ///
    /// # Errors
    /// The TCP connection was closed or has failed.
    pub(super) fn receive<'a>(&self, buffer: &'a mut Vec<u8>) -> io::Result<Vec<(usize, &'a mut [u8])>> {
        let mut unread = lock(&self.unread);
        buffer.resize(READ_BUFFER_LEN, 0);
        let (carried_over, free) = buffer.split_at_mut_checked(unread.len()).ok_or(io::ErrorKind::InvalidData)?;
        let len = match (&self.socket).read(free) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(len) => len,
            Err(error) if is_transient(&error) => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        carried_over.copy_from_slice(&unread);

        let mut rest = buffer.get_mut(..unread.len() + len).unwrap_or_default();
        let mut records = Vec::new();
        while let Some(RecordHeader { size, len }) = RecordHeader::parse_complete(rest) {
            let (record, next) = rest.split_at_mut(RECORD_HEADER_LEN + usize::from(len));
            if len > 0 {
                records.push((size.into(), record.split_at_mut(RECORD_HEADER_LEN).1));
            }
            rest = next;
        }
        unread.clear();
        unread.extend_from_slice(rest);
        Ok(records)
    }
}

impl AsFd for DataStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

fn lock(bytes: &Mutex<Vec<u8>>) -> MutexGuard<'_, Vec<u8>> {
    bytes.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::{Duration, Instant};

    use super::*;

    #[test]
    fn a_full_stream_drops_whole_records_keeps_heartbeats_and_survives_handovers() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut near = stream(TcpStream::connect(listener.local_addr().unwrap()).unwrap(), Leftovers::default());
        let mut far = stream(listener.accept().unwrap().0, Leftovers::default());

        let mut sent = Vec::new();
        for index in 1_usize.. {
            let number = index as u8;
            let len = 60_000 - index;
            if near.send(&vec![number; len], 1000, false) == WriteOutcome::Dropped {
                break;
            }
            sent.push((1000, vec![number; len]));
        }
        assert_ne!(near.send(&[0; 42], 42, true), WriteOutcome::Dropped);
        sent.push((42, vec![0; 42]));

        let mut received = Vec::new();
        let mut buffer = Vec::new();
        let deadline = Instant::now() + Duration::from_secs(30);
        while received.len() < sent.len() {
            assert!(Instant::now() < deadline, "{} of {}", received.len(), sent.len());
            near = hand_over(near);
            far = hand_over(far);
            near.flush();
            let records = far.receive(&mut buffer).unwrap().into_iter();
            received.extend(records.map(|(size, bytes)| (size, bytes.to_vec())));
        }
        assert!(received == sent);
    }

    fn stream(socket: TcpStream, leftovers: Leftovers) -> DataStream {
        DataStream::new(ConnId(2), ConnId(1), socket, leftovers).unwrap()
    }

    fn hand_over(old: DataStream) -> DataStream {
        let leftovers = old.take_leftovers();
        stream(old.socket, leftovers)
    }
}
