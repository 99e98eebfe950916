//! The chapters in which hosts come, change and go.

use weft_api::roster::HostRole;
use weft_peer::{Cancellation, EPHEMERAL_TIMEOUT, Verdict};

use super::{PERMANENT, Year, settings};
use crate::chaos::cut_off;

impl Year {
    pub(super) fn invite(&mut self) {
        let admin = self.any_admin();
        if self.roles.len() >= 4 {
            self.begin_absence(&[admin, self.holder]);
        }
        let token = self.world.invite(admin, false);
        self.join(admin, &token, HostRole::Member);
        self.world.count_event("hosts invited");
    }

    /// Boots a copy of a member's disk on another machine, until `weft join` gives that machine a key of its own.
    pub(super) fn clone_a_host(&mut self) {
        let original = self.find_host(|_, role| role == HostRole::Member);
        let machine = self.install(false);
        let (Some(original), Some(n)) = (original, machine) else {
            return;
        };
        self.world.count_fault("cloned");
        let mut copy = self.world.peers[original].copy(settings(n));
        copy.run = self.world.peers[n].run;
        copy.clock = self.world.peers[n].clock;
        self.world.peers[n] = copy;
        self.world.boot(n);
        self.world.run_secs(15);
        self.invite();
    }

    /// Restores a backup of a host's disk that may be months old. `weft join` updates its keys, in case they were
    /// recovered since.
    pub(super) fn restore_a_backup(&mut self) {
        let backups = self.backups.clone();
        let holder = self.holder;
        let Some(n) = self.find_host(|n, _| n != holder && backups.contains_key(&n)) else {
            return;
        };
        self.world.count_fault("old disk put back");
        self.world.kill(n, true);
        self.world.model.forget_peer(n);
        self.world.peers[n].disk = backups[&n].clone();

        let token = self.world.invite(holder, false);
        let mut trust = self.world.peers[n].trust().clone();
        let verdict = self.world.request_admission(n, holder, &token, Some(&trust.certificate));
        let Ok(Verdict::Admitted(joined)) = verdict else {
            panic!("n{n} is restored, and gets the verdict {verdict:?} {}", self.world.replay_hint());
        };
        trust.set_keys(joined.trust.network_keys);
        if trust.network_key.is_some() {
            self.roles.insert(n, HostRole::Admin);
        }
        self.world.peers[n].save_trust(trust);
        self.world.start(n);
    }

    /// Runs `weft reset` on a random host. If that host holds the network key, the key first moves to another one.
    pub(super) fn retire(&mut self) {
        let n = self.any_host(|_, _| true);
        if n == self.holder {
            let next = self.any_host(|other, _| other != n);
            self.move_the_key(next);
            self.check();
        }
        self.begin_absence(&[n, self.holder]);
        // A recipient of the host's addresses that is cut off would never learn of them.
        self.wait_until_absence_is_noticed();
        self.world.run_command(n, |peer, now| peer.prepare_reset(now));
        // Published ports want an address for as long as the router runs.
        self.world.run_secs(5);
        let owners = self.world.peers[n].up().ipam().iter().flat_map(|pool| pool.status().owners);
        let has_share = owners.filter(|owner| owner.addresses > 0).any(|owner| owner.peer == self.peer_name(n));
        assert!(!has_share, "a reset leaves addresses to n{n} {}", self.world.replay_hint());
        self.world.run_command(n, |peer, now| peer.depart(now));
        let has_departed = self.world.peers[n].up().status().has_departed();
        assert!(has_departed, "no admin has ended the certificate of n{n} {}", self.world.replay_hint());
        self.world.leave(n);
        self.end(n);
        self.world.count_event("hosts retired");
    }

    /// Revokes a running host, and sometimes lifts the revocation again.
    pub(super) fn revoke(&mut self) {
        let holder = self.holder;
        let n = self.any_host(|n, _| n != holder);
        if self.holds_key(n) {
            return;
        }
        let admin = if self.roles[&n] == HostRole::Admin { holder } else { self.any_admin() };
        self.begin_absence(&[n, admin, holder]);
        let hosts = [self.id(n)];
        // The command is repeated, as configuration management does.
        for _ in 0..2 {
            self.world.run_command(admin, |peer, now| peer.revoke_hosts(&hosts, now));
        }
        if self.world.chance(700) {
            self.remove_revoked(n, admin);
            return;
        }
        self.world.run_secs(5);
        self.world.run_command(holder, |peer, now| peer.lift_revocation(&hosts[0], now));
        self.roles.insert(n, HostRole::Member);
        self.world.count_event("revocations lifted");
    }

    /// Cancels a leaked reusable token and revokes its hosts, while an admin that is cut off admits one more host by
    /// it.
    pub(super) fn leak_a_token(&mut self) {
        let holder = self.holder;
        let token = self.world.invite(holder, true);
        let mut intruders = Vec::from_iter(self.join(holder, &token, HostRole::Member));
        self.check();

        let other = self.find_host(|n, role| n != holder && role == HostRole::Admin);
        if let Some(other) = other {
            cut_off(&mut self.world, other);
        }
        let id = token.id().to_string();
        self.world.run_command(holder, |peer, now| peer.cancel_invitation(&id, Cancellation::RevokeHosts, now));
        if let Some((other, n)) = other.zip(self.install(false)) {
            self.world.net.cut.retain(|pair| *pair != (n, other) && *pair != (other, n));
            self.world.net.cut.extend((0..PERMANENT).filter(|to| *to != other).flat_map(|to| [(n, to), (to, n)]));
            intruders.extend(self.join(other, &token, HostRole::Member));
            self.world.run_secs(5);
        }

        self.world.net.heal();
        for n in intruders {
            self.remove_revoked(n, holder);
        }
        self.world.count_event("tokens revoked");
    }

    /// Adds a group of ephemeral hosts, perhaps cuts one off or rotates the key, and then lets them vanish or resets
    /// them.
    pub(super) fn scale(&mut self) {
        let admin = self.any_admin();
        let token = self.world.invite_for(admin, 86_400, true, true);
        let size = 1 + self.world.random(4);
        let group: Vec<usize> = (0..size).filter_map(|_| self.join(admin, &token, HostRole::Ephemeral)).collect();
        self.check();
        self.world.run_secs(30);
        match self.world.random(4) {
            0 => {
                self.world.count_fault("cut off for long");
                cut_off(&mut self.world, group[0]);
                self.world.run(EPHEMERAL_TIMEOUT * 4 / 3);
                self.world.net.heal();
                // The host's router applies again by itself in this state.
                assert!(self.world.peers[group[0]].up().status().may_be_unlisted());
                self.world.request_admission(group[0], admin, &token, None).unwrap();
            }
            1 => self.rotate(),
            _ => {}
        }
        self.end_absence();
        self.check();

        for n in group {
            if self.world.chance(300) {
                self.world.run_command(n, |peer, now| peer.prepare_reset(now));
                self.world.run_command(n, |peer, now| peer.depart(now));
                self.world.leave(n);
            }
            self.world.kill(n, true);
            self.end(n);
        }
        self.check_that_addresses_come();
        self.world.run(EPHEMERAL_TIMEOUT);
        self.world.count_event("groups scaled in");
    }

    /// Makes a member an admin, which then applies a policy, or makes an admin a member again.
    pub(super) fn change_admins(&mut self) {
        let holder = self.holder;
        let n = self.any_host(|n, _| n != holder);
        let host = self.id(n);
        if self.roles[&n] == HostRole::Member {
            self.begin_absence(&[holder]);
            self.world.run_command(holder, |peer, now| peer.add_admin(&host, now));
            self.roles.insert(n, HostRole::Admin);
            self.end_absence();
            self.check();
            self.apply_policy(n);
            self.world.count_event("admins made");
        } else if !self.holds_key(n) {
            self.begin_absence(&[holder]);
            self.world.run_command(holder, |peer, now| peer.remove_admin(&host, now));
            self.roles.insert(n, HostRole::Member);
            self.world.count_event("admins made members");
        }
    }

    /// Takes over the addresses of a revoked host once it is unreachable, as `weft host revoke` does.
    pub(super) fn remove_revoked(&mut self, n: usize, admin: usize) {
        let name = self.world.peers[n].name;
        self.world.run_until("the network admits a host that has ended no more", |world| {
            let up = world.peers[admin].up();
            let is_revoked = up.status().trust(world.now_at(admin)).revoked.iter().any(|host| host.name == name);
            is_revoked && !up.mesh().reachable().contains(&name)
        });
        self.world.run_command(admin, |peer, now| peer.remove_peer(&name.to_string(), now));
        self.end(n);
        self.world.count_event("hosts revoked");
    }

    fn wait_until_absence_is_noticed(&mut self) {
        let Some(absent) = self.absent else {
            return;
        };
        let name = self.world.peers[absent].name;
        self.world.run_until("a host is missed", |world| {
            world.peers.iter().filter_map(|peer| peer.up.as_ref()).all(|up| !up.mesh().reachable().contains(&name))
        });
    }
}
