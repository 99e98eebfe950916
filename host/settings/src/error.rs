//! The errors of reading and parsing settings.

use thiserror::Error;

/// A mistake in the settings. A `place` is the flag, the variable, or the key with its file and line.
#[derive(Debug, Error)]
pub enum SettingsError {
    /// The configuration file cannot be read, or is malformed.
    #[error("{0:#}")]
    File(anyhow::Error),
    /// No setting has this name.
    #[error("there is no setting {0}")]
    Unknown(String),
    /// A setting does not accept a value.
    #[error("invalid value '{value}' for '{place}': {reason}")]
    Invalid {
        /// The flag, variable or key of the file that gave the value.
        place: String,
        /// The rejected value.
        value: String,
        /// The reason why the value was rejected.
        reason: String,
    },
    /// A setting that takes one value was given several. The string names the flag, variable or key.
    #[error("the argument '{0}' cannot be used multiple times")]
    Repeated(String),
    /// A value is in another encoding than UTF-8. The string names the flag or variable.
    #[error("{0} is not UTF-8: save the file that it comes from as UTF-8")]
    NotUtf8(String),
    /// `--kubernetes-range` was given without `--kubernetes`.
    #[error("--kubernetes-range needs --kubernetes")]
    RangeWithoutKubernetes,
}
