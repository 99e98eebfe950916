//! Signing keys, and the digests that they sign.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use ring::digest::{Context, SHA256};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use weft_wire::Malformed;
use weft_wire::codec::{Reader, Writer};
use weft_wire::hex::hex;
use zeroize::Zeroizing;

use crate::text::{Binary, as_text};

weft_wire::labelled! {
    /// The domain separator of a digest. No signature or derived key serves two purposes.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Purpose {
        /// An admin admits a host.
        Certificate = "weft certificate 1",
        /// An admin changes an object.
        Object = "weft object 1",
        /// A host's entries in gossip.
        Run = "weft run 1",
        /// A message that other hosts relay.
        Message = "weft message 1",
        /// A new host shows that it has an invitation.
        Application = "weft application 1",
        /// An admin replies to a new host's application.
        Welcome = "weft welcome 1",
        /// A network key names the key that replaces it.
        Succession = "weft succession 1",
        /// The fingerprint that identifies a network by its keys.
        Network = "weft network keys 1",
        /// The derivation of a signing key from a secret.
        SigningKey = "weft signing key 1",
        /// The derivation of a handshake's pre-shared key from an invitation.
        Invitation = "weft invitation 1",
        /// A token's checksum, which distinguishes a damaged token from one of another network.
        Checksum = "weft token 1",
    }
}

/// SHA-256 of a [`Purpose`] and some fields.
pub type Digest = [u8; 32];

/// A builder for a [`Digest`]. Each field is hashed with its length, so that different fields never give the same
/// input.
pub struct Hasher(
    /// Boxed, because the builder is moved for each field, and a seal has tens of thousands of them.
    Box<Context>,
);

impl Hasher {
    /// Starts a digest for this purpose.
    pub fn new(purpose: Purpose) -> Self {
        Self(Box::new(Context::new(&SHA256))).bytes(purpose.label())
    }

    /// Hashes a field, preceded by its length.
    #[must_use]
    pub fn bytes(self, field: impl AsRef<[u8]>) -> Self {
        let mut hasher = self.number(field.as_ref().len() as u64);
        hasher.0.update(field.as_ref());
        hasher
    }

    /// Hashes a number as eight big-endian bytes.
    #[must_use]
    pub fn number(mut self, number: u64) -> Self {
        self.0.update(&number.to_be_bytes());
        self
    }

    /// Returns the first `N` bytes of the digest. `N` must be at most 32.
    pub fn finish<const N: usize>(self) -> [u8; N] {
        first(self.0.finish().as_ref())
    }
}

/// Returns the first `N` bytes of a slice that is known to be at least that long.
pub(crate) fn first<const N: usize>(bytes: &[u8]) -> [u8; N] {
    bytes.first_chunk().copied().unwrap_or([0; N])
}

/// The public half of a [`SigningKey`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey(pub(crate) [u8; 32]);

/// The signature of a [`Digest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Signature([u8; 64]);

/// A function that verifies a signature. It is passed in, so that a thousand simulated hosts need not each check the
/// same ones.
pub type Verify = fn(&PublicKey, &Digest, &Signature) -> bool;

/// Returns whether the owner of the key has signed the digest.
pub fn verify(key: &PublicKey, digest: &Digest, signature: &Signature) -> bool {
    UnparsedPublicKey::new(&ED25519, key.0).verify(digest, &signature.0).is_ok()
}

/// Accepts any signature. Pass this in place of [`verify`] for signatures that were verified before, so that only their
/// signers' rights are checked again.
pub fn assume_verified(_: &PublicKey, _: &Digest, _: &Signature) -> bool {
    true
}

/// An Ed25519 key pair.
#[derive(Clone)]
pub struct SigningKey(Arc<Ed25519KeyPair>);

impl SigningKey {
    /// Derives a signing key from a secret. The secret may also serve another purpose.
    pub fn derive(secret: &[u8; 32]) -> Self {
        let seed: Zeroizing<Digest> = Hasher::new(Purpose::SigningKey).bytes(secret).finish().into();
        #[expect(clippy::expect_used, reason = "any 32 bytes are a seed")]
        let pair = Ed25519KeyPair::from_seed_unchecked(&*seed).expect("a seed of the right length");
        Self(Arc::new(pair))
    }

    /// Returns the public key of the pair.
    pub fn public(&self) -> PublicKey {
        PublicKey(first(self.0.public_key().as_ref()))
    }

    /// Signs a digest.
    pub fn sign(&self, digest: &Digest) -> Signature {
        Signature(first(self.0.sign(digest).as_ref()))
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SigningKey({})", self.public())
    }
}

/// A hash of a network's keys, which identifies the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint(pub(crate) [u8; 16]);

impl Fingerprint {
    /// Computes the fingerprint of the network with these keys.
    pub fn of(keys: &BTreeSet<PublicKey>) -> Self {
        let mut hasher = Hasher::new(Purpose::Network);
        for key in keys {
            hasher = hasher.bytes(key.0);
        }
        Self(hasher.finish())
    }

    /// Returns the fingerprint's first four bytes: enough to detect an accidental mix-up of networks, but not a
    /// forgery.
    pub fn short(self) -> [u8; 4] {
        first(&self.0)
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&hex(&self.0))
    }
}

impl Binary for PublicKey {
    fn write(&self, writer: &mut Writer) {
        writer.raw(&self.0);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        reader.array("public key").map(Self)
    }
}

impl Binary for Signature {
    fn write(&self, writer: &mut Writer) {
        writer.raw(&self.0);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        reader.array("signature").map(Self)
    }
}

as_text!(PublicKey, Signature);
