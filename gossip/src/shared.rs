//! Objects that all peers agree on, without a leader.
//!
//! A change is made on any host and spreads by gossip. Of two revisions of one object the later one counts, and a
//! removed object is remembered as removed, so that a peer that was away does not bring it back. Every peer keeps all
//! objects, but a few publish them: a peer that sees [`PUBLISHERS`] peers with lower names publish the same revision is silent.
//!
//! Invariant: two peers that received the same revisions, in any order, have the same objects.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;
use std::sync::Arc;

use thiserror::Error;
use weft_wire::PeerName;

use crate::key::{Entry, Kind};
use crate::value::Revision;

/// The longest manifest in bytes, so that it fits one message.
const MAX_MANIFEST: usize = 5 * 1024;
/// How many peers publish an object.
const PUBLISHERS: usize = 3;

/// The time of a revision that is in force only until another arrives, and is not published.
const PROVISIONAL: u64 = 0;

/// An object that the cluster can share.
pub trait Object: Sized {
    /// How entries about such objects are told apart from others.
    const KIND: Kind;
    /// The type of their names.
    type Id: Clone + Ord + Display + FromStr;
    /// The most objects, removed ones included.
    const MAX: usize = 4096;

    /// The object's name.
    fn id(&self) -> &Self::Id;
    /// The whole object, as text that [`Object::parse`] reads.
    fn manifest(&self) -> String;
    /// Reads a manifest; `None` for one of a later release.
    fn parse(manifest: &str) -> Option<Self>;
}

/// Why an object is rejected.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ApplyError {
    /// There are too many.
    #[error("there are already {0}, the maximum: remove or merge some")]
    Full(usize),
    /// It is too long to publish.
    #[error("it has {0} bytes as JSON, more than {MAX_MANIFEST}: split it into several")]
    TooLong(usize),
}

/// All objects of a kind, and who publishes them.
#[derive(Debug, Clone)]
pub struct SharedSet<T: Object> {
    all: BTreeMap<T::Id, Kept<T>>,
    /// Digests of the revisions that each peer publishes.
    told: BTreeMap<PeerName, BTreeMap<T::Id, u64>>,
}

/// An object, or that it is removed.
#[derive(Debug, Clone)]
struct Kept<T> {
    revision: Revision,
    /// The revision's digest, cached because many others are compared with it.
    digest: u64,
    object: Option<Arc<T>>,
}

impl<T> Kept<T> {
    fn new(revision: Revision, object: Option<T>) -> Self {
        Self {
            digest: revision.digest(),
            revision,
            object: object.map(Arc::new),
        }
    }
}

impl<T: Object> Default for SharedSet<T> {
    fn default() -> Self {
        Self {
            all: BTreeMap::new(),
            told: BTreeMap::new(),
        }
    }
}

impl<T: Object> SharedSet<T> {
    /// Adds an object, replacing any with the same name.
    ///
    /// # Errors
    /// [`ApplyError`]; then nothing has changed.
    pub fn apply(&mut self, object: T, now: u64) -> Result<(), ApplyError> {
        let manifest = object.manifest();
        if manifest.len() > MAX_MANIFEST {
            return Err(ApplyError::TooLong(manifest.len()));
        }
        let id = object.id().clone();
        let revision = self.next(&id, now, Some(manifest.into()));
        if !self.make_room(&id, &revision) {
            return Err(ApplyError::Full(T::MAX));
        }
        self.all.insert(id, Kept::new(revision, Some(object)));
        Ok(())
    }

    /// Removes an object; returns whether it existed.
    pub fn remove(&mut self, id: &T::Id, now: u64) -> bool {
        let is_there = self.get(id).is_some();
        if is_there {
            let gone = self.next(id, now, None);
            self.all.insert(id.clone(), Kept::new(gone, None));
        }
        is_there
    }

    /// The next revision, also later than any that is evicted for it, so that all peers accept it whatever times
    /// others have published.
    fn next(&self, id: &T::Id, now: u64, manifest: Option<Arc<str>>) -> Revision {
        let known = self.revision(id).map(|known| known.since);
        let oldest = || self.oldest_removed().filter(|_| self.is_full());
        let before = known.or_else(|| oldest().map(|(_, since)| since));
        let since = now.max(before.unwrap_or(PROVISIONAL).saturating_add(1));
        Revision { since, manifest }
    }

    /// Merges a revision from a peer or the state file; returns whether anything changed. An unreadable manifest comes
    /// from a later release, and is left alone.
    pub fn merge(&mut self, id: &T::Id, revision: Revision) -> bool {
        let object = match &revision.manifest {
            None => None,
            Some(text) => match T::parse(text) {
                Some(object) if object.id() == id => Some(object),
                Some(_) | None => return false,
            },
        };
        let is_newer = self.revision(id).is_none_or(|known| *known < revision);
        let takes = is_newer && self.make_room(id, &revision);
        if takes {
            self.all.insert(id.clone(), Kept::new(revision, object));
        }
        takes
    }

    /// Makes room, if need be by forgetting the object that was removed longest ago; whether there is room.
    fn make_room(&mut self, id: &T::Id, newcomer: &Revision) -> bool {
        if self.all.contains_key(id) || !self.is_full() {
            return true;
        }
        let oldest = self.oldest_removed();
        let oldest = oldest.filter(|(_, since)| *since < newcomer.since);
        match oldest.map(|(id, _)| id.clone()) {
            Some(id) => self.all.remove(&id).is_some(),
            None => false,
        }
    }

    fn is_full(&self) -> bool {
        self.all.len() >= T::MAX
    }

    /// The object that was removed longest ago, and when.
    fn oldest_removed(&self) -> Option<(&T::Id, u64)> {
        let removed = self.all.iter().filter(|(_, kept)| kept.object.is_none());
        let since = removed.map(|(id, kept)| (id, kept.revision.since));
        since.min_by_key(|(_, since)| *since)
    }

    /// Makes all revisions provisional but those that are trusted: they stay in force, are not published, and give way
    /// to any other.
    pub fn distrust(&mut self, is_trusted: impl Fn(&T::Id, &Revision) -> bool) {
        for (id, kept) in &mut self.all {
            if !is_trusted(id, &kept.revision) {
                kept.revision.since = PROVISIONAL;
                kept.digest = kept.revision.digest();
            }
        }
    }

    /// The revisions that are not provisional.
    pub fn confirmed(&self) -> impl Iterator<Item = (&T::Id, &Revision)> {
        self.revisions()
            .filter(|(_, revision)| revision.since != PROVISIONAL)
    }

    /// Whether any revision is provisional.
    pub fn has_provisional(&self) -> bool {
        self.confirmed().count() < self.all.len()
    }

    /// Forgets the provisional revisions; returns the objects among them.
    pub fn drop_provisional(&mut self) -> Vec<T::Id> {
        let objects = self.objects().filter(|(_, since)| *since == PROVISIONAL);
        let dropped = objects.map(|(object, _)| object.id().clone()).collect();
        self.all
            .retain(|_, kept| kept.revision.since != PROVISIONAL);
        dropped
    }

    /// A peer publishes this revision of an object.
    pub fn published(&mut self, peer: PeerName, id: &T::Id, revision: &Revision) {
        let told = self.told.entry(peer).or_default();
        if told.len() < T::MAX || told.contains_key(id) {
            told.insert(id.clone(), revision.digest());
        }
    }

    /// A peer has withdrawn an object.
    pub fn withdrawn(&mut self, peer: PeerName, id: &T::Id) {
        if let Some(told) = self.told.get_mut(&peer) {
            told.remove(id);
        }
    }

    /// A peer is gone, and publishes nothing.
    pub fn forget(&mut self, peer: PeerName) {
        self.told.remove(&peer);
    }

    /// What a peer of this name has to publish.
    pub fn to_publish(&self, own: PeerName) -> impl Iterator<Item = Entry> {
        let lower = move || self.told.range(..own).map(|(_, told)| told);
        let is_mine = move |(id, kept): &(&T::Id, &Kept<T>)| {
            let same = |told: &&BTreeMap<T::Id, u64>| told.get(id) == Some(&kept.digest);
            kept.revision.since != PROVISIONAL
                && lower().filter(same).take(PUBLISHERS).count() < PUBLISHERS
        };
        let mine = self.all.iter().filter(is_mine);
        mine.map(|(id, kept)| Entry::Shared(T::KIND, id.to_string(), kept.revision.clone()))
    }

    /// All stored revisions, including removals.
    pub fn revisions(&self) -> impl Iterator<Item = (&T::Id, &Revision)> {
        self.all.iter().map(|(id, kept)| (id, &kept.revision))
    }

    /// The current objects, each with the time it was applied, in Unix seconds.
    pub fn objects(&self) -> impl Iterator<Item = (&Arc<T>, u64)> {
        let all = self.all.values();
        all.filter_map(|kept| Some((kept.object.as_ref()?, kept.revision.since)))
    }

    /// The stored revision of an object, which may be a removal.
    pub fn revision(&self, id: &T::Id) -> Option<&Revision> {
        self.all.get(id).map(|kept| &kept.revision)
    }

    /// The object with this name.
    pub fn get(&self, id: &T::Id) -> Option<&T> {
        self.all.get(id)?.object.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// `NAME=VALUE`.
    #[derive(Debug, Clone, PartialEq)]
    struct Setting(String, String);

    impl Object for Setting {
        const KIND: Kind = Kind::Policy;
        type Id = String;

        fn id(&self) -> &String {
            &self.0
        }

        fn manifest(&self) -> String {
            format!("{}={}", self.0, self.1)
        }

        fn parse(manifest: &str) -> Option<Self> {
            let (name, value) = manifest.split_once('=')?;
            Some(setting(name, value))
        }
    }

    type Settings = SharedSet<Setting>;

    fn setting(name: &str, value: &str) -> Setting {
        Setting(name.to_owned(), value.to_owned())
    }

    fn id(name: &str) -> String {
        name.to_owned()
    }

    fn peer(number: u8) -> PeerName {
        PeerName::from_bytes([2, 0, 0, 0, 0, number])
    }

    #[test]
    fn the_later_revision_counts_and_a_removed_one_does_not_come_back() {
        let mut set = Settings::default();
        set.apply(setting("p", "a"), 100).unwrap();
        let old = set.revisions().next().unwrap().1.clone();
        // The clock of the host where it is changed is behind.
        set.apply(setting("p", "b"), 50).unwrap();
        assert!(!set.merge(&id("p"), old.clone()));
        assert_eq!(set.get(&id("p")), Some(&setting("p", "b")));
        assert!(set.remove(&id("p"), 50) && !set.remove(&id("p"), 50));
        assert!(!set.merge(&id("p"), old));
        assert_eq!(set.objects().count(), 0);
    }

    #[test]
    fn a_provisional_revision_is_in_force_unpublished_until_any_other_replaces_it() {
        let mut set = Settings::default();
        for name in ["own", "changed", "foreign"] {
            set.apply(setting(name, "b"), 100).unwrap();
        }
        set.distrust(|id, _| id == "own");
        assert_eq!(set.objects().count(), 3);
        assert_eq!(set.to_publish(peer(1)).count(), 1);
        let manifest = Some("changed=a".into());
        assert!(set.merge(&id("changed"), Revision { since: 1, manifest }));
        assert_eq!(set.drop_provisional(), [id("foreign")]);
        assert!(!set.has_provisional());
        assert_eq!(set.to_publish(peer(1)).count(), 2);
    }

    #[test]
    fn what_cannot_be_read_or_has_another_name_is_left_alone() {
        let mut set = Settings::default();
        for manifest in ["of a later release", "q=a"] {
            let manifest = Some(manifest.into());
            assert!(!set.merge(&id("p"), Revision { since: 1, manifest }));
        }
        assert_eq!(set.revisions().count(), 0);
    }

    #[test]
    fn a_few_tell_and_the_next_takes_over() {
        let mut set = Settings::default();
        set.apply(setting("p", "a"), 100).unwrap();
        let tells = |set: &Settings, own: u8| set.to_publish(peer(own)).count() == 1;
        let now = set.revision(&id("p")).unwrap().clone();
        let other = Revision {
            manifest: None,
            ..now.clone()
        };
        for number in 1..=4 {
            assert!(tells(&set, 9));
            // Another revision of the same second is not this one.
            let revision = if number == 1 { &other } else { &now };
            set.published(peer(number), &id("p"), revision);
        }
        assert!(!tells(&set, 9) && tells(&set, 3));
        set.forget(peer(2));
        assert!(tells(&set, 9));
    }

    #[test]
    fn there_is_an_end_to_what_is_kept() {
        let mut set = Settings::default();
        for number in 0..Setting::MAX {
            set.apply(setting(&format!("p{number}"), "a"), 1).unwrap();
        }
        assert_eq!(
            set.apply(setting("more", "a"), 2),
            Err(ApplyError::Full(Setting::MAX))
        );
        assert!(set.remove(&id("p7"), 3));
        // Others have room for it as well, whatever the clock shows here.
        let mut other = set.clone();
        set.apply(setting("more", "a"), 2).unwrap();
        let more = set.revision(&id("more")).unwrap();
        assert!(other.merge(&id("more"), more.clone()));
        assert_eq!(set.revisions().count(), Setting::MAX);
        let long = setting("long", &"a".repeat(MAX_MANIFEST));
        assert!(matches!(set.apply(long, 9), Err(ApplyError::TooLong(_))));
    }

    proptest! {
        #[test]
        fn whoever_hears_the_same_has_the_same(
            heard in prop::collection::vec((0_usize..2, 0_u64..3, prop::option::of(0_usize..3)), 0..12),
            seed: u64,
        ) {
            let names = ["p", "q"];
            let revisions: Vec<_> = heard.into_iter().map(|(name, since, value)| {
                let manifest = value.map(|value| setting(names[name], ["a", "b", "c"][value]).manifest().into());
                (id(names[name]), Revision { since, manifest })
            }).collect();
            let mut other = revisions.clone();
            for at in (1..other.len()).rev() {
                other.swap(at, usize::try_from(seed).unwrap_or(7) % (at + 1));
            }
            let sets = [revisions, other].map(|revisions| {
                let mut set = Settings::default();
                for (id, revision) in revisions {
                    set.merge(&id, revision);
                }
                set.revisions().map(|(id, revision)| (id.clone(), revision.clone())).collect::<Vec<_>>()
            });
            prop_assert_eq!(&sets[0], &sets[1]);
        }
    }
}
