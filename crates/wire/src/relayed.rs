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
    /// The end that sent it.
    pub source: PeerName,
    /// The end it is for.
    pub destination: PeerName,
    /// The remaining hop count.
    pub hops: u8,
    /// Identifies the connection between the two peers; chosen at random by the end that dialled.
    pub stream: u64,
    /// Whether the source is the end that dialled.
    pub by_dialler: bool,
    /// The payload.
    pub part: Part,
}

/// The payload of one piece of a relayed control connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    /// The first bytes; only the end that dialled sends that.
    Open(Vec<u8>),
    /// The bytes that come next.
    Bytes(Vec<u8>),
    /// The connection is over, or unknown to the source.
    End,
}

const OPEN: u8 = 1;
const BYTES: u8 = 2;
const END: u8 = 3;

impl Relayed {
    /// Appends the fields.
    pub(crate) fn write(&self, w: &mut Writer) {
        w.u8(self.hops).peer(self.source).peer(self.destination);
        w.u64(self.stream).bool(self.by_dialler);
        match &self.part {
            Part::Open(bytes) => w.u8(OPEN).raw(bytes),
            Part::Bytes(bytes) => w.u8(BYTES).raw(bytes),
            Part::End => w.u8(END),
        };
    }

    /// Reads the fields.
    pub(crate) fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let (hops, source) = (r.u8("hop limit")?, r.peer("source peer")?);
        let destination = r.peer("destination peer")?;
        let (stream, by_dialler) = (r.u64("stream")?, r.bool("dialler flag")?);
        let part = match r.u8("part of a relayed connection")? {
            OPEN => Part::Open(bytes(r)?),
            BYTES => Part::Bytes(bytes(r)?),
            END => Part::End,
            value => return Err(Malformed::unknown("part of a relayed connection", value)),
        };
        Ok(Self { source, destination, hops, stream, by_dialler, part })
    }
}

fn bytes(r: &mut Reader<'_>) -> Result<Vec<u8>, Malformed> {
    let bytes = r.rest();
    Malformed::check_len("relayed bytes", bytes.len(), MAX_RELAYED)?;
    Ok(bytes.to_vec())
}
