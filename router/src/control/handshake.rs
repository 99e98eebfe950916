//! The negotiation that precedes any encrypted message: preambles, then Noise `XXpsk3`.
//!
//! ```text
//!   dialling side                               accepting side
//!        preamble ───────────▶   ◀─────────── preamble      in clear: version, cluster, password?
//!        e        ─────────────────────────▶
//!                 ◀───────────────────────── e, ee, s, es   with a list of ciphers
//!        s, se, psk ───────────────────────▶                with another; a wrong password shows here
//! ```
//!
//! During password rotation two passwords are valid. The accepting side tries each on the third message; the dialling
//! side uses one and, if refused, tries another on its next attempt.
//!
//! An applicant names an invitation in its preamble, whose key then takes the place of the password.
//!
//! The prologue holds both preambles as they were sent, so nobody in between can change one.

use std::collections::BTreeMap;

use ring::digest::{SHA256, digest};
use snow::params::NoiseParams;
use snow::{Builder, HandshakeState};
use thiserror::Error;
use weft_trust::{Fingerprint, InvitationId};
use weft_wire::Malformed;
use weft_wire::control::{PREAMBLE_LEN, PROTOCOL, Preamble, RefusalReason};
use zeroize::Zeroizing;

use super::crypto::Resolver;
use crate::{Identity, Psk};

/// Our role in a connection: the dialling or the accepting side.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    /// This router has dialled the connection.
    Initiator,
    /// This router has accepted the connection.
    Responder,
}

/// The keys and settings that this host brings to every handshake.
#[derive(Debug, Clone)]
pub(crate) struct Credentials {
    pub(crate) identity: Identity,
    /// The peer must know one of these keys; if empty, any peer may join.
    pub(crate) psks: Vec<Psk>,
    pub(crate) cluster: String,
    /// The handshake list: a byte for each cipher that we seal frames with, and for each capability. A release that
    /// does not know this list skips it.
    pub(crate) ciphers: Vec<u8>,
    pub(crate) joining: Joining,
}

/// This host's role in the redemption of invitations.
#[derive(Debug, Clone, Default)]
pub(crate) enum Joining {
    /// We take no part, because our network has no certificates.
    #[default]
    No,
    /// We are a new host, and our only password is the key of this invitation.
    Applicant(Fingerprint, InvitationId),
    /// We are a member, and accept the keys of these invitations.
    Host(Fingerprint, BTreeMap<InvitationId, Psk>),
}

/// A mismatch between the preambles of the two sides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(crate) enum PreambleError {
    #[error("not a weft router: {0}")]
    NotWeft(#[from] Malformed),
    #[error("one end speaks protocol {PROTOCOL}, the other {oldest} to {newest}; upgrade the older weft")]
    Version { oldest: u8, newest: u8 },
    #[error("the two cluster names differ; both ends need the same --cluster")]
    Cluster,
    #[error(
        "only one end was given a password; both need the same --password, or the new host a line from `weft invite`"
    )]
    PasswordOnOneSide,
    #[error("the invitation is for another network")]
    OtherNetwork,
    #[error("the invitation is not known: it was cancelled, has expired long ago, or has not reached that host yet")]
    UnknownInvitation,
}

impl PreambleError {
    /// Returns the refusal reason for the other side; `None` if that side does not speak weft.
    pub(crate) fn reason(self) -> Option<RefusalReason> {
        match self {
            Self::NotWeft(_) => None,
            Self::Version { .. } => Some(RefusalReason::Version),
            Self::Cluster | Self::OtherNetwork => Some(RefusalReason::OtherCluster),
            Self::UnknownInvitation => Some(RefusalReason::Invitation),
            Self::PasswordOnOneSide => Some(RefusalReason::PasswordOnOneSide),
        }
    }
}

impl Credentials {
    /// Builds our preamble, the first bytes that we send.
    pub(super) fn preamble(&self) -> Preamble {
        let hash = digest(&SHA256, &[b"weft-cluster-v1 ", self.cluster.as_bytes()].concat());
        let tag = match self.joining {
            Joining::Applicant(network, id) => Some([network.short(), id.0].concat()),
            Joining::No | Joining::Host(..) => None,
        };
        let cluster = tag.as_deref().unwrap_or(hash.as_ref()).first_chunk();
        Preamble {
            oldest: PROTOCOL,
            newest: PROTOCOL,
            password: !self.psks.is_empty(),
            is_applicant: tag.is_some(),
            cluster: cluster.copied().unwrap_or_default(),
        }
    }

    /// Returns the key of the invitation that an applicant's preamble names.
    fn invitation(&self, theirs: Preamble) -> Result<&Psk, PreambleError> {
        match &self.joining {
            Joining::Host(network, invitations) if theirs.cluster.starts_with(&network.short()) => {
                let invitation = invitation_of(theirs).and_then(|id| invitations.get(&id));
                invitation.ok_or(PreambleError::UnknownInvitation)
            }
            Joining::No | Joining::Applicant(..) | Joining::Host(..) => Err(PreambleError::OtherNetwork),
        }
    }

    /// Checks the other side's preamble against ours and sets the handshake up, with the first password at the first
    /// attempt, the second at the next, and so on.
    pub(super) fn handshake(
        &self,
        side: Side,
        theirs: &[u8; PREAMBLE_LEN],
        seed: Zeroizing<[u8; 32]>,
        attempt: usize,
    ) -> Result<Result<HandshakeState, snow::Error>, PreambleError> {
        let ours = self.preamble();
        let other = Preamble::parse(theirs)?;
        check_compatible(ours, other)?;

        let no_password = Psk::open();
        let (cluster, psk) = if other.is_applicant {
            ("", self.invitation(other)?)
        } else {
            let psk = attempt.checked_rem(self.psks.len()).and_then(|index| self.psks.get(index));
            (self.cluster.as_str(), psk.unwrap_or(&no_password))
        };

        let ours = ours.emit();
        let (first, second) = match side {
            Side::Initiator => (ours.as_slice(), theirs.as_slice()),
            Side::Responder => (theirs.as_slice(), ours.as_slice()),
        };
        let prologue = [&[PROTOCOL], cluster.as_bytes(), first, second].concat();
        Ok(self.build(side, &prologue, seed, psk))
    }

    fn build(
        &self,
        side: Side,
        prologue: &[u8],
        seed: Zeroizing<[u8; 32]>,
        psk: &Psk,
    ) -> Result<HandshakeState, snow::Error> {
        let params: NoiseParams = NOISE_PATTERN.parse()?;
        let builder = Builder::with_resolver(params, Box::new(Resolver::new(seed)))
            .local_private_key(self.identity.secret().as_slice())?
            .psk(3, psk.bytes())?
            .prologue(prologue)?;
        match side {
            Side::Initiator => builder.build_initiator(),
            Side::Responder => builder.build_responder(),
        }
    }
}

/// The Noise protocol name. The control connection carries little data, so one cipher that is fast everywhere will do.
const NOISE_PATTERN: &str = "Noise_XXpsk3_25519_ChaChaPoly_SHA256";

/// Returns the invitation that a preamble names, if it is an applicant's.
pub(super) fn invitation_of(preamble: Preamble) -> Option<InvitationId> {
    if !preamble.is_applicant {
        return None;
    }
    preamble.cluster.last_chunk().copied().map(InvitationId)
}

fn check_compatible(ours: Preamble, theirs: Preamble) -> Result<(), PreambleError> {
    let Preamble { oldest, newest, .. } = theirs;
    if oldest > ours.newest || newest < ours.oldest {
        return Err(PreambleError::Version { oldest, newest });
    }
    // An applicant knows neither the cluster's name nor its password.
    if ours.is_applicant || theirs.is_applicant {
        return Ok(());
    }
    if ours.cluster != theirs.cluster {
        return Err(PreambleError::Cluster);
    }
    if ours.password != theirs.password {
        return Err(PreambleError::PasswordOnOneSide);
    }
    Ok(())
}
