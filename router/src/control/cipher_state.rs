//! One direction of a connection after its handshake: Noise's `CipherState` (section 5.1).
//!
//! `snow` has this type too, but cannot export its state, which a handover needs.
//!
//! Invariant: a nonce is used once, and the last one never: it is reserved for `REKEY`.

use ring::hmac;
use serde::{Deserialize, Serialize};
use snow::Error;
use snow::error::StateProblem;
use snow::types::Cipher;
use weft_wire::handover::Bytes;

use super::crypto::{Aead, TAG_LEN, next_key};

/// A key, and the nonce of its next message.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct CipherState {
    key: Bytes,
    nonce: u64,
}

impl CipherState {
    pub(super) fn new(key: [u8; 32]) -> Self {
        let key = key.into();
        Self { key, nonce: 0 }
    }

    /// Seals the next message.
    pub(super) fn encrypt(&mut self, plain: &[u8]) -> Result<Vec<u8>, Error> {
        let mut sealed = vec![0; plain.len() + TAG_LEN];
        let len = self.cipher()?.encrypt(self.nonce, &[], plain, &mut sealed);
        self.nonce += 1;
        sealed.truncate(len);
        Ok(sealed)
    }

    /// Opens the next message into `plain`, and returns its length.
    pub(super) fn decrypt(&mut self, sealed: &[u8], plain: &mut [u8]) -> Result<usize, Error> {
        let len = self.cipher()?.decrypt(self.nonce, &[], sealed, plain)?;
        self.nonce += 1;
        Ok(len)
    }

    /// Replaces the key with a new one from which the old key cannot be recovered.
    pub(super) fn rekey(&mut self) {
        if let Ok(cipher) = self.cipher() {
            self.key = next_key(&cipher).as_slice().into();
        }
    }

    /// Replaces the key with one that depends on it and on a fresh secret, by HKDF-Extract (RFC 5869).
    pub(super) fn mix(&mut self, secret: &Bytes) {
        self.key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.key.0), &secret.0).as_ref().into();
    }

    fn cipher(&self) -> Result<Aead, Error> {
        if self.nonce == u64::MAX {
            return Err(StateProblem::Exhausted.into());
        }
        let key = self.key.key().ok_or(StateProblem::Exhausted)?;
        let mut cipher = Aead::default();
        cipher.set(&key);
        Ok(cipher)
    }
}
