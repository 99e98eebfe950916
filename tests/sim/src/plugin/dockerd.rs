//! A model of dockerd, with one network on weft.
//!
//! ```text
//!   Down ──▶ Cleaning ──▶ Starting ──▶ Serving ──▶ Stopping ──▶ Down
//! ```
//! After a crash dockerd releases the addresses that it had stored, and then starts all containers with a restart policy
//! at once. It serves its API only afterwards. It tries each start once, and forgets an address whose release has failed.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use weft_plugin::{Call, Origin, Refusal, Reply, Request, Sighting, Sightings, Ticket};

use super::Host;
use crate::world::World;

/// The time that dockerd waits for a plugin that is not running.
const PLUGIN_WAIT: Duration = Duration::from_secs(15);
/// The time after which the plugin's shell cancels a call.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Dockerd {
    pub(super) phase: Phase,
    /// The process id, which counts the starts.
    pub(super) pid: u32,
    /// True if dockerd names the container that asks for an address, as from version 29 on.
    pub(super) names_containers: bool,
    /// True if the storage driver is the usual one, by which the plugin can hold containers back.
    has_overlay2: bool,
    has_live_restore: bool,
    /// The plugin process that this dockerd has activated, and the containers that it holds back.
    turns: Option<(usize, BTreeSet<String>)>,
    pub(super) containers: Vec<DockerContainer>,
    /// The address of the last release, which dockerd repeats in some runs.
    last_released: Option<IpAddr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Down,
    Cleaning,
    Starting,
    Serving,
    Stopping,
}

#[derive(Debug)]
pub(super) struct DockerContainer {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) restarts: bool,
    pub(super) fixed: Option<IpAddr>,
    pub(super) state: State,
    /// The address that dockerd has stored for the container's endpoint.
    pub(super) address: Option<IpAddr>,
    /// True if the container is to run: the user has started it, and not stopped it since.
    pub(super) is_wanted: bool,
    pub(super) has_run: bool,
    /// True if the last start has failed.
    pub(super) has_failed: bool,
    /// The address at which clients know the container, unless the manual allows it to get another.
    pub(super) promised: Option<IpAddr>,
    /// True if the router has had no address soon for the present request.
    pub(super) is_short: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Stopped,
    /// The container is to start, and has not been mounted yet.
    Queued,
    Requesting(Exchange),
    /// The container has its address, and no interface yet.
    Plugging,
    Running,
    Releasing(Exchange),
    Removed,
}

/// A call to the plugin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Exchange {
    since: Instant,
    /// The process that has got the call, and its ticket.
    sent: Option<(usize, Ticket)>,
}

/// The end of a call; `None` if the plugin has not answered.
pub(super) type Response = Option<Result<Reply, Refusal>>;

impl Dockerd {
    pub(super) fn new(world: &mut World) -> Self {
        Self {
            phase: Phase::Down,
            pid: 0,
            names_containers: world.chance(300),
            has_overlay2: world.chance(700),
            has_live_restore: world.chance(200),
            turns: None,
            containers: Vec::new(),
            last_released: None,
        }
    }

    pub(super) fn existing(&self) -> Vec<usize> {
        (0..self.containers.len()).filter(|c| self.containers[*c].state != State::Removed).collect()
    }

    pub(super) fn is_busy(&self) -> bool {
        let is_at_rest = |state| matches!(state, State::Stopped | State::Running | State::Removed);
        !matches!(self.phase, Phase::Down | Phase::Serving) || self.containers.iter().any(|one| !is_at_rest(one.state))
    }

    /// Returns the containers between their mount and their first process.
    pub(super) fn starting(&self) -> Vec<usize> {
        let is_starting = |c: &usize| matches!(self.containers[*c].state, State::Requesting(_) | State::Plugging);
        (0..self.containers.len()).filter(is_starting).collect()
    }

    /// Returns the container whose request has this ticket in this plugin process.
    pub(super) fn caller_of(&self, process: usize, ticket: Ticket) -> usize {
        let sent = Some((process, ticket));
        self.containers
            .iter()
            .position(|one| matches!(one.state, State::Requesting(call) if call.sent == sent))
            .unwrap()
    }

    fn sightings(&self) -> Sightings {
        let mut sightings = Sightings::new();
        for DockerContainer { id, name, restarts, state, .. } in &self.containers {
            let sighting = match state {
                State::Removed => continue,
                State::Requesting(_) | State::Plugging => {
                    Sighting::Starting { name: name.clone(), restarts: *restarts }
                }
                State::Stopped | State::Queued if self.has_overlay2 => Sighting::Stopped,
                _ => Sighting::Other,
            };
            sightings.insert(id.clone(), sighting);
        }
        sightings
    }
}

impl Host {
    /// Runs `docker run`.
    pub(super) fn run_container(&mut self) {
        let c = self.dockerd.containers.len();
        let has_fixed = self.world.chance(250);
        let fixed = self
            .fixed_addresses()
            .into_iter()
            .find(|addr| has_fixed && self.dockerd.containers.iter().all(|other| other.fixed != Some(*addr)));
        let restarts = self.world.chance(700);
        self.create_container(format!("c{c}"), restarts, fixed);
    }

    /// Returns the addresses that containers ask for by number. The router offers those of a bridge to others too.
    fn fixed_addresses(&self) -> [IpAddr; 4] {
        if self.is_bridged { [2, 130, 5, 133] } else { [130, 254, 131, 253] }.map(|last| [10, 32, 0, last].into())
    }

    fn create_container(&mut self, name: String, restarts: bool, fixed: Option<IpAddr>) {
        if self.dockerd.phase != Phase::Serving {
            return;
        }
        let c = self.dockerd.containers.len();
        self.dockerd.containers.push(DockerContainer {
            id: format!("id{c}"),
            name,
            restarts,
            fixed,
            state: State::Stopped,
            address: None,
            is_wanted: false,
            has_run: false,
            has_failed: false,
            promised: None,
            is_short: false,
        });
        self.start_container(c);
    }

    /// Runs `docker start`.
    pub(super) fn start_container(&mut self, c: usize) {
        let container = &mut self.dockerd.containers[c];
        if self.dockerd.phase == Phase::Serving && container.state == State::Stopped {
            container.is_wanted = true;
            container.state = State::Queued;
        }
    }

    /// Runs `docker stop`.
    pub(super) fn stop_container(&mut self, c: usize) {
        if self.dockerd.phase == Phase::Serving && self.dockerd.containers[c].state == State::Running {
            self.dockerd.containers[c].is_wanted = false;
            self.halt(c);
        }
    }

    /// Runs `docker restart`.
    pub(super) fn restart_container(&mut self, c: usize) {
        if self.dockerd.phase == Phase::Serving && self.dockerd.containers[c].state == State::Running {
            self.halt(c);
        }
    }

    /// Runs `docker rm` for a stopped container.
    pub(super) fn remove_container(&mut self, c: usize) {
        if self.dockerd.phase == Phase::Serving && self.dockerd.containers[c].state == State::Stopped {
            self.dockerd.containers[c].state = State::Removed;
            self.announce_event();
        }
    }

    /// Replaces a stopped container by one with its name, as Compose does.
    pub(super) fn replace_container(&mut self, c: usize) {
        self.remove_container(c);
        let old = &mut self.dockerd.containers[c];
        if old.state == State::Removed {
            let DockerContainer { restarts, fixed, promised, .. } = *old;
            let name = old.name.clone();
            self.create_container(name, restarts, fixed);
            self.dockerd.containers.last_mut().unwrap().promised = promised;
        }
    }

    /// Sends the last release again, unless dockerd has that address by now.
    pub(super) fn repeat_release(&mut self) {
        let is_quiet = self.dockerd.phase == Phase::Serving && !self.dockerd.is_busy();
        if let Some(addr) = self.dockerd.last_released
            && is_quiet
            && self.dockerd.containers.iter().all(|container| container.address != Some(addr))
        {
            let mut exchange = Exchange { since: self.world.now, sent: None };
            self.world.count_fault("release repeated");
            while self.exchange(&mut exchange, self.release_of(addr)).is_none() {
                self.pass_time(super::TICK_MS);
            }
        }
    }

    pub(super) fn boot_dockerd(&mut self) {
        if self.dockerd.phase != Phase::Down {
            return;
        }
        self.dockerd.phase = Phase::Cleaning;
        self.dockerd.pid += 1;
        for container in &mut self.dockerd.containers {
            if container.state == State::Stopped && container.address.is_some() {
                container.state = State::Releasing(Exchange { since: self.world.now, sent: None });
            }
        }
    }

    pub(super) fn stop_dockerd(&mut self) {
        if self.dockerd.phase == Phase::Serving {
            self.world.count_fault("dockerd stopped");
            self.dockerd.phase = Phase::Stopping;
        }
    }

    pub(super) fn crash_dockerd(&mut self) {
        self.world.count_fault("engine killed");
        self.dockerd.phase = Phase::Down;
        self.dockerd.turns = None;
        for c in self.dockerd.existing() {
            let state = self.dockerd.containers[c].state;
            if let State::Requesting(exchange) | State::Releasing(exchange) = state
                && let Some((process, ticket)) = exchange.sent
                && let Some(Ok(Reply::Address(cidr))) = self.hang_up(process, ticket)
            {
                self.record_lost_address(c, cidr.addr());
            }
            if state != State::Running {
                self.dockerd.containers[c].state = State::Stopped;
            }
        }
        if !self.dockerd.has_live_restore {
            self.end_containers();
        }
    }

    /// Ends the containers of a dockerd that is down. The sockets of a plugin keep the ports of a bridge.
    pub(super) fn end_containers(&mut self) {
        for container in self.dockerd.containers.iter_mut().filter(|container| container.state == State::Running) {
            container.state = State::Stopped;
        }
        if !self.is_bridged || self.processes.is_empty() {
            self.ports.clear();
        }
    }

    fn halt(&mut self, c: usize) {
        let container = &mut self.dockerd.containers[c];
        self.ports.remove(&container.address.unwrap());
        container.state = State::Releasing(Exchange { since: self.world.now, sent: None });
        self.announce_event();
    }

    /// Lets each container take its next step with some probability, and goes to the next phase once all are done.
    pub(super) fn advance_dockerd(&mut self) {
        for c in self.dockerd.existing() {
            if self.world.chance(600) {
                self.advance_container(c);
            }
        }
        let states = Vec::from_iter(self.dockerd.containers.iter().map(|container| container.state));
        if states.iter().any(|state| !matches!(state, State::Stopped | State::Running | State::Removed)) {
            return;
        }
        match self.dockerd.phase {
            Phase::Cleaning => self.restart_containers(),
            Phase::Starting => {
                self.dockerd.phase = Phase::Serving;
                self.dockerd.turns = None;
            }
            Phase::Stopping if self.dockerd.has_live_restore || !states.contains(&State::Running) => {
                self.dockerd.phase = Phase::Down;
            }
            Phase::Stopping => (0..states.len()).filter(|c| states[*c] == State::Running).for_each(|c| self.halt(c)),
            Phase::Down | Phase::Serving => {}
        }
    }

    /// Activates the plugin, and queues the containers with a restart policy.
    fn restart_containers(&mut self) {
        let dockerd = &mut self.dockerd;
        dockerd.phase = Phase::Starting;
        if let Some(mut newest) = self.processes.last_entry() {
            let held = newest.get_mut().plugin.handle_activation(dockerd.pid);
            if dockerd.has_overlay2 && !dockerd.names_containers {
                dockerd.turns = Some((*newest.key(), held));
            }
        }
        for container in &mut dockerd.containers {
            if container.state == State::Stopped && container.is_wanted && container.restarts && container.has_run {
                container.state = State::Queued;
            }
        }
    }

    fn advance_container(&mut self, c: usize) {
        let container = &self.dockerd.containers[c];
        let next = match container.state {
            State::Queued if self.awaits_turn(c) => return,
            State::Queued => State::Requesting(Exchange { since: self.world.now, sent: None }),
            State::Requesting(mut exchange) => match self.exchange(&mut exchange, self.request_of(c)) {
                None => State::Requesting(exchange),
                Some(response) => self.handle_response(c, response),
            },
            State::Plugging => {
                self.ports.insert(container.address.unwrap());
                self.dockerd.containers[c].has_run = true;
                self.announce_event();
                State::Running
            }
            State::Releasing(mut exchange) => {
                let addr = container.address.unwrap();
                match self.exchange(&mut exchange, self.release_of(addr)) {
                    None => State::Releasing(exchange),
                    Some(_) => self.handle_released(c, addr),
                }
            }
            State::Stopped | State::Running | State::Removed => return,
        };
        self.dockerd.containers[c].state = next;
        self.record_joint_start();
    }

    fn awaits_turn(&self, c: usize) -> bool {
        let containers = &self.dockerd.containers;
        self.dockerd.turns.as_ref().is_some_and(|(process, held)| {
            self.processes.contains_key(process)
                && held.contains(&containers[c].id)
                && self.dockerd.starting().iter().any(|other| held.contains(&containers[*other].id))
        })
    }

    fn handle_response(&mut self, c: usize, response: Response) -> State {
        self.check_response(c, &response);
        let container = &mut self.dockerd.containers[c];
        container.address = match response {
            Some(Ok(Reply::Address(cidr))) => Some(cidr.addr()),
            _ => None,
        };
        container.has_failed = container.address.is_none();
        if container.has_failed { State::Stopped } else { State::Plugging }
    }

    fn handle_released(&mut self, c: usize, addr: IpAddr) -> State {
        if self.leases.contains_key(&addr) {
            self.record_lost_address(c, addr);
        }
        self.dockerd.last_released = Some(addr);
        let container = &mut self.dockerd.containers[c];
        container.address = None;
        if container.is_wanted && self.dockerd.phase == Phase::Serving { State::Queued } else { State::Stopped }
    }

    fn request_of(&self, c: usize) -> Call {
        let container = &self.dockerd.containers[c];
        let origin = if self.dockerd.names_containers {
            Origin::Named(container.name.clone())
        } else {
            Origin::Unnamed(self.dockerd.sightings())
        };
        let mut reserved = Vec::new();
        if self.is_bridged {
            reserved.push([10, 32, 0, 1].into());
            reserved.extend(self.fixed_addresses());
        }
        Call::RequestAddress(Request { pool: self.pool, wanted: container.fixed, origin, reserved })
    }

    const fn release_of(&self, addr: IpAddr) -> Call {
        Call::ReleaseAddress { pool: self.pool, addr, is_bridged: self.is_bridged }
    }

    /// Sends a call, or looks for its response. Returns `None` while the call is under way.
    fn exchange(&mut self, exchange: &mut Exchange, call: Call) -> Option<Response> {
        let now = self.world.now;
        let Some((process, ticket)) = exchange.sent else {
            if let Some(sent) = self.call_plugin(call) {
                *exchange = Exchange { since: now, sent: Some(sent) };
            }
            return (exchange.since + PLUGIN_WAIT < now).then_some(None);
        };
        let is_under_way = self.processes.get(&process).is_some_and(|process| process.is_working_on(ticket));
        (!is_under_way || exchange.since + CALL_TIMEOUT < now).then(|| self.hang_up(process, ticket))
    }
}
