//! The position of a fragment within a longer message.

/// The header of a message fragment.
///
/// A parsed header fits its piece: `index < count`, `count ≥ 2`, and the piece is `size` bytes long unless it
/// is the last one, which has at least one byte and at most `size`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FragmentHeader {
    /// The index of this piece, counted from 0.
    pub index: u8,
    /// The number of pieces in the message.
    pub count: u8,
    /// The length in bytes of each piece but the last.
    pub size: u16,
    /// The sender's sequence number for the split message, which all its pieces share.
    pub number: u32,
}

impl FragmentHeader {
    /// Returns whether a piece of this length is consistent with the header.
    pub(crate) fn fits(self, len: usize) -> bool {
        let size = usize::from(self.size);
        let is_last = self.index + 1 == self.count;
        let is_full = len == size && size > 0;
        is_full || (is_last && (1..size).contains(&len))
    }
}
