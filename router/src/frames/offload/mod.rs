//! Super-frames: many frames of one flow, exchanged with the kernel as one.
//!
//! ```text
//!  TAP ─▶ VnetHeader + super-frame ─ Segmenter ─▶ frames, each whole and valid ─▶ sealed, one datagram each
//!  TAP ◀─ VnetHeader + super-frame ◀─ Coalescer ─ frames of one flow, in order ◀─ opened
//! ```
//!
//! Before that, [`Resegmenter`] fills up small super-frames of TCP with the segments that wait behind them.
//! At the other end, [`BigPacket`] joins large ones further.
//!
//! A system call, a pass through the bridge and one through TCP cost microseconds regardless of size, so the kernel
//! hands over up to 64 KiB at once, with checksums left undone, and accepts as much. On the wire there are frames that
//! any peer can inject by themselves, and large super-frames of TCP (`super_frame`). Peers signal to each other only
//! whether the checksum inside is *unfinished*, as the kernel handed the frame over: the seal keeps the bytes as they
//! are, so checksumming at both ends would only cost time.
//!
//! Invariants: [`Segmenter`] splits a super-frame into the frames that the kernel itself would have produced;
//! segmenting what [`Coalescer`] puts together gives the very frames that went in (but for the
//! identification of packets that may not be fragmented, which means nothing). Nothing here allocates
//! per frame, reads a clock or panics, whatever the bytes.

mod big_tcp;
mod checksum;
mod coalesce;
mod flow;
mod resegment;
mod segment;
mod shape;
mod super_frame;
#[cfg(test)]
mod testing;

pub use big_tcp::BigPacket;
pub use coalesce::{Coalesced, Coalescer};
pub(crate) use flow::flow_hash;
pub use flow::{checksum_position, ecn_of, set_ecn};
pub use resegment::{HEADROOM, Resegmenter, TAILROOM, unpadded};
pub use segment::{SegmentError, Segmenter};
pub use super_frame::{payload_size, super_frame_header};

/// The header before each frame on a TAP with offloads (`struct virtio_net_hdr`, ten bytes, in
/// native byte order).
///
/// ```text
///  | flags (1) | kind (1) | header length (2) | segment size (2) | checksum start (2) | its offset (2) |
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct VnetHeader {
    /// The position of the checksum, if it has yet to be computed.
    pub checksum: Option<PartialChecksum>,
    /// The parameters of segmentation, if the frame is a super-frame.
    pub segments: Option<Segments>,
}

/// The position of an unfinished checksum, whose field holds only the sum of the pseudo-header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartialChecksum {
    /// The offset in the frame at which the checksummed bytes begin; they run to its end.
    pub start: u16,
    /// The offset of the checksum field, counted from `start`.
    pub offset: u16,
}

/// The parameters by which a super-frame is segmented.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Segments {
    /// The protocol that the super-frame carries.
    pub kind: SegmentKind,
    /// The length of the headers; a hint, which [`Segmenter`] does not trust.
    pub headers: u16,
    /// The payload length of each segment but the last, which may have less.
    pub size: u16,
}

/// The protocol that a super-frame carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SegmentKind {
    /// TCP over IPv4.
    Tcp4,
    /// TCP over IPv6.
    Tcp6,
    /// UDP over IPv4 or IPv6.
    Udp,
    /// A kind of segmentation that we have not asked the kernel for.
    Other(u8),
}

impl VnetHeader {
    /// The length of the header in bytes.
    pub const LEN: usize = 10;

    /// Parses the header that the kernel has put before a frame.
    pub fn parse(bytes: &[u8; Self::LEN]) -> Self {
        let [flags, kind, rest @ ..] = *bytes;
        let [h0, h1, s0, s1, c0, c1, o0, o1] = rest;
        let kind = match kind & !ECN {
            0 => None,
            TCP4 => Some(SegmentKind::Tcp4),
            TCP6 => Some(SegmentKind::Tcp6),
            UDP => Some(SegmentKind::Udp),
            other => Some(SegmentKind::Other(other)),
        };
        let partial = PartialChecksum { start: u16::from_ne_bytes([c0, c1]), offset: u16::from_ne_bytes([o0, o1]) };
        Self {
            checksum: (flags & NEEDS_CHECKSUM != 0).then_some(partial),
            segments: kind.map(|kind| Segments {
                kind,
                headers: u16::from_ne_bytes([h0, h1]),
                size: u16::from_ne_bytes([s0, s1]),
            }),
        }
    }

    /// Returns the header's bytes, as the kernel expects them.
    pub fn emit(self) -> [u8; Self::LEN] {
        let (flags, [c0, c1], [o0, o1]) = match self.checksum {
            Some(at) => (NEEDS_CHECKSUM, at.start.to_ne_bytes(), at.offset.to_ne_bytes()),
            None => (0, [0; 2], [0; 2]),
        };
        let (kind, [h0, h1], [s0, s1]) = match self.segments {
            Some(Segments { kind, headers, size }) => (kind.number(), headers.to_ne_bytes(), size.to_ne_bytes()),
            None => (0, [0; 2], [0; 2]),
        };
        [flags, kind, h0, h1, s0, s1, c0, c1, o0, o1]
    }
}

impl SegmentKind {
    fn number(self) -> u8 {
        match self {
            Self::Tcp4 => TCP4,
            Self::Tcp6 => TCP6,
            Self::Udp => UDP,
            Self::Other(number) => number,
        }
    }
}

// The flag and the kinds of segmentation, from linux/virtio_net.h.
const NEEDS_CHECKSUM: u8 = 1;
const TCP4: u8 = 1;
const TCP6: u8 = 4;
const UDP: u8 = 5;
/// The flag that the first segment of a TCP super-frame has CWR set. It is ignored, since the TCP header says so too.
const ECN: u8 = 0x80;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn an_emitted_vnet_header_parses_to_the_same_value(start: u16, offset: u16, headers: u16, size: u16, has_checksum: bool, is_super_frame: bool) {
            for kind in [SegmentKind::Tcp4, SegmentKind::Tcp6, SegmentKind::Udp] {
                let header = VnetHeader {
                    checksum: has_checksum.then_some(PartialChecksum { start, offset }),
                    segments: is_super_frame.then_some(Segments { kind, headers, size }),
                };
                prop_assert_eq!(VnetHeader::parse(&header.emit()), header);
            }
        }
    }

    #[test]
    fn the_vnet_header_has_the_kernels_layout() {
        let mut bytes = [1, 0x81, 0, 0, 0, 0, 0, 0, 0, 0];
        bytes[2..4].copy_from_slice(&66_u16.to_ne_bytes());
        bytes[4..6].copy_from_slice(&1310_u16.to_ne_bytes());
        bytes[6..8].copy_from_slice(&34_u16.to_ne_bytes());
        bytes[8..10].copy_from_slice(&16_u16.to_ne_bytes());
        let header = VnetHeader::parse(&bytes);
        let segments = Segments { kind: SegmentKind::Tcp4, headers: 66, size: 1310 };
        assert_eq!(header.segments, Some(segments));
        let partial = PartialChecksum { start: 34, offset: 16 };
        assert_eq!(header.checksum, Some(partial));
    }
}
