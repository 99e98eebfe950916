//! A fresh key exchange on a connection that is up, so that a copy of its keys opens no later traffic.
//!
//! ```text
//!   Offer: e ────────────▶
//!            ◀──────────── Answer: e, ee     the answering side seals with its new key from here on
//!   Done ────────────────▶                   and so does the offering side
//! ```
//!
//! This is Noise's `NN`, authenticated by the connection that it runs in. Its result is mixed into the old keys, so
//! that the pre-shared key goes on protecting them.

use rand_core::Rng;
use serde::{Deserialize, Serialize};
use snow::{Builder, Error, HandshakeState};
use weft_wire::control::Exchange;
use weft_wire::handover::Bytes;
use zeroize::Zeroizing;

use super::crypto::Resolver;
use super::handshake::Side;

const PATTERN: &str = "Noise_NN_25519_ChaChaPoly_SHA256";
/// The length of the longer handshake message: a public key and a tag.
const MAX_MESSAGE_LEN: usize = 48;

/// One side's progress in an exchange, in a form that a handover can pass on.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) enum KeyExchange {
    #[default]
    Idle,
    /// An offer is sent, whose ephemeral key comes from this seed.
    Offered(Bytes),
    /// An answer is sent, and this secret is for the receiving key.
    Answered(Bytes),
}

/// What a channel does after a message of the exchange, in the order of the fields.
#[derive(Default)]
pub(super) struct Reaction {
    pub(super) reply: Option<Exchange>,
    /// The secret to mix into the sending key.
    pub(super) sending: Option<Bytes>,
    /// The secret to mix into the receiving key.
    pub(super) receiving: Option<Bytes>,
}

impl KeyExchange {
    /// Returns an offer to send, unless an exchange is under way.
    pub(super) fn begin(&mut self, rng: &mut impl Rng) -> Result<Option<Exchange>, Error> {
        if !matches!(self, Self::Idle) {
            return Ok(None);
        }
        let seed = random_seed(rng);
        let offer = write(&mut builder(&seed)?.build_initiator()?)?;
        *self = Self::Offered(seed);
        Ok(Some(Exchange::Offer(offer)))
    }

    /// Handles a message from the other side. Of two offers that cross, that of the connection's initiator counts.
    pub(super) fn handle(&mut self, message: &Exchange, side: Side, rng: &mut impl Rng) -> Result<Reaction, Error> {
        match (std::mem::take(self), message) {
            (offered @ Self::Offered(_), Exchange::Offer(_)) if side == Side::Initiator => {
                *self = offered;
                Ok(Reaction::default())
            }
            (Self::Idle | Self::Offered(_), Exchange::Offer(offer)) => {
                let mut noise = builder(&random_seed(rng))?.build_responder()?;
                noise.read_message(offer, &mut [])?;
                let answer = write(&mut noise)?;
                let (theirs, ours) = noise.dangerously_get_raw_split();
                *self = Self::Answered(theirs.into());
                Ok(Reaction { reply: Some(Exchange::Answer(answer)), sending: Some(ours.into()), receiving: None })
            }
            (Self::Offered(seed), Exchange::Answer(answer)) => {
                // `snow` cannot export a handshake, so it is repeated from its seed.
                let mut noise = builder(&seed)?.build_initiator()?;
                write(&mut noise)?;
                noise.read_message(answer, &mut [])?;
                let (ours, theirs) = noise.dangerously_get_raw_split();
                Ok(Reaction { reply: Some(Exchange::Done), sending: Some(ours.into()), receiving: Some(theirs.into()) })
            }
            (Self::Answered(secret), Exchange::Done) => Ok(Reaction { receiving: Some(secret), ..Reaction::default() }),
            _ => Err(Error::Input),
        }
    }
}

fn random_seed(rng: &mut impl Rng) -> Bytes {
    let mut seed = Zeroizing::new([0; 32]);
    rng.fill_bytes(seed.as_mut_slice());
    seed.as_slice().into()
}

fn builder(seed: &Bytes) -> Result<Builder<'static>, Error> {
    let seed = Zeroizing::new(seed.key().ok_or(Error::Input)?);
    Ok(Builder::with_resolver(PATTERN.parse()?, Box::new(Resolver::new(seed))))
}

fn write(noise: &mut HandshakeState) -> Result<Vec<u8>, Error> {
    let mut message = vec![0; MAX_MESSAGE_LEN];
    let len = noise.write_message(&[], &mut message)?;
    message.truncate(len);
    Ok(message)
}
