//! A checksum that hosts compare, and that must therefore be the same in every release.
//!
//! The checksum is SipHash-1-3 with a key of zeros. Earlier releases used the standard library's `DefaultHasher` and
//! `Hash`, which promise neither their algorithm nor their encoding. Both are pinned here as they were on 64-bit,
//! little-endian machines.

/// The state of SipHash-1-3 over all that was added so far.
#[derive(Debug)]
pub(crate) struct Checksum {
    state: [u64; 4],
    /// The bytes that do not yet fill a word, in little-endian order.
    tail: u64,
    length: u64,
}

impl Checksum {
    pub(crate) fn new() -> Self {
        let state = [*b"somepseu", *b"dorandom", *b"lygenera", *b"tedbytes"].map(u64::from_be_bytes);
        Self { state, tail: 0, length: 0 }
    }

    /// Adds a number, or the length of a list.
    pub(crate) fn number(&mut self, number: u64) {
        self.bytes(&number.to_le_bytes());
    }

    /// Adds a string, terminated by a byte that never occurs in UTF-8.
    pub(crate) fn text(&mut self, text: &str) {
        self.bytes(text.as_bytes());
        self.bytes(&[0xff]);
    }

    /// Adds an optional string: a flag for its presence, then the string.
    pub(crate) fn optional_text(&mut self, text: Option<&str>) {
        self.number(u64::from(text.is_some()));
        if let Some(text) = text {
            self.text(text);
        }
    }

    pub(crate) fn finish(mut self) -> u64 {
        self.compress(self.tail | (self.length << 56));
        self.state[2] ^= 0xff;
        for _ in 0..3 {
            self.round();
        }
        self.state.into_iter().fold(0, |all, word| all ^ word)
    }

    fn bytes(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.tail |= u64::from(*byte) << (8 * (self.length % 8));
            self.length += 1;
            if self.length % 8 == 0 {
                let word = std::mem::take(&mut self.tail);
                self.compress(word);
            }
        }
    }

    fn compress(&mut self, word: u64) {
        self.state[3] ^= word;
        self.round();
        self.state[0] ^= word;
    }

    fn round(&mut self) {
        let [mut v0, mut v1, mut v2, mut v3] = self.state;
        v0 = v0.wrapping_add(v1);
        v1 = v1.rotate_left(13) ^ v0;
        v2 = v2.wrapping_add(v3);
        v3 = v3.rotate_left(16) ^ v2;
        v0 = v0.rotate_left(32).wrapping_add(v3);
        v3 = v3.rotate_left(21) ^ v0;
        v2 = v2.wrapping_add(v1);
        v1 = v1.rotate_left(17) ^ v2;
        self.state = [v0, v1, v2.rotate_left(32), v3];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected values are the hashes that `DefaultHasher` of Rust 1.95 gives the same tuples and set.
    #[test]
    fn checksums_match_those_of_earlier_releases() {
        assert_eq!(Checksum::new().finish(), 0xd1fb_a762_150c_532c);

        let mut checksum = Checksum::new();
        let revisions = [("policy", "default/web", 1_700_000_000, Some(r#"{"a":1}"#)), ("service", "db", 7, None)];
        for (kind, id, since, manifest) in revisions {
            checksum.text(kind);
            checksum.text(id);
            checksum.number(since);
            checksum.optional_text(manifest);
        }
        checksum.number(1);
        checksum.text("10.32.0.0/12 abc");
        assert_eq!(checksum.finish(), 0x96df_1e01_f7b0_421c);
    }
}
