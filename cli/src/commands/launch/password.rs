//! The network's password, as people type it or keep it in a file.

use std::fmt;
use std::path::Path;

use anyhow::{Context, ensure};
use weft_api::values::{decoded, secret};
use weft_linux::system::files;
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

/// The password in the first line of a file.
///
/// # Errors
/// The file cannot be read, or holds no password.
pub(crate) fn read_password(path: &Path) -> anyhow::Result<Password> {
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
