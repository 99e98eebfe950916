//! The roster of a network with certificates, and the replacement of its key.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use weft_wire::PeerName;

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
    /// True if this host's clock is earlier than the time of the roster's last change.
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
    /// The nickname of the container's host.
    pub host: String,
    /// The container's addresses.
    pub addresses: Vec<IpAddr>,
    /// The fully qualified names that the container would have if it were within the scope.
    pub names: Vec<String>,
    /// A message that explains the consequences and the remedy.
    pub problem: String,
}

/// The request `PUT /scopes/{host}`: sets the scope of a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetScope {
    /// The namespaces that the host's containers may be in; empty for any. The first is the default for containers that
    /// name no namespace.
    pub namespaces: Vec<String>,
}

/// A host of the roster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ListedHost {
    /// The host's peer name.
    pub name: PeerName,
    /// The host's nickname, or its peer name if no nickname is known.
    pub nickname: String,
    /// The host's role, which determines its permissions.
    pub role: HostRole,
    /// True if the host has saved a network key that is still trusted.
    pub holds_key: bool,
    /// The id of the invitation that the host joined with; `None` for the first host, and for a host that is older than
    /// the roster.
    pub invitation: Option<String>,
    /// The namespaces that the host's containers may be in; empty for any.
    #[serde(default)]
    pub namespaces: Vec<String>,
    /// The time since which this host has not reached the host, in Unix seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub down_since: Option<u64>,
    /// The advice on how to end the host, while it is down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

impl ListedHost {
    /// Creates an entry for a host that has no network key, invitation or scope.
    pub fn new(name: PeerName, nickname: String, role: HostRole) -> Self {
        Self {
            name,
            nickname,
            role,
            holds_key: false,
            invitation: None,
            namespaces: Vec::new(),
            down_since: None,
            remedy: None,
        }
    }
}

weft_wire::labelled! {
    /// The role of a host of the roster, which determines its permissions.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    #[non_exhaustive]
    pub enum HostRole {
        /// A host that may connect and publish only its own state.
        Member = "member",
        /// A member that may also admit and revoke members, and change objects.
        Admin = "admin",
        /// A member that is removed from the roster after it has been unreachable for some minutes.
        Ephemeral = "ephemeral",
    }
}

/// The request `POST /trust/key/replacement`: replaces all network keys with a single key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplaceKey {
    /// Creates a new key, which the current key signs as its successor. Other hosts switch to it automatically.
    Rotate,
    /// Creates a new key without the current key. Every other host must then be made to trust it.
    Recover,
    /// Trusts only this public key, which another host has created.
    Trust(String),
}

/// The response to [`ReplaceKey`]: the new network key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplacedKey {
    /// The public half of the new key.
    pub public_key: String,
    /// The objects that this host has signed again with the new key, each as its kind and id.
    pub objects: Vec<String>,
}

impl ReplacedKey {
    /// Creates a response in which no objects were signed again.
    pub fn new(public_key: String) -> Self {
        Self { public_key, objects: Vec::new() }
    }
}

/// The response to `POST /roster/departure`, which notifies the admins that this host is being reset.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departed {
    /// True if another host knows that this host's certificate is no longer valid.
    pub is_revoked: bool,
}

/// The request `POST /consequences`: a change that is only compared with the present state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Change {
    /// A host gets a scope.
    Scope {
        /// The host's name or nickname.
        host: String,
        /// The namespaces of the scope; empty for none.
        namespaces: Vec<String>,
    },
    /// The hosts with these names or nicknames are revoked.
    Revoke(Vec<String>),
    /// This host trusts only this network key, which another host has created.
    TrustOnly(String),
    /// This host restarts with another DNS domain, or without DNS.
    Domain(Option<String>),
    /// Objects of one kind are removed.
    Remove {
        /// `policy`, `service` or `gateway`.
        kind: String,
        /// The names of the objects.
        names: Vec<String>,
    },
}
