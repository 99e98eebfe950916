//! The roster of a network with certificates, and the replacement of its key.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use weft_wire::PeerName;

use crate::trust::Invite;

/// The hosts that may connect, whether they are up or down. It is empty in a network without certificates.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Roster {
    /// The hosts, in the order of their names.
    pub hosts: Vec<ListedHost>,
    /// The public network keys that this host trusts.
    pub network_keys: Vec<String>,
    /// The ids of the open invitations whose hosts are ephemeral.
    pub ephemeral_invitations: Vec<String>,
    /// Whether this host's clock is before the roster's last change.
    pub is_clock_behind: bool,
    /// The scopes of the open invitations that have one, by their ids.
    pub invitation_scopes: BTreeMap<String, Vec<String>>,
    /// The containers that are outside their hosts' scopes.
    pub outside_scope: Vec<OutsideScope>,
}

/// A container in a namespace that its host was not granted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct OutsideScope {
    /// Its host's nickname.
    pub host: String,
    /// Its addresses.
    pub addresses: Vec<IpAddr>,
    /// The full names that it would have.
    pub names: Vec<String>,
    /// What follows from it, and what to do.
    pub problem: String,
}

/// Makes an invitation, and says what becomes of its hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct InviteHosts {
    /// For how long and how often it is valid.
    #[serde(flatten)]
    pub invite: Invite,
    /// Whether its hosts are ephemeral.
    #[serde(default)]
    pub ephemeral: bool,
    /// The scope of its hosts; empty for none.
    #[serde(default)]
    pub namespaces: Vec<String>,
}

impl From<Invite> for InviteHosts {
    fn from(invite: Invite) -> Self {
        Self { invite, ephemeral: false, namespaces: Vec::new() }
    }
}

/// Sets the scope of a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetScope {
    /// The namespaces that its containers may be in, first that of those which name none; empty for any.
    pub namespaces: Vec<String>,
}

/// A host of the roster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListedHost {
    /// Its name in the mesh.
    pub name: PeerName,
    /// What people call it, or that name again.
    pub nickname: String,
    /// What it may do.
    pub role: HostRole,
    /// Whether it has saved a network key that counts.
    pub holds_key: bool,
    /// The id of the invitation that it came by; none for the first host, and for one that is older than the roster.
    pub invitation: Option<String>,
    /// The namespaces that its containers may be in; empty for any.
    #[serde(default)]
    pub namespaces: Vec<String>,
}

impl ListedHost {
    /// A host without the key, an invitation or a scope.
    pub fn new(name: PeerName, nickname: String, role: HostRole) -> Self {
        Self { name, nickname, role, holds_key: false, invitation: None, namespaces: Vec::new() }
    }
}

weft_wire::labelled! {
    /// What a host of the roster may do.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    #[non_exhaustive]
    pub enum HostRole {
        /// Speak for itself.
        Member = "member",
        /// Also admit and revoke members, and change objects.
        Admin = "admin",
        /// Speak for itself, until it has vanished for some minutes.
        Ephemeral = "ephemeral",
    }
}

/// Replaces all network keys by one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplaceKey {
    /// Makes a new key, which the present one names as its successor. Other hosts follow by themselves.
    Rotate,
    /// Makes a new key without the present one. Each other host has to be told to trust it.
    Recover,
    /// Trusts this public key alone, which another host has made.
    Trust(String),
}

/// The key that has replaced the others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplacedKey {
    /// Its public half.
    pub public_key: String,
    /// The objects that this host has signed anew with it, each as its kind and id.
    pub objects: Vec<String>,
}

impl ReplacedKey {
    /// A key with which this host has signed nothing.
    pub fn new(public_key: String) -> Self {
        Self { public_key, objects: Vec::new() }
    }
}

/// What came of telling the admins that this host is being reset.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departed {
    /// Whether another host knows that its certificate has ended.
    pub is_revoked: bool,
}
