//! The framing of netfilter's netlink messages and their attributes.

use std::iter;

use nix::libc;
use weft_rules::nft::Family;

use crate::net::message::{HEADER_LEN, Message, array};

/// The length of `struct nfgenmsg`, which follows the netlink header, in bytes.
const NFGENMSG_LEN: usize = 4;

pub(super) const ACK: u16 = libc::NLM_F_ACK as u16;
pub(super) const DUMP: u16 = libc::NLM_F_DUMP as u16;
pub(super) const CREATE: u16 = libc::NLM_F_CREATE as u16;
pub(super) const APPEND: u16 = libc::NLM_F_APPEND as u16;

/// Returns the netlink message type for one of libc's `NFT_MSG_…` constants.
pub(super) const fn nft(message: libc::c_int) -> u16 {
    ((libc::NFNL_SUBSYS_NFTABLES << 8) | message) as u16
}

/// Returns the kernel's number for a family (`NFPROTO_…`).
pub(super) const fn family_number(family: Family) -> u8 {
    (match family {
        Family::Ip => libc::NFPROTO_IPV4,
        Family::Ip6 => libc::NFPROTO_IPV6,
        Family::Inet => libc::NFPROTO_INET,
        Family::Bridge => libc::NFPROTO_BRIDGE,
    }) as u8
}

/// A buffer of encoded requests, with sequence numbers from 1.
#[derive(Debug, Default)]
pub(super) struct Messages {
    pub(super) bytes: Vec<u8>,
    count: u32,
}

impl Messages {
    /// Appends a request with the attributes that `body` writes.
    pub(super) fn message(&mut self, kind: u16, flags: u16, family: u8, body: impl FnOnce(&mut Writer<'_>)) {
        self.count += 1;
        let start = self.bytes.len();
        self.bytes.extend(header(kind, flags, self.count, [family, 0, 0, 0]));
        body(&mut Writer(&mut self.bytes));
        let length = (self.bytes.len() - start) as u32;
        self.bytes[start..start + 4].copy_from_slice(&length.to_ne_bytes());
    }
}

/// Returns the messages that begin and end a transaction. Their sequence number is 0.
pub(super) fn batch_delimiters() -> [Vec<u8>; 2] {
    let nfgenmsg = [0, 0, 0, libc::NFNL_SUBSYS_NFTABLES as u8];
    [libc::NFNL_MSG_BATCH_BEGIN, libc::NFNL_MSG_BATCH_END].map(|kind| header(kind as u16, 0, 0, nfgenmsg))
}

fn header(kind: u16, flags: u16, sequence: u32, nfgenmsg: [u8; NFGENMSG_LEN]) -> Vec<u8> {
    [
        &((HEADER_LEN + NFGENMSG_LEN) as u32).to_ne_bytes()[..],
        &kind.to_ne_bytes(),
        &(flags | libc::NLM_F_REQUEST as u16).to_ne_bytes(),
        &sequence.to_ne_bytes(),
        &[0; 4],
        &nfgenmsg,
    ]
    .concat()
}

/// Appends netlink attributes to a buffer. Each attribute must stay below 64 KiB.
#[derive(Debug)]
pub(super) struct Writer<'a>(pub(super) &'a mut Vec<u8>);

impl Writer<'_> {
    pub(super) fn bytes(&mut self, kind: u16, value: &[u8]) -> &mut Self {
        self.attribute(kind, |out| out.0.extend_from_slice(value))
    }

    pub(super) fn number(&mut self, kind: u16, value: u32) -> &mut Self {
        self.bytes(kind, &value.to_be_bytes())
    }

    pub(super) fn text(&mut self, kind: u16, value: &str) -> &mut Self {
        self.attribute(kind, |out| out.0.extend(value.bytes().chain([0])))
    }

    pub(super) fn nested(&mut self, kind: u16, body: impl FnOnce(&mut Self)) -> &mut Self {
        self.attribute(kind | libc::NLA_F_NESTED as u16, body)
    }

    /// Appends a nested attribute whose content is already encoded.
    pub(super) fn encoded(&mut self, kind: u16, attributes: &[u8]) -> &mut Self {
        self.bytes(kind | libc::NLA_F_NESTED as u16, attributes)
    }

    fn attribute(&mut self, kind: u16, body: impl FnOnce(&mut Self)) -> &mut Self {
        let start = self.0.len();
        self.0.extend([0, 0]);
        self.0.extend(kind.to_ne_bytes());
        body(self);
        let length = self.0.len() - start;
        self.0[start..start + 2].copy_from_slice(&(length as u16).to_ne_bytes());
        self.0.resize(start + length.next_multiple_of(4), 0);
        self
    }
}

/// The parts of a message that belong to netfilter.
impl<'a> Message<'a> {
    pub(super) fn family(self) -> u8 {
        self.payload.first().copied().unwrap_or_default()
    }

    pub(super) fn attributes(self) -> Attributes<'a> {
        Attributes(self.payload.get(NFGENMSG_LEN..).unwrap_or_default())
    }
}

/// Attributes from the kernel. One that is missing or malformed reads as empty.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Attributes<'a>(pub(super) &'a [u8]);

impl<'a> Attributes<'a> {
    /// Returns each attribute's type and content.
    pub(super) fn iter(self) -> impl Iterator<Item = (u16, Self)> {
        let mut bytes = self.0;
        iter::from_fn(move || {
            let length = usize::from(u16::from_ne_bytes(array(bytes, 0)?));
            let kind = u16::from_ne_bytes(array(bytes, 2)?) & libc::NLA_TYPE_MASK as u16;
            let value = bytes.get(4..length)?;
            bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
            Some((kind, Self(value)))
        })
    }

    pub(super) fn get(self, wanted: u16) -> Self {
        let found = self.iter().find(|(kind, _)| *kind == wanted);
        found.map_or_default(|(_, value)| value)
    }

    pub(super) fn number(self, kind: u16) -> Option<u32> {
        array(self.get(kind).0, 0).map(u32::from_be_bytes)
    }

    pub(super) fn long(self, kind: u16) -> Option<u64> {
        array(self.get(kind).0, 0).map(u64::from_be_bytes)
    }

    pub(super) fn text(self, kind: u16) -> String {
        text(self.get(kind).0)
    }
}

/// Returns the text before the first zero byte.
pub(super) fn text(bytes: &[u8]) -> String {
    let text = bytes.split(|byte| *byte == 0).next().unwrap_or_default();
    String::from_utf8_lossy(text).into_owned()
}
