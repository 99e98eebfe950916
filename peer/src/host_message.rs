//! The envelope of messages between hosts that are neither gossip nor the allocator's.
//!
//! ```text
//!  '?' (1) | 0: question, 1: answer (1) | number of the survey (8) | what else is asked, if anything; the answer; as JSON
//!  '?' (1) | 2: hosts are revoked (1) | 0 (8) | who, and the new password, as JSON
//!  '?' (1) | 3: the sender's password summary (1) | 0 (8) | its passwords, as JSON
//!  '?' (1) | 16: a host without addresses was removed (1) | 0 (8) | its name, as JSON
//!  '?' (1) | 17: a reused address is confirmed (1) | number of the request (8) | the address, as JSON
//!  '?' (1) | 18: an admin has applied objects (1) | 0 (8) | their kinds and names, as JSON
//!  '?' (1) | 19: a question for discovery, 20: its answer (1) | 0 (8) | a cursor; a page of changes; as JSON
//!  '?' (1) | 21: generated passwords (1) | 0 (8) | their keys, as JSON
//! ```

use serde::Serialize;
use tracing::error;

/// The first byte of every host message. Allocator messages begin with their version, which is much lower.
pub(crate) const HOST_MESSAGE: u8 = b'?';

pub(crate) const QUESTION: u8 = 0;
pub(crate) const ANSWER: u8 = 1;
pub(crate) const REVOCATION: u8 = 2;
pub(crate) const PASSWORD_SUMMARY: u8 = 3;
pub(crate) const REMOVED: u8 = 16;
pub(crate) const REUSE_CONFIRMED: u8 = 17;
pub(crate) const DECIDED: u8 = 18;
pub(crate) const WATCH: u8 = 19;
pub(crate) const PAGE: u8 = 20;
pub(crate) const PASSWORDS: u8 = 21;

/// Builds a message whose body is JSON. A failure is logged here, since most messages have no caller to tell.
pub(crate) fn encode(kind: u8, number: u64, body: &impl Serialize) -> serde_json::Result<Vec<u8>> {
    let mut message = header(kind, number);
    serde_json::to_writer(&mut message, body).inspect_err(|error| error!(%error, kind, "cannot encode a message"))?;
    Ok(message)
}

/// Builds a message without a body.
pub(crate) fn header(kind: u8, number: u64) -> Vec<u8> {
    [&[HOST_MESSAGE, kind], number.to_be_bytes().as_slice()].concat()
}

/// Splits a host message into its kind, number and JSON; `None` if the bytes are no host message.
pub(crate) fn parse(body: &[u8]) -> Option<(u8, u64, &[u8])> {
    let ([HOST_MESSAGE, kind], rest) = body.split_first_chunk()? else {
        return None;
    };
    let (number, text) = rest.split_first_chunk()?;
    Some((*kind, u64::from_be_bytes(*number), text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_accepts_host_messages_and_rejects_allocator_and_truncated_ones() {
        let message = encode(ANSWER, 7, &serde_json::json!({})).unwrap();
        assert_eq!(parse(&message), Some((ANSWER, 7, b"{}".as_slice())));
        assert_eq!(parse(&[3, 4, 10, 0, 0, 0, 8, 1, 0, 0]), None);
        assert_eq!(parse(&message[..9]), None);
        assert_eq!(parse(b""), None);
    }
}
