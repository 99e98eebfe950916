//! Operators add and remove passwords, and revoke hosts.
//!
//! * Once all is quiet, connected peers accept the same passwords, and none that was removed or refused.
//! * A revoked host never gets a password of the hosts that stay.
//!
//! Hosts that cannot reach each other and have no password in common stay apart, as the manual says. So the operator
//! keeps an *anchor*, which every host has on its disk, and removes only the others.

use std::collections::BTreeSet;

use weft_peer::PasswordOrigin;
use weft_router::Psk;
use weft_wire::PeerName;

use crate::commands::Request;
use crate::disk::Disk;
use crate::objects::CommandOutcome;
use crate::world::World;

/// The most passwords of a run. Peers remember more: a host that is launched with one that it has forgotten leaves the
/// network.
const MAX_PASSWORDS: usize = 20;

/// All passwords that the operator has created.
#[derive(Debug, Default)]
pub(crate) struct Keyring {
    passwords: Vec<Password>,
    anchor: usize,
    revocation: Option<Revocation>,
}

#[derive(Debug)]
struct Password {
    psk: Psk,
    id: String,
    is_refused: bool,
    /// True if the operator has requested the password's removal.
    is_removal_requested: bool,
    /// The host that has confirmed the password's removal.
    removed_by: Option<PeerName>,
}

#[derive(Debug)]
struct Revocation {
    host: usize,
    /// The index of the revocation's password. The revoked host must not get that or any later one.
    password: usize,
    /// True if the revoking host could send the others a snapshot of the objects. If not, they keep what they have.
    has_snapshot: bool,
    is_confirmed: bool,
}

impl Keyring {
    /// Returns the anchor password, with which new hosts are launched.
    pub(crate) fn anchor(&self) -> Option<Psk> {
        self.passwords.get(self.anchor).map(|password| password.psk.clone())
    }

    /// Returns whether a host is revoked with a snapshot, so that none of its later changes may be accepted.
    pub(crate) fn is_revoked(&self, n: usize) -> bool {
        self.revocation.as_ref().is_some_and(|revocation| revocation.host == n && revocation.has_snapshot)
    }

    /// Returns whether a disk has a record of a password; with `as_removed`, a record of its removal.
    pub(crate) fn is_on(&self, disk: &Disk, number: usize, as_removed: bool) -> bool {
        let saved = disk.sections.passwords.get(&self.passwords[number].id);
        saved.is_some_and(|saved| !as_removed || saved.key.is_none())
    }
}

impl World {
    /// Creates a password and returns its index. The first one is the network's initial password.
    pub(crate) fn create_password(&mut self) -> usize {
        let psk = Psk::from_bytes(self.seed_bytes().into());
        let passwords = &mut self.model.keyring.passwords;
        passwords.push(Password {
            id: psk.id().to_string(),
            psk,
            is_refused: false,
            is_removal_requested: false,
            removed_by: None,
        });
        passwords.len() - 1
    }

    /// Adds or removes a random password on a host, if the network uses passwords.
    pub(crate) fn change_password(&mut self, n: usize) {
        if self.model.keyring.passwords.is_empty() || self.peers[n].up.is_none() {
            return;
        }
        self.move_anchor();
        let mut others = self.accepted(n);
        others.retain(|number| *number != self.model.keyring.anchor);
        if others.is_empty() || self.chance(400) {
            self.add_password(n);
        } else {
            let number = others[self.pick(others.len())];
            let force = self.chance(500);
            self.remove_password(n, number, force);
        }
    }

    pub(crate) fn add_password(&mut self, n: usize) {
        if self.model.keyring.passwords.len() < MAX_PASSWORDS {
            let number = self.create_password();
            let psk = self.model.keyring.passwords[number].psk.clone();
            self.command(n, Request::AddPassword(number), |peer, now| {
                peer.add_password(psk, PasswordOrigin::Generated, now)
            });
        }
    }

    fn remove_password(&mut self, n: usize, number: usize, force: bool) {
        let password = &mut self.model.keyring.passwords[number];
        password.is_removal_requested = true;
        let id = password.id.clone();
        self.command(n, Request::RemovePassword(number), |peer, now| peer.remove_password(&id, force, now));
    }

    /// Moves the anchor to the latest password that every host has saved and that is not being removed.
    fn move_anchor(&mut self) {
        let keyring = &self.model.keyring;
        let latest = (0..keyring.passwords.len()).rfind(|number| {
            !keyring.passwords[*number].is_removal_requested
                && (0..self.peers.len()).all(|n| self.accepts_after_restart(n, *number))
        });
        self.model.keyring.anchor = latest.unwrap_or(keyring.anchor);
    }

    /// Returns whether a host would accept a password after a restart.
    fn accepts_after_restart(&self, n: usize, number: usize) -> bool {
        let peer = &self.peers[n];
        let id = &self.model.keyring.passwords[number].id;
        let given = peer.settings.psk.as_ref().unwrap().id().to_string();
        let saved = &peer.disk.sections.passwords;
        if saved.contains_key(&given) { saved.get(id).is_some_and(|saved| saved.key.is_some()) } else { given == *id }
    }

    /// Returns the indices of the passwords that a peer accepts.
    fn accepted(&self, n: usize) -> Vec<usize> {
        let all = &self.model.keyring.passwords;
        let valid = self.peers[n].up().status().passwords().passwords;
        (0..all.len()).filter(|number| valid.iter().any(|password| password.id == all[*number].id)).collect()
    }

    /// Removes all passwords of a quiet network at the same moment, each on another host, and checks that one remains.
    /// There must be no faults meanwhile: two hosts that lose each other now have no password in common.
    pub(crate) fn remove_all_passwords(&mut self) {
        let all = self.accepted(0);
        let first = self.pick(self.peers.len());
        if all.len() > 1 {
            self.count_event("passwords removed at the same moment");
        }
        for (offset, number) in all.iter().enumerate() {
            self.remove_password((first + offset) % self.peers.len(), *number, true);
        }
        self.run_secs(10);
        // The removal of the one that remains was confirmed too.
        let remaining = *self.accepted(0).first().expect("no password remains");
        self.model.keyring.passwords[remaining].removed_by = None;
        self.model.keyring.anchor = remaining;
        self.wait_for_quiet();
    }

    /// Revokes `host` by a command on host `n`; returns whether the command was accepted.
    pub(crate) fn revoke(&mut self, n: usize, host: usize) -> bool {
        let Some(up) = &self.peers[n].up else {
            return false;
        };
        let has_snapshot = up.router().own_links().values().any(|link| link.established);
        let password = self.create_password();
        let names = [self.peers[host].name.to_string()];
        let psk = self.model.keyring.passwords[password].psk.clone();
        self.model.keyring.revocation = Some(Revocation { host, password, has_snapshot, is_confirmed: false });
        let is_taken =
            self.command(n, Request::Revoke(password), |peer, now| peer.revoke(&names, &psk, false, now)).is_some();
        if !is_taken {
            self.model.keyring.revocation = None;
        }
        is_taken
    }

    /// Launches the hosts that have missed a revocation again, with the revocation's password.
    pub(crate) fn bring_back(&mut self) {
        let revocation = self.model.keyring.revocation.as_mut().unwrap();
        let Revocation { host, password, .. } = *revocation;
        // If the revoking host crashed before it replied, the revocation may be on no disk, and then it never happened.
        if !revocation.is_confirmed {
            revocation.has_snapshot = false;
            for change in &mut self.model.changes {
                if change.author == self.peers[host].name {
                    change.is_foreign = false;
                }
            }
        }
        self.model.keyring.anchor = password;
        self.peers[host].settings.network = 1;
        for n in (0..self.peers.len()).filter(|n| *n != host) {
            if !self.accepts_after_restart(n, password) {
                self.count_event("hosts launched with a revocation's password");
                self.kill(n, false);
                self.peers[n].settings.psk = self.model.keyring.anchor();
                self.start(n);
            }
        }
    }

    /// Reinstalls the revoked host as a new member of the network.
    pub(crate) fn reinstall_revoked(&mut self) {
        let host = self.model.keyring.revocation.take().unwrap().host;
        self.peers[host].settings.network = 0;
        self.lose_disk(host);
        self.start(host);
    }

    pub(crate) fn record_password(&mut self, n: usize, request: &Request, outcome: CommandOutcome) {
        let keyring = &mut self.model.keyring;
        match (request, outcome) {
            (Request::AddPassword(number) | Request::Revoke(number), CommandOutcome::NothingChanged) => {
                keyring.passwords[*number].is_refused = true
            }
            (Request::AddPassword(_), CommandOutcome::Done) => self.count_event("passwords added"),
            (Request::RemovePassword(number), CommandOutcome::Done) => {
                keyring.passwords[*number].removed_by = Some(self.peers[n].name);
                self.count_event("passwords removed");
            }
            (Request::Revoke(_), CommandOutcome::Done) => {
                if let Some(revocation) = &mut keyring.revocation {
                    revocation.is_confirmed = true;
                }
                self.count_event("hosts revoked");
            }
            _ => {}
        }
    }

    /// Checks that a revoked peer has neither the revocation's password nor a later one.
    pub(crate) fn check_revoked(&self, n: usize) {
        let Some(revocation) = self.model.keyring.revocation.as_ref().filter(|revocation| revocation.host == n) else {
            return;
        };
        self.model.count_checks(1);
        assert!(
            self.accepted(n).iter().all(|number| *number < revocation.password),
            "n{n} is revoked and has received the new password {}",
            self.replay_hint()
        );
    }

    /// Checks that a peer accepts the same passwords as its group, has saved them, and accepts none that was removed.
    pub(crate) fn password_problem(&self, a: usize, group: &BTreeSet<usize>) -> Option<String> {
        let all = &self.model.keyring.passwords;
        let first = *group.first()?;
        if all.is_empty() || self.peers[a].up().requires_certificates() {
            return None;
        }
        let ours = self.accepted(a);
        let theirs = self.accepted(first);
        if ours.is_empty() || ours != theirs {
            return Some(format!("accepts the passwords {ours:?}, and n{first} {theirs:?}"));
        }

        for &number in &ours {
            let password = &all[number];
            let is_removed = group.iter().any(|n| password.removed_by == Some(self.peers[*n].name));
            if password.is_refused || is_removed {
                return Some(format!("accepts the password {number}, which was removed or refused"));
            }
        }
        let unsaved = ours.iter().find(|number| !self.accepts_after_restart(a, **number))?;
        Some(format!("has not saved the password {unsaved}"))
    }
}
