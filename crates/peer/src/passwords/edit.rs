//! The changes of the passwords that an operator asks for, and when they are refused.

use tracing::info;
use weft_router::{PasswordId, Psk, Reason};
use weft_wire::PeerName;

use super::origin::{self, Origin, Surroundings};
use super::table::{MAX_PASSWORDS, PasswordTable};
use crate::mesh::Mesh;
use crate::{Failure, Now};

/// A change of the passwords, with its time in Unix seconds.
#[derive(Debug)]
pub(super) enum PasswordEdit {
    Add(Psk, u64),
    Remove(String, u64),
}

impl PasswordEdit {
    /// Adds a password that peers may connect with; `None` if they may already.
    pub(super) fn add(
        passwords: &PasswordTable,
        psk: Psk,
        origin: Origin,
        mesh: &Mesh,
        now: Now,
    ) -> Result<Option<Self>, Failure> {
        let id = psk.id().to_string();
        if passwords.is_live(&id) {
            return Ok(None);
        }
        let objection = origin::objection(origin, surroundings(passwords, mesh));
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
    pub(super) fn remove(
        passwords: &PasswordTable,
        id: &str,
        force: bool,
        mesh: &Mesh,
        now: Now,
    ) -> Result<Self, Failure> {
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
    pub(super) fn apply(&self, passwords: &mut PasswordTable) -> Result<(), Failure> {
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

    pub(super) fn commit(self, passwords: &mut PasswordTable) -> Result<(), Failure> {
        self.apply(passwords)?;
        match self {
            Self::Add(psk, _) => info!(id = %psk.id(), "a password was added"),
            Self::Remove(id, _) => info!(%id, "a password was removed"),
        }
        Ok(())
    }
}

fn surroundings(passwords: &PasswordTable, mesh: &Mesh) -> Surroundings {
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
