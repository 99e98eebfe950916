//! The simulated container engines, which start and stop containers and may fail to report that to the router.

use std::time::Duration;

use weft_api::ContainerId;
use weft_api::endpoint::{Detach, Owner, Sync};
use weft_api::types::AddName;
use weft_peer::Input;
use weft_rules::Report;

use super::{Container, ContainerState, HOSTS, name};
use crate::commands::Request;
use crate::world::World;

/// The time without clients after which leftovers must be gone. It exceeds any owner's grace period plus the interval
/// at which the router ends records.
const QUIET_SECONDS: u64 = 100;

impl World {
    /// Creates a container on a host, and starts it.
    pub(super) fn create(&mut self, host: usize, owner: Owner) {
        self.model.engines.containers.push(Container {
            host,
            owner,
            state: ContainerState::Stopped,
            run: 0,
            interface: None,
            address: None,
            is_attached: false,
            client: None,
            may_have_record: false,
            cut: None,
        });
        self.start_container(self.model.engines.containers.len() - 1);
    }

    /// Starts a stopped container, or attaches a running one that has no interface.
    pub(super) fn start_container(&mut self, c: usize) {
        let has_hook = self.chance(700);
        let container = &mut self.model.engines.containers[c];
        if container.state == ContainerState::Removed || container.client.is_some() || container.interface.is_some() {
            return;
        }
        container.run += usize::from(container.state == ContainerState::Stopped);
        container.state = ContainerState::Running;
        // Docker restarts a container that `weft attach` has attached without calling weft.
        if has_hook || container.owner != Owner::Docker || container.address.is_none() {
            self.start_client(c);
        }
    }

    /// Ends a container's processes and its namespace. Half of the time its engine fails to notify the router.
    pub(super) fn stop_container(&mut self, c: usize) {
        self.end_client(c);
        if !self.halt(c) {
            return;
        }
        if self.chance(500) {
            self.count_fault("end not reported");
            return;
        }
        let engines = &self.model.engines;
        let id = engines.id(c);
        let holder = engines.holder(c);
        match engines.containers[c].owner {
            Owner::Cni => self.detach(c, id, &Detach::All),
            Owner::Docker => {
                self.model.engines.containers[c].may_have_record = true;
                self.detach(c, id, &Detach::Stop { of_engine: Vec::new() });
            }
            Owner::DockerEndpoint => {
                self.detach(c, id, &Detach::All);
                self.detach(c, holder, &Detach::All);
            }
            _ => {}
        }
    }

    /// Marks a container as no longer running; returns whether it was running.
    fn halt(&mut self, c: usize) -> bool {
        let container = &mut self.model.engines.containers[c];
        if container.state != ContainerState::Running {
            return false;
        }
        container.interface = None;
        container.is_attached = false;
        container.state = if matches!(container.owner, Owner::Cni | Owner::Process) {
            ContainerState::Removed
        } else {
            ContainerState::Stopped
        };
        true
    }

    /// Removes a container without notifying the router of the removal. A namespace can always be created again.
    pub(super) fn remove_container(&mut self, c: usize) {
        self.stop_container(c);
        let container = &mut self.model.engines.containers[c];
        if container.owner != Owner::Namespace {
            container.state = ContainerState::Removed;
        }
    }

    pub(super) fn detach(&mut self, c: usize, id: ContainerId, what: &Detach) {
        let n = self.model.engines.containers[c].host;
        self.command(n, Request::Other, |peer, now| peer.endpoints(now).detach(&id, what));
    }

    /// Stops a host's Docker daemon for up to 90 seconds, while its containers keep running.
    pub(super) fn kill_docker(&mut self, n: usize) {
        self.count_fault("engine killed");
        let down_until = Some(self.now + Duration::from_secs(self.random(90)));
        self.model.engines.dockers[n] = super::Docker { down_until, report: None };
    }

    /// Cuts a host's power and starts it again. All its containers end without a report.
    pub(super) fn reboot(&mut self, n: usize) {
        self.count_fault("died");
        self.kill(n, true);
        for c in self.model.engines.containers_on(n) {
            self.end_client(c);
            self.halt(c);
        }
        self.model.engines.dockers[n].report = None;
        self.start(n);
    }

    /// Lets time pass, in which kernels and engines report and the running containers are checked.
    pub(super) fn pass_time(&mut self, mut ms: u64) {
        while ms > 0 {
            let slice = ms.min(2000);
            ms -= slice;
            self.run_ms(slice);
            for n in 0..HOSTS {
                if self.peers[n].up.is_some() && (slice == 2000 || self.chance(300)) {
                    let ports = self.model.port_list(n, self.peers[n].up().desired().containers.version());
                    self.dispatch(n, Input::Kernel(Report::Ports(ports)));
                    self.sync_docker(n);
                }
            }
            self.check_running();
        }
    }

    /// Sends Docker's prepared report, which may be out of date by now, or else prepares the next one.
    fn sync_docker(&mut self, n: usize) {
        let docker = &mut self.model.engines.dockers[n];
        if docker.down_until.is_some_and(|until| self.now < until) {
            return;
        }
        let Some(report) = docker.report.take() else {
            self.prepare_report(n);
            return;
        };
        let synced = self.command(n, Request::Other, |peer, now| peer.endpoints(now).sync(&report));
        for id in synced.into_iter().flat_map(|synced| synced.unplugged) {
            let engines = &self.model.engines;
            let c = engines.containers_on(n).into_iter().find(|c| engines.id(*c) == id).unwrap();
            let container = &engines.containers[c];
            if container.state == ContainerState::Running && container.client.is_none() && container.interface.is_none()
            {
                self.count_event("containers attached again");
                self.start_client(c);
            }
        }
    }

    fn prepare_report(&mut self, n: usize) {
        let mut report = Sync::new([Owner::Docker, Owner::DockerEndpoint, Owner::DockerAddress]);
        for c in self.model.engines.containers_on(n) {
            let engines = &self.model.engines;
            let container = &engines.containers[c];
            match (container.owner, container.state, container.interface) {
                (Owner::Docker, ContainerState::Running, _) if container.client.is_none() => {
                    report.running.push(engines.id(c))
                }
                (Owner::Docker, ContainerState::Running | ContainerState::Stopped, _) => {
                    report.stopped.push(engines.id(c))
                }
                (Owner::DockerEndpoint, _, Some(cidr)) => {
                    report.running.extend([engines.id(c), engines.holder(c)]);
                    let container = engines.id(c).as_str()[..28].parse().unwrap();
                    let name = AddName { name: name(c), container, addr: cidr.addr() };
                    self.command(n, Request::Other, |peer, now| peer.endpoints(now).add_name(&name));
                }
                _ => {}
            }
        }
        self.model.engines.dockers[n].report = Some(report);
    }

    /// Restarts routers and engines, lets clients finish, and runs until the records of ended containers have expired.
    pub(super) fn quiesce_engines(&mut self) {
        for n in 0..HOSTS {
            self.model.engines.dockers[n].down_until = None;
            self.peers[n].drive = crate::disk::Drive::default();
            self.start(n);
        }
        let mut quiet_since = self.now;
        let deadline = self.now + Duration::from_secs(600);
        while self.now < quiet_since + Duration::from_secs(QUIET_SECONDS) {
            assert!(self.now < deadline, "it does not get quiet {}", self.replay_hint());
            self.pass_time(2000);
            // A router that could not save the number of its last run may take that run for a twin, until it is silent.
            if self.peers.iter().any(|peer| peer.up().mesh().duplicate().is_some()) {
                quiet_since = self.now;
            }
            for c in 0..self.model.engines.containers.len() {
                if self.model.engines.containers[c].client.is_some() {
                    quiet_since = self.now;
                    self.step_client(c);
                }
            }
        }
    }
}
