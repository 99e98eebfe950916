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
/// The length of the header before a record's datagrams, in bytes.
pub const RECORD_HEADER_LEN: usize = 4;

/// The number that authorises a data stream. The accepting side chooses it, and sends it over the control connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Ticket(pub u64);

impl Ticket {
    /// Returns the bytes that the dialling side of a data stream sends in place of a preamble.
    pub fn opening(self) -> Vec<u8> {
        [MAGIC, self.0.to_be_bytes()].concat()
    }

    /// Parses the ticket in the first bytes of a connection. Returns `None` if the connection is not a data stream.
    pub fn parse_opening(bytes: &[u8]) -> Option<Self> {
        let ticket = bytes.strip_prefix(&MAGIC)?.try_into().ok()?;
        Some(Self(u64::from_be_bytes(ticket)))
    }
}

/// The header of a record, which holds datagrams that would be sent in one system call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordHeader {
    /// The length in bytes of each datagram but the last, which may be shorter.
    pub size: u16,
    /// The total length of the record's datagrams, in bytes.
    pub len: u16,
}

impl RecordHeader {
    /// Encodes the record header.
    pub fn emit(self) -> [u8; RECORD_HEADER_LEN] {
        let [s0, s1] = self.size.to_be_bytes();
        let [l0, l1] = self.len.to_be_bytes();
        [s0, s1, l0, l1]
    }

    /// Parses the record header at the start of `bytes`. Returns `None` unless the whole record is there.
    pub fn parse_complete(bytes: &[u8]) -> Option<Self> {
        let (&[s0, s1, l0, l1], rest) = bytes.split_first_chunk()?;
        let size = u16::from_be_bytes([s0, s1]);
        let len = u16::from_be_bytes([l0, l1]);
        if rest.len() >= usize::from(len) { Some(Self { size, len }) } else { None }
    }
}
