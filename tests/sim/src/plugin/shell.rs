//! The plugin's processes, which carry out the machine's effects as `engines/docker` does, in a random order.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rand_core::Rng;
use weft_api::endpoint::{Detach, Endpoints, Owner, Sync};
use weft_peer::{FailureKind, Input, ReplyData};
use weft_plugin::{
    Answer, Call, Chore, Effect, Entry, FailedStart, Failure, Leases, Listed, Plugin, Refusal, Reply, Role, StartError,
    Step, Ticket,
};

use super::dockerd::{CALL_TIMEOUT, Phase, Response, State};
use super::{HOST, Host};
use crate::broken::Broken;
use crate::commands::Request;

/// The time for which a step waits for a router that is down.
const ROUTER_WAIT: Duration = Duration::from_secs(5);

/// One run of the plugin.
#[derive(Debug)]
pub(super) struct Process {
    pub(super) plugin: Plugin,
    /// The calls that dockerd has made, each with its reply once that exists.
    calls: BTreeMap<Ticket, Option<Result<Reply, Refusal>>>,
    steps: BTreeMap<Ticket, Task>,
    chores: BTreeMap<Chore, Reading>,
    link: Link,
    /// The book that is being written.
    writing: Option<Vec<Entry>>,
    /// The time at which the process notices that it has been replaced.
    replaced_at: Option<Instant>,
    has_had_release: bool,
}

/// The process's connection to dockerd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Link {
    Closed,
    Opening,
    /// The process follows the events of the dockerd with this id.
    Open(u32),
}

/// A step that is under way.
#[derive(Debug)]
struct Task {
    step: Step,
    since: Instant,
    /// The number of the command that the router has got, and the run of that router.
    command: Option<(u64, u64)>,
    /// The answer that is on its way back.
    answer: Option<Result<Answer, Failure>>,
}

/// What a chore has read, and has yet to give to the machine.
#[derive(Debug)]
enum Reading {
    Nothing,
    Lists(Box<Endpoints>, Vec<Listed>),
    /// The container that the chore has started.
    Start(usize),
}

impl Process {
    pub(super) fn is_busy(&self) -> bool {
        !self.steps.is_empty() || !self.chores.is_empty() || self.writing.is_some()
    }

    pub(super) fn is_working_on(&self, ticket: Ticket) -> bool {
        self.calls.get(&ticket).is_some_and(Option::is_none)
    }
}

impl Host {
    /// Starts a plugin process. A predecessor gets no more calls, and exits once it has noticed that and answered all.
    pub(super) fn start_plugin(&mut self) {
        let now = self.world.now;
        for predecessor in self.processes.values_mut() {
            self.world.count_fault("plugin replaced");
            predecessor.replaced_at.get_or_insert(now + Duration::from_secs(1));
        }
        let book = if self.world.broken == Broken::NoAddressBook { Vec::new() } else { self.book.clone() };
        let mut plugin = Plugin::new(Role::Host, CALL_TIMEOUT, book, self.world.rng.next_u64());
        plugin.watch_docker(now);
        self.plugin_due = None;
        self.process_count += 1;
        let process = Process {
            plugin,
            calls: BTreeMap::new(),
            steps: BTreeMap::new(),
            chores: BTreeMap::new(),
            link: Link::Closed,
            writing: None,
            replaced_at: None,
            has_had_release: false,
        };
        self.processes.insert(self.process_count, process);
    }

    /// Kills all plugin processes. Their sockets close, which ends the ports of containers that have ended.
    pub(super) fn crash_plugin(&mut self) {
        self.world.count_fault("plugin killed");
        for p in Vec::from_iter(self.processes.keys().copied()) {
            self.end_process(p);
        }
        let running = self.dockerd.containers.iter().filter(|container| container.state == State::Running);
        self.ports = running.filter_map(|container| container.address).collect();
        self.plugin_due = Some(self.world.now + self.world.latency(30_000));
    }

    fn end_process(&mut self, p: usize) {
        let process = self.processes.remove(&p).unwrap();
        for task in process.steps.values() {
            self.abort(task);
        }
        for (ticket, reply) in process.calls {
            if let Some(Ok(Reply::Address(cidr))) = reply {
                self.record_lost_address(self.dockerd.caller_of(p, ticket), cidr.addr());
            }
        }
    }

    /// Makes a call to the process that has the socket, if there is one.
    pub(super) fn call_plugin(&mut self, call: Call) -> Option<(usize, Ticket)> {
        let (p, process) = self.processes.iter_mut().next_back()?;
        process.has_had_release |= matches!(call, Call::ReleaseAddress { .. });
        let ticket = process.plugin.handle_call(call, self.world.now);
        process.calls.insert(ticket, None);
        Some((*p, ticket))
    }

    /// Closes the connection of a call, which cancels it unless it has its reply.
    pub(super) fn hang_up(&mut self, p: usize, ticket: Ticket) -> Response {
        self.take_effects(p);
        let process = self.processes.get_mut(&p)?;
        let response = process.calls.remove(&ticket).flatten();
        process.plugin.handle_cancel(ticket, self.world.now);
        if let Some(task) = process.steps.remove(&ticket) {
            self.abort(&task);
        }
        self.take_effects(p);
        response
    }

    /// Passes an event of a container to the processes that listen.
    pub(super) fn announce_event(&mut self) {
        for process in self.processes.values_mut() {
            process.plugin.request(Chore::Containers);
        }
    }

    pub(super) fn advance_plugins(&mut self) {
        let now = self.world.now;
        for p in Vec::from_iter(self.processes.keys().copied()) {
            self.follow_dockerd(p);
            self.process(p).plugin.handle_timeout(now);
            self.take_effects(p);
            for ticket in Vec::from_iter(self.process(p).steps.keys().copied()) {
                if self.world.chance(500) {
                    self.advance_step(p, ticket);
                }
            }
            for chore in Vec::from_iter(self.process(p).chores.keys().copied()) {
                if self.world.chance(300) {
                    self.advance_chore(p, chore);
                }
            }
            if self.world.chance(200)
                && let Some(book) = self.process(p).writing.take()
            {
                self.book.clone_from(&book);
                self.process(p).plugin.handle_saved(Ok(book));
            }
            self.take_effects(p);
            let process = self.process(p);
            if process.replaced_at.is_some_and(|at| at <= now) && process.calls.is_empty() {
                self.end_process(p);
            }
        }
    }

    fn process(&mut self, p: usize) -> &mut Process {
        self.processes.get_mut(&p).unwrap()
    }

    fn take_effects(&mut self, p: usize) {
        let Some(process) = self.processes.get_mut(&p) else {
            return;
        };
        while let Some(effect) = process.plugin.poll_effect() {
            match effect {
                Effect::Step(ticket, step) => {
                    let task = Task { step, since: self.world.now, command: None, answer: None };
                    assert!(process.steps.insert(ticket, task).is_none(), "a call has two steps at a time");
                }
                Effect::Reply(ticket, result) => {
                    if let Some(reply) = process.calls.get_mut(&ticket) {
                        assert!(reply.replace(result).is_none(), "a call has two replies");
                    }
                }
                Effect::EndLease(addr) => drop(self.leases.remove(&addr)),
                Effect::SaveBook(book) => process.writing = Some(book),
                Effect::OpenDocker => process.link = Link::Opening,
                Effect::Run(chore) => {
                    assert!(process.chores.insert(chore, Reading::Nothing).is_none(), "{chore:?} runs twice at a time");
                }
            }
        }
    }

    fn follow_dockerd(&mut self, p: usize) {
        let process = self.processes.get_mut(&p).unwrap();
        match (process.link, self.dockerd.phase) {
            (Link::Closed, _) | (Link::Opening, Phase::Cleaning | Phase::Starting) => {}
            (Link::Open(pid), Phase::Serving | Phase::Stopping) if pid == self.dockerd.pid => {}
            (Link::Opening, Phase::Serving) => {
                process.link = Link::Open(self.dockerd.pid);
                process.plugin.handle_docker_serving(self.world.now);
            }
            (Link::Opening | Link::Open(_), _) => {
                process.link = Link::Closed;
                process.chores.clear();
                process.plugin.handle_docker_away(self.world.now);
            }
        }
    }

    /// Takes a step, or delivers its answer. The leases are read and written at the moment of the delivery.
    fn advance_step(&mut self, p: usize, ticket: Ticket) {
        let now = self.world.now;
        let mut task = self.process(p).steps.remove(&ticket).unwrap();
        let answer = match (task.answer.take(), &task.step) {
            (Some(Ok(Answer::Records(mut records, _))), _) => {
                if self.world.broken == Broken::UnseenKeptAddresses && !self.process(p).has_had_release {
                    records.endpoints.retain(|record| record.owner != Owner::DockerAddress);
                }
                Ok(Answer::Records(records, Some(self.read_leases())))
            }
            (Some(answer), _) => answer,
            (None, Step::Lease(addr)) => Ok(Answer::Leased { is_new: self.leases.insert(*addr, now).is_none() }),
            (None, _) => {
                task.answer = self.take_step(&mut task);
                self.process(p).steps.insert(ticket, task);
                return;
            }
        };
        if let (Step::Reserve(..), Err(Failure::Refused(_))) = (&task.step, &answer) {
            self.record_shortage(p, ticket);
        }
        self.process(p).plugin.handle_answer(ticket, answer, now);
        self.take_effects(p);
    }

    /// Returns the answer to a step, or `None` while the router has not given it.
    fn take_step(&mut self, task: &mut Task) -> Option<Result<Answer, Failure>> {
        let answer = match &task.step {
            Step::ListPorts => Answer::Ports(self.ports.clone()),
            Step::Ping => Answer::Pinged { is_open: self.dockerd.phase == Phase::Serving },
            Step::Unplug(addr) => {
                if self.world.broken != Broken::OrphanedPorts {
                    self.ports.remove(addr);
                }
                Answer::Unplugged
            }
            Step::Free(_, records) if records.is_empty() => Answer::Freed,
            _ if self.world.peers[HOST].up.is_none() => {
                let has_given_up = task.since + ROUTER_WAIT < self.world.now;
                return has_given_up.then(|| Err(Failure::Broken("weft is not running".to_owned())));
            }
            Step::ListRecords => Answer::Records(Box::new(self.records()?), None),
            _ => return self.command_router(task),
        };
        Some(Ok(answer))
    }

    /// Sends a step's command unless the running router has it, and looks for the reply.
    fn command_router(&mut self, task: &mut Task) -> Option<Result<Answer, Failure>> {
        let run = self.world.peers[HOST].run;
        if let Some(reply) = task.command.and_then(|(number, _)| self.world.model.plugin_replies.remove(&number)) {
            return Some(match reply {
                Ok(ReplyData::Attached(attached)) => Ok(Answer::Reserved(attached.addresses[0].addr())),
                Ok(_) => Ok(Answer::Freed),
                Err(failure) if failure.kind == FailureKind::Taken => Err(Failure::Conflict(failure.error)),
                Err(failure) => Err(Failure::Refused(failure.error)),
            });
        }
        if task.command.is_none_or(|(_, sent_to)| sent_to != run) {
            let number = self.world.rng.next_u64();
            task.command = Some((number, run));
            self.world.command(HOST, Request::Plugin(number), |peer, now| match &task.step {
                Step::Reserve(_, record, request) => peer.endpoints(now).attach(record.clone(), (**request).clone()),
                Step::Free(addr, records) => peer.endpoints(now).detach(&records[0], &Detach::Addresses(vec![*addr])),
                step => panic!("{step:?} is no command"),
            });
        }
        None
    }

    /// Closes the connection of a step to the router.
    fn abort(&mut self, task: &Task) {
        let (Some((number, _)), Some(router)) = (task.command, &mut self.world.peers[HOST].up) else {
            return;
        };
        let is_own = |request: &Request| matches!(request, Request::Plugin(of) if *of == number);
        if let Some(ticket) =
            router.requests.iter().find(|(_, (request, _))| is_own(request)).map(|(ticket, _)| *ticket)
        {
            self.world.dispatch(HOST, Input::Cancel(ticket));
        }
    }

    /// Lets a chore read Docker and the router, or give what it has read some time ago to the machine.
    fn advance_chore(&mut self, p: usize, chore: Chore) {
        let now = self.world.now;
        let reading = self.process(p).chores.remove(&chore).unwrap();
        let leases = self.read_leases();
        let mut again_in = None;
        let next = match (chore, reading, self.records()) {
            (Chore::Containers | Chore::Networks, Reading::Nothing, Some(records)) => {
                Some(Reading::Lists(Box::new(records), self.list_containers(chore)))
            }
            (Chore::Containers, Reading::Lists(records, containers), Some(_)) => {
                again_in = self.report_containers(p, &records, &containers);
                None
            }
            (Chore::Networks, Reading::Lists(_, containers), _) => {
                let listed = containers.iter().flat_map(|container| container.addresses.clone()).collect();
                self.process(p).plugin.handle_endpoints(&listed, &leases, now);
                None
            }
            (Chore::FailedStarts, Reading::Nothing, Some(records)) => {
                let given_up = self.given_up();
                self.process(p).plugin.handle_failed_starts(given_up, &records, now);
                self.start_next(p)
            }
            (Chore::FailedStarts, Reading::Start(c), _) => match self.dockerd.containers[c].state {
                State::Queued | State::Requesting(_) | State::Plugging => Some(Reading::Start(c)),
                _ => {
                    let error = StartError { text: "refused".to_owned(), is_of_weft: true };
                    let result = if self.dockerd.containers[c].has_failed { Err(error) } else { Ok(()) };
                    self.process(p).plugin.handle_started(result, now);
                    self.start_next(p)
                }
            },
            (_, _, records) => {
                again_in = records.is_none().then_some(ROUTER_WAIT);
                None
            }
        };
        match next {
            Some(reading) => drop(self.process(p).chores.insert(chore, reading)),
            None => self.process(p).plugin.handle_chore_done(chore, again_in, now),
        }
        self.take_effects(p);
    }

    /// Lists the containers. Docker's networks have an address before the list of containers shows it.
    fn list_containers(&self, chore: Chore) -> Vec<Listed> {
        let existing = self.dockerd.containers.iter().filter(|container| container.state != State::Removed);
        let listed = existing.map(|container| {
            let is_shown = container.state == State::Running || chore == Chore::Networks;
            Listed {
                id: container.id.clone(),
                name: container.name.clone(),
                addresses: if is_shown { Vec::from_iter(container.address) } else { Vec::new() },
                fixed: Vec::from_iter(container.fixed),
            }
        });
        listed.collect()
    }

    /// Gives a list to the machine, and its report to the router. Returns the time after which the router wants another.
    fn report_containers(&mut self, p: usize, records: &Endpoints, containers: &[Listed]) -> Option<Duration> {
        let now = self.world.now;
        let leases = self.read_leases();
        let mut used = self.ports.clone();
        used.extend(containers.iter().flat_map(|container| &container.addresses));
        let plugin = &mut self.process(p).plugin;
        plugin.handle_containers(containers);
        let mut report = Sync::new([Owner::DockerAddress]);
        report.running = plugin.needed_records(records, &used, &leases, now);
        let synced = self.world.command(HOST, Request::Other, |peer, now| peer.endpoints(now).sync(&report))?;
        synced.again_in_ms.map(Duration::from_millis)
    }

    fn given_up(&self) -> Vec<FailedStart> {
        let stopped = self.dockerd.containers.iter().filter(|container| container.state == State::Stopped);
        let failed = stopped.filter(|container| container.has_failed && container.restarts && container.has_run);
        failed.map(|container| FailedStart { id: container.id.clone(), name: container.name.clone() }).collect()
    }

    fn start_next(&mut self, p: usize) -> Option<Reading> {
        let id = self.process(p).plugin.poll_start()?;
        let c = self.dockerd.containers.iter().position(|container| container.id == id).unwrap();
        self.world.count_event("failed starts repeated");
        self.start_container(c);
        Some(Reading::Start(c))
    }

    /// Returns the router's records, unless it is down.
    pub(super) fn records(&self) -> Option<Endpoints> {
        Some(self.world.peers[HOST].up.as_ref()?.status().endpoints())
    }

    fn read_leases(&self) -> Leases {
        self.leases.iter().map(|(addr, written)| (*addr, self.world.now - *written)).collect()
    }
}
