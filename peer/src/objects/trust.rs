//! The shared objects about hosts: decrees, revocations, records and invitations. They exist only in networks with
//! certificates.
//!
//! A network key and admin hosts write different kinds, so that a stolen admin host can neither overwrite its own
//! revocation nor fill the set that holds it.

use serde::{Deserialize, Serialize};
use weft_gossip::Kind;
use weft_trust::{Certificate, InvitationId, PublicKey, Subject};
use weft_wire::PeerName;

use super::Object;
use crate::scope::Scope;

/// An object that only a network key can sign.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Decree {
    /// Marks the end of the conversion: every host has a certificate, and nothing unsigned is accepted.
    Charter,
    /// Replaces a host's certificate, because the host was promoted or demoted, or the admin that admitted it was
    /// revoked.
    Certificate(Certificate),
    /// Revokes any host, even an admin.
    Revocation(Revocation),
}

/// The revocation of a host. The host's name is enough, since a certificate ties that to its keys.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Revocation {
    pub(crate) host: PeerName,
    /// The host's nickname at the time of the revocation.
    pub(crate) nickname: String,
    /// True if the host asked for the revocation itself, by `weft reset`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_left: bool,
}

/// A host's entry in the roster. Its role is in a [`Decree`] and its revocation in a [`Revocation`], which only their
/// signers can undo.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HostRecord {
    pub(crate) subject: Subject,
    /// The host's nickname when an admin last saw it, or for a scoped host first saw it; empty until then.
    pub(crate) nickname: String,
    /// The invitation that the host joined by, if an admin with a roster redeemed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) invitation: Option<InvitationId>,
    /// The network key whose secret the host has saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) network_key: Option<PublicKey>,
    /// The namespaces that the host's containers may be in; `None` for any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) scope: Option<Scope>,
}

/// A page of the roster, with the records of some of the ephemeral hosts that one admin has admitted.
///
/// An object for each host would leave a tombstone for each. A page is used again, and its later revision is what keeps
/// a removed host from coming back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EphemeralPage {
    pub(crate) admin: PeerName,
    pub(crate) number: usize,
    pub(crate) hosts: Vec<HostRecord>,
}

impl EphemeralPage {
    /// The maximum size in bytes of a record's JSON, with a nickname and without a scope.
    const RECORD_LEN: usize = 340;
    /// The maximum size in bytes of a page's records, so that the page fits into a manifest.
    const MAX_LEN: usize = 15 * Self::RECORD_LEN;

    /// Returns whether the page would still fit into a manifest with this host added.
    pub(crate) fn has_room_for(&self, host: &HostRecord) -> bool {
        let records = self.hosts.iter().chain([host]);
        let namespaces = records.clone().flat_map(|record| &record.scope).flat_map(Scope::namespaces);
        let scopes_len: usize = namespaces.map(|name| name.len() + r#""","#.len()).sum();
        records.count() * Self::RECORD_LEN + scopes_len <= Self::MAX_LEN
    }
}

/// An invitation, which lets whoever has its token join the network.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Invitation {
    pub(crate) id: InvitationId,
    /// The public key that checks the signature of an application.
    pub(crate) key: PublicKey,
    /// The pre-shared key of the applicant's handshake, in hex.
    pub(crate) psk: String,
    /// The end of the invitation's lifetime in Unix seconds; 0 once it has expired or was cancelled, so that no clock
    /// makes it valid again.
    pub(crate) expires: u64,
    /// The admin that issued a single-use invitation, or [`Self::NO_ISSUER`]. Read it through [`Self::sole_redeemer`].
    pub(crate) issuer: Option<PeerName>,
    /// The host that has redeemed a single-use invitation.
    pub(crate) used_by: Option<Subject>,
    /// True if the hosts that join by the invitation are ephemeral.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_ephemeral: bool,
    /// The way in which an operator has cancelled the invitation, if one has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cancelled: Option<Cancellation>,
    /// The scope of the hosts that join by the invitation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) scope: Option<Scope>,
}

impl Invitation {
    /// The placeholder issuer of a reusable invitation with a scope. It stands for no host, and is written as release
    /// 0.5.0 writes it.
    pub(crate) const NO_ISSUER: PeerName = PeerName::from_bytes([0; 6]);

    /// Returns the only admin that redeems a single-use invitation, so that it is used once even in a partition; `None`
    /// if the invitation is reusable.
    pub(crate) fn sole_redeemer(&self) -> Option<PeerName> {
        self.issuer.filter(|issuer| *issuer != Self::NO_ISSUER)
    }
}

/// The effect of cancelling an invitation on the hosts that have used it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cancellation {
    /// The hosts stay in the network.
    KeepHosts,
    /// The hosts are revoked, including those that an admin admits before it learns of the cancellation.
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

            fn encode(&self) -> serde_json::Result<String> {
                serde_json::to_string(self)
            }

            fn decode(manifest: &str) -> Option<Self> {
                serde_json::from_str(manifest).ok()
            }
        }
    };
}

json_object!(Decree, Kind::Decree, 4096, |decree: &Decree| match decree {
    Decree::Charter => Decree::CHARTER.to_owned(),
    Decree::Certificate(certificate) => format!("certificate-{}", certificate.subject.name),
    Decree::Revocation(revocation) => Decree::revocation_id(revocation.host),
});
json_object!(Revocation, Kind::Revocation, 4096, |revocation: &Revocation| revocation.host.to_string());
json_object!(Invitation, Kind::Invitation, 256, |invitation: &Invitation| invitation.id.to_string());
json_object!(HostRecord, Kind::Host, 8192, |record: &HostRecord| record.subject.name.to_string());
json_object!(EphemeralPage, Kind::Ephemeral, 512, |page: &EphemeralPage| format!("{}-{}", page.admin, page.number));

impl Decree {
    /// The id of the charter.
    pub(crate) const CHARTER: &str = "charter";

    /// Returns the id of the decree that revokes a host.
    pub(crate) fn revocation_id(host: PeerName) -> String {
        format!("revocation-{host}")
    }
}
