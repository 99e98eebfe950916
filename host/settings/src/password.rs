//! The network's password, as people type it, keep it in a file or have it generated.

use std::fmt;
use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use weft_api::values::{decoded, secret};
use weft_linux::system::files;
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

/// Reads the password from the first line of a file that is not blank.
///
/// # Errors
/// The file cannot be read, is not text, or holds no password.
pub fn read_password(path: &Path) -> anyhow::Result<Password> {
    let file = path.display();
    let text = files::read(path, files::MAX_SETTINGS_FILE_SIZE)
        .and_then(|bytes| decoded(&Zeroizing::new(bytes)))
        .map(Zeroizing::new)
        .with_context(|| format!("cannot read the password file {file}"))?;
    let password = Password::from(text.as_str());
    ensure!(!password.0.is_empty(), "the password file {file} is empty");
    Ok(password)
}

/// A password that does not show in debug output and is wiped when dropped.
#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
pub struct Password(String);

impl Password {
    /// Returns the password as text, without surrounding blanks.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(..)")
    }
}

impl From<&str> for Password {
    /// Takes the first non-blank line, so that a file and a variable with the same text give the same password.
    fn from(text: &str) -> Self {
        Self(secret(text).to_owned())
    }
}

/// Generates a password of 120 random bits that [`is_revocation_password`] recognises.
///
/// # Errors
/// The system provides no random numbers.
pub fn generate_revocation_password() -> anyhow::Result<String> {
    let mut password = generate_password()?;
    password.replace_range(..REVOCATION_PREFIX.len(), REVOCATION_PREFIX);
    Ok(password)
}

/// Returns whether `weft host revoke` generated this password. A host that does not know such a password has missed that
/// revocation.
pub fn is_revocation_password(password: &str) -> bool {
    password.len() == GENERATED_PASSWORD_LENGTH
        && password.starts_with(REVOCATION_PREFIX)
        && password.bytes().all(|byte| ALPHABET.contains(&byte))
}

/// Generates a password of 128 random bits.
///
/// # Errors
/// The system provides no random numbers.
pub fn generate_password() -> anyhow::Result<String> {
    let mut bits = [0; 16];
    getrandom::fill(&mut bits).map_err(|error| anyhow!("the system provides no random numbers: {error}"))?;
    Ok(encode_base32(u128::from_be_bytes(bits)))
}

/// Encodes 128 bits as 26 characters that are not mistaken for each other when read out.
fn encode_base32(bits: u128) -> String {
    (0..GENERATED_PASSWORD_LENGTH)
        .rev()
        .filter_map(|position| {
            let [.., lowest] = (bits >> (5 * position)).to_be_bytes();
            ALPHABET.get(usize::from(lowest & 31)).copied().map(char::from)
        })
        .collect()
}

/// Digits and letters without i, l, o and u (Crockford's base 32, in lower case).
const ALPHABET: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
/// The number of characters in a generated password: 128 bits at five bits each.
const GENERATED_PASSWORD_LENGTH: usize = 26;
/// The prefix of the password of a revocation. Other generated passwords begin with a digit.
const REVOCATION_PREFIX: &str = "rv";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_128_bits_are_encoded_in_26_characters() {
        assert_eq!(encode_base32(0), "0".repeat(26));
        assert_eq!(encode_base32(u128::MAX), format!("7{}", "z".repeat(25)));
    }

    #[test]
    fn ordinary_passwords_are_not_mistaken_for_revocation_passwords() {
        assert!(is_revocation_password(&generate_revocation_password().unwrap()));
        for other in [&encode_base32(u128::MAX), "rv", "rv is what my password is."] {
            assert!(!is_revocation_password(other), "{other}");
        }
    }
}
