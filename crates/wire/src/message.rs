//! The contents of an opened packet: a unicast frame, a flooded frame, a fragment of either, a heartbeat,
//! a probe, a segment of the control connection, or a [bundle] of frames.
//!
//! ```text
//!  unicast    | 1 | u hops | network (3) | source peer (6) | destination peer (6) | frame ... |
//!  flood      | 2 | hops   | network (3) | origin (6)      | number (4)           | frame ... |
//!  heartbeat  | 3 | flags  | stamp (8)                                                        |
//!  fragment   | 4 | index  | count (1) | size (2) | number (4)                    | piece ... |
//!  probe      | 5 | flags  | size (2) | number (4)                                | zeroes    |
//!  super-frame| 6 | hops   | network (3) | source peer (6) | destination peer (6) | size (2) | frame ... |
//!  loss       | 7 |                                                                          |
//!  tunnelled  | 8 | u hops | network (3) | source peer (6) | destination peer (6) | sealed frame ... |
//!  segment    | 9 | flags  | received (8) | offset (8)                            | bytes ... |
//!  bundle     |10 | length (2) | message ... | length (2) | message ... | ...
//! ```
//!
//! `hops` is how many more times the frame may be forwarded; the bit `u` above it says that the frame's
//! checksum is unfinished. A flooded frame is identified by its origin and number, so that each peer
//! delivers and forwards it once, even if views of the topology differ. Frames are borrowed: parsing
//! copies and allocates nothing.
//!
//! A super-frame is a TCP segment of up to 64 KiB with an unfinished checksum, as a kernel hands it to a network card
//! that segments it; `size` is the payload of each frame that it stands for. Only peers that announce support in the
//! handshake accept it.
//!
//! Fragmentation is hop by hop: the fragments with one number, concatenated, form a unicast or flood
//! message that was too long for the path between two neighbours.

pub mod bundle;

use self::bundle::Bundle;
use crate::codec::Reader;
use crate::lane::Lane;
use crate::packet::OVERHEAD;
pub use crate::piece::FragmentHeader;
use crate::{Malformed, Network, PeerName};

/// How many times a frame may be forwarded before it is dropped; no sane underlay needs more.
pub const HOP_LIMIT: u8 = 16;
/// The larger of the two frame headers: the per-frame overhead inside a sealed message.
pub const MAX_FRAME_HEADER: usize = UNICAST_LEN;

/// Bytes before the frame in a unicast message.
pub const UNICAST_LEN: usize = 17;
/// Bytes before the frame in a message with a super-frame.
pub const SUPER_FRAME_LEN: usize = UNICAST_LEN + 2;
/// Bytes before the frame in a flood message.
pub const FLOOD_LEN: usize = 15;
/// Bytes of a heartbeat.
pub const HEARTBEAT_LEN: usize = 10;
/// Bytes before the piece in a fragment.
pub const FRAGMENT_LEN: usize = 9;
/// Bytes of an answer to a probe, and before the padding of a probe.
pub const PROBE_LEN: usize = 8;
/// Bytes before the payload in a segment.
pub const SEGMENT_LEN: usize = 18;

const UNICAST: u8 = 1;
const FLOOD: u8 = 2;
const HEARTBEAT: u8 = 3;
const FRAGMENT: u8 = 4;
const PROBE: u8 = 5;
const SUPER_FRAME: u8 = 6;
const LOSS: u8 = 7;
const TUNNELLED: u8 = 8;
const SEGMENT: u8 = 9;
const BUNDLE: u8 = 10;
/// A message that says [`Message::Loss`].
pub const LOSS_MESSAGE: [u8; 1] = [LOSS];
const FLAG_REPLY: u8 = 1;
const FLAG_TRIAL: u8 = 2;
const FLAG_DETACHED: u8 = 1;
const FLAG_LAST: u8 = 2;
/// The bit above the hops of a unicast header.
const UNFINISHED: u8 = 0x80;
/// The most hops a unicast header can encode.
pub const MAX_HOPS: u8 = 0x7f;

/// One opened message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Message<'a> {
    /// A frame for the containers of one peer.
    Unicast(UnicastHeader, &'a [u8]),
    /// A super-frame for the containers of one peer, and the payload of each frame that it stands for.
    SuperFrame(UnicastHeader, u16, &'a [u8]),
    /// A frame for the containers of one peer, sealed once more so that only that peer can open it.
    Tunnelled(UnicastHeader, &'a [u8]),
    /// A frame for everybody.
    Flood(FloodHeader, &'a [u8]),
    /// Is this path alive?
    Heartbeat(Heartbeat),
    /// A piece of a message that is too long for the path.
    Fragment(FragmentHeader, &'a [u8]),
    /// Does a datagram as long as this one get through?
    Probe(Probe),
    /// Some fragmented packets from the other side arrived incomplete.
    Loss,
    /// Bytes of the control connection, or only their acknowledgement.
    Segment(SegmentHeader, &'a [u8]),
    /// Several unicast, tunnelled or flooded frames.
    Bundle(Bundle<'a>),
}

/// The header of a unicast frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UnicastHeader {
    /// The remaining hop count, at most [`MAX_HOPS`].
    pub hops: u8,
    /// The checksum of the TCP segment or UDP datagram in the frame holds the sum of the pseudo-header only, as
    /// between a kernel and a network card. The seal protects the bytes, so no hop needs to compute the
    /// checksum; the peer that injects the frame tells the kernel.
    pub unfinished: bool,
    /// The network the frame belongs to.
    pub network: Network,
    /// The peer that captured the frame.
    pub source: PeerName,
    /// The peer that shall inject it.
    pub destination: PeerName,
}

/// The header of a flooded frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FloodHeader {
    /// The remaining hop count.
    pub hops: u8,
    /// The network the frame belongs to.
    pub network: Network,
    /// The peer that captured the frame.
    pub origin: PeerName,
    /// The origin's count of flooded frames, in serial arithmetic.
    pub number: u32,
}

/// A request that tests whether the path works, or its reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Heartbeat {
    /// Whether this is a reply, which echoes the request's stamp.
    pub reply: bool,
    /// Whether the requester only tries this path, while its frames take another. Release 0.2.0 cannot read the flag.
    pub trial: bool,
    /// The requester's clock in microseconds; opaque to other peers.
    pub stamp: u64,
}

/// The header of a segment of the control connection. Positions count the bytes of one direction, from the end of its
/// first [`PathOptions`](crate::control::PathOptions).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentHeader {
    /// Whether the sender has left TCP, or the relaying peers, and sends all control bytes in segments.
    pub is_detached: bool,
    /// Whether the sender's router is exiting, so that the connection ends with its transport.
    pub is_last: bool,
    /// How many bytes the sender has received in order.
    pub received: u64,
    /// The position of the segment's first byte.
    pub offset: u64,
}

/// A path MTU probe, padded to the size under test, or its short reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Probe {
    /// Whether this is a reply, which echoes the request's size and number.
    pub reply: bool,
    /// The lane that the request takes; every reply takes the main one.
    pub lane: Lane,
    /// The length in bytes of the whole request datagram.
    pub size: u16,
    /// Chosen by the requester; opaque to other peers.
    pub number: u32,
}

impl UnicastHeader {
    /// The header's bytes for a super-frame that stands for frames of this payload; it follows.
    pub fn emit_super_frame(self, size: u16) -> [u8; SUPER_FRAME_LEN] {
        let mut out = [0; SUPER_FRAME_LEN];
        out[..UNICAST_LEN].copy_from_slice(&self.emit());
        out[0] = SUPER_FRAME;
        out[UNICAST_LEN..].copy_from_slice(&size.to_be_bytes());
        out
    }

    /// The header's bytes for a frame that is sealed for its destination; that follows.
    pub fn emit_tunnelled(self) -> [u8; UNICAST_LEN] {
        let mut out = self.emit();
        out[0] = TUNNELLED;
        out
    }

    /// The header's bytes; the frame follows.
    pub fn emit(self) -> [u8; UNICAST_LEN] {
        let mut out = [0; UNICAST_LEN];
        out[0] = UNICAST;
        out[1] = self.hops.min(MAX_HOPS) | if self.unfinished { UNFINISHED } else { 0 };
        out[2..5].copy_from_slice(&self.network.to_bytes());
        out[5..11].copy_from_slice(&self.source.to_bytes());
        out[11..17].copy_from_slice(&self.destination.to_bytes());
        out
    }
}

impl FloodHeader {
    /// The header's bytes; the frame follows.
    pub fn emit(self) -> [u8; FLOOD_LEN] {
        let mut out = [0; FLOOD_LEN];
        out[0] = FLOOD;
        out[1] = self.hops;
        out[2..5].copy_from_slice(&self.network.to_bytes());
        out[5..11].copy_from_slice(&self.origin.to_bytes());
        out[11..15].copy_from_slice(&self.number.to_be_bytes());
        out
    }
}

impl FragmentHeader {
    /// The header's bytes; the piece follows.
    pub fn emit(self) -> [u8; FRAGMENT_LEN] {
        let mut out = [0; FRAGMENT_LEN];
        out[0] = FRAGMENT;
        out[1] = self.index;
        out[2] = self.count;
        out[3..5].copy_from_slice(&self.size.to_be_bytes());
        out[5..9].copy_from_slice(&self.number.to_be_bytes());
        out
    }
}

impl Probe {
    /// The message's bytes; a request is then padded with zeroes to its size.
    pub fn emit(self) -> [u8; PROBE_LEN] {
        let mut out = [0; PROBE_LEN];
        out[0] = PROBE;
        out[1] = self.lane.number() << 1 | if self.reply { FLAG_REPLY } else { 0 };
        out[2..4].copy_from_slice(&self.size.to_be_bytes());
        out[4..8].copy_from_slice(&self.number.to_be_bytes());
        out
    }

    /// The reply to send; `None` if this is itself a reply.
    pub fn answer(self) -> Option<Self> {
        (!self.reply).then_some(Self { reply: true, ..self })
    }
}

impl Heartbeat {
    /// The reply to send; `None` if this is itself a reply.
    pub fn answer(self) -> Option<Self> {
        (!self.reply).then_some(Self { reply: true, ..self })
    }

    /// The message's bytes.
    pub fn emit(self) -> [u8; HEARTBEAT_LEN] {
        let mut out = [0; HEARTBEAT_LEN];
        out[0] = HEARTBEAT;
        out[1] = if self.reply { FLAG_REPLY } else { 0 } | if self.trial { FLAG_TRIAL } else { 0 };
        out[2..10].copy_from_slice(&self.stamp.to_be_bytes());
        out
    }
}

impl SegmentHeader {
    /// The header's bytes; the payload follows.
    pub fn emit(self) -> [u8; SEGMENT_LEN] {
        let mut out = [0; SEGMENT_LEN];
        out[0] = SEGMENT;
        out[1] = if self.is_detached { FLAG_DETACHED } else { 0 } | if self.is_last { FLAG_LAST } else { 0 };
        out[2..10].copy_from_slice(&self.received.to_be_bytes());
        out[10..18].copy_from_slice(&self.offset.to_be_bytes());
        out
    }
}

impl<'a> Message<'a> {
    /// Reads an opened message.
    ///
    /// # Errors
    /// The kind is unknown, a header is cut short, a heartbeat has bytes behind it, a piece is not as long
    /// as its header says, or a probe is not as long as it says or padded with anything but zeroes.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut r = Reader::new(bytes);
        match r.u8("message kind")? {
            SUPER_FRAME => {
                let header = unicast_header(&mut r)?;
                let size = r.u16("size")?;
                Ok(Self::SuperFrame(header, size, r.rest()))
            }
            LOSS => {
                r.finish("loss")?;
                Ok(Self::Loss)
            }
            HEARTBEAT => heartbeat(r),
            SEGMENT => segment(r),
            FRAGMENT => fragment(r),
            PROBE => probe(bytes.len(), r),
            BUNDLE => Bundle::new_checked(r.rest()).map(Self::Bundle),
            _ => Self::parse_frame(bytes),
        }
    }

    /// Reads a message of one of the kinds that carry a single frame.
    fn parse_frame(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut r = Reader::new(bytes);
        match r.u8("message kind")? {
            UNICAST => Ok(Self::Unicast(unicast_header(&mut r)?, r.rest())),
            TUNNELLED => Ok(Self::Tunnelled(unicast_header(&mut r)?, r.rest())),
            FLOOD => {
                let header = FloodHeader {
                    hops: r.u8("hop limit")?,
                    network: Network::from_bytes(r.array("network")?),
                    origin: r.peer("origin")?,
                    number: r.u32("flood number")?,
                };
                Ok(Self::Flood(header, r.rest()))
            }
            value => Err(Malformed::unknown("message kind", value)),
        }
    }
}

/// What a unicast message and a super-frame have in common.
fn unicast_header(r: &mut Reader<'_>) -> Result<UnicastHeader, Malformed> {
    let hops = r.u8("hop limit")?;
    Ok(UnicastHeader {
        hops: hops & MAX_HOPS,
        unfinished: hops & UNFINISHED != 0,
        network: Network::from_bytes(r.array("network")?),
        source: r.peer("source peer")?,
        destination: r.peer("destination peer")?,
    })
}

fn heartbeat(mut r: Reader<'_>) -> Result<Message<'_>, Malformed> {
    let flags = r.u8("heartbeat flags")?;
    if flags & !(FLAG_REPLY | FLAG_TRIAL) != 0 {
        return Err(Malformed::unknown("heartbeat flags", flags));
    }
    let stamp = r.u64("heartbeat stamp")?;
    r.finish("heartbeat")?;
    Ok(Message::Heartbeat(Heartbeat { reply: flags & FLAG_REPLY != 0, trial: flags & FLAG_TRIAL != 0, stamp }))
}

fn segment(mut r: Reader<'_>) -> Result<Message<'_>, Malformed> {
    let flags = r.u8("segment flags")?;
    if flags & !(FLAG_DETACHED | FLAG_LAST) != 0 {
        return Err(Malformed::unknown("segment flags", flags));
    }
    let header = SegmentHeader {
        is_detached: flags & FLAG_DETACHED != 0,
        is_last: flags & FLAG_LAST != 0,
        received: r.u64("received bytes")?,
        offset: r.u64("segment offset")?,
    };
    Ok(Message::Segment(header, r.rest()))
}

fn fragment(mut r: Reader<'_>) -> Result<Message<'_>, Malformed> {
    let header = FragmentHeader {
        index: r.u8("fragment index")?,
        count: r.u8("fragment count")?,
        size: r.u16("fragment size")?,
        number: r.u32("fragment number")?,
    };
    let piece = r.rest();
    let wrong = |what, value| Err(Malformed::Unknown { what, value });
    if header.count < 2 || header.index >= header.count {
        return wrong("fragment index", header.index.into());
    }
    if header.size == 0 || !header.fits(piece.len()) {
        return wrong("fragment size", header.size.into());
    }
    Ok(Message::Fragment(header, piece))
}

fn probe(len: usize, mut r: Reader<'_>) -> Result<Message<'_>, Malformed> {
    let flags = r.u8("probe flags")?;
    if flags >> 1 >= Lane::COUNT {
        return Err(Malformed::unknown("probe flags", flags));
    }
    let probe = Probe {
        reply: flags & FLAG_REPLY != 0,
        lane: Lane::new(flags >> 1),
        size: r.u16("probe size")?,
        number: r.u32("probe number")?,
    };
    if !probe.reply {
        if len + OVERHEAD != usize::from(probe.size) {
            return Err(Malformed::unknown("probe size", probe.size));
        }
        if let Some(byte) = r.rest().iter().find(|byte| **byte != 0) {
            return Err(Malformed::unknown("probe padding", *byte));
        }
    }
    r.finish("probe")?;
    Ok(Message::Probe(probe))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn peer() -> impl Strategy<Value = PeerName> {
        any::<[u8; 6]>().prop_map(PeerName::from_bytes)
    }

    fn network() -> impl Strategy<Value = Network> {
        any::<[u8; 3]>().prop_map(Network::from_bytes)
    }

    #[test]
    fn a_loss_is_told_in_one_byte() {
        assert_eq!(Message::parse(&LOSS_MESSAGE), Ok(Message::Loss));
        assert!(Message::parse(&[LOSS, 0]).is_err());
    }

    proptest! {
        #[test]
        fn unicast_is_read_back(hops in 0..=MAX_HOPS, unfinished: bool, network in network(), source in peer(), destination in peer(), frame: Vec<u8>) {
            let header = UnicastHeader { hops, unfinished, network, source, destination };
            let bytes = [&header.emit()[..], &frame].concat();
            prop_assert_eq!(Message::parse(&bytes), Ok(Message::Unicast(header, &frame)));
        }

        #[test]
        fn a_super_frame_is_read_back(hops in 0..=MAX_HOPS, network in network(), source in peer(), destination in peer(), size: u16, frame: Vec<u8>) {
            let header = UnicastHeader { hops, unfinished: false, network, source, destination };
            let bytes = [&header.emit_super_frame(size)[..], &frame].concat();
            prop_assert_eq!(Message::parse(&bytes), Ok(Message::SuperFrame(header, size, &frame)));
        }

        #[test]
        fn flood_is_read_back(hops: u8, network in network(), origin in peer(), number: u32, frame: Vec<u8>) {
            let header = FloodHeader { hops, network, origin, number };
            let bytes = [&header.emit()[..], &frame].concat();
            prop_assert_eq!(Message::parse(&bytes), Ok(Message::Flood(header, &frame)));
        }

        #[test]
        fn a_segment_is_read_back(is_detached: bool, is_last: bool, received: u64, offset: u64, payload: Vec<u8>) {
            let header = SegmentHeader { is_detached, is_last, received, offset };
            let bytes = [&header.emit()[..], &payload].concat();
            prop_assert_eq!(Message::parse(&bytes), Ok(Message::Segment(header, &payload)));
        }

        #[test]
        fn heartbeat_is_read_back(reply: bool, trial: bool, stamp: u64) {
            let heartbeat = Heartbeat { reply, trial, stamp };
            let bytes = heartbeat.emit();
            prop_assert_eq!(Message::parse(&bytes), Ok(Message::Heartbeat(heartbeat)));
        }

        #[test]
        fn a_fragment_is_read_back_if_it_fits_its_header(index: u8, count: u8, size in 0_u16..40, number: u32, len in 0_usize..40) {
            let header = FragmentHeader { index, count, size, number };
            let piece = vec![7; len];
            let bytes = [&header.emit()[..], &piece].concat();
            let (least, last) = (1_usize, count > 0 && index == count - 1);
            let fits = count >= 2 && index < count && size > 0
                && if last { (least..=size.into()).contains(&len) } else { len == usize::from(size) };
            let parsed = Message::parse(&bytes);
            prop_assert_eq!(parsed.ok(), fits.then_some(Message::Fragment(header, &piece)));
        }

        #[test]
        fn a_probe_is_read_back_if_it_is_as_long_as_it_says(size in 0_u16..100, len in 0_usize..100, number: u32, lane: u8) {
            let probe = Probe { reply: false, lane: Lane::new(lane), size, number };
            let mut bytes = probe.emit().to_vec();
            bytes.resize(len.max(PROBE_LEN), 0);
            let fits = bytes.len() + OVERHEAD == usize::from(size);
            prop_assert_eq!(Message::parse(&bytes).ok(), fits.then_some(Message::Probe(probe)));
            let answer = probe.answer().unwrap();
            let bytes = answer.emit();
            prop_assert_eq!(Message::parse(&bytes), Ok(Message::Probe(answer)));
            prop_assert_eq!(answer.answer(), None);
        }

        #[test]
        fn any_bytes_parse_without_panic(bytes: Vec<u8>) {
            let _ = Message::parse(&bytes);
        }
    }

    #[test]
    fn a_probe_carries_nothing_but_zeroes_and_its_answer_nothing_at_all() {
        let question = Probe { reply: false, lane: Lane::MAIN, size: 60, number: 1 };
        let mut bytes = question.emit().to_vec();
        bytes.resize(60 - OVERHEAD, 0);
        assert!(Message::parse(&bytes).is_ok());
        bytes[20] = 1;
        assert!(Message::parse(&bytes).is_err());
        let mut answer = question.answer().unwrap().emit().to_vec();
        answer.push(0);
        assert!(Message::parse(&answer).is_err());
    }
}
