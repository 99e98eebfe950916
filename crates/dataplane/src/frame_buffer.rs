//! The buffer that a frame is read into from a TAP, with room around it to seal it in place.

use weft_linux::sockets::tap::HEADER_LEN;
use weft_linux::system::allocator::untouched_buffer;
use weft_router::frames::drop_reason::DropReason;
use weft_router::frames::offload::{HEADROOM, TAILROOM, VnetHeader};

use super::{BUFFER, Counters};

/// Where the TAP's header begins.
const START: usize = HEADROOM - HEADER_LEN;

/// Holds one frame at a time.
pub(super) struct FrameBuffer(Box<[u8]>);

impl FrameBuffer {
    pub(super) fn new() -> Self {
        Self(untouched_buffer(BUFFER + TAILROOM))
    }

    /// The part to read into.
    pub(super) fn room(&mut self) -> &mut [u8] {
        self.0.get_mut(START..BUFFER).unwrap_or_default()
    }

    /// The header and the padded frame after a read of `len` bytes. A read without a whole header counts as a drop.
    pub(super) fn frame(&mut self, len: usize, counters: &Counters) -> Option<(VnetHeader, &mut [u8])> {
        let read = self.room().get(..len).and_then(<[u8]>::first_chunk);
        let header = read.map(VnetHeader::parse);
        let frame = header.zip(self.0.get_mut(..START + len + TAILROOM));
        if frame.is_none() {
            counters.drop(DropReason::MalformedFrame, 1);
        }
        frame
    }
}
