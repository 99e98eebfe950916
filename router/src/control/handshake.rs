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
//! Between two hosts that [pair](crate::pairing), the second message also lists the ids of the accepting side's
//! passwords, which are random and so cannot be guessed from their ids. The dialling side uses one that it has too. If
//! there is none, the key is all zeros, and the handshake proves nothing but the two static keys. That message also says
//! which keys its sender has found at its names.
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
use crate::pairing::Finding;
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
    /// The keys of the passwords that admit a peer.
    pub(crate) psks: Vec<Psk>,
    /// True if the passwords are generated, and a handshake without one leads as far as the check of the peer's key.
    pub(crate) pairs: bool,
    /// The keys that this host knows for its names, if it pairs.
    pub(crate) findings: Vec<Finding>,
    pub(crate) cluster: String,
    /// The handshake list: a byte for each cipher that we seal frames with, and for each capability.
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

/// What the other side has proved by a handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Proof {
    /// The other side has its static key, and a password or an invitation.
    Password,
    /// The other side has its static key, and admits only hosts that it has named.
    Key,
    /// The other side has its static key, and admits anybody, as release 0.5.0 does without a password.
    KeyOfOpenHost,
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
            password: !self.pairs || matches!(self.joining, Joining::Host(..)),
            pairs: self.pairs,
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

    /// Checks the other side's preamble against ours, and returns the terms of the handshake.
    pub(super) fn negotiate(&self, side: Side, theirs: &[u8; PREAMBLE_LEN]) -> Result<Terms, PreambleError> {
        let ours = self.preamble();
        let other = Preamble::parse(theirs)?;
        check_compatible(ours, other)?;

        let are_pairing = ours.pairs && other.pairs && !other.is_applicant;
        let passwords = self.psks.iter().map(|psk| (psk.clone(), Proof::Password));
        let no_password = Psk::from_bytes(Zeroizing::new([0; 32]));
        let keys = if other.is_applicant {
            vec![(self.invitation(other)?.clone(), Proof::Password)]
        } else if are_pairing {
            // The accepting side tries the keys in this order, so a stranger costs it only one handshake.
            [(no_password, Proof::Key)].into_iter().chain(passwords).collect()
        } else if ours.password {
            passwords.collect()
        } else {
            vec![(no_password, Proof::KeyOfOpenHost)]
        };

        let cluster = if other.is_applicant { "" } else { self.cluster.as_str() };
        let ours = ours.emit();
        let (first, second) = match side {
            Side::Initiator => (ours.as_slice(), theirs.as_slice()),
            Side::Responder => (theirs.as_slice(), ours.as_slice()),
        };
        let prologue = [&[PROTOCOL], cluster.as_bytes(), first, second].concat();
        Ok(Terms { prologue, keys, are_pairing, invitation: invitation_of(other) })
    }

    /// Sets a handshake up. Its pre-shared key must be set before the third message.
    pub(super) fn build(
        &self,
        side: Side,
        terms: &Terms,
        seed: Zeroizing<[u8; 32]>,
    ) -> Result<HandshakeState, snow::Error> {
        let params: NoiseParams = NOISE_PATTERN.parse()?;
        let builder = Builder::with_resolver(params, Box::new(Resolver::new(seed)))
            .local_private_key(self.identity.secret().as_slice())?
            .prologue(&terms.prologue)?;
        match side {
            Side::Initiator => builder.build_initiator(),
            Side::Responder => builder.build_responder(),
        }
    }

    /// Builds the payload of the second message: our password ids and findings, if both sides pair, and our ciphers.
    pub(super) fn second_payload(&self, terms: &Terms) -> Vec<u8> {
        let mut payload = Vec::new();
        if terms.are_pairing {
            payload.push(self.psks.len() as u8);
            payload.extend(self.psks.iter().flat_map(Psk::id_bytes));
            payload.push(self.findings.len() as u8);
            payload.extend(self.findings.as_flattened());
        }
        payload.extend(&self.ciphers);
        payload
    }
}

/// What follows from the two preambles for a handshake.
pub(super) struct Terms {
    prologue: Vec<u8>,
    /// The pre-shared keys that may be used, and what each proves.
    pub(super) keys: Vec<(Psk, Proof)>,
    /// True if both sides pair, so that the second message has its sender's password ids and findings.
    are_pairing: bool,
    /// The invitation that the other side has named, if it is an applicant.
    pub(super) invitation: Option<InvitationId>,
}

/// What the other side has shown by a handshake, beside its static key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Shown {
    /// The other side's ciphers and capabilities, one byte each; empty for an applicant.
    pub(crate) ciphers: Vec<u8>,
    /// What the other side has proved, or for the dialling side will have proved by its first sealed message.
    pub(crate) proof: Proof,
    /// The keys that the accepting side knows for its names.
    pub(crate) findings: Vec<Finding>,
}

impl Terms {
    /// Reads the payload of the second message, and chooses the dialling side's key. Without password ids in the
    /// payload, each `attempt` takes the next password.
    pub(super) fn choose(&self, mut payload: &[u8], attempt: usize) -> Option<(&Psk, Shown)> {
        let mut findings = Vec::new();
        let (psk, proof) = if self.are_pairing {
            let ids = take_list(&mut payload)?;
            findings = take_list(&mut payload)?.to_vec();
            let (no_password, passwords) = self.keys.split_first()?;
            passwords.iter().find(|(psk, _)| ids.contains(&psk.id_bytes())).unwrap_or(no_password)
        } else {
            self.keys.get(attempt.checked_rem(self.keys.len())?)?
        };
        Some((psk, Shown { ciphers: payload.to_vec(), proof: *proof, findings }))
    }
}

/// Takes a count of one byte, and that many items, from the start of a payload.
fn take_list<'a, const N: usize>(payload: &mut &'a [u8]) -> Option<&'a [[u8; N]]> {
    let count = usize::from(*payload.split_off_first()?);
    Some(payload.split_off(..count * N)?.as_chunks().0)
}

/// The Noise protocol name. The control connection carries little data, so one cipher that is fast everywhere will do.
const NOISE_PATTERN: &str = "Noise_XXpsk3_25519_ChaChaPoly_SHA256";
/// The position of the pre-shared key in that pattern.
pub(super) const PSK_POSITION: usize = 3;

/// Returns the invitation that a preamble names, if it is an applicant's.
fn invitation_of(preamble: Preamble) -> Option<InvitationId> {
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
    // While a network of paired hosts gets certificates, some have one and others do not.
    if ours.password != theirs.password && !(ours.pairs && theirs.pairs) {
        return Err(PreambleError::PasswordOnOneSide);
    }
    Ok(())
}
