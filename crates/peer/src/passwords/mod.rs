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
use weft_api::types as api;
use weft_gossip::{Entry, PasswordEntry, SecretKey, Topic};
use weft_router::Psk;
use weft_wire::PeerName;

use self::edit::PasswordEdit;
pub use self::origin::Origin;
pub(crate) use self::revocation::Membership;
use self::revocation::Rejoining;
use self::table::PasswordTable;
use crate::admission::Admission;
use crate::counted::Counted;
use crate::mesh::Mesh;
use crate::objects::Objects;
use crate::outbox::Outbox;
use crate::staging::{Committed, Staged};
use crate::state::{History, PasswordState, Sections, State};
use crate::time::horizon;
use crate::warning::Warning;
use crate::{Config, Failure, Now, Rule, Ticket};

/// The network's passwords, and the commands that are about to change them.
#[derive(Debug)]
pub(crate) struct Passwords {
    table: Counted<PasswordTable>,
    staged: Staged<PasswordEdit>,
    pub(crate) rejoining: Rejoining,
}

impl Passwords {
    /// Restores the passwords of the last run, as far as they include the one that is `given` to this run.
    pub(crate) fn new(state: &State, given: Option<&Psk>) -> Self {
        let table = PasswordTable::at_start(state.sections.passwords.clone(), state.history.passwords.clone(), given);
        Self { table: Counted::new(table), staged: Staged::new(), rejoining: Rejoining::default() }
    }

    /// Why the `given` password is no longer valid, if so.
    pub(crate) fn objection(&self, given: Option<&Psk>) -> Option<Warning> {
        self.table.objection(given)
    }

    /// The keys that let a peer in, those that most peers know first.
    pub(crate) fn keys(&self) -> Vec<Psk> {
        self.table.keys()
    }

    /// Gives the passwords to the router and to all peers.
    pub(crate) fn publish(&self, mesh: &mut Mesh, now: Instant) {
        publish(&self.table, mesh, now);
    }

    /// Stages a further password. Returns `false`, and stages nothing, if it is valid already.
    pub(crate) fn add(
        &mut self,
        ticket: Ticket,
        psk: Psk,
        origin: Origin,
        admission: Admission,
        mesh: &Mesh,
        now: Now,
    ) -> Result<bool, Failure> {
        match admission {
            Admission::Password => {}
            Admission::Certificates => return Err(has_certificates()),
            Admission::Open => {
                return Err(Failure::bad("this network has no password")
                    .hint("stop weft on all hosts, and launch them with one"));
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

    /// Borrows all that a revocation or a rejoin acts on.
    pub(crate) fn membership<'a>(
        &'a mut self,
        mesh: &'a mut Mesh,
        objects: &'a mut Objects,
        outbox: &'a mut Outbox,
        config: &Config,
        now: Now,
    ) -> Membership<'a> {
        Membership {
            mesh,
            objects,
            outbox,
            passwords: &mut self.table,
            rejoining: &mut self.rejoining,
            disconnects: config.keeps(Rule::DisconnectFirst),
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
        if entry.since <= horizon(now.unix_seconds()) && self.table.handle_published(peer, id, password) {
            info!(%peer, id, removed = entry.key.is_none(), "a password of the network has changed");
            self.publish(mesh, now.instant);
        }
    }

    /// A peer has withdrawn a password.
    pub(crate) fn handle_withdrawn(&mut self, peer: PeerName, id: &str) {
        self.table.handle_withdrawn(peer, id);
    }

    /// A peer is gone.
    pub(crate) fn forget(&mut self, peer: PeerName) {
        self.table.forget(peer);
    }

    /// Fills in what is to be saved, staged edits included.
    pub(crate) fn save(&self, sections: &mut Sections, history: &mut History) {
        let mut table = PasswordTable::clone(&self.table);
        for edit in self.staged.edits() {
            // An edit that has become impossible fails when it is committed.
            let _ = edit.apply(&mut table);
        }
        sections.passwords = table.shared();
        history.passwords = table.history().clone();
    }

    /// Counts the changes of what [`Self::save`] writes.
    pub(crate) fn saved_changes(&self) -> u64 {
        self.table.changes() + self.staged.changes()
    }

    pub(crate) fn has_staged(&self) -> bool {
        !self.staged.is_empty()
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
        for (ticket, edit) in self.staged.take_written() {
            let result = outcome.clone().and_then(|()| edit.commit(&mut self.table));
            committed.extend(ticket.map(|ticket| (ticket, result.map(|()| None))));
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

    /// The valid passwords, and how many of the hosts within reach accept each.
    pub(crate) fn list(&self, mesh: &Mesh) -> api::Passwords {
        let reachable = mesh.reachable();
        let info = |(id, password): (&String, &PasswordState)| {
            // A peer that never heard of another password was launched with the first.
            let accepts = |peer: &&PeerName| self.table.is_accepted_by(**peer, id).unwrap_or(password.since == 0);
            api::PasswordInfo {
                id: id.clone(),
                since: (password.since > 0).then_some(password.since),
                hosts: 1 + reachable.iter().filter(accepts).count(),
            }
        };
        api::Passwords {
            passwords: self.table.all().iter().filter(|(_, password)| password.key.is_some()).map(info).collect(),
            hosts: 1 + reachable.len(),
        }
    }
}

/// Refuses to revoke hosts by a new password where none admits them.
pub(crate) fn ensure_revocable(admission: Admission) -> Result<(), Failure> {
    match admission {
        Admission::Password => Ok(()),
        Admission::Certificates => Err(has_certificates()),
        Admission::Open => Err(Failure::bad("this network has no password: whoever reaches a host can join it")
            .hint("stop weft on all hosts, and launch those that are to stay with one")),
    }
}

fn has_certificates() -> Failure {
    Failure::bad("this network has certificates, and no password admits a host")
        .hint("`weft invite` adds a host, and `weft host revoke HOST` shuts one out")
}

fn publish(passwords: &PasswordTable, mesh: &mut Mesh, now: Instant) {
    let keys = passwords.keys();
    // Without any, the router would let everybody in.
    if !keys.is_empty() {
        mesh.router.set_passwords(keys);
    }
    mesh.withdraw_where(|topic| matches!(topic, Topic::Password(id) if !passwords.knows(id)), now);
    for (id, PasswordState { key, since }) in passwords.shared() {
        let key = key.and_then(|key| SecretKey::parse(&key));
        mesh.publish(Entry::Password(id, PasswordEntry { key, since }), now);
    }
}
