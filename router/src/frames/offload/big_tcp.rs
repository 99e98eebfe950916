//! BIG TCP: joins consecutive super-frames of one flow into a packet of more than 64 KiB, without copying them.
//!
//! ```text
//!  | H | payload |  | H | payload |  | H | payload |  ─ BigPacket ─▶  | H'| payload | payload | payload |
//! ```
//!
//! The bridge, the container's TCP and the reader's wake-up cost the same for any size. IPv4 only, where a total length
//! of zero marks such a packet.
//!
//! Invariant: segmenting the packet gives the segments of its parts; only PSH moves to the end.

use std::net::Ipv4Addr;

use weft_wire::MacAddr;
use weft_wire::frame::ETHERNET_HEADER;

use super::flow::{MAX_SUPER_FRAME, PSH, TCP_FLAGS, V4_LEN, Version, finish_super_frame, is_same_flow, put, read_u32};
use super::shape::Shape;
use super::{Coalesced, VnetHeader};

/// The most super-frames in one packet.
const MAX_PARTS: usize = 4;
/// The longest headers of a packet: Ethernet, IPv4 without options, and TCP with the most options.
const MAX_HEADERS: usize = ETHERNET_HEADER + V4_LEN + 60;

/// A BIG TCP packet: super-frames that follow each other in one TCP stream.
#[derive(Debug)]
pub struct BigPacket<'a> {
    shape: Shape,
    /// The packet's super-frames. The first `count` are in use, and at least one is.
    parts: [Coalesced<'a>; MAX_PARTS],
    count: usize,
}

impl<'a> BigPacket<'a> {
    /// The greatest length of a packet, its Ethernet header included.
    pub const MAX_LEN: usize = MAX_PARTS * MAX_SUPER_FRAME;

    /// Starts a packet with one super-frame. Returns `None` unless that is plain TCP data over IPv4, without a VLAN tag.
    pub fn new(first: Coalesced<'a>) -> Option<Self> {
        let shape = Shape::of(first.header, first.frame)?;
        let fits = shape.layout.version == Version::V4 && shape.layout.network == ETHERNET_HEADER;
        fits.then_some(Self { shape, parts: [first; MAX_PARTS], count: 1 })
    }

    /// Returns the packet's destination MAC and IP address.
    pub fn destination(&self) -> Option<(MacAddr, Ipv4Addr)> {
        let frame = self.parts[0].frame;
        let address = read_u32(frame, ETHERNET_HEADER + 16)?;
        Some((MacAddr::from_bytes(*frame.first_chunk()?), address.into()))
    }

    /// Returns whether both packets have the same addresses and ports.
    pub fn is_same_flow(&self, other: &Self) -> bool {
        is_same_flow(self.parts[0].frame, &self.shape.layout, other.parts[0].frame, &other.shape.layout)
    }

    /// Appends the parts of `next` if they continue the stream and there is room; returns whether it did.
    pub fn append(&mut self, next: &Self) -> bool {
        let continues = next.shape == self.shape
            && self.parts().last().is_some_and(|last| {
                self.shape.ends_with_full_segment(last.frame.len())
                    && self.shape.continues(last.frame, next.parts[0].frame)
            });
        if !continues {
            return false;
        }

        let end = self.count + next.count;
        let Some(free_parts) = self.parts.get_mut(self.count..end) else {
            return false;
        };
        free_parts.copy_from_slice(next.parts());
        self.count = end;
        true
    }

    /// Returns the packet's super-frames, unmodified.
    pub fn parts(&self) -> &[Coalesced<'a>] {
        self.parts.get(..self.count).unwrap_or_default()
    }

    /// Calls `write` with the bytes for a TAP: the [`VnetHeader`], the packet's headers, and each part's payload. Slices
    /// that are left over are empty.
    pub fn write_with<T>(&self, write: impl FnOnce([&[u8]; MAX_PARTS + 2]) -> T) -> T {
        let Shape { layout, size } = self.shape;
        let mut headers = [0; MAX_HEADERS];
        let headers = headers.get_mut(..layout.payload).unwrap_or_default();
        let mut slices = [&[][..]; MAX_PARTS + 2];
        let mut len = layout.payload;
        let mut pushed = 0;
        let flags_offset = layout.transport + TCP_FLAGS;
        for (part, slice) in self.parts().iter().zip(&mut slices[2..]) {
            *slice = part.frame.get(layout.payload..).unwrap_or_default();
            len += slice.len();
            pushed |= part.frame.get(flags_offset).map_or(0, |flags| flags & PSH);
        }

        let first = self.parts[0].frame;
        put(headers, 0, first.get(..layout.payload).unwrap_or_default());
        if let Some(flags) = headers.get_mut(flags_offset) {
            *flags |= pushed;
        }
        let vnet: [u8; VnetHeader::LEN] = finish_super_frame(headers, len, &layout, size).emit();
        slices[0] = &vnet;
        slices[1] = headers;
        write(slices)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::flow::ACK;
    use super::super::testing::{Packet, naive_sum, packet};
    use super::*;

    const SIZE: u16 = 1000;

    /// Returns consecutive packets of the stream that `flow` begins, with these payload lengths.
    fn stream(mut flow: Packet, lens: &[usize]) -> Vec<Packet> {
        let mut packets = Vec::new();
        for &len in lens {
            let payload = (0..len).map(|n| (flow.sequence.wrapping_add(n as u32) % 251) as u8).collect();
            packets.push(Packet { payload, ..flow.clone() });
            flow.sequence = flow.sequence.wrapping_add(len as u32);
            flow.id = flow.id.wrapping_add(len.div_ceil(SIZE.into()) as u16);
        }
        packets
    }

    fn part((header, frame): &(VnetHeader, Vec<u8>)) -> Coalesced<'_> {
        Coalesced { header: *header, frame, frames: 1 }
    }

    /// Joins as many of these packets as possible, and returns their number and the bytes for the TAP.
    fn joined(packets: &[Packet]) -> Option<(usize, Vec<u8>)> {
        let frames: Vec<_> = packets.iter().map(|packet| packet.with_offload(SIZE)).collect();
        let mut big = BigPacket::new(part(&frames[0]))?;
        for frame in &frames[1..] {
            let is_appended = BigPacket::new(part(frame)).is_some_and(|next| big.append(&next));
            if !is_appended {
                break;
            }
        }
        Some((big.parts().len(), big.write_with(|slices| slices.concat())))
    }

    #[test]
    fn a_packet_ends_when_it_is_full_or_after_a_short_segment() {
        for (lens, expected) in [(&[64_000; 5][..], 4), (&[20_000, 20_001, 20_000], 2), (&[20_500, 20_000], 1)] {
            let (count, _) = joined(&stream(Packet::tcp(0), lens)).unwrap();
            assert_eq!(count, expected, "{lens:?}");
        }
    }

    #[test]
    fn only_a_super_frame_that_continues_the_stream_is_appended() {
        let changes: [fn(&mut Packet); 10] = [
            |next| next.sequence = next.sequence.wrapping_add(1000),
            |next| next.ports[1] ^= 1,
            |next| next.id ^= 1,
            |next| next.acknowledged ^= 1,
            |next| next.window ^= 1,
            |next| next.tos ^= 3,
            |next| next.flags |= 1,
            |next| next.tags = 1,
            |next| next.options[4] ^= 1,
            |next| next.options.clear(),
        ];
        for (number, change) in changes.iter().enumerate() {
            let mut packets = stream(Packet::tcp(0), &[40_000; 2]);
            change(&mut packets[1]);
            assert_eq!(joined(&packets).unwrap().0, 1, "change {number}");
        }
        let packets = stream(Packet::tcp(0), &[40_000; 2]);
        let first = packets[0].with_offload(SIZE);
        let smaller = packets[1].with_offload(500);
        let mut big = BigPacket::new(part(&first)).unwrap();
        let smaller = BigPacket::new(part(&smaller)).unwrap();
        assert!(big.is_same_flow(&smaller) && !big.append(&smaller));
        let mac = MacAddr::from_bytes([2, 0, 0, 0, 0, 1]);
        assert_eq!(big.destination(), Some((mac, Ipv4Addr::new(10, 40, 0, 2))));
    }

    proptest! {
        #[test]
        fn a_joined_packet_equals_the_unsplit_packet(
            base in packet(0..1),
            segments in prop::collection::vec(1_usize..=64, 1..=MAX_PARTS),
            pushed in 0..2 * MAX_PARTS,
        ) {
            let base = Packet { flags: ACK, udp: false, ..base };
            let lens: Vec<_> = segments.iter().map(|count| count * usize::from(SIZE)).collect();
            prop_assert_eq!(joined(&stream(base.clone(), &lens[..1])).is_some(), !base.v6 && base.tags == 0);
            let base = Packet { v6: false, tags: 0, ..base };
            let mut packets = stream(base.clone(), &lens);
            let mut flags = ACK;
            if let Some(packet) = packets.get_mut(pushed) {
                packet.flags |= PSH;
                flags = packet.flags;
            }
            let whole = Packet { flags, ..stream(base, &[lens.iter().sum()]).remove(0) };

            let (header, mut frame) = whole.with_offload(SIZE);
            if frame.len() - 14 > 65_535 {
                put(&mut frame, 16, &[0; 2]);
                put(&mut frame, 24, &[0; 2]);
                let checksum = !naive_sum(&frame[14..34]);
                put(&mut frame, 24, &checksum.to_be_bytes());
                let len = (frame.len() as u32 - 34).to_be_bytes();
                let pseudo = naive_sum(&[&frame[26..34], &[0, 6], &len].concat());
                put(&mut frame, 50, &pseudo.to_be_bytes());
            }
            prop_assert_eq!(joined(&packets), Some((lens.len(), [&header.emit()[..], &frame].concat())));
        }
    }
}
