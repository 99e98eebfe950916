//! The entries of each run of each peer, by key, with the version at which each key was written.
//!
//! A run counts its writes: every set and every deletion gets the next version. Whoever holds a run up
//! to version v has all its writes up to v, so what it lacks is all above v. A deleted key stays as a
//! *tombstone*, so that the deletion is sent too, until it is *collected*. A peer that lacks a collected
//! tombstone is sent the run from the beginning, and discards its own copy.
//!
//! Invariants: a run holds at most [`MAX_KEYS`] keys, there are at most [`MAX_RUNS`] runs, and nothing is accepted
//! beyond [`MAX_STORE_BYTES`] bytes of all runs, so that a misbehaving peer cannot fill the memory of all others.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::MAX_ENTRIES;
use crate::message::{Block, KeyWrite};
use crate::run::{Progress, Run};

/// The most runs held, dead ones that are still remembered included.
pub(crate) const MAX_RUNS: usize = 4_000;
/// The most keys of one run, tombstones included: more than a peer may publish, and its tombstones.
pub(crate) const MAX_KEYS: usize = MAX_ENTRIES + MAX_TOMBSTONES;
/// The most tombstones of one run; the oldest is collected for the next one.
const MAX_TOMBSTONES: usize = 20_000;
/// The most bytes held, counted by their cost in memory; nothing more is accepted beyond that.
pub(crate) const MAX_STORE_BYTES: usize = 128 << 20;
/// The memory overhead of one key, in bytes, besides the text of the key and its value.
const KEY_COST: usize = 200;
/// The time for which tombstones and unreachable peers are remembered, so that peers cut off for less only
/// need the differences.
pub(crate) const TOMBSTONE_LIFETIME: Duration = Duration::from_mins(5);

/// The entries of all known runs, including our own.
#[derive(Debug, Default)]
pub(crate) struct Store {
    runs: BTreeMap<Run, RunState>,
    /// The memory cost of all runs, in bytes.
    bytes_held: usize,
    /// Keys rejected since the last query because their run was full.
    left_out: u64,
}

/// The stored keys and values of one run.
#[derive(Debug, Default)]
pub(crate) struct RunState {
    keys: BTreeMap<Arc<str>, Item>,
    /// The keys, indexed by the version of their last write.
    writes: BTreeMap<u64, Arc<str>>,
    /// The time at which each tombstone was stored on this host, by its version.
    tombstones: BTreeMap<u64, Instant>,
    progress: Progress,
    /// The memory cost of the run in bytes; see [`MAX_STORE_BYTES`].
    size: usize,
}

/// The value stored under a key.
#[derive(Debug)]
struct Item {
    version: u64,
    /// `None` for a deleted key.
    value: Option<Arc<str>>,
}

/// The result of applying a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Applied {
    /// The block contained nothing new.
    Nothing,
    /// The block advanced the run from this earlier version.
    Delta(u64),
    /// The block cannot be applied yet, because other writes of its run are missing.
    Behind,
    /// The store has no capacity for the block.
    Full,
}

impl Store {
    pub(crate) fn get(&self, run: Run) -> Option<&RunState> {
        self.runs.get(&run)
    }

    /// Returns our own run for writing, and creates it if necessary.
    pub(crate) fn own(&mut self, run: Run) -> &mut RunState {
        self.runs.entry(run).or_default()
    }

    pub(crate) fn progress(&self, run: Run) -> Progress {
        self.runs.get(&run).map_or(Progress::default(), RunState::progress)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Run, &RunState)> {
        self.runs.iter().map(|(run, state)| (*run, state))
    }

    /// Returns the runs of a peer, the oldest first.
    pub(crate) fn runs_of(&self, name: weft_wire::PeerName) -> impl DoubleEndedIterator<Item = (Run, &RunState)> {
        let first = Run { name, generation: 0 };
        let last = Run { name, generation: u64::MAX };
        self.runs.range(first..=last).map(|(run, state)| (*run, state))
    }

    pub(crate) fn forget(&mut self, run: Run) {
        if let Some(state) = self.runs.remove(&run) {
            self.bytes_held = self.bytes_held.saturating_sub(state.size);
        }
    }

    /// Applies a block received from another peer.
    pub(crate) fn apply(&mut self, block: &Block<'_>, now: Instant) -> Applied {
        let is_known = self.runs.contains_key(&block.run);
        if !is_known && block.since > 0 {
            return Applied::Behind;
        }

        let is_full = !is_known && self.runs.len() >= MAX_RUNS;
        let added: usize = block.writes.iter().map(|write| cost(write.key, write.value)).sum();
        if is_full || self.bytes_held + added > MAX_STORE_BYTES {
            return Applied::Full;
        }

        let state = self.runs.entry(block.run).or_default();
        let before = state.size;
        let applied = state.apply(block, &mut self.left_out, now);
        self.bytes_held = (self.bytes_held + state.size).saturating_sub(before);
        applied
    }

    /// Returns the keys that would have a value after [`Self::apply`].
    pub(crate) fn preview<'a>(&'a self, block: &Block<'a>) -> BTreeMap<&'a str, KeyWrite<'a>> {
        let state = self.runs.get(&block.run).filter(|state| !state.is_replaced_by(block));
        let ours = state.map_or(0, |state| state.progress.version);
        let mut live: BTreeMap<_, _> =
            state.into_iter().flat_map(RunState::live).map(|write| (write.key, write)).collect();
        for write in block.writes.iter().filter(|write| write.version > ours) {
            match write.value {
                Some(_) => live.insert(write.key, *write),
                None => live.remove(write.key),
            };
        }
        live
    }

    /// Returns the number of keys that were rejected because their run was full, since the last call.
    pub(crate) fn take_left_out(&mut self) -> u64 {
        std::mem::take(&mut self.left_out)
    }

    /// Collects the tombstones that are older than [`TOMBSTONE_LIFETIME`].
    pub(crate) fn collect(&mut self, now: Instant) {
        self.bytes_held = 0;
        for state in self.runs.values_mut() {
            state.collect(now);
            self.bytes_held += state.size;
        }
    }
}

/// Returns the memory cost of a stored key and its value, in bytes.
pub(crate) fn cost(key: &str, value: Option<&str>) -> usize {
    KEY_COST + key.len() + value.map_or(0, str::len)
}

impl RunState {
    pub(crate) fn progress(&self) -> Progress {
        self.progress
    }

    /// Returns the keys that have a value, in order, with their values.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&Arc<str>, &Arc<str>)> {
        self.keys.iter().filter_map(|(key, item)| Some((key, item.value.as_ref()?)))
    }

    /// Returns the last write of each key that has a value, in the order of the keys.
    pub(crate) fn live(&self) -> impl Iterator<Item = KeyWrite<'_>> {
        self.keys
            .iter()
            .map(|(key, item)| KeyWrite { key, value: item.value.as_deref(), version: item.version })
            .filter(|write| write.value.is_some())
    }

    /// Returns the version at which a key was last written.
    pub(crate) fn version_of(&self, key: &str) -> Option<u64> {
        Some(self.keys.get(key)?.version)
    }

    /// Returns a key's value: `None` for an unknown key, and `Some(None)` for a tombstone.
    pub(crate) fn get(&self, key: &str) -> Option<Option<&str>> {
        let item = self.keys.get(key)?;
        Some(item.value.as_deref())
    }

    pub(crate) fn len(&self) -> usize {
        self.keys.len() - self.tombstones.len()
    }

    /// Returns the keys with this prefix that have a value, with their values.
    pub(crate) fn prefixed<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        self.keys
            .range::<str, _>(from)
            .take_while(move |(key, _)| key.starts_with(prefix))
            .filter_map(|(key, item)| Some((&**key, item.value.as_deref()?)))
    }

    /// Writes a key of our own.
    pub(crate) fn set(&mut self, key: &str, value: &str) {
        self.put(key, Some(value), self.progress.version + 1, None);
    }

    /// Deletes a key of our own.
    pub(crate) fn delete(&mut self, key: &str, now: Instant) {
        if self.get(key).flatten().is_some() {
            self.put(key, None, self.progress.version + 1, Some(now));
        }
    }

    fn put(&mut self, key: &str, value: Option<&str>, version: u64, deleted_at: Option<Instant>) {
        let (stored_key, before) = self.keys.remove_entry(key).unzip();
        let shared_key = stored_key.unwrap_or_else(|| Arc::from(key));
        if let Some(before) = before {
            self.writes.remove(&before.version);
            self.tombstones.remove(&before.version);
            self.size = self.size.saturating_sub(cost(key, before.value.as_deref()));
        }

        if let Some(deleted_at) = deleted_at {
            self.tombstones.insert(version, deleted_at);
        }
        self.size += cost(key, value);
        self.writes.insert(version, Arc::clone(&shared_key));
        let value = value.map(Arc::from);
        self.keys.insert(shared_key, Item { version, value });
        self.progress.version = self.progress.version.max(version);

        if self.tombstones.len() > MAX_TOMBSTONES {
            self.collect_oldest();
        }
    }

    /// Returns whether the block replaces our copy of the run. It does if the sender has collected tombstones that we
    /// missed, because our copy may then hold deleted keys.
    fn is_replaced_by(&self, block: &Block<'_>) -> bool {
        block.since == 0 && (1..block.collected).contains(&self.progress.version)
    }

    fn apply(&mut self, block: &Block<'_>, left_out: &mut u64, now: Instant) -> Applied {
        let before = self.progress.version;
        if self.is_replaced_by(block) {
            *self = Self::default();
            self.progress.collected = block.collected;
        } else if block.since > before {
            return Applied::Behind;
        }

        let ours = self.progress.version;
        for write in block.writes.iter().filter(|write| write.version > ours) {
            if self.keys.len() >= MAX_KEYS && !self.keys.contains_key(write.key) {
                *left_out += 1;
                continue;
            }
            let deleted_at = if write.value.is_none() { Some(now) } else { None };
            self.put(write.key, write.value, write.version, deleted_at);
        }

        // The block omits writes that were overwritten later, so `until` may exceed the last write's version.
        self.progress.version = self.progress.version.max(block.until);
        if before == 0 {
            self.progress.collected = self.progress.collected.max(block.collected);
        }
        if self.progress.version == before { Applied::Nothing } else { Applied::Delta(before) }
    }

    /// Returns the writes that a peer at `theirs` lacks, in order, and the version after which they start.
    pub(crate) fn writes_since(&self, theirs: Progress) -> (u64, impl Iterator<Item = KeyWrite<'_>>) {
        let is_incremental = theirs.version >= self.progress.collected || theirs.collected >= self.progress.collected;
        let since = if is_incremental { theirs.version } else { 0 };
        let lacking = self.writes.range((Bound::Excluded(since), Bound::Unbounded));
        let writes = lacking.filter_map(|(version, key)| {
            let item = self.keys.get(key)?;
            Some(KeyWrite { key, value: item.value.as_deref(), version: *version })
        });
        (since, writes)
    }

    /// Returns the keys written after this version, in order, and their values.
    pub(crate) fn changed_since(&self, version: u64) -> impl Iterator<Item = (&Arc<str>, Option<&Arc<str>>)> {
        let writes = self.writes.range((Bound::Excluded(version), Bound::Unbounded));
        writes.filter_map(|(_, key)| Some((key, self.keys.get(key)?.value.as_ref())))
    }

    fn collect(&mut self, now: Instant) {
        while let Some((_, deleted_at)) = self.tombstones.first_key_value() {
            if now.saturating_duration_since(*deleted_at) < TOMBSTONE_LIFETIME {
                return;
            }
            self.collect_oldest();
        }
    }

    fn collect_oldest(&mut self) {
        let Some((version, _)) = self.tombstones.pop_first() else {
            return;
        };
        if let Some(key) = self.writes.remove(&version) {
            self.keys.remove(&key);
            self.size = self.size.saturating_sub(cost(&key, None));
        }
        self.progress.collected = self.progress.collected.max(version);
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use weft_wire::PeerName;

    use super::*;

    const RUN: Run = Run { name: PeerName::from_bytes([2, 0, 0, 0, 0, 1]), generation: 1 };

    /// Copies the writes that `to` lacks from `from`, in blocks of at most `block_len` writes.
    fn transfer(from: &Store, to: &mut Store, block_len: usize, now: Instant) {
        for _ in 0..1000 {
            let state = from.get(RUN).unwrap();
            let (since, writes) = state.writes_since(to.progress(RUN));
            let writes: Vec<_> = writes.collect();
            let is_truncated = writes.len() > block_len;
            let writes = &writes[..writes.len().min(block_len)];
            let until = if is_truncated { writes.last().unwrap().version } else { state.progress().version };
            let block = Block {
                run: RUN,
                collected: state.progress().collected,
                since,
                until,
                target: state.progress().version,
                writes: writes.to_vec(),
            };
            if to.apply(&block, now) == Applied::Nothing && !is_truncated {
                return;
            }
        }
        panic!("the stores do not converge");
    }

    fn entries_of(store: &Store) -> Vec<(String, String)> {
        store.get(RUN).unwrap().entries().map(|(key, value)| (key.to_string(), value.to_string())).collect()
    }

    proptest! {
        /// Writes, deletions, tombstone collections and transfers happen in any order.
        #[test]
        fn replicas_converge_on_the_entries_of_the_writer(steps in vec((0_u8..6, 0_u8..12, 1_usize..5), 0..120)) {
            let mut stores = [Store::default(), Store::default(), Store::default()];
            let mut now = crate::clock::start();
            for (action, key, block_len) in steps {
                let key = format!("k{key}");
                match action {
                    0 | 1 => stores[0].own(RUN).set(&key, &block_len.to_string()),
                    2 => stores[0].own(RUN).delete(&key, now),
                    3 => {
                        now += TOMBSTONE_LIFETIME / 2;
                        for store in &mut stores {
                            store.collect(now);
                        }
                    }
                    // Transfer from the writer to the second store, or from the second store to the third.
                    _ => {
                        let [a, b, c] = &mut stores;
                        let (from, to) = if action == 4 { (a, b) } else { (b, c) };
                        if from.get(RUN).is_some() {
                            transfer(from, to, block_len, now);
                        }
                    }
                }
            }
            let [a, b, c] = &mut stores;
            a.own(RUN).set("last", "x");
            transfer(a, b, 3, now);
            transfer(b, c, 3, now);
            prop_assert_eq!(entries_of(a), entries_of(b));
            prop_assert_eq!(entries_of(a), entries_of(c));
        }
    }
}
