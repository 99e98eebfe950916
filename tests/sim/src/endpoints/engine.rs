//! What starts and stops containers, and tells the router or fails to.

use std::time::Duration;

use weft_api::ContainerId;
use weft_api::endpoint::{Detach, Owner, Sync};
use weft_api::types::AddName;
use weft_desired::Report;
use weft_peer::Input;

use super::{Container, HOSTS, Life, name};
use crate::commands::Request;
use crate::world::World;

/// Longer than any owner's grace, and the periods in which the rule is applied.
const QUIET_SECONDS: u64 = 100;

impl World {
    pub(super) fn create(&mut self, host: usize, owner: Owner) {
        self.model.engines.containers.push(Container {
            host,
            owner,
            life: Life::Stopped,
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
        if container.life == Life::Removed || container.client.is_some() || container.interface.is_some() {
            return;
        }
        container.run += usize::from(container.life == Life::Stopped);
        container.life = Life::Running;
        // Docker restarts a container that `weft attach` has attached without calling weft.
        if has_hook || container.owner != Owner::Docker || container.address.is_none() {
            self.begin_client(c);
        }
    }

    /// Ends a container's processes and its namespace. Every other time its engine fails to tell the router.
    pub(super) fn stop_container(&mut self, c: usize) {
        self.end_client(c);
        if !self.halt(c) {
            return;
        }
        if self.chance(500) {
            return self.fault("end not reported");
        }
        let engines = &self.model.engines;
        let (id, holder) = (engines.id(c), engines.holder(c));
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

    /// Returns whether the container ran.
    fn halt(&mut self, c: usize) -> bool {
        let container = &mut self.model.engines.containers[c];
        if container.life != Life::Running {
            return false;
        }
        container.interface = None;
        container.is_attached = false;
        container.life =
            if matches!(container.owner, Owner::Cni | Owner::Process) { Life::Removed } else { Life::Stopped };
        true
    }

    /// Removes a container, of which no engine tells the router. A namespace may always be made anew.
    pub(super) fn remove_container(&mut self, c: usize) {
        self.stop_container(c);
        let container = &mut self.model.engines.containers[c];
        if container.owner != Owner::Namespace {
            container.life = Life::Removed;
        }
    }

    pub(super) fn detach(&mut self, c: usize, id: ContainerId, what: &Detach) {
        let n = self.model.engines.containers[c].host;
        self.command(n, Request::Other, |peer, now| peer.endpoints(now).detach(&id, what));
    }

    /// Docker goes away for a while, and its containers run on.
    pub(super) fn kill_docker(&mut self, n: usize) {
        self.fault("engine killed");
        let down_until = Some(self.now + Duration::from_secs(self.random(90)));
        self.model.engines.dockers[n] = super::Docker { down_until, report: None };
    }

    /// A host loses its power, and all its containers end unreported.
    pub(super) fn reboot(&mut self, n: usize) {
        self.fault("died");
        self.kill(n, true);
        for c in self.model.engines.on(n) {
            self.end_client(c);
            self.halt(c);
        }
        self.model.engines.dockers[n].report = None;
        self.start(n);
    }

    /// Lets time pass, in which kernels and engines report and the running containers are checked.
    pub(super) fn pass(&mut self, mut ms: u64) {
        while ms > 0 {
            let slice = ms.min(2000);
            ms -= slice;
            self.run_ms(slice);
            for n in 0..HOSTS {
                if self.peers[n].up.is_some() && (slice == 2000 || self.chance(300)) {
                    let ports = self.model.port_list(n, self.peers[n].up().desired().containers.version());
                    self.tell(n, Input::Kernel(Report::Ports(ports)));
                    self.follow_docker(n);
                }
            }
            self.check_running();
        }
    }

    /// Sends the report that was made the last time, which may be out of date by now, or makes the next one.
    fn follow_docker(&mut self, n: usize) {
        let docker = &mut self.model.engines.dockers[n];
        if docker.down_until.is_some_and(|until| self.now < until) {
            return;
        }
        let Some(report) = docker.report.take() else {
            return self.make_report(n);
        };
        let synced = self.command(n, Request::Other, |peer, now| peer.endpoints(now).sync(&report));
        for id in synced.into_iter().flat_map(|synced| synced.unplugged) {
            let engines = &self.model.engines;
            let c = engines.on(n).into_iter().find(|c| engines.id(*c) == id).unwrap();
            let container = &engines.containers[c];
            if container.life == Life::Running && container.client.is_none() && container.interface.is_none() {
                self.sight("containers attached again");
                self.begin_client(c);
            }
        }
    }

    fn make_report(&mut self, n: usize) {
        let mut report = Sync::new([Owner::Docker, Owner::DockerEndpoint, Owner::DockerAddress]);
        for c in self.model.engines.on(n) {
            let engines = &self.model.engines;
            let container = &engines.containers[c];
            match (container.owner, container.life, container.interface) {
                (Owner::Docker, Life::Running, _) if container.client.is_none() => report.running.push(engines.id(c)),
                (Owner::Docker, Life::Running | Life::Stopped, _) => report.stopped.push(engines.id(c)),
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

    /// Routers and engines come back, clients finish, and all that has ended has its time.
    pub(super) fn calm_engines(&mut self) {
        for n in 0..HOSTS {
            self.model.engines.dockers[n].down_until = None;
            self.peers[n].drive = crate::disk::Drive::default();
            self.start(n);
        }
        let (mut quiet_since, deadline) = (self.now, self.now + Duration::from_secs(600));
        while self.now < quiet_since + Duration::from_secs(QUIET_SECONDS) {
            assert!(self.now < deadline, "it does not get quiet {}", self.replay());
            self.pass(2000);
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
