//! Why settings cannot be read.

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
        /// Where the value was given.
        place: String,
        /// The value.
        value: String,
        /// What is wrong with the value.
        reason: String,
    },
    /// A setting with one value was given a list, at this place.
    #[error("the argument '{0}' cannot be used multiple times")]
    Repeated(String),
    /// The value with this name has lost its zero bytes.
    #[error("{0} holds UTF-16 text that a shell has truncated: save the file as UTF-8")]
    Truncated(String),
    /// The cluster's range is asked for, but no cluster is followed.
    #[error("--kubernetes-range needs --kubernetes")]
    RangeWithoutKubernetes,
}
