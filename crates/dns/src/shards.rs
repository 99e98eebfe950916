//! A map that is cheap to clone repeatedly while it changes.
//!
//! The name table changes one record at a time, and the resolver needs a copy after each change. The map is sharded by
//! a hash of the key. Clones share the shards, and a change copies only one.
//!
//! Invariant: a key's hash determines its shard, so a lookup searches only that shard.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

/// A map from `K` to `V`.
#[derive(Debug, Clone)]
pub(crate) struct Shards<K, V> {
    parts: Vec<Arc<BTreeMap<K, V>>>,
}

impl<K: Ord + Hash + Clone, V: Default + Clone> Shards<K, V> {
    pub(crate) fn new() -> Self {
        Self { parts: (0..PARTS).map(|_| Arc::default()).collect() }
    }

    pub(crate) fn find(&self, key: &K) -> Option<&V> {
        self.parts.get(place(key))?.get(key)
    }

    /// Updates the value of a key, creating it if missing. The entry is kept only if `change` returns true, as with
    /// `retain`.
    pub(crate) fn change(&mut self, key: &K, change: impl FnOnce(&mut V) -> bool) {
        let Some(part) = self.parts.get_mut(place(key)).map(Arc::make_mut) else {
            return;
        };
        if !change(part.entry(key.clone()).or_default()) {
            part.remove(key);
        }
    }

    /// All values, in arbitrary order.
    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.parts.iter().flat_map(|part| part.values())
    }
}

/// The shard index of a key; always below [`PARTS`].
fn place(key: &impl Hash) -> usize {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    (hasher.finish() % PARTS) as usize
}

/// With 100,000 names each part has a few hundred, and copying the list of parts takes no longer than copying one part.
const PARTS: u64 = 256;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_is_a_map_and_copies_keep_what_they_had(
            before in prop::collection::vec((0_u16..600, any::<bool>()), 0..300),
            after in prop::collection::vec((0_u16..600, any::<bool>()), 0..300),
        ) {
            let (mut map, mut model) = (Shards::new(), BTreeMap::new());
            changed(&mut map, &mut model, &before);
            let (copy, then) = (map.clone(), model.clone());
            changed(&mut map, &mut model, &after);
            same(&map, &model)?;
            same(&copy, &then)?;
        }
    }

    fn changed(map: &mut Shards<u16, u32>, model: &mut BTreeMap<u16, u32>, steps: &[(u16, bool)]) {
        for (key, stays) in steps {
            map.change(key, |value| {
                *value += 1;
                *stays
            });
            *model.entry(*key).or_default() += 1;
            if !stays {
                model.remove(key);
            }
        }
    }

    fn same(map: &Shards<u16, u32>, model: &BTreeMap<u16, u32>) -> Result<(), TestCaseError> {
        prop_assert!((0..600).all(|key| map.find(&key) == model.get(&key)));
        let (mut here, mut there): (Vec<_>, Vec<_>) = (map.values().collect(), model.values().collect());
        here.sort();
        there.sort();
        prop_assert_eq!(here, there);
        Ok(())
    }
}
