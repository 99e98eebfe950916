//! Super-frames that go to another host as they are, to be segmented by the kernel there.
//!
//! TCP only: losing a super-frame loses all its frames, and TCP retransmits them.

use super::flow::{CWR, TCP_CHECKSUM, TCP_FLAGS, Version, checksum_position, find_ip_header};
use super::{SegmentKind, Segmenter, Segments, VnetHeader};

/// Returns the payload length of a super-frame's segments, if the other host can rebuild `header` from that length and
/// the frame.
pub fn payload_size(header: VnetHeader, frame: &[u8]) -> Option<u16> {
    let segments = header.segments?;
    let rebuilt = super_frame_header(frame, segments.size)?;
    let is_same =
        rebuilt.checksum == header.checksum && rebuilt.segments.map(|segments| segments.kind) == Some(segments.kind);
    is_same.then_some(segments.size)
}

/// Returns the header to give the kernel for a TCP super-frame with an unfinished checksum; `None` for any other frame.
pub fn super_frame_header(frame: &[u8], size: u16) -> Option<VnetHeader> {
    let checksum = checksum_position(frame).filter(|place| place.offset == TCP_CHECKSUM)?;
    let transport = usize::from(checksum.start);
    let tcp = frame.get(transport..)?;
    // CWR would have to be on the first frame alone.
    if tcp.get(TCP_FLAGS)? & CWR != 0 {
        return None;
    }
    let headers = transport + usize::from(tcp.get(12)? >> 4) * 4;
    let (_, version) = find_ip_header(frame)?;
    let header = VnetHeader {
        checksum: Some(checksum),
        segments: Some(Segments {
            kind: match version {
                Version::V4 => SegmentKind::Tcp4,
                Version::V6 => SegmentKind::Tcp6,
            },
            headers: u16::try_from(headers).ok()?,
            size,
        }),
    };
    // Creating a segmenter validates the frame's lengths.
    let segmenter = Segmenter::new(header, frame).ok()?;
    (segmenter.frames() <= MAX_SEGMENTS_ON_WIRE).then_some(header)
}

/// The most segments in a super-frame that is sent whole: a relay segments it, and must not be kept busy by a single
/// packet. This allows payloads of 512 bytes, the least that TCP uses on ordinary networks.
const MAX_SEGMENTS_ON_WIRE: usize = 128;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::testing::{Packet, packet};
    use super::*;

    proptest! {
        #[test]
        fn the_receiver_rebuilds_the_senders_vnet_header(packet in packet(1..9000), size in 1_u16..1500) {
            let (header, frame) = packet.with_offload(size);
            let frames = packet.payload.len().div_ceil(size.into());
            let travels = !packet.udp && packet.flags & CWR == 0 && frames <= MAX_SEGMENTS_ON_WIRE;
            prop_assert_eq!(payload_size(header, &frame), travels.then_some(size));
            if travels {
                prop_assert_eq!(super_frame_header(&frame, size), Some(header));
            }
        }

        #[test]
        fn building_a_header_for_arbitrary_bytes_does_not_panic(frame: Vec<u8>, size: u16) {
            let _ = super_frame_header(&frame, size);
        }
    }

    #[test]
    fn a_super_frame_without_a_checksum_position_is_not_sent_whole() {
        let (mut header, frame) = Packet::tcp(9000).with_offload(1400);
        header.checksum = None;
        assert_eq!(payload_size(header, &frame), None);
    }
}
