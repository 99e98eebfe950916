//! Syncs shared objects of one kind between peers, requests and the state file.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;

use tracing::info;
use weft_gossip::{Entry, Object, Revision, SharedSet, Topic};
use weft_peer::Peer;
use weft_wire::PeerName;

use crate::event::Failure;
use crate::run::{horizon, unix_seconds};
use crate::state::{History, SharedState};

/// The objects, which of them the state file has yet to get, and what this peer publishes of them.
#[derive(Debug)]
pub(super) struct SharedObjects<T: Object> {
    set: SharedSet<T>,
    unkept: BTreeSet<T::Id>,
    /// Revisions made on this host that the history has yet to get.
    made_here: BTreeMap<String, SharedState>,
    published: Published,
}

impl<T: Object> Deref for SharedObjects<T> {
    type Target = SharedSet<T>;

    fn deref(&self) -> &SharedSet<T> {
        &self.set
    }
}

impl<T: Object + Clone> SharedObjects<T> {
    /// Restores the objects of the last run.
    pub(super) fn at_start(kept: &BTreeMap<String, SharedState>) -> Self {
        let mut set = SharedSet::default();
        merge_saved(&mut set, kept);
        Self {
            set,
            unkept: BTreeSet::new(),
            made_here: BTreeMap::new(),
            published: Published::default(),
        }
    }

    /// All of them, in the order of their ids.
    pub(super) fn all(&self) -> impl Iterator<Item = &Arc<T>> {
        self.set.objects().map(|(object, _)| object)
    }

    /// Whether there are any.
    pub(super) fn has_any(&self) -> bool {
        self.set.objects().next().is_some()
    }

    /// Applies objects on all hosts, all or none.
    pub(super) fn apply(&mut self, objects: Vec<T>) -> Result<(), Failure> {
        let mut set = self.set.clone();
        let ids: Vec<T::Id> = objects.iter().map(|object| object.id().clone()).collect();
        for (object, id) in objects.into_iter().zip(&ids) {
            let refused = |error| Failure::bad(format!("{id}: {error}"));
            set.apply(object, unix_seconds()).map_err(refused)?;
        }
        self.set = set;
        for id in ids {
            info!(kind = %T::KIND, %id, "applied");
            self.note_own(id);
        }
        Ok(())
    }

    /// Removes an object on all hosts.
    pub(super) fn remove(&mut self, id: &str) -> Result<(), Failure> {
        let known = id.parse::<T::Id>().ok();
        let removed = known.filter(|id| self.set.remove(id, unix_seconds()));
        let Some(id) = removed else {
            let kind = T::KIND;
            let list = format!("weft {kind} list");
            return Err(Failure::missing(format!("there is no {kind} {id}"))
                .hint(format!("`{list}` lists the existing ones")));
        };
        info!(kind = %T::KIND, %id, "removed");
        self.note_own(id);
        Ok(())
    }

    fn note_own(&mut self, id: T::Id) {
        if let Some(revision) = self.set.revision(&id) {
            self.made_here.insert(id.to_string(), to_saved(revision));
        }
        self.unkept.insert(id);
    }

    /// Writes the changes made on this host to the history; returns whether there were any.
    pub(super) fn save_own(&mut self, history: &mut History) -> bool {
        if self.made_here.is_empty() {
            return false;
        }
        let own = history
            .changes
            .entry(T::KIND.label().to_owned())
            .or_default();
        own.append(&mut self.made_here);
        // A removal that the set has forgotten is not needed here either.
        own.retain(|id, _| id.parse().is_ok_and(|id| self.set.revision(&id).is_some()));
        true
    }

    /// Makes all revisions provisional that were not made on this host.
    pub(super) fn distrust(&mut self, history: &History) {
        let own = history.changes.get(T::KIND.label());
        self.set.distrust(|id, revision| {
            let own = own.and_then(|own| own.get(&id.to_string()));
            own.is_some_and(|own| *own == to_saved(revision))
        });
        self.mark_all_changed();
    }

    /// Restores this host's changes that a provisional revision had replaced, and drops the remaining provisional
    /// ones. Returns the kind and id of each object that is gone.
    pub(super) fn drop_provisional(&mut self, history: &History) -> Vec<String> {
        if let Some(own) = history.changes.get(T::KIND.label()) {
            merge_saved(&mut self.set, own);
        }
        self.mark_all_changed();
        let dropped = self.set.drop_provisional().into_iter();
        dropped.map(|id| format!("{} {id}", T::KIND)).collect()
    }

    fn mark_all_changed(&mut self) {
        let ids = self.set.revisions().map(|(id, _)| id.clone());
        self.unkept.extend(ids);
    }

    /// Adds all revisions to a checksum.
    pub(super) fn hash_revisions(&self, hasher: &mut impl Hasher) {
        for (id, revision) in self.set.revisions() {
            (id.to_string(), revision).hash(hasher);
        }
    }

    /// Publishes the objects that this peer is responsible for.
    pub(super) fn publish(&mut self, own: PeerName, peer: &mut Peer, now: Instant) {
        self.published.replace(self.set.to_publish(own), peer, now);
    }

    /// Another peer published an object; returns whether that changed anything.
    pub(super) fn handle_published(
        &mut self,
        peer: PeerName,
        id: &str,
        revision: Revision,
    ) -> bool {
        let Ok(id) = id.parse::<T::Id>() else {
            return false;
        };
        if revision.since > horizon(unix_seconds()) {
            return false;
        }
        self.set.published(peer, &id, &revision);
        let has_changed = self.set.merge(&id, revision);
        if has_changed {
            info!(%peer, kind = %T::KIND, %id, "changed");
            self.unkept.insert(id);
        }
        has_changed
    }

    /// Another peer withdrew an object.
    pub(super) fn handle_withdrawn(&mut self, peer: PeerName, id: &str) {
        if let Ok(id) = id.parse() {
            self.set.withdrawn(peer, &id);
        }
    }

    /// A peer is gone.
    pub(super) fn forget(&mut self, peer: PeerName) {
        self.set.forget(peer);
    }

    /// Writes changed objects to the state; returns whether there were any.
    pub(super) fn keep(&mut self, kept: &mut BTreeMap<String, SharedState>) -> bool {
        let unkept = std::mem::take(&mut self.unkept);
        for id in &unkept {
            if let Some(revision) = self.set.revision(id) {
                kept.insert(id.to_string(), to_saved(revision));
            }
        }
        // Of those that were removed long ago some are forgotten.
        if kept.len() > self.set.revisions().count() {
            let is_known =
                |id: &String| { id.parse() }.is_ok_and(|id| self.set.revision(&id).is_some());
            kept.retain(|id, _| is_known(id));
        }
        !unkept.is_empty()
    }
}

fn to_saved(revision: &Revision) -> SharedState {
    let manifest = revision.manifest.as_ref();
    SharedState {
        since: revision.since,
        manifest: manifest.and_then(|text| serde_json::from_str(text).ok().map(Arc::new)),
    }
}

fn merge_saved<T: Object>(set: &mut SharedSet<T>, saved: &BTreeMap<String, SharedState>) {
    for (id, saved) in saved {
        let manifest = saved.manifest.as_ref().map(|json| json.to_string().into());
        let since = saved.since;
        if let Ok(id) = id.parse() {
            set.merge(&id, Revision { since, manifest });
        }
    }
}

/// The entries that this peer publishes for one purpose; those no longer included are withdrawn.
#[derive(Debug, Default)]
pub(super) struct Published(BTreeMap<Topic, Entry>);

impl Published {
    /// Publishes these entries in place of those before.
    pub(super) fn replace(
        &mut self,
        entries: impl IntoIterator<Item = Entry>,
        peer: &mut Peer,
        now: Instant,
    ) {
        let entries = entries.into_iter().map(|entry| (entry.topic(), entry));
        let entries: BTreeMap<Topic, Entry> = entries.collect();
        for topic in self.0.keys().filter(|topic| !entries.contains_key(topic)) {
            peer.withdraw(topic, now);
        }
        for (topic, entry) in &entries {
            if self.0.get(topic) != Some(entry) {
                peer.publish(entry.clone(), now);
            }
        }
        self.0 = entries;
    }
}

#[cfg(test)]
mod tests {
    use weft_desired::gateway::Gateway;
    use weft_desired::policy::Policy;
    use weft_desired::service::Service;
    use weft_gossip::Kind;

    use super::*;

    /// What one router of release 0.2.0 published, a key and its value on each line.
    const RECORDED: &str = include_str!("released/gossip-0.2.0.txt");

    fn rewritten<T: Object>(id: &str, manifest: &str) -> String {
        let object = T::parse(manifest).unwrap();
        assert_eq!(object.id().to_string(), id);
        object.manifest()
    }

    #[test]
    fn gossip_of_release_0_2_0_is_read_whole_and_written_the_same() {
        let mut kinds = BTreeSet::new();
        for line in RECORDED.lines() {
            let (key, value) = line.split_once(' ').unwrap_or((line, ""));
            let mut entry = Entry::parse(key, value).unwrap().unwrap();
            if let Entry::Shared(kind, id, revision) = &mut entry {
                let rewrite = match kind {
                    Kind::Policy => rewritten::<Policy>,
                    Kind::Gateway => rewritten::<Gateway>,
                    Kind::Service => rewritten::<Service>,
                };
                let manifest = revision.manifest.take();
                revision.manifest = manifest.map(|manifest| rewrite(id, &manifest).into());
            }
            assert_eq!(entry.encode(), Ok((key.to_owned(), value.to_owned())));
            kinds.extend(key.split('/').next());
        }
        let all = "carrier container gateway link mac name net password peer policy ring service";
        assert_eq!(kinds, all.split(' ').collect());
    }

    #[test]
    fn a_change_made_here_outlives_its_removal_by_a_distrusted_peer() {
        let policy = |name: &str| {
            let metadata = serde_json::json!({ "name": name });
            let manifest = serde_json::json!({
                "kind": "NetworkPolicy", "metadata": metadata, "spec": { "podSelector": {} }
            });
            <Policy as Object>::parse(&manifest.to_string()).unwrap()
        };
        let mut policies = SharedObjects::<Policy>::at_start(&BTreeMap::new());
        let (mut history, mut saved) = (History::default(), BTreeMap::new());
        policies.apply(vec![policy("a"), policy("b")]).unwrap();
        assert!(policies.save_own(&mut history));
        let (peer, since) = (PeerName::from_bytes([2; 6]), unix_seconds() + 9);
        let theirs = Some(Object::manifest(&policy("c")).into());
        for (id, manifest) in [("default/b", None), ("default/c", theirs)] {
            assert!(policies.handle_published(peer, id, Revision { since, manifest }));
        }
        policies.distrust(&history);
        policies.keep(&mut saved);

        let mut policies = SharedObjects::<Policy>::at_start(&saved);
        assert_eq!(policies.to_publish(peer).count(), 1);
        assert_eq!(policies.drop_provisional(&history), ["policy default/c"]);
        assert!(policies.keep(&mut saved));
        assert!(saved.keys().eq(["default/a", "default/b"]));
        assert_eq!(policies.all().count(), 2);
    }

    fn saved_again<T: Object + Clone>(recorded: &BTreeMap<String, SharedState>) {
        let mut objects = SharedObjects::<T>::at_start(recorded);
        assert_eq!(objects.all().count(), recorded.len());
        objects.unkept = objects.all().map(|object| object.id().clone()).collect();
        let mut saved = BTreeMap::new();
        objects.keep(&mut saved);
        assert_eq!(&saved, recorded);
    }

    #[test]
    fn objects_in_a_state_of_release_0_2_0_are_in_force_and_saved_the_same() {
        let state = include_str!("../state/released-0.2.0.json");
        let state: crate::state::State = serde_json::from_str(state).unwrap();
        saved_again::<Policy>(&state.policies);
        saved_again::<Gateway>(&state.gateways);
        saved_again::<Service>(&state.services);
    }
}
