//! The framing that the messages of all netlink protocols share.

use std::iter;

use nix::libc;

/// The length of `struct nlmsghdr` in bytes.
pub(crate) const HEADER_LEN: usize = 16;

/// A message from the kernel.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Message<'a> {
    pub(crate) kind: u16,
    pub(crate) flags: u16,
    pub(crate) sequence: u32,
    /// The netlink port id; in a notification, that of the socket that requested the change.
    pub(crate) port: u32,
    pub(crate) payload: &'a [u8],
}

impl<'a> Message<'a> {
    /// Returns the messages in a datagram. The last may be truncated.
    pub(crate) fn all(mut bytes: &'a [u8]) -> impl Iterator<Item = Self> {
        iter::from_fn(move || {
            let length = u32::from_ne_bytes(array(bytes, 0)?) as usize;
            let message = Self {
                kind: u16::from_ne_bytes(array(bytes, 4)?),
                flags: u16::from_ne_bytes(array(bytes, 6)?),
                sequence: u32::from_ne_bytes(array(bytes, 8)?),
                port: u32::from_ne_bytes(array(bytes, 12)?),
                payload: bytes.get(HEADER_LEN..length.min(bytes.len()))?,
            };
            bytes = bytes.get(length.next_multiple_of(4)..).unwrap_or_default();
            Some(message)
        })
    }

    /// Returns the error number of a message that ends a reply, or 0 for success; `None` for any other message.
    pub(crate) fn status(self) -> Option<i32> {
        let is_last = matches!(self.kind.into(), libc::NLMSG_ERROR | libc::NLMSG_DONE);
        is_last.then(|| array(self.payload, 0).map_or(0, i32::from_ne_bytes).saturating_neg())
    }
}

/// Returns the `N` bytes at an offset, if there are that many.
pub(crate) fn array<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}
