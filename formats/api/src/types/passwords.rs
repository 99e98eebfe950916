//! The network's passwords, and how they are rotated.

use std::fmt;

use serde::{Deserialize, Serialize};
use weft_wire::PeerName;

/// The passwords that peers can join with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Passwords {
    /// The valid passwords; empty if anyone may join.
    pub passwords: Vec<PasswordInfo>,
    /// The number of reachable hosts, including this one.
    pub hosts: usize,
}

/// A password's metadata, without the secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordInfo {
    /// The password's id: eight hex digits.
    pub id: String,
    /// The time at which the password was added, in Unix seconds; `None` for the password that hosts were launched
    /// with.
    pub since: Option<u64>,
    /// The number of reachable hosts that accept the password.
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
    /// The password's id: eight hex digits.
    pub id: String,
}

/// The options of `DELETE /passwords/{id}`, which removes a password on all hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RemovePassword {
    /// If true, the password is removed even if some hosts have no other password.
    #[serde(default)]
    pub force: bool,
}

/// `POST /revoke`: ban hosts permanently, even though they know the password.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Revoke {
    /// The names or nicknames of the hosts to revoke.
    pub hosts: Vec<String>,
    /// The new password for the remaining hosts, which replaces all current ones.
    pub password: String,
    /// If true, the hosts are revoked even if some of the remaining hosts cannot be notified.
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
    /// The number of hosts that get the new password, including this one.
    pub hosts: usize,
    /// The revoked hosts, whose addresses the router goes on to take over.
    #[serde(default)]
    pub gone: Vec<PeerName>,
}
