//! Signatures of objects, in a network with certificates.
//!
//! An admin signs a revision's kind, id, time and manifest. Any host may pass that on, but none can change it, or make
//! an old revision look new. The manifest is signed as normalised JSON, which a state file preserves.

use std::sync::Arc;

use weft_gossip::{Kind, Revision};
use weft_trust::{Admin, AdminSignature, Digest, Hasher, Member, Purpose, Rank, Signer, Verify, assume_verified};
use weft_wire::PeerName;

use super::set::{json, revision};
use super::{Edit, Objects, is_roster_kind};
use crate::mesh::Mesh;
use crate::state::SharedState;
use crate::{Failure, Now, Rule};

/// The keys with which this host signs revisions and checks those of other hosts.
#[derive(Debug, Clone)]
pub(crate) struct Signing {
    pub(crate) member: Arc<Member>,
    /// The identity that this host signs with; `None` unless it is an admin or has the network key.
    pub(crate) admin: Option<Admin>,
    /// The rule that the simulation has switched off, if any.
    pub(crate) broken: Option<Rule>,
}

impl Signing {
    fn digest(&self, kind: Kind, id: &str, revision: &Revision) -> Digest {
        let since = if self.broken == Some(Rule::SignedTimes) { 0 } else { revision.since };
        let mut hasher = Hasher::new(Purpose::Object).bytes(kind.label()).bytes(id).number(since);
        if let Some(manifest) = &revision.manifest {
            hasher = hasher.bytes(&**manifest);
        }
        hasher.finish()
    }

    fn sign(&self, kind: Kind, id: &str, revision: Revision) -> Result<Revision, Failure> {
        Ok(self.sign_as(self.admin.as_ref().ok_or_else(no_admin)?, kind, id, revision))
    }

    fn sign_as(&self, admin: &Admin, kind: Kind, id: &str, mut revision: Revision) -> Revision {
        revision.manifest = json(revision.manifest.as_deref()).map(|json| json.to_string().into());
        revision.signature = Some(admin.sign(&self.digest(kind, id, &revision)).into());
        revision
    }

    /// Returns whether a signature is by a signer that may change objects of this kind. Decrees need a network key.
    fn is_valid(&self, kind: Kind, signature: Option<&AdminSignature>, digest: &Digest, verify: Verify) -> bool {
        let needed = if kind == Kind::Decree { Rank::NetworkKey } else { Rank::Host };
        let Some(signature) = signature else {
            return false;
        };
        self.member.authority.check_signature(signature, digest, verify).is_ok_and(|rank| rank >= needed)
    }

    /// Returns whether the signer of a signature that was verified earlier is still trusted.
    fn is_still_valid(&self, kind: Kind, signature: Option<&AdminSignature>) -> bool {
        self.is_valid(kind, signature, &Digest::default(), assume_verified)
    }

    /// Returns whether `peer` can publish an object in this host's place: every host that accepts this host's gossip
    /// accepts that peer's too, even a host without a roster.
    pub(super) fn can_stand_in(&self, peer: PeerName, mesh: &Mesh) -> bool {
        let authority = &self.member.authority;
        if authority.check_chain(&self.member.certificate, assume_verified).is_err() {
            return true;
        }
        mesh.router
            .certificates()
            .get(&peer)
            .is_none_or(|certificate| authority.check_chain(certificate, assume_verified).is_ok())
    }

    /// Returns whether revisions of a kind need a signature. A network that is being converted has unsigned policies.
    fn is_needed(&self, kind: Kind) -> bool {
        (self.member.is_enforced || is_trust_kind(kind)) && self.broken != Some(Rule::SignedObjects)
    }
}

impl Objects {
    /// Returns whether this host is an admin, or needs to be none.
    pub(crate) fn can_sign(&self) -> bool {
        self.signing.as_ref().is_none_or(|signing| signing.admin.is_some())
    }

    /// Signs the revisions of an edit, if this network needs that.
    pub(crate) fn sign(&self, edit: Edit) -> Result<Edit, Failure> {
        // Once the certificate is published the conversion may end, and a change that is saved after it would be lost.
        if self.is_taking_certificate() && !edit.is_empty() {
            return Err(no_admin());
        }
        match (&self.signing, edit) {
            (Some(signing), Edit::Revisions(kind, revisions)) => {
                let mut signed = Vec::new();
                for (id, revision) in revisions {
                    let revision = signing.sign(kind, &id, revision)?;
                    signed.push((id, revision));
                }
                Ok(Edit::Revisions(kind, signed))
            }
            (_, edit) => Ok(edit),
        }
    }

    /// Returns whether this host has staged its first certificate, or one from a conversion that has won over its own.
    fn is_taking_certificate(&self) -> bool {
        let Some(staged) = self.staged_trust() else {
            return false;
        };
        self.signing.as_ref().is_none_or(|signing| {
            !signing.member.is_enforced
                && staged.converting.is_some()
                && staged.certificate != signing.member.certificate
        })
    }

    /// Returns whether a revision that a peer publishes has a valid signature, or needs none.
    pub(super) fn is_authentic(&self, kind: Kind, id: &str, revision: &Revision) -> bool {
        let Some(signing) = self.signing.as_ref().filter(|signing| signing.is_needed(kind)) else {
            return !is_trust_kind(kind) || self.signing.is_some();
        };
        let is_stored = self.set(kind).get(id).is_some_and(|stored| stored.revision == *revision);
        let verify = if is_stored { assume_verified } else { signing.member.verify };
        signing.is_valid(kind, revision.signature.as_deref(), &signing.digest(kind, id, revision), verify)
    }

    /// Sets the keys for signing and checking. Revisions whose signatures are no longer valid become provisional.
    /// Returns whether there are any.
    pub(crate) fn set_signing(&mut self, signing: Signing) -> bool {
        let has_invalid = self.stored().any(|(kind, _, stored)| {
            stored.is_confirmed()
                && signing.is_needed(kind)
                && !signing.is_still_valid(kind, stored.revision.signature.as_deref())
        });
        if has_invalid {
            for set in self.sets.iter_mut().filter(|set| signing.is_needed(set.kind)) {
                let kind = set.kind;
                set.distrust(|_, saved| signing.is_still_valid(kind, saved.signature.as_deref()));
            }
            self.mark_all_changed();
        }
        self.signing = Some(signing);
        has_invalid
    }

    /// Returns the edits that sign again the revisions whose signer is selected. `is_selected` gets `None` for a
    /// revision without a valid signature. Invitations are left to lapse.
    pub(crate) fn reissue(&self, is_selected: impl Fn(Option<&Signer>) -> bool) -> Result<Vec<Edit>, Failure> {
        let Some(signing) = &self.signing else {
            return Ok(Vec::new());
        };
        let mut edits = Vec::new();
        for kind in Kind::ALL.into_iter().filter(|kind| *kind != Kind::Invitation) {
            let mut revisions = Vec::new();
            for (id, stored) in self.with_staged(kind).iter().filter(|(_, stored)| stored.is_confirmed()) {
                let valid_signature = stored
                    .revision
                    .signature
                    .as_deref()
                    .filter(|signature| signing.is_still_valid(kind, Some(signature)));
                if is_selected(valid_signature.map(|signature| &signature.signer)) {
                    revisions.push((id.clone(), signing.sign(kind, id, stored.revision.clone())?));
                }
            }
            edits.push(Edit::Revisions(kind, revisions));
        }
        edits.retain(|edit| !edit.is_empty());
        Ok(edits)
    }

    /// Returns the edits that sign all objects, and the unsigned `changes`, with a `key` that is to replace the others.
    /// Objects for which `is_removed` is true get a tombstone, and invitations are left to lapse.
    pub(crate) fn sign_all(
        &self,
        key: &Admin,
        changes: &[Edit],
        is_removed: impl Fn(Kind, &str) -> bool,
        now: Now,
    ) -> Vec<Edit> {
        let Some(signing) = &self.signing else {
            return Vec::new();
        };
        let mut edits = Vec::new();
        for kind in Kind::ALL.into_iter().filter(|kind| *kind != Kind::Invitation) {
            let mut set = self.with_staged(kind);
            for (id, revision) in changes.iter().flat_map(|change| change.revisions_of(kind)) {
                set.merge(id, revision.clone());
            }
            let mut revisions = Vec::new();
            for (id, stored) in set.iter() {
                // A later time could overrule a change that this host has not learned of.
                let since = if stored.is_confirmed() { stored.revision.since + 1 } else { now.unix_seconds().max(1) };
                let manifest = if is_removed(kind, id) { None } else { stored.revision.manifest.clone() };
                let revision = Revision { since, manifest, after: Vec::new(), signature: None };
                revisions.push((id.clone(), signing.sign_as(key, kind, id, revision)));
            }
            edits.push(Edit::Revisions(kind, revisions));
        }
        edits
    }

    /// Returns the edits that sign again the changes that this host made under a replaced key, as far as it may sign
    /// them.
    pub(crate) fn reissue_void_changes(&self) -> Vec<Edit> {
        let Some(signing) = &self.signing else {
            return Vec::new();
        };
        let mut edits = Vec::new();
        for (kind, id, saved) in self.void_changes() {
            let Ok(signed) = signing.sign(kind, id, revision(saved)) else {
                continue;
            };
            if signing.is_still_valid(kind, signed.signature.as_deref()) {
                edits.push(Edit::Revisions(kind, vec![(id.clone(), signed)]));
            }
        }
        edits
    }

    /// Drops the changes that this host could not sign again, and marks them as overruled so that the status warns of
    /// them.
    pub(super) fn forget_void_changes(&mut self) {
        let Some(signing) = self.signing.as_ref() else {
            return;
        };
        let lost: Vec<_> = self
            .void_changes()
            .filter(|(kind, ..)| !is_roster_kind(*kind))
            .map(|(kind, id, _)| (kind, id.clone()))
            .collect();
        self.overruled.extend(lost);
        for kind in Kind::ALL.into_iter().filter(|kind| signing.is_needed(*kind)) {
            if let Some(own) = self.own_changes.get_mut(kind.label()) {
                own.retain(|_, saved| signing.is_still_valid(kind, saved.signature.as_deref()));
            }
        }
    }

    /// Returns this host's changes whose signatures have become invalid, and that no equally recent revision has
    /// replaced.
    fn void_changes(&self) -> impl Iterator<Item = (Kind, &String, &SharedState)> {
        let kinds = Kind::ALL.into_iter().filter(|kind| *kind != Kind::Invitation);
        let own = kinds.flat_map(|kind| {
            self.own_changes.get(kind.label()).into_iter().flatten().map(move |(id, saved)| (kind, id, saved))
        });
        own.filter(|(kind, id, saved)| {
            let is_replaced = self.set(*kind).get(id).is_none_or(|stored| stored.revision.since >= saved.since);
            let signed = self.signing.as_ref().zip(saved.signature.as_deref());
            !is_replaced && signed.is_some_and(|(signing, signature)| !signing.is_still_valid(*kind, Some(signature)))
        })
    }
}

/// Returns whether a kind exists only in networks with certificates.
const fn is_trust_kind(kind: Kind) -> bool {
    matches!(kind, Kind::Decree | Kind::Revocation | Kind::Invitation) || is_roster_kind(kind)
}

/// Returns the error for a command that only an admin may run.
pub(crate) fn no_admin() -> Failure {
    Failure::taken("this host is no admin of the network").hint(
        "run it on an admin host, which `weft host list` shows, or give this one the network key: `weft admin unlock FILE`. If both are lost: `weft admin recover`",
    )
}
