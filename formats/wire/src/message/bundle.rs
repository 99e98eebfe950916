//! A bundle: several short messages for one neighbour, which share one seal and one datagram.
//!
//! ```text
//!  | 10 | length (2) | message ... | length (2) | message ... | ...
//! ```
//!
//! Invariant: a bundle has at least two messages. Each carries a frame, so bundles do not nest.

use super::{BUNDLE, Message};
use crate::Malformed;
use crate::codec::Reader;

/// The size in bytes of the length field before each message in a bundle.
const LENGTH_LEN: usize = 2;

/// A checked view of a bundle's messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bundle<'a> {
    entries: &'a [u8],
}

impl<'a> Bundle<'a> {
    /// Checks the bytes that follow the message kind.
    pub(super) fn new_checked(entries: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(entries);
        let mut count = 0_u32;
        while reader.remaining() > 0 {
            read_entry(&mut reader)?;
            count += 1;
        }
        if count < 2 {
            return Err(Malformed::unknown("number of bundled messages", count));
        }
        Ok(Self { entries })
    }

    /// Returns the bundled messages, in the order in which they were added.
    pub fn messages(self) -> impl Iterator<Item = Message<'a>> {
        let mut reader = Reader::new(self.entries);
        std::iter::from_fn(move || read_entry(&mut reader).ok())
    }
}

fn read_entry<'a>(reader: &mut Reader<'a>) -> Result<Message<'a>, Malformed> {
    Message::parse_frame(reader.bytes16(usize::MAX, "bundled message")?)
}

/// Collects the messages of one bundle in a buffer that can be used again.
#[derive(Debug)]
pub struct BundleWriter {
    bytes: Vec<u8>,
    count: usize,
}

impl BundleWriter {
    /// Creates an empty writer, which does not allocate again until it holds more than `capacity` bytes.
    pub fn with_capacity(capacity: usize) -> Self {
        let mut bytes = Vec::with_capacity(capacity);
        bytes.push(BUNDLE);
        Self { bytes, count: 0 }
    }

    /// Returns the length that the bundle would have with one more message of `len` bytes.
    pub fn len_with(&self, len: u16) -> usize {
        self.bytes.len() + LENGTH_LEN + usize::from(len)
    }

    /// Adds a message of `len` bytes, which `write` fills in.
    pub fn push(&mut self, len: u16, write: impl FnOnce(&mut [u8])) {
        self.bytes.extend(len.to_be_bytes());
        let start = self.bytes.len();
        self.bytes.resize(start + usize::from(len), 0);
        write(&mut self.bytes[start..]);
        self.count += 1;
    }

    /// Returns the bytes to send: the bundle, or the only message that was added. Returns `None` if the writer is
    /// empty.
    pub fn message(&self) -> Option<&[u8]> {
        match self.count {
            0 => None,
            1 => self.bytes.get(1 + LENGTH_LEN..),
            _ => Some(&self.bytes),
        }
    }

    /// Removes all messages.
    pub fn clear(&mut self) {
        self.bytes.truncate(1);
        self.count = 0;
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::message::{FloodHeader, LOSS_MESSAGE};
    use crate::{Network, PeerName};

    proptest! {
        #[test]
        fn messages_are_read_back_in_order(frames in vec(any::<Vec<u8>>(), 2..20)) {
            let messages: Vec<_> = frames.iter().map(|frame| flood(frame)).collect();
            let bytes = write(&messages);
            let Ok(Message::Bundle(bundle)) = Message::parse(&bytes) else { panic!("{bytes:?} is no bundle") };
            prop_assert!(bundle.messages().eq(messages.iter().map(|message| Message::parse(message).unwrap())));
        }

        #[test]
        fn a_bundle_that_ends_within_a_message_is_refused(frame: Vec<u8>, missing in 1_usize..15) {
            let bytes = write(&[flood(b"first"), flood(b"second"), flood(&frame)]);
            prop_assert!(Message::parse(&bytes[..bytes.len() - missing]).is_err());
        }
    }

    #[test]
    fn a_single_message_is_sent_without_a_bundle_header() {
        assert_eq!(write(&[flood(b"alone")]), flood(b"alone"));
        assert_eq!(BundleWriter::with_capacity(0).message(), None);
    }

    #[test]
    fn a_bundle_of_fewer_than_two_messages_is_refused() {
        let one = [&[BUNDLE, 0, 15][..], &flood(b"")].concat();
        assert!(Message::parse(&one).is_err());
        assert!(Message::parse(&[BUNDLE]).is_err());
    }

    #[test]
    fn only_messages_with_a_frame_can_be_bundled() {
        let inner = write(&[flood(b"a"), flood(b"b")]);
        for other in [inner, LOSS_MESSAGE.to_vec(), Vec::new()] {
            assert!(Message::parse(&write(&[flood(b"a"), other])).is_err());
        }
    }

    fn flood(frame: &[u8]) -> Vec<u8> {
        let header =
            FloodHeader { hops: 1, network: Network::DEFAULT, origin: PeerName::from_bytes([2; 6]), number: 7 };
        [&header.emit()[..], frame].concat()
    }

    fn write(messages: &[Vec<u8>]) -> Vec<u8> {
        let mut writer = BundleWriter::with_capacity(0);
        for message in messages {
            writer.push(message.len().try_into().unwrap(), |buffer| buffer.copy_from_slice(message));
        }
        writer.message().unwrap().to_vec()
    }
}
