//! What the manual promises about the addresses of Docker's containers, and its exceptions.
//!
//! The checks know only what dockerd and its clients see, and the router's records. They do not read the plugin's table.

use std::collections::BTreeSet;
use std::net::IpAddr;

use weft_api::endpoint::Owner;
use weft_plugin::{Failure, Refusal, Reply, Ticket};

use super::dockerd::{Phase, Response, State};
use super::{HOST, Host};

impl Host {
    /// Lets clients resolve the addresses of all running containers, which are promised from then on.
    pub(super) fn resolve_addresses(&mut self) {
        for container in self.dockerd.containers.iter_mut().filter(|container| container.state == State::Running) {
            container.promised = container.address;
        }
    }

    /// Exempts containers that start at the same time through Docker's API, since no Docker before 29 tells them apart.
    pub(super) fn record_joint_start(&mut self) {
        let starting = self.dockerd.starting();
        if starting.len() > 1 && !self.dockerd.names_containers && self.dockerd.phase != Phase::Starting {
            for c in starting {
                self.dockerd.containers[c].promised = None;
            }
        }
    }

    /// Exempts a container whose address stays leased for a while, because a crash has cut its request or release short.
    pub(super) fn record_lost_address(&mut self, c: usize, addr: IpAddr) {
        self.world.count_event("addresses not released");
        self.dockerd.containers[c].promised = None;
        self.lost.insert(addr);
    }

    /// Exempts a request for which the router has had no address soon. It may get that of a stopped container.
    pub(super) fn record_shortage(&mut self, p: usize, ticket: Ticket) {
        self.world.count_event("requests without a quick address");
        let c = self.dockerd.caller_of(p, ticket);
        self.dockerd.containers[c].is_short = true;
    }

    /// Checks the end of a container's request for an address.
    pub(super) fn check_response(&mut self, c: usize, response: &Response) {
        let hint = self.world.replay_hint();
        self.world.model.count_checks(1);
        let containers = &mut self.dockerd.containers;
        let is_short = std::mem::take(&mut containers[c].is_short);
        let name = containers[c].name.clone();
        let addr = match response {
            Some(Ok(Reply::Address(cidr))) => cidr.addr(),
            Some(Err(Refusal::Failed(Failure::Conflict(why)))) => {
                let is_lost = containers[c].fixed.is_some_and(|addr| self.lost.contains(&addr));
                assert!(is_lost, "{name} is refused its fixed address ({why}) {hint}");
                return;
            }
            Some(Err(Refusal::AmbiguousStart)) => {
                assert!(!self.dockerd.names_containers, "{name} is refused although Docker names it {hint}");
                self.world.count_event("ambiguous starts refused");
                return;
            }
            _ => return,
        };

        self.lost.remove(&addr);
        assert!(containers[c].fixed.is_none_or(|fixed| fixed == addr), "{name} has not asked for {addr} {hint}");
        assert!(!self.is_bridged || addr != IpAddr::from([10, 32, 0, 1]), "{name} gets the gateway's address {hint}");
        if let Some(promised) = containers[c].promised {
            assert_eq!(promised, addr, "{name} comes back at another address {hint}");
            self.world.count_event("containers back at their addresses");
        }
        for other in containers.iter_mut().filter(|other| other.name != name && other.state != State::Removed) {
            assert_ne!(other.address, Some(addr), "{name} gets the address of {} {hint}", other.name);
            if other.promised == Some(addr) {
                assert!(is_short, "{name} gets {addr}, at which clients know {} {hint}", other.name);
                other.promised = None;
            }
        }
    }

    /// Checks that the router holds the address of each running container, so that no other host can give it out.
    pub(super) fn check_addresses_in_use(&self) {
        let Some(router) = &self.world.peers[HOST].up else {
            return;
        };
        let held: BTreeSet<IpAddr> = router.ipam().holders().map(|(_, addr, _)| addr.into()).collect();
        for container in self.dockerd.containers.iter().filter(|container| container.state == State::Running) {
            self.world.model.count_checks(1);
            let is_held = container.address.is_some_and(|addr| held.contains(&addr));
            assert!(is_held, "the router has lost the address of {} {}", container.name, self.world.replay_hint());
        }
    }

    /// Checks a host that has long been at rest.
    pub(super) fn check_nothing_is_left(&self) {
        let hint = self.world.replay_hint();
        for container in self.dockerd.containers.iter().filter(|container| container.state == State::Stopped) {
            let is_due = container.is_wanted && container.restarts && container.has_run;
            assert!(!is_due, "{} has a restart policy, and does not start {hint}", container.name);
        }
        let in_use: BTreeSet<IpAddr> =
            self.dockerd.containers.iter().filter_map(|container| container.address).collect();
        let records = self.records().unwrap();
        let held = records.of(Owner::DockerAddress).flat_map(|record| &record.addresses).map(|cidr| cidr.addr());
        assert_eq!(BTreeSet::from_iter(held), in_use, "a record outlives its container {hint}");
        assert_eq!(BTreeSet::from_iter(self.leases.keys().copied()), in_use, "a lease outlives its container {hint}");
    }
}
