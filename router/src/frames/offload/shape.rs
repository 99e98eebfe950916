//! How a TCP super-frame is made of segments, and whether another one continues it.

use weft_wire::Protocol;

use super::flow::{Layout, MAX_SUPER_FRAME, Version, checksum_place, coalescible, has_same_headers, pair, quad};
use super::{VnetHeader, payload_size};

/// Where a super-frame's headers are, and the payload of each of its segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Shape {
    pub(super) layout: Layout,
    pub(super) size: usize,
}

impl Shape {
    /// `None` unless this is a frame or super-frame of plain TCP data whose checksum is unfinished.
    pub(super) fn of(header: VnetHeader, frame: &[u8]) -> Option<Self> {
        let layout = coalescible(frame, true).filter(|layout| layout.protocol == Protocol::Tcp)?;
        let size = match header.segments {
            Some(_) => payload_size(header, frame)?.into(),
            None if header.checksum == checksum_place(frame) => frame.len() - layout.payload,
            None => return None,
        };
        (size > 0 && layout.payload + size <= MAX_SUPER_FRAME).then_some(Self { layout, size })
    }

    /// The length of a super-frame with so many segments, within the possible.
    pub(super) fn full(self, segments: usize) -> usize {
        let most = (MAX_SUPER_FRAME - self.layout.payload) / self.size;
        self.layout.payload + segments.clamp(1, most) * self.size
    }

    /// Whether a super-frame of this length can take more segments. None may follow a short one.
    pub(super) fn may_grow(self, len: usize, full: usize) -> bool {
        len < full && self.ends_with_full_segment(len)
    }

    /// Whether the last segment of a super-frame of this length is as long as the others.
    pub(super) fn ends_with_full_segment(self, len: usize) -> bool {
        (len - self.layout.payload) % self.size == 0
    }

    /// Whether the segments of `next` follow those of `frame`, in the same flow and with the same headers. Both have
    /// this shape.
    pub(super) fn continues(self, frame: &[u8], next: &[u8]) -> bool {
        has_same_headers(frame, next, &self.layout)
            && self.numbers(frame, frame.len()) == self.numbers(next, self.layout.payload)
    }

    /// The sequence number at this offset.
    pub(super) fn sequence(self, frame: &[u8], at: usize) -> Option<u32> {
        self.numbers(frame, at).0
    }

    /// The sequence number and the IPv4 identification of the segment that begins at this offset.
    pub(super) fn numbers(self, frame: &[u8], at: usize) -> (Option<u32>, Option<u16>) {
        let Layout { network, transport, .. } = self.layout;
        let before = at - self.layout.payload;
        let sequence = quad(frame, transport + 4);
        let id = pair(frame, network + 4).filter(|_| self.layout.version == Version::V4);
        // Both counts are below 64 Ki.
        (
            sequence.map(|first| first.wrapping_add(before as u32)),
            id.map(|first| first.wrapping_add((before / self.size) as u16)),
        )
    }
}
