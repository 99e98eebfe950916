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
    /// The host's peer name.
    pub name: PeerName,
    /// The public key of the host's Noise handshakes.
    pub static_key: [u8; 32],
    /// The public key that verifies the host's signatures.
    pub signing_key: PublicKey,
}

/// The rights that a certificate grants to its host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The host may connect and publish its own entries.
    Member,
    /// The host has a member's rights, and may also admit and revoke members, and change objects.
    Admin,
    /// The host has a member's rights for as long as the roster lists it. The certificate alone admits nobody.
    Ephemeral,
}

/// An admin's signed statement that a host belongs to the network. It does not expire, so neither a wrong clock nor a
/// lost key stops traffic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Certificate {
    /// The certified host and its keys.
    pub subject: Subject,
    /// The rights granted to the host.
    pub role: Role,
    /// The signature of the admin that issued the certificate.
    pub signature: AdminSignature,
}

/// An admin's signature, with the key or certificate that entitles the admin to sign.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdminSignature {
    /// The network key or admin host that signed.
    pub signer: Signer,
    pub(crate) signature: Signature,
}

/// The identity behind an admin signature: a network key or an admin host.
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
    /// Creates an admin that signs with a network key.
    pub fn network_key(key: SigningKey) -> Self {
        let signer = Signer::NetworkKey(key.public());
        Self { key, signer }
    }

    /// Creates an admin that signs with a host's own key, and attaches that host's certificate.
    pub fn host(key: SigningKey, certificate: Certificate) -> Self {
        let signer = Signer::Host(Box::new(certificate));
        Self { key, signer }
    }

    /// Returns the identity that this admin's signatures name.
    pub fn signer(&self) -> &Signer {
        &self.signer
    }

    /// Signs a digest.
    pub fn sign(&self, digest: &Digest) -> AdminSignature {
        AdminSignature { signer: self.signer.clone(), signature: self.key.sign(digest) }
    }

    /// Issues a certificate that gives a host this role.
    pub fn certify(&self, subject: Subject, role: Role) -> Certificate {
        Certificate { subject, role, signature: self.sign(&digest(&subject, role)) }
    }
}

impl Signer {
    /// Returns the signer's network key, or `None` if the signer is a host.
    pub fn network_key(&self) -> Option<PublicKey> {
        match self {
            Self::NetworkKey(key) => Some(*key),
            Self::Host(_) => None,
        }
    }

    /// Returns the signing host's name, or `None` if the signer is a network key.
    pub fn host(&self) -> Option<PeerName> {
        match self {
            Self::NetworkKey(_) => None,
            Self::Host(certificate) => Some(certificate.subject.name),
        }
    }
}

/// Returns the digest that a certificate's signature covers.
pub(crate) fn digest(subject: &Subject, role: Role) -> Digest {
    Hasher::new(Purpose::Certificate).bytes(subject.emit()).number(role as u64).finish()
}

impl Binary for Subject {
    fn write(&self, writer: &mut Writer) {
        writer.peer(self.name).raw(&self.static_key);
        self.signing_key.write(writer);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            name: reader.peer("name")?,
            static_key: reader.array("static key")?,
            signing_key: PublicKey::read(reader)?,
        })
    }
}

impl Certificate {
    /// Reads a certificate. Only the outermost one may have a host as its signer, which bounds the recursion.
    fn read_chain(reader: &mut Reader<'_>, allow_host_signer: bool) -> Result<Self, Malformed> {
        Ok(Self {
            subject: Subject::read(reader)?,
            role: match reader.u8("role")? {
                0 => Role::Member,
                1 => Role::Admin,
                2 => Role::Ephemeral,
                value => return Err(Malformed::unknown("role", value)),
            },
            signature: AdminSignature::read_chain(reader, allow_host_signer)?,
        })
    }
}

impl AdminSignature {
    fn read_chain(reader: &mut Reader<'_>, allow_host_signer: bool) -> Result<Self, Malformed> {
        let signer = match reader.u8("signer")? {
            0 => Signer::NetworkKey(PublicKey::read(reader)?),
            1 if allow_host_signer => Signer::Host(Box::new(Certificate::read_chain(reader, false)?)),
            value => return Err(Malformed::unknown("signer", value)),
        };
        let signature = Signature::read(reader)?;
        Ok(Self { signer, signature })
    }
}

impl Binary for Certificate {
    fn write(&self, writer: &mut Writer) {
        self.subject.write(writer);
        writer.u8(self.role as u8);
        self.signature.write(writer);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Self::read_chain(reader, true)
    }
}

impl Binary for AdminSignature {
    fn write(&self, writer: &mut Writer) {
        match &self.signer {
            Signer::NetworkKey(key) => key.write(writer.u8(0)),
            Signer::Host(certificate) => certificate.write(writer.u8(1)),
        }
        self.signature.write(writer);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        Self::read_chain(reader, true)
    }
}

as_text!(Subject, Certificate, AdminSignature);
