//! Our identity and credentials: the static key pair, and the key derived from the password.
//!
//! The static key authenticates, with all its 32 bytes; the [`PeerName`] made from it is a label.
//! Both secrets are wiped from memory when dropped and never show in debug output.

use std::fmt;

use argon2::{Algorithm, Argon2, Block, Params, Version};
use rand_core::CryptoRng;
use ring::digest::{SHA256, digest};
use thiserror::Error;
use weft_wire::PeerName;
use x25519_dalek::{X25519_BASEPOINT_BYTES, x25519};
use zeroize::Zeroizing;

/// A peer's static key pair (X25519).
#[derive(Clone)]
pub struct Identity {
    secret: Zeroizing<[u8; 32]>,
    public: [u8; 32],
}

impl Identity {
    /// Generates a random key pair.
    pub fn generate(rng: &mut impl CryptoRng) -> Self {
        let mut secret = Zeroizing::new([0; 32]);
        rng.fill_bytes(secret.as_mut_slice());
        Self::from_secret(secret)
    }

    /// Restores a key pair from its saved secret. Any 32 bytes are a valid secret.
    pub fn from_secret(secret: Zeroizing<[u8; 32]>) -> Self {
        let public = public_of(&secret);
        Self { secret, public }
    }

    /// Returns the secret key. Store it where only root can read it.
    pub fn secret(&self) -> &Zeroizing<[u8; 32]> {
        &self.secret
    }

    /// Returns the public key.
    pub fn public(&self) -> &[u8; 32] {
        &self.public
    }

    /// Returns the peer name that is derived from the public key: the first 48 bits of its SHA-256.
    pub fn peer_name(&self) -> PeerName {
        name_of_key(&self.public)
    }
}

/// Derives a peer name from a public key.
pub fn name_of_key(public: &[u8; 32]) -> PeerName {
    let hash = digest(&SHA256, public);
    let mut first = [0; 6];
    for (byte, of_hash) in first.iter_mut().zip(hash.as_ref()) {
        *byte = *of_hash;
    }
    PeerName::from_hash(first)
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").field("name", &self.peer_name()).finish_non_exhaustive()
    }
}

/// Computes the public key of an X25519 secret (RFC 7748).
pub(crate) fn public_of(secret: &[u8; 32]) -> [u8; 32] {
    x25519(*secret, X25519_BASEPOINT_BYTES)
}

/// The pre-shared key that lets a peer into the cluster.
#[derive(Clone)]
pub struct Psk(Zeroizing<[u8; 32]>);

/// An error in deriving a key from a password.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum PskError {
    /// An empty password would look like protection and be none.
    #[error("the password is empty; leave it out, or set one")]
    Empty,
    /// The password or the cluster name is longer than Argon2 accepts (4 GiB).
    #[error("the password or the cluster name is too long")]
    TooLong,
}

impl Psk {
    /// Stretches a password, so that every guess against a recorded handshake is expensive.
    ///
    /// Takes about 20 ms and 19 MiB; done once at the start. The cluster's name is in the salt: one
    /// password in two clusters makes two keys.
    ///
    /// # Errors
    /// The password is empty or absurdly long.
    pub fn derive(password: &str, cluster: &str) -> Result<Self, PskError> {
        if password.is_empty() {
            return Err(PskError::Empty);
        }
        let params =
            Params::new(ARGON2_MEMORY_KIB, ARGON2_PASSES, ARGON2_LANES, None).map_err(|_| PskError::TooLong)?;
        let mut memory = vec![Block::new(); params.block_count()];
        let mut key = Zeroizing::new([0; 32]);
        let salt = [SALT, cluster.as_bytes()].concat();
        let hashed = Argon2::new(Algorithm::Argon2id, Version::V0x13, params).hash_password_into_with_memory(
            password.as_bytes(),
            &salt,
            key.as_mut_slice(),
            &mut memory,
        );
        memory.fill(Block::new());
        // Keeps the wiping above from being optimised away.
        std::hint::black_box(&memory);
        hashed.map_err(|_| PskError::TooLong)?;
        Ok(Self(key))
    }

    /// Generates a random key, for which no text exists.
    pub(crate) fn generate(rng: &mut impl CryptoRng) -> Self {
        let mut key = Zeroizing::new([0; 32]);
        rng.fill_bytes(key.as_mut_slice());
        Self(key)
    }

    /// Restores a saved key.
    pub fn from_bytes(key: Zeroizing<[u8; 32]>) -> Self {
        Self(key)
    }

    /// Returns the bytes of the key. Store them where only root can read them.
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Returns the identifier of the password that this key was derived from.
    pub fn id(&self) -> PasswordId {
        PasswordId(format!("{:08x}", u32::from_be_bytes(self.id_bytes())))
    }

    /// Returns the identifier as it is sent in a handshake.
    pub(crate) fn id_bytes(&self) -> [u8; 4] {
        let hash = digest(&SHA256, &[ID_SALT, self.bytes().as_slice()].concat());
        hash.as_ref().first_chunk().copied().unwrap_or_default()
    }
}

/// An identifier by which users and peers refer to a password without revealing it: the first 32 bits of its key's
/// SHA-256, in hex.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PasswordId(String);

impl PasswordId {
    /// Parses an identifier of eight hexadecimal digits, in either case.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.to_ascii_lowercase();
        let is_valid = text.len() == 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_valid.then_some(Self(text))
    }
}

impl fmt::Display for PasswordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for Psk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Psk(..)")
    }
}

const SALT: &[u8] = b"weft-psk-v1";
const ID_SALT: &[u8] = b"weft-psk-id-v1 ";
/// The memory cost of Argon2id. With two passes and one lane, 19 MiB is the least that OWASP recommends.
const ARGON2_MEMORY_KIB: u32 = 19 * 1024;
const ARGON2_PASSES: u32 = 2;
const ARGON2_LANES: u32 = 1;

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha20Rng;
    use rand_core::SeedableRng;

    use super::*;

    #[test]
    fn an_identity_is_restored_from_its_secret() {
        let identity = Identity::generate(&mut ChaCha20Rng::seed_from_u64(1));
        let restored = Identity::from_secret(identity.secret().clone());
        assert_eq!(restored.public(), identity.public());
        assert_eq!(restored.peer_name(), identity.peer_name());
        let other = Identity::generate(&mut ChaCha20Rng::seed_from_u64(2));
        assert_ne!(other.peer_name(), identity.peer_name());
    }

    #[test]
    fn the_public_key_matches_the_test_vector_of_rfc_7748() {
        let secret = hex("77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a");
        let public = hex("8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a");
        assert_eq!(public_of(&secret), public);
    }

    #[test]
    fn a_psk_depends_on_password_and_cluster_alone() {
        assert_eq!(key("secret", "weft"), key("secret", "weft"));
        assert_ne!(key("secret", "weft"), key("Secret", "weft"));
        assert_ne!(key("secret", "weft"), key("secret", "other"));
        assert_ne!(key("secret", "weft"), [0; 32]);
        assert_eq!(Psk::derive("", "weft").unwrap_err(), PskError::Empty);
    }

    #[test]
    fn secrets_do_not_show_in_debug_output() {
        let identity = Identity::from_secret(Zeroizing::new([0xab; 32]));
        let psk = Psk::derive("secret", "weft").unwrap();
        assert!(!format!("{identity:?}{psk:?}").contains("171"));
    }

    fn key(password: &str, cluster: &str) -> [u8; 32] {
        *Psk::derive(password, cluster).unwrap().bytes()
    }

    fn hex(text: &str) -> [u8; 32] {
        std::array::from_fn(|i| u8::from_str_radix(&text[2 * i..2 * i + 2], 16).unwrap())
    }
}
