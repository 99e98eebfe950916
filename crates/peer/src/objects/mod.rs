//! The store of all that peers agree on without a leader: policies, gateways, services, and what admins say of hosts.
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

use tracing::{debug, info, warn};
use weft_api::{Cidr, ContainerId};
use weft_desired::gateway::Gateway;
use weft_desired::policy::Policy;
use weft_desired::service::Service;
use weft_gossip::{Entry, Kind, Revision, Topic};
use weft_wire::PeerName;

use self::publishers::Publishers;
use self::set::{Merged, Set, Stored};
use self::signing::Signing;
use crate::checksum::Checksum;
use crate::mesh::Mesh;
use crate::staging::{Committed, Staged};
use crate::state::{History, Sections, SharedState, State, TrustState};
use crate::time::horizon;
use crate::warning::Warning;
use crate::{Failure, Now, Ticket};

/// How many objects are named in warnings of one kind.
const MAX_WARNINGS: usize = 8;

/// A kind of object that all peers agree on.
pub trait Object: Any + Send + Sync + Sized {
    /// The prefix of its gossip keys.
    const KIND: Kind;
    /// The most objects, tombstones included.
    const MAX: usize;

    /// The object's name.
    fn id(&self) -> String;

    /// The whole object, as text that [`Object::decode`] reads.
    fn encode(&self) -> String;

    /// Reads a manifest; `None` for one of a later release.
    fn decode(manifest: &str) -> Option<Self>;

    /// The id that a text stands for, if any.
    fn canonical_id(text: &str) -> Option<String> {
        Some(text.to_owned())
    }

    /// The addresses that it has in the network, which no container may get.
    fn addresses(&self) -> Vec<Cidr> {
        Vec::new()
    }
}

/// All objects, and the commands that are about to change some.
#[derive(Debug)]
pub(crate) struct Objects {
    /// In the order of [`Kind::ALL`].
    sets: [Set; Kind::ALL.len()],
    publishers: BTreeMap<Kind, Publishers>,
    /// This host's place in a network with certificates.
    pub(crate) trust: Option<TrustState>,
    /// What follows from that, and from the objects.
    signing: Option<Signing>,
    staged: Staged<Vec<Edit>>,
    /// The last revision made on this host of each object, by kind and id.
    own: BTreeMap<String, BTreeMap<String, SharedState>>,
    /// Objects whose change on this host has lost to one made elsewhere at the same time.
    overruled: BTreeSet<(Kind, String)>,
    /// Objects of which it is to be decided again whether this peer publishes them.
    unpublished: BTreeSet<(Kind, String)>,
    /// How often a revision or `trust` has changed. Most revisions that peers publish are known, and change nothing.
    changes: u64,
}

/// What a command changes, all or nothing.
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
            ],
            publishers: BTreeMap::new(),
            trust: state.sections.trust.clone(),
            signing: None,
            staged: Staged::new(),
            own: state.history.changes.clone(),
            overruled: BTreeSet::new(),
            unpublished: BTreeSet::new(),
            changes: 0,
        };
        for kind in Kind::ALL {
            objects.sets[kind as usize].load(state.sections.objects(kind));
        }
        objects.forget_uncommitted();
        objects.touch_all();
        objects
    }

    /// The history is written before the state, so after a crash it may have changes that never came into force. They
    /// must not do so when this host rejoins. While it does, its own changes are rightly ahead of what is in force.
    fn forget_uncommitted(&mut self) {
        if self.has_provisional() {
            return;
        }
        for set in &self.sets {
            if let Some(own) = self.own.get_mut(set.kind.label()) {
                own.retain(|id, own| set.get(id).is_some_and(|stored| stored.revision.since >= own.since));
            }
        }
    }

    fn set(&self, kind: Kind) -> &Set {
        &self.sets[kind as usize]
    }

    /// The objects of a kind in the order of their ids, each with the time when it was applied, in Unix seconds.
    pub(crate) fn dated<T: Object>(&self) -> impl Iterator<Item = (Arc<T>, u64)> {
        self.set(T::KIND).iter().filter_map(|(_, stored)| Some((downcast(stored)?, stored.revision.since)))
    }

    /// The objects of a kind, in the order of their ids.
    pub(crate) fn all<T: Object>(&self) -> impl Iterator<Item = Arc<T>> {
        self.dated().map(|(object, _)| object)
    }

    pub(crate) fn get<T: Object>(&self, id: &str) -> Option<Arc<T>> {
        downcast(self.set(T::KIND).get(id)?)
    }

    /// Whether there is or was an object of this kind.
    pub(crate) fn ever_had(&self, kind: Kind) -> bool {
        self.set(kind).iter().next().is_some()
    }

    /// All revisions in force, tombstones included.
    pub(crate) fn revisions(&self) -> impl Iterator<Item = (Kind, &String, &Revision)> {
        self.stored().map(|(kind, id, stored)| (kind, id, &stored.revision))
    }

    fn stored(&self) -> impl Iterator<Item = (Kind, &String, &Stored)> {
        self.sets.iter().flat_map(|set| set.iter().map(|(id, stored)| (set.kind, id, stored)))
    }

    /// The addresses of all objects, each with the id under which it is held.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = (ContainerId, Cidr)> {
        self.stored().flat_map(|(kind, id, stored)| {
            let all = stored.object.iter().flat_map(|object| &object.addresses);
            all.filter_map(move |cidr| Some((addresses::holder(kind, id).ok()?, *cidr)))
        })
    }

    /// The objects of a kind as they will be once all staged commands are in force.
    pub(crate) fn all_staged<T: Object>(&self) -> Vec<Arc<T>> {
        self.with_staged(T::KIND).iter().filter_map(|(_, stored)| downcast(stored)).collect()
    }

    /// Whether there is a revision with this id that is not provisional.
    pub(crate) fn is_confirmed(&self, kind: Kind, id: &str) -> bool {
        self.set(kind).get(id).is_some_and(Stored::is_confirmed)
    }

    /// Whether another peer publishes an object, so that it outlives this one.
    pub(crate) fn is_published_elsewhere(&self, kind: Kind, id: &str) -> bool {
        let mut published = self.publishers.get(&kind).into_iter().flat_map(Publishers::objects);
        published.any(|(_, other)| other == id)
    }

    /// What applying these objects would change.
    pub(crate) fn apply<T: Object>(&self, objects: &[T], now: Now) -> Result<Edit, Failure> {
        self.sign(self.revise(objects, now.unix_seconds())?)
    }

    /// The same for a change that no operator has asked for. It follows the known revision directly, and so loses to
    /// any command that this host has not heard of.
    pub(crate) fn amend<T: Object>(&self, objects: &[T]) -> Result<Edit, Failure> {
        self.sign(self.revise(objects, 0)?)
    }

    /// The revisions that these objects need at this time, before they are signed.
    pub(crate) fn revise<T: Object>(&self, objects: &[T], unix_seconds: u64) -> Result<Edit, Failure> {
        let mut revisions = Vec::new();
        if objects.is_empty() {
            return Ok(Edit::Revisions(T::KIND, revisions));
        }
        let mut set = self.with_staged(T::KIND);
        for object in objects {
            let id = object.id();
            let revision = set.revise(&id, Some(object.encode()), unix_seconds);
            let revision = revision.map_err(|error| Failure::bad(format!("{id}: {error}")))?;
            // What another command has staged may yet fail, so this one brings it along.
            let is_staged = || set.get(&id).map(Stored::saved) != self.set(T::KIND).get(&id).map(Stored::saved);
            let staged = || set.get(&id).filter(|_| is_staged()).map(|stored| stored.revision.clone());
            if let Some(revision) = revision.or_else(staged) {
                set.merge(&id, revision.clone());
                revisions.push((id, revision));
            }
        }
        Ok(Edit::Revisions(T::KIND, revisions))
    }

    /// What removing an object would change.
    pub(crate) fn remove(&self, kind: Kind, id: &str, now: Now) -> Result<Edit, Failure> {
        let set = self.with_staged(kind);
        let known = (set.canonical_id)(id).filter(|id| set.knows(id));
        let removal = known.and_then(|id| {
            let is_tombstone = set.get(&id).is_some_and(|stored| stored.object.is_none());
            let exists = !is_tombstone || set.undecodable().any(|other| *other == id);
            let revision = set.revise(&id, None, now.unix_seconds()).ok()?.filter(|_| exists)?;
            Some((id, revision))
        });
        let removal = removal.ok_or_else(|| {
            let list = match kind {
                Kind::Policy | Kind::Gateway | Kind::Service => format!("weft {kind} list"),
                Kind::Decree | Kind::Revocation | Kind::Invitation => "weft admin show".to_owned(),
                Kind::Host | Kind::Ephemeral => "weft host list".to_owned(),
            };
            Failure::missing(format!("there is no {kind} {id}")).hint(format!("`{list}` lists the existing ones"))
        })?;
        self.sign(Edit::Revisions(kind, vec![removal]))
    }

    /// A set as it will be once all staged commands are in force.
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

    /// Applying an object again is how an operator confirms the revision that has won.
    pub(crate) fn acknowledge(&mut self, kind: Kind, id: String) {
        self.overruled.remove(&(kind, id));
    }

    /// Puts edits into the next write. They come into force together, and only if that succeeds. Returns whether they
    /// change anything; if not, no write begins, and the `ticket` gets no answer.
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

    /// This host's place in the network as it will be once all staged commands are in force.
    pub(crate) fn staged_trust(&self) -> Option<&TrustState> {
        let staged = self.staged.edits().flatten().rev().find_map(|edit| match edit {
            Edit::Trust(trust) => Some(&**trust),
            Edit::Revisions(..) => None,
        });
        staged.or(self.trust.as_ref())
    }

    /// Fills in what is to be saved, staged edits included, and returns the history of this host's own changes.
    pub(crate) fn save(&self, sections: &mut Sections) -> History {
        let mut changes = self.own.clone();
        for kind in Kind::ALL {
            let mut staged = self.staged_revisions(kind).peekable();
            let saved = if staged.peek().is_some() { self.with_staged(kind).saved() } else { self.set(kind).saved() };
            for (id, revision) in staged {
                changes.entry(kind.label().to_owned()).or_default().insert(id.clone(), set::saved(revision));
            }
            *sections.objects_mut(kind) = saved;
        }
        sections.trust = self.staged_trust().cloned();
        History { changes, ..History::default() }
    }

    /// Whether a staged edit has yet to get into a write.
    pub(crate) fn awaits_write(&self) -> bool {
        self.staged.awaits_write()
    }

    /// A write has begun, with all that is staged.
    pub(crate) fn handle_submitted(&mut self) {
        self.staged.handle_submitted();
    }

    /// A write has ended: puts its edits into force, or drops them with the `outcome`'s failure.
    pub(crate) fn handle_saved(&mut self, outcome: &Result<(), Failure>) -> Vec<Committed> {
        let mut committed = Vec::new();
        for (ticket, edits) in self.staged.take_written() {
            let result = outcome.clone().map(|()| edits.into_iter().fold(None, |_, edit| self.commit(edit)));
            committed.extend(ticket.map(|ticket| (ticket, result)));
        }
        committed
    }

    fn commit(&mut self, edit: Edit) -> Option<Kind> {
        let (kind, revisions) = match edit {
            Edit::Revisions(kind, revisions) => (kind, revisions),
            Edit::Trust(trust) => {
                self.trust = Some(*trust);
                self.changes += 1;
                return None;
            }
        };
        let set = &mut self.sets[kind as usize];
        let own = self.own.entry(kind.label().to_owned()).or_default();
        for (id, revision) in revisions {
            info!(%kind, id, "{}", if revision.manifest.is_some() { "applied" } else { "removed" });
            own.insert(id.clone(), set::saved(&revision));
            set.merge(&id, revision.clone());
            if set.get(&id).is_some_and(|stored| stored.revision.version() > revision.version()) && !is_of_roster(kind)
            {
                warn!("{}", overruled(kind, &id));
                self.overruled.insert((kind, id.clone()));
            }
            self.unpublished.insert((kind, id));
        }
        own.retain(|id, _| set.knows(id));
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

    /// Another peer publishes a revision.
    pub(crate) fn handle_published(&mut self, peer: PeerName, kind: Kind, id: String, revision: Revision, now: Now) {
        if !self.is_authentic(kind, &id, &revision) {
            debug!(%peer, %kind, id, "a revision without an admin's signature is ignored");
            return self.handle_withdrawn(peer, kind, id);
        }
        let set = &mut self.sets[kind as usize];
        if revision.since > horizon(now.unix_seconds()) || (set.canonical_id)(&id).as_ref() != Some(&id) {
            return;
        }
        self.publishers.entry(kind).or_default().insert(peer, &id, &revision, set.max());
        let own = self.own.get(kind.label()).and_then(|own| own.get(&id));
        let was_own = own.is_some() && set.get(&id).map(Stored::saved).as_ref() == own;
        let merged = set.merge(&id, revision);
        let key = (kind, id.clone());
        match merged {
            Merged::Ignored => {}
            Merged::Undecodable => warn!(%peer, "{}", undecodable(kind, &id)),
            Merged::Replaced => {
                info!(%peer, %kind, id, "changed");
                self.overruled.remove(&key);
            }
            Merged::Overruled if is_of_roster(kind) => {}
            Merged::Overruled => {
                warn!(%peer, "{}", overruled(kind, &id));
                self.overruled.extend(was_own.then(|| key.clone()));
            }
        }
        self.changes += u64::from(merged != Merged::Ignored);
        self.unpublished.insert(key);
    }

    /// Another peer has withdrawn an object.
    pub(crate) fn handle_withdrawn(&mut self, peer: PeerName, kind: Kind, id: String) {
        self.publishers.entry(kind).or_default().remove(peer, &id);
        self.unpublished.insert((kind, id));
    }

    /// A peer is gone, and publishes nothing.
    pub(crate) fn forget(&mut self, peer: PeerName) {
        for (kind, publishers) in &mut self.publishers {
            self.unpublished.extend(publishers.forget(peer).map(|id| (*kind, id)));
        }
    }

    /// Counts the changes of the revisions in force and of this host's certificate.
    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    /// Counts the changes of what [`Self::save`] writes.
    pub(crate) fn saved_changes(&self) -> u64 {
        self.changes + self.staged.changes()
    }

    /// Publishes the revisions that this peer has become responsible for, and withdraws the others.
    pub(crate) fn publish(&mut self, mesh: &mut Mesh, now: Instant) {
        for (kind, id) in std::mem::take(&mut self.unpublished) {
            let publishers = self.publishers.get(&kind);
            let counts = |peer| self.signing.as_ref().is_none_or(|signing| signing.can_stand_in(peer, mesh));
            let is_ours = |stored: &&Stored| {
                stored.is_confirmed()
                    && publishers.is_none_or(|others| others.needs(mesh.name(), &id, stored.digest, counts))
            };
            match self.set(kind).get(&id).filter(is_ours) {
                Some(stored) => mesh.publish(Entry::Shared(kind, id, stored.revision.clone()), now),
                None => mesh.withdraw(&Topic::Shared(kind, id), now),
            }
        }
    }

    /// Withdraws the tombstones that have been evicted.
    pub(crate) fn withdraw_evicted(&self, mesh: &mut Mesh, now: Instant) {
        let is_evicted = |topic: &Topic| matches!(topic, Topic::Shared(kind, id) if self.set(*kind).get(id).is_none());
        mesh.withdraw_where(is_evicted, now);
    }

    fn touch_all(&mut self) {
        let all: Vec<_> = self.stored().map(|(kind, id, _)| (kind, id.clone())).collect();
        self.unpublished.extend(all);
        self.changes += 1;
    }

    /// Makes all revisions provisional that were not made on this host.
    pub(crate) fn distrust(&mut self) {
        for set in &mut self.sets {
            let own = self.own.get(set.kind.label());
            set.distrust(|id, saved| own.and_then(|own| own.get(id)) == Some(&saved));
        }
        self.touch_all();
    }

    /// Restores this host's changes that a provisional revision had replaced, and drops the remaining provisional ones.
    /// Returns the kind and id of each object that is gone.
    pub(crate) fn drop_provisional(&mut self) -> Vec<String> {
        self.forget_void_changes();
        let mut dropped = Vec::new();
        for set in &mut self.sets {
            let kind = set.kind;
            if let Some(own) = self.own.get(kind.label()) {
                set.load(own);
            }
            dropped.extend(set.drop_provisional().iter().map(|id| format!("{kind} {id}")));
        }
        self.touch_all();
        dropped
    }

    pub(crate) fn has_provisional(&self) -> bool {
        self.stored().any(|(.., stored)| !stored.is_confirmed())
    }

    /// How many revisions there are, without provisional ones.
    pub(crate) fn count_confirmed(&self) -> usize {
        self.stored().filter(|(.., stored)| stored.is_confirmed()).count()
    }

    /// Adds all revisions to a checksum. A manifest's text is not the same on all hosts, but its JSON is.
    pub(crate) fn add_to(&self, checksum: &mut Checksum) {
        for (kind, id, stored) in self.stored() {
            let saved = stored.saved();
            checksum.text(kind.label());
            checksum.text(id);
            checksum.number(saved.since);
            checksum.optional_text(saved.manifest.map(|json| json.to_string()).as_deref());
        }
    }

    /// Where this host's objects are not what their authors meant, or not those of other hosts.
    pub(crate) fn warnings(&self, mesh: &Mesh) -> Vec<Warning> {
        let lost = self.overruled.iter().map(|(kind, id)| overruled(*kind, id));
        let unread = self.sets.iter().flat_map(|set| set.undecodable().map(|id| undecodable(set.kind, id)));
        let foreign = self.publishers.iter().flat_map(|(kind, publishers)| {
            let unknown = publishers.objects().filter(|(_, id)| !self.set(*kind).knows(id));
            unknown.map(move |(peer, id)| Warning::ObjectMissing {
                host: mesh.nickname(peer).to_owned(),
                kind: *kind,
                id: id.to_owned(),
            })
        });
        lost.take(MAX_WARNINGS).chain(unread.take(MAX_WARNINGS)).chain(foreign.take(MAX_WARNINGS)).collect()
    }
}

impl Edit {
    /// The objects that it creates or changes, each as its kind and id. Records and decrees, which `weft host list`
    /// shows better, are left out.
    pub(crate) fn objects(&self) -> Vec<String> {
        match self {
            Self::Revisions(kind, revisions) if !is_of_roster(*kind) && *kind != Kind::Decree => {
                let existing = revisions.iter().filter(|(_, revision)| revision.manifest.is_some());
                existing.map(|(id, _)| format!("{kind} {id}")).collect()
            }
            Self::Revisions(..) | Self::Trust(_) => Vec::new(),
        }
    }

    /// The objects of one type that it creates or changes.
    pub(crate) fn decoded<T: Object>(&self) -> impl Iterator<Item = T> {
        self.revisions_of(T::KIND).iter().filter_map(|(_, revision)| T::decode(revision.manifest.as_deref()?))
    }

    fn revisions_of(&self, kind: Kind) -> &[(String, Revision)] {
        match self {
            Self::Revisions(of, revisions) if *of == kind => revisions,
            Self::Revisions(..) | Self::Trust(_) => &[],
        }
    }

    /// Whether it changes nothing.
    pub(crate) fn is_empty(&self) -> bool {
        matches!(self, Self::Revisions(_, revisions) if revisions.is_empty())
    }
}

/// Whether admins keep a kind up to date by themselves, so that a change that is lost needs no operator.
const fn is_of_roster(kind: Kind) -> bool {
    matches!(kind, Kind::Host | Kind::Ephemeral)
}

fn downcast<T: Object>(stored: &Stored) -> Option<Arc<T>> {
    stored.object.as_ref()?.value.clone().downcast().ok()
}

fn overruled(kind: Kind, id: &str) -> Warning {
    Warning::ChangeLost { kind, id: id.to_owned() }
}

fn undecodable(kind: Kind, id: &str) -> Warning {
    Warning::ObjectNotUnderstood { kind, id: id.to_owned() }
}

#[cfg(test)]
mod tests;
