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
//! The decisions are in [`table`] and [`handover`].

mod handover;
pub(super) mod table;

use std::collections::BTreeSet;
use std::time::Instant;

use tracing::info;
use weft_api::types as api;
use weft_gossip::{Entry, PasswordEntry};
use weft_router::{ConnectionStatus, PasswordId, Psk};
use weft_wire::PeerName;
use weft_wire::control::RefusalReason;

use super::Node;
use crate::event::{Failure, Origin};
use crate::run::{horizon, unix_seconds};
use crate::state::PasswordState;
use handover::Surroundings;
use table::MAX_PASSWORDS;
pub(crate) use table::Passwords;

impl Node {
    /// Adds another password that peers may connect with.
    pub(super) fn add_password(
        &mut self,
        psk: &Psk,
        origin: Origin,
    ) -> Result<api::AddedPassword, Failure> {
        if !self.config.mesh.password {
            return Err(Failure::bad("this network has no password")
                .hint("stop weft on all hosts, and launch them with one"));
        }
        let id = psk.id().to_string();
        if self.passwords.is_live(&id) {
            return Ok(api::AddedPassword { id });
        }
        if self.passwords.knows(&id) {
            return Err(
                Failure::taken("this password was removed, and does not come back")
                    .hint("take another one: `weft password add` makes it"),
            );
        }
        if let Some(why) = handover::objection(origin, self.surroundings()) {
            let error = format!("{why}: adding the password could hand it to a revoked host");
            return Err(Failure::taken(error).hint(
                "to bring a host back, stop weft there and launch it with the network's password; to replace the password, let `weft password add` make the new one",
            ));
        }
        if !self.passwords.add(psk, unix_seconds()) {
            return Err(
                Failure::taken(format!("there are {MAX_PASSWORDS} passwords already"))
                    .hint("`weft password list` shows them: remove those that nobody needs"),
            );
        }
        info!(%id, "a password was added");
        self.passwords_changed();
        Ok(api::AddedPassword { id })
    }

    fn surroundings(&self) -> Surroundings {
        let mut reached = self.peer.reachable();
        reached.insert(self.config.name);
        let connections = self.peer.router.connections();
        let has_wrong_password = |outbound: bool| {
            let words = RefusalReason::WrongPassword.words();
            let failed = |c: &ConnectionStatus| c.outbound == outbound && c.info.contains(words);
            connections.iter().any(failed)
        };
        Surroundings {
            reached: reached.len(),
            missing: self.address_owners().difference(&reached).count(),
            is_refused: has_wrong_password(true),
            is_refusing: has_wrong_password(false),
            has_removed: self.passwords.live().count() < self.passwords.all().len(),
        }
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
        self.passwords.remove(&id, unix_seconds());
        info!(%id, "a password was removed");
        self.passwords_changed();
        Ok(())
    }

    /// Peers within reach that know no password but this one.
    fn without(&self, live: &BTreeSet<String>, id: &str) -> Vec<String> {
        let knows_another = |peer: &PeerName| {
            let mut others = live.iter().filter(|other| *other != id);
            others.any(|other| self.passwords.is_accepted_by(*peer, other) == Some(true))
        };
        let reachable = self.peer.reachable().into_iter();
        self.called(reachable.filter(|peer| !knows_another(peer)))
    }

    pub(super) fn passwords(&self) -> api::Passwords {
        let reachable = self.peer.reachable();
        let live = self.passwords.all().iter().filter(|(_, p)| p.key.is_some());
        let passwords = live.map(|(id, password)| {
            let knows = |peer: &&PeerName| {
                let accepts = self.passwords.is_accepted_by(**peer, id);
                // A peer that never heard of another password was launched with the first.
                accepts.unwrap_or(password.since == 0)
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
        if !self.config.mesh.password || told.since > horizon(unix_seconds()) {
            return;
        }
        let password = PasswordState {
            key: told.key.as_ref().map(|key| key.as_str().to_owned()),
            since: told.since,
        };
        if self.passwords.handle_published(peer, &id, password) {
            info!(%peer, id, removed = told.key.is_none(), "a password of the network has changed");
            self.passwords_changed();
        }
    }

    pub(super) fn on_password_gone(&mut self, peer: PeerName, id: &str) {
        self.passwords.handle_withdrawn(peer, id);
    }

    pub(super) fn forget_passwords_of(&mut self, peer: PeerName) {
        self.passwords.forget(peer);
    }

    /// Propagates a password change to the router, the state and peers.
    pub(super) fn passwords_changed(&mut self) {
        let keys = self.passwords.keys();
        // Without any, the router would let everybody in.
        if !keys.is_empty() {
            self.peer.router.set_passwords(keys);
        }
        self.persisted.state.passwords = self.passwords.shared();
        self.persisted.save();
        self.publish_passwords();
    }

    /// Saves what the next start needs to know of earlier passwords, if that has changed.
    pub(super) fn save_password_history(&mut self) {
        let history = self.passwords.history();
        if self.persisted.history.passwords != *history {
            self.persisted.history.passwords = history.clone();
            self.persisted.save_history();
        }
    }

    /// Tells all peers of the passwords, if there ever was more than one.
    pub(super) fn publish_passwords(&mut self) {
        self.save_password_history();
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
