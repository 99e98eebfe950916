//! A data stream: a TCP connection that carries a neighbour's datagrams where that is better than UDP.
//!
//! ```text
//!  accepting side   preamble (16), as on any connection                 | record ...
//!  dialling side                  "weftdata" (8) | ticket (8)                     | record ...
//!  record           bytes of each datagram but the last (2) | bytes of all (2) | datagrams
//! ```
//!
//! Each side waits for the other's turn to end, so the program that reads control connections never reads a record.

const MAGIC: [u8; 8] = *b"weftdata";
/// Bytes before a record's datagrams.
pub const RECORD_HEADER_LEN: usize = 4;

/// Admits a data stream. The side that accepts the stream chooses it, and sends it over the control connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Ticket(pub u64);

impl Ticket {
    /// What the dialling side sends in place of a preamble.
    pub fn opening(self) -> Vec<u8> {
        [MAGIC, self.0.to_be_bytes()].concat()
    }

    /// The ticket in the first bytes of a connection; `None` if it is no data stream.
    pub fn of_opening(bytes: &[u8]) -> Option<Self> {
        let ticket = bytes.strip_prefix(&MAGIC)?.try_into().ok()?;
        Some(Self(u64::from_be_bytes(ticket)))
    }
}

/// The header of a record, which holds datagrams that would be sent in one system call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordHeader {
    /// Bytes of each datagram but the last, which may be shorter.
    pub size: u16,
    /// Bytes of all of them.
    pub len: u16,
}

impl RecordHeader {
    /// The header's bytes.
    pub fn emit(self) -> [u8; RECORD_HEADER_LEN] {
        let ([s0, s1], [l0, l1]) = (self.size.to_be_bytes(), self.len.to_be_bytes());
        [s0, s1, l0, l1]
    }

    /// The header at the start of these bytes, if they have the whole record.
    pub fn of_complete(bytes: &[u8]) -> Option<Self> {
        let (&[s0, s1, l0, l1], rest) = bytes.split_first_chunk()?;
        let (size, len) = (u16::from_be_bytes([s0, s1]), u16::from_be_bytes([l0, l1]));
        (rest.len() >= len.into()).then_some(Self { size, len })
    }
}
