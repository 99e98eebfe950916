//! Certificates, and the signatures of admins.
//!
//! ```text
//!  certificate       subject | 0: member, 1: admin, 2: ephemeral | admin signature
//!  subject           name (6) | static key (32) | signing key (32)
//!  admin signature   0 | network key (32) | signature (64)
//!                    1 | certificate, signed by a network key | signature (64)
//! ```
//!
//! A signature carries all that leads from it to a network key, so a host that knows nothing else can check it.

use weft_wire::codec::{Reader, Writer};
use weft_wire::{Malformed, PeerName};

use crate::key::{Digest, Hasher, PublicKey, Purpose, Signature, SigningKey};
use crate::text::{Binary, as_text};

/// A host, with both of its public keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subject {
    /// Its name in the mesh.
    pub name: PeerName,
    /// The key of its handshakes.
    pub static_key: [u8; 32],
    /// The key that it signs with.
    pub signing_key: PublicKey,
}

/// What a host may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Speak for itself.
    Member,
    /// Also admit and revoke members, and change objects.
    Admin,
    /// Speak for itself, for as long as the roster lists it. The certificate alone admits nobody.
    Ephemeral,
}

/// An admin's word that a host belongs to the network. It does not expire, so no clock and no lost key stops traffic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// The host.
    pub subject: Subject,
    /// What it may do.
    pub role: Role,
    /// Who says so.
    pub signature: AdminSignature,
}

/// A signature, and by what right it was made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdminSignature {
    /// Whose it is.
    pub signer: Signer,
    pub(crate) signature: Signature,
}

/// Who signs as an admin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Signer {
    /// The holder of this network key.
    NetworkKey(PublicKey),
    /// The host with this certificate.
    Host(Box<Certificate>),
}

/// A key that signs as an admin. Whether it may is for each [`crate::Authority`] to judge.
#[derive(Debug, Clone)]
pub struct Admin {
    key: SigningKey,
    signer: Signer,
}

impl Admin {
    /// The holder of a network key.
    pub fn network_key(key: SigningKey) -> Self {
        let signer = Signer::NetworkKey(key.public());
        Self { key, signer }
    }

    /// A host, with its own key.
    pub fn host(key: SigningKey, certificate: Certificate) -> Self {
        let signer = Signer::Host(Box::new(certificate));
        Self { key, signer }
    }

    /// Who it is.
    pub fn signer(&self) -> &Signer {
        &self.signer
    }

    /// Signs a digest.
    pub fn sign(&self, digest: &Digest) -> AdminSignature {
        AdminSignature { signer: self.signer.clone(), signature: self.key.sign(digest) }
    }

    /// Makes a certificate.
    pub fn certify(&self, subject: Subject, role: Role) -> Certificate {
        Certificate { subject, role, signature: self.sign(&digest(&subject, role)) }
    }
}

impl Signer {
    /// The network key, unless it is a host.
    pub fn network_key(&self) -> Option<PublicKey> {
        match self {
            Self::NetworkKey(key) => Some(*key),
            Self::Host(_) => None,
        }
    }

    /// The host, unless it is a network key.
    pub fn host(&self) -> Option<PeerName> {
        match self {
            Self::NetworkKey(_) => None,
            Self::Host(certificate) => Some(certificate.subject.name),
        }
    }
}

/// What the signature of a certificate is of.
pub(crate) fn digest(subject: &Subject, role: Role) -> Digest {
    let hasher = Hasher::new(Purpose::Certificate).bytes(subject.emit());
    hasher.number(role as u64).finish()
}

impl Binary for Subject {
    fn write(&self, w: &mut Writer) {
        self.signing_key.write(w.peer(self.name).raw(&self.static_key));
    }

    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self { name: r.peer("name")?, static_key: r.array("static key")?, signing_key: PublicKey::read(r)? })
    }
}

impl Certificate {
    /// The depth of the chain is bounded, and with it that of this recursion.
    fn read_below(r: &mut Reader<'_>, may_be_of_host: bool) -> Result<Self, Malformed> {
        Ok(Self {
            subject: Subject::read(r)?,
            role: match r.u8("role")? {
                0 => Role::Member,
                1 => Role::Admin,
                2 => Role::Ephemeral,
                value => return Err(Malformed::unknown("role", value)),
            },
            signature: AdminSignature::read_below(r, may_be_of_host)?,
        })
    }
}

impl AdminSignature {
    fn read_below(r: &mut Reader<'_>, may_be_of_host: bool) -> Result<Self, Malformed> {
        let signer = match r.u8("signer")? {
            0 => Signer::NetworkKey(PublicKey::read(r)?),
            1 if may_be_of_host => Signer::Host(Box::new(Certificate::read_below(r, false)?)),
            value => return Err(Malformed::unknown("signer", value)),
        };
        let signature = Signature::read(r)?;
        Ok(Self { signer, signature })
    }
}

impl Binary for Certificate {
    fn write(&self, w: &mut Writer) {
        self.subject.write(w);
        self.signature.write(w.u8(self.role as u8));
    }

    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Self::read_below(r, true)
    }
}

impl Binary for AdminSignature {
    fn write(&self, w: &mut Writer) {
        match &self.signer {
            Signer::NetworkKey(key) => key.write(w.u8(0)),
            Signer::Host(certificate) => certificate.write(w.u8(1)),
        }
        self.signature.write(w);
    }

    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Self::read_below(r, true)
    }
}

as_text!(Subject, Certificate, AdminSignature);
