//! The internet checksum (RFC 1071): a sum of 16-bit words in ones' complement.
//!
//! Sums are kept wide and in the byte order of the machine, which ones' complement allows, and folded at
//! the end. Summing is most of what segmenting and coalescing cost, so it is written for the compiler to make
//! vector instructions of it.

/// A running sum. Each part added must begin at an even offset in the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Sum(u64);

impl Sum {
    /// Adds bytes. If their number is odd they must be the last.
    pub(super) fn add_bytes(self, bytes: &[u8]) -> Self {
        let mut lanes = [0_u64; 8];
        let (blocks, rest) = bytes.as_chunks::<32>();
        for block in blocks {
            for (lane, word) in lanes.iter_mut().zip(block.as_chunks().0) {
                *lane += u64::from(u32::from_ne_bytes(*word));
            }
        }
        let mut sum = fold_once(lanes.into_iter().fold(0, |sum, lane| sum + fold_once(lane)));
        let (pairs, rest) = rest.as_chunks();
        for pair in pairs {
            sum += u64::from(u16::from_ne_bytes(*pair));
        }
        if let [last] = rest {
            sum += u64::from(u16::from_ne_bytes([*last, 0]));
        }
        Self(fold_once(self.0 + sum))
    }

    /// Adds a 16-bit protocol value.
    pub(super) fn add_word(self, word: u16) -> Self {
        Self(self.0 + u64::from(u16::from_ne_bytes(word.to_be_bytes())))
    }

    /// Adds two bytes in the order that they have in a packet.
    pub(super) fn add_pair(self, pair: [u8; 2]) -> Self {
        Self(self.0 + u64::from(u16::from_ne_bytes(pair)))
    }

    /// Subtracts a 16-bit protocol value.
    pub(super) fn subtract_word(self, word: u16) -> Self {
        self.add_word(!word)
    }

    /// Returns the sum folded to 16 bits, as the field of an unfinished checksum holds it.
    pub(super) fn folded(self) -> [u8; 2] {
        let mut sum = self.0;
        while sum > 0xffff {
            sum = (sum & 0xffff) + (sum >> 16);
        }
        // The folded sum fits 16 bits.
        (sum as u16).to_ne_bytes()
    }

    /// Returns the checksum: the value that makes the sum over the data and itself all ones.
    pub(super) fn complement(self) -> [u8; 2] {
        let [a, b] = self.folded();
        [!a, !b]
    }

    /// Returns whether a sum over the data and its checksum is valid.
    pub(super) fn is_valid(self) -> bool {
        self.folded() == [0xff; 2]
    }
}

fn fold_once(sum: u64) -> u64 {
    (sum & 0xffff_ffff) + (sum >> 32)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::testing;
    use super::*;

    proptest! {
        #[test]
        fn the_fast_sum_equals_the_naive_sum(bytes in prop::collection::vec(any::<u8>(), 0..400), first in prop::collection::vec(any::<[u8; 2]>(), 0..40)) {
            let first = first.concat();
            let sum = Sum::default().add_bytes(&first).add_bytes(&bytes);
            let expected = testing::naive_sum(&[first, bytes].concat());
            prop_assert_eq!(u16::from_be_bytes(sum.folded()) % 0xffff, expected % 0xffff);
        }

        #[test]
        fn subtracting_a_word_undoes_adding_it(bytes: [u8; 20], word: u16) {
            let original = Sum::default().add_bytes(&bytes);
            let restored = original.add_word(word).subtract_word(word);
            prop_assert_eq!(
                u16::from_be_bytes(restored.folded()) % 0xffff,
                u16::from_be_bytes(original.folded()) % 0xffff
            );
        }
    }

    #[test]
    fn the_longest_super_frame_does_not_overflow() {
        let sum = Sum::default().add_bytes(&[0xff; 70_000]);
        assert_eq!(sum.folded(), [0xff; 2]);
        assert!(sum.is_valid());
    }
}
