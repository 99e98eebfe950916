//! The table of passwords: how it is restored, merged and changed.
//!
//! A revocation gives its password and those that it ends the same timestamp, and no other change shares one. That is
//! how a table shows, in the format of every release, that its network has revoked a host.
//!
//! Invariants: one password always remains; a removed one comes back only if no other would.

use std::collections::{BTreeMap, BTreeSet};

use weft_router::Psk;
use weft_wire::PeerName;
use weft_wire::hex::hex;

use crate::state::{Displaced, PasswordHistory, PasswordState, key_from_hex};
use crate::warning::Warning;

/// The most passwords remembered, removed ones included. There are rarely more than two.
pub(crate) const MAX_PASSWORDS: usize = 32;
/// The most tables that are kept after launches with another password.
const MAX_DISPLACED: usize = 8;
/// The most ids of earlier passwords.
const MAX_USED: usize = 1024;

/// Passwords by id.
pub(crate) type Table = BTreeMap<String, PasswordState>;

/// This host's passwords, and those that its peers publish.
#[derive(Debug, Clone, Default)]
pub(crate) struct PasswordTable {
    all: Table,
    published: BTreeMap<PeerName, Table>,
    /// A peer has removed the only password that is left here.
    is_contested: bool,
    history: PasswordHistory,
}

impl PasswordTable {
    /// The initial passwords: the saved ones, or else displaced ones, that include the `given` one. An unknown password
    /// displaces the saved ones.
    pub(crate) fn at_start(saved: Table, history: PasswordHistory, given: Option<&Psk>) -> Self {
        let mut passwords = Self { all: saved, history, ..Self::default() };
        let is_in = |table: &Table| {
            given.is_some_and(|given| table.contains_key(&given.id().to_string())) && live(table).next().is_some()
        };
        if is_in(&passwords.all) {
            return passwords;
        }
        passwords.displace();
        let displaced = &mut passwords.history.displaced;
        let found = displaced.iter().rposition(|old| is_in(&old.passwords));
        passwords.all = match found.and_then(|at| Some((at, displaced.get(at)?))) {
            // Without the removals, peers can tell that this host has been elsewhere since.
            Some((_, old)) if old.had_peer => {
                let keys = old.passwords.values();
                let keys = keys.filter_map(|password| key_from_hex(password.key.as_deref()?));
                keys.map(|psk| entry(&psk, 0)).collect()
            }
            Some((at, _)) => displaced.remove(at).passwords,
            None => given.map(|psk| entry(psk, 0)).into_iter().collect(),
        };
        passwords
    }

    fn displace(&mut self) {
        if self.all.is_empty() {
            return;
        }
        self.note_used();
        let displaced = &mut self.history.displaced;
        displaced.push(Displaced { passwords: std::mem::take(&mut self.all), had_peer: false });
        displaced.drain(..displaced.len().saturating_sub(MAX_DISPLACED));
    }

    fn note_used(&mut self) {
        let used = &mut self.history.used;
        for id in self.all.keys() {
            if !used.contains(id) {
                used.push(id.clone());
            }
        }
        used.drain(..used.len().saturating_sub(MAX_USED));
    }

    /// Records that these passwords have let a peer in.
    pub(crate) fn note_peer(&mut self) {
        self.note_used();
        for displaced in &mut self.history.displaced {
            displaced.had_peer = true;
        }
    }

    /// What the next start needs beside [`Self::shared`].
    pub(crate) fn history(&self) -> &PasswordHistory {
        &self.history
    }

    /// The ids of passwords under which this host had peers before it was launched with another one.
    pub(crate) fn former(&self) -> BTreeSet<String> {
        let used = self.history.used.iter();
        used.filter(|id| !self.knows(id)).cloned().collect()
    }

    /// Why the given password is no longer valid, if so.
    pub(crate) fn objection(&self, given: Option<&Psk>) -> Option<Warning> {
        let id = given?.id().to_string();
        (!self.is_live(&id)).then_some(Warning::PasswordReplaced { id })
    }

    /// The keys that let a peer in, those that most peers know first.
    pub(crate) fn keys(&self) -> Vec<Psk> {
        let mut live: Vec<&PasswordState> = self.all.values().collect();
        live.sort_by_key(|password| password.since);
        let keys = live.into_iter().filter_map(|password| key_from_hex(password.key.as_deref()?));
        keys.collect()
    }

    /// All passwords, removed ones included.
    pub(crate) fn all(&self) -> &Table {
        &self.all
    }

    /// The passwords to publish and persist; none while there is only the given one.
    pub(crate) fn shared(&self) -> Table {
        match self.all.len() {
            0 | 1 => BTreeMap::new(),
            _ => self.all.clone(),
        }
    }

    /// Adds a password; returns whether it is new and there was room.
    pub(crate) fn add(&mut self, psk: &Psk, now: u64) -> bool {
        let (id, password) = entry(psk, self.unique(self.next(now)));
        !self.knows(&id) && self.learn(&id, password)
    }

    /// Removes a password.
    pub(crate) fn remove(&mut self, id: &str, now: u64) {
        let since = match self.all.get(id) {
            Some(password) if is_of_revocation(&self.all, password) => password.since,
            Some(_) | None => self.unique(now),
        };
        self.learn(id, PasswordState { key: None, since });
    }

    /// Ends all passwords that are valid here and the `others`, in favour of that of a revocation.
    pub(crate) fn replace(&mut self, mut others: BTreeSet<String>, psk: &Psk, since: u64) {
        others.extend(self.live().cloned());
        for other in &others {
            self.learn(other, PasswordState { key: None, since });
        }
        let since = self.next(since);
        let (id, password) = entry(psk, since);
        self.learn(&id, password);
        for (_, ended) in self.all.iter_mut().filter(|(id, _)| others.contains(*id)) {
            ended.since = since;
        }
        self.is_contested = false;
    }

    /// Takes over the table of the network that this host rejoins, timestamps included.
    pub(crate) fn adopt(&mut self, peer: PeerName, theirs: &Table) {
        self.published.clear();
        for (id, password) in theirs {
            self.handle_published(peer, id, password.clone());
        }
        for (id, ours) in &mut self.all {
            if let Some(theirs) = theirs.get(id).filter(|theirs| theirs.key == ours.key) {
                ours.since = theirs.since;
            }
        }
    }

    /// Merges a password that a peer publishes; returns whether anything changed.
    pub(crate) fn handle_published(&mut self, peer: PeerName, id: &str, password: PasswordState) -> bool {
        let published = self.published.entry(peer).or_default();
        published.insert(id.to_owned(), password.clone());
        let ends_one = password.key.is_none() && self.is_live(id);
        let is_news = !ends_one && self.learn(id, password);
        let has_settled = (ends_one || self.is_contested) && self.settle();
        is_news || has_settled
    }

    /// Carries out the removals that peers publish; returns whether anything changed. If they would leave no password,
    /// as when two hosts remove different ones at once, all peers keep the one with the lowest id.
    fn settle(&mut self) -> bool {
        let published = |id: &String| {
            let mut all = self.published.values().filter_map(|table| table.get(id));
            let removal = all.find(|password| password.key.is_none())?;
            Some((id.clone(), removal.clone()))
        };
        let mut changes: Table = self.live().filter_map(published).collect();
        self.is_contested = changes.len() == self.live().count();
        if self.is_contested {
            let tables = self.published.values().chain([&self.all]);
            let valid = tables.flatten().filter(|(_, p)| p.key.is_some());
            let valid = valid.filter(|(id, _)| self.knows(id));
            if let Some((id, password)) = valid.min_by_key(|(id, _)| *id) {
                if changes.remove(id).is_none() {
                    changes.insert(id.clone(), password.clone());
                }
            }
        }
        let has_changed = !changes.is_empty();
        self.all.extend(changes);
        has_changed
    }

    /// A peer has withdrawn a password.
    pub(crate) fn handle_withdrawn(&mut self, peer: PeerName, id: &str) {
        if let Some(published) = self.published.get_mut(&peer) {
            published.remove(id);
        }
    }

    /// A peer is gone.
    pub(crate) fn forget(&mut self, peer: PeerName) {
        self.published.remove(&peer);
    }

    /// Whether a peer accepts a password; `None` if it publishes none.
    pub(crate) fn is_accepted_by(&self, peer: PeerName, id: &str) -> Option<bool> {
        let published = self.published.get(&peer)?;
        Some(published.get(id).is_some_and(|known| known.key.is_some()))
    }

    /// Merges a password; returns whether anything changed. If two entries conflict, the removal wins.
    fn learn(&mut self, id: &str, password: PasswordState) -> bool {
        let is_news = match self.all.get(id) {
            None => self.make_room(&password),
            // A host that is launched with a password does not know when it was added.
            Some(known) if known.key == password.key => known.since == 0 && password.since > 0,
            Some(_) => password.key.is_none(),
        };
        if is_news {
            self.all.insert(id.to_owned(), password);
        }
        is_news
    }

    /// Makes room for one more by evicting the earliest removed password, if that is older. Returns whether it fits.
    fn make_room(&mut self, newcomer: &PasswordState) -> bool {
        if !self.is_full() {
            return true;
        }
        match self.oldest_removed() {
            Some((id, since)) if since < newcomer.since => self.all.remove(&id).is_some(),
            Some(_) | None => false,
        }
    }

    fn is_full(&self) -> bool {
        self.all.len() >= MAX_PASSWORDS
    }

    /// The password that was removed first, and when.
    fn oldest_removed(&self) -> Option<(String, u64)> {
        let removed = self.all.iter().filter(|(_, p)| p.key.is_none());
        let (id, oldest) = removed.min_by_key(|(_, password)| password.since)?;
        Some((id.clone(), oldest.since))
    }

    /// The timestamp for a new password: later than that of the one it evicts, whatever time a peer published for that
    /// one.
    fn next(&self, now: u64) -> u64 {
        let oldest = self.oldest_removed().filter(|_| self.is_full());
        oldest.map_or(now, |(_, since)| now.max(since.saturating_add(1)))
    }

    /// The first timestamp from `since` on that no password has.
    fn unique(&self, since: u64) -> u64 {
        let is_free = |since: &u64| self.all.values().all(|known| known.since != *since);
        (since..=u64::MAX).find(is_free).unwrap_or(since)
    }

    /// Whether this is or was a password of the network.
    pub(crate) fn knows(&self, id: &str) -> bool {
        self.all.contains_key(id)
    }

    /// Whether this password lets a peer in.
    pub(crate) fn is_live(&self, id: &str) -> bool {
        self.all.get(id).is_some_and(|known| known.key.is_some())
    }

    /// The ids of the passwords that let a peer in.
    pub(crate) fn live(&self) -> impl Iterator<Item = &String> {
        live(&self.all)
    }
}

/// The ids of a table's passwords that are not removed.
pub(crate) fn live(table: &Table) -> impl Iterator<Item = &String> {
    let live = table.iter().filter(|(_, password)| password.key.is_some());
    live.map(|(id, _)| id)
}

/// Whether a revocation made or ended this password of a table.
pub(crate) fn is_of_revocation(table: &Table, password: &PasswordState) -> bool {
    let same_time = || table.values().filter(|other| other.since == password.since);
    password.since > 0 && same_time().count() > 1 && same_time().any(|other| other.key.is_none())
}

fn entry(psk: &Psk, since: u64) -> (String, PasswordState) {
    let key = Some(hex(psk.bytes()));
    (psk.id().to_string(), PasswordState { key, since })
}

#[cfg(test)]
pub(crate) mod tests;
