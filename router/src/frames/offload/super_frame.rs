//! Super-frames that go to another host as they are, to be segmented by the kernel there.
//!
//! TCP only: losing a super-frame loses all its frames, and TCP retransmits them.

use super::flow::{CWR, TCP_CHECKSUM, TCP_FLAGS, Version, checksum_place, network};
use super::{Kind, Segmenter, Segments, VnetHeader};

/// The payload of each frame that a super-frame stands for, if the other host can make `header` again from that and the
/// frame.
pub fn payload_size(header: VnetHeader, frame: &[u8]) -> Option<u16> {
    let segments = header.segments?;
    let again = super_frame_header(frame, segments.size)?;
    let is_same =
        again.checksum == header.checksum && again.segments.map(|segments| segments.kind) == Some(segments.kind);
    is_same.then_some(segments.size)
}

/// The header to give the kernel for a TCP super-frame with an unfinished checksum; `None` for any other frame.
pub fn super_frame_header(frame: &[u8], size: u16) -> Option<VnetHeader> {
    let checksum = checksum_place(frame).filter(|place| place.offset == TCP_CHECKSUM)?;
    let transport = usize::from(checksum.start);
    let tcp = frame.get(transport..)?;
    // CWR would have to be on the first frame alone.
    if tcp.get(TCP_FLAGS)? & CWR != 0 {
        return None;
    }
    let headers = transport + usize::from(tcp.get(12)? >> 4) * 4;
    let (_, version) = network(frame)?;
    let header = VnetHeader {
        checksum: Some(checksum),
        segments: Some(Segments {
            kind: match version {
                Version::V4 => Kind::Tcp4,
                Version::V6 => Kind::Tcp6,
            },
            headers: u16::try_from(headers).ok()?,
            size,
        }),
    };
    // Its lengths are right if it can be segmented.
    let segmenter = Segmenter::new(header, frame).ok()?;
    (segmenter.frames() <= MAX_FRAMES).then_some(header)
}

/// The most frames that one stands for: a relay segments it, and must not be kept busy by a single packet. Payloads of 512
/// bytes are allowed, the least that TCP uses on ordinary networks.
const MAX_FRAMES: usize = 128;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::testing::{Packet, packet};
    use super::*;

    proptest! {
        #[test]
        fn the_other_host_makes_the_same_header(packet in packet(1..9000), size in 1_u16..1500) {
            let (header, frame) = packet.left_undone(size);
            let frames = packet.payload.len().div_ceil(size.into());
            let travels = !packet.udp && packet.flags & CWR == 0 && frames <= MAX_FRAMES;
            prop_assert_eq!(payload_size(header, &frame), travels.then_some(size));
            if travels {
                prop_assert_eq!(super_frame_header(&frame, size), Some(header));
            }
        }

        #[test]
        fn any_bytes_are_no_panic(frame: Vec<u8>, size: u16) {
            let _ = super_frame_header(&frame, size);
        }
    }

    #[test]
    fn a_frame_with_another_checksum_place_stays_here() {
        let (mut header, frame) = Packet::tcp(9000).left_undone(1400);
        header.checksum = None;
        assert_eq!(payload_size(header, &frame), None);
    }
}
