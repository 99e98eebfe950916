//! Counts of changes, by which the derivation knows what is out of date.
//!
//! A part keeps its data in a [`Counted`] and offers the count. Code that changes the data therefore need not know what
//! is derived from it. Each [`Step`] of the derivation lists the counts of its inputs, and runs when one has moved.

use std::ops::{Deref, DerefMut};

/// A value that counts every mutable access as a change.
///
/// Counting too much costs time and nothing else. Code that runs in every round reads first, and borrows mutably only
/// when there is something to change.
#[derive(Debug, Default)]
pub(crate) struct Counted<T> {
    value: T,
    changes: u64,
}

impl<T> Counted<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { value, changes: 0 }
    }

    /// Returns how often the value may have changed. The count never falls, so a part may offer the sum of several.
    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    /// Replaces the value. An equal value is no change.
    pub(crate) fn update(&mut self, value: T)
    where
        T: PartialEq,
    {
        if self.value != value {
            **self = value;
        }
    }
}

impl<T> Deref for Counted<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for Counted<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.changes += 1;
        &mut self.value
    }
}

/// The counts that the inputs of one step of the derivation had when it last ran.
#[derive(Debug, Default)]
pub(crate) struct Step(Vec<u64>);

impl Step {
    /// Records the inputs' counts, and returns whether they differ from those of the last run. If so, the caller must
    /// run the step.
    pub(crate) fn begin(&mut self, inputs: &[u64]) -> bool {
        if self.0 == inputs {
            return false;
        }
        self.0 = inputs.to_vec();
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_runs_at_first_and_then_once_after_each_change() {
        let mut list = Counted::new(vec![1]);
        let mut step = Step::default();
        assert!(step.begin(&[list.changes()]));

        assert_eq!(list.len(), 1);
        list.update(vec![1]);
        assert!(!step.begin(&[list.changes()]));

        list.push(2);
        assert!(step.begin(&[list.changes()]));
        assert!(!step.begin(&[list.changes()]));

        list.update(vec![3]);
        assert!(step.begin(&[list.changes()]));
    }
}
