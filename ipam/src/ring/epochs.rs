//! The epochs of a ring: which ranges were taken over, and by which decision last.
//!
//! A peer that is taken over may have granted parts of its ranges without any other peer knowing. Such a grant
//! must not come back. So a takeover begins a new *epoch* for its ranges: entries of earlier decisions inside
//! them are void wherever they turn up.
//!
//! Epochs are a function from addresses to decisions, merged by taking the larger one and kept as a list of
//! disjoint parts. Invariants: no part is empty, none overlap, and adjacent parts of one decision are joined,
//! so equal functions are equal lists.

use std::collections::{BTreeMap, BTreeSet};

use crate::addr::{Position, Span};

/// The maximum number of ranges with an epoch in a ring. Each takes up to 36 bytes of a control message.
pub(crate) const MAX_EPOCHS: usize = 2_048;

/// The ranges of a ring that were taken over, each with the number of the last decision that took it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct TakeoverEpochs {
    parts: BTreeMap<Span, u32>,
}

impl TakeoverEpochs {
    /// Builds the epochs from an ordered list. Returns `None` if the parts are out of order, overlap, are empty or have
    /// the decision number 0.
    pub(crate) fn from_parts(parts: &[(Span, u32)]) -> Option<Self> {
        let are_disjoint = parts.is_sorted_by(|(a, _), (b, _)| a.end <= b.start);
        let are_valid = parts.iter().all(|(span, decision)| !span.is_empty() && *decision > 0);
        if !are_disjoint || !are_valid {
            return None;
        }
        Some(Self::of(parts.iter().copied()))
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (Span, u32)> + use<'_> {
        self.parts.iter().map(|(span, decision)| (*span, *decision))
    }

    pub(crate) fn len(&self) -> usize {
        self.parts.len()
    }

    /// Returns the number of the last decision that took an address over, or 0 if none did.
    pub(crate) fn at(&self, position: Position) -> u32 {
        let up_to = Span { start: position, end: Position::MAX };
        self.parts
            .range(..=up_to)
            .next_back()
            .filter(|(span, _)| position < span.end)
            .map_or(0, |(_, decision)| *decision)
    }

    pub(crate) fn add(&mut self, spans: &[Span], decision: u32) {
        let more = spans.iter().map(|span| (*span, decision));
        *self = Self::of(self.iter().chain(more).collect::<Vec<_>>());
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        if self != other {
            *self = Self::of(self.iter().chain(other.iter()).collect::<Vec<_>>());
        }
    }

    /// Builds the epochs from parts in any order. The later decision wins wherever parts overlap.
    fn of(parts: impl IntoIterator<Item = (Span, u32)>) -> Self {
        let mut starts: BTreeMap<Position, Vec<u32>> = BTreeMap::new();
        let mut ends: BTreeMap<Position, Vec<u32>> = BTreeMap::new();
        for (span, decision) in parts {
            starts.entry(span.start).or_default().push(decision);
            ends.entry(span.end).or_default().push(decision);
        }

        // Sweep over all boundaries, counting for each decision how many of its parts cover the current position.
        let points: BTreeSet<_> = starts.keys().chain(ends.keys()).copied().collect();
        let mut covering: BTreeMap<u32, usize> = BTreeMap::new();
        let mut joined: Vec<(Span, u32)> = Vec::new();
        let mut last = None;
        for point in points {
            if let (Some(start), Some((decision, _))) = (last, covering.last_key_value()) {
                let span = Span { start, end: point };
                match joined.last_mut() {
                    Some((before, same)) if before.end == start && same == decision => {
                        before.end = point;
                    }
                    Some(_) | None => joined.push((span, *decision)),
                }
            }
            for decision in ends.remove(&point).into_iter().flatten() {
                if let Some(count) = covering.get_mut(&decision) {
                    *count -= 1;
                    if *count == 0 {
                        covering.remove(&decision);
                    }
                }
            }
            for decision in starts.remove(&point).into_iter().flatten() {
                *covering.entry(decision).or_default() += 1;
            }
            last = Some(point);
        }
        Self { parts: joined.into_iter().collect() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn span(start: Position, end: Position) -> Span {
        Span { start, end }
    }

    fn any_parts() -> impl Strategy<Value = Vec<(Span, u32)>> {
        let part = (0..20_u8, 1..6_u8, 1..4_u32).prop_map(|(start, len, decision)| {
            let start = Position::from(start);
            (Span { start, end: start + Position::from(len) }, decision)
        });
        proptest::collection::vec(part, 0..5)
    }

    proptest! {
        #[test]
        fn merged_epochs_give_each_address_its_latest_decision(a in any_parts(), b in any_parts()) {
            let mut epochs = TakeoverEpochs::of(a.clone());
            epochs.merge(&TakeoverEpochs::of(b.clone()));
            for at in 0..30 {
                let covering = a.iter().chain(&b).filter(|(span, _)| span.start <= at && at < span.end);
                prop_assert_eq!(epochs.at(at), covering.map(|(_, decision)| *decision).max().unwrap_or(0));
            }
            let list: Vec<_> = epochs.iter().collect();
            prop_assert_eq!(TakeoverEpochs::from_parts(&list), Some(epochs.clone()));
            // Equal functions are equal lists.
            let mut other = TakeoverEpochs::of(b);
            other.merge(&TakeoverEpochs::of(a));
            prop_assert_eq!(other, epochs);
        }
    }

    #[test]
    fn unordered_overlapping_or_empty_epochs_are_refused() {
        assert!(TakeoverEpochs::from_parts(&[(span(5, 9), 1), (span(0, 5), 1)]).is_none());
        assert!(TakeoverEpochs::from_parts(&[(span(0, 6), 1), (span(5, 9), 1)]).is_none());
        assert!(TakeoverEpochs::from_parts(&[(span(5, 5), 1)]).is_none());
        assert!(TakeoverEpochs::from_parts(&[(span(5, 6), 0)]).is_none());
    }
}
