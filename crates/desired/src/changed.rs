//! Finds what differs between two versions of a list whose unchanged items keep their allocation.

use std::collections::HashSet;
use std::sync::Arc;

/// The items that are in only one of two lists. An item that was replaced is there twice: as it was, and as it is.
pub(crate) fn changed<T>(old: &[Arc<T>], new: &[Arc<T>]) -> Vec<Arc<T>> {
    let addresses = |items: &[Arc<T>]| items.iter().map(Arc::as_ptr).collect::<HashSet<_>>();
    let (in_old, in_new) = (addresses(old), addresses(new));
    let removed = old.iter().filter(|item| !in_new.contains(&Arc::as_ptr(item)));
    let added = new.iter().filter(|item| !in_old.contains(&Arc::as_ptr(item)));
    removed.chain(added).cloned().collect()
}
