//! Rotation of the network's password.
//!
//! ```text
//!            weft password add             weft password remove
//!   one ─────────────────────▶ two, either lets a peer in ─────────────────────▶ one
//! ```
//!
//! Gossip spreads additions and removals to all hosts. Each persists them, so that a host that was offline can rejoin
//! with either password. Nothing is published or persisted if there has only ever been one password.
//!
//! Invariants: a password that was removed never comes back by gossip; one always remains.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use tracing::{info, warn};
use weft_api::types as api;
use weft_gossip::{Entry, PasswordEntry};
use weft_router::{PasswordId, Psk};
use weft_wire::PeerName;

use super::Node;
use crate::event::Failure;
use crate::run::{horizon, unix_seconds};
use crate::state::{PasswordState, hex, unhex_key};

/// The most passwords remembered, removed ones included. There are rarely more than two.
const MAX_PASSWORDS: usize = 32;

/// All passwords, by id.
#[derive(Debug, Clone, Default)]
pub(crate) struct Passwords {
    all: BTreeMap<String, PasswordState>,
    /// Which of them each peer knows.
    known: BTreeMap<PeerName, BTreeSet<String>>,
}

impl Passwords {
    /// The initial passwords: those in the state, if they include the `given` one. An unknown password replaces them
    /// all.
    pub(crate) fn at_start(kept: BTreeMap<String, PasswordState>, given: Option<&Psk>) -> Self {
        let Some(given) = given else {
            return Self::default();
        };
        let id = given.id().to_string();
        let mut all = kept;
        let lives = all.values().any(|password| password.key.is_some());
        if !all.contains_key(&id) || !lives {
            let key = Some(hex(given.bytes()));
            all = BTreeMap::from([(id, PasswordState { key, since: 0 })]);
        }
        let known = BTreeMap::new();
        Self { all, known }
    }

    /// Why the given password is no longer valid, if so.
    pub(crate) fn objection(&self, given: Option<&Psk>) -> Option<String> {
        let id = given?.id().to_string();
        self.is_removed(&id).then(|| {
            format!(
                "the password {id}, with which this host was launched, was replaced: the new one is used. Put it where the old one is read from"
            )
        })
    }

    /// The keys that let a peer in, those that most peers know first.
    pub(crate) fn keys(&self) -> Vec<Psk> {
        let mut live: Vec<&PasswordState> = self.all.values().collect();
        live.sort_by_key(|password| password.since);
        let keys = live
            .into_iter()
            .filter_map(|password| key_from_hex(password.key.as_deref()?));
        keys.collect()
    }

    /// The passwords to publish and persist; none while there is only the given one.
    pub(crate) fn shared(&self) -> BTreeMap<String, PasswordState> {
        match self.all.len() {
            0 | 1 => BTreeMap::new(),
            _ => self.all.clone(),
        }
    }

    /// Merges a password; returns whether anything changed. If two entries conflict, the removal wins.
    fn learn(&mut self, id: &str, password: PasswordState) -> bool {
        let is_news = match self.all.get(id) {
            None => self.make_room(&password),
            Some(known) => known.key.is_some() && password.key.is_none(),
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

    /// Replaces other passwords with one. If the table is full, a peer has published so many that hosts no longer agree
    /// on them, so all are removed.
    fn replace(&mut self, mut others: BTreeSet<String>, id: &str, key: String, since: u64) {
        if self.is_full() {
            others.extend(self.live().cloned());
        }
        for other in others {
            self.learn(&other, PasswordState { key: None, since });
        }
        let since = self.next(since);
        let key = Some(key);
        self.learn(id, PasswordState { key, since });
    }

    /// Whether this is or was a password of the network.
    pub(super) fn knows(&self, id: &str) -> bool {
        self.all.contains_key(id)
    }

    fn is_removed(&self, id: &str) -> bool {
        self.all.get(id).is_some_and(|known| known.key.is_none())
    }

    pub(super) fn live(&self) -> impl Iterator<Item = &String> {
        self.all.keys().filter(|id| !self.is_removed(id))
    }
}

/// The key of a password, as state and peers have it.
pub(super) fn key_from_hex(text: &str) -> Option<Psk> {
    unhex_key(text).map(Psk::from_bytes)
}

impl Node {
    /// Adds another password that peers may connect with.
    pub(super) fn add_password(&mut self, psk: &Psk) -> Result<api::AddedPassword, Failure> {
        if !self.config.mesh.password {
            return Err(Failure::bad("this network has no password")
                .hint("stop weft on all hosts, and launch them with one"));
        }
        let id = psk.id().to_string();
        if self.passwords.is_removed(&id) {
            return Err(
                Failure::taken("this password was removed, and does not come back")
                    .hint("take another one: `weft password add` makes it"),
            );
        }
        let password = PasswordState {
            key: Some(hex(psk.bytes())),
            since: self.passwords.next(unix_seconds()),
        };
        if self.passwords.learn(&id, password) {
            info!(%id, "a password was added");
            self.passwords_changed();
        } else if !self.passwords.knows(&id) {
            return Err(
                Failure::taken(format!("there are {MAX_PASSWORDS} passwords already"))
                    .hint("`weft password list` shows them: remove those that nobody needs"),
            );
        }
        Ok(api::AddedPassword { id })
    }

    /// Removes a password. Unless forced, fails and lists the peers that know no other one.
    pub(super) fn remove_password(&mut self, id: &str, force: bool) -> Result<(), Failure> {
        let wanted = PasswordId::parse(id).map(|id| id.to_string());
        let live: BTreeSet<String> = self.passwords.live().cloned().collect();
        let Some(id) = wanted.filter(|id| live.contains(id)) else {
            return Err(Failure::missing(format!("there is no password {id}"))
                .hint("`weft password list` lists the existing ones"));
        };
        if live.len() == 1 {
            return Err(Failure::taken("it is the only one")
                .hint("add the new one first: `weft password add`"));
        }
        let left_out = self.without(&live, &id);
        if !force && !left_out.is_empty() {
            let error = format!(
                "these hosts know no other password yet: {}",
                left_out.join(", ")
            );
            return Err(Failure::taken(error).hint(
                "wait a moment, or upgrade them; with --force they are left out until they are launched with another one",
            ));
        }
        let since = unix_seconds();
        self.passwords
            .learn(&id, PasswordState { key: None, since });
        info!(%id, "a password was removed");
        self.passwords_changed();
        Ok(())
    }

    /// Peers within reach that know no password but this one.
    fn without(&self, live: &BTreeSet<String>, id: &str) -> Vec<String> {
        let knows_another = |peer: &PeerName| {
            let mut known = self.passwords.known.get(peer).into_iter().flatten();
            known.any(|other| other != id && live.contains(other))
        };
        let reachable = self.peer.reachable().into_iter();
        self.called(reachable.filter(|peer| !knows_another(peer)))
    }

    pub(super) fn passwords(&self) -> api::Passwords {
        let reachable = self.peer.reachable();
        let live = self.passwords.all.iter().filter(|(_, p)| p.key.is_some());
        let passwords = live.map(|(id, password)| {
            let knows = |peer: &&PeerName| {
                let known = self.passwords.known.get(*peer);
                // A peer that never heard of another password was launched with the first.
                known.map_or(password.since == 0, |known| known.contains(id))
            };
            api::PasswordInfo {
                id: id.clone(),
                since: (password.since > 0).then_some(password.since),
                hosts: 1 + reachable.iter().filter(knows).count(),
            }
        });
        api::Passwords {
            passwords: passwords.collect(),
            hosts: 1 + reachable.len(),
        }
    }

    /// Handles a password published by another peer. A network without a password has none to replace.
    pub(super) fn on_password(&mut self, peer: PeerName, id: String, told: &PasswordEntry) {
        if told.since > horizon(unix_seconds()) {
            return;
        }
        if told.key.is_some() {
            let known = self.passwords.known.entry(peer).or_default();
            known.insert(id.clone());
        }
        let password = PasswordState {
            key: told.key.as_ref().map(|key| key.as_str().to_owned()),
            since: told.since,
        };
        if self.config.mesh.password && self.passwords.learn(&id, password) {
            info!(%peer, id, removed = told.key.is_none(), "a password of the network has changed");
            self.passwords_changed();
        }
    }

    pub(super) fn on_password_gone(&mut self, peer: PeerName, id: &str) {
        if let Some(known) = self.passwords.known.get_mut(&peer) {
            known.remove(id);
        }
    }

    pub(super) fn forget_passwords_of(&mut self, peer: PeerName) {
        self.passwords.known.remove(&peer);
    }

    /// Replaces the other passwords with this one.
    pub(super) fn replace_passwords(&mut self, others: BTreeSet<String>, psk: &Psk, since: u64) {
        let (id, key) = (psk.id().to_string(), hex(psk.bytes()));
        let since = since.min(horizon(unix_seconds()));
        self.passwords.replace(others, &id, key, since);
        self.passwords_changed();
    }

    /// Propagates a password change to the router, the state and peers.
    fn passwords_changed(&mut self) {
        let keys = self.passwords.keys();
        if keys.is_empty() {
            return warn!("refusing to remove the last password");
        }
        self.peer.router.set_passwords(keys);
        self.persisted.state.passwords = self.passwords.shared();
        self.persisted.save();
        self.publish_passwords();
    }

    /// Tells all peers of the passwords, if there ever was more than one.
    pub(super) fn publish_passwords(&mut self) {
        for (id, password) in self.passwords.shared() {
            let key = password
                .key
                .and_then(|key| weft_gossip::SecretKey::parse(&key));
            let since = password.since;
            let told = Entry::Password(id, PasswordEntry { key, since });
            self.peer.publish(told, Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn psk(password: &str) -> Psk {
        Psk::derive(password, "weft").unwrap()
    }

    fn id(password: &str) -> String {
        psk(password).id().to_string()
    }

    fn kept(live: &[&str], removed: &[&str]) -> BTreeMap<String, PasswordState> {
        let live = live.iter().zip(1..).map(|(password, since)| {
            let key = Some(hex(psk(password).bytes()));
            (id(password), PasswordState { key, since })
        });
        let removed = removed.iter().map(|password| {
            let (key, since) = (None, 9);
            (id(password), PasswordState { key, since })
        });
        live.chain(removed).collect()
    }

    #[test]
    fn a_host_that_was_away_comes_back_with_either_password() {
        let ids = |passwords: &Passwords| -> Vec<String> {
            let keys = passwords.keys();
            keys.iter().map(|key| key.id().to_string()).collect()
        };
        for (kept, given, expected, objects) in [
            (kept(&[], &[]), "old", &["old"][..], false),
            (kept(&["old", "new"], &[]), "old", &["old", "new"], false),
            (kept(&["old", "new"], &[]), "new", &["old", "new"], false),
            (kept(&["new"], &["old"]), "old", &["new"], true),
            (kept(&["new"], &["old"]), "new", &["new"], false),
            // Launched anew with one that nobody has heard of: the operator means just that.
            (kept(&["old", "new"], &[]), "other", &["other"], false),
            (kept(&["new"], &["old"]), "other", &["other"], false),
        ] {
            let given = psk(given);
            let passwords = Passwords::at_start(kept, Some(&given));
            let expected: Vec<String> = expected.iter().map(|password| id(password)).collect();
            assert_eq!(ids(&passwords), expected);
            assert_eq!(passwords.objection(Some(&given)).is_some(), objects);
        }
        assert!(
            Passwords::at_start(kept(&["old"], &[]), None)
                .keys()
                .is_empty()
        );
    }

    #[test]
    fn a_removed_password_does_not_come_back_and_a_single_one_is_no_news() {
        let mut passwords = Passwords::at_start(BTreeMap::new(), Some(&psk("old")));
        assert!(passwords.shared().is_empty());
        let new = kept(&["new"], &[]).remove(&id("new")).unwrap();
        assert!(passwords.learn(&id("new"), new.clone()));
        assert!(!passwords.learn(&id("new"), new.clone()));
        assert_eq!(passwords.shared().len(), 2);
        let gone = PasswordState {
            key: None,
            since: 5,
        };
        assert!(passwords.learn(&id("new"), gone));
        assert!(!passwords.learn(&id("new"), new));
        assert_eq!(passwords.keys().len(), 1);

        // However often it is replaced, there is room for the next.
        for since in 10..100 {
            let (key, id) = (Some(hex(&[7; 32])), format!("{since:08x}"));
            assert!(passwords.learn(&id, PasswordState { key, since }));
            let key = None;
            assert!(passwords.learn(&id, PasswordState { key, since }));
            assert!(passwords.all.len() <= MAX_PASSWORDS);
        }
        assert!(!passwords.learn(
            "0000000a",
            PasswordState {
                key: None,
                since: 10
            }
        ));
        assert_eq!(passwords.keys().len(), 1);
    }

    #[test]
    fn whatever_a_member_tells_of_passwords_one_can_take_the_place_of_all() {
        let fake = Some(hex(&[7; 32]));
        for told in [None, fake] {
            let mut passwords = Passwords::at_start(BTreeMap::new(), Some(&psk("old")));
            for number in 0..2 * MAX_PASSWORDS {
                let (key, since) = (told.clone(), horizon(0));
                passwords.learn(&format!("{number:08x}"), PasswordState { key, since });
            }
            let new = hex(psk("new").bytes());
            passwords.replace(BTreeSet::from([id("old")]), &id("new"), new, 10);
            let left: Vec<_> = passwords.live().collect();
            assert_eq!(left, [&id("new")]);
            assert!(passwords.all.len() <= MAX_PASSWORDS);
        }
    }
}
