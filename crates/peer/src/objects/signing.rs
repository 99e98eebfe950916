//! Signatures of objects, in a network with certificates.
//!
//! An admin signs a revision's kind, id, time and manifest. Any host may pass that on, but none can change it, or make
//! an old revision look new. The manifest is signed in the one text that its JSON has after a trip through a state file.

use std::sync::Arc;

use weft_gossip::{Kind, Revision};
use weft_trust::{Admin, AdminSignature, Digest, Hasher, Member, Purpose, Rank, Signer, Verify, assume};
use weft_wire::PeerName;

use super::set::{Stored, json, revision};
use super::{Edit, Objects, is_of_roster};
use crate::mesh::Mesh;
use crate::state::SharedState;
use crate::{Failure, Now, Rule};

/// Who may change objects, here and elsewhere.
#[derive(Debug, Clone)]
pub(crate) struct Signing {
    pub(crate) member: Arc<Member>,
    /// What this host signs as, if it may.
    pub(crate) admin: Option<Admin>,
    pub(crate) broken: Option<Rule>,
}

impl Signing {
    fn digest(&self, kind: Kind, id: &str, revision: &Revision) -> Digest {
        let since = if self.broken == Some(Rule::SignedTimes) { 0 } else { revision.since };
        let hasher = Hasher::new(Purpose::Object).bytes(kind.label()).bytes(id).number(since);
        revision.manifest.iter().fold(hasher, |hasher, text| hasher.bytes(&**text)).finish()
    }

    fn sign(&self, kind: Kind, id: &str, revision: Revision) -> Result<Revision, Failure> {
        Ok(self.sign_as(self.admin.as_ref().ok_or_else(no_admin)?, kind, id, revision))
    }

    fn sign_as(&self, admin: &Admin, kind: Kind, id: &str, mut revision: Revision) -> Revision {
        revision.manifest = json(revision.manifest.as_deref()).map(|json| json.to_string().into());
        revision.signature = Some(admin.sign(&self.digest(kind, id, &revision)).into());
        revision
    }

    fn counts(&self, kind: Kind, signature: Option<&AdminSignature>, digest: &Digest, verify: Verify) -> bool {
        let needed = if kind == Kind::Decree { Rank::NetworkKey } else { Rank::Host };
        let rank = signature.map(|it| self.member.authority.check_signature(it, digest, verify));
        rank.is_some_and(|rank| rank.is_ok_and(|rank| rank >= needed))
    }

    /// Whether a signature that was checked before still counts.
    fn still_counts(&self, kind: Kind, signature: Option<&AdminSignature>) -> bool {
        self.counts(kind, signature, &Digest::default(), assume)
    }

    /// Whether every host that hears this one hears that peer too, also one without a roster.
    pub(super) fn can_stand_in(&self, peer: PeerName, mesh: &Mesh) -> bool {
        let counts_alone = |shown| self.member.authority.check_chain(shown, assume).is_ok();
        !counts_alone(&self.member.certificate) || mesh.router.certificates().get(&peer).is_none_or(counts_alone)
    }

    /// Whether revisions of a kind need one. A network that is being converted has policies without.
    fn is_needed(&self, kind: Kind) -> bool {
        (self.member.is_enforced || is_of_trust(kind)) && self.broken != Some(Rule::SignedObjects)
    }
}

impl Objects {
    /// Signs the revisions of an edit, if this network needs that.
    pub(super) fn sign(&self, edit: Edit) -> Result<Edit, Failure> {
        match (&self.signing, edit) {
            (Some(signing), Edit::Revisions(kind, revisions)) => {
                let mut signed = Vec::new();
                for (id, revision) in revisions {
                    let revision = signing.sign(kind, &id, revision)?;
                    signed.push((id, revision));
                }
                Ok(Edit::Revisions(kind, signed))
            }
            // The conversion may end as soon as that certificate is published, without a change that is saved after it.
            (None, edit) if self.staged_trust().is_some() && !edit.is_empty() => Err(no_admin()),
            (_, edit) => Ok(edit),
        }
    }

    /// Whether a revision that a peer publishes may count.
    pub(super) fn is_authentic(&self, kind: Kind, id: &str, revision: &Revision) -> bool {
        let Some(signing) = self.signing.as_ref().filter(|signing| signing.is_needed(kind)) else {
            return !is_of_trust(kind) || self.signing.is_some();
        };
        let is_stored = self.set(kind).get(id).is_some_and(|stored| stored.revision == *revision);
        let verify = if is_stored { assume } else { signing.member.verify };
        signing.counts(kind, revision.signature.as_deref(), &signing.digest(kind, id, revision), verify)
    }

    /// Signs and judges by this from now on. The revisions whose signatures no longer count become provisional; returns
    /// whether there are any.
    pub(crate) fn set_signing(&mut self, signing: Signing) -> bool {
        let is_void = |kind, stored: &Stored| {
            signing.is_needed(kind) && !signing.still_counts(kind, stored.revision.signature.as_deref())
        };
        let has_void = self.stored().any(|(kind, _, stored)| stored.is_confirmed() && is_void(kind, stored));
        if has_void {
            for set in self.sets.iter_mut().filter(|set| signing.is_needed(set.kind)) {
                let kind = set.kind;
                set.distrust(|_, saved| signing.still_counts(kind, saved.signature.as_deref()));
            }
            self.touch_all();
        }
        self.signing = Some(signing);
        has_void
    }

    /// Signs anew the revisions whose signer is selected; `None` stands for those without a signature that counts.
    /// Invitations are left to lapse.
    pub(crate) fn reissue(&self, is_selected: impl Fn(Option<&Signer>) -> bool) -> Result<Vec<Edit>, Failure> {
        let Some(signing) = &self.signing else {
            return Ok(Vec::new());
        };
        let mut edits = Vec::new();
        for kind in Kind::ALL.into_iter().filter(|kind| *kind != Kind::Invitation) {
            let mut revisions = Vec::new();
            for (id, stored) in self.with_staged(kind).iter().filter(|(_, stored)| stored.is_confirmed()) {
                let signature = stored.revision.signature.as_deref();
                let signature = signature.filter(|it| signing.still_counts(kind, Some(it)));
                if is_selected(signature.map(|it| &it.signer)) {
                    revisions.push((id.clone(), signing.sign(kind, id, stored.revision.clone())?));
                }
            }
            edits.push(Edit::Revisions(kind, revisions));
        }
        edits.retain(|edit| !edit.is_empty());
        Ok(edits)
    }

    /// Signs all objects with a `key` that is to replace the others, with these unsigned `changes` among them.
    /// What `is_removed` gets a tombstone, and invitations are left to lapse.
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
                // A later time could overrule a change that this host has not heard of.
                let since = if stored.is_confirmed() { stored.revision.since + 1 } else { now.unix_seconds().max(1) };
                let manifest = if is_removed(kind, id) { None } else { stored.revision.manifest.clone() };
                let revision = Revision { since, manifest, after: Vec::new(), signature: None };
                revisions.push((id.clone(), signing.sign_as(key, kind, id, revision)));
            }
            edits.push(Edit::Revisions(kind, revisions));
        }
        edits
    }

    /// Signs anew the changes that were made on this host under a key that was replaced, as far as this host may.
    pub(crate) fn reissue_void_changes(&self) -> Vec<Edit> {
        let Some(signing) = &self.signing else {
            return Vec::new();
        };
        let mut edits = Vec::new();
        for (kind, id, saved) in self.void_changes() {
            let revision = signing.sign(kind, id, revision(saved)).ok();
            let revision = revision.filter(|revision| signing.still_counts(kind, revision.signature.as_deref()));
            edits.extend(revision.map(|revision| Edit::Revisions(kind, vec![(id.clone(), revision)])));
        }
        edits
    }

    /// Gives up on the changes that this host could not sign anew, and warns of them.
    pub(super) fn forget_void_changes(&mut self) {
        let Some(signing) = self.signing.as_ref() else {
            return;
        };
        let lost = self.void_changes().filter(|(kind, ..)| !is_of_roster(*kind));
        let lost: Vec<_> = lost.map(|(kind, id, _)| (kind, id.clone())).collect();
        self.overruled.extend(lost);
        for kind in Kind::ALL.into_iter().filter(|kind| signing.is_needed(*kind)) {
            if let Some(own) = self.own.get_mut(kind.label()) {
                own.retain(|_, saved| signing.still_counts(kind, saved.signature.as_deref()));
            }
        }
    }

    /// The signed changes of this host that no longer count, and that nothing as recent has replaced.
    fn void_changes(&self) -> impl Iterator<Item = (Kind, &String, &SharedState)> {
        let kinds = Kind::ALL.into_iter().filter(|kind| *kind != Kind::Invitation);
        let own = kinds.flat_map(|kind| {
            self.own.get(kind.label()).into_iter().flatten().map(move |(id, saved)| (kind, id, saved))
        });
        own.filter(|(kind, id, saved)| {
            let is_replaced = self.set(*kind).get(id).is_none_or(|stored| stored.revision.since >= saved.since);
            let signed = self.signing.as_ref().zip(saved.signature.as_deref());
            !is_replaced && signed.is_some_and(|(signing, signature)| !signing.still_counts(*kind, Some(signature)))
        })
    }
}

/// Whether a kind exists only in networks with certificates.
const fn is_of_trust(kind: Kind) -> bool {
    matches!(kind, Kind::Decree | Kind::Revocation | Kind::Invitation) || is_of_roster(kind)
}

/// The refusal of a command that only an admin may give.
pub(crate) fn no_admin() -> Failure {
    Failure::taken("this host is no admin of the network").hint(
        "run it on an admin host, which `weft host list` shows, or give this one the network key: `weft admin unlock FILE`. If both are lost: `weft admin recover`",
    )
}
