//! The world the peers live in: the clock, all that is on its way, and the hand that starts, stops
//! and uses peers.
//!
//! Invariant: everything happens in the order of its time, ties in the order of its making, and
//! nothing but the seed decides.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash};
use std::time::{Duration, Instant};

use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};
use weft_desired::Part;
use weft_ipam::Subnet;
use weft_peer::{Input, Now};
use weft_router::{ConnId, Reason};
use weft_wire::PeerName;

use crate::broken::Broken;
use crate::kernel::Kernel;
use crate::model::Model;
use crate::peer::{Peer, Settings};
use crate::underlay::{End, Underlay};
use crate::wires::Wire;

pub(crate) struct World {
    seed: u64,
    /// Whether it is one of the stories that a seed alone tells.
    pub(crate) is_story: bool,
    /// Its name, if the seed does not choose it.
    pub(crate) story: Option<&'static str>,
    pub(crate) now: Instant,
    pub(crate) start: Instant,
    pub(crate) rng: ChaCha20Rng,
    pub(crate) peers: Vec<Peer>,
    pub(crate) net: Underlay,
    pub(crate) hosts: Hosts,
    pub(crate) model: Model,
    pub(crate) broken: Broken,
    /// Nothing is compared with the model: it is about what things cost.
    pub(crate) unchecked: bool,
    /// How often each kind of fault was made.
    pub(crate) faults: BTreeMap<&'static str, u64>,
    /// How often each thing that is no fault has happened.
    pub(crate) sights: BTreeMap<&'static str, u64>,
    /// Whether there are policies, services and gateways, and containers have interfaces and labels for them.
    pub(crate) has_objects: bool,
    /// Whether clocks run at rates and show times of their own.
    pub(crate) wrong_clocks: bool,
    /// Between which rates.
    pub(crate) rates: std::ops::Range<u32>,
    /// The pool that all peers are told of, if it is not the usual one.
    pub(crate) first_pool: Option<Subnet>,
    /// A pool that peers make while they run, in some runs.
    pub(crate) second_pool: Option<Subnet>,
    /// Peers that are gone for good.
    pub(crate) lost: Vec<PeerName>,
    /// How likely a peer crashes before it carries out an effect, in a hundred thousand.
    pub(crate) crashes: u64,
    /// A fold over all that happened, to compare two runs.
    pub(crate) trace: DefaultHasher,
    pub(crate) events: u64,
    queue: BTreeMap<(Instant, u64), Delivery>,
    /// When peers' machines want to be called.
    due: BTreeSet<(Instant, usize)>,
    made: u64,
}

/// What is wrong with all hosts. Shares are per mille.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Hosts {
    /// A write, and a change of the kernel, take up to a millisecond more than this.
    pub(crate) disk_ms: u64,
    pub(crate) kernel_ms: u64,
    pub(crate) write_failures: u64,
    /// Tables that the kernel refuses.
    pub(crate) refusals: u64,
    /// Tables that take seconds.
    pub(crate) stalls: u64,
}

/// Something that will happen.
#[derive(Debug)]
pub(crate) enum Delivery {
    Knock(End, Wire),
    DialFailed(End, Reason),
    Pipe(End),
    Datagram(Wire, Vec<u8>),
    /// A write of this run of a peer ends.
    Written(usize, u64),
    /// The driver of this run of a peer is done with a part.
    Reconciled(usize, u64, Part),
    /// A container's engine tries again to attach it.
    Attach(usize),
    Start(usize),
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let now = Instant::now();
        Self {
            seed,
            is_story: false,
            story: None,
            now,
            start: now,
            rng: ChaCha20Rng::seed_from_u64(seed),
            peers: Vec::new(),
            net: Underlay::default(),
            hosts: Hosts::default(),
            model: Model::default(),
            broken: Broken::Nothing,
            unchecked: false,
            faults: BTreeMap::new(),
            sights: BTreeMap::new(),
            has_objects: false,
            wrong_clocks: false,
            rates: 600..1601,
            first_pool: None,
            second_pool: None,
            lost: Vec::new(),
            crashes: 0,
            trace: DefaultHasher::new(),
            events: 0,
            queue: BTreeMap::new(),
            due: BTreeSet::new(),
            made: 0,
        }
    }

    /// So many peers on a good network, started, not connected.
    pub(crate) fn of(seed: u64, count: usize) -> Self {
        let mut world = Self::new(seed);
        world.net.weather.delay_ms = 20;
        for n in 0..count {
            world.add(Settings::new(n));
        }
        world
    }

    pub(crate) fn add(&mut self, settings: Settings) -> usize {
        let n = self.install(settings);
        self.boot(n);
        n
    }

    /// A host that does not run yet.
    pub(crate) fn install(&mut self, settings: Settings) -> usize {
        let n = self.peers.len();
        self.peers.push(Peer::new(settings, &mut self.rng));
        if self.wrong_clocks {
            self.fault("wrong clock");
            self.peers[n].clock = self.wrong_clock();
        }
        n
    }

    /// Makes disks and kernels slow and unreliable, in most runs.
    pub(crate) fn wear_hosts(&mut self) {
        self.hosts = Hosts {
            disk_ms: [0, 20, 300][self.pick(3)],
            kernel_ms: [0, 50, 500][self.pick(3)],
            write_failures: self.random(2) * 50,
            refusals: self.random(2) * 50,
            stalls: self.random(2) * 200,
        };
    }

    /// Disks and kernels fail no more, though they stay slow.
    pub(crate) fn mend_hosts(&mut self) {
        self.crashes = 0;
        (self.hosts.write_failures, self.hosts.refusals, self.hosts.stalls) = (0, 0, 0);
    }

    /// A host whose disk is a copy of that one's.
    pub(crate) fn add_clone(&mut self, of: usize, settings: Settings) -> usize {
        let n = self.peers.len();
        self.peers.push(self.peers[of].copy(settings));
        self.boot(n);
        n
    }

    pub(crate) fn random(&mut self, below: u64) -> u64 {
        self.rng.next_u64() % below
    }

    pub(crate) fn pick(&mut self, len: usize) -> usize {
        usize::try_from(self.random(len as u64)).unwrap()
    }

    pub(crate) fn chance(&mut self, per_mille: u64) -> bool {
        per_mille > 0 && self.random(1000) < per_mille
    }

    /// How long something takes that takes about so many milliseconds at the most.
    pub(crate) fn latency(&mut self, most_ms: u64) -> Duration {
        Duration::from_micros(1 + self.random((most_ms + 1) * 1000))
    }

    pub(crate) fn seed_bytes(&mut self) -> [u8; 32] {
        let mut seed = [0; 32];
        self.rng.fill_bytes(&mut seed);
        seed
    }

    pub(crate) fn later(&mut self, delay: Duration, delivery: Delivery) {
        self.at(self.now + delay, delivery);
    }

    pub(crate) fn at(&mut self, at: Instant, delivery: Delivery) {
        self.made += 1;
        self.queue.insert((at, self.made), delivery);
    }

    pub(crate) fn fault(&mut self, kind: &'static str) {
        *self.faults.entry(kind).or_default() += 1;
    }

    pub(crate) fn sight(&mut self, kind: &'static str) {
        *self.sights.entry(kind).or_default() += 1;
    }

    pub(crate) fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        let (mut at, mut times) = (self.now, 0);
        while let Some(next) = self.next_time().filter(|next| *next <= end) {
            times = if next <= at { times + 1 } else { 0 };
            let reasons = || {
                let reason = |n: usize| Some(self.peers[n].up.as_ref()?.poll_timeout(self.now_at(n)).1);
                (0..self.peers.len()).map(reason).collect::<Vec<_>>()
            };
            assert!(times < 50_000, "busy at {:?}: {:?}", next - self.start, reasons());
            at = next.max(at);
            self.now = at;
            self.step();
        }
        self.now = end;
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
            self.tell(n, Input::Timeout);
        }
        while let Some(entry) = self.queue.first_entry().filter(|e| e.key().0 <= now) {
            let delivery = entry.remove();
            self.events += 1;
            (std::mem::discriminant(&delivery), now - self.start).hash(&mut self.trace);
            self.happen(delivery);
        }
        if !self.unchecked {
            self.check_addresses();
        }
    }

    fn happen(&mut self, delivery: Delivery) {
        match delivery {
            Delivery::Knock(end, wire) => self.knock(end, wire),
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

    /// When a peer's machines want to be called.
    pub(crate) fn set_due(&mut self, n: usize, due: Option<Instant>) {
        let before = std::mem::replace(&mut self.peers[n].due, due);
        if before != due {
            if let Some(before) = before {
                self.due.remove(&(before, n));
            }
            self.due.extend(due.map(|at| (at, n)));
        }
    }

    /// Gives an input to the peer that has this end, if it still runs.
    pub(crate) fn tell_end(&mut self, (n, run, _): End, input: Input) {
        if self.peers[n].running(run).is_some() {
            self.tell(n, input);
        }
    }

    /// The process ends at once; without power its connections do not even end.
    pub(crate) fn kill(&mut self, n: usize, silently: bool) {
        self.drop_pipes_of(n, silently);
        self.set_due(n, None);
        let peer = &mut self.peers[n];
        peer.is_dark = silently;
        peer.run += 1;
        if silently {
            peer.kernel = Kernel::default();
        }
        if peer.up.take().is_some_and(|up| up.writer.is_writing) {
            self.fault("write lost");
        }
        self.forget_requests(n);
    }

    /// What callers and the peer itself have asked of a run is not answered any more.
    pub(crate) fn forget_requests(&mut self, n: usize) {
        let containers = &self.model.containers;
        self.model.asked.retain(|c| containers[*c].host != n);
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

    /// Host and disk are lost; what comes back in its place is somebody else.
    pub(crate) fn lose_disk(&mut self, n: usize) {
        self.kill(n, true);
        self.lost.push(self.peers[n].name);
        self.reinstall(n);
        self.model.forget_peer(n);
    }

    /// `weft reset --identity` of a clone: it is a host like any other when it starts again.
    pub(crate) fn reset_identity(&mut self, n: usize) {
        self.kill(n, false);
        self.reinstall(n);
    }

    fn reinstall(&mut self, n: usize) {
        let mut settings = self.peers[n].settings.clone();
        settings.psk = self.model.keyring.anchor().or(settings.psk);
        self.peers[n].replace(settings, &mut self.rng);
    }

    /// Ends in order, as `weft stop` does.
    pub(crate) fn stop(&mut self, n: usize) {
        self.end_in_order(n, false);
    }

    /// Ends with a farewell, as before `weft reset`.
    pub(crate) fn leave(&mut self, n: usize) {
        self.end_in_order(n, true);
    }

    fn end_in_order(&mut self, n: usize, is_leaving: bool) {
        let run = self.peers[n].run;
        let step = |world: &mut Self, call: fn(&mut weft_peer::Peer, Now)| {
            let now = world.now_at(n);
            if let Some(up) = world.peers[n].running(run) {
                call(up, now);
                world.work(n);
            }
        };
        step(self, |peer, _| peer.begin_stop());
        while self.peers[n].running(run).is_some_and(|up| !up.is_saved()) {
            self.run_ms(10);
        }
        if is_leaving {
            step(self, weft_peer::Peer::say_farewell);
            self.run_ms(100);
            step(self, weft_peer::Peer::shut_down);
        }
        self.run_ms(50);
        if self.peers[n].running(run).is_some() {
            self.kill(n, false);
        }
    }

    pub(crate) fn end(&self, n: usize, conn: ConnId) -> End {
        (n, self.peers[n].run, conn)
    }

    /// How to have this again.
    pub(crate) fn replay(&self) -> String {
        let after = self.now - self.start;
        let seed = self.seed;
        if !self.is_story {
            return format!("after {after:?}, seed {seed}");
        }
        let story = self.story.map(|name| format!(" --story {name}")).unwrap_or_default();
        let rule = (self.broken != Broken::Nothing).then(|| format!(" --break {}", self.broken.rule()));
        format!("after {after:?}; cargo xtask sim --seed {seed}{story}{}", rule.unwrap_or_default())
    }
}
