//! The buffer that a frame is read into from a TAP, with room around it to seal it in place.

use weft_linux::sockets::tap::HEADER_LEN;
use weft_linux::system::allocator::untouched_buffer;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::offload::{HEADROOM, TAILROOM, VnetHeader};

use super::{BUFFER_LEN, Counters};

/// The offset in the buffer of the TAP's virtio-net header, which precedes the frame.
const VNET_HEADER_OFFSET: usize = HEADROOM - HEADER_LEN;

/// A buffer for one frame from a TAP, with headroom and tailroom for sealing it in place.
pub(super) struct FrameBuffer(Box<[u8]>);

impl FrameBuffer {
    pub(super) fn new() -> Self {
        Self(untouched_buffer(BUFFER_LEN + TAILROOM))
    }

    /// Returns the part of the buffer that the TAP is read into.
    pub(super) fn read_area(&mut self) -> &mut [u8] {
        self.0.get_mut(VNET_HEADER_OFFSET..BUFFER_LEN).unwrap_or_default()
    }

    /// Returns the header and the padded frame after a read of `len` bytes. A read without a whole header is counted as
    /// a drop.
    pub(super) fn frame(&mut self, len: usize, counters: &Counters) -> Option<(VnetHeader, &mut [u8])> {
        let header = self.read_area().get(..len).and_then(<[u8]>::first_chunk).map(VnetHeader::parse);
        let frame = header.zip(self.0.get_mut(..VNET_HEADER_OFFSET + len + TAILROOM));
        if frame.is_none() {
            counters.drop(DropReason::MalformedFrame, 1);
        }
        frame
    }
}
