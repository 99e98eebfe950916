//! Reading and writing of fixed-order binary fields, big-endian.
//!
//! [`Reader`] and [`Writer`] are the basis of this crate's formats and of the messages that other
//! crates send through `Control::Routed`. A `Reader` never reads past its end and never allocates
//! more than the bytes it was given.

use crate::{Malformed, PeerName};

/// A cursor over received bytes; every method says what it was reading when it fails.
#[derive(Debug, Clone)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Creates a reader at the start of `bytes`.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Reads exactly `n` bytes.
    pub fn take(&mut self, n: usize, what: &'static str) -> Result<&'a [u8], Malformed> {
        let (head, rest) = self.rest.split_at_checked(n).ok_or(Malformed::Truncated { what })?;
        self.rest = rest;
        Ok(head)
    }

    /// Reads a fixed-size array.
    pub fn array<const N: usize>(&mut self, what: &'static str) -> Result<[u8; N], Malformed> {
        let (head, rest) = self.rest.split_first_chunk::<N>().ok_or(Malformed::Truncated { what })?;
        self.rest = rest;
        Ok(*head)
    }

    /// Reads one byte.
    pub fn u8(&mut self, what: &'static str) -> Result<u8, Malformed> {
        Ok(u8::from_be_bytes(self.array(what)?))
    }

    /// Reads one byte that must be 0 or 1.
    pub fn bool(&mut self, what: &'static str) -> Result<bool, Malformed> {
        match self.u8(what)? {
            0 => Ok(false),
            1 => Ok(true),
            value => Err(Malformed::unknown(what, value)),
        }
    }

    /// Reads a big-endian `u16`.
    pub fn u16(&mut self, what: &'static str) -> Result<u16, Malformed> {
        Ok(u16::from_be_bytes(self.array(what)?))
    }

    /// Reads a big-endian `u32`.
    pub fn u32(&mut self, what: &'static str) -> Result<u32, Malformed> {
        Ok(u32::from_be_bytes(self.array(what)?))
    }

    /// Reads a big-endian `u64`.
    pub fn u64(&mut self, what: &'static str) -> Result<u64, Malformed> {
        Ok(u64::from_be_bytes(self.array(what)?))
    }

    /// Reads a big-endian `u128`.
    pub fn u128(&mut self, what: &'static str) -> Result<u128, Malformed> {
        Ok(u128::from_be_bytes(self.array(what)?))
    }

    /// Reads a peer's name, six bytes.
    pub fn peer(&mut self, what: &'static str) -> Result<PeerName, Malformed> {
        Ok(PeerName::from_bytes(self.array(what)?))
    }

    /// Reads bytes preceded by their 16-bit length, at most `limit`.
    pub fn bytes16(&mut self, limit: usize, what: &'static str) -> Result<&'a [u8], Malformed> {
        let len = usize::from(self.u16(what)?);
        Malformed::check_len(what, len, limit)?;
        self.take(len, what)
    }

    /// Reads UTF-8 text preceded by its 16-bit length, at most `limit` bytes.
    pub fn text(&mut self, limit: usize, what: &'static str) -> Result<&'a str, Malformed> {
        let bytes = self.bytes16(limit, what)?;
        std::str::from_utf8(bytes).map_err(|_| Malformed::NotText { what })
    }

    /// Reads all remaining bytes.
    pub fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }

    /// Returns the number of unread bytes.
    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    /// Fails if anything is left over after the structure `what`.
    pub fn finish(self, what: &'static str) -> Result<(), Malformed> {
        match self.rest.len() {
            0 => Ok(()),
            extra => Err(Malformed::Trailing { what, extra }),
        }
    }
}

/// Appends fields to a growing buffer, the mirror of [`Reader`].
///
/// The caller must keep lengths within what the reader accepts. Values too long for their length
/// field are truncated, so the output always parses.
#[derive(Debug, Default, Clone)]
pub struct Writer {
    out: Vec<u8>,
}

impl Writer {
    /// Creates an empty writer.
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends bytes as they are.
    pub fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.out.extend_from_slice(bytes);
        self
    }

    /// Appends one byte.
    pub fn u8(&mut self, value: u8) -> &mut Self {
        self.raw(&[value])
    }

    /// Appends one byte, 0 or 1.
    pub fn bool(&mut self, value: bool) -> &mut Self {
        self.u8(value.into())
    }

    /// Appends a big-endian `u16`.
    pub fn u16(&mut self, value: u16) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    /// Appends a big-endian `u32`.
    pub fn u32(&mut self, value: u32) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    /// Appends a big-endian `u64`.
    pub fn u64(&mut self, value: u64) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    /// Appends a big-endian `u128`.
    pub fn u128(&mut self, value: u128) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    /// Appends a peer's name.
    pub fn peer(&mut self, name: PeerName) -> &mut Self {
        self.raw(&name.to_bytes())
    }

    /// Appends bytes with a 16-bit length prefix.
    pub fn bytes16(&mut self, bytes: &[u8]) -> &mut Self {
        let len = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
        self.u16(len).raw(bytes.get(..len.into()).unwrap_or_default())
    }

    /// Appends text with a 16-bit length prefix, truncated at a character boundary if it is too long.
    pub fn text(&mut self, text: &str) -> &mut Self {
        self.bytes16(truncate_text(text, u16::MAX.into()).as_bytes())
    }

    /// Returns the bytes that were written.
    pub fn into_bytes(self) -> Vec<u8> {
        self.out
    }
}

/// Truncates a text to at most `max` bytes, at a character boundary.
pub fn truncate_text(text: &str, max: usize) -> &str {
    &text[..text.floor_char_boundary(max)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_fields_are_read_back_unchanged() {
        let mut writer = Writer::new();
        writer.u8(7).bool(true).u16(300).u32(70_000).u64(1 << 40).u128(9);
        writer.text("name").bytes16(b"").raw(b"tail");
        let bytes = writer.into_bytes();
        let mut reader = Reader::new(&bytes);
        assert_eq!(reader.u8("a"), Ok(7));
        assert_eq!(reader.bool("b"), Ok(true));
        assert_eq!(reader.u16("c"), Ok(300));
        assert_eq!(reader.u32("d"), Ok(70_000));
        assert_eq!(reader.u64("e"), Ok(1 << 40));
        assert_eq!(reader.u128("f"), Ok(9));
        assert_eq!(reader.text(10, "g"), Ok("name"));
        assert_eq!(reader.bytes16(10, "i"), Ok(&b""[..]));
        assert_eq!(reader.remaining(), 4);
        assert_eq!(reader.rest(), b"tail");
        assert_eq!(reader.finish("all"), Ok(()));
    }

    #[test]
    fn a_length_prefix_beyond_the_input_or_the_limit_is_rejected() {
        let mut short = Reader::new(&[0, 9, 1]);
        assert_eq!(short.bytes16(100, "x"), Err(Malformed::Truncated { what: "x" }));
        let mut long = Reader::new(&[0, 3, 1, 2, 3]);
        assert_eq!(long.bytes16(2, "y"), Err(Malformed::TooLong { what: "y", value: 3, limit: 2 }));
    }

    #[test]
    fn overlong_text_is_cut_between_characters() {
        let text = "é".repeat(40_000);
        let mut writer = Writer::new();
        writer.text(&text);
        let bytes = writer.into_bytes();
        let read = Reader::new(&bytes).text(usize::MAX, "t").unwrap().len();
        assert_eq!(read, 65_534);
    }
}
