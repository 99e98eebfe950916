//! Tests which frames are coalesced, and that segmenting the result gives the same frames again.

use proptest::prelude::*;

use super::super::Segmenter;
use super::super::testing::{Packet, naive_segments, packet};
use super::*;

/// One output of the coalescer: its header, its bytes, and the number of frames in it.
type Output = (VnetHeader, Vec<u8>, usize);

fn coalesced(frames: &[Vec<u8>]) -> Vec<Output> {
    let mut coalescer = Coalescer::new(true);
    let mut out = Vec::new();
    let mut sink = |output: Coalesced<'_>| out.push((output.header, output.frame.to_vec(), output.frames));
    for frame in frames {
        coalescer.push(frame, None, &mut sink);
    }
    coalescer.flush(&mut sink);
    assert!(!coalescer.is_waiting());
    out
}

/// Returns the number of frames in each output of the coalescer.
fn run_lengths(frames: &[Vec<u8>]) -> Vec<usize> {
    coalesced(frames).iter().map(|(_, _, count)| *count).collect()
}

fn segment_again(coalesced: &[Output]) -> Vec<Vec<u8>> {
    let mut frames = Vec::new();
    for (header, frame, count) in coalesced {
        let mut segmenter = Segmenter::new(*header, frame).unwrap();
        assert_eq!(segmenter.frames(), *count);
        while let Some(len) = segmenter.next_len() {
            let mut out = vec![0; len];
            segmenter.write_next(&mut out);
            frames.push(out);
        }
    }
    frames
}

/// Returns the packet's frame with one of [`CHANGES`] changes, after which it must not be coalesced with the frames
/// before it.
fn changed(packet: &Packet, change: usize) -> Vec<u8> {
    let mut packet = packet.clone();
    match change {
        0 => packet.sequence = packet.sequence.wrapping_add(1),
        1 => packet.sequence = packet.sequence.wrapping_sub(1),
        2 => packet.acknowledged ^= 1,
        3 => packet.window ^= 1,
        4 => packet.tos ^= 1,
        5 => packet.ttl ^= 1,
        6 => packet.ports[0] ^= 1,
        7 => packet.ports[3] ^= 1,
        8 => packet.flags |= 0x01,
        9 => packet.flags |= 0x02,
        10 => packet.flags |= 0x04,
        11 => packet.flags |= 0x20,
        12 => packet.flags |= 0x40,
        13 => packet.flags |= 0x80,
        14 => packet.flags = 0,
        15 => packet.options[5] ^= 1,
        16 => packet.options.truncate(8),
        17 => packet.tags = 1,
        18 => packet.payload.push(0),
        19 => packet.payload.clear(),
        20 => packet.flow ^= 1,
        21 => packet.id = packet.id.wrapping_add(2),
        22 => packet.dont_fragment ^= true,
        _ => {}
    }
    let mut frame = packet.frame();
    match change {
        23 => frame[0] ^= 4,
        24 => frame[11] ^= 1,
        // Padding behind the packet, and a payload that does not match its checksum.
        25 => frame.push(0),
        26 => *frame.last_mut().unwrap() ^= 1,
        _ => {}
    }
    frame
}
const CHANGES: usize = 27;

fn next_packet(packet: &Packet, by: usize) -> Packet {
    Packet { id: packet.id.wrapping_add(1), sequence: packet.sequence.wrapping_add(by as u32), ..packet.clone() }
}

#[test]
fn a_frame_that_differs_in_anything_is_not_coalesced() {
    for v6 in [false, true] {
        let first = Packet { v6, ..Packet::tcp(500) };
        let second = next_packet(&first, 500);
        assert_eq!(coalesced(&[first.frame(), second.frame()]).len(), 1);
        for change in 0..CHANGES {
            let v4_only = change == 21 || change == 22;
            let v6_only = change == 20;
            if (v6 && v4_only) || (!v6 && v6_only) {
                continue;
            }
            let frames = [first.frame(), changed(&second, change)];
            let out = coalesced(&frames);
            let unchanged: Vec<_> = out.iter().map(|(_, frame, _)| frame.clone()).collect();
            assert_eq!(unchanged, frames, "change {change}, IPv6 {v6}");
            assert!(out.iter().all(|(header, ..)| *header == VnetHeader::default()));
        }
    }
}

#[test]
fn a_fragment_or_a_packet_with_ip_options_is_not_coalesced() {
    let first = Packet::udp(100);
    let second = next_packet(&first, 0);
    for (at, byte) in [(14, 0x46), (20, 0x20), (20, 0x80), (21, 1), (23, 47)] {
        let frames = [&first, &second].map(|packet| {
            let mut frame = packet.frame();
            frame[at] = byte;
            frame[24..26].fill(0);
            let sum = !super::super::testing::naive_sum(&frame[14..34]);
            frame[24..26].copy_from_slice(&sum.to_be_bytes());
            frame
        });
        assert_eq!(coalesced(&frames).len(), 2, "byte {at}");
    }
}

#[test]
fn frames_with_unfinished_checksums_are_coalesced_only_with_each_other() {
    fn counts(frames: [(&Vec<u8>, Option<PartialChecksum>); 2]) -> Vec<(usize, Option<PartialChecksum>)> {
        let mut coalescer = Coalescer::new(true);
        let mut out = Vec::new();
        let mut sink = |output: Coalesced<'_>| out.push((output.frames, output.header.checksum));
        for (frame, unfinished) in frames {
            coalescer.push(frame, unfinished, &mut sink);
        }
        coalescer.flush(&mut sink);
        out
    }

    let first = Packet::tcp(500);
    let (header, unfinished) = first.with_offload(500);
    let second = next_packet(&first, 500);
    let (_, continued) = second.with_offload(500);
    let at = header.checksum;
    assert_eq!(counts([(&unfinished, at), (&continued, at)]), [(2, at)]);
    assert_eq!(counts([(&unfinished, at), (&second.frame(), None)]), [(1, at), (1, None)]);
    assert_eq!(counts([(&first.frame(), None), (&continued, at)]), [(1, None), (1, at)]);
}

#[test]
fn a_udp_packet_without_checksum_is_not_coalesced() {
    let first = Packet::udp(100);
    let frames = [first.clone(), next_packet(&first, 0)].map(|packet| {
        let mut frame = packet.frame();
        frame[40..42].fill(0);
        frame
    });
    assert_eq!(coalesced(&frames).len(), 2);
}

#[test]
fn udp_is_not_coalesced_if_the_kernel_cannot_segment_it() {
    let first = Packet::udp(100);
    let mut coalescer = Coalescer::new(false);
    let mut count = 0;
    for packet in [first.clone(), next_packet(&first, 0)] {
        coalescer.push(&packet.frame(), None, |_| count += 1);
        assert!(!coalescer.is_waiting());
    }
    assert_eq!(count, 2);
}

#[test]
fn a_pushed_or_short_frame_is_the_last_of_its_run() {
    let first = Packet::tcp(500);
    let pushed = Packet { flags: 0x18, ..next_packet(&first, 500) };
    let third = next_packet(&pushed, 500);
    assert_eq!(run_lengths(&[first.frame(), pushed.frame(), third.frame()]), [2, 1]);
    let mut short = next_packet(&first, 500);
    short.payload.truncate(499);
    let third = next_packet(&short, 499);
    assert_eq!(run_lengths(&[first.frame(), short.frame(), third.frame()]), [2, 1]);
}

#[test]
fn a_constant_ipv4_id_is_coalesced_only_with_dont_fragment() {
    for (dont_fragment, runs) in [(true, 1), (false, 3)] {
        let first = Packet { dont_fragment, ..Packet::tcp(500) };
        let next = |by: u32| Packet { sequence: first.sequence.wrapping_add(by), ..first.clone() };
        let frames = [first.frame(), next(500).frame(), next(1000).frame()];
        assert_eq!(coalesced(&frames).len(), runs);
    }
}

#[test]
fn a_super_frame_stays_within_the_kernels_limits() {
    let packet = Packet { v6: true, ..Packet::tcp(60_000) };
    let mut frames = naive_segments(&packet, 1000);
    let more = Packet { sequence: packet.sequence.wrapping_add(60_000), id: packet.id.wrapping_add(60), ..packet };
    frames.extend(naive_segments(&more, 1000));
    let out = coalesced(&frames);
    assert_eq!(out.len(), 2);
    assert!(out.iter().all(|(_, frame, _)| frame.len() <= MAX_SUPER_FRAME));
    let datagrams = naive_segments(&Packet::udp(6_500), 65);
    assert_eq!(run_lengths(&datagrams), [64, 36]);
    // A frame longer than any super-frame passes.
    let huge = vec![7; 80_000];
    assert_eq!(coalesced(std::slice::from_ref(&huge))[0].1, huge);
}

proptest! {
    #[test]
    fn coalescing_undoes_segmentation(mut packet in packet(100..30_000), size in 500_u16..3000) {
        packet.flags &= 0x18;
        packet.flags |= 0x10;
        let (header, frame) = packet.with_offload(size);
        let frames = naive_segments(&packet, size.into());
        let out = coalesced(&frames);
        prop_assert_eq!(out.len(), 1);
        if frames.len() > 1 {
            prop_assert_eq!(&out[0], &(header, frame.clone(), frames.len()));
        }
        let mut segmenter = Segmenter::new(header, &frame).unwrap();
        prop_assert!(segmenter.leave_unfinished());
        let mut coalescer = Coalescer::new(true);
        let mut whole = Vec::new();
        let mut sink = |output: Coalesced<'_>| whole.push((output.header.checksum, output.frame.to_vec(), output.frames));
        while let Some(len) = segmenter.next_len() {
            let mut part = vec![0; len];
            segmenter.write_next(&mut part);
            coalescer.push(&part, header.checksum, &mut sink);
        }
        coalescer.flush(&mut sink);
        prop_assert_eq!(whole, [(header.checksum, frame, frames.len())]);
        prop_assert!(segment_again(&out) == frames);
    }

    #[test]
    fn segmentation_undoes_coalescing(packets in prop::collection::vec((0_usize..3, 0_usize..60, 0_usize..4, 1_usize..2500), 1..40)) {
        // Three flows, now and then with a change, in any order, in trains of a few frames.
        let mut flows = [Packet::tcp(0), Packet { v6: true, ..Packet::tcp(0) }, Packet::udp(0)];
        flows[1].ports = [9; 4];
        let mut frames = Vec::new();
        for (flow_index, change, count, len) in packets {
            let flow = &mut flows[flow_index];
            let part = Packet { payload: vec![change as u8; len], ..flow.clone() };
            if flow_index == 2 && matches!(change, 15 | 16) {
                continue;
            }
            if change < CHANGES && change != 22 {
                frames.push(changed(&part, change));
                flow.id = flow.id.wrapping_add(1);
            } else {
                for part in naive_segments(&part, 1 + len / (count + 1)) {
                    frames.push(part);
                    flow.id = flow.id.wrapping_add(1);
                }
                flow.sequence = flow.sequence.wrapping_add(len as u32);
            }
        }
        let out = coalesced(&frames);
        for (_, frame, count) in &out {
            prop_assert!(*count == 1 || frame.len() <= MAX_SUPER_FRAME);
        }
        prop_assert!(segment_again(&out) == frames);
    }

    #[test]
    fn any_bytes_pass_unchanged(frames in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..100), 0..10)) {
        let out = coalesced(&frames);
        prop_assert_eq!(out.into_iter().map(|(_, frame, _)| frame).collect::<Vec<_>>(), frames);
    }
}
