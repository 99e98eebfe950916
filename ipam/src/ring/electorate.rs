//! The electors of a ring.
//!
//! Decision `k` is made by a majority of the electors that decision `k - 1` named, and names the electors from
//! then on. So there is one set for each number, and the larger number is the later state. Electors that were
//! removed since the last decision do not count.
//!
//! Invariant: `merge` is total, commutative, associative and idempotent; there is always an elector.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use weft_wire::PeerName;

/// The maximum number of electors. Seven tolerate three failures, and every owner must renew its lease with each of
/// them.
pub(crate) const MAX_ELECTORS: usize = 7;

/// The electors of a ring.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Electorate {
    decisions: u32,
    electors: BTreeSet<PeerName>,
    /// Electors that were removed, each with the peer that replaces it if no elector is left.
    removed: BTreeMap<PeerName, PeerName>,
}

impl Electorate {
    /// Returns the electorate of a new ring: its first founders.
    pub(crate) fn first(founders: &[PeerName]) -> Self {
        Self { decisions: 0, electors: founders.iter().copied().take(MAX_ELECTORS).collect(), removed: BTreeMap::new() }
    }

    /// Builds an electorate from a message or the saved state. Returns `None` if there are no electors or too many, or
    /// if a removed peer is not an elector.
    pub(crate) fn from_parts(
        decisions: u32,
        electors: BTreeSet<PeerName>,
        removed: BTreeMap<PeerName, PeerName>,
    ) -> Option<Self> {
        if electors.is_empty() || electors.len() > MAX_ELECTORS {
            return None;
        }
        if removed.keys().any(|peer| !electors.contains(peer)) {
            return None;
        }
        Some(Self { decisions, electors, removed })
    }

    /// Returns the number of the next decision. A faulty peer may send the largest number; then there are no more
    /// decisions.
    pub(crate) const fn next_decision(&self) -> u32 {
        self.decisions.saturating_add(1)
    }

    /// Returns the number of decisions made so far.
    pub(crate) const fn decisions(&self) -> u32 {
        self.decisions
    }

    /// Returns the electors that the last decision named, removed ones included.
    pub(crate) const fn named(&self) -> &BTreeSet<PeerName> {
        &self.electors
    }

    pub(crate) const fn removed(&self) -> &BTreeMap<PeerName, PeerName> {
        &self.removed
    }

    /// Returns the current electors: those that were not removed, or their replacements if all were.
    pub(crate) fn electors(&self) -> BTreeSet<PeerName> {
        let remaining: BTreeSet<_> =
            self.electors.iter().filter(|peer| !self.removed.contains_key(peer)).copied().collect();
        if remaining.is_empty() {
            return self.removed.values().copied().collect();
        }
        remaining
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        // After the same decisions the electors are equal by consensus. Taking the minimum keeps the merge
        // commutative if a faulty peer differs.
        let by_decisions = self.decisions.cmp(&other.decisions);
        match by_decisions.then_with(|| other.electors.cmp(&self.electors)) {
            Ordering::Less => self.clone_from(other),
            Ordering::Greater => {}
            Ordering::Equal => {
                for (peer, by) in &other.removed {
                    let ours = self.removed.entry(*peer).or_insert(*by);
                    *ours = (*ours).min(*by);
                }
            }
        }
    }

    /// Sets the electors that a decision names, unless that decision or a later one is already applied.
    pub(crate) fn enact(&mut self, number: u32, electors: &BTreeSet<PeerName>) {
        if number > self.decisions {
            *self = Self { decisions: number, electors: electors.clone(), removed: BTreeMap::new() };
        }
    }

    /// Removes an elector that is gone for good. `by` replaces it if no elector is left.
    ///
    /// A replacement is not among the named electors, so its own removal cannot be recorded in `removed`. That removal
    /// is applied as the next decision instead.
    pub(crate) fn mark_removed(&mut self, peer: PeerName, by: PeerName) {
        if self.electors.contains(&peer) {
            self.removed.entry(peer).or_insert(by);
        }
        let mut remaining = self.electors();
        if remaining.remove(&peer) {
            if remaining.is_empty() {
                remaining.insert(by);
            }
            self.enact(self.next_decision(), &remaining);
        }
    }
}

/// Returns the size of a majority among the given number of electors.
pub(crate) const fn majority(electors: usize) -> usize {
    electors / 2 + 1
}

/// Returns the size of a blocking set: just large enough to have an elector in common with every majority.
pub(crate) const fn blocking(electors: usize) -> usize {
    electors.saturating_sub(majority(electors)) + 1
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn peer(n: u8) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, n])
    }

    fn any_electorate() -> impl Strategy<Value = Electorate> {
        let names = proptest::collection::btree_set(1..5_u8, 1..4);
        (0..3_u32, names.clone(), names, 1..5_u8).prop_map(|(decisions, electors, removed, by)| {
            let electors: BTreeSet<_> = electors.into_iter().map(peer).collect();
            let mut electorate = Electorate::from_parts(decisions, electors, BTreeMap::new()).unwrap();
            for n in removed {
                electorate.mark_removed(peer(n), peer(by));
            }
            electorate
        })
    }

    fn merged(a: &Electorate, b: &Electorate) -> Electorate {
        let mut electorate = a.clone();
        electorate.merge(b);
        electorate
    }

    proptest! {
        #[test]
        fn merging_does_not_depend_on_order_grouping_or_repetition(
            a in any_electorate(), b in any_electorate(), c in any_electorate(),
        ) {
            prop_assert_eq!(merged(&a, &b), merged(&b, &a));
            prop_assert_eq!(merged(&merged(&a, &b), &c), merged(&a, &merged(&b, &c)));
            prop_assert_eq!(merged(&a, &a), a.clone());
            prop_assert!(!merged(&a, &b).electors().is_empty());
        }
    }

    #[test]
    fn the_replacement_of_the_last_elector_can_be_removed_in_turn() {
        let mut electorate = Electorate::first(&[peer(1)]);
        for n in 1..6 {
            let before = electorate.clone();
            electorate.mark_removed(peer(n), peer(n + 1));
            assert_eq!(merged(&before, &electorate).electors(), BTreeSet::from([peer(n + 1)]));
        }
    }

    #[test]
    fn a_blocking_set_and_a_majority_always_share_an_elector() {
        for n in 1..=MAX_ELECTORS {
            assert!(blocking(n) + majority(n) > n);
            assert!(blocking(n) - 1 + majority(n) <= n, "no more than needed");
        }
    }

    #[test]
    fn a_removed_elector_is_excluded_until_a_decision_names_it_again() {
        let founders: Vec<_> = (1..=9).map(peer).collect();
        let mut electorate = Electorate::first(&founders);
        assert_eq!(electorate.electors().len(), MAX_ELECTORS);
        electorate.enact(1, &BTreeSet::from([peer(1), peer(2)]));
        electorate.mark_removed(peer(1), peer(5));
        electorate.mark_removed(peer(8), peer(5));
        assert_eq!(electorate.electors(), BTreeSet::from([peer(2)]));
        electorate.mark_removed(peer(2), peer(5));
        assert_eq!(electorate.electors(), BTreeSet::from([peer(5)]));
        electorate.enact(2, &BTreeSet::from([peer(1), peer(5)]));
        assert_eq!(electorate.electors(), BTreeSet::from([peer(1), peer(5)]));
    }
}
