//! A checksum that hosts compare, and that must therefore be the same in every release.
//!
//! The checksum is SipHash-1-3 with a key of zeros. Earlier releases used the standard library's `DefaultHasher` and
//! `Hash`, which promise neither their algorithm nor their encoding. Both are pinned here as they were on 64-bit,
//! little-endian machines.

use std::hash::Hasher;

use siphasher::sip::SipHasher13;

/// The state of SipHash-1-3 over all that was added so far.
#[derive(Debug)]
pub(crate) struct Checksum(SipHasher13);

impl Checksum {
    pub(crate) fn new() -> Self {
        Self(SipHasher13::new())
    }

    /// Adds a number, or the length of a list.
    pub(crate) fn number(&mut self, number: u64) {
        self.0.write(&number.to_le_bytes());
    }

    /// Adds a string, terminated by a byte that never occurs in UTF-8.
    pub(crate) fn text(&mut self, text: &str) {
        self.0.write(text.as_bytes());
        self.0.write(&[0xff]);
    }

    /// Adds an optional string: a flag for its presence, then the string.
    pub(crate) fn optional_text(&mut self, text: Option<&str>) {
        self.number(u64::from(text.is_some()));
        if let Some(text) = text {
            self.text(text);
        }
    }

    pub(crate) fn finish(self) -> u64 {
        self.0.finish()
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
