//! The changes that turn one table into another.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::iter;
use std::sync::Arc;

use super::{Base, Chain, Data, Key, Name, Rule, Set, Table, Type};

/// One step of an nftables transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change<'a> {
    /// Deletes all rules of a chain.
    FlushChain(&'a Name),
    /// Deletes elements of a set.
    DeleteElements(&'a Name, &'a Set, Vec<&'a Key>),
    /// Deletes a set with its elements.
    DeleteSet(&'a Name, &'a Set),
    /// Deletes an empty chain.
    DeleteChain(&'a Name, Option<Base>),
    /// Adds an empty chain.
    AddChain(&'a Name, Option<Base>),
    /// Adds a set, without its elements.
    AddSet(&'a Name, &'a Set),
    /// Appends rules to a chain.
    AddRules(&'a Name, &'a [Rule]),
    /// Adds elements to a set.
    AddElements(&'a Name, &'a Set, Vec<(&'a Key, &'a Option<Data>)>),
}

/// Returns the changes that turn `before` into `after`, in an order that the kernel accepts: nothing is deleted while
/// it is in use, and nothing is used before it is added. The list is empty if the tables are equal.
pub fn diff<'a>(before: &'a Table, after: &'a Table) -> Vec<Change<'a>> {
    let mut chains: Vec<_> = paired(&before.chains, &after.chains).collect();
    let mut sets: Vec<_> = paired(&before.sets, &after.sets).collect();
    // The kernel cannot change a declaration. Such a chain or set is deleted and added again, and so is everything that
    // may refer to it.
    let is_redeclared = chains.iter().any(|(_, old, new)| differ(*old, *new, has_same_base))
        || sets.iter().any(|(_, old, new)| differ(*old, *new, Set::is_declared_as));
    if !is_redeclared {
        chains.retain(|(_, old, new)| old != new);
        sets.retain(|(_, old, new)| old != new);
    }

    let mut changes = Vec::new();
    for (name, old, new) in chains {
        let stays = old.zip(new).is_some_and(|(old, new)| has_same_base(old, new));
        if let Some(old) = old {
            changes.push(Change::FlushChain(name));
            if !stays {
                changes.push(Change::DeleteChain(name, old.base));
            }
        }
        if let Some(new) = new {
            if !stays {
                changes.push(Change::AddChain(name, new.base));
            }
            changes.push(Change::AddRules(name, &new.rules));
        }
    }

    for (name, old, new) in sets {
        let kept = old.filter(|old| {
            let may_hold_chain = is_redeclared && old.data == Some(Type::Verdict);
            !may_hold_chain && new.is_some_and(|new| new.is_declared_as(old))
        });
        if let (Some(old), None) = (old, kept) {
            changes.push(Change::DeleteSet(name, old));
        }
        if let Some(new) = new {
            if kept.is_none() {
                changes.push(Change::AddSet(name, new));
            }
            let old = kept.map_or(NO_ELEMENTS, |old| &old.elements);
            diff_elements(name, old, new, &mut changes);
            if kept.is_none() && !new.initial.is_empty() {
                let initial = new.initial.iter().map(|key| (key, &None));
                changes.push(Change::AddElements(name, new, initial.collect()));
            }
        }
    }

    changes.sort_by_key(Change::stage);
    changes
}

const NO_ELEMENTS: &BTreeMap<Key, Option<Data>> = &BTreeMap::new();

impl Change<'_> {
    /// Returns the position of this kind of change in a transaction.
    const fn stage(&self) -> u8 {
        match self {
            Self::FlushChain(_) => 0,
            Self::DeleteElements(..) => 1,
            Self::DeleteSet(..) => 2,
            Self::DeleteChain(..) => 3,
            Self::AddChain(..) => 4,
            Self::AddSet(..) => 5,
            // Rules come before elements: older kernels walk a verdict map for each rule that is bound to it.
            Self::AddRules(..) => 6,
            Self::AddElements(..) => 7,
        }
    }
}

fn has_same_base(old: &Chain, new: &Chain) -> bool {
    old.base == new.base
}

/// Returns whether both versions exist and are not the same according to `is_same`.
fn differ<T>(old: Option<&Arc<T>>, new: Option<&Arc<T>>, is_same: fn(&T, &T) -> bool) -> bool {
    old.zip(new).is_some_and(|(old, new)| !Arc::ptr_eq(old, new) && !is_same(old, new))
}

fn diff_elements<'a>(
    name: &'a Name,
    old: &'a BTreeMap<Key, Option<Data>>,
    set: &'a Set,
    changes: &mut Vec<Change<'a>>,
) {
    let mut deleted = Vec::new();
    let mut added = Vec::new();
    for (key, old, new) in paired(old, &set.elements).filter(|(_, old, new)| old != new) {
        if old.is_some() {
            deleted.push(key);
        }
        if let Some(data) = new {
            added.push((key, data));
        }
    }

    if !deleted.is_empty() && set.dynamic.is_none() {
        changes.push(Change::DeleteElements(name, set, deleted));
    }
    if !added.is_empty() {
        changes.push(Change::AddElements(name, set, added));
    }
}

/// Iterates over the keys of two maps in order, each with its old and its new value.
fn paired<'a, K: Ord, V>(
    old: &'a BTreeMap<K, V>,
    new: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
    let mut old = old.iter().peekable();
    let mut new = new.iter().peekable();
    iter::from_fn(move || {
        let order = match (old.peek(), new.peek()) {
            (Some((old, _)), Some((new, _))) => old.cmp(new),
            (Some(_), None) => Ordering::Less,
            (None, _) => Ordering::Greater,
        };
        let old_entry = if order.is_le() { old.next() } else { None };
        let new_entry = if order.is_ge() { new.next() } else { None };
        let (key, _) = old_entry.or(new_entry)?;
        Some((key, old_entry.map(|(_, value)| value), new_entry.map(|(_, value)| value)))
    })
}
