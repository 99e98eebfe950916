//! Syncs shared objects of one kind between peers, requests and the state file.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;

use tracing::info;
use weft_gossip::{Entry, Object, Revision, SharedSet, Topic};
use weft_peer::Peer;
use weft_wire::PeerName;

use crate::event::Failure;
use crate::run::{horizon, unix_seconds};
use crate::state::SharedState;

/// The objects, which of them the state file has yet to get, and what this peer publishes of them.
#[derive(Debug)]
pub(super) struct SharedObjects<T: Object> {
    set: SharedSet<T>,
    unkept: BTreeSet<T::Id>,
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
        for (id, kept) in kept {
            let manifest = kept.manifest.as_ref().map(|kept| kept.to_string().into());
            let since = kept.since;
            if let Ok(id) = id.parse() {
                set.merge(&id, Revision { since, manifest });
            }
        }
        Self {
            set,
            unkept: BTreeSet::new(),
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
            self.unkept.insert(id);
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
        self.unkept.insert(id);
        Ok(())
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
                let manifest = revision.manifest.as_ref();
                let manifest =
                    manifest.and_then(|text| serde_json::from_str(text).ok().map(Arc::new));
                let since = revision.since;
                kept.insert(id.to_string(), SharedState { since, manifest });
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
    use weft_gateway::Gateway;
    use weft_gossip::Kind;
    use weft_policy::Policy;
    use weft_service::Service;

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
