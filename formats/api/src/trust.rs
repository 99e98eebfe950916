//! Certificates, admins and invitations.

use serde::{Deserialize, Serialize};
use weft_wire::PeerName;

/// The response to `GET /trust`: the network's certificate state, as this host knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trust {
    /// The fingerprint of the network's keys; none in a network without certificates.
    pub network: Option<String>,
    /// This host's role, which determines its permissions.
    pub role: Role,
    /// True if the network is being converted to certificates, and still admits hosts by its password.
    pub converting: bool,
    /// The hosts that the conversion waits for; set only on the host that started it.
    pub awaited: Vec<Host>,
    /// The hosts whose certificates make them admins.
    pub admins: Vec<Host>,
    /// The hosts that are revoked, and so cannot connect.
    pub revoked: Vec<Host>,
    /// The invitations that can still be redeemed.
    pub invitations: Vec<Invitation>,
}

/// The role of a host in a network with certificates, which determines its permissions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// A host that may connect and publish only its own state.
    #[default]
    Member,
    /// A member that may also admit and revoke members, and change objects.
    Admin,
    /// A host that has saved the network key, and so may also appoint and revoke admins.
    KeyHolder,
    /// A host with the permissions of [`Self::KeyHolder`] for a limited time, while the network key is unlocked on it.
    Unlocked,
}

/// A host's peer name and nickname.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// The host's peer name.
    pub name: PeerName,
    /// The host's nickname, or its peer name if no nickname is known.
    pub nickname: String,
}

/// An invitation, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// The invitation's id, by which it is listed and cancelled.
    pub id: String,
    /// The time at which the invitation expires, in Unix seconds.
    pub expires: u64,
    /// True if the invitation is valid for any number of hosts, not just one.
    pub reusable: bool,
}

/// The request `POST /trust`: converts the network from a password to certificates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Convert {
    /// If true, hosts that cannot get a certificate now are left out.
    #[serde(default)]
    pub force: bool,
}

/// The request `POST /invitations`: creates an invitation. A host that was given no password first creates a
/// network with certificates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Invite {
    /// The invitation's lifetime, in seconds.
    pub seconds: u64,
    /// True if the invitation is valid for any number of hosts, not just one.
    #[serde(default)]
    pub reusable: bool,
    /// The addresses at which new hosts can reach this host, as `HOST[:PORT]`, in addition to those that it advertises.
    #[serde(default)]
    pub addresses: Vec<String>,
    /// True if the hosts that join with the invitation are ephemeral.
    #[serde(default)]
    pub ephemeral: bool,
    /// The scope of the hosts that join with the invitation; empty for no restriction.
    #[serde(default)]
    pub namespaces: Vec<String>,
}

impl Invite {
    /// Creates a request for an invitation that admits one permanent host without a scope, for so many seconds.
    pub fn new(seconds: u64) -> Self {
        Self { seconds, reusable: false, addresses: Vec::new(), ephemeral: false, namespaces: Vec::new() }
    }
}

/// A new invitation.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invited {
    /// The invitation's id, expiry and reusability.
    #[serde(flatten)]
    pub invitation: Invitation,
    /// The secret for `weft join`, which nobody stores.
    pub token: String,
}

/// The request `POST /revocations`: revokes hosts, so that they can no longer connect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeHosts {
    /// The names or nicknames of the hosts to revoke.
    pub hosts: Vec<String>,
}

/// The response to `POST /revocations`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokedHosts {
    /// What the admins among the hosts have signed.
    #[serde(flatten)]
    pub kept: Kept,
    /// The hosts that were not revoked before.
    #[serde(default)]
    pub revoked: Vec<Host>,
    /// All hosts that the request names. The router goes on to take their addresses over.
    #[serde(default)]
    pub gone: Vec<PeerName>,
}

/// The request `POST /takeover`: waits until the router has completed the revocation of hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AwaitTakeover {
    /// The hosts that this router has just revoked.
    pub hosts: Vec<PeerName>,
}

/// The response to `POST /takeover`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    /// The number of addresses that were taken over.
    pub addresses: u64,
    /// The number of hosts that accept the revocation's password, if it has one.
    pub switched: usize,
    /// The hosts whose addresses were not taken over.
    pub remaining: Vec<PeerName>,
}

/// The admissions and objects that stay valid although the admins that signed them were revoked or demoted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    /// The hosts that the former admins admitted.
    pub hosts: Vec<Host>,
    /// The objects that the former admins were the last to change, each as its kind and id.
    pub objects: Vec<String>,
}

/// The secret of a network key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkKey {
    /// The secret as text, as `weft admin export` prints it.
    pub key: String,
    /// The time for which the host holds the key, in memory only. If `None`, the host saves the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seconds: Option<u64>,
}

impl NetworkKey {
    /// The prefix of a key's text. The secret follows in hex.
    pub const PREFIX: &str = "weft-network-key-";
}

/// The request `DELETE /trust/key`: makes a host forget the network key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lock {
    /// If true, the host also deletes the key that it has saved.
    #[serde(default)]
    pub saved: bool,
}

/// The request and response of `POST /trust/key`: adds a trusted key to a network that has lost its network key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recover {
    /// The public key to trust. In a request, `None` makes this host create a new key.
    #[serde(default)]
    pub public_key: Option<String>,
}
