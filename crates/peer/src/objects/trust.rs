//! What admins say of hosts, as shared objects. They exist only in networks with certificates.
//!
//! A network key and admin hosts write different kinds, so that a stolen admin host can neither overwrite its own
//! revocation nor use up the room for it.

use serde::{Deserialize, Serialize};
use weft_gossip::Kind;
use weft_trust::{Certificate, InvitationId, PublicKey, Subject};
use weft_wire::PeerName;

use super::Object;

/// What only a network key can say.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Decree {
    /// The conversion is over: every host has a certificate, and nothing counts without one.
    Charter,
    /// Replaces a host's certificate: it is an admin now, or the one that admitted it was revoked.
    Certificate(Certificate),
    /// Shuts out any host.
    Revocation(Revocation),
}

/// Shuts out a host. Its name is enough, since a certificate ties that to its keys.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Revocation {
    pub(crate) host: PeerName,
    /// What it was called then.
    pub(crate) nickname: String,
}

/// The right to join, for whoever has the secret.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Invitation {
    pub(crate) id: InvitationId,
    /// What the application is signed with.
    pub(crate) key: PublicKey,
    /// The key of the handshake, hex.
    pub(crate) psk: String,
    /// Unix seconds.
    pub(crate) expires: u64,
    /// The only host that redeems it, so that once means once in a partition too; none if it is reusable.
    pub(crate) issuer: Option<PeerName>,
    pub(crate) used_by: Option<Subject>,
}

/// Implements [`Object`] for a type whose manifest is its JSON.
macro_rules! json_object {
    ($Type:ident, $max:expr, $id:expr) => {
        impl Object for $Type {
            const KIND: Kind = Kind::$Type;
            const MAX: usize = $max;

            fn id(&self) -> String {
                $id(self)
            }

            fn encode(&self) -> String {
                // Every field can be represented in JSON.
                serde_json::to_string(self).unwrap_or_default()
            }

            fn decode(manifest: &str) -> Option<Self> {
                serde_json::from_str(manifest).ok()
            }
        }
    };
}

json_object!(Decree, 4096, |decree: &Decree| match decree {
    Decree::Charter => "charter".to_owned(),
    Decree::Certificate(it) => format!("certificate-{}", it.subject.name),
    Decree::Revocation(it) => format!("revocation-{}", it.host),
});
json_object!(Revocation, 4096, |it: &Revocation| it.host.to_string());
json_object!(Invitation, 256, |it: &Invitation| it.id.to_string());
