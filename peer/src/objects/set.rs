//! The objects of one kind: a last-writer-wins map with tombstones.
//!
//! Of two revisions of one object the later one wins, and a removed object is remembered as removed, so that a peer that
//! was away does not bring it back.
//!
//! Invariant: two sets that merged the same revisions, in any order, have the same objects, unless they are full.

use std::any::Any;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use serde_json::Value;
use thiserror::Error;
use weft_api::Cidr;
use weft_gossip::{Kind, Revision};
use weft_rules::{TooLong, check_length};

use super::Object;
use crate::state::SharedState;

/// The timestamp of a provisional revision: one that is in force only until another arrives, and is not published.
const PROVISIONAL: u64 = 0;

/// The objects of one kind, removed ones included.
#[derive(Debug, Clone)]
pub(super) struct Set {
    pub(super) kind: Kind,
    max: usize,
    decode: fn(&str) -> Option<(String, Decoded)>,
    pub(super) canonical_id: fn(&str) -> Option<String>,
    entries: BTreeMap<String, Stored>,
    /// Revisions of a later release that are newer than the one in force.
    undecodable: BTreeMap<String, Revision>,
}

/// An object, or its tombstone.
#[derive(Debug, Clone)]
pub(super) struct Stored {
    pub(super) revision: Revision,
    /// The revision's digest, cached because those of many publishers are compared with it.
    pub(super) digest: u64,
    /// The manifest as the state file has it.
    json: Option<Arc<Value>>,
    pub(super) object: Option<Decoded>,
}

#[derive(Debug, Clone)]
pub(super) struct Decoded {
    pub(super) value: Arc<dyn Any + Send + Sync>,
    pub(super) addresses: Vec<Cidr>,
}

/// The result of merging a revision into a set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Merged {
    /// Nothing changed: the revision is not newer, is for another id, or does not fit into the set.
    Ignored,
    /// The revision cannot be read, so the last readable one stays in force.
    Undecodable,
    /// The revision is in force.
    Replaced,
    /// The revision is in force, in place of a different one that its author did not know.
    Overruled,
}

/// The reason why an object cannot be stored.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(super) enum Rejected {
    #[error("there are already {0}, the maximum: remove or merge some")]
    Full(usize),
    #[error(transparent)]
    TooLong(#[from] TooLong),
}

impl Set {
    pub(super) fn of<T: Object>() -> Self {
        Self {
            kind: T::KIND,
            max: T::MAX,
            decode: decode::<T>,
            canonical_id: T::canonical_id,
            entries: BTreeMap::new(),
            undecodable: BTreeMap::new(),
        }
    }

    /// Returns the revision that gives an object this manifest, or removes it; `None` if nothing would change.
    ///
    /// The revision is later than the one that it replaces or evicts, so that all peers accept it whatever their clocks
    /// show.
    pub(super) fn revise(&self, id: &str, manifest: Option<String>, now: u64) -> Result<Option<Revision>, Rejected> {
        if let Some(manifest) = &manifest {
            check_length(manifest)?;
        }
        let known = self.entries.get(id);
        let undecodable = self.undecodable.get(id);
        let is_same = known.is_some_and(|known| known.is_confirmed() && known.json == json(manifest.as_deref()));
        if undecodable.is_none() && is_same {
            return Ok(None);
        }

        let evicted = match known {
            None if self.entries.len() >= self.max => self.oldest_tombstone().ok_or(Rejected::Full(self.max))?.1,
            None | Some(_) => PROVISIONAL,
        };
        let before = undecodable.or(known.map(|known| &known.revision));
        let mut after = before.map_or_else(Vec::new, |before| before.after.clone());
        let since = before.map_or(PROVISIONAL, |before| before.since);
        after.insert(0, since);
        after.truncate(Revision::MAX_AFTER);
        Ok(Some(Revision {
            since: now.max(since.max(evicted).saturating_add(1)),
            manifest: manifest.map(Arc::from),
            after,
            signature: None,
        }))
    }

    /// Returns an object's canonical id and the tombstone that removes it; `None` if there is no such object.
    pub(super) fn removal(&self, id: &str, now: u64) -> Option<(String, Revision)> {
        let id = (self.canonical_id)(id)?;
        let exists = self.get(&id).is_some_and(|stored| stored.object.is_some()) || self.undecodable.contains_key(&id);
        if !exists {
            return None;
        }
        let tombstone = self.revise(&id, None, now).ok().flatten()?;
        Some((id, tombstone))
    }

    /// Merges a revision from a command, a peer or the state file.
    pub(super) fn merge(&mut self, id: &str, revision: Revision) -> Merged {
        let known = self.entries.get(id);
        if known.is_some_and(|known| known.revision.version() >= revision.version()) {
            return Merged::Ignored;
        }

        let json = json(revision.manifest.as_deref());
        let is_same = known.is_some_and(|known| known.json == json);
        let overlooks_known =
            known.is_some_and(|known| known.is_confirmed() && revision.is_unaware_of(known.revision.since));
        let merged = if !is_same && overlooks_known { Merged::Overruled } else { Merged::Replaced };
        let object = match revision.manifest.as_deref().map(self.decode) {
            None => None,
            Some(Some((decoded_id, object))) if decoded_id == id => Some(object),
            Some(Some(_)) => return Merged::Ignored,
            Some(None) => return self.remember_undecodable(id, revision),
        };
        if known.is_none() && !self.make_room(revision.since) {
            return Merged::Ignored;
        }

        if self.undecodable.get(id).is_some_and(|other| other.version() < revision.version()) {
            self.undecodable.remove(id);
        }
        let digest = digest(&revision);
        self.entries.insert(id.to_owned(), Stored { revision, digest, json, object });
        merged
    }

    fn remember_undecodable(&mut self, id: &str, revision: Revision) -> Merged {
        let is_new = match self.undecodable.get(id) {
            Some(known) => known.version() < revision.version(),
            None => self.undecodable.len() < self.max,
        };
        if !is_new {
            return Merged::Ignored;
        }
        self.undecodable.insert(id.to_owned(), revision);
        Merged::Undecodable
    }

    /// Returns whether a new object with this timestamp fits. If the set is full, evicts an older tombstone for it.
    fn make_room(&mut self, since: u64) -> bool {
        if self.entries.len() < self.max {
            return true;
        }
        match self.oldest_tombstone() {
            Some((id, removed_at)) if removed_at < since => self.entries.remove(&id).is_some(),
            Some(_) | None => false,
        }
    }

    fn oldest_tombstone(&self) -> Option<(String, u64)> {
        let tombstones = self.entries.iter().filter(|(_, stored)| stored.object.is_none());
        let (id, oldest) = tombstones.min_by_key(|(_, stored)| stored.revision.since)?;
        Some((id.clone(), oldest.revision.since))
    }

    /// Merges revisions from a file.
    pub(super) fn load(&mut self, saved: &BTreeMap<String, SharedState>) {
        for (id, saved) in saved {
            if let Some(id) = (self.canonical_id)(id) {
                self.merge(&id, revision(saved));
            }
        }
    }

    /// Returns the revisions for the state file, which holds one for each object: a decodable one, if there is any.
    pub(super) fn saved(&self) -> BTreeMap<String, SharedState> {
        let undecodable = self.undecodable.iter().map(|(id, revision)| (id.clone(), saved(revision)));
        undecodable.chain(self.entries.iter().map(|(id, stored)| (id.clone(), stored.saved()))).collect()
    }

    /// Makes all revisions provisional except the trusted ones. A provisional revision stays in force, is not
    /// published, and loses to any other.
    pub(super) fn distrust(&mut self, is_trusted: impl Fn(&str, SharedState) -> bool) {
        self.undecodable.retain(|id, revision| is_trusted(id, saved(revision)));
        for (id, stored) in &mut self.entries {
            if !is_trusted(id, stored.saved()) {
                stored.revision.since = PROVISIONAL;
                stored.revision.after.clear();
                stored.revision.signature = None;
                stored.digest = digest(&stored.revision);
            }
        }
    }

    /// Forgets the provisional revisions; returns the ids of the objects among them.
    pub(super) fn drop_provisional(&mut self) -> Vec<String> {
        let dropped = self
            .iter()
            .filter(|(_, stored)| !stored.is_confirmed() && stored.object.is_some())
            .map(|(id, _)| id.clone())
            .collect();
        self.entries.retain(|_, stored| stored.is_confirmed());
        dropped
    }

    /// Returns all revisions in force, tombstones included, in the order of their ids.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &Stored)> {
        self.entries.iter()
    }

    pub(super) fn get(&self, id: &str) -> Option<&Stored> {
        self.entries.get(id)
    }

    /// Returns the ids of the objects whose latest revision cannot be decoded.
    pub(super) fn undecodable(&self) -> impl Iterator<Item = &String> {
        self.undecodable.keys()
    }

    /// Returns whether any revision of an object is known, even a tombstone or an undecodable one.
    pub(super) fn knows(&self, id: &str) -> bool {
        self.entries.contains_key(id) || self.undecodable.contains_key(id)
    }

    pub(super) fn max(&self) -> usize {
        self.max
    }
}

impl Stored {
    /// Returns whether the revision is confirmed, that is, not provisional.
    pub(super) fn is_confirmed(&self) -> bool {
        self.revision.since != PROVISIONAL
    }

    pub(super) fn saved(&self) -> SharedState {
        SharedState {
            since: self.revision.since,
            manifest: self.json.clone(),
            signature: self.revision.signature.clone(),
        }
    }
}

/// Decodes a manifest of type `T`. Returns the object's id, and the object with its type erased.
fn decode<T: Object>(manifest: &str) -> Option<(String, Decoded)> {
    let object = T::decode(manifest)?;
    let id = object.id();
    let addresses = object.addresses();
    Some((id, Decoded { value: Arc::new(object), addresses }))
}

/// Converts a revision to the form in which it is saved.
pub(super) fn saved(revision: &Revision) -> SharedState {
    SharedState {
        since: revision.since,
        manifest: json(revision.manifest.as_deref()),
        signature: revision.signature.clone(),
    }
}

/// Converts a saved revision back to the form that gossip has.
pub(super) fn revision(saved: &SharedState) -> Revision {
    Revision {
        since: saved.since,
        manifest: saved.manifest.as_ref().map(|json| json.to_string().into()),
        after: Vec::new(),
        signature: saved.signature.clone(),
    }
}

/// Returns a hash that distinguishes the revisions of one object.
pub(super) fn digest(revision: &Revision) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(revision.version())
}

/// Parses a manifest as JSON. Invalid JSON is kept as a string, so that it is never taken for a tombstone.
pub(super) fn json(manifest: Option<&str>) -> Option<Arc<Value>> {
    manifest.map(|text| Arc::new(serde_json::from_str(text).unwrap_or_else(|_| text.into())))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A test object whose manifest is `NAME=VALUE`.
    struct Setting(String, String);

    impl Object for Setting {
        const KIND: Kind = Kind::Policy;
        const MAX: usize = 8;

        fn id(&self) -> String {
            self.0.clone()
        }

        fn encode(&self) -> serde_json::Result<String> {
            Ok(format!("{}={}", self.0, self.1))
        }

        fn decode(manifest: &str) -> Option<Self> {
            let (name, value) = manifest.split_once('=')?;
            Some(Self(name.to_owned(), value.to_owned()))
        }
    }

    /// Sets or removes a value as a command does; returns its revision.
    fn set(set: &mut Set, id: &str, value: Option<&str>, now: u64) -> Revision {
        let manifest = value.map(|value| format!("{id}={value}"));
        let revision = set.revise(id, manifest, now).unwrap().unwrap();
        assert_eq!(set.merge(id, revision.clone()), Merged::Replaced);
        revision
    }

    fn manifest<'a>(set: &'a Set, id: &str) -> Option<&'a str> {
        set.get(id)?.revision.manifest.as_deref()
    }

    fn revision(since: u64, manifest: Option<&str>) -> Revision {
        Revision { since, manifest: manifest.map(Arc::from), after: Vec::new(), signature: None }
    }

    #[test]
    fn the_later_revision_wins_and_a_removed_object_does_not_come_back() {
        let mut ours = Set::of::<Setting>();
        let old = set(&mut ours, "p", Some("a"), 100);
        // The clock of the host where it is changed is behind.
        set(&mut ours, "p", Some("b"), 50);
        assert_eq!(ours.merge("p", old.clone()), Merged::Ignored);
        assert_eq!(manifest(&ours, "p"), Some("p=b"));
        set(&mut ours, "p", None, 50);
        assert_eq!(ours.merge("p", old), Merged::Ignored);
        assert_eq!(manifest(&ours, "p"), None);
    }

    #[test]
    fn an_unchanged_object_makes_no_revision() {
        let mut ours = Set::of::<Setting>();
        set(&mut ours, "p", Some("a"), 100);
        assert_eq!(ours.revise("p", Some("p=a".to_owned()), 200), Ok(None));
    }

    #[test]
    fn only_a_change_that_the_winner_did_not_know_is_overruled() {
        let mut ours = Set::of::<Setting>();
        set(&mut ours, "p", Some("a"), 100);
        let mut theirs = ours.clone();
        let mut away = ours.clone();
        set(&mut ours, "p", Some("ours"), 110);
        set(&mut theirs, "p", Some("b"), 120);
        let winner = set(&mut theirs, "p", None, 130);
        assert_eq!(ours.merge("p", winner.clone()), Merged::Overruled);
        assert_eq!(away.merge("p", winner), Merged::Replaced);

        set(&mut ours, "q", Some("ours"), 140);
        let created = set(&mut theirs, "q", Some("theirs"), 150);
        assert_eq!(ours.merge("q", created), Merged::Overruled);
    }

    #[test]
    fn a_provisional_revision_is_in_force_until_any_other_replaces_it() {
        let mut ours = Set::of::<Setting>();
        for id in ["own", "changed", "foreign"] {
            set(&mut ours, id, Some("b"), 100);
        }
        ours.distrust(|id, _| id == "own");
        assert_eq!(manifest(&ours, "foreign"), Some("foreign=b"));
        assert_eq!(ours.merge("changed", revision(1, Some("changed=a"))), Merged::Replaced);
        assert_eq!(ours.drop_provisional(), ["foreign"]);
        assert_eq!(ours.iter().count(), 2);
    }

    #[test]
    fn an_undecodable_revision_is_remembered_and_the_last_readable_one_stays_in_force() {
        let mut ours = Set::of::<Setting>();
        set(&mut ours, "p", Some("a"), 100);
        assert_eq!(ours.merge("p", revision(200, Some("q=a"))), Merged::Ignored);
        assert_eq!(ours.merge("p", revision(200, Some("of a later release"))), Merged::Undecodable);
        assert_eq!(manifest(&ours, "p"), Some("p=a"));
        assert!(ours.undecodable().eq(["p"]));
        assert_eq!(set(&mut ours, "p", Some("a"), 150).since, 201);
        assert_eq!(ours.undecodable().count(), 0);
    }

    #[test]
    fn a_full_set_evicts_tombstones_only() {
        let mut ours = Set::of::<Setting>();
        for number in 0..Setting::MAX {
            set(&mut ours, &format!("p{number}"), Some("a"), 1);
        }
        let more = Some("more=a".to_owned());
        assert_eq!(ours.revise("more", more, 2), Err(Rejected::Full(Setting::MAX)));
        set(&mut ours, "p7", None, 3);
        // Other peers can evict the same tombstone, whatever this host's clock shows.
        let mut other = ours.clone();
        assert_eq!(other.merge("more", set(&mut ours, "more", Some("a"), 2)), Merged::Replaced);
        assert_eq!(ours.iter().count(), Setting::MAX);
        let long = Some("a".repeat(6000));
        assert!(matches!(ours.revise("p0", long, 9), Err(Rejected::TooLong(_))));
    }

    proptest! {
        #[test]
        fn the_order_of_merges_does_not_matter(
            (first, second) in prop::collection::vec(("[pq]", 0_u64..3, prop::option::of("[abc]")), 0..12)
                .prop_flat_map(|revisions| (Just(revisions.clone()), Just(revisions).prop_shuffle())),
        ) {
            let [first, second] = [first, second].map(|revisions| {
                let mut set = Set::of::<Setting>();
                for (id, since, value) in revisions {
                    set.merge(&id, revision(since, value.map(|value| format!("{id}={value}")).as_deref()));
                }
                set.saved()
            });
            prop_assert_eq!(first, second);
        }
    }
}
