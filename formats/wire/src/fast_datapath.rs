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

use crate::codec::{Reader, Writer, truncate_text};
use crate::frame::ETHERNET_HEADER;
use crate::{Malformed, PeerName};

/// The ethertype of probes: IEEE 802's first one for local experiments.
pub const PROBE_ETHERTYPE: u16 = 0x88b5;
/// The length of a probe's authentication tag, in bytes.
pub const TAG_LEN: usize = 32;

const MAGIC: [u8; 4] = *b"weft";
const MAX_TEXT: usize = 512;

/// A fast datapath message on a control connection.
#[derive(Clone, PartialEq, Eq)]
pub enum FastDatapathMessage {
    /// The sender's kernel accepts frames from the receiver's address.
    Open {
        /// The UDP port that the sender's VXLAN device listens on.
        port: u16,
        /// The key that authenticates probes to the sender.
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
    /// Appends the message's encoding to a writer.
    pub(crate) fn write(&self, writer: &mut Writer) {
        match self {
            Self::Open { port, key } => writer.u8(OPEN).u16(*port).raw(key),
            Self::Closed(reason) => writer.u8(CLOSED).text(truncate_text(reason, MAX_TEXT)),
            Self::ProbeAck(number) => writer.u8(PROBE_ACK).u64(*number),
        };
    }

    /// Reads a message, and removes control characters from its text.
    ///
    /// # Errors
    /// A field is cut short, too long or unknown.
    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        match reader.u8("fast datapath message")? {
            OPEN => Ok(Self::Open { port: reader.u16("VXLAN port")?, key: reader.array("probe key")? }),
            CLOSED => {
                let reason = reader.text(MAX_TEXT, "fast datapath refusal")?;
                Ok(Self::Closed(reason.chars().filter(|c| !c.is_control()).collect()))
            }
            PROBE_ACK => Ok(Self::ProbeAck(reader.u64("probe number")?)),
            value => Err(Malformed::unknown("fast datapath message", value)),
        }
    }
}

impl fmt::Debug for FastDatapathMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Open { port, .. } => f.debug_struct("Open").field("port", port).finish_non_exhaustive(),
            Self::Closed(reason) => f.debug_tuple("Closed").field(reason).finish(),
            Self::ProbeAck(number) => f.debug_tuple("ProbeAck").field(number).finish(),
        }
    }
}

/// A frame that shows whether frames of its length get through the VXLAN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VxlanProbe {
    /// The peer that sends the probe.
    pub sender: PeerName,
    /// The probe's sequence number, which increases with each probe to the same receiver.
    pub number: u64,
    /// The length of the whole frame, in bytes.
    pub len: u16,
}

impl VxlanProbe {
    /// Returns the length of the longest probe in a network with this MTU.
    pub fn len_for(mtu: u16) -> u16 {
        mtu.saturating_add(ETHERNET_HEADER as u16)
    }

    /// Returns the bytes that the tag authenticates.
    pub fn signed(self) -> Vec<u8> {
        let mut writer = Writer::new();
        writer.raw(&MAGIC).peer(self.sender).u64(self.number).u16(self.len);
        writer.into_bytes()
    }

    /// Builds the frame. If `len` is too small for the fields, the frame is longer than `len` and
    /// receivers reject it.
    pub fn emit(self, receiver: PeerName, tag: [u8; TAG_LEN]) -> Vec<u8> {
        let mut writer = Writer::new();
        writer.peer(receiver).peer(self.sender).u16(PROBE_ETHERTYPE);
        writer.raw(&MAGIC).peer(self.sender).u64(self.number).raw(&tag);
        let mut frame = writer.into_bytes();
        frame.resize(frame.len().max(self.len.into()), 0);
        frame
    }

    /// Parses a received frame into the probe and its tag.
    ///
    /// # Errors
    /// The frame is not a probe, or is truncated.
    pub fn parse(frame: &[u8]) -> Result<(Self, [u8; TAG_LEN]), Malformed> {
        let mut reader = Reader::new(frame);
        let _macs = reader.take(ETHERNET_HEADER - 2, "Ethernet header")?;
        let ethertype = reader.u16("Ethernet header")?;
        let magic: [u8; 4] = reader.array("magic")?;
        if ethertype != PROBE_ETHERTYPE || magic != MAGIC {
            return Err(Malformed::unknown("probe", ethertype));
        }
        let probe = Self {
            sender: reader.peer("sender")?,
            number: reader.u64("probe number")?,
            len: u16::try_from(frame.len()).unwrap_or(u16::MAX),
        };
        Ok((probe, reader.array("tag")?))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SAMPLE: VxlanProbe = VxlanProbe { sender: PeerName::from_bytes([2, 0, 0, 0, 0, 1]), number: 7, len: 1390 };
    const RECEIVER: PeerName = PeerName::from_bytes([2, 0, 0, 0, 0, 2]);

    #[test]
    fn a_probe_has_its_stated_length_and_is_read_back() {
        assert_eq!(VxlanProbe::len_for(1376), 1390);
        let frame = SAMPLE.emit(RECEIVER, [9; TAG_LEN]);
        assert_eq!(frame.len(), 1390);
        assert_eq!(frame[..6], [2, 0, 0, 0, 0, 2]);
        assert_eq!(frame[12..14], [0x88, 0xb5]);
        assert_eq!(VxlanProbe::parse(&frame), Ok((SAMPLE, [9; TAG_LEN])));
    }

    #[test]
    fn truncating_a_probe_changes_its_signed_bytes() {
        let frame = SAMPLE.emit(RECEIVER, [9; TAG_LEN]);
        let (cut, _) = VxlanProbe::parse(&frame[..1000]).unwrap();
        assert_ne!(cut.signed(), SAMPLE.signed());
        assert!(VxlanProbe::parse(&frame[..ETHERNET_HEADER + 18 + TAG_LEN - 1]).is_err());
    }

    #[test]
    fn debug_output_hides_the_key_and_a_long_reason_is_truncated() {
        let open = FastDatapathMessage::Open { port: 6784, key: [0xab; 32] };
        assert!(!format!("{open:?}").contains("171"));
        let mut writer = Writer::new();
        FastDatapathMessage::Closed("é".repeat(400)).write(&mut writer);
        let bytes = writer.into_bytes();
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
