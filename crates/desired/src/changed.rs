//! Finds what differs between two versions of a list whose unchanged items keep their allocation.

use std::collections::HashSet;
use std::sync::Arc;

/// Returns the items that are in only one of two lists, compared by pointer. An item that was replaced appears twice:
/// in its old and in its new form.
pub(crate) fn changed<T>(old: &[Arc<T>], new: &[Arc<T>]) -> Vec<Arc<T>> {
    let in_old: HashSet<_> = old.iter().map(Arc::as_ptr).collect();
    let in_new: HashSet<_> = new.iter().map(Arc::as_ptr).collect();
    let removed = old.iter().filter(|item| !in_new.contains(&Arc::as_ptr(item)));
    let added = new.iter().filter(|item| !in_old.contains(&Arc::as_ptr(item)));
    removed.chain(added).cloned().collect()
}
