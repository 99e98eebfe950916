//! A control connection tunnelled through other peers, for two peers that cannot connect directly.
//!
//! [`Part`] carries the bytes that would go over TCP, with the same preambles and handshake, so a relay can
//! neither read nor forge them. Either end or any relay may drop a piece; the next piece then fails to decrypt
//! and the connection ends.

use crate::codec::{Reader, Writer};
use crate::{Malformed, PeerName};

/// The most bytes of a connection that one message holds.
pub const MAX_RELAYED: usize = 8 << 10;

/// A piece of a relayed control connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Relayed {
    /// The peer that sent the piece.
    pub source: PeerName,
    /// The peer at the other end of the relayed connection.
    pub destination: PeerName,
    /// The remaining hop count.
    pub hops: u8,
    /// The identifier of the connection between the two peers, chosen at random by the end that dialled.
    pub stream: u64,
    /// True if the source is the end that dialled.
    pub by_dialler: bool,
    /// The connection's bytes in this piece, or the notice that it is closed.
    pub part: Part,
}

/// The payload of one piece of a relayed control connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    /// The first bytes of a new connection, which only the end that dialled sends.
    Open(Vec<u8>),
    /// The next bytes of an open connection.
    Bytes(Vec<u8>),
    /// The connection is closed, or unknown to the source.
    End,
}

const OPEN: u8 = 1;
const BYTES: u8 = 2;
const END: u8 = 3;

impl Relayed {
    /// Appends the piece's encoding to a writer.
    pub(crate) fn write(&self, writer: &mut Writer) {
        writer.u8(self.hops).peer(self.source).peer(self.destination);
        writer.u64(self.stream).bool(self.by_dialler);
        match &self.part {
            Part::Open(bytes) => writer.u8(OPEN).raw(bytes),
            Part::Bytes(bytes) => writer.u8(BYTES).raw(bytes),
            Part::End => writer.u8(END),
        };
    }

    /// Reads a piece, which takes up the rest of its control message.
    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let hops = reader.u8("hop limit")?;
        let source = reader.peer("source peer")?;
        let destination = reader.peer("destination peer")?;
        let stream = reader.u64("stream")?;
        let by_dialler = reader.bool("dialler flag")?;
        let part = match reader.u8("part of a relayed connection")? {
            OPEN => Part::Open(read_payload(reader)?),
            BYTES => Part::Bytes(read_payload(reader)?),
            END => Part::End,
            value => return Err(Malformed::unknown("part of a relayed connection", value)),
        };
        Ok(Self { source, destination, hops, stream, by_dialler, part })
    }
}

fn read_payload(reader: &mut Reader<'_>) -> Result<Vec<u8>, Malformed> {
    let bytes = reader.rest();
    Malformed::check_len("relayed bytes", bytes.len(), MAX_RELAYED)?;
    Ok(bytes.to_vec())
}
