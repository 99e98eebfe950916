//! The token that `weft invite` prints.
//!
//! ```text
//!  weft1_ base64url( network (16) | secret (32) | expiry (8) | addresses, with commas between | checksum (4) )
//! ```
//!
//! The secret never leaves the new host. It gives the key of the handshake, and a signing key of which the network
//! knows only the public half. So not even a member can use an invitation that it has seen.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use thiserror::Error;
use weft_wire::Malformed;
use weft_wire::codec::{Reader, Writer};
use weft_wire::hex::hex;
use zeroize::Zeroizing;

use crate::key::{Fingerprint, Hasher, Purpose, SigningKey, first};
use crate::text::{decode, encode};

const PREFIX: &str = "weft1_";
/// The most characters that are searched for a token's end: more than a token with eight host names of the greatest
/// length has.
const MAX_TOKEN_LEN: usize = 4096;

/// An invitation token, which holds everything that a new host needs to join a network.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    /// The network's fingerprint, by which the new host authenticates the admins.
    pub network: Fingerprint,
    /// The random secret from which the invitation's keys are derived.
    pub secret: Zeroizing<[u8; 32]>,
    /// The invitation's expiry time, in Unix seconds. Only the admin's copy of this time is enforced.
    pub expires: u64,
    /// The addresses at which the new host can apply to join, as HOST:PORT.
    pub addresses: Vec<String>,
}

/// The public identifier of an invitation, which does not reveal its secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct InvitationId(pub [u8; 4]);

/// An error from parsing a token. The error does not quote the text, which may be most of a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum TokenError {
    /// The text does not contain the token prefix.
    #[error("this is not an invitation, which begins with {PREFIX}: run `weft invite` on an admin host")]
    NoToken,
    /// The token's checksum is wrong.
    #[error("the invitation was altered or cut short: copy the whole line that `weft invite` printed")]
    Altered,
}

impl Token {
    /// Returns whether a word starts with the token prefix.
    pub fn has_prefix(word: &str) -> bool {
        word.starts_with(PREFIX)
    }

    /// Derives the key that signs the new host's application.
    pub fn key(&self) -> SigningKey {
        SigningKey::derive(&self.secret)
    }

    /// Derives the pre-shared key of the new host's handshake.
    pub fn psk(&self) -> Zeroizing<[u8; 32]> {
        Hasher::new(Purpose::Invitation).bytes(self.secret.as_slice()).finish().into()
    }

    /// Returns the invitation's public identifier.
    pub fn id(&self) -> InvitationId {
        InvitationId(first(&self.key().public().0))
    }

    /// Returns the token as text, including its secret. There is no `Display`, so that a token does not end up in a
    /// log.
    pub fn reveal(&self) -> String {
        let mut writer = Writer::new();
        writer.raw(&self.network.0).raw(self.secret.as_slice()).u64(self.expires);
        writer.raw(self.addresses.join(",").as_bytes());
        let fields = Zeroizing::new(writer.into_bytes());
        let bytes = Zeroizing::new([fields.as_slice(), &checksum(&fields)].concat());
        format!("{PREFIX}{}", encode(&bytes))
    }

    fn read(text: &str) -> Result<Self, Malformed> {
        let what = "token";
        let bytes = Zeroizing::new(decode(text)?);
        let (fields, sum) = bytes.split_last_chunk().ok_or(Malformed::Truncated { what })?;
        if checksum(fields) != *sum {
            return Err(Malformed::Truncated { what });
        }

        let mut reader = Reader::new(fields);
        Ok(Self {
            network: Fingerprint(reader.array(what)?),
            secret: reader.array(what)?.into(),
            expires: reader.u64(what)?,
            addresses: std::str::from_utf8(reader.rest())
                .map_err(|_| Malformed::NotText { what })?
                .split(',')
                .map(str::to_owned)
                .collect(),
        })
    }
}

fn checksum(fields: &[u8]) -> [u8; 4] {
    Hasher::new(Purpose::Checksum).bytes(fields).finish()
}

/// Returns whether a character may have been added to a token in transit: white space, a quote or a byte order mark.
fn is_paste_noise(c: char) -> bool {
    c.is_whitespace() || "\"'`\u{feff}".contains(c)
}

impl FromStr for Token {
    type Err = TokenError;

    /// Parses a token as it arrives by mail or chat: wrapped over lines, between quotation marks, or amid other text.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = Zeroizing::new(text.replace(is_paste_noise, ""));
        let (_, text) = text.split_once(PREFIX).ok_or(TokenError::NoToken)?;
        // Words that follow cannot be told from a wrapped line, so the checksum finds the end. The longest
        // match counts, because an address may happen to hold the checksum of what precedes it.
        let mut candidates = (1..=text.len().min(MAX_TOKEN_LEN)).rev().filter_map(|end| text.get(..end));
        candidates.find_map(|candidate| Self::read(candidate).ok()).ok_or(TokenError::Altered)
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({})", self.id())
    }
}

impl fmt::Display for InvitationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&hex(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn token() -> Token {
        Token {
            network: Fingerprint([1; 16]),
            secret: [2; 32].into(),
            expires: 1_800_000_000,
            addresses: vec!["10.0.0.1:6783".to_owned(), "[fd00::1]:6783".to_owned()],
        }
    }

    #[test]
    fn a_token_is_read_however_it_was_pasted() {
        let text = token().reveal();
        let (head, tail) = text.split_at(60);
        for pasted in [
            text.clone(),
            format!("weft join {text}\r\n"),
            format!("'{head}\n  {tail}'"),
            format!("Run \u{201c}weft join {text}\u{201d}."),
            format!("{text}\nvalid until noon\n# for host2"),
            format!(r#"{{"token":"{text}","expires":5}}"#),
        ] {
            assert_eq!(pasted.parse(), Ok(token()));
        }
        assert_eq!("host1".parse::<Token>(), Err(TokenError::NoToken));
    }

    #[test]
    fn a_token_is_read_whole_although_its_beginning_is_a_token_too() {
        let longer = (0..).find_map(|expires| {
            // With this address the token fills whole groups of base64, so more bytes leave its text as it is.
            let short = Token { expires, addresses: vec!["host:6783".to_owned()], ..token() };
            let bytes = decode(&short.reveal()[PREFIX.len()..]).unwrap();
            let sum = std::str::from_utf8(bytes.last_chunk::<4>().unwrap()).ok().filter(|sum| !sum.contains(','))?;
            let longer = Token { addresses: vec![format!("host:6783{sum}")], ..short.clone() };
            assert!(longer.reveal().starts_with(&short.reveal()));
            Some(longer)
        });
        let longer = longer.unwrap();
        assert_eq!(longer.reveal().parse(), Ok(longer));
    }

    proptest! {
        #[test]
        fn a_truncated_or_changed_token_is_rejected_as_altered(at: prop::sample::Index, other in "[a-zA-Z0-9_-]") {
            let mut text = token().reveal();
            let at = PREFIX.len() + at.index(text.len() - PREFIX.len());
            prop_assert_eq!(text[..at].parse::<Token>(), Err(TokenError::Altered));
            prop_assume!(text[at..=at] != other);
            text.replace_range(at..=at, &other);
            prop_assert_eq!(text.parse::<Token>(), Err(TokenError::Altered));
        }
    }
}
