//! The chunks on a control connection: a 16-bit length, a kind, and bytes.
//!
//! Invariant: a chunk over the current limit is rejected by its length field, without waiting for its
//! body.

use thiserror::Error;
use weft_wire::control::PREAMBLE_LEN;

/// One chunk of a control connection: its kind and its body.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Chunk {
    Handshake(Vec<u8>),
    Refusal(Vec<u8>),
    Transport(Vec<u8>),
}

/// An error in the framing of received bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(crate) enum ChunkError {
    #[error("a chunk of {0} bytes is longer than allowed at this time")]
    TooLong(usize),
    #[error("a chunk is empty")]
    Empty,
    #[error("a chunk has the unknown kind {0}")]
    Kind(u8),
    #[error("more than {MAX_BUFFERED} bytes arrived while the connection was paused")]
    Overrun,
}

/// The maximum length of a chunk, its kind included: the range of the 16-bit length field.
pub(super) const MAX_CHUNK: usize = u16::MAX as usize;

/// Received bytes that have not been consumed yet.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    bytes: Vec<u8>,
    /// The offset of the first unread byte.
    read_offset: usize,
}

impl Inbox {
    /// Appends received bytes.
    pub(super) fn push(&mut self, bytes: &[u8]) -> Result<(), ChunkError> {
        self.bytes.drain(..self.read_offset.min(self.bytes.len()));
        self.read_offset = 0;
        if self.bytes.is_empty() && self.bytes.capacity() > MAX_IDLE_CAPACITY {
            self.bytes = Vec::new();
        }
        if self.bytes.len() + bytes.len() > MAX_BUFFERED {
            return Err(ChunkError::Overrun);
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    /// Takes the preamble once it is complete.
    pub(super) fn preamble(&mut self) -> Option<[u8; PREAMBLE_LEN]> {
        let preamble = self.rest().first_chunk().copied()?;
        self.read_offset += PREAMBLE_LEN;
        Some(preamble)
    }

    /// Takes the next chunk, of at most `limit` bytes, once it is complete.
    pub(super) fn chunk(&mut self, limit: usize) -> Result<Option<Chunk>, ChunkError> {
        let Some((len, rest)) = self.rest().split_first_chunk() else {
            return Ok(None);
        };
        let len = usize::from(u16::from_be_bytes(*len));
        if len > limit {
            return Err(ChunkError::TooLong(len));
        }
        let Some(chunk) = rest.get(..len) else {
            return Ok(None);
        };
        let (kind, body) = chunk.split_first().ok_or(ChunkError::Empty)?;
        let chunk = match *kind {
            HANDSHAKE => Chunk::Handshake(body.to_vec()),
            REFUSAL => Chunk::Refusal(body.to_vec()),
            TRANSPORT => Chunk::Transport(body.to_vec()),
            kind => return Err(ChunkError::Kind(kind)),
        };
        self.read_offset += 2 + len;
        Ok(Some(chunk))
    }

    /// Returns the unread bytes.
    pub(super) fn rest(&self) -> &[u8] {
        self.bytes.get(self.read_offset..).unwrap_or_default()
    }
}

impl Chunk {
    /// Appends the chunk in wire format; the caller ensures that `body` is short enough.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let (kind, body) = match self {
            Self::Handshake(body) => (HANDSHAKE, body),
            Self::Refusal(body) => (REFUSAL, body),
            Self::Transport(body) => (TRANSPORT, body),
        };
        let len = u16::try_from(body.len() + 1).unwrap_or(u16::MAX);
        out.extend_from_slice(&len.to_be_bytes());
        out.push(kind);
        out.extend_from_slice(body.get(..usize::from(len) - 1).unwrap_or(body));
    }
}

const HANDSHAKE: u8 = 0;
const REFUSAL: u8 = 1;
const TRANSPORT: u8 = 2;
/// The maximum number of buffered bytes: four of the longest messages. It is reached only while a connection is paused
/// for some seconds.
const MAX_BUFFERED: usize = 4 * weft_wire::control::MAX_CONTROL;
/// The buffer capacity kept while idle; anything more was only needed for one long message.
const MAX_IDLE_CAPACITY: usize = 4096;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_overlong_chunk_is_refused_by_its_length_alone() {
        let mut inbox = Inbox::default();
        inbox.push(&[4, 1]).unwrap();
        assert_eq!(inbox.chunk(1024), Err(ChunkError::TooLong(1025)));
        assert_eq!(inbox.chunk(1025), Ok(None));
    }

    #[test]
    fn an_empty_chunk_and_an_unknown_kind_are_refused() {
        let mut inbox = Inbox::default();
        inbox.push(&[0, 0]).unwrap();
        assert_eq!(inbox.chunk(10), Err(ChunkError::Empty));
        let mut inbox = Inbox::default();
        inbox.push(&[0, 1, 9]).unwrap();
        assert_eq!(inbox.chunk(10), Err(ChunkError::Kind(9)));
    }

    #[test]
    fn bytes_buffered_while_a_connection_is_paused_are_bounded() {
        let mut inbox = Inbox::default();
        for _ in 0..4 {
            inbox.push(&vec![0; MAX_BUFFERED / 4]).unwrap();
        }
        assert_eq!(inbox.push(&[0]), Err(ChunkError::Overrun));
    }

    #[test]
    fn the_buffer_is_freed_after_a_long_message() {
        let mut inbox = Inbox::default();
        let mut long = vec![TRANSPORT, 0, 0, 0];
        long.splice(..0, 60_000_u16.to_be_bytes());
        long.resize(2 + 60_000, 7);
        inbox.push(&long).unwrap();
        assert!(matches!(inbox.chunk(60_000), Ok(Some(_))));
        inbox.push(&[0]).unwrap();
        assert!(inbox.bytes.capacity() <= MAX_IDLE_CAPACITY);
    }

    proptest! {
        #[test]
        fn chunks_are_read_back_however_the_stream_is_split(
            bodies in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..300), 1..8),
            cut in 1usize..50,
        ) {
            let mut stream = vec![];
            for body in &bodies {
                Chunk::Transport(body.clone()).write(&mut stream);
            }
            let mut inbox = Inbox::default();
            let mut read = vec![];
            for part in stream.chunks(cut) {
                inbox.push(part).unwrap();
                while let Some(chunk) = inbox.chunk(MAX_CHUNK).unwrap() {
                    read.push(chunk);
                }
            }
            let sent: Vec<_> = bodies.into_iter().map(Chunk::Transport).collect();
            prop_assert_eq!(read, sent);
        }
    }
}
