//! The fast datapath between two peers: its control messages and probes.
//!
//! Over the control connection each peer announces whether its kernel accepts VXLAN frames
//! ([`FastDatapathMessage::Open`]). Whether the path carries them is probed through the VXLAN itself, by frames as
//! long as the network's MTU allows ([`VxlanProbe`]); each is acknowledged over the control connection.
//!
//! ```text
//!  0                  6                  12      14
//! | receiver's bridge | sender's bridge   | 88 B5 |                       Ethernet
//! | "weft" (4) | sender (6) | number (8) | tag (32)  | zeroes ...         up to the MTU
//! ```
//!
//! The tag is an HMAC-SHA256 with a key that the receiver chose, over the fields before it and the length of the
//! frame.

use std::fmt;

use crate::codec::{Reader, Writer, cut};
use crate::frame::ETHERNET_HEADER;
use crate::{Malformed, PeerName};

/// The ethertype of probes: IEEE 802's first one for local experiments.
pub const PROBE_ETHERTYPE: u16 = 0x88b5;
/// Bytes of a probe's tag.
pub const TAG_LEN: usize = 32;

const MAGIC: [u8; 4] = *b"weft";
const MAX_TEXT: usize = 512;

/// A fast datapath message on a control connection.
#[derive(Clone, PartialEq, Eq)]
pub enum FastDatapathMessage {
    /// The sender's kernel accepts frames from the receiver's address.
    Open {
        /// The UDP port its VXLAN listens on.
        port: u16,
        /// The key that authenticates probes to it.
        key: [u8; 32],
    },
    /// The sender's kernel accepts no frames; holds a human-readable reason.
    Closed(String),
    /// The probe of this number arrived.
    ProbeAck(u64),
}

const OPEN: u8 = 1;
const CLOSED: u8 = 2;
const PROBE_ACK: u8 = 3;

impl FastDatapathMessage {
    /// Appends the fields.
    pub(crate) fn write(&self, w: &mut Writer) {
        match self {
            Self::Open { port, key } => w.u8(OPEN).u16(*port).raw(key),
            Self::Closed(why) => w.u8(CLOSED).text(cut(why, MAX_TEXT)),
            Self::ProbeAck(number) => w.u8(PROBE_ACK).u64(*number),
        };
    }

    /// Reads the fields; control characters in a text are left out.
    ///
    /// # Errors
    /// A field is cut short, too long or unknown.
    pub(crate) fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        match r.u8("fast datapath message")? {
            OPEN => Ok(Self::Open { port: r.u16("VXLAN port")?, key: r.array("probe key")? }),
            CLOSED => {
                let why = r.text(MAX_TEXT, "fast datapath refusal")?;
                Ok(Self::Closed(why.chars().filter(|c| !c.is_control()).collect()))
            }
            PROBE_ACK => Ok(Self::ProbeAck(r.u64("probe number")?)),
            value => Err(Malformed::unknown("fast datapath message", value)),
        }
    }
}

impl fmt::Debug for FastDatapathMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Open { port, .. } => f.debug_struct("Open").field("port", port).finish_non_exhaustive(),
            Self::Closed(why) => f.debug_tuple("Closed").field(why).finish(),
            Self::ProbeAck(number) => f.debug_tuple("ProbeAck").field(number).finish(),
        }
    }
}

/// A frame that shows whether frames of its length get through the VXLAN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VxlanProbe {
    /// Who sends it.
    pub sender: PeerName,
    /// Its number; those to one receiver count up.
    pub number: u64,
    /// Bytes of the whole frame.
    pub len: u16,
}

impl VxlanProbe {
    /// The longest probe of a network with this MTU.
    pub fn len_for(mtu: u16) -> u16 {
        mtu.saturating_add(ETHERNET_HEADER as u16)
    }

    /// The bytes that the tag authenticates.
    pub fn signed(self) -> Vec<u8> {
        let mut w = Writer::new();
        w.raw(&MAGIC).peer(self.sender).u64(self.number).u16(self.len);
        w.into_bytes()
    }

    /// Builds the frame. If `len` is too small for the fields, the frame is longer than `len` and
    /// receivers reject it.
    pub fn emit(self, receiver: PeerName, tag: [u8; TAG_LEN]) -> Vec<u8> {
        let mut w = Writer::new();
        w.peer(receiver).peer(self.sender).u16(PROBE_ETHERTYPE);
        w.raw(&MAGIC).peer(self.sender).u64(self.number).raw(&tag);
        let mut frame = w.into_bytes();
        frame.resize(frame.len().max(self.len.into()), 0);
        frame
    }

    /// Parses a received frame into the probe and its tag.
    ///
    /// # Errors
    /// The frame is not a probe, or is truncated.
    pub fn parse(frame: &[u8]) -> Result<(Self, [u8; TAG_LEN]), Malformed> {
        let mut r = Reader::new(frame);
        let _macs = r.take(ETHERNET_HEADER - 2, "Ethernet header")?;
        let ethertype = r.u16("Ethernet header")?;
        let magic: [u8; 4] = r.array("magic")?;
        if ethertype != PROBE_ETHERTYPE || magic != MAGIC {
            return Err(Malformed::unknown("probe", ethertype));
        }
        let probe = Self {
            sender: r.peer("sender")?,
            number: r.u64("probe number")?,
            len: u16::try_from(frame.len()).unwrap_or(u16::MAX),
        };
        Ok((probe, r.array("tag")?))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SAMPLE: VxlanProbe = VxlanProbe { sender: PeerName::from_bytes([2, 0, 0, 0, 0, 1]), number: 7, len: 1390 };
    const RECEIVER: PeerName = PeerName::from_bytes([2, 0, 0, 0, 0, 2]);

    #[test]
    fn a_probe_is_as_long_as_it_says_and_is_read_back() {
        assert_eq!(VxlanProbe::len_for(1376), 1390);
        let frame = SAMPLE.emit(RECEIVER, [9; TAG_LEN]);
        assert_eq!(frame.len(), 1390);
        assert_eq!(frame[..6], [2, 0, 0, 0, 0, 2]);
        assert_eq!(frame[12..14], [0x88, 0xb5]);
        assert_eq!(VxlanProbe::parse(&frame), Ok((SAMPLE, [9; TAG_LEN])));
    }

    #[test]
    fn a_probe_that_was_cut_or_padded_on_its_way_is_another_one() {
        let frame = SAMPLE.emit(RECEIVER, [9; TAG_LEN]);
        let (cut, _) = VxlanProbe::parse(&frame[..1000]).unwrap();
        assert_ne!(cut.signed(), SAMPLE.signed());
        assert!(VxlanProbe::parse(&frame[..ETHERNET_HEADER + 18 + TAG_LEN - 1]).is_err());
    }

    #[test]
    fn keys_do_not_show_and_long_words_are_cut() {
        let open = FastDatapathMessage::Open { port: 6784, key: [0xab; 32] };
        assert!(!format!("{open:?}").contains("171"));
        let mut w = Writer::new();
        FastDatapathMessage::Closed("é".repeat(400)).write(&mut w);
        let bytes = w.into_bytes();
        let read = FastDatapathMessage::read(&mut Reader::new(&bytes)).unwrap();
        assert_eq!(read, FastDatapathMessage::Closed("é".repeat(256)));
    }

    proptest! {
        #[test]
        fn any_bytes_parse_without_panic(bytes: Vec<u8>) {
            let _ = VxlanProbe::parse(&bytes);
            let _ = FastDatapathMessage::read(&mut Reader::new(&bytes));
        }
    }
}
