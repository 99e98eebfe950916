//! Measures each step of a frame's passage through the router by itself: the decision, the seal, segmenting a
//! super-frame, coalescing frames, fragments. `cargo xtask bench` runs it.
//!
//! The super-frame is about what a container sends in bulk at weft's own MTU: 45 segments of TCP over IPv4.
#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a bench that cannot set itself up has nothing to measure, and has a clock"
)]

use std::sync::LazyLock;
use std::time::Instant;

use divan::counter::BytesCount;
use divan::{Bencher, black_box};
use weft_router::frames::fragment::{Reassembly, Split};
use weft_router::frames::macs::owners::Owners;
use weft_router::frames::macs::table::{Location, MacTable, MacView};
use weft_router::frames::offload::{
    Coalescer, PartialChecksum, SegmentKind, Segmenter, Segments, VnetHeader, checksum_position,
};
use weft_router::frames::session::{RecvSession, SendSession};
use weft_router::frames::switch::{View, decide_captured, decide_unicast};
use weft_wire::control::Suite;
use weft_wire::message::{FragmentHeader, HOP_LIMIT, UNICAST_LEN, UnicastHeader};
use weft_wire::packet::{OVERHEAD, ReceiverIndex};
use weft_wire::{Frame, MacAddr, Network, PeerName};

fn main() {
    divan::main();
}

#[divan::bench]
fn decide_captured_frame(bencher: Bencher<'_, '_>) {
    let macs = macs();
    let (_, frame) = super_frame();
    bencher.bench_local(|| {
        let frame = Frame::new_checked(black_box(&frame)).unwrap();
        decide_captured(&frame, Network::DEFAULT, &view(&macs))
    });
}

#[divan::bench]
fn decide_received_frame(bencher: Bencher<'_, '_>) {
    let macs = macs();
    let (_, frame) = super_frame();
    let header =
        UnicastHeader { hops: HOP_LIMIT, unfinished: true, network: Network::DEFAULT, source: PEER, destination: US };
    bencher.bench_local(|| {
        let frame = Frame::new_checked(black_box(&frame)).unwrap();
        decide_unicast(black_box(&header), &frame, &view(&macs))
    });
}

#[divan::bench(args = LENGTHS)]
fn seal_aes(bencher: Bencher<'_, '_>, len: usize) {
    seal(bencher, len, Suite::Aes256Gcm);
}

#[divan::bench(args = LENGTHS)]
fn seal_chacha(bencher: Bencher<'_, '_>, len: usize) {
    seal(bencher, len, Suite::ChaCha20Poly1305);
}

#[divan::bench(args = LENGTHS)]
fn seal_aegis(bencher: Bencher<'_, '_>, len: usize) {
    seal(bencher, len, Suite::Aegis256);
}

#[divan::bench(args = LENGTHS)]
fn open_aegis(bencher: Bencher<'_, '_>, len: usize) {
    open(bencher, len, Suite::Aegis256);
}

#[divan::bench(args = LENGTHS)]
fn open_aes(bencher: Bencher<'_, '_>, len: usize) {
    open(bencher, len, Suite::Aes256Gcm);
}

#[divan::bench(args = LENGTHS)]
fn open_chacha(bencher: Bencher<'_, '_>, len: usize) {
    open(bencher, len, Suite::ChaCha20Poly1305);
}

/// Segments a super-frame and leaves the checksums to the receiver's kernel, as between two peers.
#[divan::bench]
fn segment_unfinished(bencher: Bencher<'_, '_>) {
    segment(bencher, true);
}

/// Segments a super-frame and computes every checksum, as for flooded frames.
#[divan::bench]
fn segment_with_checksums(bencher: Bencher<'_, '_>) {
    segment(bencher, false);
}

#[divan::bench]
fn coalesce_unfinished(bencher: Bencher<'_, '_>) {
    coalesce(bencher, true);
}

#[divan::bench]
fn coalesce_with_checksums(bencher: Bencher<'_, '_>) {
    coalesce(bencher, false);
}

/// Splits a full frame into two pieces and reassembles it.
#[divan::bench]
fn fragment_and_reassemble(bencher: Bencher<'_, '_>) {
    let message = vec![7; UNICAST_LEN + FRAME];
    let now = Instant::now();
    let mut reassembly = Reassembly::new(now);
    let mut number = 0_u32;
    bencher.counter(BytesCount::new(message.len())).bench_local(|| {
        number = number.wrapping_add(1);
        let split = Split::new(message.len(), 1000).unwrap();
        let mut whole = 0;
        for (header, range) in split.pieces(number) {
            let header: FragmentHeader = black_box(header);
            let joined = reassembly.push(header, &message[range], now).unwrap();
            whole += joined.map_or(0, |whole| whole.len());
        }
        assert_eq!(whole, message.len());
    });
}

fn seal(bencher: Bencher<'_, '_>, len: usize, suite: Suite) {
    let session = SendSession::new(suite, &[7; 32], ReceiverIndex(1));
    let mut datagram = vec![0; len + OVERHEAD];
    bencher.counter(BytesCount::new(len)).bench_local(|| session.seal(black_box(&mut datagram)).unwrap());
}

/// Measures opening packets. A packet opens only once, so each round gets its own; sealing it is not measured.
fn open(bencher: Bencher<'_, '_>, len: usize, suite: Suite) {
    let send = SendSession::new(suite, &[7; 32], ReceiverIndex(1));
    let mut receive = RecvSession::new(suite, &[7; 32]);
    bencher
        .counter(BytesCount::new(len))
        .with_inputs(|| {
            let mut datagram = vec![0; len + OVERHEAD];
            send.seal(&mut datagram).unwrap();
            datagram
        })
        .bench_local_refs(|datagram| receive.open(black_box(datagram)).unwrap().len());
}

fn segment(bencher: Bencher<'_, '_>, unfinished: bool) {
    let (header, frame) = super_frame();
    let mut out = vec![0; 2048];
    bencher.counter(BytesCount::new(frame.len())).bench_local(|| {
        let mut segmenter = Segmenter::new(header, black_box(&frame)).unwrap();
        assert_eq!(unfinished && segmenter.leave_unfinished(), unfinished);
        while let Some(len) = segmenter.next_len() {
            segmenter.write_next(black_box(&mut out[..len]));
        }
    });
}

fn coalesce(bencher: Bencher<'_, '_>, unfinished: bool) {
    let (header, frame) = super_frame();
    let mut segmenter = Segmenter::new(header, &frame).unwrap();
    let checksum =
        if unfinished && segmenter.leave_unfinished() { Some(checksum_position(&frame).unwrap()) } else { None };
    let mut frames = Vec::new();
    while let Some(len) = segmenter.next_len() {
        frames.push(vec![0; len]);
        segmenter.write_next(frames.last_mut().unwrap());
    }
    let mut coalescer = Coalescer::new(true);
    bencher.counter(BytesCount::new(frame.len())).bench_local(|| {
        let mut coalesced = 0;
        for frame in &frames {
            coalescer.push(black_box(frame), checksum, |output| coalesced += output.frames);
        }
        coalescer.flush(|output| coalesced += output.frames);
        assert_eq!(coalesced, frames.len());
    });
}

/// The lengths of a message with the smallest frame, and of one with the longest frame at weft's own MTU.
const LENGTHS: [usize; 2] = [UNICAST_LEN + 60, UNICAST_LEN + FRAME];
/// The length of a full frame: the Ethernet header and weft's own MTU.
const FRAME: usize = 14 + 1376;
const SEGMENT: usize = FRAME - HEADERS;
const SEGMENTS: usize = 45;
/// The length of the headers of Ethernet, IPv4, and TCP with time stamps.
const HEADERS: usize = TRANSPORT + 32;
const TRANSPORT: usize = 14 + 20;

const US: PeerName = PeerName::from_bytes([2, 0, 0, 0, 0, 1]);
const PEER: PeerName = PeerName::from_bytes([2, 0, 0, 0, 0, 2]);

/// Builds a TCP super-frame as the kernel hands it over.
fn super_frame() -> (VnetHeader, Vec<u8>) {
    let mut frame = vec![2, 0, 0, 0, 1, 2, 2, 0, 0, 0, 1, 1, 8, 0];
    let packet = HEADERS - 14 + SEGMENTS * SEGMENT;
    let [high, low] = u16::try_from(packet).unwrap().to_be_bytes();
    frame.extend([0x45, 0, high, low, 0, 1, 0x40, 0, 64, 6, 0, 0]);
    frame.extend([10, 32, 0, 1, 10, 32, 0, 2]);
    // Ports, sequence number, acknowledgement; data offset, ACK, window, checksum; time stamps.
    frame.extend([0x80, 1, 0x14, 0x51, 0, 0, 0, 1, 0, 0, 0, 1]);
    let pseudo = [0x0a20, 1, 0x0a20, 2, 6, packet - 20];
    let sum: usize = pseudo.iter().sum();
    let [s0, s1] = u16::try_from(sum % 0xffff).unwrap().to_be_bytes();
    frame.extend([0x80, 0x10, 1, 0xf6, s0, s1, 0, 0]);
    frame.extend([1, 1, 8, 10, 1, 2, 3, 4, 5, 6, 7, 8]);
    assert_eq!(frame.len(), HEADERS);
    frame.extend((0..SEGMENTS * SEGMENT).map(|n| (n * 7 / 3) as u8));
    let header = VnetHeader {
        checksum: Some(PartialChecksum { start: TRANSPORT as u16, offset: 16 }),
        segments: Some(Segments { kind: SegmentKind::Tcp4, headers: HEADERS as u16, size: SEGMENT as u16 }),
    };
    (header, frame)
}

/// Builds the MAC table of a mesh with a thousand containers; the destination of [`super_frame`] is with a peer.
fn macs() -> MacView {
    let now = Instant::now();
    let mut table = MacTable::default();
    for n in 0..1000_u16 {
        let [high, low] = n.to_be_bytes();
        let mac = MacAddr::from_bytes([2, 0, 0, 1, high, low]);
        table.learn(Network::DEFAULT, mac, Location::Local, now);
    }
    let mac = MacAddr::from_bytes([2, 0, 0, 0, 1, 2]);
    table.learn(Network::DEFAULT, mac, Location::Peer(PEER), now);
    table.view()
}

fn view(macs: &MacView) -> View<'_> {
    static OWNERS: LazyLock<Owners> = LazyLock::new(Owners::default);
    View { us: US, macs, owners: &OWNERS, dns: [169, 254, 67, 83].into(), conflicts: &[] }
}
