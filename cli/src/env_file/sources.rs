//! The router's record of its environment file: the line of each variable, and warnings about suspicious lines.
//!
//! The record holds no values, and passes from process to process as JSON in one variable.

use std::collections::BTreeMap;
use std::env;

use anyhow::bail;
use serde::{Deserialize, Serialize};
use weft_process::program::PASSWORD;

use super::syntax::words;
use crate::variables::{ARGS, SOURCES, mentions};

/// The maximum number of warnings that are kept for each [`Risk`], which keeps the variable and the status short.
const MAX_WARNINGS_PER_RISK: usize = 8;

/// The line numbers and warnings of this process's environment file. Empty if there is no such file.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct EnvFileRecord {
    path: String,
    /// The line of each variable in force.
    pub(super) lines: BTreeMap<String, usize>,
    #[serde(rename = "doubts")]
    pub(super) warnings: Vec<LineWarning>,
}

/// A warning about a line that may not do what its writer meant.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LineWarning {
    pub(super) line: usize,
    pub(super) risk: Risk,
    pub(super) text: String,
}

/// The effect that a suspicious line may have on the password.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Risk {
    None,
    /// The line has a password under a name that weft does not read.
    PasswordMisnamed,
    /// The line may have been meant to set a password.
    PasswordMissing,
    /// The password that is read differs from the text in the file.
    PasswordAltered,
}

/// The facts about a host's password that decide whether a warning keeps the router from starting.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PasswordState {
    /// True if the router would have neither a password nor a certificate.
    pub(crate) is_missing: bool,
    /// True if this host's previous router had neither a password nor a certificate.
    pub(crate) was_missing: bool,
    /// True if the password comes from `WEFT_PASSWORD`, and the last router cannot have had it from the same line.
    pub(crate) is_password_new: bool,
}

impl LineWarning {
    pub(super) fn new(line: usize, risk: Risk, text: impl Into<String>) -> Self {
        let text = text.into();
        Self { line, risk, text }
    }
}

impl EnvFileRecord {
    pub(super) fn new(path: &str) -> Self {
        Self { path: path.to_owned(), ..Self::default() }
    }

    /// Reads the record that the service's first process has put into `WEFT_SOURCES`.
    pub(crate) fn inherited() -> Self {
        let text = env::var(SOURCES).unwrap_or_default();
        serde_json::from_str(&text).unwrap_or_default()
    }

    pub(super) fn add(&mut self, warning: LineWarning) {
        let alike = self.warnings.iter().filter(|other| other.risk == warning.risk);
        if alike.count() < MAX_WARNINGS_PER_RISK {
            self.warnings.push(warning);
        }
    }

    /// Fails if the router may be about to start without a password, or with a wrong one, by mistake. A host that has
    /// already run like this may start, unless the password's variable is misnamed.
    pub(crate) fn check(&self, host: PasswordState) -> anyhow::Result<()> {
        for warning in &self.warnings {
            let message = self.format_warning(warning);
            match warning.risk {
                Risk::PasswordMisnamed | Risk::PasswordMissing if host.is_missing => {
                    if warning.risk == Risk::PasswordMisnamed || !host.was_missing {
                        bail!(
                            "{message} (the router does not start without a password, since the other hosts would refuse it)"
                        );
                    }
                }
                Risk::PasswordAltered if host.is_password_new => bail!(message),
                Risk::None | Risk::PasswordMisnamed | Risk::PasswordMissing | Risk::PasswordAltered => {}
            }
        }
        Ok(())
    }

    /// Returns whether the password that is read differs from the text in the file.
    pub(crate) fn alters_password(&self) -> bool {
        self.warnings.iter().any(|warning| warning.risk == Risk::PasswordAltered)
    }

    /// Returns the warnings, each with its file and line, for the status.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        self.warnings.iter().map(|warning| self.format_warning(warning))
    }

    fn format_warning(&self, warning: &LineWarning) -> String {
        format!("{}:{}: {}", self.path, warning.line, warning.text)
    }

    /// Prefixes an error with the file and line, if the error names a variable of the file or quotes a part of its value.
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

/// Returns the parts of a variable's value that an error may quote.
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
