//! The division of a TCP super-frame into segments, and the test whether another super-frame continues it.

use weft_wire::Protocol;

use super::flow::{
    Layout, MAX_SUPER_FRAME, Version, checksum_position, coalescible_layout, has_same_headers, read_u16, read_u32,
};
use super::{VnetHeader, payload_size};

/// The header layout of a TCP super-frame, and the payload length of each of its segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Shape {
    pub(super) layout: Layout,
    pub(super) size: usize,
}

impl Shape {
    /// Returns the shape of a frame or super-frame of plain TCP data whose checksum is unfinished, or `None` for any
    /// other.
    pub(super) fn of(header: VnetHeader, frame: &[u8]) -> Option<Self> {
        let layout = coalescible_layout(frame, true).filter(|layout| layout.protocol == Protocol::Tcp)?;
        let size = match header.segments {
            Some(_) => payload_size(header, frame)?.into(),
            None if header.checksum == checksum_position(frame) => frame.len() - layout.payload,
            None => return None,
        };
        (size > 0 && layout.payload + size <= MAX_SUPER_FRAME).then_some(Self { layout, size })
    }

    /// Returns the length of a super-frame with this many segments, limited to at least one and to as many as fit 64
    /// KiB.
    pub(super) fn full_len(self, segments: usize) -> usize {
        let max_segments = (MAX_SUPER_FRAME - self.layout.payload) / self.size;
        self.layout.payload + segments.clamp(1, max_segments) * self.size
    }

    /// Returns whether a super-frame of this length can take more segments. No segment may follow a short one.
    pub(super) fn may_grow(self, len: usize, full: usize) -> bool {
        len < full && self.ends_with_full_segment(len)
    }

    /// Returns whether the last segment of a super-frame of this length is as long as the others.
    pub(super) fn ends_with_full_segment(self, len: usize) -> bool {
        (len - self.layout.payload).is_multiple_of(self.size)
    }

    /// Returns whether the segments of `next` follow those of `frame`, in the same flow and with the same headers. Both
    /// frames must have this shape.
    pub(super) fn continues(self, frame: &[u8], next: &[u8]) -> bool {
        has_same_headers(frame, next, &self.layout)
            && self.sequence_and_id(frame, frame.len()) == self.sequence_and_id(next, self.layout.payload)
    }

    /// Returns the sequence number at this offset.
    pub(super) fn sequence(self, frame: &[u8], at: usize) -> Option<u32> {
        self.sequence_and_id(frame, at).0
    }

    /// Returns the sequence number and the IPv4 identification of the segment that begins at this offset.
    pub(super) fn sequence_and_id(self, frame: &[u8], at: usize) -> (Option<u32>, Option<u16>) {
        let Layout { network, transport, .. } = self.layout;
        let before = at - self.layout.payload;
        let sequence = read_u32(frame, transport + 4);
        let id = match self.layout.version {
            Version::V4 => read_u16(frame, network + 4),
            Version::V6 => None,
        };
        // Both counts are below 64 Ki.
        (
            sequence.map(|first| first.wrapping_add(before as u32)),
            id.map(|first| first.wrapping_add((before / self.size) as u16)),
        )
    }
}
