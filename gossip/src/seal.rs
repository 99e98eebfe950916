//! Seals: in a network with certificates, a peer signs all its entries at once, after each batch of changes.
//!
//! The seal is the last write of the batch. It covers the run, its own version, and every entry that has a value. A
//! receiver stores a block only if the run then matches its seal. So whoever passes a run on can hold it back, but not
//! add, change or leave out an entry, nor claim a version that would make later ones look old.
//!
//! Tombstones are not covered, since peers collect them at different times. A peer from which one was withheld cannot
//! update others by differences; they notice, and ask it for the whole run.
//!
//! Invariant: where certificates are enforced, each stored run of another peer is a state that its author really had.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use tracing::debug;
use weft_trust::{Certificate, Digest, Hasher, Member, Purpose, TrustError, Verify, assume_verified};
use weft_wire::PeerName;

use crate::key::{CERTIFICATE, Entry, SEAL};
use crate::message::{Block, KeyWrite};
use crate::partial::PartialRun;
use crate::run::Run;
use crate::store::Applied;
use crate::{Event, Gossip};

/// The reason why a block is not stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rejected {
    /// The block's author does not belong to the network, which the neighbour may not know yet.
    NotMember,
    /// The block does not match its author's seal, or its certificate is forged.
    Altered,
}

impl Gossip {
    /// Seals our entries from now on. If certificates are enforced, forgets the peers that have no valid one.
    pub fn set_member(&mut self, member: Arc<Member>, now: Instant) {
        // A certificate is short, and the limit of entries does not apply to it.
        if let Ok((key, value)) = Entry::Certificate(member.certificate.clone().into()).encode() {
            self.write(&key, &value, now);
        }

        let are_all_checked = self
            .member
            .as_ref()
            .is_some_and(|before| before.is_enforced && member.authority.extends(&before.authority));
        if member.is_enforced && !are_all_checked {
            let mut non_members = Vec::new();
            for (run, state) in self.store.iter() {
                let certificate = state.get(CERTIFICATE).flatten();
                if run != self.us && check_certificate(&member, run, certificate, member.verify).is_err() {
                    non_members.push(run);
                }
            }
            for run in non_members {
                self.expel(run, now);
            }
        }
        self.member = Some(member);

        // A host's run may arrive before the roster that lists it, so fetch the rejected runs again.
        let mut senders = Vec::new();
        for (peer, neighbour) in &mut self.neighbours {
            if neighbour.has_sent_non_member {
                neighbour.has_sent_non_member = false;
                senders.push(*peer);
            }
        }
        for sender in senders {
            self.compare(sender);
        }
    }

    fn expel(&mut self, run: Run, now: Instant) {
        self.forget(run);
        self.events.extend(self.view.expel(run).into_iter().map(Event::Change));
        self.sum = None;
        self.schedule_pass(now);
    }

    /// Reports the objects that others publish again, for a caller whose rules for accepting them have changed.
    pub fn repeat_objects(&mut self) {
        self.events.extend(self.view.objects().map(Event::Change));
    }

    /// Appends a seal to our run, unless the last write is already one. Call this before sending any of our entries.
    pub(crate) fn seal(&mut self, now: Instant) {
        let Some(member) = &self.member else {
            return;
        };
        let own = self.store.own(self.us);
        let version = own.progress().version;
        if own.version_of(SEAL) != Some(version) {
            let signature = member.key.sign(&digest(self.us, version + 1, own.live()));
            self.write(SEAL, &signature.to_string(), now);
        }
    }

    /// Applies a block if it completes a sealed version. The first block of a message may also be a piece of one.
    pub(crate) fn apply_sealed(
        &mut self,
        member: &Member,
        from: PeerName,
        is_first: bool,
        block: &Block<'_>,
        now: Instant,
    ) -> Result<Applied, Rejected> {
        let ours = self.store.progress(block.run).version;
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

        // The seal is in a later block.
        if block.until < block.target {
            if waiting.is_none() && (is_first || partial.is_some()) {
                *waiting = partial.unwrap_or_else(|| PartialRun::starting_at(block)).append(block);
            }
            return Ok(Applied::Behind);
        }

        let Some(partial) = partial else {
            return self.apply_whole(member, block.clone(), now);
        };
        match partial.append(block) {
            Some(complete) => self.apply_whole(member, complete.as_block(), now),
            None => Ok(Applied::Full),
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
        checked?;
        Ok(self.store.apply(&block, now))
    }

    /// Checks the certificate and the seal of the run as it would be after applying this block.
    fn check(&self, member: &Member, block: &Block<'_>) -> Result<(), Rejected> {
        let live: BTreeMap<&str, KeyWrite<'_>> = self.store.preview(block);
        let presented = live.get(CERTIFICATE).and_then(|write| write.value);
        let stored = self.store.get(block.run).and_then(|state| state.get(CERTIFICATE)?);
        // The signatures of a certificate that is already stored need not be verified again.
        let verify = if presented == stored { assume_verified } else { member.verify };
        let certificate = check_certificate(member, block.run, presented, verify)?;

        let seal = live
            .get(SEAL)
            .filter(|seal| seal.version == block.until)
            .and_then(|seal| seal.value?.parse().ok())
            .ok_or(Rejected::Altered)?;
        let digest = digest(block.run, block.until, live.into_values());
        let is_sealed = (member.verify)(&certificate.subject.signing_key, &digest, &seal);
        if is_sealed { Ok(()) } else { Err(Rejected::Altered) }
    }
}

fn check_certificate(
    member: &Member,
    run: Run,
    value: Option<&str>,
    verify: Verify,
) -> Result<Box<Certificate>, Rejected> {
    let Some(Ok(Some(Entry::Certificate(certificate)))) = value.map(|value| Entry::parse(CERTIFICATE, value)) else {
        return Err(Rejected::NotMember);
    };
    match member.authority.check(&certificate, verify) {
        Ok(()) if certificate.subject.name == run.name => Ok(certificate),
        Ok(()) | Err(TrustError::Forged) => Err(Rejected::Altered),
        Err(reason) => {
            debug!(peer = %run.name, "a peer's certificate is not accepted: {reason}");
            Err(Rejected::NotMember)
        }
    }
}

/// Returns the digest that the seal with this version signs. The entries must be in the order of their keys.
fn digest<'a>(run: Run, version: u64, live: impl Iterator<Item = KeyWrite<'a>>) -> Digest {
    let mut hasher = Hasher::new(Purpose::Run).bytes(run.name.to_bytes()).number(run.generation).number(version);
    for write in live.filter(|write| write.key != SEAL) {
        hasher = hasher.number(write.version).bytes(write.key).bytes(write.value.unwrap_or_default());
    }
    hasher.finish()
}
