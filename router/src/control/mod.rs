//! One control connection, from its first byte on: bytes in, [`Control`] messages out, and back.
//!
//! ```text
//!   Preamble ──▶ Handshake ──▶ Sealed
//! ```
//!
//! This module knows nothing of peers, time or routes. Any input yields a [`Step`] or an error; after an error
//! the connection can only be used to send the reason ([`Channel::refuse`]).
//!
//! Invariants: a message is handed on only if it came sealed under the handshake; the key of each
//! direction is replaced (Noise `REKEY`) right after a [`Control::Key`] went that way.

mod cipher_state;
mod crypto;
mod exchange;
mod framing;
mod handshake;

use std::fmt;
use std::sync::Arc;

use rand_core::Rng;
use serde::{Deserialize, Serialize};
use snow::HandshakeState;
use thiserror::Error;
use weft_trust::InvitationId;
use weft_wire::Malformed;
use weft_wire::codec::{Reader, Writer};
use weft_wire::control::{Control, Exchange, MAX_CONTROL, PREAMBLE_LEN, Refusal, RefusalReason};
use weft_wire::data_stream::Ticket;
use weft_wire::handover::Bytes;
use zeroize::Zeroizing;

use cipher_state::CipherState;
use crypto::TAG_LEN;
use exchange::{KeyExchange, Reaction};
use framing::{Chunk, ChunkError, Inbox, MAX_CHUNK};
pub(crate) use handshake::{Credentials, Joining, PreambleError, Proof, Shown, Side};
use handshake::{PSK_POSITION, Terms};

/// The ID of one control connection or data stream, from the dial or the accept to its end; never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ConnId(pub u64);

impl fmt::Display for ConnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The sans-IO end of one control connection.
pub(crate) struct Channel {
    side: Side,
    stage: Stage,
    inbox: Inbox,
    /// Bytes that wait to be written to the stream.
    output: Vec<u8>,
    /// Pieces of a message that is not complete yet.
    assembly: Vec<u8>,
    /// The number of sealed pieces that were opened.
    opened: u64,
    /// The invitation whose key the other side knows in place of the network's.
    invitation: Option<InvitationId>,
    exchange: KeyExchange,
}

enum Stage {
    /// Waiting for the other side's preamble.
    Preamble {
        credentials: Arc<Credentials>,
        seed: Zeroizing<[u8; 32]>,
        /// The number of passwords that the other side has refused.
        attempt: usize,
    },
    Handshake(Box<Handshake>),
    Sealed {
        sending: CipherState,
        receiving: CipherState,
        /// The other side has sealed something, so it has finished the handshake too and does not
        /// refuse in clear any more.
        confirmed: bool,
    },
    /// The handshake failed.
    Broken,
}

/// A handshake in progress, with the inputs from which it can be replayed byte for byte with another password.
struct Handshake {
    noise: HandshakeState,
    credentials: Arc<Credentials>,
    seed: Zeroizing<[u8; 32]>,
    terms: Terms,
    /// The number of passwords that the other side has refused.
    attempt: usize,
    /// The first message, once the accepting side has read it.
    first: Option<Vec<u8>>,
}

impl Handshake {
    /// Reads the first message, and writes the second.
    fn read_first(&mut self, message: &[u8], output: &mut Vec<u8>) -> Result<(), ChannelError> {
        read_handshake(&mut self.noise, message)?;
        write_handshake(&mut self.noise, &self.credentials.second_payload(&self.terms), output)?;
        self.first = Some(message.to_vec());
        Ok(())
    }

    /// Reads the second message, and writes the third.
    fn read_second(&mut self, message: &[u8], output: &mut Vec<u8>) -> Result<Shown, ChannelError> {
        let payload = read_handshake(&mut self.noise, message)?;
        let (psk, shown) = self.terms.choose(&payload, self.attempt).ok_or(ChannelError::WrongPassword)?;
        self.noise.set_psk(PSK_POSITION, psk.bytes()).map_err(ChannelError::Handshake)?;
        write_handshake(&mut self.noise, &self.credentials.ciphers, output)?;
        Ok(shown)
    }

    /// Reads the third message with each key in turn.
    fn read_third(&mut self, first: &[u8], message: &[u8]) -> Result<Shown, ChannelError> {
        for (index, (psk, proof)) in self.terms.keys.clone().into_iter().enumerate() {
            if index > 0 {
                let noise = self.credentials.build(Side::Responder, &self.terms, self.seed.clone());
                self.noise = noise.map_err(ChannelError::Handshake)?;
                self.read_first(first, &mut Vec::new())?;
            }
            self.noise.set_psk(PSK_POSITION, psk.bytes()).map_err(ChannelError::Handshake)?;
            match read_handshake(&mut self.noise, message) {
                Err(ChannelError::Handshake(snow::Error::Decrypt)) => {}
                ciphers => return Ok(Shown { ciphers: ciphers?, proof, findings: Vec::new() }),
            }
        }
        Err(ChannelError::WrongPassword)
    }
}

/// A [`Channel`] in a handover.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HandedChannel {
    sending: CipherState,
    receiving: CipherState,
    /// The start of a chunk whose rest has not arrived yet.
    unread: Bytes,
    /// The pieces of a message that is not complete yet.
    assembly: Bytes,
    #[serde(default)]
    exchange: KeyExchange,
}

/// One item that a [`Channel`] has decoded from the received bytes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The handshake is done: messages can be sent.
    Secured {
        /// The other side's static key.
        key: [u8; 32],
        shown: Shown,
    },
    /// A decrypted control message.
    Message(Control),
    /// A refusal in clear. Anybody on the path could have forged it.
    Refused(Refusal),
    /// The TCP connection is a data stream with this ticket, not a control connection.
    DataStream(Ticket),
}

/// An error that ends a control connection.
#[derive(Debug, PartialEq, Error)]
pub(crate) enum ChannelError {
    #[error(transparent)]
    Preamble(#[from] PreambleError),
    #[error(transparent)]
    Chunk(#[from] ChunkError),
    /// The third handshake message, which depends on the password, cannot be decrypted.
    #[error("the two passwords differ; both ends need the same --password")]
    WrongPassword,
    #[error("the handshake failed: {0}")]
    Handshake(snow::Error),
    #[error("a record cannot be decrypted: {0}")]
    Sealed(snow::Error),
    #[error("{0} was not due")]
    Unexpected(&'static str),
    #[error("a message is longer than {MAX_CONTROL} bytes")]
    TooLong,
    #[error(transparent)]
    Message(#[from] Malformed),
}

impl ChannelError {
    /// Returns the refusal to send to the other side, if any.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        let reason = match self {
            Self::Preamble(error) => error.reason()?,
            Self::WrongPassword => RefusalReason::WrongPassword,
            Self::Chunk(_)
            | Self::Handshake(_)
            | Self::Sealed(_)
            | Self::Unexpected(_)
            | Self::TooLong
            | Self::Message(_) => RefusalReason::Protocol,
        };
        Some(Refusal::new(reason, self.to_string()))
    }
}

/// A message is longer than [`MAX_CONTROL`], or the connection can no longer seal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CannotSend;

impl Channel {
    /// Creates a channel whose preamble waits in [`Channel::take_output`]. `seed` must not be reused; `attempt` is the
    /// number of passwords that the remote end has refused.
    pub(crate) fn new(side: Side, credentials: Arc<Credentials>, seed: [u8; 32], attempt: usize) -> Self {
        let output = credentials.preamble().emit();
        Self {
            side,
            stage: Stage::Preamble { credentials, seed: Zeroizing::new(seed), attempt },
            inbox: Inbox::default(),
            output,
            assembly: Vec::new(),
            exchange: KeyExchange::Idle,
            opened: 0,
            invitation: None,
        }
    }

    /// Buffers bytes from the stream, for [`Channel::step`] to decode.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result<(), ChannelError> {
        Ok(self.inbox.push(bytes)?)
    }

    /// Decodes the next item in the received bytes, if one is complete.
    pub(crate) fn step(&mut self) -> Result<Option<Step>, ChannelError> {
        if matches!(self.stage, Stage::Preamble { .. }) {
            let Some(theirs) = self.inbox.preamble() else {
                return Ok(None);
            };
            if self.side == Side::Responder
                && let Some(ticket) = Ticket::parse_opening(&theirs)
            {
                return Ok(Some(Step::DataStream(ticket)));
            }
            self.read_preamble(theirs)?;
        }
        loop {
            let limit = match &self.stage {
                Stage::Preamble { .. } | Stage::Handshake(_) | Stage::Broken => MAX_CLEAR_CHUNK,
                Stage::Sealed { .. } => MAX_CHUNK,
            };
            let Some(chunk) = self.inbox.chunk(limit)? else {
                return Ok(None);
            };
            let step = match chunk {
                Chunk::Handshake(message) => self.read_handshake(&message)?,
                Chunk::Refusal(body) => Some(self.read_refusal(&body)?),
                Chunk::Transport(sealed) => self.read_sealed(&sealed)?.map(Step::Message),
            };
            if step.is_some() {
                return Ok(step);
            }
        }
    }

    /// Seals a message into the output.
    pub(crate) fn send(&mut self, message: &Control) -> Result<(), CannotSend> {
        let Stage::Sealed { sending, .. } = &mut self.stage else {
            return Err(CannotSend);
        };
        let body = Zeroizing::new(message.emit());
        if body.len() > MAX_CONTROL {
            return Err(CannotSend);
        }
        let mut pieces = body.chunks(MAX_PIECE).peekable();
        while let Some(piece) = pieces.next() {
            let more = u8::from(pieces.peek().is_some());
            let plain = Zeroizing::new([&[more], piece].concat());
            let sealed = sending.encrypt(&plain).map_err(|_| CannotSend)?;
            Chunk::Transport(sealed).write(&mut self.output);
        }
        if matches!(message, Control::Key(_)) {
            sending.rekey();
        }
        Ok(())
    }

    /// Starts a key exchange, unless one is under way.
    pub(crate) fn begin_exchange(&mut self, rng: &mut impl Rng) -> Result<(), ChannelError> {
        let reply = self.exchange.begin(rng).map_err(ChannelError::Handshake)?;
        self.react(Reaction { reply, ..Reaction::default() })
    }

    /// Handles a message of a key exchange. Call it before the next [`Channel::step`], which may need the new key.
    pub(crate) fn handle_exchange(&mut self, message: &Exchange, rng: &mut impl Rng) -> Result<(), ChannelError> {
        let reaction = self.exchange.handle(message, self.side, rng).map_err(ChannelError::Handshake)?;
        self.react(reaction)
    }

    fn react(&mut self, reaction: Reaction) -> Result<(), ChannelError> {
        if let Some(reply) = reaction.reply {
            self.send(&Control::Exchange(reply)).map_err(|CannotSend| ChannelError::Unexpected("a key exchange"))?;
        }
        if let Stage::Sealed { sending, receiving, .. } = &mut self.stage {
            reaction.sending.inspect(|secret| sending.mix(secret));
            reaction.receiving.inspect(|secret| receiving.mix(secret));
        }
        Ok(())
    }

    /// Queues a refusal for the other side: sealed if possible, else in clear.
    pub(crate) fn refuse(&mut self, refusal: &Refusal) {
        if self.send(&Control::Refusal(refusal.clone())).is_err() {
            let mut writer = Writer::new();
            refusal.write(&mut writer);
            Chunk::Refusal(writer.into_bytes()).write(&mut self.output);
        }
    }

    /// Takes the bytes that are to be written to the stream; empty if there are none.
    pub(crate) fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }

    /// Returns the number of sealed pieces opened so far; an increase shows that the other side is alive.
    pub(crate) fn opened(&self) -> u64 {
        self.opened
    }

    /// Returns the number of received bytes that follow the last decoded message.
    pub(crate) fn unread(&self) -> usize {
        self.inbox.rest().len()
    }

    /// Returns the invitation that the other side has named, if it is an applicant.
    pub(crate) fn invitation(&self) -> Option<InvitationId> {
        self.invitation
    }

    /// Exports the state of a channel that is past its handshake. Afterwards either this channel or its copy may send,
    /// but never both.
    pub(crate) fn hand_over(&self) -> Option<HandedChannel> {
        let Stage::Sealed { sending, receiving, .. } = &self.stage else {
            return None;
        };
        Some(HandedChannel {
            sending: sending.clone(),
            receiving: receiving.clone(),
            unread: self.inbox.rest().into(),
            assembly: self.assembly.as_slice().into(),
            exchange: self.exchange.clone(),
        })
    }

    /// Restores a channel from the result of [`Self::hand_over`].
    pub(crate) fn resume(side: Side, handed: HandedChannel) -> Option<Self> {
        let mut inbox = Inbox::default();
        inbox.push(&handed.unread.0).ok()?;
        Some(Self {
            side,
            stage: Stage::Sealed { sending: handed.sending, receiving: handed.receiving, confirmed: true },
            inbox,
            output: Vec::new(),
            assembly: handed.assembly.0.to_vec(),
            exchange: handed.exchange,
            opened: 0,
            invitation: None,
        })
    }

    fn read_preamble(&mut self, theirs: [u8; PREAMBLE_LEN]) -> Result<(), ChannelError> {
        let Stage::Preamble { credentials, seed, attempt } = &self.stage else {
            return Ok(());
        };
        let terms = credentials.negotiate(self.side, &theirs)?;
        let mut noise = credentials.build(self.side, &terms, seed.clone()).map_err(ChannelError::Handshake)?;
        if self.side == Side::Initiator {
            write_handshake(&mut noise, &[], &mut self.output)?;
        }
        self.invitation = terms.invitation;
        let handshake = Handshake {
            noise,
            credentials: credentials.clone(),
            seed: seed.clone(),
            terms,
            attempt: *attempt,
            first: None,
        };
        self.stage = Stage::Handshake(Box::new(handshake));
        Ok(())
    }

    fn read_handshake(&mut self, message: &[u8]) -> Result<Option<Step>, ChannelError> {
        let Stage::Handshake(mut handshake) = std::mem::replace(&mut self.stage, Stage::Broken) else {
            return Err(ChannelError::Unexpected("a handshake message"));
        };
        let shown = match (self.side, handshake.first.take()) {
            (Side::Responder, None) => {
                handshake.read_first(message, &mut self.output)?;
                self.stage = Stage::Handshake(handshake);
                return Ok(None);
            }
            (Side::Initiator, _) => handshake.read_second(message, &mut self.output)?,
            (Side::Responder, Some(first)) => handshake.read_third(&first, message)?,
        };

        let noise = &mut handshake.noise;
        let key = noise
            .get_remote_static()
            .and_then(|key| key.try_into().ok())
            .ok_or(ChannelError::Unexpected("a handshake without a key"))?;
        let (first, second) = noise.dangerously_get_raw_split();
        let (sending, receiving) = match self.side {
            Side::Initiator => (first, second),
            Side::Responder => (second, first),
        };
        self.stage = Stage::Sealed {
            sending: CipherState::new(sending),
            receiving: CipherState::new(receiving),
            confirmed: false,
        };
        Ok(Some(Step::Secured { key, shown }))
    }

    fn read_refusal(&self, body: &[u8]) -> Result<Step, ChannelError> {
        if let Stage::Sealed { confirmed: true, .. } = self.stage {
            return Err(ChannelError::Unexpected("a refusal in clear"));
        }
        let mut reader = Reader::new(body);
        let refusal = Refusal::read(&mut reader)?;
        reader.finish("refusal")?;
        Ok(Step::Refused(refusal))
    }

    /// Opens a sealed piece. Returns the message that the piece completes, if any.
    fn read_sealed(&mut self, sealed: &[u8]) -> Result<Option<Control>, ChannelError> {
        let Stage::Sealed { receiving, confirmed, .. } = &mut self.stage else {
            return Err(ChannelError::Unexpected("a sealed piece"));
        };
        let mut plain = Zeroizing::new(vec![0; sealed.len()]);
        let len = receiving.decrypt(sealed, &mut plain).map_err(ChannelError::Sealed)?;
        *confirmed = true;
        self.opened += 1;

        let (more, piece) =
            plain.get(..len).and_then(<[u8]>::split_first).ok_or(ChannelError::Unexpected("an empty piece"))?;
        if self.assembly.len() + piece.len() > MAX_CONTROL {
            return Err(ChannelError::TooLong);
        }
        self.assembly.extend_from_slice(piece);
        match *more {
            // An endless stream of empty pieces would waste our CPU time.
            1 if piece.is_empty() => Err(ChannelError::Unexpected("an empty piece")),
            1 => Ok(None),
            0 => {
                let message = Control::parse(&Zeroizing::new(std::mem::take(&mut self.assembly)))?;
                if matches!(message, Control::Key(_)) {
                    receiving.rekey();
                }
                Ok(Some(message))
            }
            value => Err(Malformed::unknown("piece flag", value).into()),
        }
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stage = match self.stage {
            Stage::Preamble { .. } => "preamble",
            Stage::Handshake(_) => "handshake",
            Stage::Sealed { .. } => "sealed",
            Stage::Broken => "broken",
        };
        f.debug_struct("Channel").field("side", &self.side).field("stage", &stage).finish_non_exhaustive()
    }
}

/// Reads a handshake message, and returns its payload.
fn read_handshake(noise: &mut HandshakeState, message: &[u8]) -> Result<Vec<u8>, ChannelError> {
    let mut payload = vec![0; MAX_CLEAR_CHUNK];
    let len = noise.read_message(message, &mut payload).map_err(ChannelError::Handshake)?;
    payload.truncate(len);
    Ok(payload)
}

fn write_handshake(noise: &mut HandshakeState, payload: &[u8], output: &mut Vec<u8>) -> Result<(), ChannelError> {
    let mut message = vec![0; MAX_CLEAR_CHUNK];
    let len = noise.write_message(payload, &mut message).map_err(ChannelError::Handshake)?;
    message.truncate(len);
    Chunk::Handshake(message).write(output);
    Ok(())
}

/// The maximum length of a piece: a chunk, less its kind, the tag and the piece's flag.
const MAX_PIECE: usize = MAX_CHUNK - 1 - TAG_LEN - 1;
/// The maximum length of a chunk during the handshake, when nothing is longer than a second message with all its
/// findings (under 3,000 bytes).
const MAX_CLEAR_CHUNK: usize = 4096;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rand_chacha::ChaCha20Rng;
    use rand_core::SeedableRng;
    use weft_wire::control::{SessionKey, Suite};
    use weft_wire::packet::ReceiverIndex;

    use super::*;
    use crate::{Identity, Psk};

    /// Returns what a handover, or a thief of its memory, makes of a channel.
    fn copy(channel: &Channel) -> Channel {
        Channel::resume(channel.side, channel.hand_over().unwrap()).unwrap()
    }

    /// Passes bytes to a channel that takes part in key exchanges, and returns the other messages in them.
    fn follow(channel: &mut Channel, bytes: &[u8], rng: &mut ChaCha20Rng) -> Received {
        channel.push(bytes)?;
        let mut steps = Vec::new();
        while let Some(step) = channel.step()? {
            if let Step::Message(Control::Exchange(message)) = step {
                channel.handle_exchange(&message, rng)?;
            } else {
                steps.push(step);
            }
        }
        Ok(steps)
    }

    #[test]
    fn a_copy_of_the_keys_opens_nothing_after_the_next_exchange_and_handovers_lose_nothing() {
        let rng = &mut ChaCha20Rng::seed_from_u64(1);
        let key = Control::Key(SessionKey { receiver: ReceiverIndex(1), suite: Suite::Aes256Gcm, key: [9; 32] });
        let opened = Ok(vec![Step::Message(key.clone())]);
        for offers in [[false, false], [true, false], [false, true], [true, true]] {
            let mut pair = Pair::new(Some("one"), Some("one"));
            let _ = pair.handshake();
            let mut ends = [pair.a, pair.b];
            let mut thieves = ends.each_ref().map(copy);
            for end in (0..2).filter(|end| offers[*end]) {
                ends[end].begin_exchange(rng).unwrap();
                thieves[end].begin_exchange(rng).unwrap();
            }
            let mut thieves_read = [false; 2];
            for (from, to) in [(0, 1), (1, 0)].repeat(3) {
                ends[from].send(&key).unwrap();
                let bytes = ends[from].take_output();
                ends[from] = copy(&ends[from]);
                assert_eq!(follow(&mut ends[to], &bytes, rng), opened, "{offers:?}");
                thieves_read[to] = follow(&mut thieves[to], &bytes, rng) == opened;
            }
            assert_eq!(thieves_read, [!offers.contains(&true); 2], "{offers:?}");
        }
    }

    #[test]
    fn a_handshake_without_a_password_proves_only_the_keys() {
        let (a, b) = Pair::new(None, None).handshake();
        for (steps, other) in [(a, 2), (b, 1)] {
            assert_eq!(steps, Ok(vec![proved(other, Proof::Key)]));
        }
    }

    #[test]
    fn both_ends_learn_each_others_key_and_exchange_messages() {
        let mut pair = Pair::new(Some("one"), Some("one"));
        let (a, b) = pair.handshake();
        assert_eq!(a, Ok(vec![secured(2)]));
        assert_eq!(b, Ok(vec![secured(1)]));
        let long = Control::Gossip(vec![7; 200_000]);
        for message in [Control::Heartbeat, long, Control::Ready(true)] {
            pair.a.send(&message).unwrap();
            pair.b.send(&message).unwrap();
            let (a, b) = pair.exchange();
            assert_eq!(a, Ok(vec![Step::Message(message.clone())]));
            assert_eq!(b, Ok(vec![Step::Message(message)]));
        }
    }

    #[test]
    fn during_password_rotation_either_password_admits_a_peer() {
        let both = ["old", "new"];
        for (a, attempt, b, is_admitted) in [
            (&["old"][..], 0, &both[..], true),
            (&["new"], 0, &both, true),
            (&["other"], 0, &both, false),
            (&both, 0, &["new"], false),
            (&both, 1, &["new"], true),
            (&both, 2, &["old"], true),
        ] {
            let (of_a, of_b) = Pair::with_passwords(a, attempt, b).handshake();
            let case = format!("{a:?} {attempt} {b:?}");
            if is_admitted {
                assert_eq!(of_b, Ok(vec![secured(1)]), "{case}");
                assert!(of_a.is_ok(), "{case}");
            } else {
                assert_eq!(of_b, Err(ChannelError::WrongPassword), "{case}");
            }
        }
    }

    #[test]
    fn messages_still_arrive_after_a_key_message_rekeys_their_direction() {
        let mut pair = Pair::new(None, None);
        let _ = pair.handshake();
        let key = Control::Key(SessionKey { receiver: ReceiverIndex(1), suite: Suite::ChaCha20Poly1305, key: [9; 32] });
        for from_a in [true, false, true, true] {
            let from = if from_a { &mut pair.a } else { &mut pair.b };
            from.send(&key).unwrap();
            from.send(&Control::Heartbeat).unwrap();
            let (a, b) = pair.exchange();
            let got = if from_a { b } else { a };
            assert_eq!(got, Ok(vec![Step::Message(key.clone()), Step::Message(Control::Heartbeat)]));
        }
    }

    #[test]
    fn the_longest_message_passes_and_a_longer_one_is_not_sent() {
        let mut pair = Pair::new(None, None);
        let _ = pair.handshake();
        let longest = Control::Gossip(vec![1; MAX_CONTROL - 1]);
        pair.a.send(&longest).unwrap();
        assert_eq!(pair.exchange().1, Ok(vec![Step::Message(longest)]));
        assert_eq!(pair.a.send(&Control::Gossip(vec![1; MAX_CONTROL])), Err(CannotSend));
    }

    #[test]
    fn the_accepting_side_detects_and_reports_a_wrong_password() {
        let mut pair = Pair::new(Some("one"), Some("two"));
        let (a, b) = pair.handshake();
        assert_eq!(a, Ok(vec![secured(2)]));
        assert_eq!(b, Err(ChannelError::WrongPassword));
        let refusal = ChannelError::WrongPassword.refusal().unwrap();
        pair.b.refuse(&refusal);
        assert_eq!(pair.exchange().0, Ok(vec![Step::Refused(refusal)]));
    }

    #[test]
    fn both_sides_detect_incompatible_preambles() {
        let mut pair = Pair::new(Some("one"), None);
        let one_sided = Err(ChannelError::Preamble(PreambleError::PasswordOnOneSide));
        assert_eq!(pair.handshake(), (one_sided, Err(ChannelError::Preamble(PreambleError::PasswordOnOneSide))));

        let mut pair = Pair::new(None, None);
        pair.b = channel(2, Side::Responder, None, "other");
        let (a, b) = pair.handshake();
        assert_eq!(a, Err(ChannelError::Preamble(PreambleError::Cluster)));
        assert_eq!(b, Err(ChannelError::Preamble(PreambleError::Cluster)));

        let mut a = channel(1, Side::Initiator, None, "weft");
        a.push(b"weft\x03\x04\0\0........").unwrap();
        let error = a.step().unwrap_err();
        assert_eq!(error, ChannelError::Preamble(PreambleError::Version { oldest: 3, newest: 4 }));
        assert_eq!(error.refusal().unwrap().reason, RefusalReason::Version);
        let mut a = channel(1, Side::Initiator, None, "weft");
        a.push(b"HTTP/1.1 400 Bad Request\n").unwrap();
        assert_eq!(a.step().unwrap_err().refusal(), None);
    }

    #[test]
    fn a_preamble_changed_in_transit_breaks_the_handshake() {
        let mut pair = Pair::new(None, None);
        let mut from_a = pair.a.take_output();
        let from_b = pair.b.take_output();
        // A reserved flag means nothing to the reader, but it is in the prologue.
        from_a[7] ^= 0x80;
        pair.a.push(&from_b).unwrap();
        pair.b.push(&from_a).unwrap();
        assert_eq!((pair.a.step(), pair.b.step()), (Ok(None), Ok(None)));
        let (_, b) = pair.exchange();
        assert!(matches!(b, Err(ChannelError::Handshake(_))), "{b:?}");
    }

    #[test]
    fn a_refusal_in_clear_is_rejected_after_the_first_sealed_message() {
        let mut pair = Pair::new(None, None);
        let _ = pair.handshake();
        pair.b.send(&Control::Heartbeat).unwrap();
        let _ = pair.exchange();
        let mut writer = Writer::new();
        Refusal::new(RefusalReason::Limit, "forged").write(&mut writer);
        let mut forged = vec![];
        Chunk::Refusal(writer.into_bytes()).write(&mut forged);
        pair.a.push(&forged).unwrap();
        assert_eq!(pair.a.step(), Err(ChannelError::Unexpected("a refusal in clear")));
    }

    #[test]
    fn a_sealed_piece_replayed_or_changed_is_refused() {
        for change in [false, true] {
            let mut pair = Pair::new(None, None);
            let _ = pair.handshake();
            pair.a.send(&Control::Heartbeat).unwrap();
            let mut bytes = pair.a.take_output();
            if change {
                *bytes.last_mut().unwrap() ^= 1;
            } else {
                pair.b.push(&bytes).unwrap();
                assert_eq!(pair.b.step(), Ok(Some(Step::Message(Control::Heartbeat))));
            }
            pair.b.push(&bytes).unwrap();
            assert!(matches!(pair.b.step(), Err(ChannelError::Sealed(_))));
        }
    }

    #[test]
    fn pieces_beyond_the_longest_message_are_refused_before_they_end() {
        let mut pair = Pair::new(None, None);
        let _ = pair.handshake();
        let Stage::Sealed { sending, .. } = &mut pair.a.stage else {
            panic!("not sealed");
        };
        let mut stream = vec![];
        for _ in 0..=MAX_CONTROL / MAX_PIECE {
            let sealed = sending.encrypt(&[&[1][..], &vec![0; MAX_PIECE]].concat()).unwrap();
            Chunk::Transport(sealed).write(&mut stream);
        }
        pair.b.push(&stream).unwrap();
        assert_eq!(pair.b.step(), Err(ChannelError::TooLong));
    }

    #[test]
    fn the_same_seeds_produce_the_same_handshake_bytes() {
        let trace = handshake_trace();
        assert!(trace.len() > 2 * PREAMBLE_LEN);
        assert_eq!(trace, handshake_trace());
    }

    fn handshake_trace() -> Vec<u8> {
        let mut pair = Pair::new(Some("one"), Some("one"));
        let _ = pair.handshake();
        pair.trace
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn garbage_at_any_stage_ends_in_an_error_or_silence_never_a_panic(
            rounds in 0usize..5,
            flip in prop::option::of((any::<prop::sample::Index>(), 1u8..)),
            garbage: Vec<u8>,
        ) {
            let mut pair = Pair::new(None, None);
            for _ in 0..rounds {
                let _ = pair.exchange();
            }
            let _ = pair.a.send(&Control::Heartbeat);
            let mut bytes = pair.a.take_output();
            if let (Some((at, bits)), false) = (flip, bytes.is_empty()) {
                let at = at.index(bytes.len());
                bytes[at] ^= bits;
            }
            bytes.extend(garbage);
            let _ = pair.b.push(&bytes);
            while let Ok(Some(_)) = pair.b.step() {}
        }
    }

    type Received = Result<Vec<Step>, ChannelError>;

    /// Two channels, each of which receives the other's output.
    struct Pair {
        a: Channel,
        b: Channel,
        trace: Vec<u8>,
    }

    impl Pair {
        fn new(a: Option<&str>, b: Option<&str>) -> Self {
            Self { a: channel(1, Side::Initiator, a, "weft"), b: channel(2, Side::Responder, b, "weft"), trace: vec![] }
        }

        /// Creates a pair with several passwords on each side. `attempt` is the number of passwords refused before.
        fn with_passwords(a: &[&str], attempt: usize, b: &[&str]) -> Self {
            Self {
                a: with_passwords(1, Side::Initiator, a, "weft", attempt),
                b: with_passwords(2, Side::Responder, b, "weft", 0),
                trace: vec![],
            }
        }

        /// Delivers each channel's pending output to the other, once.
        fn exchange(&mut self) -> (Received, Received) {
            let from_a = self.a.take_output();
            let from_b = self.b.take_output();
            self.trace.extend([&from_a[..], &from_b].concat());
            (receive(&mut self.a, &from_b), receive(&mut self.b, &from_a))
        }

        fn handshake(&mut self) -> (Received, Received) {
            let mut a = Ok(vec![]);
            let mut b = Ok(vec![]);
            for _ in 0..4 {
                let (more_a, more_b) = self.exchange();
                a = a.and_then(|steps| more_a.map(|more| [steps, more].into_iter().flatten().collect()));
                b = b.and_then(|steps| more_b.map(|more| [steps, more].into_iter().flatten().collect()));
            }
            (a, b)
        }
    }

    fn receive(channel: &mut Channel, bytes: &[u8]) -> Received {
        channel.push(bytes)?;
        let mut steps = vec![];
        while let Some(step) = channel.step()? {
            steps.push(step);
        }
        Ok(steps)
    }

    fn identity(n: u64) -> Identity {
        Identity::generate(&mut ChaCha20Rng::seed_from_u64(n))
    }

    /// Returns the step that ends a handshake with peer `n`.
    fn secured(n: u64) -> Step {
        proved(n, Proof::Password)
    }

    fn proved(n: u64, proof: Proof) -> Step {
        let shown = Shown { ciphers: vec![1, 2, u8::try_from(n).unwrap()], proof, findings: Vec::new() };
        Step::Secured { key: *identity(n).public(), shown }
    }

    fn channel(n: u64, side: Side, password: Option<&str>, cluster: &str) -> Channel {
        with_passwords(n, side, password.as_slice(), cluster, 0)
    }

    fn with_passwords(n: u64, side: Side, all: &[&str], cluster: &str, attempt: usize) -> Channel {
        let psks = all.iter().map(|p| Psk::derive(p, cluster).unwrap());
        let credentials = Credentials {
            identity: identity(n),
            psks: psks.collect(),
            pairs: all.is_empty(),
            findings: Vec::new(),
            cluster: cluster.to_owned(),
            ciphers: vec![1, 2, u8::try_from(n).unwrap()],
            joining: Joining::No,
        };
        let seed = [u8::try_from(n).unwrap(); 32];
        Channel::new(side, Arc::new(credentials), seed, attempt)
    }
}
