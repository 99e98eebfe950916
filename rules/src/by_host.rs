//! A list with one shared part for each host, so that copying or comparing it skips the hosts that have not changed.

use std::collections::HashSet;
use std::sync::Arc;

/// A list of the items of all hosts, in which an unchanged host's part keeps its allocation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ByHost<T: Eq>(Vec<Arc<Vec<T>>>);

impl<T: Eq> ByHost<T> {
    /// Joins the parts of hosts.
    pub fn new(parts: impl IntoIterator<Item = Arc<Vec<T>>>) -> Self {
        Self(parts.into_iter().filter(|part| !part.is_empty()).collect())
    }

    /// Returns the items of all hosts.
    pub fn iter(&self) -> impl Iterator<Item = &T> + Clone {
        self.0.iter().flat_map(|part| part.iter())
    }

    /// Returns a list with the items that `change` returns.
    pub(crate) fn filter_map(&self, change: impl Fn(&T) -> Option<T>) -> Self {
        Self::new(self.0.iter().map(|part| {
            let changed: Vec<T> = part.iter().filter_map(&change).collect();
            if changed == **part { part.clone() } else { Arc::new(changed) }
        }))
    }
}

impl<T: Eq> ByHost<Arc<T>> {
    /// Returns the items that are only here or only in `old`, compared by pointer. An item that was replaced appears
    /// twice: in its old and in its new form.
    pub(crate) fn changed_since(&self, old: &Self) -> Vec<Arc<T>> {
        let [before, after] = [without(&old.0, &self.0), without(&self.0, &old.0)]
            .map(|parts| Self(parts).iter().cloned().collect::<Vec<_>>());
        [without(&before, &after), without(&after, &before)].concat()
    }
}

impl<T: Eq> Default for ByHost<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T: Eq> From<Vec<T>> for ByHost<T> {
    fn from(items: Vec<T>) -> Self {
        Self::new([Arc::new(items)])
    }
}

impl<T: Eq> FromIterator<T> for ByHost<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Vec::from_iter(items).into()
    }
}

#[cfg(test)]
impl<T: Clone + Eq> ByHost<T> {
    /// Returns the first host's part, for a test to change.
    pub(crate) fn first_mut(&mut self) -> &mut Vec<T> {
        if self.0.is_empty() {
            self.0.push(Arc::default());
        }
        Arc::make_mut(&mut self.0[0])
    }
}

fn without<T>(all: &[Arc<T>], others: &[Arc<T>]) -> Vec<Arc<T>> {
    let others: HashSet<_> = others.iter().map(Arc::as_ptr).collect();
    all.iter().filter(|item| !others.contains(&Arc::as_ptr(item))).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_items_that_came_or_went_have_changed() {
        let [a, b, c, d] = [1, 2, 3, 4].map(Arc::new);
        let unchanged = Arc::new(vec![a]);
        let old = ByHost::new([unchanged.clone(), Arc::new(vec![b.clone(), c.clone()])]);
        let new = ByHost::new([Arc::new(vec![b, d.clone()]), unchanged]);
        assert_eq!(new.changed_since(&old), [c, d]);
        assert_eq!(new.changed_since(&new), []);
    }
}
