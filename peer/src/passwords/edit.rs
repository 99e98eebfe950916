//! The changes of the passwords that an operator asks for, and when they are refused.

use tracing::info;
use weft_router::{PasswordId, Psk, Reason};

use super::origin::{self, NetworkView, PasswordOrigin};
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
    /// Returns the edit that adds a password; `None` if the password is valid already.
    pub(super) fn add(
        passwords: &PasswordTable,
        psk: Psk,
        origin: PasswordOrigin,
        mesh: &Mesh,
        now: Now,
    ) -> Result<Option<Self>, Failure> {
        let id = psk.id().to_string();
        if passwords.is_live(&id) {
            return Ok(None);
        }
        let refusal =
            if passwords.knows(&id) { None } else { origin::refusal_reason(origin, network_view(passwords, mesh)) };
        if let Some(why) = refusal {
            let error = format!("{why}: adding the password could hand it to a revoked host");
            return Err(Failure::taken(error).hint(
                "to bring a host back, stop weft there and launch it with the network's password; to replace the password, let `weft password add` generate the new one",
            ));
        }
        let edit = Self::Add(psk, now.unix_seconds());
        edit.apply(&mut passwords.clone())?;
        Ok(Some(edit))
    }

    /// Returns the edit that removes a password. Unless forced, fails and lists the peers that know no other one.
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
        let without_another = mesh.reachable().into_iter().filter(|peer| {
            !passwords.live().any(|other| *other != id && passwords.is_accepted_by(*peer, other) == Some(true))
        });
        let left_out = mesh.display_names(without_another);
        let edit = Self::Remove(id, now.unix_seconds());
        edit.apply(&mut passwords.clone())?;
        if !force && !left_out.is_empty() {
            let error = format!("these hosts know no other password yet: {}", left_out.join(", "));
            return Err(Failure::taken(error)
                .hint("wait a moment; with --force they are left out until they are launched with another one"));
        }
        Ok(edit)
    }

    /// Applies the edit to a table. This can fail even for a checked edit, since the table may have changed meanwhile.
    pub(super) fn apply(&self, passwords: &mut PasswordTable) -> Result<(), Failure> {
        match self {
            Self::Add(psk, _) if passwords.is_live(&psk.id().to_string()) => Ok(()),
            Self::Add(psk, _) if passwords.knows(&psk.id().to_string()) => {
                Err(Failure::taken("this password was removed, and does not come back")
                    .hint("use another one: `weft password add` generates it"))
            }
            Self::Add(psk, now) => {
                if !passwords.add(psk, *now) {
                    return Err(Failure::taken(format!("there are {MAX_PASSWORDS} passwords already"))
                        .hint("`weft password list` shows them: remove those that nobody needs"));
                }
                Ok(())
            }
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

fn network_view(passwords: &PasswordTable, mesh: &Mesh) -> NetworkView {
    let mut reachable = mesh.reachable();
    reachable.insert(mesh.name());
    let connections = mesh.router().connections();
    let has_wrong_password = |outbound| {
        connections
            .iter()
            .filter(|connection| connection.outbound == outbound)
            .filter_map(|connection| connection.reason.as_ref())
            .any(Reason::suggests_wrong_password)
    };
    NetworkView {
        reachable: reachable.len(),
        unreachable: mesh.address_owners().difference(&reachable).count(),
        is_refused: has_wrong_password(true),
        is_refusing: has_wrong_password(false),
        has_removed: passwords.live().count() < passwords.all().len(),
    }
}
