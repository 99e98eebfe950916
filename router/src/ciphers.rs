//! Which cipher seals the frames between two peers.
//!
//! Each peer lists its ciphers in the handshake, best first. A release that sends no list uses AES-256-GCM if both
//! ends have it in hardware, and ChaCha20-Poly1305 otherwise.

use std::time::{Duration, Instant};

use crate::frames::session::SendSession;
use weft_wire::control::Suite;
use weft_wire::packet::{OVERHEAD, ReceiverIndex};

/// The ciphers that this host should offer, the fastest first: measured, which takes about a millisecond. Without AES
/// in hardware it is ChaCha20-Poly1305 alone.
pub fn by_speed(aes_in_hardware: bool, now: impl Fn() -> Instant) -> Vec<Suite> {
    if !aes_in_hardware {
        return vec![Suite::ChaCha20Poly1305];
    }
    let mut suites = Suite::ALL.to_vec();
    suites.retain(|suite| tag(*suite) == Some(known_tag(*suite)));
    suites.sort_by_cached_key(|suite| seal_time(*suite, &now));
    suites
}

/// The end of a sealed datagram of zeros. Some emulators get the instructions of a cipher wrong, and no other host could
/// open what it seals there.
fn tag(suite: Suite) -> Option<u64> {
    let mut datagram = vec![0; MESSAGE + OVERHEAD];
    SendSession::new(suite, &[0; 32], ReceiverIndex(0)).seal(&mut datagram).ok()?;
    datagram.last_chunk().copied().map(u64::from_be_bytes)
}

const fn known_tag(suite: Suite) -> u64 {
    match suite {
        Suite::Aegis256X2 => 0x72e6_48bb_c806_3626,
        Suite::Aegis256 => 0xa94a_c4d6_fd4b_1678,
        Suite::Aes256Gcm => 0x766b_9c59_e191_ac96,
        Suite::ChaCha20Poly1305 => 0xea54_6256_909d_de41,
    }
}

/// How long it takes to seal some full datagrams, in the best of several rounds: others may run meanwhile.
fn seal_time(suite: Suite, now: impl Fn() -> Instant) -> Duration {
    let session = SendSession::new(suite, &[0; 32], ReceiverIndex(0));
    let mut datagram = vec![0; MESSAGE + OVERHEAD];
    let round = |_| {
        let begin = now();
        for _ in 0..SEALS {
            // There is room for the message.
            let _ = session.seal(&mut datagram);
        }
        now().saturating_duration_since(begin)
    };
    (0..ROUNDS).map(round).min().unwrap_or_default()
}

/// The cipher for two peers: of those that both support, the one that the peer to whom it matters more ranks highest;
/// among equals the one that gains most on slow processors. Both ends get the same result.
pub(crate) fn agree(ours: &[Suite], theirs: &[Suite]) -> Option<Suite> {
    let rank = |of: &[Suite], suite| of.iter().position(|one| *one == suite);
    let ranked = BY_GAIN.iter().filter_map(|&suite| {
        let (ours, theirs) = (rank(ours, suite)?, rank(theirs, suite)?);
        Some((ours.max(theirs), ours + theirs, suite))
    });
    ranked.min_by_key(|(worst, sum, _)| (*worst, *sum)).map(|(_, _, suite)| suite)
}

/// The ciphers of a peer that lists none.
pub(crate) fn of_silent(aes_in_hardware: bool) -> &'static [Suite] {
    if aes_in_hardware { &[Suite::Aes256Gcm, Suite::ChaCha20Poly1305] } else { &[Suite::ChaCha20Poly1305] }
}

/// The handshake list: one byte per cipher, and one for each of our capabilities.
pub(crate) fn emit(suites: &[Suite]) -> Vec<u8> {
    suites.iter().map(|suite| suite.code()).chain([JOINS, INTRODUCTIONS, PATHS, PATH_OPTIONS]).collect()
}

/// Whether such a list says that its sender reassembles fragmented packets.
pub(crate) fn joins(codes: &[u8]) -> bool {
    codes.contains(&JOINS)
}

/// Whether such a list says that its sender reads introductions, and knows of certificates.
pub(crate) fn reads_introductions(codes: &[u8]) -> bool {
    codes.contains(&INTRODUCTIONS)
}

/// Whether such a list says that its sender knows lanes and data streams.
pub(crate) fn knows_paths(codes: &[u8]) -> bool {
    codes.contains(&PATHS)
}

/// Whether such a list says that its sender reads [`PathOptions`](weft_wire::control::PathOptions).
pub(crate) fn reads_path_options(codes: &[u8]) -> bool {
    codes.contains(&PATH_OPTIONS)
}

/// Those of such a list that this release knows.
pub(crate) fn parse(codes: &[u8]) -> Vec<Suite> {
    codes.iter().filter_map(|code| Suite::from_code(*code)).take(Suite::ALL.len()).collect()
}

/// In the list of ciphers, where releases skip what they do not know. 0xff is reserved.
const JOINS: u8 = 0xfe;
const INTRODUCTIONS: u8 = 0xfd;
const PATHS: u8 = 0xfc;
/// The one capability that a connection can gain while it is up.
pub(crate) const PATH_OPTIONS: u8 = 0xfb;
const BY_GAIN: [Suite; 4] = [Suite::Aegis256X2, Suite::Aegis256, Suite::Aes256Gcm, Suite::ChaCha20Poly1305];
/// Bytes of a message that fills a datagram.
const MESSAGE: usize = 1400;
/// Datagrams that are sealed in one go, and how often.
const SEALS: u64 = 32;
const ROUNDS: u64 = 5;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ends_choose_the_same_and_what_is_fast_for_both() {
        use Suite::{Aegis256, Aes256Gcm, ChaCha20Poly1305};
        for (one, other, expected) in [
            (&[Aegis256, Aes256Gcm, ChaCha20Poly1305][..], &[Aegis256, Aes256Gcm][..], Some(Aegis256)),
            (&[Aes256Gcm, Aegis256], &[Aegis256, Aes256Gcm], Some(Aegis256)),
            (&[Aes256Gcm, Aegis256], &[Aes256Gcm, Aegis256], Some(Aes256Gcm)),
            (&[Aegis256, Aes256Gcm, ChaCha20Poly1305], of_silent(true), Some(Aes256Gcm)),
            (&[Aegis256, Aes256Gcm, ChaCha20Poly1305], of_silent(false), Some(ChaCha20Poly1305)),
            (&[Aes256Gcm], &[ChaCha20Poly1305], None),
            (&[], &[ChaCha20Poly1305], None),
        ] {
            assert_eq!(agree(one, other), expected, "{one:?} {other:?}");
            assert_eq!(agree(other, one), expected, "{other:?} {one:?}");
        }
    }

    #[test]
    fn each_cipher_seals_as_it_is_known_to() {
        let tags = Suite::ALL.map(|suite| (suite, tag(suite).unwrap()));
        assert_eq!(tags, Suite::ALL.map(|suite| (suite, known_tag(suite))));
    }

    #[test]
    fn a_list_is_read_back_without_what_is_not_known() {
        assert_eq!(parse(&emit(&Suite::ALL)), Suite::ALL);
        assert_eq!(parse(&[0, 200, Suite::Aegis256.code()]), [Suite::Aegis256]);
        assert_eq!(parse(&[1; 900]).len(), Suite::ALL.len());
    }

    #[test]
    fn the_order_is_that_of_the_time_it_takes() {
        let start = crate::clock::start();
        let calls = std::cell::Cell::new(0);
        // Each look at the clock comes later than the one before, and by less with every cipher.
        let now = || {
            let call: u32 = calls.replace(calls.get() + 1);
            start + Duration::from_secs(u64::from(call)) * (1000 - call)
        };
        let last_first = Suite::ALL.into_iter().rev().collect::<Vec<_>>();
        assert_eq!(by_speed(true, now), last_first);
        assert_eq!(by_speed(false, now), [Suite::ChaCha20Poly1305]);
    }
}
