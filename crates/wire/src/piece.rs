//! The position of a fragment within a longer message.

/// The header of a message fragment.
///
/// A parsed one fits its piece: `index < count`, `count ≥ 2`, and the piece is `size` bytes long unless it
/// is the last one, which has at least one byte and at most `size`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FragmentHeader {
    /// Which piece this is, counted from 0.
    pub index: u8,
    /// How many pieces there are.
    pub count: u8,
    /// Bytes of each piece but the last.
    pub size: u16,
    /// The sender's count of split messages; the same in all pieces of one.
    pub number: u32,
}

impl FragmentHeader {
    /// Whether a piece of this length is consistent with the header.
    pub(crate) fn fits(self, len: usize) -> bool {
        let (size, last) = (usize::from(self.size), self.index + 1 == self.count);
        let is_full = len == size && size > 0;
        is_full || (last && (1..size).contains(&len))
    }
}
