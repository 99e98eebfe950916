//! Signatures of objects, in a network with certificates.
//!
//! An admin signs a revision's kind, id, time and manifest. Any host may pass that on, but none can change it, or make
//! an old revision look new. The manifest is signed in the one text that its JSON has after a trip through a state file.

use std::sync::Arc;

use weft_gossip::{Kind, Revision};
use weft_trust::{Admin, AdminSignature, Digest, Hasher, Member, Purpose, Rank, Signer, Verify, assume};

use super::set::{Stored, json};
use super::{Edit, Objects};
use crate::{Failure, Rule};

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

    fn sign(&self, kind: Kind, id: &str, mut revision: Revision) -> Result<Revision, Failure> {
        let admin = self.admin.as_ref().ok_or_else(no_admin)?;
        revision.manifest = json(revision.manifest.as_deref()).map(|json| json.to_string().into());
        revision.signature = Some(admin.sign(&self.digest(kind, id, &revision)).into());
        Ok(revision)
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

    /// Whether revisions of a kind need one. A network that is being converted has policies without.
    fn is_needed(&self, kind: Kind) -> bool {
        (self.member.is_enforced || is_of_trust(kind)) && self.broken != Some(Rule::SignedObjects)
    }
}

impl Objects {
    /// Signs a revision, if this network needs that.
    pub(super) fn sign(&self, kind: Kind, id: &str, revision: Revision) -> Result<Revision, Failure> {
        match &self.signing {
            Some(signing) => signing.sign(kind, id, revision),
            // The conversion may end as soon as that certificate is published, without a change that is saved after it.
            None if self.staged_trust().is_some() => Err(no_admin()),
            None => Ok(revision),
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
            // Nor may they come back as this host's own changes.
            self.own.clear();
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
}

/// Whether a kind exists only in networks with certificates.
const fn is_of_trust(kind: Kind) -> bool {
    matches!(kind, Kind::Decree | Kind::Revocation | Kind::Invitation)
}

/// The refusal of a command that only an admin may give.
pub(crate) fn no_admin() -> Failure {
    Failure::taken("this host is no admin of the network").hint(
        "run it on an admin host, see `weft admin show`, or lend this one the network key: `weft admin unlock FILE`",
    )
}
