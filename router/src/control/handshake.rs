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
//! The prologue holds both preambles as they were sent, so nobody in between can change one.

use ring::digest::{SHA256, digest};
use snow::params::NoiseParams;
use snow::{Builder, HandshakeState};
use thiserror::Error;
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
#[derive(Debug)]
pub(crate) struct Credentials {
    pub(crate) identity: Identity,
    /// The peer must know one of these keys; if empty, any peer may join.
    pub(crate) psks: Vec<Psk>,
    pub(crate) cluster: String,
    /// The ciphers that we seal frames with, a byte each. A release that does not know this list skips it.
    pub(crate) ciphers: Vec<u8>,
}

/// Why two preambles do not fit together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(crate) enum PreambleError {
    #[error("not a weft router: {0}")]
    NotWeft(#[from] Malformed),
    #[error(
        "one end speaks protocol {PROTOCOL}, the other {oldest} to {newest}; upgrade the older weft"
    )]
    Version { oldest: u8, newest: u8 },
    #[error("the two cluster names differ; both ends need the same --cluster")]
    Cluster,
    #[error("only one end was given a password; both need the same --password")]
    PasswordOnOneSide,
}

impl PreambleError {
    /// The reason sent to the other side; none if that side does not speak weft.
    pub(crate) fn reason(self) -> Option<RefusalReason> {
        match self {
            Self::NotWeft(_) => None,
            Self::Version { .. } => Some(RefusalReason::Version),
            Self::Cluster => Some(RefusalReason::OtherCluster),
            Self::PasswordOnOneSide => Some(RefusalReason::PasswordOnOneSide),
        }
    }
}

impl Credentials {
    /// What we send first.
    pub(super) fn preamble(&self) -> Preamble {
        let hash = digest(
            &SHA256,
            &[b"weft-cluster-v1 ", self.cluster.as_bytes()].concat(),
        );
        Preamble {
            oldest: PROTOCOL,
            newest: PROTOCOL,
            password: !self.psks.is_empty(),
            cluster: hash.as_ref().first_chunk().copied().unwrap_or_default(),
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
        check(ours, Preamble::parse(theirs)?)?;
        let ours = ours.emit();
        let (first, second) = match side {
            Side::Initiator => (ours.as_slice(), theirs.as_slice()),
            Side::Responder => (theirs.as_slice(), ours.as_slice()),
        };
        let prologue = [&[PROTOCOL], self.cluster.as_bytes(), first, second].concat();
        Ok(self.build(side, &prologue, seed, attempt))
    }

    fn build(
        &self,
        side: Side,
        prologue: &[u8],
        seed: Zeroizing<[u8; 32]>,
        attempt: usize,
    ) -> Result<HandshakeState, snow::Error> {
        let params: NoiseParams = PATTERN.parse()?;
        let open = Psk::open();
        let psk = attempt
            .checked_rem(self.psks.len())
            .and_then(|at| self.psks.get(at))
            .unwrap_or(&open);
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

fn check(ours: Preamble, theirs: Preamble) -> Result<(), PreambleError> {
    let (oldest, newest) = (theirs.oldest, theirs.newest);
    if oldest > ours.newest || newest < ours.oldest {
        return Err(PreambleError::Version { oldest, newest });
    }
    if ours.cluster != theirs.cluster {
        return Err(PreambleError::Cluster);
    }
    if ours.password != theirs.password {
        return Err(PreambleError::PasswordOnOneSide);
    }
    Ok(())
}
