//! Seals: in a network with certificates, a peer signs all its entries at once, after each batch of changes.
//!
//! The seal is the last write of the batch. It covers the run, its own version, and every entry that has a value. A
//! receiver stores a block only if the run then matches its seal. So whoever passes a run on can hold it back, but not
//! add, change or leave out an entry, nor claim a version that would make later ones look old.
//!
//! Tombstones are not covered, since peers collect them at different times. A peer that was cheated of one cannot bring
//! others up to date by differences; they notice, and ask it for the whole run.
//!
//! Invariant: where certificates are enforced, each stored run of another peer is one that its peer has had.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use tracing::debug;
use weft_trust::{Certificate, Digest, Distrust, Hasher, Member, Purpose, Verify, assume};
use weft_wire::PeerName;

use crate::key::{CERTIFICATE, Entry, SEAL};
use crate::message::{Block, Set};
use crate::partial::Partial;
use crate::run::Run;
use crate::store::Applied;
use crate::{Event, Gossip};

/// Why a block is not stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rejected {
    /// Its peer does not belong to the network, which the neighbour may not know yet.
    Stranger,
    /// It is not what its peer has written.
    Altered,
}

impl Gossip {
    /// Seals our entries from now on. If certificates are enforced, forgets the peers that have no valid one.
    pub fn set_member(&mut self, member: Arc<Member>, now: Instant) {
        // A certificate is short, and the limit of entries does not apply to it.
        if let Ok((key, value)) = Entry::Certificate(member.certificate.clone().into()).encode() {
            self.write(&key, &value, now);
        }
        if member.is_enforced {
            let is_stranger =
                |run: Run, certificate| check_certificate(&member, run, certificate, member.verify).is_err();
            let strangers: Vec<Run> = (self.store.iter())
                .filter(|(run, state)| *run != self.us && is_stranger(*run, state.get(CERTIFICATE).flatten()))
                .map(|(run, _)| run)
                .collect();
            strangers.into_iter().for_each(|run| self.expel(run, now));
        }
        self.member = Some(member);
        // A host's run may arrive before the roster that lists it.
        let neighbours = self.neighbours.iter_mut();
        let senders: Vec<PeerName> =
            neighbours.filter_map(|(peer, it)| std::mem::take(&mut it.has_sent_stranger).then_some(*peer)).collect();
        for sender in senders {
            self.compare(sender);
        }
    }

    fn expel(&mut self, run: Run, now: Instant) {
        self.forget(run);
        self.events.extend(self.view.expel(run).into_iter().map(Event::Change));
        self.sum = None;
        self.look_soon(now);
    }

    /// Reports the objects that others publish once more, for a caller that judges them otherwise now.
    pub fn repeat_objects(&mut self) {
        self.events.extend(self.view.objects().map(Event::Change));
    }

    /// Ends our run with a seal, unless it does. Call it before any of its entries are sent.
    pub(crate) fn seal(&mut self, now: Instant) {
        let Some(member) = &self.member else {
            return;
        };
        let own = self.store.own(self.us);
        let version = own.known().version;
        if own.version_of(SEAL) != Some(version) {
            let signature = member.key.sign(&digest(self.us, version + 1, own.live()));
            self.write(SEAL, &signature.to_string(), now);
        }
    }

    /// Applies a block if it completes a sealed version. The first block of a message may also be a piece of one.
    pub(crate) fn apply_sealed(
        &mut self,
        member: &Member,
        (from, is_first): (PeerName, bool),
        block: &Block<'_>,
        now: Instant,
    ) -> Result<Applied, Rejected> {
        let ours = self.store.known(block.run).version;
        let Some(waiting) = self.neighbours.get_mut(&from).map(|neighbour| &mut neighbour.partial) else {
            return Ok(Applied::Nothing);
        };
        let partial = waiting.take_if(|partial| partial.is_continued_by(block));
        if block.target <= ours {
            return Ok(Applied::Nothing);
        }
        if partial.is_none() && block.since > ours {
            return Ok(Applied::Behind);
        }
        if block.until < block.target {
            if waiting.is_none() && (is_first || partial.is_some()) {
                *waiting = partial.unwrap_or_else(|| Partial::before(block)).with(block);
            }
            return Ok(Applied::Behind);
        }
        match partial.map(|partial| partial.with(block)) {
            None => self.apply_whole(member, block.clone(), now),
            Some(Some(partial)) => self.apply_whole(member, partial.whole(), now),
            Some(None) => Ok(Applied::Full),
        }
    }

    fn apply_whole(&mut self, member: &Member, mut block: Block<'_>, now: Instant) -> Result<Applied, Rejected> {
        block.collected = block.collected.min(block.until);
        let mut checked = self.check(member, &block);
        if checked == Err(Rejected::Altered) && block.since == 0 {
            // A tombstone may be missing, so let the block replace all that we have.
            block.collected = block.until;
            checked = self.check(member, &block);
        }
        checked.map(|()| self.store.apply(&block, now))
    }

    /// Checks the run as it would be with this block.
    fn check(&self, member: &Member, block: &Block<'_>) -> Result<(), Rejected> {
        let live: BTreeMap<&str, Set<'_>> = self.store.preview(block);
        let shown = live.get(CERTIFICATE).and_then(|set| set.value);
        let stored = self.store.get(block.run).and_then(|state| state.get(CERTIFICATE)?);
        let verify = if shown == stored { assume } else { member.verify };
        let certificate = check_certificate(member, block.run, shown, verify)?;
        let seal = live.get(SEAL).filter(|seal| seal.version == block.until);
        let seal = seal.and_then(|seal| seal.value?.parse().ok()).ok_or(Rejected::Altered)?;
        let digest = digest(block.run, block.until, live.into_values());
        let is_sealed = (member.verify)(&certificate.subject.signing_key, &digest, &seal);
        is_sealed.then_some(()).ok_or(Rejected::Altered)
    }
}

fn check_certificate(
    member: &Member,
    run: Run,
    value: Option<&str>,
    verify: Verify,
) -> Result<Box<Certificate>, Rejected> {
    let Some(Ok(Some(Entry::Certificate(certificate)))) = value.map(|value| Entry::parse(CERTIFICATE, value)) else {
        return Err(Rejected::Stranger);
    };
    match member.authority.check(&certificate, verify) {
        Ok(()) if certificate.subject.name == run.name => Ok(certificate),
        Ok(()) | Err(Distrust::Forged) => Err(Rejected::Altered),
        Err(why) => {
            debug!(peer = %run.name, "a peer's certificate does not count: {why}");
            Err(Rejected::Stranger)
        }
    }
}

/// What the seal with this version signs. The entries are in the order of their keys.
fn digest<'a>(run: Run, version: u64, live: impl Iterator<Item = Set<'a>>) -> Digest {
    let hasher = Hasher::new(Purpose::Run).bytes(run.name.to_bytes());
    let hasher = hasher.number(run.generation).number(version);
    let add =
        |hasher: Hasher, set: Set<'_>| hasher.number(set.version).bytes(set.key).bytes(set.value.unwrap_or_default());
    live.filter(|set| set.key != SEAL).fold(hasher, add).finish()
}
