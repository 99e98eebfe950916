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
//! A super-frame is a TCP segment of up to 64 KiB with an unfinished checksum, as a kernel hands it to a network
//! interface that segments it; `size` is the payload of each frame that it stands for. Only peers that announce support
//! in the handshake accept it.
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

/// The number of times that a frame may be forwarded before it is dropped; no sane underlay needs more.
pub const HOP_LIMIT: u8 = 16;
/// The larger of the two frame headers: the per-frame overhead inside a sealed message.
pub const MAX_FRAME_HEADER: usize = UNICAST_LEN;

/// The length in bytes of a unicast message's header.
pub const UNICAST_LEN: usize = 17;
/// The length in bytes of a super-frame message's header.
pub const SUPER_FRAME_LEN: usize = UNICAST_LEN + 2;
/// The length in bytes of a flood message's header.
pub const FLOOD_LEN: usize = 15;
/// The length in bytes of a heartbeat message.
pub const HEARTBEAT_LEN: usize = 10;
/// The length in bytes of a fragment's header.
pub const FRAGMENT_LEN: usize = 9;
/// The length in bytes of a probe's reply, and of a probe without its padding.
pub const PROBE_LEN: usize = 8;
/// The length in bytes of a segment's header.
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
/// The encoding of [`Message::Loss`].
pub const LOSS_MESSAGE: [u8; 1] = [LOSS];
const FLAG_REPLY: u8 = 1;
const FLAG_TRIAL: u8 = 2;
const FLAG_LOADED: u8 = 4;
const FLAG_DETACHED: u8 = 1;
const FLAG_LAST: u8 = 2;
/// The flag for an unfinished checksum, in the bit above the hop count of a unicast header.
const UNFINISHED: u8 = 0x80;
/// The most hops a unicast header can encode.
pub const MAX_HOPS: u8 = 0x7f;

/// The contents of a packet after it has been opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Message<'a> {
    /// A frame for the containers of one peer.
    Unicast(UnicastHeader, &'a [u8]),
    /// A super-frame for the containers of one peer, with the payload size of each frame that it stands for.
    SuperFrame(UnicastHeader, u16, &'a [u8]),
    /// A frame for the containers of one peer, sealed once more so that only that peer can open it.
    Tunnelled(UnicastHeader, &'a [u8]),
    /// A frame that is flooded to all peers.
    Flood(FloodHeader, &'a [u8]),
    /// A request that tests whether the path is alive, or its reply.
    Heartbeat(Heartbeat),
    /// A piece of a message that is too long for the path.
    Fragment(FragmentHeader, &'a [u8]),
    /// A request that tests whether a datagram of its length gets through, or its reply.
    Probe(Probe),
    /// A report that some packets which were sent in pieces arrived incomplete.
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
    /// True if the checksum of the frame's TCP segment or UDP datagram covers only the pseudo-header, as between a
    /// kernel and a network interface. The seal protects the bytes, so no hop needs to compute the checksum; the peer
    /// that injects the frame passes this flag to the kernel.
    pub unfinished: bool,
    /// The network the frame belongs to.
    pub network: Network,
    /// The peer that captured the frame.
    pub source: PeerName,
    /// The peer that delivers the frame to its containers.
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
    /// True if this is a reply, which echoes the request's stamp.
    pub reply: bool,
    /// True if the requester only tries this path, while its frames take another.
    pub trial: bool,
    /// True if the replying host moves enough frames to fill a queue.
    pub loaded: bool,
    /// The requester's clock in microseconds; opaque to other peers.
    pub stamp: u64,
}

/// The header of a segment of the control connection. Positions count the bytes of one direction, from the end of its
/// first [`PathOptions`](crate::control::PathOptions).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentHeader {
    /// True if the sender has left TCP, or the relaying peers, and sends all control bytes in segments.
    pub is_detached: bool,
    /// True if the sender's router is exiting, so that the connection ends with its transport.
    pub is_last: bool,
    /// The number of bytes that the sender has received in order.
    pub received: u64,
    /// The position of the segment's first byte.
    pub offset: u64,
}

/// A path MTU probe, padded to the size under test, or its short reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Probe {
    /// True if this is a reply, which echoes the request's size and number.
    pub reply: bool,
    /// The lane that the request takes; every reply takes the main one.
    pub lane: Lane,
    /// The length in bytes of the whole request datagram.
    pub size: u16,
    /// A number that the requester chooses to match the reply; opaque to other peers.
    pub number: u32,
}

impl UnicastHeader {
    /// Encodes the header that precedes a super-frame, whose frames each have `size` bytes of payload.
    pub fn emit_super_frame(self, size: u16) -> [u8; SUPER_FRAME_LEN] {
        let mut out = [0; SUPER_FRAME_LEN];
        out[..UNICAST_LEN].copy_from_slice(&self.emit());
        out[0] = SUPER_FRAME;
        out[UNICAST_LEN..].copy_from_slice(&size.to_be_bytes());
        out
    }

    /// Encodes the header that precedes a tunnelled frame, which is sealed for its destination.
    pub fn emit_tunnelled(self) -> [u8; UNICAST_LEN] {
        let mut out = self.emit();
        out[0] = TUNNELLED;
        out
    }

    /// Encodes the header that precedes a unicast frame.
    pub fn emit(self) -> [u8; UNICAST_LEN] {
        let mut out = [0; UNICAST_LEN];
        out[0] = UNICAST;
        out[1] = self.hops.min(MAX_HOPS) | flag_if(self.unfinished, UNFINISHED);
        out[2..5].copy_from_slice(&self.network.to_bytes());
        out[5..11].copy_from_slice(&self.source.to_bytes());
        out[11..17].copy_from_slice(&self.destination.to_bytes());
        out
    }
}

impl FloodHeader {
    /// Encodes the header that precedes a flooded frame.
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
    /// Encodes the header that precedes a fragment.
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
    /// Encodes the probe. The caller pads a request with zeroes to its size.
    pub fn emit(self) -> [u8; PROBE_LEN] {
        let mut out = [0; PROBE_LEN];
        out[0] = PROBE;
        out[1] = (self.lane.number() << 1) | flag_if(self.reply, FLAG_REPLY);
        out[2..4].copy_from_slice(&self.size.to_be_bytes());
        out[4..8].copy_from_slice(&self.number.to_be_bytes());
        out
    }

    /// Returns the reply to this request, or `None` if this is itself a reply.
    pub fn answer(self) -> Option<Self> {
        if self.reply { None } else { Some(Self { reply: true, ..self }) }
    }
}

impl Heartbeat {
    /// Returns the reply to this request, or `None` if this is itself a reply.
    pub fn answer(self) -> Option<Self> {
        if self.reply { None } else { Some(Self { reply: true, ..self }) }
    }

    /// Encodes the heartbeat.
    pub fn emit(self) -> [u8; HEARTBEAT_LEN] {
        let mut out = [0; HEARTBEAT_LEN];
        out[0] = HEARTBEAT;
        out[1] = flag_if(self.reply, FLAG_REPLY) | flag_if(self.trial, FLAG_TRIAL) | flag_if(self.loaded, FLAG_LOADED);
        out[2..10].copy_from_slice(&self.stamp.to_be_bytes());
        out
    }
}

impl SegmentHeader {
    /// Encodes the header that precedes a segment's payload.
    pub fn emit(self) -> [u8; SEGMENT_LEN] {
        let mut out = [0; SEGMENT_LEN];
        out[0] = SEGMENT;
        out[1] = flag_if(self.is_detached, FLAG_DETACHED) | flag_if(self.is_last, FLAG_LAST);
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
        let mut reader = Reader::new(bytes);
        match reader.u8("message kind")? {
            SUPER_FRAME => {
                let header = read_unicast_header(&mut reader)?;
                let size = reader.u16("size")?;
                Ok(Self::SuperFrame(header, size, reader.rest()))
            }
            LOSS => {
                reader.finish("loss")?;
                Ok(Self::Loss)
            }
            HEARTBEAT => read_heartbeat(reader),
            SEGMENT => read_segment(reader),
            FRAGMENT => read_fragment(reader),
            PROBE => read_probe(bytes.len(), reader),
            BUNDLE => Bundle::new_checked(reader.rest()).map(Self::Bundle),
            _ => Self::parse_frame(bytes),
        }
    }

    /// Reads a message of one of the kinds that carry a single frame.
    fn parse_frame(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        match reader.u8("message kind")? {
            UNICAST => Ok(Self::Unicast(read_unicast_header(&mut reader)?, reader.rest())),
            TUNNELLED => Ok(Self::Tunnelled(read_unicast_header(&mut reader)?, reader.rest())),
            FLOOD => {
                let header = FloodHeader {
                    hops: reader.u8("hop limit")?,
                    network: Network::from_bytes(reader.array("network")?),
                    origin: reader.peer("origin")?,
                    number: reader.u32("flood number")?,
                };
                Ok(Self::Flood(header, reader.rest()))
            }
            value => Err(Malformed::unknown("message kind", value)),
        }
    }
}

const fn flag_if(is_set: bool, flag: u8) -> u8 {
    if is_set { flag } else { 0 }
}

/// Reads the header that unicast, tunnelled and super-frame messages share.
fn read_unicast_header(reader: &mut Reader<'_>) -> Result<UnicastHeader, Malformed> {
    let hops = reader.u8("hop limit")?;
    Ok(UnicastHeader {
        hops: hops & MAX_HOPS,
        unfinished: hops & UNFINISHED != 0,
        network: Network::from_bytes(reader.array("network")?),
        source: reader.peer("source peer")?,
        destination: reader.peer("destination peer")?,
    })
}

fn read_heartbeat(mut reader: Reader<'_>) -> Result<Message<'_>, Malformed> {
    let flags = reader.u8("heartbeat flags")?;
    if flags & !(FLAG_REPLY | FLAG_TRIAL | FLAG_LOADED) != 0 {
        return Err(Malformed::unknown("heartbeat flags", flags));
    }
    let stamp = reader.u64("heartbeat stamp")?;
    reader.finish("heartbeat")?;
    Ok(Message::Heartbeat(Heartbeat {
        reply: flags & FLAG_REPLY != 0,
        trial: flags & FLAG_TRIAL != 0,
        loaded: flags & FLAG_LOADED != 0,
        stamp,
    }))
}

fn read_segment(mut reader: Reader<'_>) -> Result<Message<'_>, Malformed> {
    let flags = reader.u8("segment flags")?;
    if flags & !(FLAG_DETACHED | FLAG_LAST) != 0 {
        return Err(Malformed::unknown("segment flags", flags));
    }
    let header = SegmentHeader {
        is_detached: flags & FLAG_DETACHED != 0,
        is_last: flags & FLAG_LAST != 0,
        received: reader.u64("received bytes")?,
        offset: reader.u64("segment offset")?,
    };
    Ok(Message::Segment(header, reader.rest()))
}

fn read_fragment(mut reader: Reader<'_>) -> Result<Message<'_>, Malformed> {
    let header = FragmentHeader {
        index: reader.u8("fragment index")?,
        count: reader.u8("fragment count")?,
        size: reader.u16("fragment size")?,
        number: reader.u32("fragment number")?,
    };
    let piece = reader.rest();
    if header.count < 2 || header.index >= header.count {
        return Err(Malformed::unknown("fragment index", header.index));
    }
    if header.size == 0 || !header.fits(piece.len()) {
        return Err(Malformed::unknown("fragment size", header.size));
    }
    Ok(Message::Fragment(header, piece))
}

fn read_probe(len: usize, mut reader: Reader<'_>) -> Result<Message<'_>, Malformed> {
    let flags = reader.u8("probe flags")?;
    if flags >> 1 >= Lane::COUNT {
        return Err(Malformed::unknown("probe flags", flags));
    }
    let probe = Probe {
        reply: flags & FLAG_REPLY != 0,
        lane: Lane::new(flags >> 1),
        size: reader.u16("probe size")?,
        number: reader.u32("probe number")?,
    };
    if !probe.reply {
        if len + OVERHEAD != usize::from(probe.size) {
            return Err(Malformed::unknown("probe size", probe.size));
        }
        if let Some(byte) = reader.rest().iter().find(|byte| **byte != 0) {
            return Err(Malformed::unknown("probe padding", *byte));
        }
    }
    reader.finish("probe")?;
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
    fn a_loss_report_is_exactly_one_byte() {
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
        fn heartbeat_is_read_back(reply: bool, trial: bool, loaded: bool, stamp: u64) {
            let heartbeat = Heartbeat { reply, trial, loaded, stamp };
            let bytes = heartbeat.emit();
            prop_assert_eq!(Message::parse(&bytes), Ok(Message::Heartbeat(heartbeat)));
        }

        #[test]
        fn a_fragment_is_read_back_if_it_fits_its_header(index: u8, count: u8, size in 0_u16..40, number: u32, len in 0_usize..40) {
            let header = FragmentHeader { index, count, size, number };
            let piece = vec![7; len];
            let bytes = [&header.emit()[..], &piece].concat();
            let is_last = count > 0 && index == count - 1;
            let fits = count >= 2 && index < count && size > 0
                && if is_last { (1..=usize::from(size)).contains(&len) } else { len == usize::from(size) };
            let parsed = Message::parse(&bytes);
            prop_assert_eq!(parsed.ok(), fits.then_some(Message::Fragment(header, &piece)));
        }

        #[test]
        fn a_probe_is_read_back_only_if_it_has_its_stated_length(size in 0_u16..100, len in 0_usize..100, number: u32, lane: u8) {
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
    fn a_probe_must_be_padded_with_zeroes_and_its_reply_must_not_be_padded() {
        let request = Probe { reply: false, lane: Lane::MAIN, size: 60, number: 1 };
        let mut bytes = request.emit().to_vec();
        bytes.resize(60 - OVERHEAD, 0);
        assert!(Message::parse(&bytes).is_ok());
        bytes[20] = 1;
        assert!(Message::parse(&bytes).is_err());
        let mut answer = request.answer().unwrap().emit().to_vec();
        answer.push(0);
        assert!(Message::parse(&answer).is_err());
    }
}
