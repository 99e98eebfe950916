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

/// The most parts. Each takes up to 36 bytes.
pub(crate) const MAX_EPOCHS: usize = 2_048;

/// The epochs of a ring.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct TakeoverEpochs {
    parts: BTreeMap<Span, u32>,
}

impl TakeoverEpochs {
    /// From parts in order; `None` if they are out of order, overlap or are empty.
    pub(crate) fn from_parts(parts: &[(Span, u32)]) -> Option<Self> {
        let apart = parts.is_sorted_by(|(a, _), (b, _)| a.end <= b.start);
        let real = parts.iter().all(|(s, decision)| !s.is_empty() && *decision > 0);
        (apart && real).then(|| Self::of(parts.iter().copied()))
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (Span, u32)> + use<'_> {
        self.parts.iter().map(|(span, decision)| (*span, *decision))
    }

    pub(crate) fn len(&self) -> usize {
        self.parts.len()
    }

    /// The last decision that took an address over; 0 if none did.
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

    /// The larger decision wherever parts overlap.
    fn of(parts: impl IntoIterator<Item = (Span, u32)>) -> Self {
        let mut starts: BTreeMap<Position, Vec<u32>> = BTreeMap::new();
        let mut ends: BTreeMap<Position, Vec<u32>> = BTreeMap::new();
        for (span, decision) in parts {
            starts.entry(span.start).or_default().push(decision);
            ends.entry(span.end).or_default().push(decision);
        }
        let points: BTreeSet<_> = starts.keys().chain(ends.keys()).copied().collect();
        let mut over: BTreeMap<u32, usize> = BTreeMap::new();
        let mut joined: Vec<(Span, u32)> = Vec::new();
        let mut last = None;
        for point in points {
            if let (Some(start), Some((decision, _))) = (last, over.last_key_value()) {
                let span = Span { start, end: point };
                match joined.last_mut() {
                    Some((before, same)) if before.end == start && same == decision => {
                        before.end = point;
                    }
                    Some(_) | None => joined.push((span, *decision)),
                }
            }
            for decision in ends.remove(&point).into_iter().flatten() {
                if let Some(count) = over.get_mut(&decision) {
                    *count -= 1;
                    if *count == 0 {
                        over.remove(&decision);
                    }
                }
            }
            for decision in starts.remove(&point).into_iter().flatten() {
                *over.entry(decision).or_default() += 1;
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

    fn any_parts() -> impl Strategy<Value = Vec<(Span, u32)>> {
        let part = (0..20_u8, 1..6_u8, 1..4_u32);
        proptest::collection::vec(part, 0..5).prop_map(|parts| {
            let part = |(start, len, decision): (u8, u8, u32)| {
                let (start, len) = (Position::from(start), Position::from(len));
                let end = start + len;
                (Span { start, end }, decision)
            };
            parts.into_iter().map(part).collect()
        })
    }

    proptest! {
        #[test]
        fn each_address_has_the_latest_decision_about_it(a in any_parts(), b in any_parts()) {
            let mut epochs = TakeoverEpochs::of(a.clone());
            epochs.merge(&TakeoverEpochs::of(b.clone()));
            for at in 0..30 {
                let over = a.iter().chain(&b).filter(|(s, _)| s.start <= at && at < s.end);
                prop_assert_eq!(epochs.at(at), over.map(|(_, r)| *r).max().unwrap_or(0));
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
    fn parts_out_of_order_or_empty_are_refused() {
        let span = |start, end| Span { start, end };
        assert!(TakeoverEpochs::from_parts(&[(span(5, 9), 1), (span(0, 5), 1)]).is_none());
        assert!(TakeoverEpochs::from_parts(&[(span(0, 6), 1), (span(5, 9), 1)]).is_none());
        assert!(TakeoverEpochs::from_parts(&[(span(5, 5), 1)]).is_none());
        assert!(TakeoverEpochs::from_parts(&[(span(5, 6), 0)]).is_none());
    }
}
