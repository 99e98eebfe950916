//! The network's password, as people type it, keep it in a file or have it generated.

use std::fmt;
use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use weft_api::values::{decoded, secret};
use weft_linux::system::files;
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

/// The password in the first line of a file.
///
/// # Errors
/// The file cannot be read, or holds no password.
pub fn read_password(path: &Path) -> anyhow::Result<Password> {
    let file = path.display();
    let bytes = files::read(path, files::MAX_SETTINGS)
        .map(Zeroizing::new)
        .with_context(|| format!("cannot read the password file {file}"))?;
    let text = Zeroizing::new(decoded(&bytes));
    let password = Password::from(text.as_str());
    ensure!(!password.0.is_empty(), "the password file {file} is empty");
    Ok(password)
}

/// A password that does not show in debug output and is wiped when dropped.
#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
pub struct Password(String);

impl Password {
    /// The cleaned password.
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

/// A password of 120 bits that [`is_of_revocation`] recognises.
///
/// # Errors
/// The system provides no random numbers.
pub fn fresh_revocation_password() -> anyhow::Result<String> {
    let mut password = fresh_password()?;
    password.replace_range(..REVOCATION_MARK.len(), REVOCATION_MARK);
    Ok(password)
}

/// Whether `weft revoke` has made this password. A host that does not know it has missed that revocation.
pub fn is_of_revocation(password: &str) -> bool {
    password.len() == LENGTH
        && password.starts_with(REVOCATION_MARK)
        && password.bytes().all(|byte| ALPHABET.contains(&byte))
}

/// A password of 128 random bits.
///
/// # Errors
/// The system provides no random numbers.
pub fn fresh_password() -> anyhow::Result<String> {
    let mut bits = [0; 16];
    getrandom::fill(&mut bits).map_err(|error| anyhow!("the system provides no random numbers: {error}"))?;
    Ok(spelled(u128::from_be_bytes(bits)))
}

/// 128 bits in 26 characters that are not mistaken for each other when read out.
fn spelled(bits: u128) -> String {
    let digit = |i: usize| {
        let five_bits = (bits >> (5 * i)) & 31;
        let index = usize::try_from(five_bits).unwrap_or_default();
        ALPHABET.get(index).copied().map(char::from)
    };
    (0..LENGTH).rev().filter_map(digit).collect()
}

/// Digits and letters without i, l, o and u (Crockford's base 32, in lower case).
const ALPHABET: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
/// The characters of a generated password.
const LENGTH: usize = 26;
/// How the password of a revocation begins; other generated ones begin with a digit.
const REVOCATION_MARK: &str = "rv";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_bits_are_spelled_in_the_promised_length() {
        assert_eq!(spelled(0), "0".repeat(26));
        assert_eq!(spelled(u128::MAX), format!("7{}", "z".repeat(25)));
    }

    #[test]
    fn only_the_password_of_a_revocation_is_taken_for_one() {
        assert!(is_of_revocation(&fresh_revocation_password().unwrap()));
        for other in [&spelled(u128::MAX), "rv", "rv is what my password is."] {
            assert!(!is_of_revocation(other), "{other}");
        }
    }
}
