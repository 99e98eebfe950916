//! The network's passwords, and how they are rotated.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The passwords that peers can join with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Passwords {
    /// Empty if anyone may join.
    pub passwords: Vec<PasswordInfo>,
    /// How many hosts are within reach, this one included.
    pub hosts: usize,
}

/// A password's metadata, without the secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordInfo {
    /// Its id: eight hex digits.
    pub id: String,
    /// When it was added, Unix seconds; none for the one that hosts were launched with.
    pub since: Option<u64>,
    /// How many of the hosts within reach accept it.
    pub hosts: usize,
}

/// An additional password that peers can join with.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddPassword {
    /// The password.
    pub password: String,
}

impl fmt::Debug for AddPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AddPassword(..)")
    }
}

/// The id of a newly added password.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddedPassword {
    /// Eight hex digits.
    pub id: String,
}

/// How a password is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RemovePassword {
    /// Remove it even if some hosts have no other password.
    #[serde(default)]
    pub force: bool,
}

/// `POST /revoke`: ban hosts permanently, even though they know the password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Revoke {
    /// Names or nicknames.
    pub hosts: Vec<String>,
    /// The new password for the remaining hosts, which replaces all current ones.
    pub password: String,
    /// Proceed even if some of the remaining hosts cannot be notified.
    #[serde(default)]
    pub force: bool,
}

impl fmt::Debug for Revoke {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Revoke").field("hosts", &self.hosts).finish_non_exhaustive()
    }
}

/// The result of revoking hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revoked {
    /// The new password's id: eight hex digits.
    pub id: String,
    /// How many hosts get it, this one included.
    pub hosts: usize,
}
