//! Regroups the segments of consecutive TCP super-frames into full ones.
//!
//! ```text
//!  segments in each super-frame:   48 48 3 48 48 3 48 …  ─ Resegmenter ─▶  48 48 48 48 …
//! ```
//!
//! A TAP takes frames at once, so TCP sends the end of each write as a small super-frame instead of waiting for the
//! next write. From here to the other application, that costs nearly as much as a full one.
//!
//! Invariant: each flow's segments stay the same and in order; only PSH moves to the end of its super-frame. Frames stay
//! in order even among flows, with one exception, because bulk flows take turns: what follows a full super-frame may be
//! overtaken by [`MAX_OVERTAKING_FRAMES`] frames of other flows' TCP data. The caller flushes as soon as no more frames
//! are waiting.

use weft_wire::message::SUPER_FRAME_LEN;
use weft_wire::packet::{HEADER_LEN, TAG_LEN};

use super::VnetHeader;
use super::flow::{Layout, MAX_SUPER_FRAME, PSH, TCP_FLAGS, finish_super_frame, is_same_flow, put};
use super::shape::Shape;
use crate::frames::pieces::MAX_GROWTH;

/// The number of spare bytes before the frame in a *padded* frame, which can be sealed and cut into pieces in place.
pub const HEADROOM: usize = HEADER_LEN + SUPER_FRAME_LEN;
/// The number of spare bytes after the frame in a padded frame.
pub const TAILROOM: usize = TAG_LEN + MAX_GROWTH;
/// The most flows that are regrouped at once.
const MAX_REGROUPED_FLOWS: usize = 8;
/// The most frames of other flows that may overtake the buffered segments of a bulk flow.
const MAX_OVERTAKING_FRAMES: u8 = 64;

/// Returns the frame within a padded one.
pub fn unpadded(padded: &[u8]) -> &[u8] {
    let end = padded.len().saturating_sub(TAILROOM);
    padded.get(HEADROOM..end).unwrap_or_default()
}

/// Regroups padded frames; its buffers are allocated once.
#[derive(Debug)]
pub struct Resegmenter {
    slots: [Slot; MAX_REGROUPED_FLOWS],
    bulk: BulkFlows,
    segments: fn(usize) -> usize,
}

/// The buffer for one flow's super-frame.
#[derive(Debug)]
struct Slot {
    padded: Box<[u8]>,
    /// The shape of the buffered frame, and its length so far; `None` if the slot is free.
    held: Option<(Shape, usize)>,
    /// The number of frames that may still overtake the buffered one.
    overtakes_left: u8,
}

/// The sequence numbers that follow the latest full super-frames. They tell flows apart well enough: a mistake only
/// delays a frame.
#[derive(Debug, Default)]
struct BulkFlows([Option<u32>; MAX_REGROUPED_FLOWS]);

impl Resegmenter {
    /// Creates an empty resegmenter. `segments` returns how many frames of a given length make a full super-frame.
    pub fn new(segments: fn(usize) -> usize) -> Self {
        let slots = std::array::from_fn(|_| Slot {
            // The kernel backs only the pages that are written to.
            padded: vec![0; HEADROOM + MAX_SUPER_FRAME + TAILROOM].into(),
            held: None,
            overtakes_left: 0,
        });
        Self { slots, bulk: BulkFlows::default(), segments }
    }

    /// Adds a padded frame. Frames that cannot grow any more go to `sink`, also padded.
    pub fn push(&mut self, header: VnetHeader, padded: &mut [u8], mut sink: impl FnMut(VnetHeader, &mut [u8])) {
        let frame = unpadded(padded);
        let Some(shape) = Shape::of(header, frame) else {
            self.flush(&mut sink);
            sink(header, padded);
            return;
        };
        for slot in &mut self.slots {
            if !slot.may_stay(shape, frame) {
                slot.flush(&mut sink);
            }
        }

        let full = shape.full_len((self.segments)(shape.layout.payload + shape.size));
        let may_grow = header.segments.is_some() && shape.may_grow(frame.len(), full);
        let mut index = self.slots.iter().position(|slot| slot.holds_flow(shape, frame));
        if index.is_none() && may_grow {
            index = self.slots.iter().position(|slot| slot.held.is_none());
        }
        let Some(slot) = index.and_then(|index| self.slots.get_mut(index)) else {
            if frame.len() >= full {
                self.bulk.record(shape.sequence(frame, frame.len()));
            }
            sink(header, padded);
            return;
        };

        let mut from = shape.layout.payload;
        while from < frame.len() {
            if slot.held.is_none() {
                slot.overtakes_left = self.bulk.overtakes_allowed(shape.sequence(frame, from));
            }
            let (len, to) = slot.append(shape, frame, from, full);
            if len == full {
                self.bulk.record(shape.sequence(frame, to));
            }
            if !shape.may_grow(len, full) {
                slot.flush(&mut sink);
            }
            from = to;
        }
    }

    /// Returns whether frames are buffered.
    pub fn is_waiting(&self) -> bool {
        self.slots.iter().any(|slot| slot.held.is_some())
    }

    /// Passes all buffered frames to `sink`.
    pub fn flush(&mut self, mut sink: impl FnMut(VnetHeader, &mut [u8])) {
        for slot in &mut self.slots {
            slot.flush(&mut sink);
        }
    }
}

impl BulkFlows {
    /// Records the sequence number after a full super-frame.
    fn record(&mut self, next: Option<u32>) {
        self.0.rotate_right(1);
        self.0[0] = next;
    }

    /// Returns how many frames may overtake a super-frame that begins with this sequence number.
    fn overtakes_allowed(&self, sequence: Option<u32>) -> u8 {
        if self.0.contains(&sequence) { MAX_OVERTAKING_FRAMES } else { 0 }
    }
}

impl Slot {
    /// Returns whether the buffered frame stays when `frame` arrives, because `frame` continues it or may overtake it.
    /// An overtaking is counted.
    fn may_stay(&mut self, shape: Shape, frame: &[u8]) -> bool {
        if self.holds_flow(shape, frame) {
            return self.is_continued_by(shape, frame);
        }
        if self.overtakes_left == 0 {
            return false;
        }
        self.overtakes_left -= 1;
        true
    }

    fn flush(&mut self, mut sink: impl FnMut(VnetHeader, &mut [u8])) {
        let Some((shape, len)) = self.held.take() else {
            return;
        };
        if let Some(padded) = self.padded.get_mut(..HEADROOM + len + TAILROOM) {
            let frame = padded.get_mut(HEADROOM..HEADROOM + len).unwrap_or_default();
            let header = finish_super_frame(frame, len, &shape.layout, shape.size);
            sink(header, padded);
        }
    }

    fn holds_flow(&self, shape: Shape, frame: &[u8]) -> bool {
        self.held.is_some_and(|(held, _)| is_same_flow(self.frame(), &held.layout, frame, &shape.layout))
    }

    fn frame(&self) -> &[u8] {
        unpadded(&self.padded)
    }

    fn is_continued_by(&self, shape: Shape, frame: &[u8]) -> bool {
        self.held.is_some_and(|(held, len)| {
            held == shape && shape.continues(self.frame().get(..len).unwrap_or_default(), frame)
        })
    }

    /// Appends a frame's payload from an offset on, as far as it fits a length of `full`. Returns the new length, and the
    /// offset of what is left.
    fn append(&mut self, shape: Shape, frame: &[u8], from: usize, full: usize) -> (usize, usize) {
        let Layout { network, transport, payload, .. } = shape.layout;
        let held = self.padded.get_mut(HEADROOM..).unwrap_or_default();
        let len = self.held.map_or(payload, |(_, len)| len);
        let to = frame.len().min(from + full - len);

        let pushed = match self.held {
            Some(_) => tcp_flags(held, transport) & PSH,
            None => {
                put(held, 0, frame.get(..payload).unwrap_or_default());
                let (sequence, id) = shape.sequence_and_id(frame, from);
                put(held, transport + 4, &sequence.unwrap_or(0).to_be_bytes());
                if let Some(id) = id {
                    put(held, network + 4, &id.to_be_bytes());
                }
                0
            }
        };
        // The frame's own PSH belongs to its last segment.
        let flag_mask = if to == frame.len() { u8::MAX } else { !PSH };
        put(held, transport + TCP_FLAGS, &[(tcp_flags(frame, transport) & flag_mask) | pushed]);
        put(held, len, frame.get(from..to).unwrap_or_default());
        self.held = Some((shape, len + to - from));
        (len + to - from, to)
    }
}

fn tcp_flags(frame: &[u8], transport: usize) -> u8 {
    frame.get(transport + TCP_FLAGS).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::testing::{Packet, naive_segments, packet};
    use super::super::{Segmenter, flow::ACK};
    use super::*;

    const SIZE: u16 = 100;

    type SuperFrame = (VnetHeader, Vec<u8>);

    /// Passes super-frames through a resegmenter and returns its output. `full` gives the segments in a full
    /// super-frame.
    fn regrouped(frames: Vec<SuperFrame>, full: fn(usize) -> usize) -> Vec<SuperFrame> {
        let mut resegmenter = Resegmenter::new(full);
        let mut out = Vec::new();
        let mut sink = |header, padded: &mut [u8]| {
            out.push((header, unpadded(padded).to_vec()));
            // Overwrite the buffer, as sealing does.
            padded.fill(0xaa);
        };
        for (header, frame) in frames {
            let mut padded = [&[0; HEADROOM][..], &frame, &[0; TAILROOM]].concat();
            resegmenter.push(header, &mut padded, &mut sink);
        }
        resegmenter.flush(&mut sink);
        out
    }

    /// Returns the flow's next packet with `len` bytes of payload, and advances the flow past it.
    fn write(flow: &mut Packet, len: usize) -> Packet {
        let payload = (0..len).map(|n| flow.sequence.wrapping_add(n as u32).wrapping_mul(0x9e37) as u8).collect();
        let written = Packet { payload, ..flow.clone() };
        flow.sequence = flow.sequence.wrapping_add(len as u32);
        flow.id = flow.id.wrapping_add(len.div_ceil(SIZE.into()) as u16);
        written
    }

    fn flow(port: u8) -> Packet {
        Packet { ports: [0, port, 0, 80], sequence: (u32::from(port) << 24).wrapping_sub(100), ..Packet::tcp(0) }
    }

    fn super_frames(packets: &[Packet]) -> Vec<SuperFrame> {
        let mut frames = Vec::new();
        for packet in packets {
            let (mut header, frame) = packet.with_offload(SIZE);
            if packet.payload.len() <= SIZE.into() {
                header.segments = None;
            }
            frames.push((header, frame));
        }
        frames
    }

    /// Returns the payload length of each super-frame that these packets are regrouped into, if ten segments fill one.
    fn payloads(packets: &[Packet]) -> Vec<usize> {
        let headers = flow(0).frame().len();
        let out = regrouped(super_frames(packets), |_| 10);
        out.iter().map(|(_, frame)| frame.len() - headers).collect()
    }

    #[test]
    fn consecutive_super_frames_are_regrouped_into_full_ones() {
        for (writes, expected) in [
            (&[1000, 1000, 200, 1000, 1000, 200][..], &[1000, 1000, 1000, 1000, 400][..]),
            (&[200, 300, 500, 200], &[1000, 200]),
            // No segment follows a short one.
            (&[200, 250, 200], &[450, 200]),
            (&[250, 200], &[250, 200]),
            // A single segment continues a super-frame, but begins none.
            (&[200, 100, 200], &[500]),
            (&[100, 100, 50, 50], &[100, 100, 50, 50]),
            // A super-frame that is too long is only cut to fill another.
            (&[2500, 200, 2500], &[2500, 1000, 1000, 700]),
        ] {
            let mut flow = flow(1);
            let packets: Vec<_> = writes.iter().map(|len| write(&mut flow, *len)).collect();
            assert_eq!(payloads(&packets), expected, "{writes:?}");
        }
    }

    /// Returns the payload lengths after regrouping the writes of several flows, each given as a port and a length.
    fn in_turns(writes: impl IntoIterator<Item = (usize, usize)>) -> Vec<usize> {
        let mut flows: Vec<_> = (0..=MAX_REGROUPED_FLOWS as u8).map(flow).collect();
        let writes = writes.into_iter().map(|(port, len)| write(&mut flows[port], len));
        payloads(&writes.collect::<Vec<_>>())
    }

    #[test]
    fn bulk_flows_that_take_turns_are_filled_up_while_there_are_slots() {
        let first = (0..=MAX_REGROUPED_FLOWS).flat_map(|port| [(port, 1000), (port, 200)]);
        let second = (0..=MAX_REGROUPED_FLOWS).map(|port| (port, 800));
        let expected = [&[1000; MAX_REGROUPED_FLOWS + 1][..], &[200], &[1000; MAX_REGROUPED_FLOWS], &[800]];
        assert_eq!(in_turns(first.chain(second)), expected.concat());
    }

    #[test]
    fn flows_without_full_super_frames_are_not_overtaken() {
        let writes = [(0, 200), (1, 1000), (0, 300), (1, 50), (0, 400)];
        assert_eq!(in_turns(writes), [200, 1000, 300, 50, 400]);
    }

    #[test]
    fn the_end_of_a_bulk_flow_is_flushed_at_the_overtaking_limit() {
        let others = [(1, 1000); 2 * MAX_OVERTAKING_FRAMES as usize];
        let out = in_turns([(0, 1000), (0, 200)].into_iter().chain(others));
        let end = out.iter().position(|len| *len == 200);
        assert_eq!(end, Some(1 + usize::from(MAX_OVERTAKING_FRAMES)));
    }

    #[test]
    fn a_push_moves_to_the_end_of_the_super_frame_with_its_segment() {
        let mut flow = flow(1);
        let mut writes = [200, 200, 1000, 1000].map(|len| write(&mut flow, len));
        (writes[0].flags, writes[3].flags) = (ACK | PSH, ACK | PSH);
        let out = regrouped(super_frames(&writes), |_| 10);
        let flags = out.iter().map(|(_, frame)| frame[14 + 20 + TCP_FLAGS]);
        assert_eq!(flags.collect::<Vec<_>>(), [ACK | PSH, ACK, ACK | PSH]);
    }

    #[test]
    fn no_super_frame_is_longer_than_a_packet_may_be() {
        // IPv6 has no identification, which would depend on the size of the segments.
        let mut flow = Packet { v6: true, ..flow(1) };
        let writes = [40_000, 40_000].map(|len| write(&mut flow, len).with_offload(1000));
        let out = regrouped(writes.to_vec(), |_| usize::MAX);
        let lens: Vec<_> = out.iter().map(|(_, frame)| frame.len()).collect();
        assert_eq!(lens, [65_086, 15_086]);
    }

    /// Changes of a flow between two writes, after each of which its segments do not belong in one super-frame.
    const CHANGES: [fn(&mut Packet); 9] = [
        |flow| flow.sequence = flow.sequence.wrapping_sub(100),
        |flow| flow.id ^= 1,
        |flow| flow.acknowledged ^= 1,
        |flow| flow.window ^= 1,
        |flow| flow.tos ^= 1,
        |flow| flow.flags ^= 0x40,
        |flow| flow.tags = (flow.tags + 1) % 3,
        |flow| flow.options.iter_mut().for_each(|byte| *byte ^= 1),
        |flow| flow.options.resize(flow.options.len() % 8 + 4, 1),
    ];

    proptest! {
        #[test]
        fn each_flow_keeps_its_segments_and_their_order(
            base in packet(0..1),
            writes in prop::collection::vec((prop_oneof![0_usize..2, 0..MAX_REGROUPED_FLOWS + 2], 1_usize..25, 0..8, 0..8 * CHANGES.len()), 1..60),
        ) {
            let mut flows: Vec<_> = (0..MAX_REGROUPED_FLOWS + 2)
                .map(|port| Packet { udp: false, flags: ACK, ports: [0, port as u8, 0, 80], ..base.clone() })
                .collect();
            let mut expected = vec![Vec::new(); flows.len()];
            let mut packets = Vec::new();
            for (port, segments, short, change) in writes {
                if let Some(change) = CHANGES.get(change) {
                    change(&mut flows[port]);
                }
                let len = segments * usize::from(SIZE) - usize::from(short == 0);
                let written = write(&mut flows[port], len);
                expected[port].extend(naive_segments(&written, SIZE.into()));
                packets.push(written);
            }
            let mut found = vec![Vec::new(); flows.len()];
            for (header, frame) in regrouped(super_frames(&packets), |_| 10) {
                let port = frame[usize::from(header.checksum.unwrap().start) + 1];
                let mut segmenter = Segmenter::new(header, &frame).unwrap();
                while let Some(len) = segmenter.next_len() {
                    let mut segment = vec![0; len];
                    segmenter.write_next(&mut segment);
                    found[usize::from(port)].push(segment);
                }
            }
            prop_assert_eq!(found, expected);
        }

        #[test]
        fn a_damaged_super_frame_does_not_panic(
            packet in packet(1..3000),
            size: u16,
            damage in prop::collection::vec((0_usize..80, any::<u8>()), 0..3),
        ) {
            let (header, mut frame) = packet.with_offload(size % 1500);
            for (at, byte) in damage {
                put(&mut frame, at, &[byte]);
            }
            regrouped(vec![(header, frame); 3], |_| 10);
        }
    }
}
