//! The network's passwords, and their rotation.
//!
//! ```text
//!            weft password add             weft password remove
//!   one ─────────────────────▶ two, either lets a peer in ─────────────────────▶ one
//! ```
//!
//! Every peer publishes and saves all of them, so that a host that was offline can rejoin with either. Nothing is published
//! or saved if there has only ever been one. `table` merges them, and `handover` decides whether one may be added.

mod handover;
pub(crate) mod table;

use std::time::Instant;

use tracing::info;
use weft_api::types as api;
use weft_gossip::{Entry, PasswordEntry, SecretKey, Topic};
use weft_router::Reason;
use weft_router::{PasswordId, Psk};
use weft_wire::PeerName;

pub use self::handover::Origin;
use self::handover::Surroundings;
use self::table::MAX_PASSWORDS;
pub(crate) use self::table::Passwords;
use crate::mesh::Mesh;
use crate::state::PasswordState;
use crate::time::horizon;
use crate::{Failure, Now};

/// A change of the passwords, with its time in Unix seconds.
#[derive(Debug)]
pub(crate) enum PasswordEdit {
    Add(Psk, u64),
    Remove(String, u64),
}

impl PasswordEdit {
    /// Adds a password that peers may connect with; `None` if they may already.
    pub(crate) fn add(
        passwords: &Passwords,
        psk: Psk,
        origin: Origin,
        mesh: &Mesh,
        now: Now,
    ) -> Result<Option<Self>, Failure> {
        let id = psk.id().to_string();
        if passwords.is_live(&id) {
            return Ok(None);
        }
        let objection = handover::objection(origin, surroundings(passwords, mesh));
        if let Some(why) = objection.filter(|_| !passwords.knows(&id)) {
            let error = format!("{why}: adding the password could hand it to a revoked host");
            return Err(Failure::taken(error).hint(
                "to bring a host back, stop weft there and launch it with the network's password; to replace the password, let `weft password add` make the new one",
            ));
        }
        let edit = Self::Add(psk, now.unix_seconds());
        edit.apply(&mut passwords.clone())?;
        Ok(Some(edit))
    }

    /// Removes a password. Unless forced, fails and lists the peers that know no other one.
    pub(crate) fn remove(passwords: &Passwords, id: &str, force: bool, mesh: &Mesh, now: Now) -> Result<Self, Failure> {
        let Some(id) = PasswordId::parse(id).map(|id| id.to_string()).filter(|id| passwords.is_live(id)) else {
            return Err(Failure::missing(format!("there is no password {id}"))
                .hint("`weft password list` lists the existing ones"));
        };
        let knows_another = |peer: &PeerName| {
            passwords.live().any(|other| *other != id && passwords.is_accepted_by(*peer, other) == Some(true))
        };
        let left_out = mesh.display_names(mesh.reachable().into_iter().filter(|peer| !knows_another(peer)));
        let edit = Self::Remove(id, now.unix_seconds());
        edit.apply(&mut passwords.clone())?;
        if !force && !left_out.is_empty() {
            let error = format!("these hosts know no other password yet: {}", left_out.join(", "));
            return Err(Failure::taken(error).hint(
                "wait a moment, or upgrade them; with --force they are left out until they are launched with another one",
            ));
        }
        Ok(edit)
    }

    /// Changes a table, which may have changed since the edit was made.
    pub(super) fn apply(&self, passwords: &mut Passwords) -> Result<(), Failure> {
        match self {
            Self::Add(psk, _) if passwords.is_live(&psk.id().to_string()) => Ok(()),
            Self::Add(psk, _) if passwords.knows(&psk.id().to_string()) => {
                Err(Failure::taken("this password was removed, and does not come back")
                    .hint("take another one: `weft password add` makes it"))
            }
            Self::Add(psk, now) => passwords.add(psk, *now).then_some(()).ok_or_else(|| {
                Failure::taken(format!("there are {MAX_PASSWORDS} passwords already"))
                    .hint("`weft password list` shows them: remove those that nobody needs")
            }),
            Self::Remove(id, _) if passwords.live().eq([id]) => {
                Err(Failure::taken("it is the only one").hint("add the new one first: `weft password add`"))
            }
            Self::Remove(id, now) => {
                passwords.remove(id, *now);
                Ok(())
            }
        }
    }

    pub(super) fn commit(self, passwords: &mut Passwords) -> Result<(), Failure> {
        self.apply(passwords)?;
        match self {
            Self::Add(psk, _) => info!(id = %psk.id(), "a password was added"),
            Self::Remove(id, _) => info!(%id, "a password was removed"),
        }
        Ok(())
    }
}

fn surroundings(passwords: &Passwords, mesh: &Mesh) -> Surroundings {
    let mut reached = mesh.reachable();
    reached.insert(mesh.name());
    let connections = mesh.router().connections();
    let has_wrong_password = |outbound| {
        let connections = connections.iter().filter(|connection| connection.outbound == outbound);
        connections.filter_map(|connection| connection.reason.as_ref()).any(Reason::suggests_wrong_password)
    };
    Surroundings {
        reached: reached.len(),
        missing: mesh.address_owners().difference(&reached).count(),
        is_refused: has_wrong_password(true),
        is_refusing: has_wrong_password(false),
        has_removed: passwords.live().count() < passwords.all().len(),
    }
}

/// Merges a password that another peer publishes; returns whether anything changed.
pub(crate) fn handle_published(
    passwords: &mut Passwords,
    peer: PeerName,
    id: &str,
    entry: &PasswordEntry,
    now: Now,
) -> bool {
    let password = PasswordState { key: entry.key.as_ref().map(|key| key.as_str().to_owned()), since: entry.since };
    let has_changed = entry.since <= horizon(now.unix_seconds()) && passwords.handle_published(peer, id, password);
    if has_changed {
        info!(%peer, id, removed = entry.key.is_none(), "a password of the network has changed");
    }
    has_changed
}

/// Gives the passwords to the router and to all peers.
pub(crate) fn publish(passwords: &Passwords, mesh: &mut Mesh, now: Instant) {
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

/// The valid passwords, and how many of the hosts within reach accept each.
pub(crate) fn list(passwords: &Passwords, mesh: &Mesh) -> api::Passwords {
    let reachable = mesh.reachable();
    let info = |(id, password): (&String, &PasswordState)| {
        // A peer that never heard of another password was launched with the first.
        let accepts = |peer: &&PeerName| passwords.is_accepted_by(**peer, id).unwrap_or(password.since == 0);
        api::PasswordInfo {
            id: id.clone(),
            since: (password.since > 0).then_some(password.since),
            hosts: 1 + reachable.iter().filter(accepts).count(),
        }
    };
    api::Passwords {
        passwords: passwords.all().iter().filter(|(_, password)| password.key.is_some()).map(info).collect(),
        hosts: 1 + reachable.len(),
    }
}
