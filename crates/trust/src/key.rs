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
    /// What a digest is for. No signature or derived key serves two purposes.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Purpose {
        /// An admin admits a host.
        Certificate = "weft certificate 1",
        /// An admin changes an object.
        Object = "weft object 1",
        /// A host's entries in gossip.
        Run = "weft run 1",
        /// A message that other hosts pass on.
        Message = "weft message 1",
        /// A new host shows that it has an invitation.
        Application = "weft application 1",
        /// An admin answers it.
        Welcome = "weft welcome 1",
        /// A network key names the key that replaces it.
        Succession = "weft succession 1",
        /// The name of a network.
        Network = "weft network keys 1",
        /// The signing key that goes with a secret.
        SigningKey = "weft signing key 1",
        /// The pre-shared key that goes with an invitation.
        Invitation = "weft invitation 1",
        /// Tells an altered token from another network's.
        Checksum = "weft token 1",
    }
}

/// SHA-256 of a [`Purpose`] and some fields.
pub type Digest = [u8; 32];

/// Makes a [`Digest`]. Each field is hashed with its length, so that different fields never give the same input.
pub struct Hasher(Context);

impl Hasher {
    /// Begins a digest.
    pub fn new(purpose: Purpose) -> Self {
        Self(Context::new(&SHA256)).bytes(purpose.label())
    }

    /// Adds a field.
    #[must_use]
    pub fn bytes(self, field: impl AsRef<[u8]>) -> Self {
        let mut hasher = self.number(field.as_ref().len() as u64);
        hasher.0.update(field.as_ref());
        hasher
    }

    /// Adds a number.
    #[must_use]
    pub fn number(mut self, number: u64) -> Self {
        self.0.update(&number.to_be_bytes());
        self
    }

    /// The digest, or its first bytes.
    pub fn finish<const N: usize>(self) -> [u8; N] {
        first(self.0.finish().as_ref())
    }
}

/// The first bytes of a slice that is known to have so many.
pub(crate) fn first<const N: usize>(bytes: &[u8]) -> [u8; N] {
    bytes.first_chunk().copied().unwrap_or([0; N])
}

/// The public half of a [`SigningKey`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey(pub(crate) [u8; 32]);

/// The signature of a [`Digest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Signature([u8; 64]);

/// Checks a signature. It is an argument, so that a thousand simulated hosts need not each check the same ones.
pub type Verify = fn(&PublicKey, &Digest, &Signature) -> bool;

/// Whether the owner of the key has signed the digest.
pub fn verify(key: &PublicKey, digest: &Digest, signature: &Signature) -> bool {
    let key = UnparsedPublicKey::new(&ED25519, key.0);
    key.verify(digest, &signature.0).is_ok()
}

/// In place of [`verify`], for signatures that were checked before: only their signers are judged again.
pub fn assume(_: &PublicKey, _: &Digest, _: &Signature) -> bool {
    true
}

/// An Ed25519 key pair.
#[derive(Clone)]
pub struct SigningKey(Arc<Ed25519KeyPair>);

impl SigningKey {
    /// The key that goes with a secret. The secret may also serve another purpose.
    pub fn derive(secret: &[u8; 32]) -> Self {
        let seed: Zeroizing<Digest> = Hasher::new(Purpose::SigningKey).bytes(secret).finish().into();
        #[expect(clippy::expect_used, reason = "any 32 bytes are a seed")]
        let pair = Ed25519KeyPair::from_seed_unchecked(&*seed).expect("a seed of the right length");
        Self(Arc::new(pair))
    }

    /// The public half.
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

/// Names a network by its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint(pub(crate) [u8; 16]);

impl Fingerprint {
    /// That of the network with these keys.
    pub fn of(keys: &BTreeSet<PublicKey>) -> Self {
        let hasher = Hasher::new(Purpose::Network);
        Self(keys.iter().fold(hasher, |hasher, key| hasher.bytes(key.0)).finish())
    }

    /// Enough of it to tell networks apart by accident.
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
    fn write(&self, w: &mut Writer) {
        w.raw(&self.0);
    }

    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        r.array("public key").map(Self)
    }
}

impl Binary for Signature {
    fn write(&self, w: &mut Writer) {
        w.raw(&self.0);
    }

    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        r.array("signature").map(Self)
    }
}

as_text!(PublicKey, Signature);
