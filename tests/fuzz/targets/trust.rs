//! The targets for invitations and certificates.

use weft_trust::{Admin, Authority, Binary, Certificate, Role, SigningKey, Subject, Token, verify};
use weft_wire::PeerName;

/// The most bytes of addresses that an invitation has: eight host names of the greatest length, with ports and commas.
const MAX_ADDRESSES_LEN: usize = 8 * (253 + ":65535,".len());

/// Fuzzes the token that is pasted after `weft join`: whatever parses must survive a round trip.
pub fn token(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Ok(token) = text.parse::<Token>() {
        assert_eq!(token.reveal().parse(), Ok(token));
    }
    // Few inputs have the right checksum, so they also go in as the fields behind it.
    if text.len() <= MAX_ADDRESSES_LEN {
        let token = Token { addresses: text.split(',').map(str::to_owned).collect(), ..example() };
        assert_eq!(token.reveal().parse(), Ok(token));
    }
}

pub fn token_corpus() -> Vec<Vec<u8>> {
    vec![format!("weft join {}\n", example().reveal()).into_bytes()]
}

fn example() -> Token {
    Token {
        network: authority().fingerprint(),
        secret: [1; 32].into(),
        expires: 1_800_000_000,
        addresses: vec!["192.0.2.1:6783".to_owned(), "[2001:db8::1]:6783".to_owned()],
    }
}

/// Fuzzes certificates as bytes and as text: each has one encoding, and only those that were really signed are valid.
pub fn certificate(data: &[u8]) {
    thread_local!(static KNOWN: (Authority, [Certificate; 2]) = (authority(), signed()));
    let text = String::from_utf8_lossy(data);
    if let Ok(certificate) = text.parse::<Certificate>() {
        assert_eq!(certificate.to_string(), text);
    }
    if let Ok(certificate) = Certificate::parse(data) {
        assert_eq!(certificate.emit(), data);
        KNOWN.with(|(authority, signed)| {
            assert_eq!(authority.check(&certificate, verify).is_ok(), signed.contains(&certificate))
        });
    }
}

pub fn certificate_corpus() -> Vec<Vec<u8>> {
    signed().into_iter().flat_map(|certificate| [certificate.emit(), certificate.to_string().into_bytes()]).collect()
}

fn key(n: u8) -> SigningKey {
    SigningKey::derive(&[n; 32])
}

fn subject(n: u8) -> Subject {
    Subject { name: PeerName::from_bytes([n; 6]), static_key: [n; 32], signing_key: key(n).public() }
}

fn authority() -> Authority {
    Authority { network_keys: [key(0).public()].into(), ..Authority::default() }
}

/// Returns the certificates of a member and of the admin host that admitted it.
fn signed() -> [Certificate; 2] {
    let admin = Admin::network_key(key(0)).certify(subject(1), Role::Admin);
    [Admin::host(key(1), admin.clone()).certify(subject(2), Role::Member), admin]
}
