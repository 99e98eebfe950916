//! The ciphers of a session: seals or opens one packet in place, with one key.
//!
//! ```text
//!  | header (16), clear, associated data | message, sealed in place | tag (16) |
//! ```
//!
//! The nonce is zero bytes and the packet's counter, so it is as unique as the counter is; each
//! direction of a session has a key of its own. Nothing here allocates or remembers anything:
//! [`super::SendSession`] handles counters, [`super::ReplayWindow`] replays.
//!
//! A key is wiped when it is dropped.

use std::fmt;

use aegis::aegis256::Aegis256;
use aegis::aegis256x2::Aegis256X2;
use ring::aead::{AES_256_GCM, Aad, CHACHA20_POLY1305, Nonce};
use weft_wire::control::Suite;
use weft_wire::packet::{Counter, HEADER_LEN, Header, TAG_LEN};
use zeroize::Zeroizing;

use super::HandedSession;
use crate::frames::aead_key::AeadKey;

/// A key of one direction, shared by threads without a lock. It is boxed, so that moving its session leaves no
/// copies behind.
pub(super) struct Key {
    suite: Suite,
    bytes: Box<Zeroizing<[u8; 32]>>,
    cipher: Cipher,
}

enum Cipher {
    /// AES-256-GCM or ChaCha20-Poly1305.
    Scheduled(AeadKey),
    /// AEGIS-256, which derives nothing from its key beforehand.
    Aegis,
    /// AEGIS-256X2.
    AegisX2,
}

/// The buffer is too short for a packet, or the packet is not authentic.
pub(super) struct CipherError;

impl Key {
    pub(super) fn new(suite: Suite, key: &[u8; 32]) -> Self {
        let cipher = match suite {
            Suite::Aes256Gcm => Cipher::Scheduled(AeadKey::new(&AES_256_GCM, key)),
            Suite::ChaCha20Poly1305 => Cipher::Scheduled(AeadKey::new(&CHACHA20_POLY1305, key)),
            Suite::Aegis256 => Cipher::Aegis,
            Suite::Aegis256X2 => Cipher::AegisX2,
        };
        let bytes = Box::new(Zeroizing::new(*key));
        Self { suite, bytes, cipher }
    }

    /// Returns the key for a successor, with the first counter that is unused.
    pub(super) fn hand_over(&self, next: u64) -> HandedSession {
        HandedSession { suite: self.suite, key: self.bytes.as_slice().into(), next }
    }

    /// Writes `header`, seals the bytes between it and the last 16 bytes, and writes the tag into those.
    pub(super) fn seal(&self, header: Header, datagram: &mut [u8]) -> Result<(), CipherError> {
        let (head, sealed) = datagram.split_first_chunk_mut::<HEADER_LEN>().ok_or(CipherError)?;
        let (message, tag_bytes) = sealed.split_last_chunk_mut::<TAG_LEN>().ok_or(CipherError)?;
        *head = header.emit();
        *tag_bytes = match &self.cipher {
            Cipher::Scheduled(key) => {
                let nonce = Nonce::assume_unique_for_key(nonce(header.counter));
                let tag = key.seal_in_place_separate_tag(nonce, Aad::from(&*head), message).map_err(|_| CipherError)?;
                tag.as_ref().try_into().map_err(|_| CipherError)?
            }
            Cipher::Aegis => Aegis256::new(&self.bytes, &nonce(header.counter)).encrypt_in_place(message, head),
            Cipher::AegisX2 => Aegis256X2::new(&self.bytes, &nonce(header.counter)).encrypt_in_place(message, head),
        };
        Ok(())
    }

    /// Opens the bytes after this header and returns the message. On failure their contents are unspecified.
    pub(super) fn open<'a>(&self, header: Header, sealed: &'a mut [u8]) -> Result<&'a [u8], CipherError> {
        let head = header.emit();
        match &self.cipher {
            Cipher::Scheduled(key) => {
                let nonce = Nonce::assume_unique_for_key(nonce(header.counter));
                key.open_in_place(nonce, Aad::from(&head), sealed).map(|message| &*message).map_err(|_| CipherError)
            }
            Cipher::Aegis => {
                let (message, tag) = sealed.split_last_chunk_mut::<TAG_LEN>().ok_or(CipherError)?;
                let cipher = Aegis256::<TAG_LEN>::new(&self.bytes, &nonce(header.counter));
                cipher.decrypt_in_place(message, tag, &head).map(|()| &*message).map_err(|_| CipherError)
            }
            Cipher::AegisX2 => {
                let (message, tag) = sealed.split_last_chunk_mut::<TAG_LEN>().ok_or(CipherError)?;
                let cipher = Aegis256X2::<TAG_LEN>::new(&self.bytes, &nonce(header.counter));
                cipher.decrypt_in_place(message, tag, &head).map(|()| &*message).map_err(|_| CipherError)
            }
        }
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key")
    }
}

/// Returns the nonce for a packet: its counter, padded in front with zero bytes.
fn nonce<const LEN: usize>(Counter(counter): Counter) -> [u8; LEN] {
    let mut nonce = [0; LEN];
    if let Some(low) = nonce.last_chunk_mut() {
        *low = counter.to_be_bytes();
    }
    nonce
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use weft_wire::packet::{OVERHEAD, ReceiverIndex};

    use super::*;

    proptest! {
        #[test]
        fn every_cipher_opens_the_message_that_it_sealed(key: [u8; 32], receiver: u32, counter: u64, message: Vec<u8>) {
            let header = Header { receiver: ReceiverIndex(receiver), counter: Counter(counter) };
            for key in Suite::ALL.map(|suite| Key::new(suite, &key)) {
                let mut datagram = unsealed_datagram(&message);
                assert!(key.seal(header, &mut datagram).is_ok());
                prop_assert_eq!(Header::parse(&datagram), Ok(header));
                let opened = open(&key, &mut datagram).ok();
                prop_assert_eq!(opened, Some(&message[..]));
            }
        }
    }

    #[test]
    fn a_flipped_bit_or_truncation_fails_authentication() {
        for suite in Suite::ALL {
            let key = Key::new(suite, &[7; 32]);
            let mut sealed = unsealed_datagram(b"a message");
            assert!(key.seal(HEADER, &mut sealed).is_ok());
            for bit in 0..sealed.len() * 8 {
                let mut changed = sealed.clone();
                changed[bit / 8] ^= 1 << (bit % 8);
                assert!(open(&key, &mut changed).is_err(), "{suite:?}, bit {bit}");
            }
            for len in 0..sealed.len() {
                let mut cut = sealed[..len].to_vec();
                assert!(open(&key, &mut cut).is_err(), "cut at {len}");
            }
        }
    }

    #[test]
    fn another_key_counter_or_cipher_opens_nothing() {
        let mut sealed = unsealed_datagram(b"a message");
        let key = Key::new(Suite::Aes256Gcm, &[7; 32]);
        assert!(key.seal(HEADER, &mut sealed).is_ok());
        let others = [
            (Suite::Aes256Gcm, 8, HEADER.counter),
            (Suite::ChaCha20Poly1305, 7, HEADER.counter),
            (Suite::Aegis256, 7, HEADER.counter),
            (Suite::Aes256Gcm, 7, Counter(0)),
        ];
        for (suite, key, counter) in others {
            let key = Key::new(suite, &[key; 32]);
            let header = Header { counter, ..HEADER };
            assert!(key.open(header, &mut sealed.clone()[HEADER_LEN..]).is_err());
        }
    }

    #[test]
    fn aegis_matches_the_test_vector_of_its_rfc() {
        let mut key = [0; 32];
        let mut nonce = [0; 32];
        let mut message = [0; 16];
        key[..2].copy_from_slice(&[0x10, 0x01]);
        nonce[..3].copy_from_slice(&[0x10, 0x00, 0x02]);
        let tag: [u8; 16] = Aegis256::new(&key, &nonce).encrypt_in_place(&mut message, &[]);
        let sealed = [message, tag].map(u128::from_be_bytes);
        assert_eq!(sealed, [0x754f_c3d8_c973_246d_cc6d_7414_12a4_b236, 0x3fe9_1994_768b_332e_d7f5_70a1_9ec5_896e]);
    }

    #[test]
    fn the_message_does_not_show_in_the_packet() {
        for suite in Suite::ALL {
            let key = Key::new(suite, &[7; 32]);
            let mut sealed = unsealed_datagram(b"a message that is long enough");
            assert!(key.seal(HEADER, &mut sealed).is_ok());
            assert!(!sealed.windows(8).any(|window| window == b"message "));
        }
    }

    #[test]
    fn the_nonce_is_the_zero_padded_big_endian_counter() {
        let counter = Counter(0x0102_0304_0506_0708);
        assert_eq!(nonce(counter), [0, 0, 0, 0, 1, 2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(nonce::<32>(counter)[20..], nonce::<12>(counter));
    }

    #[test]
    fn sealed_packets_match_those_of_independent_implementations() {
        // Generated from the same key, nonce and header with OpenSSL, and for AEGIS-256 with a program written from its
        // RFC. They reveal a change that affects sealing and opening alike.
        let vectors =
            [(Suite::ChaCha20Poly1305, CHACHA_SEALED), (Suite::Aes256Gcm, AES_SEALED), (Suite::Aegis256, AEGIS_SEALED)];
        for (suite, expected) in vectors {
            let mut sealed = unsealed_datagram(b"weft");
            assert!(Key::new(suite, &[7; 32]).seal(HEADER, &mut sealed).is_ok());
            assert_eq!(sealed[HEADER_LEN..], expected);
        }
    }

    const HEADER: Header = Header { receiver: ReceiverIndex(3), counter: Counter(5) };
    const CHACHA_SEALED: [u8; 20] = [
        0x64, 0xc4, 0xf0, 0xe6, 0xaf, 0xfc, 0xd8, 0x78, 0x39, 0xbc, 0x7a, 0x27, 0x3c, 0xa2, 0xbc, 0xe3, 0x99, 0xd9,
        0xad, 0x9f,
    ];
    const AES_SEALED: [u8; 20] = [
        0xd3, 0xc7, 0xfa, 0x73, 0x4e, 0x17, 0xd7, 0x5b, 0xfc, 0x29, 0x4f, 0x07, 0x21, 0xb5, 0xb6, 0xaa, 0xd5, 0xa6,
        0x42, 0x61,
    ];
    const AEGIS_SEALED: [u8; 20] = [
        0xe6, 0x95, 0x9b, 0x6a, 0xfc, 0xea, 0x01, 0x24, 0xa0, 0xe2, 0x64, 0xf9, 0xb8, 0xb1, 0xe2, 0x55, 0x60, 0xe5,
        0x91, 0xc6,
    ];

    fn open<'a>(key: &Key, datagram: &'a mut [u8]) -> Result<&'a [u8], CipherError> {
        let header = Header::parse(datagram).map_err(|_| CipherError)?;
        key.open(header, &mut datagram[HEADER_LEN..])
    }

    fn unsealed_datagram(message: &[u8]) -> Vec<u8> {
        let mut datagram = vec![0; message.len() + OVERHEAD];
        datagram[HEADER_LEN..HEADER_LEN + message.len()].copy_from_slice(message);
        datagram
    }
}
