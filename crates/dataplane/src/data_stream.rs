//! A [data stream](weft_wire::data_stream): batches of sealed datagrams as records of a TCP connection.
//!
//! Any thread sends, and none waits. Little may queue, so that the flows inside see congestion as loss, as they do over
//! UDP, and not as a delay that grows.
//!
//! Invariant: a record is written whole or not at all.

use std::io::{self, IoSlice, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use socket2::SockRef;
use weft_linux::sockets::datagrams::MAX_TRAIN_BYTES;
use weft_router::ConnId;
use weft_wire::data_stream::{RECORD_HEADER_LEN, RecordHeader};

/// The largest datagram in a stream: eight of them fill a batch.
pub const STREAM_LIMIT: usize = MAX_TRAIN_BYTES / 8;
/// What may wait in the kernel without having been sent (`TCP_NOTSENT_LOWAT`).
const MAX_NOT_SENT: u32 = 256 * 1024;
/// What may wait here. Frames are dropped if anything does; the rest of the room is for heartbeats.
const MAX_UNSENT: usize = MAX_TRAIN_BYTES + 4096;
/// The most bytes that are read at once: several of the longest records.
const READ: usize = 4 * 65_536;

/// One end of a data stream.
#[derive(Debug)]
pub struct DataStream {
    /// Its own number.
    pub id: ConnId,
    /// The connection whose datagrams it carries.
    pub conn: ConnId,
    pub(super) remote: SocketAddr,
    socket: TcpStream,
    /// What the kernel had no room for.
    unsent: Mutex<Vec<u8>>,
    /// The start of a record whose rest is yet to come.
    unread: Mutex<Vec<u8>>,
    is_closed: AtomicBool,
}

/// The bytes of a stream that are in no kernel buffer.
#[derive(Debug, Default)]
pub struct Leftovers {
    /// To be written first.
    pub unsent: Vec<u8>,
    /// Read already.
    pub unread: Vec<u8>,
}

/// What became of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Written {
    Whole,
    /// The rest waits for [`DataStream::flush`].
    InPart,
    Dropped,
}

impl DataStream {
    /// Takes over a connection.
    ///
    /// # Errors
    /// It has ended.
    pub fn new(id: ConnId, conn: ConnId, socket: TcpStream, left: Leftovers) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        SockRef::from(&socket).set_tcp_notsent_lowat(MAX_NOT_SENT)?;
        Ok(Self {
            id,
            conn,
            remote: weft_linux::sockets::udp::canonical(socket.peer_addr()?),
            socket,
            unsent: Mutex::new(left.unsent),
            unread: Mutex::new(left.unread),
            is_closed: AtomicBool::new(false),
        })
    }

    /// What a successor needs beside the socket, once the loops have ended.
    pub fn take_leftovers(&self) -> Leftovers {
        Leftovers { unsent: std::mem::take(&mut lock(&self.unsent)), unread: std::mem::take(&mut lock(&self.unread)) }
    }

    /// Ends the connection, though snapshots may still refer to it.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        // It may have ended already.
        let _ = self.socket.shutdown(Shutdown::Both);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    pub(super) fn has_unsent(&self) -> bool {
        !lock(&self.unsent).is_empty()
    }

    /// Writes consecutive datagrams of `size` bytes as one record. One that `is_urgent` may wait behind others.
    pub(super) fn send(&self, train: &[u8], size: usize, is_urgent: bool) -> Written {
        let (Ok(size), Ok(len)) = (size.try_into(), train.len().try_into()) else {
            return Written::Dropped;
        };
        let header = RecordHeader { size, len }.emit();
        let mut unsent = self.flushed();
        let written = if unsent.is_empty() {
            let parts = [IoSlice::new(&header), IoSlice::new(train)];
            (&self.socket).write_vectored(&parts).unwrap_or(0)
        } else if is_urgent && unsent.len() < MAX_UNSENT {
            0
        } else {
            return Written::Dropped;
        };
        unsent.extend_from_slice(header.get(written..).unwrap_or_default());
        let written = written.saturating_sub(RECORD_HEADER_LEN);
        unsent.extend_from_slice(train.get(written..).unwrap_or_default());
        if unsent.is_empty() { Written::Whole } else { Written::InPart }
    }

    /// Writes as much of what waits as the kernel takes.
    pub(super) fn flush(&self) {
        drop(self.flushed());
    }

    fn flushed(&self) -> MutexGuard<'_, Vec<u8>> {
        let mut unsent = lock(&self.unsent);
        if !unsent.is_empty() {
            // The reader learns of an error too.
            let written = (&self.socket).write(&unsent).unwrap_or(0);
            unsent.drain(..written);
        }
        unsent
    }

    /// Reads once, and returns the records that are complete: the size of their datagrams, and these.
    ///
    /// # Errors
    /// The connection has ended.
    pub(super) fn receive<'a>(&self, buffer: &'a mut Vec<u8>) -> io::Result<Vec<(usize, &'a mut [u8])>> {
        let mut unread = lock(&self.unread);
        buffer.resize(READ, 0);
        let (begun, room) = buffer.split_at_mut_checked(unread.len()).ok_or(io::ErrorKind::InvalidData)?;
        let len = match (&self.socket).read(room) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(len) => len,
            Err(error) if is_transient(&error) => return Ok(Vec::new()),
            Err(error) => return Err(error),
        };
        begun.copy_from_slice(&unread);
        let mut rest = buffer.get_mut(..unread.len() + len).unwrap_or_default();
        let mut records = Vec::new();
        while let Some(RecordHeader { size, len }) = RecordHeader::of_complete(rest) {
            let (record, next) = rest.split_at_mut(RECORD_HEADER_LEN + usize::from(len));
            records.push((size.into(), record.split_at_mut(RECORD_HEADER_LEN).1));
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
    [io::ErrorKind::WouldBlock, io::ErrorKind::Interrupted].contains(&error.kind())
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
    fn a_full_stream_drops_whole_records_but_no_heartbeat_also_across_a_handover() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let stream = |socket, left| DataStream::new(ConnId(2), ConnId(1), socket, left).unwrap();
        let successor = |old: DataStream| stream(old.socket.try_clone().unwrap(), old.take_leftovers());
        let [mut near, mut far] = [near, listener.accept().unwrap().0].map(|one| stream(one, Leftovers::default()));
        let mut sent = Vec::new();
        for (number, len) in (1..).map(|n: usize| (n as u8, 60_000 - n)) {
            if near.send(&vec![number; len], 1000, false) == Written::Dropped {
                break;
            }
            sent.push((1000, vec![number; len]));
        }
        assert_ne!(near.send(&[0; 42], 42, true), Written::Dropped);
        sent.push((42, vec![0; 42]));

        let (mut received, mut buffer) = (Vec::new(), Vec::new());
        let deadline = Instant::now() + Duration::from_secs(30);
        while received.len() < sent.len() {
            assert!(Instant::now() < deadline, "{} of {}", received.len(), sent.len());
            (near, far) = (successor(near), successor(far));
            near.flush();
            let records = far.receive(&mut buffer).unwrap().into_iter();
            received.extend(records.map(|(size, bytes)| (size, bytes.to_vec())));
        }
        assert!(received == sent);
    }
}
