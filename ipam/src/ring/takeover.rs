//! Changes of ownership without a grant: by a decision of the electors, or at an operator's command.

use std::collections::BTreeSet;

use weft_wire::PeerName;

use super::{Entry, Ring, TAKEOVER_STEP};
use crate::addr::Span;
use crate::digest::{Digest, Fnv};

/// Who hands a peer's ranges to another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Takeover {
    /// The peer itself, which knows its last version.
    Owner,
    /// Another peer, at the operator's command.
    Stranger,
}

impl Ring {
    /// Gives all ranges of one peer to another; returns how many addresses those are.
    pub(crate) fn take_over(&mut self, from: PeerName, to: PeerName, by: Takeover) -> u128 {
        let taken = self.owned_by(from).into_iter().map(Span::size).sum();
        let step = match by {
            Takeover::Owner => 1,
            Takeover::Stranger => TAKEOVER_STEP,
        };
        for entry in self.entries.values_mut().filter(|e| e.owner == from) {
            *entry = entry.owned_anew(to, step);
        }
        taken
    }

    /// Removes an elector that is gone for good. `by` replaces it if no elector is left.
    pub(crate) fn mark_removed(&mut self, peer: PeerName, by: PeerName) {
        self.electorate.mark_removed(peer, by);
    }

    /// Applies a decision: the new electors, and the new owner of the ranges that were taken over. Entries
    /// inside those are dropped, so the result is the same in every ring.
    pub(crate) fn enact(
        &mut self,
        number: u32,
        electors: &BTreeSet<PeerName>,
        spans: &[Span],
        new_owner: PeerName,
        new_epoch: bool,
    ) {
        self.electorate.enact(number, electors);
        let entry = Entry {
            decision: number,
            version: 1,
            owner: new_owner,
            stamp: 0,
            free: 0,
        };
        let spans: Vec<_> = spans
            .iter()
            .map(|span| span.intersect(Span::of(self.pool)))
            .filter(|span| !span.is_empty())
            .collect();
        for span in &spans {
            self.split_at(span.end);
            self.entries.retain(|token, _| !span.contains(*token));
            self.entries.insert(span.first(), entry);
        }
        if new_epoch && !spans.is_empty() {
            self.epochs.add(&spans, number);
        }
        self.check();
    }

    /// The owners of any part of these ranges.
    pub(crate) fn owners_within(&self, spans: &[Span]) -> BTreeSet<PeerName> {
        let inside = |other: Span| spans.iter().any(|span| span.overlaps(other));
        self.ranges()
            .filter(|(span, _)| inside(*span))
            .map(|(_, entry)| entry.owner)
            .collect()
    }

    /// The peers that lost ranges by decisions since `before`.
    pub(crate) fn losers(&self, before: &Self) -> BTreeSet<PeerName> {
        let known = before.electorate.decisions();
        let decided: Vec<_> = self
            .ranges()
            .filter(|(_, entry)| entry.decision > known)
            .map(|(span, _)| span)
            .collect();
        before.owners_within(&decided)
    }

    /// Drops entries that are older than the epoch of their range.
    pub(super) fn drop_void(&mut self) {
        let epochs = &self.epochs;
        self.entries
            .retain(|token, entry| entry.decision >= epochs.at(token.to_bits()));
    }

    /// The digest of what a peer owns and of the electors: an elector that renews the peer's lease must agree
    /// on both.
    pub(crate) fn digest_of_part(&self, owner: PeerName) -> Digest {
        let hash = Fnv::new().write(&self.id.bits.to_be_bytes());
        let mut hash = self.digest_of_decisions(hash).write(b"part");
        for (span, entry) in self.ranges().filter(|(_, entry)| entry.owner == owner) {
            hash = hash
                .write(&span.start.to_be_bytes())
                .write(&span.end.to_be_bytes())
                .write(&entry.decision.to_be_bytes())
                .write(&entry.version.to_be_bytes());
        }
        Digest(hash.finish())
    }

    /// The words in it are part of the protocol: all releases must get the same digest.
    pub(super) fn digest_of_decisions(&self, hash: Fnv) -> Fnv {
        let mut hash = hash.write(&self.electorate.decisions().to_be_bytes());
        for elector in self.electorate.named() {
            hash = hash.write(&elector.to_bytes());
        }
        for (peer, by) in self.electorate.removed() {
            hash = hash.write(b"gone").write(&peer.to_bytes());
            hash = hash.write(&by.to_bytes());
        }
        for (span, decision) in self.epochs.iter() {
            hash = hash.write(b"cover").write(&decision.to_be_bytes());
            hash = hash.write(&span.start.to_be_bytes());
            hash = hash.write(&span.end.to_be_bytes());
        }
        hash
    }
}
