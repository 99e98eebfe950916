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

/// Which side of a connection we are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    /// We dialled.
    Initiator,
    /// We accepted.
    Responder,
}

/// Our inputs to every handshake.
#[derive(Debug, Clone)]
pub(crate) struct Credentials {
    pub(crate) identity: Identity,
    /// The peer must know one of these keys; if empty, any peer may join.
    pub(crate) psks: Vec<Psk>,
    pub(crate) cluster: String,
    /// The ciphers that we seal frames with, a byte each. A release that does not know this list skips it.
    pub(crate) ciphers: Vec<u8>,
    pub(crate) joining: Joining,
}

/// Our part in redeeming invitations.
#[derive(Debug, Clone, Default)]
pub(crate) enum Joining {
    /// None: our network has no certificates.
    #[default]
    No,
    /// We are a new host, and our only password is the key of this invitation.
    Applicant(Fingerprint, InvitationId),
    /// These are our network's invitations.
    Host(Fingerprint, BTreeMap<InvitationId, Psk>),
}

/// Why two preambles do not fit together.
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
    /// The reason sent to the other side; none if that side does not speak weft.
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
    /// What we send first.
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

    /// The key of the invitation that an applicant names.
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
        let (ours, other, open) = (self.preamble(), Preamble::parse(theirs)?, Psk::open());
        check(ours, other)?;
        let (cluster, psk) = if other.is_applicant {
            ("", self.invitation(other)?)
        } else {
            let psk = attempt.checked_rem(self.psks.len()).and_then(|at| self.psks.get(at));
            (self.cluster.as_str(), psk.unwrap_or(&open))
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
        let params: NoiseParams = PATTERN.parse()?;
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

/// The control connection carries little, so one cipher that is fast everywhere will do.
const PATTERN: &str = "Noise_XXpsk3_25519_ChaChaPoly_SHA256";

/// The invitation that a preamble names, if it is an applicant's.
pub(super) fn invitation_of(preamble: Preamble) -> Option<InvitationId> {
    let id = preamble.cluster.last_chunk().filter(|_| preamble.is_applicant)?;
    Some(InvitationId(*id))
}

fn check(ours: Preamble, theirs: Preamble) -> Result<(), PreambleError> {
    let (oldest, newest) = (theirs.oldest, theirs.newest);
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
