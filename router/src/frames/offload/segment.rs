//! Segmentation offload (GSO) in software: splits a super-frame into the frames it stands for.
//!
//! This does what the kernel's segmentation would do, because each frame must be sealed separately. An
//! ordinary frame passes unchanged. An unfinished checksum is either completed or left as is
//! ([`Segmenter::leave_unfinished`]).

use thiserror::Error;
use weft_wire::Protocol;

use super::checksum::Sum;
use super::flow::{
    CWR, FIN, PSH, TCP_CHECKSUM, TCP_FLAGS, TCP_LEN, UDP_CHECKSUM, UDP_LEN, V4_LEN, V6_LEN, Version, checksum_position,
    find_ip_header, finish_ip_header, put, read_u16, read_u32,
};
use super::{PartialChecksum, SegmentKind, Segments, VnetHeader};

/// Writes the frames of one super-frame, or a single ordinary frame, one after another into the caller's buffers. A
/// clone continues from the same position.
#[derive(Debug, Clone)]
pub struct Segmenter<'a> {
    frame: &'a [u8],
    work: Work,
    next: usize,
    frames: usize,
    /// True if the checksums of the written frames hold only the sum of the pseudo-header.
    unfinished: bool,
}

/// The reason why a frame does not match its [`VnetHeader`]. The kernel itself produces no such frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum SegmentError {
    /// The headers extend beyond the frame, or their lengths are invalid.
    #[error("the headers of a super-frame do not fit it")]
    Headers,
    /// The checksum position is invalid, or a super-frame has none.
    #[error("the checksum of a frame is not where its protocol has it")]
    Checksum,
    /// The super-frame is of a kind that was not requested from the kernel.
    #[error("a super-frame of a kind that was not asked for")]
    Kind,
    /// The super-frame has so many segments that it would keep the thread busy for too long.
    #[error("a super-frame holds more than {MAX_SEGMENTS} frames")]
    TooMany,
}

/// The most segments in a super-frame. A container can make them arbitrarily short; the smallest TCP payload that Linux
/// chooses by itself, 36 bytes, gives 1,820.
const MAX_SEGMENTS: usize = 2048;

/// The processing that a frame from the TAP needs.
#[derive(Debug, Clone, Copy)]
enum Work {
    Nothing,
    /// Sum the bytes from the first offset on, and write the checksum at the second offset.
    Checksum(usize, usize),
    Segments(Plan),
}

#[derive(Debug, Clone, Copy)]
struct Plan {
    version: Version,
    protocol: Protocol,
    network: usize,
    transport: usize,
    payload: usize,
    size: usize,
    /// The offset of the checksum field.
    checksum: usize,
    /// The length of the unsplit TCP or UDP segment, which is included in the given sum of the pseudo-header.
    segment_len: u16,
}

impl<'a> Segmenter<'a> {
    /// Prepares to segment a frame read from the TAP.
    ///
    /// # Errors
    /// The header does not match the frame, or the frame has too many segments.
    pub fn new(header: VnetHeader, frame: &'a [u8]) -> Result<Self, SegmentError> {
        let (work, frames) = match (header.segments, header.checksum) {
            (None, None) => (Work::Nothing, 1),
            (None, Some(at)) => {
                let (start, field) = checksum_offsets(at);
                if field + 2 > frame.len() {
                    return Err(SegmentError::Checksum);
                }
                (Work::Checksum(start, field), 1)
            }
            (Some(segments), Some(at)) => {
                let plan = Plan::new(segments, at, frame)?;
                let frames = plan.frames(frame);
                if frames > MAX_SEGMENTS {
                    return Err(SegmentError::TooMany);
                }
                (Work::Segments(plan), frames)
            }
            (Some(_), None) => return Err(SegmentError::Checksum),
        };
        Ok(Self { frame, work, next: 0, frames, unfinished: false })
    }

    /// Leaves unfinished checksums as they are if the receiver can locate them
    /// ([`checksum_position`]); returns whether they stay unfinished.
    pub fn leave_unfinished(&mut self) -> bool {
        let unfinished_at = match &self.work {
            Work::Nothing => None,
            Work::Checksum(start, field) => Some((*start, *field)),
            Work::Segments(plan) => Some((plan.transport, plan.checksum)),
        };
        self.unfinished =
            unfinished_at.is_some() && checksum_position(self.frame).map(checksum_offsets) == unfinished_at;
        self.unfinished
    }

    /// Returns the total number of frames, including those already written.
    pub fn frames(&self) -> usize {
        self.frames
    }

    /// Limits the frames to `longest` bytes if their size is ours to choose, as it is with TCP. Nothing changes
    /// if they are short enough, if this is no super-frame, or if there would be too many of them. To be called
    /// before the first frame is written.
    pub fn fit(&mut self, longest: usize) {
        let Work::Segments(plan) = &mut self.work else {
            return;
        };
        let is_too_long = plan.payload + plan.size > longest;
        if !is_too_long || plan.protocol != Protocol::Tcp || longest <= plan.payload {
            return;
        }

        let smaller = Plan { size: longest - plan.payload, ..*plan };
        let frames = smaller.frames(self.frame);
        if frames <= MAX_SEGMENTS {
            *plan = smaller;
            self.frames = frames;
        }
    }

    /// Returns the length of the next frame; `None` when all are written.
    pub fn next_len(&self) -> Option<usize> {
        if self.next >= self.frames {
            return None;
        }
        Some(match &self.work {
            Work::Nothing | Work::Checksum(..) => self.frame.len(),
            Work::Segments(plan) => plan.payload + plan.segment_payload(self.frame, self.next).len(),
        })
    }

    /// Writes the next frame into `out`, which must be exactly as long as it.
    pub fn write_next(&mut self, out: &mut [u8]) {
        #[cfg(test)]
        assert_eq!(Some(out.len()), self.next_len());
        match &self.work {
            Work::Nothing => put(out, 0, self.frame),
            Work::Checksum(..) if self.unfinished => put(out, 0, self.frame),
            Work::Checksum(start, field) => {
                put(out, 0, self.frame);
                let sum = Sum::default().add_bytes(out.get(*start..).unwrap_or_default());
                put(out, *field, &never_zero(sum.complement()));
            }
            Work::Segments(plan) => {
                let pseudo = plan.write(self.frame, self.next, self.frames, out);
                let checksum = if self.unfinished {
                    pseudo.folded()
                } else {
                    put(out, plan.checksum, &[0; 2]);
                    let segment = out.get(plan.transport..).unwrap_or_default();
                    never_zero(pseudo.add_bytes(segment).complement())
                };
                put(out, plan.checksum, &checksum);
            }
        }
        self.next += 1;
    }
}

impl Plan {
    fn new(segments: Segments, at: PartialChecksum, frame: &[u8]) -> Result<Self, SegmentError> {
        let (network, version) = find_ip_header(frame).ok_or(SegmentError::Headers)?;
        let (protocol, checksum) = match (segments.kind, version) {
            (SegmentKind::Tcp4, Version::V4) | (SegmentKind::Tcp6, Version::V6) => (Protocol::Tcp, TCP_CHECKSUM),
            (SegmentKind::Udp, _) => (Protocol::Udp, UDP_CHECKSUM),
            (SegmentKind::Tcp4 | SegmentKind::Tcp6 | SegmentKind::Other(_), _) => return Err(SegmentError::Kind),
        };
        if at.offset != checksum {
            return Err(SegmentError::Checksum);
        }

        let transport = usize::from(at.start);
        let first = frame.get(network).ok_or(SegmentError::Headers)?;
        let follows_ip_header = match version {
            Version::V4 => transport == network + usize::from(first & 0xf) * 4,
            // Extension headers may lie in between.
            Version::V6 => transport >= network + V6_LEN,
        };
        let (headers, min_headers) = match protocol {
            Protocol::Udp => (UDP_LEN, UDP_LEN),
            Protocol::Tcp => {
                let offset = frame.get(transport + 12).ok_or(SegmentError::Headers)?;
                (usize::from(offset >> 4) * 4, TCP_LEN)
            }
        };
        let payload = transport + headers;
        let size = usize::from(segments.size);

        let Some(Ok(segment_len)) = frame.len().checked_sub(transport).map(u16::try_from) else {
            return Err(SegmentError::Headers);
        };
        // The length of each resulting packet must fit 16 bits.
        let longest = payload - network + size.min(frame.len().saturating_sub(payload));
        let fits =
            follows_ip_header && headers >= min_headers && payload <= frame.len() && transport >= network + V4_LEN;
        if !fits || size == 0 || longest > usize::from(u16::MAX) {
            return Err(SegmentError::Headers);
        }
        Ok(Self {
            version,
            protocol,
            network,
            transport,
            payload,
            size,
            checksum: transport + usize::from(checksum),
            segment_len,
        })
    }

    fn frames(&self, frame: &[u8]) -> usize {
        let payload = frame.len().saturating_sub(self.payload);
        payload.div_ceil(self.size).max(1)
    }

    /// Returns the payload of the segment with this index.
    fn segment_payload<'a>(&self, frame: &'a [u8], index: usize) -> &'a [u8] {
        let begin = self.payload + index * self.size;
        let end = frame.len().min(begin + self.size);
        frame.get(begin..end).unwrap_or_default()
    }

    /// Writes one segment except for its checksum, and returns the sum of its pseudo-header.
    fn write(&self, frame: &[u8], index: usize, frames: usize, out: &mut [u8]) -> Sum {
        put(out, 0, frame.get(..self.payload).unwrap_or_default());
        put(out, self.payload, self.segment_payload(frame, index));
        if self.version == Version::V4 {
            let at = self.network + 4;
            let first = read_u16(frame, at).unwrap_or_default();
            put(out, at, &first.wrapping_add(index as u16).to_be_bytes());
        }
        finish_ip_header(out, out.len(), self.network, self.version);
        // This is a part of the unsplit segment, whose length fits 16 bits.
        let len = out.len().saturating_sub(self.transport) as u16;
        match self.protocol {
            Protocol::Udp => put(out, self.transport + 4, &len.to_be_bytes()),
            Protocol::Tcp => self.write_tcp_fields(index, frames, out),
        }
        // The field holds the pseudo-header's sum, which has the length of the whole in it.
        let given = out.get(self.checksum..).and_then(<[u8]>::first_chunk::<2>);
        Sum::default().add_pair(given.copied().unwrap_or_default()).subtract_word(self.segment_len).add_word(len)
    }

    /// Writes a segment's sequence number and flags. FIN and PSH stay only on the last segment, and CWR only on the
    /// first.
    fn write_tcp_fields(&self, index: usize, frames: usize, out: &mut [u8]) {
        let at = self.transport + 4;
        let first = read_u32(out, at).unwrap_or_default();
        let number = first.wrapping_add((index * self.size) as u32);
        put(out, at, &number.to_be_bytes());
        if let Some(flags) = out.get_mut(self.transport + TCP_FLAGS) {
            if index + 1 < frames {
                *flags &= !(FIN | PSH);
            }
            if index > 0 {
                *flags &= !CWR;
            }
        }
    }
}

/// Returns the offsets in the frame of the first checksummed byte and of the checksum field.
fn checksum_offsets(partial: PartialChecksum) -> (usize, usize) {
    let start = usize::from(partial.start);
    (start, start + usize::from(partial.offset))
}

/// Replaces a checksum of zero, which means "none" in UDP, by all ones, which is the same in ones' complement.
fn never_zero(checksum: [u8; 2]) -> [u8; 2] {
    if checksum == [0; 2] { [0xff; 2] } else { checksum }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::testing::{self, Packet, naive_segments};
    use super::*;

    fn frames(header: VnetHeader, frame: &[u8]) -> Vec<Vec<u8>> {
        write_all(Segmenter::new(header, frame).unwrap())
    }

    fn write_all(mut segmenter: Segmenter<'_>) -> Vec<Vec<u8>> {
        let mut frames = Vec::new();
        while let Some(len) = segmenter.next_len() {
            let mut out = vec![0xee; len];
            segmenter.write_next(&mut out);
            frames.push(out);
        }
        assert_eq!(frames.len(), segmenter.frames());
        frames
    }

    proptest! {
        #[test]
        fn a_super_frame_is_segmented_into_the_frames_it_stands_for(packet in testing::packet(1..20_000), size in 48_u16..3000) {
            let (header, frame) = packet.with_offload(size);
            let written = frames(header, &frame);
            prop_assert!(written == naive_segments(&packet, size.into()));
            for frame in &written {
                prop_assert!(testing::is_valid(frame));
            }
        }

        #[test]
        fn only_tcp_segments_are_shrunk_to_fit_the_path(packet in testing::packet(1..20_000), size in 48_u16..3000, longest in 40_usize..2000) {
            let (header, frame) = packet.with_offload(size);
            let mut segmenter = Segmenter::new(header, &frame).unwrap();
            let headers = match segmenter.work {
                Work::Segments(plan) => plan.payload,
                Work::Nothing | Work::Checksum(..) => unreachable!("it is a super-frame"),
            };
            let is_tcp = header.segments.unwrap().kind != SegmentKind::Udp;
            segmenter.fit(longest);
            let size = match usize::from(size).min(longest.saturating_sub(headers)) {
                smaller @ 1.. if is_tcp && packet.payload.len().div_ceil(smaller) <= MAX_SEGMENTS => smaller,
                _ => usize::from(size),
            };
            prop_assert!(write_all(segmenter) == naive_segments(&packet, size));
        }

        #[test]
        fn an_unfinished_checksum_is_completed(packet in testing::packet(0..2000)) {
            let (header, frame) = packet.with_offload(0);
            let written = frames(VnetHeader { segments: None, ..header }, &frame);
            prop_assert_eq!(written.len(), 1);
            prop_assert!(testing::is_valid(&written[0]));
        }

        #[test]
        fn an_unfinished_checksum_holds_the_sum_of_the_pseudo_header(packet in testing::packet(1..20_000), size in 48_u16..3000) {
            let (header, frame) = packet.with_offload(size);
            let single = VnetHeader { segments: None, ..header };
            for header in [header, single] {
                let finished = frames(header, &frame);
                let mut segmenter = Segmenter::new(header, &frame).unwrap();
                prop_assert!(segmenter.leave_unfinished());
                let mut frames = finished.iter();
                while let Some(len) = segmenter.next_len() {
                    let mut out = vec![0xee; len];
                    segmenter.write_next(&mut out);
                    let at = checksum_position(&out).unwrap();
                    prop_assert_eq!(Some(at), header.checksum);
                    let start = usize::from(at.start);
                    let sum = !testing::naive_sum(&out[start..]);
                    let sum = if sum == 0 { 0xffff } else { sum };
                    put(&mut out, start + usize::from(at.offset), &sum.to_be_bytes());
                    prop_assert_eq!(Some(&out), frames.next());
                }
            }
        }

        #[test]
        fn a_frame_without_offloads_passes_unchanged(frame in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert_eq!(frames(VnetHeader::default(), &frame), [frame]);
        }

        #[test]
        fn arbitrary_headers_and_damaged_frames_do_not_panic(header: [u8; 10], packet in testing::packet(0..300), at in 0_usize..100, byte: u8, keep in 0_usize..400) {
            let (right, mut frame) = packet.with_offload(100);
            if let Some(old) = frame.get_mut(at) {
                *old = byte;
            }
            frame.truncate(keep);
            for header in [VnetHeader::parse(&header), right] {
                if Segmenter::new(header, &frame).is_ok() {
                    frames(header, &frame);
                }
            }
        }
    }

    #[test]
    fn a_checksum_that_the_receiver_cannot_locate_is_not_left_unfinished() {
        let (header, frame) = Packet::tcp(100).with_offload(0);
        let single = VnetHeader { segments: None, ..header };
        // The checksum is at the wrong offset for TCP, in a fragment, or in a protocol that has none.
        let elsewhere =
            VnetHeader { checksum: header.checksum.map(|at| PartialChecksum { offset: 6, ..at }), ..single };
        let mut fragment = frame.clone();
        fragment[20] |= 0x20;
        let mut other = frame.clone();
        other[23] = 47;
        for (header, frame) in
            [(elsewhere, &frame), (single, &fragment), (single, &other), (VnetHeader::default(), &frame)]
        {
            assert!(!Segmenter::new(header, frame).unwrap().leave_unfinished());
        }
        assert!(Segmenter::new(single, &frame).unwrap().leave_unfinished());
    }

    #[test]
    fn the_number_of_segments_is_limited() {
        let packet = Packet::tcp(60_000);
        let (header, frame) = packet.with_offload(36);
        let mut segmenter = Segmenter::new(header, &frame).unwrap();
        assert_eq!(segmenter.frames(), 1667);
        segmenter.fit(14 + 20 + 32 + 10);
        assert_eq!(segmenter.frames(), 1667);
        let (header, frame) = packet.with_offload(8);
        let refused = Segmenter::new(header, &frame).unwrap_err();
        assert_eq!(refused, SegmentError::TooMany);
    }

    #[test]
    fn cwr_goes_on_the_first_segment_and_fin_and_psh_on_the_last() {
        let packet = Packet { flags: FIN | PSH | CWR | 0x10, ..Packet::tcp(3000) };
        let (header, frame) = packet.with_offload(1000);
        let flags: Vec<u8> = frames(header, &frame).iter().map(|frame| frame[14 + 20 + TCP_FLAGS]).collect();
        assert_eq!(flags, [CWR | 0x10, 0x10, FIN | PSH | 0x10]);
    }

    #[test]
    fn a_super_frame_with_an_invalid_header_is_refused() {
        let (header, frame) = Packet::tcp(3000).with_offload(1000);
        let segments = header.segments.unwrap();
        let with = |segments| VnetHeader { segments: Some(segments), ..header };
        let error = |header| Segmenter::new(header, &frame).unwrap_err();
        let bare = VnetHeader { checksum: None, ..header };
        assert_eq!(error(bare), SegmentError::Checksum);
        let none = with(Segments { size: 0, ..segments });
        assert_eq!(error(none), SegmentError::Headers);
        for kind in [SegmentKind::Tcp6, SegmentKind::Other(3)] {
            assert_eq!(error(with(Segments { kind, ..segments })), SegmentError::Kind);
        }
        let udp = with(Segments { kind: SegmentKind::Udp, ..segments });
        assert_eq!(error(udp), SegmentError::Checksum);
        assert_eq!(Segmenter::new(header, &frame[..50]).unwrap_err(), SegmentError::Headers);
    }
}
