//! The chapters in which the network key moves, is replaced, lost or stolen, and in which a clock is wrong.

use weft_api::roster::{HostRole, ReplaceKey};
use weft_api::trust::{Lock, Recover};

use super::Year;

impl Year {
    /// `weft admin rotate`. An admin that is cut off meanwhile changes a policy under the old key.
    pub(super) fn rotate(&mut self) {
        let holder = self.holder;
        self.begin_absence(&[holder]);
        let before = self.terminations();
        let secret = self.world.seed_bytes();
        self.world.operate_on(holder, |peer, now| peer.replace_keys(&ReplaceKey::Rotate, &secret, now));
        let is_working = |n: &usize| self.roles[n] == HostRole::Admin && self.world.peers[*n].up.is_some();
        if let Some(admin) = self.absent.filter(is_working) {
            self.apply_policy(admin);
            self.world.sight("policies applied under an old key");
        }
        self.world.run_secs(45);
        self.check_undisturbed(before);
        self.world.sight("keys rotated");
    }

    /// The key is lost, and another host makes a new one. Once all have that, a rotation ends the lost one.
    pub(super) fn lose_the_key(&mut self) {
        for n in self.roles.keys().copied().collect::<Vec<_>>() {
            self.world.operate_on(n, |peer, now| peer.lock(Lock { saved: true }, now));
        }
        self.check();
        let holder = self.any_host(|_, _| true);
        self.begin_absence(&[holder]);
        let secret = self.world.seed_bytes();
        let line = self.world.operate_on(holder, |peer, now| peer.recover(&Recover::default(), &secret, now));
        self.note_holder(holder);
        self.run_the_line(|year, n| drop(year.world.operate_on(n, |peer, now| peer.recover(&line, &secret, now))));
        self.check();
        self.rotate();
        self.world.sight("keys lost");
    }

    /// The host with the key is stolen, and goes on running. Another host replaces the key, and revokes it.
    pub(super) fn steal_the_key(&mut self) {
        let stolen = self.holder;
        let holder = self.any_host(|n, _| n != stolen);
        self.begin_absence(&[holder, stolen]);
        let secret = self.world.seed_bytes();
        let replaced = self.world.operate_on(holder, |peer, now| peer.replace_keys(&ReplaceKey::Recover, &secret, now));
        self.note_holder(holder);
        let hosts = [self.id(stolen)];
        self.world.operate_on(holder, |peer, now| peer.revoke_hosts(&hosts, now));
        self.roles.remove(&stolen);
        let line = ReplaceKey::Trust(replaced.public_key);
        self.run_the_line(|year, n| drop(year.world.operate_on(n, |peer, now| peer.replace_keys(&line, &secret, now))));
        let policy = self.world.some_policy(22).to_policy("default/of-the-thief");
        self.world.operate_on(stolen, |peer, now| peer.apply_policies(&[policy], now));
        self.remove_revoked(stolen, holder);
        self.world.sight("keys stolen");
    }

    /// An invitation expires, and then the admin boots with a clock that is back before that, or far further.
    pub(super) fn boot_with_a_wrong_clock(&mut self) {
        let admin = self.any_admin();
        let token = self.world.invite_for(admin, 20, true, false);
        let Some(n) = self.install(false) else {
            return;
        };
        self.world.fault("wrong clock");
        let has_seen_it_expire = self.world.chance(500);
        if !has_seen_it_expire {
            self.world.kill(admin, true);
        }
        self.world.run_secs(40);
        self.world.kill(admin, true);
        let late = self.world.peers[admin].clock.late;
        self.world.peers[admin].clock.late += if has_seen_it_expire { 40 } else { 1_700_000_000 };
        crate::reclaim::cut_off(&mut self.world, admin);
        self.world.start(admin);
        let joined = self.world.join(n, admin, &token);
        assert!(joined.is_err(), "n{n} has joined by an expired invitation {}", self.world.replay());
        self.world.peers[admin].clock.late = late;
    }

    /// `weft admin export` on the holder, and `weft admin unlock --keep` on another host.
    pub(super) fn move_the_key(&mut self, to: usize) {
        let key = self.world.peers[self.holder].up().export_key().unwrap();
        self.world.operate_on(to, |peer, now| peer.unlock(&key, now));
        self.note_holder(to);
    }

    pub(super) fn holds_key(&self, n: usize) -> bool {
        self.world.peers[n].trust().network_key.is_some()
    }

    fn note_holder(&mut self, n: usize) {
        self.holder = n;
        self.roles.insert(n, HostRole::Admin);
    }

    /// Runs the line of a recovery on one host after the other. The absent one returns without it, and gets it once it
    /// has been named.
    fn run_the_line(&mut self, run: impl Fn(&mut Self, usize)) {
        let absent = self.absent;
        for n in self.roles.keys().copied().filter(|n| Some(*n) != absent).collect::<Vec<_>>() {
            run(self, n);
            let seconds = self.world.random(15);
            self.world.run_secs(seconds);
        }
        self.apply_policy(self.holder);
        self.end_absence();
        if let Some(n) = absent {
            self.check_named(n);
            run(self, n);
            self.world.sight("recoveries missed");
        }
    }
}
