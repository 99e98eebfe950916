//! What admins say of hosts, as shared objects. They exist only in networks with certificates.
//!
//! A network key and admin hosts write different kinds, so that a stolen admin host can neither overwrite its own
//! revocation nor use up the room for it.

use serde::{Deserialize, Serialize};
use weft_gossip::Kind;
use weft_trust::{Certificate, InvitationId, PublicKey, Subject};
use weft_wire::PeerName;

use super::Object;
use crate::scope::Scope;

/// What only a network key can say.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Decree {
    /// The conversion is over: every host has a certificate, and nothing counts without one.
    Charter,
    /// Replaces a host's certificate: it is an admin now, or a member again, or the admin that admitted it was revoked.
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
    /// Whether it has asked for this itself, by `weft reset`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_left: bool,
}

/// A host of the roster. Its role is in a [`Decree`], and its end in a [`Revocation`], which only their signers can undo.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HostRecord {
    pub(crate) subject: Subject,
    /// What it was called when an admin last saw it, or with a scope, first saw it; empty until then.
    pub(crate) nickname: String,
    /// The invitation that it came by, if an admin with a roster has redeemed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) invitation: Option<InvitationId>,
    /// The network key whose secret it has saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) network_key: Option<PublicKey>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) scope: Option<Scope>,
}

/// Some of the ephemeral hosts that one admin has admitted.
///
/// An object for each host would leave a tombstone for each. A page is used again, and its later revision is what keeps
/// a host that has ended from coming back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EphemeralPage {
    pub(crate) admin: PeerName,
    pub(crate) number: usize,
    pub(crate) hosts: Vec<HostRecord>,
}

impl EphemeralPage {
    /// The most bytes of a record without a scope, once it has its nickname.
    const RECORD_LEN: usize = 340;
    /// The most bytes of a page's records, so that it fits a manifest.
    const MAX_LEN: usize = 15 * Self::RECORD_LEN;

    /// Whether the page can take this host too.
    pub(crate) fn has_room_for(&self, host: &HostRecord) -> bool {
        let records = self.hosts.iter().chain([host]);
        let scopes = records.clone().flat_map(|record| &record.scope).flat_map(Scope::namespaces);
        records.count() * Self::RECORD_LEN + scopes.map(|name| name.len() + r#""","#.len()).sum::<usize>()
            <= Self::MAX_LEN
    }
}

/// The right to join, for whoever has the secret.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Invitation {
    pub(crate) id: InvitationId,
    /// What the application is signed with.
    pub(crate) key: PublicKey,
    /// The key of the handshake, hex.
    pub(crate) psk: String,
    /// Unix seconds; 0 once it has ended, so that no clock makes it valid again.
    pub(crate) expires: u64,
    /// Read it by [`Self::sole_redeemer`].
    pub(crate) issuer: Option<PeerName>,
    pub(crate) used_by: Option<Subject>,
    /// Whether its hosts are ephemeral.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_ephemeral: bool,
    /// How an operator has ended it, if one has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cancelled: Option<Cancellation>,
    /// The scope of its hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) scope: Option<Scope>,
}

impl Invitation {
    /// The issuer of a reusable invitation with a scope. An admin of release 0.2.0 would admit its hosts without the scope,
    /// and leaves it to this host instead, which does not exist.
    pub(crate) const NO_ISSUER: PeerName = PeerName::from_bytes([0; 6]);

    /// The only host that redeems it, so that once means once in a partition too; none if it is reusable.
    pub(crate) fn sole_redeemer(&self) -> Option<PeerName> {
        self.issuer.filter(|issuer| *issuer != Self::NO_ISSUER)
    }
}

/// What becomes of the hosts that have used an invitation that is cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cancellation {
    /// They stay.
    KeepHosts,
    /// They are revoked, also those that an admin admits before it hears of this.
    RevokeHosts,
}

/// Implements [`Object`] for a type whose manifest is its JSON.
macro_rules! json_object {
    ($Type:ident, $kind:expr, $max:expr, $id:expr) => {
        impl Object for $Type {
            const KIND: Kind = $kind;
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

json_object!(Decree, Kind::Decree, 4096, |decree: &Decree| match decree {
    Decree::Charter => Decree::CHARTER.to_owned(),
    Decree::Certificate(it) => format!("certificate-{}", it.subject.name),
    Decree::Revocation(it) => Decree::revocation_id(it.host),
});
json_object!(Revocation, Kind::Revocation, 4096, |it: &Revocation| it.host.to_string());
json_object!(Invitation, Kind::Invitation, 256, |it: &Invitation| it.id.to_string());
json_object!(HostRecord, Kind::Host, 8192, |it: &HostRecord| it.subject.name.to_string());
json_object!(EphemeralPage, Kind::Ephemeral, 512, |it: &EphemeralPage| format!("{}-{}", it.admin, it.number));

impl Decree {
    /// The id of the charter.
    pub(crate) const CHARTER: &str = "charter";

    /// The id of a host's revocation.
    pub(crate) fn revocation_id(host: PeerName) -> String {
        format!("revocation-{host}")
    }
}
