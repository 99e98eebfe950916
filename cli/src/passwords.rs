//! `weft password`: makes passwords, and replaces the network's.

use std::path::Path;

use anyhow::anyhow;
use serde::Serialize;
use serde_json::json;
use weft_api::types::{AddPassword, PasswordInfo, RemovePassword};

use crate::args::passwords::PasswordCommand;
use crate::caller::{Caller, Done};
use crate::launch::read_password;
use crate::output::lines;

impl Caller {
    pub(crate) fn password(&mut self) -> Done {
        let password = fresh_password()?;
        self.show(&json!({ "password": password }), |_| lines([&password]))
    }

    pub(crate) async fn passwords(&mut self, what: PasswordCommand) -> Done {
        #[derive(Serialize)]
        struct Added {
            id: String,
            /// Only if this command generated it.
            password: Option<String>,
        }
        match what {
            PasswordCommand::Add { password_file } => {
                let (password, made) = given_or(password_file.as_deref(), fresh_password)?;
                let request = AddPassword { password };
                let id = if made.is_some() {
                    self.client.add_generated_password(&request).await?
                } else {
                    self.client.add_password(&request).await?
                };
                self.output.note(&format!(
                    "all hosts accept password {id} as well; put it where each host reads its own from, then remove the old one: weft password list"
                ));
                let added = Added { id, password: made };
                self.show(&added, |added| lines(&added.password))
            }
            PasswordCommand::List => {
                let passwords = self.client.passwords().await?;
                self.show(&passwords, |all| {
                    let line = |password: &PasswordInfo| {
                        let (id, known) = (&password.id, password.hosts);
                        format!("{id} accepted by {known} of {} hosts\n", all.hosts)
                    };
                    all.passwords.iter().map(line).collect()
                })
            }
            PasswordCommand::Remove { id, force } => {
                let how = RemovePassword { force };
                Ok(self.client.remove_password(&id, how).await?)
            }
        }
    }
}

/// The password from this file, or a new one. A new one is also returned as the second value, for printing.
pub(crate) fn given_or(
    file: Option<&Path>,
    fresh: fn() -> anyhow::Result<String>,
) -> anyhow::Result<(String, Option<String>)> {
    match file {
        Some(file) => Ok((read_password(file)?.as_str().to_owned(), None)),
        None => {
            let made = fresh()?;
            Ok((made.clone(), Some(made)))
        }
    }
}

/// A password of 120 bits that [`is_of_revocation`] recognises.
pub(crate) fn fresh_revocation_password() -> anyhow::Result<String> {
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

fn fresh_password() -> anyhow::Result<String> {
    let mut bits = [0; 16];
    getrandom::fill(&mut bits)
        .map_err(|error| anyhow!("the system provides no random numbers: {error}"))?;
    Ok(spelled(u128::from_be_bytes(bits)))
}

/// 128 bits in 26 characters that are not mistaken for each other when read out.
pub(crate) fn spelled(bits: u128) -> String {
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
    fn only_the_password_of_a_revocation_is_taken_for_one() {
        assert!(is_of_revocation(&fresh_revocation_password().unwrap()));
        for other in [&spelled(u128::MAX), "rv", "rv is what my password is."] {
            assert!(!is_of_revocation(other), "{other}");
        }
    }
}
