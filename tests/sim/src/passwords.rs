//! Operators add and remove passwords, and revoke hosts.
//!
//! * Once all is quiet, connected peers accept the same passwords, and none that was removed or refused.
//! * A revoked host never has a password of those that stay.
//!
//! Hosts that cannot reach each other and have no password in common stay apart, as the manual says. So the operator keeps
//! an *anchor*, which every host has on its disk, and removes only the others.

use std::collections::BTreeSet;

use weft_peer::Origin;
use weft_router::Psk;
use weft_wire::PeerName;

use crate::commands::Request;
use crate::disk::Disk;
use crate::objects::Outcome;
use crate::world::World;

/// Fewer than peers remember: a host that is launched with one that it has forgotten leaves the network.
const MAX_PASSWORDS: usize = 20;

/// All passwords that the operator has made.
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
    /// Its removal was asked for.
    is_doomed: bool,
    /// The host that has confirmed its removal.
    removed_by: Option<PeerName>,
}

#[derive(Debug)]
struct Revocation {
    host: usize,
    /// The number of its password; the revoked host must not get that or any later one.
    password: usize,
    /// Whether the revoking host could tell the others what the network had. If not, they keep what they have.
    has_snapshot: bool,
    is_confirmed: bool,
}

impl Keyring {
    /// What a new host is launched with.
    pub(crate) fn anchor(&self) -> Option<Psk> {
        self.passwords.get(self.anchor).map(|password| password.psk.clone())
    }

    /// Whether a host is revoked, and none of its changes may count any more.
    pub(crate) fn is_shut_out(&self, n: usize) -> bool {
        self.revocation.as_ref().is_some_and(|revocation| revocation.host == n && revocation.has_snapshot)
    }

    /// Whether a disk knows of a password: at all, or as removed.
    pub(crate) fn is_on(&self, disk: &Disk, number: usize, as_removed: bool) -> bool {
        let saved = disk.sections.passwords.get(&self.passwords[number].id);
        saved.is_some_and(|saved| !as_removed || saved.key.is_none())
    }
}

impl World {
    /// Makes a password; its number. The first one is the network's.
    pub(crate) fn make_password(&mut self) -> usize {
        let psk = Psk::from_bytes(self.seed_bytes().into());
        let passwords = &mut self.model.keyring.passwords;
        passwords.push(Password {
            id: psk.id().to_string(),
            psk,
            is_refused: false,
            is_doomed: false,
            removed_by: None,
        });
        passwords.len() - 1
    }

    /// Takes a step of a rotation on a host, if the network has a password.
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
            let (number, force) = (others[self.pick(others.len())], self.chance(500));
            self.remove_password(n, number, force);
        }
    }

    pub(crate) fn add_password(&mut self, n: usize) {
        if self.model.keyring.passwords.len() < MAX_PASSWORDS {
            let number = self.make_password();
            let psk = self.model.keyring.passwords[number].psk.clone();
            self.command(n, Request::AddPassword(number), |peer, now| peer.add_password(psk, Origin::Generated, now));
        }
    }

    fn remove_password(&mut self, n: usize, number: usize, force: bool) {
        let password = &mut self.model.keyring.passwords[number];
        password.is_doomed = true;
        let id = password.id.clone();
        self.command(n, Request::RemovePassword(number), |peer, now| peer.remove_password(&id, force, now));
    }

    /// Moves the anchor to the latest password that can be one.
    fn move_anchor(&mut self) {
        let keyring = &self.model.keyring;
        let is_everywhere = |number: usize| (0..self.peers.len()).all(|n| self.starts_with(n, number));
        let latest = (0..keyring.passwords.len())
            .rfind(|number| !keyring.passwords[*number].is_doomed && is_everywhere(*number));
        self.model.keyring.anchor = latest.unwrap_or(keyring.anchor);
    }

    /// Whether a host would accept a password after a restart.
    fn starts_with(&self, n: usize, number: usize) -> bool {
        let (peer, id) = (&self.peers[n], &self.model.keyring.passwords[number].id);
        let given = peer.settings.psk.as_ref().unwrap().id().to_string();
        let saved = &peer.disk.sections.passwords;
        if saved.contains_key(&given) { saved.get(id).is_some_and(|saved| saved.key.is_some()) } else { given == *id }
    }

    /// The numbers of the passwords that a peer accepts.
    fn accepted(&self, n: usize) -> Vec<usize> {
        let (all, valid) = (&self.model.keyring.passwords, self.peers[n].up().status().passwords().passwords);
        (0..all.len()).filter(|number| valid.iter().any(|one| one.id == all[*number].id)).collect()
    }

    /// In a network that is quiet, different hosts remove all its passwords at the same moment. One must remain. Nothing
    /// else goes wrong meanwhile: two hosts that lose each other now have none in common.
    pub(crate) fn remove_all_passwords(&mut self) {
        let (all, first) = (self.accepted(0), self.pick(self.peers.len()));
        if all.len() > 1 {
            self.sight("passwords removed at the same moment");
        }
        for (place, number) in all.iter().enumerate() {
            self.remove_password((first + place) % self.peers.len(), *number, true);
        }
        self.run_secs(10);
        // The removal of the one that remains was confirmed too.
        let remaining = *self.accepted(0).first().expect("no password remains");
        self.model.keyring.passwords[remaining].removed_by = None;
        self.model.keyring.anchor = remaining;
        self.wait_for_quiet();
    }

    /// Host `n` revokes another; returns whether it has taken the command.
    pub(crate) fn revoke(&mut self, n: usize, host: usize) -> bool {
        let Some(up) = &self.peers[n].up else {
            return false;
        };
        let has_snapshot = up.router().own_links().values().any(|link| link.established);
        let (password, names) = (self.make_password(), [self.peers[host].name.to_string()]);
        let psk = self.model.keyring.passwords[password].psk.clone();
        self.model.keyring.revocation = Some(Revocation { host, password, has_snapshot, is_confirmed: false });
        let is_taken =
            self.command(n, Request::Revoke(password), |peer, now| peer.revoke(&names, &psk, false, now)).is_some();
        if !is_taken {
            self.model.keyring.revocation = None;
        }
        is_taken
    }

    /// Launches all hosts with the revocation's password that have missed it.
    pub(crate) fn bring_back(&mut self) {
        let revocation = self.model.keyring.revocation.as_mut().unwrap();
        let (host, password) = (revocation.host, revocation.password);
        // If its host crashed before it replied, no disk may have it, and then there was none.
        if !revocation.is_confirmed {
            revocation.has_snapshot = false;
            self.model
                .changes
                .iter_mut()
                .filter(|change| change.author == self.peers[host].name)
                .for_each(|change| change.is_foreign = false);
        }
        self.model.keyring.anchor = password;
        self.peers[host].settings.network = 1;
        for n in (0..self.peers.len()).filter(|n| *n != host) {
            if !self.starts_with(n, password) {
                self.sight("hosts launched with a revocation's password");
                self.kill(n, false);
                self.peers[n].settings.psk = self.model.keyring.anchor();
                self.start(n);
            }
        }
    }

    /// The revoked host is set up anew, as a member.
    pub(crate) fn reinstall_revoked(&mut self) {
        let host = self.model.keyring.revocation.take().unwrap().host;
        self.peers[host].settings.network = 0;
        self.lose_disk(host);
        self.start(host);
    }

    pub(crate) fn note_password(&mut self, n: usize, request: &Request, outcome: Outcome) {
        let keyring = &mut self.model.keyring;
        match (request, outcome) {
            (Request::AddPassword(number) | Request::Revoke(number), Outcome::NothingChanged) => {
                keyring.passwords[*number].is_refused = true
            }
            (Request::AddPassword(_), Outcome::Done) => self.sight("passwords added"),
            (Request::RemovePassword(number), Outcome::Done) => {
                keyring.passwords[*number].removed_by = Some(self.peers[n].name);
                self.sight("passwords removed");
            }
            (Request::Revoke(_), Outcome::Done) => {
                keyring.revocation.iter_mut().for_each(|revocation| revocation.is_confirmed = true);
                self.sight("hosts revoked");
            }
            _ => {}
        }
    }

    /// What must be true of a peer's passwords at any moment.
    pub(crate) fn check_revoked(&self, n: usize) {
        let Some(revocation) = self.model.keyring.revocation.as_ref().filter(|revocation| revocation.host == n) else {
            return;
        };
        self.model.checked(1);
        assert!(
            self.accepted(n).iter().all(|number| *number < revocation.password),
            "n{n} is revoked and has received the new password {}",
            self.replay()
        );
    }

    pub(crate) fn lacks_passwords(&self, a: usize, group: &BTreeSet<usize>) -> Option<String> {
        let (all, first) = (&self.model.keyring.passwords, *group.first()?);
        all.first().filter(|_| !self.peers[a].up().requires_certificates())?;
        let (ours, theirs) = (self.accepted(a), self.accepted(first));
        if ours.is_empty() || ours != theirs {
            return Some(format!("accepts the passwords {ours:?}, and n{first} {theirs:?}"));
        }
        let is_here = |name: PeerName| group.iter().any(|n| self.peers[*n].name == name);
        let wrong =
            ours.iter().find(|number| all[**number].is_refused || all[**number].removed_by.is_some_and(is_here));
        let unsaved = ours.iter().find(|number| !self.starts_with(a, **number));
        wrong
            .map(|number| format!("accepts the password {number}, which was removed or refused"))
            .or_else(|| unsaved.map(|number| format!("has not saved the password {number}")))
    }
}
