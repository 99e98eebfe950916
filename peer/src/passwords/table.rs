//! The table of passwords: how it is restored, merged and changed.
//!
//! A revocation gives its password and those that it removes the same timestamp, and no other change shares one. That is
//! how a table shows, in the format of every release, that its network has revoked a host.
//!
//! Invariants: one password always remains; a removed one comes back only if no other would.

use std::collections::{BTreeMap, BTreeSet};

use weft_api::codes::Code;
use weft_api::monitoring::Problem;
use weft_router::Psk;
use weft_wire::PeerName;
use weft_wire::hex::hex;

use crate::state::{DisplacedPasswords, PasswordHistory, PasswordState, key_from_hex};

/// The most passwords remembered, removed ones included. There are rarely more than two.
pub(crate) const MAX_PASSWORDS: usize = 32;
/// The most tables that are kept after launches with another password, so that a few typos lose nothing.
const MAX_DISPLACED_TABLES: usize = 8;
/// The most ids of earlier passwords that are remembered, which bounds the saved history and the password summary.
const MAX_USED_PASSWORD_IDS: usize = 1024;

/// Passwords by id.
pub(crate) type Table = BTreeMap<String, PasswordState>;

/// This host's passwords, and those that its peers publish.
#[derive(Debug, Clone, Default)]
pub(crate) struct PasswordTable {
    all: Table,
    published: BTreeMap<PeerName, Table>,
    /// True if a peer has removed the only password that is left on this host.
    is_contested: bool,
    history: PasswordHistory,
}

impl PasswordTable {
    /// Returns the table to start with: the saved one, or else a displaced one, that includes the `given` password. An
    /// unknown password displaces the saved table.
    pub(crate) fn at_start(saved: Table, history: PasswordHistory, given: Option<&Psk>) -> Self {
        let mut passwords = Self { all: saved, history, ..Self::default() };
        if is_usable_with(&passwords.all, given) {
            return passwords;
        }
        passwords.displace();

        let displaced = &mut passwords.history.displaced;
        let found = displaced.iter().enumerate().rfind(|(_, old)| is_usable_with(&old.passwords, given));
        passwords.all = match found {
            // Without the removals, peers can tell that this host has been elsewhere since.
            Some((_, old)) if old.had_peer => old
                .passwords
                .values()
                .filter_map(|password| key_from_hex(password.key.as_deref()?))
                .map(|psk| entry(&psk, 0))
                .collect(),
            Some((index, _)) => displaced.remove(index).passwords,
            None => given.map(|psk| entry(psk, 0)).into_iter().collect(),
        };
        passwords
    }

    /// Moves the current table into the history.
    fn displace(&mut self) {
        if self.all.is_empty() {
            return;
        }
        self.record_used();
        let displaced = &mut self.history.displaced;
        displaced.push(DisplacedPasswords { passwords: std::mem::take(&mut self.all), had_peer: false });
        displaced.drain(..displaced.len().saturating_sub(MAX_DISPLACED_TABLES));
    }

    fn record_used(&mut self) {
        let used = &mut self.history.used;
        for id in self.all.keys() {
            if !used.contains(id) {
                used.push(id.clone());
            }
        }
        used.drain(..used.len().saturating_sub(MAX_USED_PASSWORD_IDS));
    }

    /// Records that these passwords have let a peer in.
    pub(crate) fn record_peer(&mut self) {
        self.record_used();
        for displaced in &mut self.history.displaced {
            displaced.had_peer = true;
        }
    }

    /// Returns the displaced tables and used ids, which the next start needs beside [`Self::shared`].
    pub(crate) fn history(&self) -> &PasswordHistory {
        &self.history
    }

    /// Returns the ids of the passwords under which this host had peers before it was launched with another one.
    pub(crate) fn former(&self) -> BTreeSet<String> {
        self.history.used.iter().filter(|id| !self.knows(id)).cloned().collect()
    }

    /// Returns a warning if the `given` password is no longer valid.
    pub(crate) fn warning_if_removed(&self, given: Option<&Psk>) -> Option<Problem> {
        let id = given?.id().to_string();
        if self.is_live(&id) {
            return None;
        }
        let text = format!(
            "the password {id}, with which this host was launched, was replaced: the new one is used. Put it where the old one is read from"
        );
        Some(Problem::of_router(Code::PasswordReplaced, text))
    }

    /// Returns the keys of the valid passwords. The oldest comes first, since most peers know it.
    pub(crate) fn keys(&self) -> Vec<Psk> {
        let mut by_age: Vec<&PasswordState> = self.all.values().collect();
        by_age.sort_by_key(|password| password.since);
        by_age.into_iter().filter_map(|password| key_from_hex(password.key.as_deref()?)).collect()
    }

    /// Returns all passwords, removed ones included.
    pub(crate) fn all(&self) -> &Table {
        &self.all
    }

    /// Returns the passwords to publish and save; none while there is only the one given at launch.
    pub(crate) fn shared(&self) -> Table {
        match self.all.len() {
            0 | 1 => BTreeMap::new(),
            _ => self.all.clone(),
        }
    }

    /// Adds a password. Returns `false` if it is known already or the table is full.
    pub(crate) fn add(&mut self, psk: &Psk, now: u64) -> bool {
        let (id, password) = entry(psk, self.unused_timestamp(self.timestamp_for_new(now)));
        !self.knows(&id) && self.merge(&id, password)
    }

    /// Marks a password as removed. The password of a revocation keeps its timestamp, which identifies it as such.
    pub(crate) fn remove(&mut self, id: &str, now: u64) {
        let since = match self.all.get(id) {
            Some(password) if is_of_revocation(&self.all, password) => password.since,
            Some(_) | None => self.unused_timestamp(now),
        };
        self.merge(id, PasswordState { key: None, since });
    }

    /// Applies a revocation: removes all passwords that are valid on this host and the `others`, and adds `psk`.
    pub(crate) fn replace(&mut self, mut others: BTreeSet<String>, psk: &Psk, since: u64) {
        others.extend(self.live().cloned());
        for other in &others {
            self.merge(other, PasswordState { key: None, since });
        }
        let since = self.timestamp_for_new(since);
        let (id, password) = entry(psk, since);
        self.merge(&id, password);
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
        let is_removal_of_live = password.key.is_none() && self.is_live(id);
        let has_changed = !is_removal_of_live && self.merge(id, password);
        let has_applied_removals = (is_removal_of_live || self.is_contested) && self.apply_removals();
        has_changed || has_applied_removals
    }

    /// Carries out the removals that peers publish; returns whether anything changed. If they would leave no password,
    /// as when two hosts remove different ones at once, all peers keep the one with the lowest id.
    fn apply_removals(&mut self) -> bool {
        let mut changes = Table::new();
        for id in self.live() {
            let mut published = self.published.values().filter_map(|table| table.get(id));
            if let Some(removal) = published.find(|password| password.key.is_none()) {
                changes.insert(id.clone(), removal.clone());
            }
        }

        self.is_contested = changes.len() == self.live().count();
        if self.is_contested {
            let tables = self.published.values().chain([&self.all]);
            let valid = tables.flatten().filter(|(id, password)| password.key.is_some() && self.knows(id));
            if let Some((id, password)) = valid.min_by_key(|(id, _)| *id)
                && changes.remove(id).is_none()
            {
                changes.insert(id.clone(), password.clone());
            }
        }
        let has_changed = !changes.is_empty();
        self.all.extend(changes);
        has_changed
    }

    /// Records that a peer no longer publishes a password.
    pub(crate) fn handle_withdrawn(&mut self, peer: PeerName, id: &str) {
        if let Some(published) = self.published.get_mut(&peer) {
            published.remove(id);
        }
    }

    /// Forgets the passwords that a departed peer published.
    pub(crate) fn forget(&mut self, peer: PeerName) {
        self.published.remove(&peer);
    }

    /// Returns whether a peer accepts a password; `None` if the peer publishes no passwords.
    pub(crate) fn is_accepted_by(&self, peer: PeerName, id: &str) -> Option<bool> {
        let published = self.published.get(&peer)?;
        Some(published.get(id).is_some_and(|known| known.key.is_some()))
    }

    /// Merges a password; returns whether anything changed. If two entries conflict, the removal wins.
    fn merge(&mut self, id: &str, password: PasswordState) -> bool {
        let has_changed = match self.all.get(id) {
            None => self.make_room(&password),
            // A host that is launched with a password does not know when it was added.
            Some(known) if known.key == password.key => known.since == 0 && password.since > 0,
            Some(_) => password.key.is_none(),
        };
        if has_changed {
            self.all.insert(id.to_owned(), password);
        }
        has_changed
    }

    /// Returns whether a new entry fits. If the table is full, evicts the earliest removed password, provided that it
    /// is older.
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

    /// Returns the id of the password that was removed first, and the time of its removal.
    fn oldest_removed(&self) -> Option<(String, u64)> {
        let removed = self.all.iter().filter(|(_, password)| password.key.is_none());
        let (id, oldest) = removed.min_by_key(|(_, password)| password.since)?;
        Some((id.clone(), oldest.since))
    }

    /// Returns the timestamp for a new password: later than that of the one it evicts, whatever time a peer published
    /// for that one.
    fn timestamp_for_new(&self, now: u64) -> u64 {
        match self.oldest_removed() {
            Some((_, since)) if self.is_full() => now.max(since.saturating_add(1)),
            Some(_) | None => now,
        }
    }

    /// Returns the first timestamp from `since` on that no password has.
    fn unused_timestamp(&self, since: u64) -> u64 {
        (since..=u64::MAX).find(|candidate| self.all.values().all(|known| known.since != *candidate)).unwrap_or(since)
    }

    /// Returns whether the table has a password with this id, valid or removed.
    pub(crate) fn knows(&self, id: &str) -> bool {
        self.all.contains_key(id)
    }

    /// Returns whether the password with this id is valid.
    pub(crate) fn is_live(&self, id: &str) -> bool {
        self.all.get(id).is_some_and(|known| known.key.is_some())
    }

    /// Returns the ids of the valid passwords.
    pub(crate) fn live(&self) -> impl Iterator<Item = &String> {
        live(&self.all)
    }
}

/// Returns the ids of a table's passwords that are not removed.
pub(crate) fn live(table: &Table) -> impl Iterator<Item = &String> {
    table.iter().filter(|(_, password)| password.key.is_some()).map(|(id, _)| id)
}

/// Returns whether a revocation added or removed this password of a table.
pub(crate) fn is_of_revocation(table: &Table, password: &PasswordState) -> bool {
    let same_time = table.values().filter(|other| other.since == password.since);
    let has_removal = same_time.clone().any(|other| other.key.is_none());
    password.since > 0 && same_time.count() > 1 && has_removal
}

/// Returns whether a table has the `given` password, valid or removed, and at least one valid password.
fn is_usable_with(table: &Table, given: Option<&Psk>) -> bool {
    given.is_some_and(|given| table.contains_key(&given.id().to_string())) && live(table).next().is_some()
}

fn entry(psk: &Psk, since: u64) -> (String, PasswordState) {
    let key = Some(hex(psk.bytes()));
    (psk.id().to_string(), PasswordState { key, since })
}

#[cfg(test)]
pub(crate) mod tests;
