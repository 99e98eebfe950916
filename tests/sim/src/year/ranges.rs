//! The chapters about the ranges of projects, of which each permanent host needs a share on the day that it is alone.

use serde_json::json;
use weft_ipam::Subnet;
use weft_rules::service::Service;

use super::{PERMANENT, Year};

impl Year {
    /// Starts a container in a new range on one host, and publishes a port of it on all hosts.
    pub(super) fn start_a_project(&mut self) {
        let n = self.any_host(|_, _| true);
        // A new range needs a majority of this machine and those that it dials, whether or not those are hosts.
        let machines = 1 + self.world.peers[n].settings.targets.len();
        let Some(spare) = self.roles.range(..PERMANENT).count().checked_sub(machines / 2 + 1) else {
            return;
        };
        let number = self.ranges.len();
        let range: Subnet = format!("172.16.{}.0/22", 4 * number).parse().unwrap();
        if spare > 0 {
            self.begin_absence(&[n, self.holder]);
        }
        self.check_that_an_address_comes_in(n, Some(range));
        self.ranges.push(range);

        let definition = json!({
            "name": format!("web{number}"),
            "addresses": [format!("172.16.{}.200/22", 4 * number)],
            "ports": [{ "port": 80, "target": 80, "protocol": "tcp" }],
            "labels": { "app": "web" },
            "publish": { "ports": [{ "port": 8000 + number, "target": 80, "protocol": "tcp" }] },
        });
        let service = Service::new(serde_json::from_value(definition).unwrap()).unwrap();
        self.world.run_command(self.holder, |peer, now| peer.apply_service(service, now));
    }

    /// Backs a host up, lets a new one take its shares, and then restores the first while all others are down.
    pub(super) fn restore_alone(&mut self) {
        let n = self.any_host(|_, _| true);
        let backup = self.world.peers[n].disk.backup();
        self.invite();
        self.end_absence();
        self.check();

        let hosts: Vec<usize> = self.roles.keys().copied().collect();
        self.world.count_fault("old disk put back");
        hosts.iter().for_each(|host| self.world.kill(*host, true));
        self.world.model.forget_peer(n);
        self.world.peers[n].disk = backup;
        self.world.start(n);
        self.check_that_addresses_come_in_all_ranges(n);
        hosts.iter().for_each(|host| self.world.start(*host));
        self.check();
        let mut pools = hosts.iter().flat_map(|host| self.world.peers[*host].up().ipam().iter());
        let has_conflict = pools.any(|pool| pool.conflicts().into_iter().next().is_some());
        assert!(!has_conflict, "a restored host has taken another's address {}", self.world.replay_hint());
    }

    /// Checks that a host can start a container in the default range, and in that of each project.
    pub(super) fn check_that_addresses_come_in_all_ranges(&mut self, n: usize) {
        for range in self.ranges.clone().into_iter().map(Some).chain([None]) {
            self.check_that_an_address_comes_in(n, range);
        }
    }
}
