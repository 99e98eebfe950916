//! Certificates, admins and invitations.

use serde::{Deserialize, Serialize};
use weft_wire::PeerName;

/// How a network admits hosts, as this one knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trust {
    /// The fingerprint of the network's keys; none in a network without certificates.
    pub network: Option<String>,
    /// What this host may do.
    pub role: Role,
    /// Whether the network is being converted, and still admits hosts by its password.
    pub converting: bool,
    /// The hosts that the conversion waits for, on the host that has begun it.
    pub awaited: Vec<Host>,
    /// The hosts whose certificates make them admins.
    pub admins: Vec<Host>,
    /// The hosts that are shut out.
    pub revoked: Vec<Host>,
    /// The invitations that can still be redeemed.
    pub invitations: Vec<Invitation>,
}

/// What a host may do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Speak for itself.
    #[default]
    Member,
    /// Also admit and revoke members, and change objects.
    Admin,
    /// Also make and revoke admins, for it holds the network key.
    KeyHolder,
    /// The same for a while.
    Unlocked,
}

/// A host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// Its name in the mesh.
    pub name: PeerName,
    /// What people call it, or that name again.
    pub nickname: String,
}

/// An invitation, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// Its name.
    pub id: String,
    /// Unix seconds.
    pub expires: u64,
    /// Whether it serves any number of hosts.
    pub reusable: bool,
}

/// Gives the network certificates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Convert {
    /// Leave out the hosts that cannot get one now.
    #[serde(default)]
    pub force: bool,
}

/// Makes an invitation. A host that is alone, and has no password, begins a network with certificates for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invite {
    /// For how many seconds it can be redeemed.
    pub seconds: u64,
    /// Whether it serves any number of hosts.
    #[serde(default)]
    pub reusable: bool,
    /// Where new hosts reach this one, as `HOST[:PORT]`, beside the addresses that it advertises.
    #[serde(default)]
    pub addresses: Vec<String>,
}

/// A new invitation.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invited {
    /// What is known of it.
    #[serde(flatten)]
    pub invitation: Invitation,
    /// The secret for `weft join`, which nobody stores.
    pub token: String,
}

/// Shuts hosts out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeHosts {
    /// Their names or nicknames.
    pub hosts: Vec<String>,
}

/// What stays valid of all that revoked admins have signed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    /// The hosts that they have admitted.
    pub hosts: Vec<Host>,
    /// The objects that they have changed last, each as its kind and id.
    pub objects: Vec<String>,
}

/// The secret of a network key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkKey {
    /// As `weft admin export` prints it.
    pub key: String,
    /// For how long a host is to hold it, in memory only; without this it is saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seconds: Option<u64>,
}

impl NetworkKey {
    /// How the text of a key begins. The secret follows in hex.
    pub const PREFIX: &str = "weft-network-key-";
}

/// Has a host forget the network key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lock {
    /// Also the one that it has saved.
    #[serde(default)]
    pub saved: bool,
}

/// A further network key, for a network that has lost its own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recover {
    /// The public key to trust; in a request, none has this host make a new key.
    #[serde(default)]
    pub public_key: Option<String>,
}
