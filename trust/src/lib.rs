//! Keys, certificates and invitations, which decide who belongs to a network and who may change it.
//!
//! ```text
//!   network key ──▶ certificate of an admin host ──▶ certificate of a member; policies, services, gateways
//!        └────────▶ anything, and the key that replaces it
//!   a host's own key ──▶ that host's gossip entries and messages
//! ```
//!
//! All signatures are Ed25519, of a SHA-256 [`Digest`] that names its [`Purpose`]. Nothing here has state: an
//! [`Authority`] is a snapshot of the keys and revocations that a host checks signatures against.
//! `docs/internals/decisions/0034-certificates.md` has the threat model.
#![forbid(unsafe_code)]

mod authority;
mod certificate;
mod key;
mod succession;
mod text;
mod token;

pub use authority::{Authority, Member, Rank, TrustError};
pub use certificate::{Admin, AdminSignature, Certificate, Role, Signer, Subject};
pub use key::{
    Digest, Fingerprint, Hasher, PublicKey, Purpose, Signature, SigningKey, Verify, assume_verified, verify,
};
pub use succession::Succession;
pub use text::Binary;
pub use token::{InvitationId, Token, TokenError};
