//! Digests of rings: equal digests mean equal rings.
//!
//! FNV-1a with 128 bits, the same on every machine and in every release. It does not resist deliberate
//! collisions: only peers could make one, and they can change the ring anyway.

use std::fmt;
use std::str::FromStr;

use serde_with::{DeserializeFromStr, SerializeDisplay};
use thiserror::Error;

use crate::addr::Addr;

/// The digest of a ring, as it is gossiped; [`Digest::NONE`] for a peer without a ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, SerializeDisplay, DeserializeFromStr)]
pub struct Digest(pub(crate) u128);

impl Digest {
    /// The digest that stands for a peer without a ring.
    pub const NONE: Self = Self(0);

    /// Creates a digest from its bytes in wire order.
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(u128::from_be_bytes(bytes))
    }

    /// Returns the digest's bytes in wire order.
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// The error for a text that is not a valid ring digest.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{0:?} is not a ring digest of 32 hex digits")]
pub struct ParseDigestError(pub(crate) String);

impl FromStr for Digest {
    type Err = ParseDigestError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // `from_str_radix` alone would accept a sign and fewer digits.
        let is_hex = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        match u128::from_str_radix(text, 16) {
            Ok(bits) if is_hex => Ok(Self(bits)),
            Ok(_) | Err(_) => Err(ParseDigestError(text.to_owned())),
        }
    }
}

/// An incremental FNV-1a hasher with 128 bits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fnv(u128);

impl Fnv {
    pub(crate) const fn new() -> Self {
        Self(FNV_OFFSET_BASIS)
    }

    pub(crate) fn write(mut self, bytes: &[u8]) -> Self {
        for byte in bytes {
            self.0 = (self.0 ^ u128::from(*byte)).wrapping_mul(FNV_PRIME);
        }
        self
    }

    /// Hashes as many bytes as the address has in its family.
    pub(crate) fn write_addr(self, addr: Addr) -> Self {
        match addr.to_v4() {
            Some(v4) => self.write(&v4.octets()),
            None => self.write(&addr.to_bits().to_be_bytes()),
        }
    }

    pub(crate) const fn finish(self) -> u128 {
        self.0
    }
}

// The constants of the FNV specification for 128 bits.
const FNV_OFFSET_BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
const FNV_PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fnv_matches_the_published_test_vectors() {
        // Known values of FNV-1a 128.
        assert_eq!(Fnv::new().finish(), FNV_OFFSET_BASIS);
        let a = Fnv::new().write(b"a").finish();
        assert_eq!(a, 0xd228_cb69_6f1a_8caf_7891_2b70_4e4a_8964);
    }

    #[test]
    fn a_digest_round_trips_through_text_and_bytes() {
        let digest = Digest(Fnv::new().write(b"ring").finish());
        assert_eq!(digest.to_string().parse(), Ok(digest));
        assert_eq!(Digest::from_bytes(digest.to_bytes()), digest);
        for text in ["", "0", "+0000000000000000000000000000000", "g"] {
            assert!(text.parse::<Digest>().is_err(), "{text}");
        }
    }
}
