//! The chapters in which hosts lose each other. They have no targets meanwhile, so only the roster reunites them.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_api::roster::HostRole;
use weft_api::types::Connect;

use super::{Year, settings};

const WEEK: Duration = Duration::from_secs(7 * 86_400);

impl Year {
    /// Cuts the line between two sites for minutes or for weeks. All hosts go on starting containers.
    pub(super) fn split_the_sites(&mut self) {
        self.without_targets(|year, hosts| {
            let (here, there) = hosts.split_at(1 + year.world.pick(hosts.len() - 1));
            year.world.count_fault("cut both ways");
            for &a in here {
                year.world.net.cut.extend(there.iter().flat_map(|&b| [(a, b), (b, a)]));
            }
            year.world.run_secs(120);
            for _ in 0..year.world.random(4) {
                year.world.peers.iter_mut().for_each(|peer| peer.clock.skipped += WEEK);
                year.world.run_secs(20);
            }
            year.check_shares(hosts);
            let containers: Vec<_> = hosts.iter().map(|n| year.check_that_an_address_comes_in(*n, None)).collect();
            let addresses: BTreeSet<_> = containers.iter().map(|c| year.world.model.address(*c)).collect();
            assert_eq!(addresses.len(), hosts.len(), "an address is in use twice {}", year.world.replay_hint());
            year.world.net.heal();
        });
    }

    /// Reboots any hosts but one with new addresses, twice, so that the second reunion may depend on a new address.
    pub(super) fn move_hosts(&mut self) {
        for _ in 0..2 {
            self.without_targets(|year, hosts| {
                let staying = year.any_host(|_, _| true);
                for &n in hosts {
                    if n != staying && year.world.chance(700) {
                        year.world.count_fault("power lost");
                        year.world.kill(n, true);
                        *year.world.net.wires.moves.entry(n).or_default() += 1;
                    }
                }
                let seconds = year.world.random(90);
                year.world.run_secs(seconds);
            });
        }
    }

    /// Powers all hosts off, and boots one, which has never had a container if a machine is free.
    pub(super) fn boot_alone(&mut self) {
        let standby = self.install(false);
        if let Some(n) = standby {
            let token = self.world.invite(self.holder, false);
            self.world.join(n, self.holder, &token).unwrap();
            self.roles.insert(n, HostRole::Member);
            self.check();
        }
        self.without_targets(|year, hosts| {
            year.world.count_fault("power lost");
            hosts.iter().for_each(|n| year.world.kill(*n, true));
            let n = standby.unwrap_or_else(|| year.any_host(|_, _| true));
            year.world.start(n);
            year.check_that_addresses_come_in_all_ranges(n);
        });
    }

    /// Runs an incident while no host has a target, then starts all hosts and checks that they meet again.
    fn without_targets(&mut self, incident: impl FnOnce(&mut Self, &[usize])) {
        let hosts: Vec<usize> = self.roles.keys().copied().collect();
        hosts.iter().for_each(|n| self.set_targets(*n, Vec::new()));
        self.world.run_secs(15);
        incident(self, &hosts);
        hosts.iter().for_each(|n| self.world.start(*n));
        self.check();
        hosts.iter().for_each(|n| self.set_targets(*n, settings(*n).targets));
    }

    fn set_targets(&mut self, n: usize, targets: Vec<usize>) {
        let request = Connect { targets: targets.iter().map(|to| format!("n{to}")).collect(), replace: true };
        self.world.run_command(n, |peer, now| peer.connect(&request, now));
        self.world.peers[n].settings.targets = targets;
    }

    /// Checks that no two of these hosts may give out the same address.
    fn check_shares(&self, hosts: &[usize]) {
        let mut ranges = Vec::new();
        for &n in hosts {
            ranges.extend(
                self.world.peers[n].up().ipam().iter().flat_map(|pool| pool.usable_ranges(self.world.clock(n))),
            );
        }
        ranges.sort();
        let overlap = ranges.windows(2).find(|pair| pair[1].0 <= pair[0].1);
        assert_eq!(overlap, None, "two hosts may give out the same addresses {}", self.world.replay_hint());
    }
}
