//! The outside of a datagram: a clear header, then one sealed message.
//!
//! ```text
//!  0               1               2               3
//! +---------------+---------------+---------------+---------------+
//! |  version = 1  |   kind = 1    |          reserved = 0         |
//! +---------------+---------------+---------------+---------------+
//! |                        receiver index                         |
//! +---------------------------------------------------------------+
//! |                            counter                            |
//! |                                                               |
//! +---------------------------------------------------------------+
//! |  sealed message (see `message`) ...              | 16-byte tag |
//! +---------------------------------------------------------------+
//! ```
//!
//! A packet that is too long for one datagram is cut into pieces, which are not sealed individually. Each is a
//! datagram with a header of its own; the packet's own header is not sent, since it follows from that of any piece:
//!
//! ```text
//! +---------------+---------------+---------------+---------------+
//! |  version = 1  |   kind = 4    |     index     |     count     |
//! +---------------+---------------+---------------+---------------+
//! |                        receiver index                         |
//! +-------------------------------+-------------------------------+
//! | bytes of each datagram but the last |      reserved = 0       |
//! +-------------------------------+-------------------------------+
//! |                     counter of the packet                     |
//! +---------------------------------------------------------------+
//! |  piece of the sealed message and its tag ...                  |
//! +---------------------------------------------------------------+
//! ```
//!
//! On a lossy path a parity piece follows them, from which any one of them can be rebuilt, as in RFC 5109. It has kind
//! 5 and index 0, and the length of the last piece in the reserved field.
//!
//! The packet's header is associated data of the seal, so a changed bit anywhere is detected. The
//! receiver index was chosen by the receiver and sent over the control connection; a packet with an
//! unknown index is silently dropped, so there is nothing to flood and nothing to amplify.

use std::fmt;

use crate::Malformed;
use crate::lane::Lane;
use crate::piece::FragmentHeader;

/// The version of the packet format. Packets of any other version are dropped.
pub const VERSION: u8 = 1;
/// The length in bytes of a packet's clear header.
pub const HEADER_LEN: usize = 16;
/// The length in bytes of the authentication tag after the sealed message (AES-GCM and ChaCha20-Poly1305 alike).
pub const TAG_LEN: usize = 16;
/// The overhead of a datagram on top of its message.
pub const OVERHEAD: usize = HEADER_LEN + TAG_LEN;

const SEALED: u8 = 1;
// Kinds 2 and 3 are reserved.
const PIECE: u8 = 4;
const PARITY: u8 = 5;

/// The identifier of a session at its receiver, which chooses it at random.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct ReceiverIndex(pub u32);

impl ReceiverIndex {
    /// Returns the index of the same key's session on `lane`. The lowest bits of an index hold the lane number.
    #[must_use]
    pub fn on(self, lane: Lane) -> Self {
        Self(self.0 - self.0 % u32::from(Lane::COUNT) + u32::from(lane.number()))
    }
}

impl fmt::Display for ReceiverIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

/// The sequence number of a packet among those sealed with one key. No value is used twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Counter(pub u64);

/// The clear header of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    /// The session this packet belongs to, at its receiver.
    pub receiver: ReceiverIndex,
    /// The sender's packet counter, from which the nonce is derived.
    pub counter: Counter,
}

impl Header {
    /// Encodes the header as its 16 bytes on the wire.
    pub fn emit(self) -> [u8; HEADER_LEN] {
        let [r0, r1, r2, r3] = self.receiver.0.to_be_bytes();
        let [c0, c1, c2, c3, c4, c5, c6, c7] = self.counter.0.to_be_bytes();
        [VERSION, SEALED, 0, 0, r0, r1, r2, r3, c0, c1, c2, c3, c4, c5, c6, c7]
    }

    /// Parses the clear header at the start of a datagram.
    ///
    /// # Errors
    /// The datagram is too short to hold a header and a tag, or is of another version or kind.
    pub fn parse(datagram: &[u8]) -> Result<Self, Malformed> {
        let what = "packet header";
        let (head, sealed) = datagram.split_first_chunk::<HEADER_LEN>().ok_or(Malformed::Truncated { what })?;
        let [version, kind, z0, z1, numbers @ ..] = *head;
        let [r0, r1, r2, r3, counter @ ..] = numbers;
        if sealed.len() < TAG_LEN {
            return Err(Malformed::Truncated { what: "packet tag" });
        }
        if version != VERSION {
            return Err(Malformed::unknown("packet version", version));
        }
        if kind != SEALED || (z0, z1) != (0, 0) {
            let value = u32::from_be_bytes([0, kind, z0, z1]);
            return Err(Malformed::unknown("packet kind", value));
        }
        Ok(Self {
            receiver: ReceiverIndex(u32::from_be_bytes([r0, r1, r2, r3])),
            counter: Counter(u64::from_be_bytes(counter)),
        })
    }
}

/// The clear header of one piece of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PieceHeader {
    /// The session the packet belongs to, at its receiver.
    pub receiver: ReceiverIndex,
    /// The piece's position and size, which includes this header. Its number is the packet's counter, which fits
    /// because no key seals more than 2³² packets.
    pub piece: FragmentHeader,
}

impl PieceHeader {
    /// Encodes the header as its 16 bytes on the wire.
    pub fn emit(self) -> [u8; HEADER_LEN] {
        let FragmentHeader { index, count, size, number } = self.piece;
        let [r0, r1, r2, r3] = self.receiver.0.to_be_bytes();
        let [s0, s1] = size.to_be_bytes();
        let [n0, n1, n2, n3] = number.to_be_bytes();
        [VERSION, PIECE, index, count, r0, r1, r2, r3, s0, s1, 0, 0, n0, n1, n2, n3]
    }

    /// Parses a piece's header. Returns `None` if the datagram is not a piece, or its length does not match the header.
    pub fn parse(datagram: &[u8]) -> Option<Self> {
        let head = datagram.first_chunk::<HEADER_LEN>()?;
        let [VERSION, PIECE, ..] = *head else {
            return None;
        };
        let (header, reserved) = Self::parse_fields(head, datagram.len())?;
        if reserved == 0 { Some(header) } else { None }
    }

    /// Parses and validates the header of a piece of `len` bytes, and also returns its reserved field.
    fn parse_fields(head: &[u8; HEADER_LEN], len: usize) -> Option<(Self, u16)> {
        let [_, _, index, count, numbers @ ..] = *head;
        let [r0, r1, r2, r3, s0, s1, z0, z1, number @ ..] = numbers;
        let piece =
            FragmentHeader { index, count, size: u16::from_be_bytes([s0, s1]), number: u32::from_be_bytes(number) };
        let receiver = ReceiverIndex(u32::from_be_bytes([r0, r1, r2, r3]));
        if count < 2 || index >= count || !piece.fits(len) {
            return None;
        }
        Some((Self { receiver, piece }, u16::from_be_bytes([z0, z1])))
    }

    /// Returns the header of the whole packet that this piece belongs to.
    pub fn packet(self) -> Header {
        Header { receiver: self.receiver, counter: Counter(self.piece.number.into()) }
    }
}

/// The clear header of a parity piece: the XOR of all pieces of a packet, the last one padded with zeroes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ParityHeader {
    /// The header of the packet's first piece.
    pub first: PieceHeader,
    /// The length in bytes of the packet's last piece: from 1 up to the length of the first.
    pub last_len: u16,
}

impl ParityHeader {
    /// Encodes the header as its 16 bytes on the wire.
    pub fn emit(self) -> [u8; HEADER_LEN] {
        let mut head = self.first.emit();
        head[1] = PARITY;
        [head[10], head[11]] = self.last_len.to_be_bytes();
        head
    }

    /// Parses a parity piece's header. Returns `None` if the datagram is not a parity piece, or its length does not
    /// match the header.
    pub fn parse(datagram: &[u8]) -> Option<Self> {
        let head = datagram.first_chunk::<HEADER_LEN>()?;
        let [VERSION, PARITY, 0, ..] = *head else {
            return None;
        };
        let (first, last_len) = PieceHeader::parse_fields(head, datagram.len())?;
        if (1..=first.piece.size).contains(&last_len) { Some(Self { first, last_len }) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn header_is_read_back(receiver: u32, counter: u64) {
            let header = Header { receiver: ReceiverIndex(receiver), counter: Counter(counter) };
            let mut datagram = header.emit().to_vec();
            datagram.extend([0; TAG_LEN]);
            prop_assert_eq!(Header::parse(&datagram), Ok(header));
        }

        #[test]
        fn a_piece_is_read_back(receiver: u32, number: u32, count in 2_u8.., index: u8, size in 17_u16..1500) {
            let piece = FragmentHeader { index: index % count, count, size, number };
            let header = PieceHeader { receiver: ReceiverIndex(receiver), piece };
            let mut datagram = header.emit().to_vec();
            datagram.resize(size.into(), 7);
            prop_assert_eq!(PieceHeader::parse(&datagram), Some(header));
            prop_assert_eq!(header.packet().counter, Counter(number.into()));
            prop_assert!(Header::parse(&datagram).is_err());
            datagram.push(7);
            prop_assert_eq!(PieceHeader::parse(&datagram), None);
        }

        #[test]
        fn a_parity_piece_is_read_back(number: u32, count in 2_u8.., size in 17_u16..1500, last_len in 0_u16..1500) {
            let piece = FragmentHeader { index: 0, count, size, number };
            let header = ParityHeader { first: PieceHeader { receiver: ReceiverIndex(9), piece }, last_len };
            let mut datagram = header.emit().to_vec();
            datagram.resize(size.into(), 7);
            let expected = (1..=size).contains(&last_len).then_some(header);
            prop_assert_eq!(ParityHeader::parse(&datagram), expected);
            prop_assert_eq!(PieceHeader::parse(&datagram), None);
            datagram.pop();
            prop_assert_eq!(ParityHeader::parse(&datagram), None);
        }

        #[test]
        fn any_bytes_parse_without_panic(bytes: Vec<u8>) {
            let _ = (Header::parse(&bytes), PieceHeader::parse(&bytes), ParityHeader::parse(&bytes));
        }
    }

    #[test]
    fn short_and_foreign_datagrams_are_refused() {
        let header = Header { receiver: ReceiverIndex(1), counter: Counter(2) };
        let mut datagram = header.emit().to_vec();
        datagram.extend([0; TAG_LEN - 1]);
        assert!(Header::parse(&datagram).is_err());
        datagram.push(0);
        assert!(Header::parse(&datagram).is_ok());
        for at in 0..4 {
            let mut other = datagram.clone();
            other[at] ^= 0x40;
            assert!(Header::parse(&other).is_err(), "byte {at}");
        }
    }
}
