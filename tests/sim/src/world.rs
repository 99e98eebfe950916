//! The simulated world: its clock, its event queue, and the methods that start and stop peers.
//!
//! Invariant: events happen in the order of their times, ties in the order in which they were scheduled, and only the
//! seed decides the course of a run.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash};
use std::time::{Duration, Instant};

use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};
use weft_ipam::Subnet;
use weft_peer::{Input, Now};
use weft_router::{ConnId, Reason};
use weft_rules::Part;
use weft_wire::PeerName;

use crate::broken::Broken;
use crate::kernel::Kernel;
use crate::model::Model;
use crate::peer::{Peer, Settings};
use crate::underlay::{PipeEnd, Underlay};
use crate::wires::Wire;

/// The longest virtual time that [`World::run_until`] waits. It covers several waits between dials (90 s each).
const RUN_UNTIL_TIMEOUT: Duration = Duration::from_secs(300);
/// The number of steps without progress of the clock at which a run counts as a busy loop.
const MAX_STEPS_PER_INSTANT: u32 = 50_000;

/// The whole state of one simulation: hosts, network, model and virtual time.
pub(crate) struct World {
    pub(crate) seed: u64,
    /// True if each new host gets an admin's certificate.
    pub(crate) certifies_hosts: bool,
    pub(crate) now: Instant,
    pub(crate) start: Instant,
    pub(crate) rng: ChaCha20Rng,
    pub(crate) peers: Vec<Peer>,
    pub(crate) net: Underlay,
    pub(crate) host_faults: HostFaults,
    pub(crate) model: Model,
    pub(crate) broken: Broken,
    /// True if the run only measures costs, and skips the comparisons with the model.
    pub(crate) skips_checks: bool,
    /// The number of injected faults, by kind.
    pub(crate) faults: BTreeMap<&'static str, u64>,
    /// The number of notable events other than faults, by kind.
    pub(crate) events: BTreeMap<&'static str, u64>,
    /// True if the run has policies, services and gateways, and its containers have interfaces and labels for them.
    pub(crate) has_objects: bool,
    /// True if each new host gets a clock with a random rate and time of day.
    pub(crate) wrong_clocks: bool,
    /// The range of the rates of wrong clocks, per mille of the true rate.
    pub(crate) clock_rates: std::ops::Range<u32>,
    /// The pool that all peers are launched with, if it is not the default one.
    pub(crate) first_pool: Option<Subnet>,
    /// A pool that peers create while they run, in some runs.
    pub(crate) second_pool: Option<Subnet>,
    /// The peers that are gone for good.
    pub(crate) lost: Vec<PeerName>,
    /// The probability that a peer crashes before it carries out an effect, in parts per hundred thousand.
    pub(crate) crash_rate: u64,
    /// A hash of all deliveries so far, by which two runs are compared.
    pub(crate) trace: DefaultHasher,
    pub(crate) delivery_count: u64,
    queue: BTreeMap<(Instant, u64), Delivery>,
    /// The next timeout of each running peer, with the peer's index.
    due: BTreeSet<(Instant, usize)>,
    /// The number of deliveries scheduled so far, which orders those of the same instant.
    sequence: u64,
}

/// The delays and failure rates of the disks and kernels of all hosts. Rates are per mille.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct HostFaults {
    /// The longest duration of a disk write, not counting up to one more millisecond.
    pub(crate) disk_ms: u64,
    /// The longest duration of a change of the kernel, not counting up to one more millisecond.
    pub(crate) kernel_ms: u64,
    pub(crate) write_failures: u64,
    /// The share of nftables tables that the kernel refuses.
    pub(crate) refusals: u64,
    /// The share of nftables tables that take seconds to load.
    pub(crate) stalls: u64,
}

/// A scheduled event in the world's queue.
#[derive(Debug)]
pub(crate) enum Delivery {
    DialArrived(PipeEnd, Wire),
    DialFailed(PipeEnd, Reason),
    Pipe(PipeEnd),
    Datagram(Wire, Vec<u8>),
    /// The end of a disk write, for a host and a run of its peer.
    Written(usize, u64),
    /// The end of the reconciler's work on a part of the desired state, for a host and a run of its peer.
    Reconciled(usize, u64, Part),
    /// An engine's retry of a container's attach.
    Attach(usize),
    Start(usize),
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let now = Instant::now();
        Self {
            seed,
            certifies_hosts: false,
            now,
            start: now,
            rng: ChaCha20Rng::seed_from_u64(seed),
            peers: Vec::new(),
            net: Underlay::default(),
            host_faults: HostFaults::default(),
            model: Model::default(),
            broken: Broken::Nothing,
            skips_checks: false,
            faults: BTreeMap::new(),
            events: BTreeMap::new(),
            has_objects: false,
            wrong_clocks: false,
            clock_rates: 600..1601,
            first_pool: None,
            second_pool: None,
            lost: Vec::new(),
            crash_rate: 0,
            trace: DefaultHasher::new(),
            delivery_count: 0,
            queue: BTreeMap::new(),
            due: BTreeSet::new(),
            sequence: 0,
        }
    }

    /// Creates a world with `count` running, unconnected peers on a network without faults.
    pub(crate) fn with_peers(seed: u64, count: usize) -> Self {
        let mut world = Self::new(seed);
        world.net.impairments.delay_ms = 20;
        for n in 0..count {
            world.add(Settings::new(n));
        }
        world
    }

    /// Adds a host and starts its peer; returns the host's index.
    pub(crate) fn add(&mut self, settings: Settings) -> usize {
        let n = self.install(settings);
        self.boot(n);
        n
    }

    /// Adds a host without starting its peer; returns the host's index.
    pub(crate) fn install(&mut self, settings: Settings) -> usize {
        let n = self.peers.len();
        self.peers.push(Peer::new(settings, &mut self.rng));
        if self.certifies_hosts {
            self.certify_as_admin(n);
        }
        if self.wrong_clocks {
            self.count_fault("wrong clock");
            self.peers[n].clock = self.wrong_clock();
        }
        n
    }

    /// Makes disks and kernels slow and unreliable, in most runs.
    pub(crate) fn degrade_hosts(&mut self) {
        self.host_faults = HostFaults {
            disk_ms: [0, 20, 300][self.pick(3)],
            kernel_ms: [0, 50, 500][self.pick(3)],
            write_failures: self.random(2) * 50,
            refusals: self.random(2) * 50,
            stalls: self.random(2) * 200,
        };
    }

    /// Stops crashes and the failures of disks and kernels, which stay slow.
    pub(crate) fn repair_hosts(&mut self) {
        self.crash_rate = 0;
        self.host_faults.write_failures = 0;
        self.host_faults.refusals = 0;
        self.host_faults.stalls = 0;
    }

    /// Adds and starts a host whose disk is a copy of that of the host `original`; returns its index.
    pub(crate) fn add_clone(&mut self, original: usize, settings: Settings) -> usize {
        let n = self.peers.len();
        self.peers.push(self.peers[original].copy(settings));
        self.boot(n);
        n
    }

    pub(crate) fn random(&mut self, below: u64) -> u64 {
        self.rng.next_u64() % below
    }

    /// Returns a random index below `len`.
    pub(crate) fn pick(&mut self, len: usize) -> usize {
        usize::try_from(self.random(len as u64)).unwrap()
    }

    /// Returns a random item of a slice, or `None` without a random draw if the slice is empty.
    pub(crate) fn one_of<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        if items.is_empty() {
            return None;
        }
        Some(items[self.pick(items.len())].clone())
    }

    /// Returns true with the given probability. A probability of zero makes no random draw.
    pub(crate) fn chance(&mut self, per_mille: u64) -> bool {
        per_mille > 0 && self.random(1000) < per_mille
    }

    /// Returns a random duration between one microsecond and `max_ms + 1` milliseconds.
    pub(crate) fn latency(&mut self, max_ms: u64) -> Duration {
        Duration::from_micros(1 + self.random((max_ms + 1) * 1000))
    }

    pub(crate) fn seed_bytes(&mut self) -> [u8; 32] {
        let mut seed = [0; 32];
        self.rng.fill_bytes(&mut seed);
        seed
    }

    pub(crate) fn schedule_in(&mut self, delay: Duration, delivery: Delivery) {
        self.schedule_at(self.now + delay, delivery);
    }

    pub(crate) fn schedule_at(&mut self, at: Instant, delivery: Delivery) {
        self.sequence += 1;
        self.queue.insert((at, self.sequence), delivery);
    }

    pub(crate) fn count_fault(&mut self, kind: &'static str) {
        *self.faults.entry(kind).or_default() += 1;
    }

    pub(crate) fn count_event(&mut self, kind: &'static str) {
        *self.events.entry(kind).or_default() += 1;
    }

    /// Advances virtual time by `duration`, and handles all timeouts and deliveries on the way.
    pub(crate) fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        let mut steps_at_instant = 0;
        while let Some(next) = self.next_time().filter(|next| *next <= end) {
            steps_at_instant = if next <= self.now { steps_at_instant + 1 } else { 0 };
            assert!(
                steps_at_instant < MAX_STEPS_PER_INSTANT,
                "busy at {:?}: {:?}",
                next - self.start,
                self.timeout_reasons()
            );
            self.now = next.max(self.now);
            self.step();
        }
        self.now = end;
    }

    /// Returns the reason for each peer's next timeout; `None` for a peer that is down.
    fn timeout_reasons(&self) -> Vec<Option<impl std::fmt::Debug>> {
        (0..self.peers.len()).map(|n| Some(self.peers[n].up.as_ref()?.poll_timeout(self.now_at(n)).1)).collect()
    }

    /// Runs until `condition` holds, checking it every ten milliseconds. Panics with `what` after five minutes.
    pub(crate) fn run_until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) {
        let deadline = self.now + RUN_UNTIL_TIMEOUT;
        while !condition(self) {
            assert!(self.now < deadline, "not in five minutes: {what} {}", self.replay_hint());
            self.run_ms(10);
        }
    }

    pub(crate) fn run_ms(&mut self, ms: u64) {
        self.run(Duration::from_millis(ms));
    }

    pub(crate) fn run_secs(&mut self, secs: u64) {
        self.run(Duration::from_secs(secs));
    }

    fn next_time(&self) -> Option<Instant> {
        let queued = self.queue.first_key_value().map(|((at, _), _)| *at);
        let timer = self.due.first().map(|(at, _)| *at);
        timer.into_iter().chain(queued).min()
    }

    fn step(&mut self) {
        let now = self.now;
        let due = self.due.iter().take_while(|(due, _)| *due <= now);
        for n in due.map(|(_, n)| *n).collect::<BTreeSet<_>>() {
            self.dispatch(n, Input::Timeout);
        }
        while let Some(entry) = self.queue.first_entry().filter(|e| e.key().0 <= now) {
            let delivery = entry.remove();
            self.delivery_count += 1;
            (std::mem::discriminant(&delivery), now - self.start).hash(&mut self.trace);
            self.deliver(delivery);
        }
        if !self.skips_checks {
            self.check_addresses();
        }
    }

    fn deliver(&mut self, delivery: Delivery) {
        match delivery {
            Delivery::DialArrived(end, wire) => self.accept_dial(end, wire),
            Delivery::DialFailed(end, why) => self.dial_failed(end, why),
            Delivery::Pipe(end) => self.drain(end),
            Delivery::Datagram(wire, bytes) => {
                bytes.hash(&mut self.trace);
                self.datagram(wire, bytes);
            }
            Delivery::Written(n, run) | Delivery::Reconciled(n, run, _) if self.peers[n].run != run => {}
            Delivery::Written(n, _) => self.end_write(n),
            Delivery::Reconciled(n, _, part) => self.end_part(n, part),
            Delivery::Attach(c) => self.retry_attach(c),
            Delivery::Start(n) => self.start(n),
        }
    }

    /// Sets or clears the time of a peer's next timeout.
    pub(crate) fn set_due(&mut self, n: usize, due: Option<Instant>) {
        let before = std::mem::replace(&mut self.peers[n].due, due);
        if before != due {
            if let Some(before) = before {
                self.due.remove(&(before, n));
            }
            self.due.extend(due.map(|at| (at, n)));
        }
    }

    /// Gives an input to the peer at a pipe's end, unless that run of the peer has ended.
    pub(crate) fn dispatch_to_end(&mut self, (n, run, _): PipeEnd, input: Input) {
        if self.peers[n].running(run).is_some() {
            self.dispatch(n, input);
        }
    }

    /// Ends a peer's process at once. If the host loses power, its kernel state is lost and its connections are not
    /// closed.
    pub(crate) fn kill(&mut self, n: usize, loses_power: bool) {
        self.drop_pipes_of(n, loses_power);
        self.set_due(n, None);
        let peer = &mut self.peers[n];
        peer.is_powered_off = loses_power;
        peer.run += 1;
        if loses_power {
            peer.kernel = Kernel::default();
        }
        if peer.up.take().is_some_and(|up| up.writer.is_writing) {
            self.count_fault("write lost");
        }
        self.forget_requests(n);
    }

    /// Drops the pending attaches and kernel changes of a peer's run, which will not be answered.
    pub(crate) fn forget_requests(&mut self, n: usize) {
        let containers = &self.model.containers;
        self.model.awaiting_address.retain(|c| containers[*c].host != n);
        self.queue.retain(|_, delivery| !matches!(delivery, Delivery::Reconciled(host, ..) if *host == n));
    }

    pub(crate) fn start(&mut self, n: usize) {
        if self.peers[n].up.is_none() {
            self.boot(n);
        }
    }

    pub(crate) fn restart(&mut self, n: usize) {
        self.kill(n, false);
        self.start(n);
    }

    /// Powers a host off and wipes its disk, so that it starts again with a new identity.
    pub(crate) fn lose_disk(&mut self, n: usize) {
        self.kill(n, true);
        self.lost.push(self.peers[n].name);
        self.reinstall(n);
        self.model.forget_peer(n);
    }

    /// Simulates `weft reset --identity` on a clone, which is an ordinary new host when it starts again.
    pub(crate) fn reset_identity(&mut self, n: usize) {
        self.kill(n, false);
        self.reinstall(n);
    }

    fn reinstall(&mut self, n: usize) {
        let mut settings = self.peers[n].settings.clone();
        settings.psk = self.model.keyring.anchor().or(settings.psk);
        self.peers[n].replace(settings, &mut self.rng);
        if self.certifies_hosts {
            self.certify_as_admin(n);
        }
    }

    /// Stops a peer gracefully, as `weft stop` does.
    pub(crate) fn stop(&mut self, n: usize) {
        self.stop_gracefully(n, false);
    }

    /// Stops a peer after it has announced its departure, as before `weft reset`.
    pub(crate) fn leave(&mut self, n: usize) {
        self.stop_gracefully(n, true);
    }

    fn stop_gracefully(&mut self, n: usize, is_leaving: bool) {
        let run = self.peers[n].run;
        self.call_if_running(n, run, |peer, now| peer.begin_stop(now));
        while self.peers[n].running(run).is_some_and(|up| !up.is_saved()) {
            self.run_ms(10);
        }
        if is_leaving {
            self.call_if_running(n, run, weft_peer::Peer::withdraw_from_gossip);
            self.run_ms(100);
            self.call_if_running(n, run, weft_peer::Peer::shut_down);
        }
        self.run_ms(50);
        if self.peers[n].running(run).is_some() {
            self.kill(n, false);
        }
    }

    /// Calls a peer and carries out its effects, unless the given run has ended.
    fn call_if_running(&mut self, n: usize, run: u64, call: fn(&mut weft_peer::Peer, Now)) {
        let now = self.now_at(n);
        if let Some(up) = self.peers[n].running(run) {
            call(up, now);
            self.run_effects(n);
        }
    }

    /// Returns the pipe end of a connection of a peer's current run.
    pub(crate) fn end(&self, n: usize, conn: ConnId) -> PipeEnd {
        (n, self.peers[n].run, conn)
    }

    /// Returns the virtual time and the seed, for the message of a failed check.
    pub(crate) fn replay_hint(&self) -> String {
        format!("after {:?}, seed {}", self.now - self.start, self.seed)
    }
}
