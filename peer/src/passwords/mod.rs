//! A network with a password: its rotation, and the revocation of hosts that know it.
//!
//! ```text
//!            weft password add             weft password remove
//!   one ─────────────────────▶ two, either lets a peer in ─────────────────────▶ one
//! ```
//!
//! Every peer publishes and saves all passwords, so that a host that was offline can rejoin with either. Nothing is
//! published or saved if there has only ever been one. `table` merges them, `edit` changes them, `origin` decides whether
//! one may be added, and `revocation` replaces them all at once.
//!
//! Messages and gossip reach this module only under [`Admission::Password`]. The table is saved under any admission,
//! since a later run may be launched with a password again.

mod edit;
mod origin;
mod revocation;
mod table;

use std::time::Instant;

use tracing::info;
use weft_api::monitoring::Problem;
use weft_api::types as api;
use weft_gossip::{Entry, PasswordEntry, SecretKey, Topic};
use weft_router::Psk;
use weft_wire::PeerName;

use self::edit::PasswordEdit;
pub use self::origin::PasswordOrigin;
use self::revocation::Rejoining;
pub(crate) use self::revocation::RevocationContext;
use self::table::PasswordTable;
use crate::admission::Admission;
use crate::counted::Counted;
use crate::mesh::Mesh;
use crate::objects::Objects;
use crate::outbox::Outbox;
use crate::staging::{Committed, Staged};
use crate::state::{History, PasswordState, Sections, State};
use crate::time::max_peer_timestamp;
use crate::{Config, Failure, Now, Rule, Ticket};

/// The network's passwords, and the commands that are about to change them.
#[derive(Debug)]
pub(crate) struct Passwords {
    table: Counted<PasswordTable>,
    staged: Staged<PasswordEdit>,
    pub(crate) rejoining: Rejoining,
}

impl Passwords {
    /// Restores the passwords of the last run, provided that they include the one that is `given` to this run.
    pub(crate) fn new(state: &State, given: Option<&Psk>) -> Self {
        let table = PasswordTable::at_start(state.sections.passwords.clone(), state.history.passwords.clone(), given);
        Self { table: Counted::new(table), staged: Staged::new(), rejoining: Rejoining::default() }
    }

    /// Returns a warning if the `given` password has been removed from the network.
    pub(crate) fn warning_if_removed(&self, given: Option<&Psk>) -> Option<Problem> {
        self.table.warning_if_removed(given)
    }

    /// Returns the keys of the valid passwords. The oldest comes first, since most peers know it.
    pub(crate) fn keys(&self) -> Vec<Psk> {
        self.table.keys()
    }

    /// Gives the passwords to the router and to all peers.
    pub(crate) fn publish(&self, mesh: &mut Mesh, now: Instant) {
        publish(&self.table, mesh, now);
    }

    /// Stages the addition of a password. Returns `false`, and stages nothing, if the password is valid already.
    pub(crate) fn add(
        &mut self,
        ticket: Ticket,
        psk: Psk,
        origin: PasswordOrigin,
        admission: Admission,
        mesh: &Mesh,
        now: Now,
    ) -> Result<bool, Failure> {
        match admission {
            Admission::Password => {}
            Admission::Certificates => return Err(has_certificates()),
            Admission::Pairing => {
                return Err(Failure::bad(
                    "the hosts of this network were given no password, and join by naming each other",
                )
                .hint(
                    "`weft connect` or `weft invite` adds a host; for a password of your own, launch all hosts with it",
                ));
            }
        }
        let Some(edit) = PasswordEdit::add(&self.table, psk, origin, mesh, now)? else {
            return Ok(false);
        };
        self.staged.push(Some(ticket), edit, now);
        Ok(true)
    }

    /// Stages the removal of a password. Unless forced, fails and lists the peers that know no other one.
    pub(crate) fn remove(
        &mut self,
        ticket: Ticket,
        id: &str,
        force: bool,
        admission: Admission,
        mesh: &Mesh,
        now: Now,
    ) -> Result<(), Failure> {
        if admission == Admission::Certificates {
            return Err(has_certificates());
        }
        self.staged.push(Some(ticket), PasswordEdit::remove(&self.table, id, force, mesh, now)?, now);
        Ok(())
    }

    /// Borrows the parts of the peer that a revocation or a rejoin acts on.
    pub(crate) fn revocation_context<'a>(
        &'a mut self,
        mesh: &'a mut Mesh,
        objects: &'a mut Objects,
        outbox: &'a mut Outbox,
        config: &Config,
        now: Now,
    ) -> RevocationContext<'a> {
        RevocationContext {
            mesh,
            objects,
            outbox,
            passwords: &mut self.table,
            rejoining: &mut self.rejoining,
            disconnects: config.is_rule_enabled(Rule::DisconnectFirst),
            now,
        }
    }

    /// Merges a password that another peer publishes.
    pub(crate) fn handle_published(
        &mut self,
        peer: PeerName,
        id: &str,
        entry: &PasswordEntry,
        mesh: &mut Mesh,
        now: Now,
    ) {
        let password = PasswordState { key: entry.key.as_ref().map(|key| key.as_str().to_owned()), since: entry.since };
        if entry.since <= max_peer_timestamp(now.unix_seconds()) && self.table.handle_published(peer, id, password) {
            info!(%peer, id, removed = entry.key.is_none(), "a password of the network has changed");
            self.publish(mesh, now.instant);
        }
    }

    /// Records that a peer no longer publishes a password.
    pub(crate) fn handle_withdrawn(&mut self, peer: PeerName, id: &str) {
        self.table.handle_withdrawn(peer, id);
    }

    /// Forgets the passwords that a departed peer published.
    pub(crate) fn forget(&mut self, peer: PeerName) {
        self.table.forget(peer);
    }

    /// Writes the passwords into `sections` and `history`, staged edits included.
    pub(crate) fn save(&self, sections: &mut Sections, history: &mut History) {
        let mut table = PasswordTable::clone(&self.table);
        for edit in self.staged.edits() {
            // An edit that has become impossible fails when it is committed.
            let _ = edit.apply(&mut table);
        }
        sections.passwords = table.shared();
        history.passwords = table.history().clone();
    }

    /// Counts the changes of the data that [`Self::save`] writes.
    pub(crate) fn saved_changes(&self) -> u64 {
        self.table.changes() + self.staged.changes()
    }

    pub(crate) fn has_staged(&self) -> bool {
        !self.staged.is_empty()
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
        for (ticket, edit) in self.staged.take_written() {
            let result = outcome.clone().and_then(|()| edit.commit(&mut self.table));
            if let Some(ticket) = ticket {
                committed.push((ticket, result.map(|()| None)));
            }
        }
        committed
    }

    /// Fails the commands that have waited too long for the disk.
    pub(crate) fn handle_timeout(&mut self, now: Now) -> Vec<Committed> {
        self.staged.handle_timeout(now)
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.staged.poll_timeout()
    }

    /// Returns the valid passwords, each with the number of reachable hosts that accept it.
    pub(crate) fn list(&self, mesh: &Mesh) -> api::Passwords {
        let reachable = mesh.reachable();
        let mut passwords = Vec::new();
        for (id, password) in self.table.all().iter().filter(|(_, password)| password.key.is_some()) {
            // A peer that publishes no passwords knows only the one that the network was launched with.
            let is_original = password.since == 0;
            let accepting =
                reachable.iter().filter(|peer| self.table.is_accepted_by(**peer, id).unwrap_or(is_original));
            passwords.push(api::PasswordInfo {
                id: id.clone(),
                since: if is_original { None } else { Some(password.since) },
                hosts: 1 + accepting.count(),
            });
        }
        api::Passwords { passwords, hosts: 1 + reachable.len() }
    }
}

/// Fails unless the network admits hosts by a password, which a revocation by a new password requires.
pub(crate) fn ensure_revocable(admission: Admission) -> Result<(), Failure> {
    match admission {
        Admission::Password => Ok(()),
        Admission::Certificates => Err(has_certificates()),
        Admission::Pairing => Err(Failure::bad("this network has no certificates yet, which a revocation needs").hint(
            "run `weft admin init` first, with --force if the host is down; that alone excludes a host that is down",
        )),
    }
}

fn has_certificates() -> Failure {
    Failure::bad("this network has certificates, and no password admits a host")
        .hint("`weft invite` adds a host, and `weft host revoke HOST` revokes one")
}

fn publish(passwords: &PasswordTable, mesh: &mut Mesh, now: Instant) {
    let keys = passwords.keys();
    // Without any, the router's keys are those of pairing or of certificates.
    if !keys.is_empty() {
        mesh.router.set_passwords(keys);
    }
    mesh.withdraw_where(|topic| matches!(topic, Topic::Password(id) if !passwords.knows(id)), now);
    for (id, PasswordState { key, since }) in passwords.shared() {
        let key = key.and_then(|key| SecretKey::parse(&key));
        mesh.publish(Entry::Password(id, PasswordEntry { key, since }), now);
    }
}
