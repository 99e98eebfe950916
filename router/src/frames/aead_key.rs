//! A key of AES-256-GCM or ChaCha20-Poly1305 that is wiped when it is dropped, which ring does not do itself.

use std::fmt;
use std::hint::black_box;
use std::ops::Deref;

use ring::aead::{Algorithm, LessSafeKey, UnboundKey};

/// An AEAD key that is wiped on drop. It is boxed, so that moving its owner leaves no copies behind.
pub struct AeadKey(Box<LessSafeKey>);

impl AeadKey {
    /// Creates a key for an algorithm whose keys have 32 bytes.
    pub fn new(algorithm: &'static Algorithm, key: &[u8; 32]) -> Self {
        Self(Box::new(expand_key(algorithm, key)))
    }
}

impl Deref for AeadKey {
    type Target = LessSafeKey;

    fn deref(&self) -> &LessSafeKey {
        &self.0
    }
}

impl fmt::Debug for AeadKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AeadKey")
    }
}

impl Drop for AeadKey {
    /// Overwrites the key in place with another key of the same cipher, and so of the same size.
    fn drop(&mut self) {
        *self.0 = expand_key(self.0.algorithm(), &[0; 32]);
        // Keeps the compiler from optimising the write away.
        black_box(&self.0);
    }
}

fn expand_key(algorithm: &'static Algorithm, key: &[u8; 32]) -> LessSafeKey {
    // Fails only for a key of another length.
    #[expect(clippy::expect_used, reason = "both ciphers take a key of 32 bytes")]
    let key = UnboundKey::new(algorithm, key).expect("a key of the right length");
    LessSafeKey::new(key)
}
