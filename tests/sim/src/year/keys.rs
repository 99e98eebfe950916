//! The chapters in which the network key moves, is replaced, lost or stolen, and in which a clock is wrong.

use weft_api::roster::{HostRole, ReplaceKey};
use weft_api::trust::{Lock, Recover};

use super::Year;

impl Year {
    /// Runs `weft admin rotate`. An admin that is cut off meanwhile changes a policy under the old key.
    pub(super) fn rotate(&mut self) {
        let holder = self.holder;
        self.begin_absence(&[holder]);
        let before = self.terminations();
        let secret = self.world.seed_bytes();
        self.world.run_command(holder, |peer, now| peer.replace_keys(&ReplaceKey::Rotate, &secret, now));
        let absent_admin =
            self.absent.filter(|n| self.roles[n] == HostRole::Admin && self.world.peers[*n].up.is_some());
        if let Some(admin) = absent_admin {
            self.apply_policy(admin);
            self.world.count_event("policies applied under an old key");
        }
        self.world.run_secs(45);
        self.check_undisturbed(before);
        self.world.count_event("keys rotated");
    }

    /// Loses the network key, and creates a new one on a random host. Once all trust that, a rotation ends the lost
    /// one.
    pub(super) fn lose_the_key(&mut self) {
        for n in self.roles.keys().copied().collect::<Vec<_>>() {
            self.world.run_command(n, |peer, now| peer.lock(Lock { saved: true }, now));
        }
        self.check();
        let holder = self.any_host(|_, _| true);
        self.begin_absence(&[holder]);
        let secret = self.world.seed_bytes();
        let line = self.world.run_command(holder, |peer, now| peer.recover(&Recover::default(), &secret, now));
        self.record_holder(holder);
        self.run_recovery_command(|year, n| {
            drop(year.world.run_command(n, |peer, now| peer.recover(&line, &secret, now)))
        });
        self.check();
        self.rotate();
        self.world.count_event("keys lost");
    }

    /// Treats the running host with the network key as stolen: another host replaces the key, and revokes the stolen
    /// host.
    pub(super) fn steal_the_key(&mut self) {
        let stolen = self.holder;
        let holder = self.any_host(|n, _| n != stolen);
        self.begin_absence(&[holder, stolen]);
        let secret = self.world.seed_bytes();
        let replaced =
            self.world.run_command(holder, |peer, now| peer.replace_keys(&ReplaceKey::Recover, &secret, now));
        self.record_holder(holder);
        let hosts = [self.id(stolen)];
        self.world.run_command(holder, |peer, now| peer.revoke_hosts(&hosts, now));
        self.roles.remove(&stolen);
        let line = ReplaceKey::Trust(replaced.public_key);
        self.run_recovery_command(|year, n| {
            drop(year.world.run_command(n, |peer, now| peer.replace_keys(&line, &secret, now)))
        });
        let policy = self.world.random_policy(22).to_policy("default/of-the-thief");
        self.world.run_command(stolen, |peer, now| peer.apply_policies(&[policy], now));
        self.remove_revoked(stolen, holder);
        self.world.count_event("keys stolen");
    }

    /// Lets an invitation expire, boots its admin with a clock that is set back before the expiry, and checks that no
    /// host can join by it.
    pub(super) fn boot_with_a_wrong_clock(&mut self) {
        let admin = self.any_admin();
        let token = self.world.invite_for(admin, 20, true, false);
        let Some(n) = self.install(false) else {
            return;
        };
        self.world.count_fault("wrong clock");
        let has_seen_it_expire = self.world.chance(500);
        if !has_seen_it_expire {
            self.world.kill(admin, true);
        }
        self.world.run_secs(40);
        self.world.kill(admin, true);
        let late = self.world.peers[admin].clock.late;
        self.world.peers[admin].clock.late += if has_seen_it_expire { 40 } else { 1_700_000_000 };
        crate::chaos::cut_off(&mut self.world, admin);
        self.world.start(admin);
        let joined = self.world.join(n, admin, &token);
        assert!(joined.is_err(), "n{n} has joined by an expired invitation {}", self.world.replay_hint());
        self.world.peers[admin].clock.late = late;
    }

    /// Moves the network key: runs `weft admin export` on the holder, and `weft admin unlock --keep` on another host.
    pub(super) fn move_the_key(&mut self, to: usize) {
        let key = self.world.peers[self.holder].up().export_key().unwrap();
        self.world.run_command(to, |peer, now| peer.unlock(&key, now));
        self.record_holder(to);
    }

    pub(super) fn holds_key(&self, n: usize) -> bool {
        self.world.peers[n].trust().network_key.is_some()
    }

    fn record_holder(&mut self, n: usize) {
        self.holder = n;
        self.roles.insert(n, HostRole::Admin);
    }

    /// Runs the command that a key recovery prints on one host after the other. The absent host returns without it, and
    /// gets it once the warnings have named that host.
    fn run_recovery_command(&mut self, run: impl Fn(&mut Self, usize)) {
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
            self.world.count_event("recoveries missed");
        }
    }
}
