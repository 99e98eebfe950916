//! The store of the objects that peers agree on without a leader: policies, gateways, services, and admins' records of
//! hosts.
//!
//! ```text
//!   command ──▶ staged ──▶ on the disk ──▶ in force ──▶ gossip ──▶ in force on other peers ──▶ on their disks
//!                 └─ the write fails: nothing has changed
//! ```
//!
//! A kind of object implements [`Object`] and has a line in [`Objects::new`]. The store does the rest: limits and tombstones
//! (`set`), who publishes what (`publishers`), who may change what (`signing`), and saving.

pub(crate) mod addresses;
mod gateway;
pub(crate) mod outside_name;
mod policy;
mod publishers;
pub(crate) mod selection;
pub(crate) mod service;
mod set;
pub(crate) mod signing;
pub(crate) mod trust;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use tracing::{debug, info, warn};
use weft_api::codes::Code;
use weft_api::monitoring::Problem;
use weft_api::{Cidr, ContainerId};
use weft_gossip::{Entry, Kind, Revision, Topic};
use weft_rules::gateway::Gateway;
use weft_rules::manifest::OutsideName;
use weft_rules::policy::Policy;
use weft_rules::service::Service;
use weft_wire::PeerName;

use self::publishers::Publishers;
use self::set::{Merged, Set, Stored};
use self::signing::Signing;
use crate::checksum::Checksum;
use crate::mesh::Mesh;
use crate::staging::{Committed, Staged};
use crate::state::{History, Sections, SharedState, State, TrustState};
use crate::time::max_peer_timestamp;
use crate::warning::object_subject;
use crate::{Failure, Now, Ticket};

/// The most objects that are named in warnings of one kind, so that the status stays short.
const MAX_OBJECT_WARNINGS: usize = 8;
/// The kinds of objects that operators write.
const OPERATORS_KINDS: [Kind; 4] = [Kind::Policy, Kind::Gateway, Kind::Service, Kind::OutsideName];

/// A kind of object that all peers agree on.
pub trait Object: Any + Send + Sync + Sized {
    /// The kind of the object, which is the prefix of its gossip keys.
    const KIND: Kind;
    /// The maximum number of objects of this kind, tombstones included.
    const MAX: usize;

    /// Returns the object's name, which is unique within its kind.
    fn id(&self) -> String;

    /// Returns the object's manifest, the text that [`Object::decode`] reads.
    fn encode(&self) -> serde_json::Result<String>;

    /// Parses a manifest. Returns `None` if it is invalid or from a later release.
    fn decode(manifest: &str) -> Option<Self>;

    /// Returns the canonical form of an id, or `None` if the text is not a valid id.
    fn canonical_id(text: &str) -> Option<String> {
        Some(text.to_owned())
    }

    /// Returns the object's addresses in the network, which no container may get.
    fn addresses(&self) -> Vec<Cidr> {
        Vec::new()
    }
}

/// All objects, and the commands that are about to change some.
#[derive(Debug)]
pub(crate) struct Objects {
    /// One set for each kind, in the order of [`Kind::ALL`].
    sets: [Set; Kind::ALL.len()],
    publishers: BTreeMap<Kind, Publishers>,
    /// This host's certificate and trusted keys, in a network with certificates.
    pub(crate) trust: Option<TrustState>,
    /// The keys for signing and checking revisions, derived from `trust` and the roster.
    signing: Option<Signing>,
    staged: Staged<Vec<Edit>>,
    /// The last revision made on this host of each object, by kind and id.
    own_changes: BTreeMap<String, BTreeMap<String, SharedState>>,
    /// The holders of the addresses that this host has chosen before their objects had any container.
    awaiting_containers: BTreeSet<ContainerId>,
    awaiting_changes: u64,
    /// Objects whose change on this host has lost to one made elsewhere at the same time.
    overruled: BTreeSet<(Kind, String)>,
    /// The stored objects that some peer has published with a signature that this host does not trust.
    signed_by_others: BTreeSet<(Kind, String)>,
    /// The objects that were dropped for want of a valid signature.
    dropped: BTreeSet<(Kind, String)>,
    /// Objects for which the next [`Self::publish`] has to decide again whether this peer publishes them.
    unpublished: BTreeSet<(Kind, String)>,
    /// The number of changes of a revision or of `trust`. Most revisions that peers publish are known, and change
    /// nothing.
    changes: u64,
}

/// The objects that an admin has applied, whether or not that has changed them.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Decided {
    All,
    /// The objects with these titles, such as `service web`.
    Only(Vec<String>),
}

/// One change that a command makes to the store. It comes into force whole or not at all.
#[derive(Debug)]
pub(crate) enum Edit {
    Revisions(Kind, Vec<(String, Revision)>),
    Trust(Box<TrustState>),
}

impl Objects {
    /// Restores the objects of the last run.
    pub(crate) fn new(state: &State) -> Self {
        let mut objects = Self {
            sets: [
                Set::of::<Policy>(),
                Set::of::<Gateway>(),
                Set::of::<Service>(),
                Set::of::<trust::Decree>(),
                Set::of::<trust::Revocation>(),
                Set::of::<trust::Invitation>(),
                Set::of::<trust::HostRecord>(),
                Set::of::<trust::EphemeralPage>(),
                Set::of::<OutsideName>(),
            ],
            publishers: BTreeMap::new(),
            trust: state.sections.trust.clone(),
            signing: None,
            staged: Staged::new(),
            own_changes: state.history.changes.clone(),
            awaiting_containers: state.history.awaiting_containers.clone(),
            awaiting_changes: 0,
            overruled: BTreeSet::new(),
            signed_by_others: BTreeSet::new(),
            dropped: BTreeSet::new(),
            unpublished: BTreeSet::new(),
            changes: 0,
        };
        for kind in Kind::ALL {
            objects.sets[kind as usize].load(state.sections.objects(kind));
        }
        objects.forget_uncommitted();
        objects.mark_all_changed();
        objects
    }

    /// Drops the changes from this host's history that never came into force, so that a rejoin does not revive them. A
    /// crash can leave some, since the history is written before the state. Does nothing during a rejoin, when this
    /// host's changes are rightly ahead of the revisions in force.
    fn forget_uncommitted(&mut self) {
        if self.has_provisional() {
            return;
        }
        for set in &self.sets {
            if let Some(changes) = self.own_changes.get_mut(set.kind.label()) {
                changes.retain(|id, change| set.get(id).is_some_and(|stored| stored.revision.since >= change.since));
            }
        }
    }

    fn set(&self, kind: Kind) -> &Set {
        &self.sets[kind as usize]
    }

    /// Returns the objects of a kind in the order of their ids, each with the time when it was applied, in Unix
    /// seconds.
    pub(crate) fn all_with_timestamps<T: Object>(&self) -> impl Iterator<Item = (Arc<T>, u64)> {
        self.set(T::KIND).iter().filter_map(|(_, stored)| Some((downcast(stored)?, stored.revision.since)))
    }

    /// Returns the objects of a kind, in the order of their ids.
    pub(crate) fn all<T: Object>(&self) -> impl Iterator<Item = Arc<T>> {
        self.all_with_timestamps().map(|(object, _)| object)
    }

    pub(crate) fn get<T: Object>(&self, id: &str) -> Option<Arc<T>> {
        downcast(self.set(T::KIND).get(id)?)
    }

    /// Returns whether the store has an object or a tombstone of this kind.
    pub(crate) fn ever_had(&self, kind: Kind) -> bool {
        self.set(kind).iter().next().is_some()
    }

    /// Returns all revisions in force, tombstones included.
    pub(crate) fn revisions(&self) -> impl Iterator<Item = (Kind, &String, &Revision)> {
        self.stored().map(|(kind, id, stored)| (kind, id, &stored.revision))
    }

    fn stored(&self) -> impl Iterator<Item = (Kind, &String, &Stored)> {
        self.sets.iter().flat_map(|set| set.iter().map(|(id, stored)| (set.kind, id, stored)))
    }

    /// Returns the addresses of all objects, each with the id under which the allocator holds it.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (ContainerId, Cidr)> {
        self.stored().flat_map(|(kind, id, stored)| {
            let all = stored.object.iter().flat_map(|object| &object.addresses);
            all.filter_map(move |cidr| Some((addresses::holder(kind, id).ok()?, *cidr)))
        })
    }

    /// Returns the objects of a kind as they will be once all staged commands are in force.
    pub(crate) fn all_staged<T: Object>(&self) -> Vec<Arc<T>> {
        self.with_staged(T::KIND).iter().filter_map(|(_, stored)| downcast(stored)).collect()
    }

    /// Returns whether an object has a revision that is not provisional.
    pub(crate) fn is_confirmed(&self, kind: Kind, id: &str) -> bool {
        self.set(kind).get(id).is_some_and(Stored::is_confirmed)
    }

    /// Returns whether another peer publishes an object, so that the object outlives this peer.
    pub(crate) fn is_published_elsewhere(&self, kind: Kind, id: &str) -> bool {
        let mut published = self.publishers.get(&kind).into_iter().flat_map(Publishers::objects);
        published.any(|(_, other)| other == id)
    }

    /// Returns the signed edit that creates or updates these objects, for an operator's command.
    pub(crate) fn apply<T: Object>(&self, objects: &[T], now: Now) -> Result<Edit, Failure> {
        self.sign(self.revise(objects, now.unix_seconds())?)
    }

    /// Returns the signed edit that creates or updates these objects, for a change that no operator has asked for. Its
    /// revisions are dated just after the known ones, and so lose to any command that this host has not learned of.
    pub(crate) fn amend<T: Object>(&self, objects: &[T]) -> Result<Edit, Failure> {
        self.sign(self.revise(objects, 0)?)
    }

    /// Returns the unsigned edit that creates or updates these objects at this time.
    pub(crate) fn revise<T: Object>(&self, objects: &[T], unix_seconds: u64) -> Result<Edit, Failure> {
        let mut revisions = Vec::new();
        if objects.is_empty() {
            return Ok(Edit::Revisions(T::KIND, revisions));
        }
        let mut set = self.with_staged(T::KIND);
        for object in objects {
            let id = object.id();
            let manifest = object.encode().map_err(Failure::bad)?;
            let revised = set
                .revise(&id, Some(manifest), unix_seconds)
                .map_err(|error| Failure::bad(format!("{} {id}: {error}", T::KIND)))?;
            // Another command may have staged the same object. Its write may yet fail, so this edit repeats the revision.
            let revision = revised.or_else(|| {
                let staged = set.get(&id)?;
                let in_force = self.set(T::KIND).get(&id).map(Stored::saved);
                if in_force == Some(staged.saved()) { None } else { Some(staged.revision.clone()) }
            });
            if let Some(revision) = revision {
                set.merge(&id, revision.clone());
                revisions.push((id, revision));
            }
        }
        Ok(Edit::Revisions(T::KIND, revisions))
    }

    /// Returns the signed edit that removes an object. Fails if there is no such object.
    pub(crate) fn remove(&self, kind: Kind, id: &str, now: Now) -> Result<Edit, Failure> {
        let Some(removal) = self.with_staged(kind).removal(id, now.unix_seconds()) else {
            let list = match kind {
                Kind::Policy | Kind::Gateway | Kind::Service => format!("weft {kind} list"),
                Kind::Decree | Kind::Revocation | Kind::Invitation => "weft admin show".to_owned(),
                Kind::Host | Kind::Ephemeral => "weft host list".to_owned(),
                Kind::OutsideName => "weft dns list".to_owned(),
            };
            return Err(
                Failure::missing(format!("there is no {kind} {id}")).hint(format!("`{list}` lists the existing ones"))
            );
        };
        self.sign(Edit::Revisions(kind, vec![removal]))
    }

    /// Returns the unsigned edit that removes the objects of a kind that are not among these.
    pub(crate) fn prune<T: Object>(&self, kept: &[T], now: Now) -> Edit {
        let kept: BTreeSet<String> = kept.iter().map(T::id).collect();
        let set = self.with_staged(T::KIND);
        self.removals(T::KIND, set.iter().map(|(id, _)| id).filter(|id| !kept.contains(*id)), now)
    }

    /// Returns the unsigned edit that removes those of these objects that exist.
    pub(crate) fn removals<'a>(&self, kind: Kind, ids: impl IntoIterator<Item = &'a String>, now: Now) -> Edit {
        let set = self.with_staged(kind);
        Edit::Revisions(kind, ids.into_iter().filter_map(|id| set.removal(id, now.unix_seconds())).collect())
    }

    /// Returns the objects of one kind as they will be after these edits, the changed ones last.
    pub(crate) fn all_after<T: Object>(&self, edits: &[Edit]) -> Vec<Arc<T>> {
        let edited: BTreeSet<&String> =
            edits.iter().flat_map(|edit| edit.revisions_of(T::KIND)).map(|(id, _)| id).collect();
        let kept = self.set(T::KIND).iter().filter(|(id, _)| !edited.contains(id));
        kept.filter_map(|(_, stored)| downcast(stored))
            .chain(edits.iter().flat_map(Edit::decoded).map(Arc::new))
            .collect()
    }

    /// Returns a copy of a kind's set as it will be once all staged commands are in force.
    fn with_staged(&self, kind: Kind) -> Set {
        let mut set = self.set(kind).clone();
        for (id, revision) in self.staged_revisions(kind) {
            set.merge(id, revision.clone());
        }
        set
    }

    fn staged_revisions(&self, kind: Kind) -> impl Iterator<Item = &(String, Revision)> {
        self.staged.edits().flatten().flat_map(move |edit| edit.revisions_of(kind))
    }

    /// Clears the warnings that changes of objects were overruled. An operator does so by applying the objects again.
    pub(crate) fn acknowledge(&mut self, decided: &Decided) {
        match decided {
            Decided::All => self.overruled.clear(),
            Decided::Only(titles) => self.overruled.retain(|(kind, id)| !titles.contains(&format!("{kind} {id}"))),
        }
    }

    /// Records whether the addresses of an object are to move to its first containers.
    pub(crate) fn set_awaits_containers(&mut self, holder: &ContainerId, awaits: bool) {
        let all = &mut self.awaiting_containers;
        self.awaiting_changes += u64::from(if awaits { all.insert(holder.clone()) } else { all.remove(holder) });
    }

    /// Returns the objects that await their first containers, unless another host has changed them since.
    pub(crate) fn awaiting_containers(&self) -> Vec<(Kind, String)> {
        if self.awaiting_containers.is_empty() {
            return Vec::new();
        }
        let awaiting = self.stored().filter(|(kind, id, stored)| {
            let own = self.own_changes.get(kind.label()).and_then(|changes| changes.get(*id));
            own.is_some_and(|own| own.since == stored.revision.since)
                && addresses::holder(*kind, id).is_ok_and(|holder| self.awaiting_containers.contains(&holder))
        });
        awaiting.map(|(kind, id, _)| (kind, id.clone())).collect()
    }

    /// Puts edits into the next write. They come into force together, and only if that succeeds. Returns whether they
    /// change anything; if not, no write starts, and the `ticket` gets no answer.
    pub(crate) fn stage(&mut self, ticket: Option<Ticket>, mut edits: Vec<Edit>, now: Now) -> bool {
        edits.retain(|edit| match edit {
            Edit::Revisions(_, revisions) => !revisions.is_empty(),
            Edit::Trust(trust) => self.trust.as_ref() != Some(trust) || self.staged_trust() != Some(trust),
        });
        if edits.is_empty() {
            return false;
        }
        self.staged.push(ticket, edits, now);
        true
    }

    pub(crate) fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    /// Returns this host's trust state as it will be once all staged commands are in force.
    pub(crate) fn staged_trust(&self) -> Option<&TrustState> {
        let staged = self.staged.edits().flatten().rev().find_map(|edit| match edit {
            Edit::Trust(trust) => Some(&**trust),
            Edit::Revisions(..) => None,
        });
        staged.or(self.trust.as_ref())
    }

    /// Writes all objects into `sections`, staged edits included, and returns the history of this host's own changes.
    pub(crate) fn save(&self, sections: &mut Sections) -> History {
        let mut changes = self.own_changes.clone();
        for kind in Kind::ALL {
            let mut staged = self.staged_revisions(kind).peekable();
            let saved = if staged.peek().is_some() { self.with_staged(kind).saved() } else { self.set(kind).saved() };
            for (id, revision) in staged {
                changes.entry(kind.label().to_owned()).or_default().insert(id.clone(), set::saved(revision));
            }
            *sections.objects_mut(kind) = saved;
        }
        sections.trust = self.staged_trust().cloned();
        History { changes, awaiting_containers: self.awaiting_containers.clone(), ..History::default() }
    }

    /// Returns whether a staged edit has yet to get into a write.
    pub(crate) fn awaits_write(&self) -> bool {
        self.staged.awaits_write()
    }

    /// Records that a write with all staged edits has started.
    pub(crate) fn handle_submitted(&mut self) {
        self.staged.handle_submitted();
    }

    /// Puts the edits of a finished write into force, or drops them if it failed. Returns the result for each command.
    pub(crate) fn handle_saved(&mut self, outcome: &Result<(), Failure>) -> Vec<Committed> {
        let mut committed = Vec::new();
        for (ticket, edits) in self.staged.take_written() {
            let mut last_kind = None;
            if outcome.is_ok() {
                for edit in edits {
                    last_kind = self.commit(edit);
                }
            }
            if let Some(ticket) = ticket {
                committed.push((ticket, outcome.clone().map(|()| last_kind)));
            }
        }
        committed
    }

    /// Puts a saved edit into force. Returns the kind of the objects that it changes, if any.
    fn commit(&mut self, edit: Edit) -> Option<Kind> {
        let (kind, revisions) = match edit {
            Edit::Revisions(kind, revisions) => (kind, revisions),
            Edit::Trust(trust) => {
                self.trust = Some(*trust);
                self.signed_by_others.clear();
                self.changes += 1;
                return None;
            }
        };

        let set = &mut self.sets[kind as usize];
        let own_changes = self.own_changes.entry(kind.label().to_owned()).or_default();
        for (id, revision) in revisions {
            info!(%kind, id, "{}", if revision.manifest.is_some() { "applied" } else { "removed" });
            own_changes.insert(id.clone(), set::saved(&revision));
            self.overruled.remove(&(kind, id.clone()));
            if let (None, Ok(holder)) = (&revision.manifest, addresses::holder(kind, &id)) {
                self.awaiting_containers.remove(&holder);
            }
            set.merge(&id, revision.clone());
            let has_lost = set.get(&id).is_some_and(|stored| stored.revision.version() > revision.version());
            if has_lost && !is_roster_kind(kind) {
                warn!("{}", overruled(kind, &id));
                self.overruled.insert((kind, id.clone()));
            }
            self.unpublished.insert((kind, id));
        }
        own_changes.retain(|id, _| set.knows(id));
        self.changes += 1;
        Some(kind)
    }

    /// Fails the commands that have waited too long for the disk.
    pub(crate) fn handle_timeout(&mut self, now: Now) -> Vec<Committed> {
        self.staged.handle_timeout(now)
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.staged.poll_timeout()
    }

    /// Merges a revision that another peer publishes, if its signature, time and id are valid.
    pub(crate) fn handle_published(&mut self, peer: PeerName, kind: Kind, id: String, revision: Revision, now: Now) {
        if !self.is_authentic(kind, &id, &revision) {
            debug!(%peer, %kind, id, "a revision without an admin's signature is ignored");
            if revision.manifest.is_some() && self.set(kind).knows(&id) {
                self.signed_by_others.insert((kind, id.clone()));
            }
            self.handle_withdrawn(peer, kind, id);
            return;
        }
        let set = &mut self.sets[kind as usize];
        if revision.since > max_peer_timestamp(now.unix_seconds()) || (set.canonical_id)(&id).as_ref() != Some(&id) {
            return;
        }
        self.publishers.entry(kind).or_default().insert(peer, &id, &revision, set.max());

        let own_change = self.own_changes.get(kind.label()).and_then(|changes| changes.get(&id));
        let was_own = own_change.is_some() && set.get(&id).map(Stored::saved).as_ref() == own_change;
        let is_removal = revision.manifest.is_none();
        let merged = set.merge(&id, revision);
        let key = (kind, id.clone());
        match merged {
            Merged::Ignored => {}
            Merged::Undecodable => warn!(%peer, "{}", undecodable(kind, &id)),
            Merged::Replaced => {
                info!(via = %peer, %kind, id, "{}", if is_removal { "removed" } else { "changed" });
                self.overruled.remove(&key);
            }
            Merged::Overruled if is_roster_kind(kind) => {}
            Merged::Overruled => {
                warn!(%peer, "{}", overruled(kind, &id));
                if was_own {
                    self.overruled.insert(key.clone());
                }
            }
        }
        self.changes += u64::from(merged != Merged::Ignored);
        self.unpublished.insert(key);
    }

    /// Records that another peer no longer publishes an object.
    pub(crate) fn handle_withdrawn(&mut self, peer: PeerName, kind: Kind, id: String) {
        self.publishers.entry(kind).or_default().remove(peer, &id);
        self.unpublished.insert((kind, id));
    }

    /// Records that a peer is gone, so that this peer may have to publish its objects instead.
    pub(crate) fn forget(&mut self, peer: PeerName) {
        for (kind, publishers) in &mut self.publishers {
            self.unpublished.extend(publishers.forget(peer).map(|id| (*kind, id)));
        }
    }

    /// Counts the changes of the revisions in force and of this host's certificate.
    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    /// Counts the changes of the data that [`Self::save`] writes.
    pub(crate) fn saved_changes(&self) -> u64 {
        self.changes + self.awaiting_changes + self.staged.changes()
    }

    /// Publishes the revisions that this peer has become responsible for, and withdraws the others.
    pub(crate) fn publish(&mut self, mesh: &mut Mesh, now: Instant) {
        for (kind, id) in std::mem::take(&mut self.unpublished) {
            match self.set(kind).get(&id).filter(|stored| self.must_publish(kind, &id, stored, mesh)) {
                Some(stored) => mesh.publish(Entry::Shared(kind, id, stored.revision.clone()), now),
                None => mesh.withdraw(&Topic::Shared(kind, id), now),
            }
        }
    }

    /// Returns whether a revision is confirmed, and too few other peers publish it.
    fn must_publish(&self, kind: Kind, id: &str, stored: &Stored, mesh: &Mesh) -> bool {
        if !stored.is_confirmed() {
            return false;
        }
        let Some(publishers) = self.publishers.get(&kind) else {
            return true;
        };
        let lower = mesh.router.routes().control.range(..mesh.name()).map(|(peer, _)| *peer);
        if !mesh.publishes(&Topic::Shared(kind, id.to_owned()))
            && publishers.is_in_hand(id, stored.digest, lower, |peer| self.can_stand_in(peer, mesh))
        {
            return false;
        }
        publishers.needs(mesh.name(), id, stored.digest, |peer| self.can_stand_in(peer, mesh))
    }

    fn can_stand_in(&self, peer: PeerName, mesh: &Mesh) -> bool {
        self.signing.as_ref().is_none_or(|signing| signing.can_stand_in(peer, mesh))
    }

    /// Withdraws the tombstones that have been evicted.
    pub(crate) fn withdraw_evicted(&self, mesh: &mut Mesh, now: Instant) {
        mesh.withdraw_where(|topic| matches!(topic, Topic::Shared(kind, id) if self.set(*kind).get(id).is_none()), now);
    }

    fn mark_all_changed(&mut self) {
        let all: Vec<_> = self.stored().map(|(kind, id, _)| (kind, id.clone())).collect();
        self.unpublished.extend(all);
        self.changes += 1;
    }

    /// Makes all revisions provisional that were not made on this host.
    pub(crate) fn distrust(&mut self) {
        for set in &mut self.sets {
            let own_changes = self.own_changes.get(set.kind.label());
            set.distrust(|id, saved| own_changes.and_then(|changes| changes.get(id)) == Some(&saved));
        }
        self.mark_all_changed();
    }

    /// Restores this host's changes that a provisional revision had replaced, and drops the remaining provisional ones.
    /// Returns the kind and id of each object that is gone.
    pub(crate) fn drop_provisional(&mut self) -> Vec<String> {
        self.forget_void_changes();
        let mut dropped = Vec::new();
        for set in &mut self.sets {
            let kind = set.kind;
            if let Some(own_changes) = self.own_changes.get(kind.label()) {
                set.load(own_changes);
            }
            dropped.extend(set.drop_provisional().iter().map(|id| format!("{kind} {id}")));
        }
        self.mark_all_changed();
        dropped
    }

    /// Drops the revisions without a valid signature like [`Self::drop_provisional`], and warns of each object that is
    /// gone until it is applied again.
    pub(crate) fn drop_void(&mut self) -> Vec<String> {
        let before = self.of_operators();
        let dropped = self.drop_provisional();
        self.dropped = &before - &self.of_operators();
        dropped
    }

    /// Returns the kinds and ids of all policies, gateways and services.
    pub(crate) fn of_operators(&self) -> BTreeSet<(Kind, String)> {
        let existing = self
            .revisions()
            .filter(|(kind, _, revision)| OPERATORS_KINDS.contains(kind) && revision.manifest.is_some());
        existing.map(|(kind, id, _)| (kind, id.clone())).collect()
    }

    /// Returns the objects that are known to have been signed by a key that this host does not trust yet.
    pub(crate) fn signed_by_others(&self) -> &BTreeSet<(Kind, String)> {
        &self.signed_by_others
    }

    pub(crate) fn has_provisional(&self) -> bool {
        self.stored().any(|(.., stored)| !stored.is_confirmed())
    }

    /// Returns the number of revisions that are not provisional.
    pub(crate) fn count_confirmed(&self) -> usize {
        self.stored().filter(|(.., stored)| stored.is_confirmed()).count()
    }

    /// Returns the number of objects that there will be after these edits, tombstones included, if they add any.
    pub(crate) fn count_after(&self, edits: &[Edit]) -> Option<usize> {
        let mut new = 0;
        for edit in edits {
            if let Edit::Revisions(kind, revisions) = edit {
                new += revisions.iter().filter(|(id, _)| !self.set(*kind).knows(id)).count();
            }
        }
        (new > 0).then(|| self.stored().count() + new)
    }

    /// Returns a checksum of the names and times of all policies, services and gateways.
    pub(crate) fn checksum_of_operators(&self) -> u64 {
        let mut checksum = Checksum::new();
        for (kind, id, revision) in
            self.revisions().filter(|(kind, _, revision)| OPERATORS_KINDS.contains(kind) && revision.manifest.is_some())
        {
            checksum.text(kind.label());
            checksum.text(id);
            checksum.number(revision.since);
        }
        checksum.finish()
    }

    /// Adds all revisions to a checksum. A manifest's text is not the same on all hosts, but its JSON is.
    pub(crate) fn add_to(&self, checksum: &mut Checksum) {
        // Release 0.5.0 compares this checksum too, and leaves the outside names out.
        for (kind, id, stored) in self.stored().filter(|(kind, ..)| *kind != Kind::OutsideName) {
            let saved = stored.saved();
            checksum.text(kind.label());
            checksum.text(id);
            checksum.number(saved.since);
            checksum.optional_text(saved.manifest.map(|json| json.to_string()).as_deref());
        }
    }

    /// Returns warnings about changes that were overruled, objects that cannot be decoded, and objects that only other
    /// hosts have.
    pub(crate) fn warnings(&self, mesh: &Mesh) -> Vec<Problem> {
        let lost = self.overruled.iter().map(|(kind, id)| overruled(*kind, id));
        let not_understood = self.sets.iter().flat_map(|set| set.undecodable().map(|id| undecodable(set.kind, id)));
        let missing = self.publishers.iter().flat_map(|(kind, publishers)| {
            let unknown = publishers.objects().filter(|(_, id)| !self.set(*kind).knows(id));
            unknown.map(move |(peer, id)| only_on_other_host(*kind, id, mesh.nickname(peer)))
        });
        let dropped = self.dropped.iter().filter(|(kind, id)| !self.set(*kind).knows(id));
        lost.chain(dropped.map(|(kind, id)| unsigned(*kind, id)))
            .take(MAX_OBJECT_WARNINGS)
            .chain(not_understood.take(MAX_OBJECT_WARNINGS))
            .chain(missing.take(MAX_OBJECT_WARNINGS))
            .collect()
    }
}

impl Edit {
    /// Returns the kind and id of each object that the edit creates or changes. Host records and decrees, which `weft
    /// host list` shows better, are left out.
    pub(crate) fn objects(&self) -> Vec<String> {
        match self {
            Self::Revisions(kind, revisions) if !is_roster_kind(*kind) && *kind != Kind::Decree => {
                let existing = revisions.iter().filter(|(_, revision)| revision.manifest.is_some());
                existing.map(|(id, _)| format!("{kind} {id}")).collect()
            }
            Self::Revisions(..) | Self::Trust(_) => Vec::new(),
        }
    }

    /// Describes the removals of policies, gateways and services in the edit.
    pub(crate) fn removals(&self) -> impl Iterator<Item = String> {
        OPERATORS_KINDS.into_iter().flat_map(move |kind| {
            let removed = self.revisions_of(kind).iter().filter(|(_, revision)| revision.manifest.is_none());
            removed.map(move |(id, _)| format!("removal of {kind} {id}"))
        })
    }

    /// Returns the objects of one type that the edit creates or changes.
    pub(crate) fn decoded<T: Object>(&self) -> impl Iterator<Item = T> {
        self.revisions_of(T::KIND).iter().filter_map(|(_, revision)| T::decode(revision.manifest.as_deref()?))
    }

    fn revisions_of(&self, kind: Kind) -> &[(String, Revision)] {
        match self {
            Self::Revisions(edited_kind, revisions) if *edited_kind == kind => revisions,
            Self::Revisions(..) | Self::Trust(_) => &[],
        }
    }

    /// Returns whether the edit has no revisions. A change of the trust state is never empty.
    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Self::Revisions(_, revisions) if revisions.is_empty())
    }
}

/// Returns whether admins keep a kind up to date by themselves, so that a lost change needs no operator.
const fn is_roster_kind(kind: Kind) -> bool {
    matches!(kind, Kind::Host | Kind::Ephemeral)
}

fn downcast<T: Object>(stored: &Stored) -> Option<Arc<T>> {
    stored.object.as_ref()?.value.clone().downcast().ok()
}

fn overruled(kind: Kind, id: &str) -> Problem {
    let text = format!(
        "a change of the {kind} {id} is lost: it was also changed on a host that had not received that change, and the later change wins. Apply the one that you want"
    );
    Problem::new(Code::ChangeLost, object_subject(kind, id), text)
}

fn unsigned(kind: Kind, id: &str) -> Problem {
    let text = format!(
        "the {kind} {id} was dropped here, because the present network key and admins have not signed it: apply it again on an admin host, or run `weft restart` here if it is to stay dropped"
    );
    Problem::new(Code::ChangeLost, object_subject(kind, id), text)
}

fn undecodable(kind: Kind, id: &str) -> Problem {
    let text = format!(
        "the {kind} {id} was changed by a later release of weft and is not understood, so this host goes on without that change: upgrade it"
    );
    Problem::new(Code::ObjectNotUnderstood, object_subject(kind, id), text)
}

fn only_on_other_host(kind: Kind, id: &str, host: &str) -> Problem {
    let text = format!(
        "{host} has the {kind} {id}, for which there is no room here, or which was removed long ago: remove it there, or apply it again"
    );
    Problem::new(Code::ObjectMissing, object_subject(kind, id), text)
}

#[cfg(test)]
mod tests;
