//! Chooses the cipher that seals the frames between two peers.
//!
//! Each peer lists its ciphers in the handshake, best first.

use std::time::{Duration, Instant};

use crate::frames::session::SendSession;
use weft_wire::control::Suite;
use weft_wire::packet::{OVERHEAD, ReceiverIndex};

/// Returns the ciphers that this host should offer, the fastest first. Measuring them takes about a millisecond.
/// Without AES in hardware, the only one is ChaCha20-Poly1305.
pub fn by_speed(aes_in_hardware: bool, now: impl Fn() -> Instant) -> Vec<Suite> {
    if !aes_in_hardware {
        return vec![Suite::ChaCha20Poly1305];
    }
    let mut suites = Suite::ALL.to_vec();
    suites.retain(|suite| self_test_tag(*suite) == Some(known_tag(*suite)));
    suites.sort_by_cached_key(|suite| seal_time(*suite, &now));
    suites
}

/// Seals a datagram of zeros and returns its last eight bytes, as a self-test. Some emulators get the instructions of a
/// cipher wrong, and no other host could open what that cipher seals there.
fn self_test_tag(suite: Suite) -> Option<u64> {
    let mut datagram = vec![0; FULL_MESSAGE_LEN + OVERHEAD];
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

/// Measures the time to seal some full datagrams. The best of several rounds is taken, since other processes may run
/// meanwhile.
fn seal_time(suite: Suite, now: impl Fn() -> Instant) -> Duration {
    let session = SendSession::new(suite, &[0; 32], ReceiverIndex(0));
    let mut datagram = vec![0; FULL_MESSAGE_LEN + OVERHEAD];
    let mut best = Duration::MAX;
    for _ in 0..SPEED_TEST_ROUNDS {
        let start = now();
        for _ in 0..SEALS_PER_ROUND {
            // Sealing cannot fail, because the buffer is long enough.
            let _ = session.seal(&mut datagram);
        }
        best = best.min(now().saturating_duration_since(start));
    }
    best
}

/// Chooses the cipher for two peers from those that both support. The cipher whose worse rank is best wins; ties go to
/// the better sum of ranks, then to the cipher that gains most on slow processors. Both ends get the same result.
pub(crate) fn agree(ours: &[Suite], theirs: &[Suite]) -> Option<Suite> {
    let ranked = BY_GAIN.iter().filter_map(|&suite| {
        let our_rank = ours.iter().position(|listed| *listed == suite)?;
        let their_rank = theirs.iter().position(|listed| *listed == suite)?;
        Some((our_rank.max(their_rank), our_rank + their_rank, suite))
    });
    ranked.min_by_key(|(worst, sum, _)| (*worst, *sum)).map(|(_, _, suite)| suite)
}

/// Builds the handshake list: one byte per cipher, and one for each of our capabilities.
pub(crate) fn emit(suites: &[Suite]) -> Vec<u8> {
    suites.iter().map(|suite| suite.code()).chain([REASSEMBLY, INTRODUCTIONS, PATHS, PATH_OPTIONS]).collect()
}

/// Returns whether a handshake list says that its sender reads introductions.
pub(crate) fn reads_introductions(codes: &[u8]) -> bool {
    codes.contains(&INTRODUCTIONS)
}

/// Returns the ciphers in a handshake list that this release supports.
pub(crate) fn parse(codes: &[u8]) -> Vec<Suite> {
    codes.iter().filter_map(|code| Suite::from_code(*code)).take(Suite::ALL.len()).collect()
}

/// The first of the capability codes. They are sent in the list of ciphers, where every release skips unknown codes.
/// Every supported release has all four capabilities, but 0.5.0 uses only those that are listed. 0xff is reserved.
const REASSEMBLY: u8 = 0xfe;
const INTRODUCTIONS: u8 = 0xfd;
const PATHS: u8 = 0xfc;
pub(crate) const PATH_OPTIONS: u8 = 0xfb;
/// The ciphers, ordered by how much time they save on slow processors.
const BY_GAIN: [Suite; 4] = [Suite::Aegis256X2, Suite::Aegis256, Suite::Aes256Gcm, Suite::ChaCha20Poly1305];
/// The length of a message that fills a datagram, in bytes.
const FULL_MESSAGE_LEN: usize = 1400;
/// The number of datagrams that are sealed in one round of the speed measurement.
const SEALS_PER_ROUND: u64 = 32;
/// The number of rounds of the speed measurement; all ciphers together take about a millisecond.
const SPEED_TEST_ROUNDS: u64 = 5;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ends_choose_the_same_cipher_that_is_fast_for_both() {
        use Suite::{Aegis256, Aes256Gcm, ChaCha20Poly1305};
        for (ours, theirs, expected) in [
            (&[Aegis256, Aes256Gcm, ChaCha20Poly1305][..], &[Aegis256, Aes256Gcm][..], Some(Aegis256)),
            (&[Aes256Gcm, Aegis256], &[Aegis256, Aes256Gcm], Some(Aegis256)),
            (&[Aes256Gcm, Aegis256], &[Aes256Gcm, Aegis256], Some(Aes256Gcm)),
            (&[Aegis256, Aes256Gcm, ChaCha20Poly1305], &[Aes256Gcm, ChaCha20Poly1305], Some(Aes256Gcm)),
            (&[Aegis256, Aes256Gcm, ChaCha20Poly1305], &[ChaCha20Poly1305], Some(ChaCha20Poly1305)),
            (&[Aes256Gcm], &[ChaCha20Poly1305], None),
            (&[], &[ChaCha20Poly1305], None),
        ] {
            assert_eq!(agree(ours, theirs), expected, "{ours:?} {theirs:?}");
            assert_eq!(agree(theirs, ours), expected, "{theirs:?} {ours:?}");
        }
    }

    #[test]
    fn each_cipher_produces_its_known_tag() {
        let tags = Suite::ALL.map(|suite| (suite, self_test_tag(suite).unwrap()));
        assert_eq!(tags, Suite::ALL.map(|suite| (suite, known_tag(suite))));
    }

    #[test]
    fn parsing_a_handshake_list_skips_unknown_codes() {
        assert_eq!(parse(&emit(&Suite::ALL)), Suite::ALL);
        assert_eq!(parse(&[0, 200, Suite::Aegis256.code()]), [Suite::Aegis256]);
        assert_eq!(parse(&[1; 900]).len(), Suite::ALL.len());
    }

    #[test]
    fn ciphers_are_ordered_by_measured_speed() {
        let start = crate::clock::start();
        let calls = std::cell::Cell::new(0);
        // The clock advances with each reading, and by less for every further cipher.
        let now = || {
            let call: u32 = calls.replace(calls.get() + 1);
            start + Duration::from_secs(u64::from(call)) * (1000 - call)
        };
        let last_first = Suite::ALL.into_iter().rev().collect::<Vec<_>>();
        assert_eq!(by_speed(true, now), last_first);
        assert_eq!(by_speed(false, now), [Suite::ChaCha20Poly1305]);
    }
}
