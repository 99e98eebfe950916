//! The id under which a container has its addresses and names, in the API, in gossip and in the state.

use std::fmt;
use std::str::FromStr;

use serde_with::{DeserializeFromStr, SerializeDisplay};
use thiserror::Error;

/// The holder of an address or a name: a Docker container's full id, `pid-<N>-<start time>`, `netns:<path>`, or one of
/// the two constants.
///
/// Invariant: 1 to 255 bytes, no control characters, no blanks.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, SerializeDisplay, DeserializeFromStr)]
pub struct ContainerId(String);

impl ContainerId {
    /// The id of the host itself, when it is exposed on the network (`weft attach --host`).
    pub const EXPOSE: &str = "weft:expose";
    /// The id for an address outside the network that has a DNS name in it (`weft dns add IP`).
    pub const EXTERN: &str = "weft:extern";
    /// The prefix of the id of a container that was attached by CNI.
    pub const CNI_PREFIX: &str = "cni:";
    /// Maximum length of an id in bytes; also the limit of the address table's format.
    pub const MAX: usize = 255;

    /// Creates a container id from text, after validating it.
    ///
    /// # Errors
    /// The id is empty, too long, or holds blanks or control characters.
    pub fn new(id: impl Into<String>) -> Result<Self, ContainerIdError> {
        let id = id.into();
        if id.is_empty() {
            return Err(ContainerIdError::Empty);
        }
        if id.len() > Self::MAX {
            return Err(ContainerIdError::TooLong { len: id.len() });
        }
        if id.chars().any(|c| c.is_control() || c.is_whitespace()) {
            return Err(ContainerIdError::Blank(id));
        }
        Ok(Self(id))
    }

    /// Returns the id of the host itself, [`Self::EXPOSE`].
    pub fn expose() -> Self {
        Self(Self::EXPOSE.to_owned())
    }

    /// Returns the id for addresses outside the network, [`Self::EXTERN`].
    pub fn external() -> Self {
        Self(Self::EXTERN.to_owned())
    }

    /// Returns the full id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether this is the id of an attachment by CNI or by podman's driver.
    pub fn is_cni(&self) -> bool {
        self.0.starts_with(Self::CNI_PREFIX)
    }

    /// Returns the id for display: a container engine's id is shortened to its first 12 digits.
    pub fn short(&self) -> &str {
        // `cni:NETWORK:CONTAINER:INTERFACE`
        let by_cni = self.0.strip_prefix(Self::CNI_PREFIX).and_then(|id| id.split(':').nth(1));
        let id = by_cni.unwrap_or(&self.0);
        if is_engine_id(id) { id.get(..12).unwrap_or(id) } else { id }
    }
}

/// Returns whether an id has the format used by Docker and other engines: 64 hex digits.
pub fn is_engine_id(id: &str) -> bool {
    id.len() == 64 && id.bytes().all(|c| c.is_ascii_hexdigit())
}

/// An invalid container id.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ContainerIdError {
    /// The id is empty.
    #[error("a container id is empty")]
    Empty,
    /// The id is longer than [`ContainerId::MAX`].
    #[error("a container id of {len} bytes is longer than the {} allowed", ContainerId::MAX)]
    TooLong {
        /// The length of the id, in bytes.
        len: usize,
    },
    /// The id contains a blank or a control character.
    #[error("the container id {0:?} has a blank or a control character in it")]
    Blank(String),
}

impl fmt::Display for ContainerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for ContainerId {
    type Err = ContainerIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::new(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_docker_ids_are_cut_for_display() {
        let docker = "0123456789abcdef".repeat(4);
        assert_eq!(ContainerId::new(docker).unwrap().short(), "0123456789ab");
        let other = ContainerId::new("netns:/run/netns/c1").unwrap();
        assert_eq!(other.short(), "netns:/run/netns/c1");
    }

    #[test]
    fn container_ids_are_bounded_and_printable() {
        assert_eq!(ContainerId::new(""), Err(ContainerIdError::Empty));
        assert!(ContainerId::new("a b").is_err());
        assert!(ContainerId::new("a\x1b").is_err());
        assert!(ContainerId::new("a".repeat(255)).is_ok());
        assert!(ContainerId::new("a".repeat(256)).is_err());
        assert!(serde_json::from_str::<ContainerId>("\"\"").is_err());
    }
}
