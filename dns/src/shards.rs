//! A map that is cheap to clone repeatedly while it changes.
//!
//! The name table changes one record at a time, and the resolver needs a copy after each change. The map is sharded by
//! a hash of the key. Clones share the shards, and a change copies only one.
//!
//! Invariant: a key's hash determines its shard, so a lookup searches only that shard.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

/// A sharded map whose clones share all shards that have not changed.
#[derive(Debug, Clone)]
pub(crate) struct Shards<K, V> {
    shards: Vec<Arc<BTreeMap<K, V>>>,
}

impl<K: Ord + Hash + Clone, V: Default + Clone> Shards<K, V> {
    pub(crate) fn new() -> Self {
        Self { shards: (0..SHARD_COUNT).map(|_| Arc::default()).collect() }
    }

    pub(crate) fn find(&self, key: &K) -> Option<&V> {
        self.shards.get(shard_index(key))?.get(key)
    }

    /// Updates the value of a key, creating it if missing. The entry is kept only if `change` returns true, as with
    /// `retain`.
    pub(crate) fn change(&mut self, key: &K, change: impl FnOnce(&mut V) -> bool) {
        let Some(shard) = self.shards.get_mut(shard_index(key)).map(Arc::make_mut) else {
            return;
        };
        if !change(shard.entry(key.clone()).or_default()) {
            shard.remove(key);
        }
    }

    /// Iterates over all values, in arbitrary order.
    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.shards.iter().flat_map(|shard| shard.values())
    }
}

/// Returns the shard index of a key, which is always below [`SHARD_COUNT`].
fn shard_index(key: &impl Hash) -> usize {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    (hasher.finish() % SHARD_COUNT) as usize
}

/// The number of shards. With 100,000 names each has a few hundred, and copying the list of shards takes no longer than
/// copying one shard.
const SHARD_COUNT: u64 = 256;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_sharded_map_behaves_like_a_map_and_its_clones_keep_their_content(
            before in prop::collection::vec((0_u16..600, any::<bool>()), 0..300),
            after in prop::collection::vec((0_u16..600, any::<bool>()), 0..300),
        ) {
            let mut map = Shards::new();
            let mut model = BTreeMap::new();
            apply_steps(&mut map, &mut model, &before);
            let map_copy = map.clone();
            let model_copy = model.clone();
            apply_steps(&mut map, &mut model, &after);
            assert_same(&map, &model)?;
            assert_same(&map_copy, &model_copy)?;
        }
    }

    fn apply_steps(map: &mut Shards<u16, u32>, model: &mut BTreeMap<u16, u32>, steps: &[(u16, bool)]) {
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

    fn assert_same(map: &Shards<u16, u32>, model: &BTreeMap<u16, u32>) -> Result<(), TestCaseError> {
        prop_assert!((0..600).all(|key| map.find(&key) == model.get(&key)));
        let mut actual: Vec<_> = map.values().collect();
        let mut expected: Vec<_> = model.values().collect();
        actual.sort();
        expected.sort();
        prop_assert_eq!(actual, expected);
        Ok(())
    }
}
