//! The envelope of messages between hosts that are neither gossip nor the allocator's.
//!
//! ```text
//!  '?' (1) | 0: question, 1: answer (1) | number of the survey (8) | what else is asked, if anything; the answer; as JSON
//!  '?' (1) | 2: hosts are revoked (1) | 0 (8) | who, and the new password, as JSON
//!  '?' (1) | 3: the sender's password summary (1) | 0 (8) | its passwords, as JSON
//!  '?' (1) | 16: a host without addresses was removed (1) | 0 (8) | its name, as JSON
//!  '?' (1) | 17: a reused address is confirmed (1) | number of the request (8) | the address, as JSON
//! ```

/// The first byte of every host message. Allocator messages begin with their version, which is much lower.
pub(crate) const HOST_MESSAGE: u8 = b'?';

pub(crate) const QUESTION: u8 = 0;
pub(crate) const ANSWER: u8 = 1;
pub(crate) const REVOCATION: u8 = 2;
pub(crate) const PASSWORD_SUMMARY: u8 = 3;
pub(crate) const REMOVED: u8 = 16;
pub(crate) const REUSE_CONFIRMED: u8 = 17;

/// The major and minor version of the first release that understands host messages.
const FIRST_SUPPORTING_RELEASE: (u64, u64) = (0, 2);

/// Returns whether the release with this version string understands host messages.
pub(crate) fn is_understood_by(version: &str) -> bool {
    is_at_least(version, FIRST_SUPPORTING_RELEASE)
}

/// Returns whether a version string names the release with this major and minor version, or a later one.
pub(crate) fn is_at_least(version: &str, release: (u64, u64)) -> bool {
    let mut parts = version.split(['.', '-']).map(|part| part.parse::<u64>().ok());
    match (parts.next().flatten(), parts.next().flatten()) {
        (Some(major), Some(minor)) => (major, minor) >= release,
        _ => false,
    }
}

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
    fn host_messages_are_understood_from_release_0_2() {
        for (version, expected) in [
            ("0.1.0", false),
            ("0.2.0", true),
            ("0.2.0-rc.1", true),
            ("0.10.3", true),
            ("1.0.0", true),
            ("", false),
            ("nightly", false),
        ] {
            assert_eq!(is_understood_by(version), expected, "{version}");
        }
    }

    #[test]
    fn parse_accepts_host_messages_and_rejects_allocator_and_truncated_ones() {
        let message = [header(ANSWER, 7), b"{}".to_vec()].concat();
        assert_eq!(parse(&message), Some((ANSWER, 7, b"{}".as_slice())));
        assert_eq!(parse(&[3, 4, 10, 0, 0, 0, 8, 1, 0, 0]), None);
        assert_eq!(parse(&message[..9]), None);
        assert_eq!(parse(b""), None);
    }
}
