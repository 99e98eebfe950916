//! What the router knows of the file that its variables came from: their lines, and what was doubtful there.
//!
//! It holds no values, and passes from process to process as JSON in one variable.

use std::collections::BTreeMap;
use std::env;

use anyhow::bail;
use serde::{Deserialize, Serialize};
use weft_daemon::process::program::PASSWORD;

use super::syntax::words;
use crate::variables::{ARGS, SOURCES, mentions};

/// The most doubts of one risk that are kept.
const MAX_DOUBTS: usize = 8;

/// The file of variables of this process. It is empty if there is none.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sources {
    path: String,
    /// The line of each variable in force.
    pub(super) lines: BTreeMap<String, usize>,
    pub(super) doubts: Vec<Doubt>,
}

/// A line that may not do what its writer meant.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Doubt {
    pub(super) line: usize,
    pub(super) risk: Risk,
    pub(super) text: String,
}

/// What a doubtful line may do to the password.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Risk {
    None,
    /// The line has a password under a name that weft does not read.
    PasswordMisnamed,
    /// The line may have been meant to give one.
    PasswordMissing,
    /// The password is read otherwise than it is written.
    PasswordAltered,
}

/// What decides whether a doubt keeps the router from starting.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Circumstances {
    /// Whether the router would have neither a password nor a certificate.
    pub(crate) is_open: bool,
    /// Whether this host's last router had neither.
    pub(crate) was_open: bool,
    /// Whether the password is that of the variable, and the last router cannot have had it from the same line.
    pub(crate) is_password_new: bool,
}

impl Doubt {
    pub(super) fn new(line: usize, risk: Risk, text: impl Into<String>) -> Self {
        let text = text.into();
        Self { line, risk, text }
    }
}

impl Sources {
    pub(super) fn new(path: &str) -> Self {
        Self { path: path.to_owned(), ..Self::default() }
    }

    /// The sources that this process was told of.
    pub(crate) fn inherited() -> Self {
        let text = env::var(SOURCES).unwrap_or_default();
        serde_json::from_str(&text).unwrap_or_default()
    }

    pub(super) fn add(&mut self, doubt: Doubt) {
        let alike = self.doubts.iter().filter(|other| other.risk == doubt.risk);
        if alike.count() < MAX_DOUBTS {
            self.doubts.push(doubt);
        }
    }

    /// Refuses a start that may be open, or have another password, by mistake. A host that has run like this goes on.
    pub(crate) fn check(&self, host: Circumstances) -> anyhow::Result<()> {
        for doubt in &self.doubts {
            let warning = self.warning(doubt);
            match doubt.risk {
                Risk::PasswordMisnamed | Risk::PasswordMissing if host.is_open => {
                    if doubt.risk == Risk::PasswordMisnamed || !host.was_open {
                        bail!("{warning}. The router does not start without a password, since anybody could join");
                    }
                }
                Risk::PasswordAltered if host.is_password_new => bail!(warning),
                Risk::None | Risk::PasswordMisnamed | Risk::PasswordMissing | Risk::PasswordAltered => {}
            }
        }
        Ok(())
    }

    /// Whether the password is read otherwise than it is written.
    pub(crate) fn alters_password(&self) -> bool {
        self.doubts.iter().any(|doubt| doubt.risk == Risk::PasswordAltered)
    }

    /// The doubts, for the status.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        self.doubts.iter().map(|doubt| self.warning(doubt))
    }

    fn warning(&self, doubt: &Doubt) -> String {
        format!("{}:{}: {}", self.path, doubt.line, doubt.text)
    }

    /// An error with the file and line in front, if it names a variable of the file or quotes a part of its value.
    pub(crate) fn locate(&self, error: &str) -> Option<String> {
        if mentions(error, &self.path) {
            return None;
        }
        let by_name = self.lines.iter().find(|(name, _)| mentions(error, name));
        let (_, line) = by_name.or_else(|| {
            self.lines.iter().find(|(name, _)| parts(name).iter().any(|part| part.len() > 1 && mentions(error, part)))
        })?;
        Some(format!("{}:{line}: {error}", self.path))
    }
}

/// The parts of a variable's value that an error may quote.
fn parts(name: &str) -> Vec<String> {
    let value = env::var(name).unwrap_or_default();
    let words = match name {
        PASSWORD => Vec::new(),
        ARGS => words(&value),
        _ => vec![value],
    };
    let parts = words.iter().flat_map(|word| word.split(['=', ',']));
    parts.map(|part| part.trim().to_owned()).collect()
}
