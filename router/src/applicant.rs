//! The connection of a new host that redeems an invitation: a handshake, one message, and its answer.

use std::sync::Arc;

use weft_trust::Token;
use weft_wire::control::{Control, Refusal, RefusalReason};

use crate::control::{Channel, ChannelError, Credentials, Joining, Side, Step};
use crate::{Identity, Psk};

/// A new host's end of a connection to a router. That router may be any member, so the answer itself must prove who
/// gave it.
#[derive(Debug)]
pub struct Applicant {
    channel: Channel,
    application: Vec<u8>,
}

impl Applicant {
    /// Creates a connection over which `application` is to be sent. `seed` must not be reused.
    pub fn new(identity: Identity, token: &Token, application: Vec<u8>, seed: [u8; 32]) -> Self {
        let credentials = Credentials {
            identity,
            psks: vec![Psk::from_bytes(token.psk())],
            pairs: false,
            findings: Vec::new(),
            cluster: String::new(),
            ciphers: Vec::new(),
            joining: Joining::Applicant(token.network, token.id()),
        };
        let channel = Channel::new(Side::Initiator, Arc::new(credentials), seed, 0);
        Self { channel, application }
    }

    /// Takes the bytes that are to be written to the stream.
    pub fn take_output(&mut self) -> Vec<u8> {
        self.channel.take_output()
    }

    /// Handles bytes from the stream. Returns the router's answer once it is complete.
    ///
    /// # Errors
    /// The other side has refused, or is no weft router.
    pub fn handle_bytes(&mut self, bytes: &[u8]) -> Result<Option<Vec<u8>>, Refusal> {
        self.channel.push(bytes).map_err(protocol_refusal)?;
        while let Some(step) = self.channel.step().map_err(protocol_refusal)? {
            match step {
                Step::Secured { .. } => {
                    // Sending cannot fail, because the message is short and the channel is new.
                    let _ = self.channel.send(&Control::Join(self.application.clone()));
                }
                Step::Message(Control::Join(answer)) => return Ok(Some(answer)),
                Step::Refused(refusal) | Step::Message(Control::Refusal(refusal)) => {
                    return Err(refusal);
                }
                Step::Message(_) | Step::DataStream(_) => {
                    return Err(protocol_refusal(ChannelError::Unexpected("another message")));
                }
            }
        }
        Ok(None)
    }
}

fn protocol_refusal(error: ChannelError) -> Refusal {
    Refusal::new(RefusalReason::Protocol, error.to_string())
}
