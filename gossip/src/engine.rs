//! The gossip state machine: takes messages from neighbours, and emits messages and changes.
//!
//! * A change, our own or a neighbour's, is sent [`DEBOUNCE`] later to each neighbour that may not have it yet.
//!   Neighbours with a working link to its author, to the peer it came from, or to one of three forwarders that all
//!   agree on receive it from that peer instead. So a change crosses one hop per debounce.
//! * Each neighbour gets one checksum of everything we know every [`CHECKSUM_ROUND_TICKS`] ticks. If it keeps
//!   differing, `exchange.rs` finds out what is missing.
//! * With a new neighbour the comparison begins at once; `catch_up.rs` reports its end.
//!
//! A newer run with our own name hides us from all peers. It is kept beside ours and reported, so that the caller can
//! react.
//!
//! Invariants: nothing is sent to anybody but neighbours; at most one pass per [`DEBOUNCE`], and one
//! message to each neighbour in it; only we write our own run.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_trust::Member;
use weft_wire::PeerName;

use crate::catch_up::CatchUp;
use crate::counters::Counters;
use crate::key::{CERTIFICATE, Entry, PEER, Topic};
use crate::message::{self, Delta};
use crate::partial::PartialRun;
use crate::run::{Progress, Run};
use crate::store::Store;
use crate::view::{UNREACHABLE_TIMEOUT, View};
use crate::{Change, MAX_ENTRIES, PublishError, StartError};

/// The time for which gossip gathers changes before it reports and forwards them.
pub const DEBOUNCE: Duration = Duration::from_millis(25);
/// The debounce time while more than [`BUSY_DEBOUNCE_THRESHOLD`] runs change at once, as when a large cluster starts or
/// two clusters join. Sending each change separately would then be most of the work.
const BUSY_DEBOUNCE: Duration = Duration::from_millis(200);
/// The number of changed runs in one pass above which [`BUSY_DEBOUNCE`] applies.
const BUSY_DEBOUNCE_THRESHOLD: usize = 16;
/// The interval of gossip's periodic work, which includes sending our checksum to some of the neighbours.
pub const TICK: Duration = Duration::from_secs(1);
/// The number of ticks between two checksums to the same neighbour.
const CHECKSUM_ROUND_TICKS: usize = 5;
/// A metered neighbour gets a checksum only once in this many rounds: every 30 seconds.
const METERED_CHECKSUM_ROUNDS: usize = 6;

/// An action or notification for the caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A message that the caller should send to a neighbour. Gossip recovers from lost messages.
    Send {
        /// The neighbour to send the message to.
        to: PeerName,
        /// The input for the neighbour's [`Gossip::handle_message`], at most 65,507 bytes.
        bytes: Vec<u8>,
    },
    /// Another peer's state has changed.
    Change(Change),
    /// Everything that this new neighbour had when it connected has been reported.
    CaughtUp {
        /// The neighbour that gossip has caught up with.
        peer: PeerName,
    },
}

/// The gossip state machine of one peer. It holds the entries published by this peer and all others.
#[derive(Debug)]
pub struct Gossip {
    pub(crate) us: Run,
    pub(crate) store: Store,
    pub(crate) view: View,
    pub(crate) neighbours: BTreeMap<PeerName, Neighbour>,
    /// Runs that have advanced since the last pass.
    changed_runs: BTreeMap<Run, ChangedRun>,
    pub(crate) events: VecDeque<Event>,
    pub(crate) counters: Counters,
    /// The highest generation that a run can have by now.
    pub(crate) max_generation: u64,
    /// A complete newer run with our name, and when it was reported.
    pub(crate) duplicate: Option<(Run, Instant)>,
    /// The time of the next pass, which reports and forwards changes; `None` if no pass is scheduled.
    pass_at: Option<Instant>,
    /// The current debounce time.
    debounce: Duration,
    tick_at: Instant,
    ticks: usize,
    /// The time of the last change to the store.
    pub(crate) changed_at: Instant,
    /// The cached checksum of all advertised runs; valid until something changes.
    pub(crate) sum: Option<u128>,
    /// Our signing key, certificate and trusted keys; `None` in a network without certificates.
    pub(crate) member: Option<Arc<Member>>,
    /// True once we have warned that the store is full.
    pub(crate) has_warned_full: bool,
}

/// Our state for a neighbour, apart from its published entries.
#[derive(Debug, Default)]
pub(crate) struct Neighbour {
    /// The version of each run that the neighbour is known to have.
    pub(crate) has: BTreeMap<Run, u64>,
    /// True if the neighbour's last checksum differed from ours.
    pub(crate) differs: bool,
    /// The runs requested from the neighbour since the last tick, each with the version that we had then.
    pub(crate) requested: BTreeMap<Run, u64>,
    /// The number of replies sent to the neighbour since the last tick.
    pub(crate) replies: u32,
    /// True once we have warned that the neighbour's messages cannot be decoded.
    pub(crate) has_warned_undecodable: bool,
    /// The progress of catching up; `None` once we have everything that the neighbour had when it connected.
    pub(crate) catch_up: Option<CatchUp>,
    /// The run that the neighbour is sending in several messages.
    pub(crate) partial: Option<PartialRun>,
    /// True if the neighbour has sent a run that we rejected because its peer had no valid certificate.
    pub(crate) has_sent_non_member: bool,
    /// True if traffic to the neighbour costs money.
    is_metered: bool,
}

impl Neighbour {
    fn record_version(&mut self, run: Run, version: u64) {
        let has = self.has.entry(run).or_default();
        *has = version.max(*has);
    }
}

/// A run that has changed.
#[derive(Debug, Default)]
struct ChangedRun {
    /// The version known before the change.
    since: u64,
    /// The neighbours that sent the change, and up to which version; they also send it to their other neighbours.
    senders: BTreeMap<PeerName, u64>,
    /// True if the run's peer is reachable again. The run is then advertised even to neighbours that have all of it.
    is_reachable_again: bool,
}

impl Gossip {
    /// Creates the gossip state for a new run of the peer `name`.
    ///
    /// `generation` must be greater than at any earlier start. `initial` holds the entries to publish
    /// from the start. It should include an [`Entry::Peer`], without which others do not show us, and
    /// every entry from before a restart that still applies: others switch from our last run to this
    /// one once it has arrived in full, so entries in both are never withdrawn.
    ///
    /// # Errors
    /// An initial entry cannot be published, or there are too many.
    pub fn new(name: PeerName, generation: u64, mut initial: Vec<Entry>, now: Instant) -> Result<Self, StartError> {
        if initial.len() > MAX_ENTRIES {
            return Err(StartError::TooMany(initial.len()));
        }
        let us = Run { name, generation };
        let mut store = Store::default();
        let own = store.own(us);
        // Keys are sent in write order, so a peer that has this one has them all.
        initial.sort_by_key(|entry| entry.topic() == Topic::Peer);
        for entry in &initial {
            let (key, value) = entry.encode()?;
            own.set(&key, &value);
        }
        Ok(Self {
            us,
            store,
            view: View::new(name),
            neighbours: BTreeMap::new(),
            changed_runs: BTreeMap::new(),
            events: VecDeque::new(),
            counters: Counters::default(),
            max_generation: u64::MAX,
            duplicate: None,
            pass_at: None,
            debounce: DEBOUNCE,
            tick_at: now + TICK,
            ticks: 0,
            changed_at: now,
            sum: None,
            member: None,
            has_warned_full: false,
        })
    }

    /// Sets the highest generation that a run can have by now. Runs beyond it are rejected, since no later
    /// run of their peer could supersede them.
    pub fn set_max_generation(&mut self, generation: u64) {
        self.max_generation = generation;
    }

    /// Publishes `entry`, replacing our previous entry on its topic.
    ///
    /// # Errors
    /// The entry cannot be encoded, or we publish too many; the previous entry stays.
    pub fn publish(&mut self, entry: &Entry, now: Instant) -> Result<(), PublishError> {
        let (key, value) = entry.encode()?;
        let own = self.store.own(self.us);
        if own.get(&key).flatten().is_none() && own.len() >= MAX_ENTRIES {
            return Err(PublishError::TooMany);
        }
        self.write(&key, &value, now);
        Ok(())
    }

    /// Returns the number of entries that this peer publishes.
    pub fn own_entries(&self) -> usize {
        self.store.get(self.us).map_or(0, |own| own.len())
    }

    /// Writes a key of our own run, unless the key already has that value.
    pub(crate) fn write(&mut self, key: &str, value: &str, now: Instant) {
        let own = self.store.own(self.us);
        if own.get(key).flatten() != Some(value) {
            let since = own.progress().version;
            own.set(key, value);
            self.record_change(self.us, since, self.us.name, now);
        }
    }

    /// Rewrites our `peer` entry, so that others switch from our last run to this one only when they have every entry
    /// published so far. Call this before the first message is handled.
    pub fn complete_start(&mut self, now: Instant) {
        let own = self.store.own(self.us);
        let since = own.progress().version;
        if let Some(info) = own.get(PEER).flatten().map(str::to_owned) {
            own.set(PEER, &info);
            self.record_change(self.us, since, self.us.name, now);
        }
    }

    /// Withdraws our entry on `topic`, if there is one.
    ///
    /// Without [`Topic::Peer`] others consider us gone, whatever else we publish.
    pub fn withdraw(&mut self, topic: &Topic, now: Instant) {
        let own = self.store.own(self.us);
        let since = own.progress().version;
        own.delete(&topic.key(), now);
        self.record_change(self.us, since, self.us.name, now);
    }

    /// Withdraws all our entries: others consider us gone as soon as they learn of it.
    ///
    /// This sends one message to each neighbour. No reply is needed, so the connections may be closed once the
    /// messages are sent.
    pub fn withdraw_all(&mut self, now: Instant) {
        let own = self.store.own(self.us);
        let since = own.progress().version;

        // The `peer` entry is deleted first: it is the only deletion that must fit into the message.
        let mut keys: Vec<_> = own.entries().map(|(key, _)| key.clone()).collect();
        keys.sort_by_key(|key| **key != *PEER);
        keys.retain(|key| **key != *CERTIFICATE);
        for key in keys {
            own.delete(&key, now);
        }

        self.record_change(self.us, since, self.us.name, now);
        self.seal(now);
        self.forward_changes();
    }

    /// Handles a new control connection to a peer by forgetting what was sent to it before. The connection may replace
    /// one to an earlier run of that peer.
    pub fn handle_connected(&mut self, peer: PeerName) {
        self.neighbours.remove(&peer);
    }

    /// Sets the peers that we have a control connection with. State is compared with new ones at once.
    pub fn set_neighbours(&mut self, neighbours: &BTreeSet<PeerName>, now: Instant) {
        self.neighbours.retain(|peer, _| neighbours.contains(peer));
        for peer in neighbours {
            if !self.neighbours.contains_key(peer) {
                let neighbour = Neighbour { catch_up: Some(CatchUp::default()), ..Neighbour::default() };
                self.neighbours.insert(*peer, neighbour);
                // Only one side starts the comparison, since both sides learn from it what they lack.
                if *peer < self.us.name {
                    self.compare(*peer);
                }
                self.request_digest(*peer);
            }
        }
        self.view.set_neighbours(neighbours);
        self.schedule_pass(now);
    }

    /// Sets the neighbours to which bytes cost money. Changes reach them as quickly as others, but checksums rarely.
    pub fn set_metered(&mut self, metered: &BTreeSet<PeerName>) {
        for (peer, neighbour) in &mut self.neighbours {
            neighbour.is_metered = metered.contains(peer);
        }
    }

    /// Runs the periodic tick and the debounced pass, if they are due.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.tick_at <= now {
            self.tick_at = now + TICK;
            self.tick(now);
        }
        if self.pass_at.is_some_and(|at| at <= now) {
            self.run_pass(now);
        }
    }

    /// Reports and forwards pending changes at once, without waiting for the debounce.
    pub fn flush(&mut self, now: Instant) {
        if self.pass_at.is_some() {
            self.run_pass(now);
        }
    }

    /// Returns the time at which [`Gossip::handle_timeout`] is next due, and the reason.
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        let pass = self.pass_at.map(|at| (at, "gossip sends changes"));
        [pass, Some((self.tick_at, "gossip compares"))].into_iter().flatten().min()
    }

    /// Returns the next pending event, if any.
    pub fn poll_event(&mut self) -> Option<Event> {
        if self.events.is_empty() {
            // A host that joins queues an event for each entry of the whole network.
            self.events.shrink_to_fit();
        }
        self.events.pop_front()
    }

    /// Returns whether [`Gossip::poll_event`] has an event to return.
    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Returns the counts of messages sent, received and dropped.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Schedules a pass for a run if the peer `from` has advanced it beyond version `since`.
    pub(crate) fn record_change(&mut self, run: Run, since: u64, from: PeerName, now: Instant) {
        if self.store.progress(run).version == since {
            return;
        }
        let change = self.changed_runs.entry(run).or_insert_with(|| ChangedRun { since, ..ChangedRun::default() });
        if from != self.us.name {
            change.senders.insert(from, self.store.progress(run).version);
        }
        self.changed_at = now;
        self.sum = None;
        self.schedule_pass(now);
    }

    /// Records that a neighbour has a run up to `version`.
    pub(crate) fn record_version(&mut self, peer: PeerName, run: Run, version: u64) {
        // We only forward what we hold.
        let ours = self.store.progress(run).version;
        if ours == 0 {
            return;
        }
        if let Some(neighbour) = self.neighbours.get_mut(&peer) {
            // Cap the version that the neighbour claims at the one we know.
            neighbour.record_version(run, version.min(ours));
        }
    }

    /// Records that a neighbour advertises a run at a version that we already have.
    pub(crate) fn record_advertised(&mut self, run: Run, now: Instant) {
        if self.view.record_advertised(run) {
            self.schedule_pass(now);
        }
    }

    pub(crate) fn schedule_pass(&mut self, now: Instant) {
        self.pass_at.get_or_insert(now + self.debounce);
    }

    /// Does the periodic work: resets rate limits, sends checksums, retries catching up and collects tombstones.
    fn tick(&mut self, now: Instant) {
        self.ticks = self.ticks.wrapping_add(1);
        for neighbour in self.neighbours.values_mut() {
            neighbour.requested.clear();
            neighbour.replies = 0;
            neighbour.partial.take_if(PartialRun::is_stalled);
        }

        let turn = self.ticks % CHECKSUM_ROUND_TICKS;
        let includes_metered = (self.ticks / CHECKSUM_ROUND_TICKS).is_multiple_of(METERED_CHECKSUM_ROUNDS);
        let due: Vec<PeerName> = self
            .neighbours
            .iter()
            .skip(turn)
            .step_by(CHECKSUM_ROUND_TICKS)
            .filter(|(_, neighbour)| includes_metered || !neighbour.is_metered || neighbour.differs)
            .map(|(peer, _)| *peer)
            .collect();
        if !due.is_empty() {
            let summary = message::summary(self.sum());
            for peer in due {
                self.send(peer, summary.clone());
            }
        }

        self.retry_catching_up();
        self.store.collect(now);
        self.run_pass(now);
    }

    /// Runs one pass: reports the changes since the last pass to the caller, and forwards them to neighbours.
    fn run_pass(&mut self, now: Instant) {
        self.seal(now);
        self.pass_at = None;

        let changed: BTreeSet<PeerName> = self.changed_runs.keys().map(|run| run.name).collect();
        let update = self.view.update(&self.store, &changed, now);
        self.counters.ignored += update.ignored;
        let changes = update.changes.into_iter().chain(self.find_duplicate(now));
        self.events.extend(changes.map(Event::Change));
        self.report_caught_up();

        for run in update.reachable_again {
            let since = self.store.progress(run).version;
            let change = self.changed_runs.entry(run).or_insert_with(|| ChangedRun { since, ..ChangedRun::default() });
            change.is_reachable_again = true;
        }
        self.forward_changes();

        for run in update.forgotten {
            self.forget(run);
        }
        self.sum = None;
    }

    pub(crate) fn forget(&mut self, run: Run) {
        self.store.forget(run);
        for neighbour in self.neighbours.values_mut() {
            neighbour.has.remove(&run);
        }
    }

    /// Reports a newer run with our name when it arrives, and again while others are connected to it.
    /// That way a dead one is not reported repeatedly while it is still remembered.
    fn find_duplicate(&mut self, now: Instant) -> Option<Change> {
        let us = self.us;
        let runs: Vec<Run> = self.store.runs_of(us.name).map(|(run, _)| run).collect();
        let (&newest, older) = runs.split_last()?;
        for run in older.iter().filter(|run| **run != us) {
            self.forget(*run);
        }
        if newest <= self.us {
            return None;
        }

        let state = self.store.get(newest)?;
        let reported = self.duplicate.filter(|(run, _)| *run == newest);
        let generation = newest.generation;
        let Some(entry) = state.get(PEER)? else {
            // The newer run has deleted its `peer` entry, so it has left.
            self.duplicate = Some((newest, now));
            return if reported.is_none() { Some(Change::Superseded { generation }) } else { None };
        };

        let is_due = reported.is_none_or(|(_, at)| {
            now.saturating_duration_since(at) >= UNREACHABLE_TIMEOUT && self.view.is_alive(newest, state)
        });
        let Ok(Some(Entry::Peer(info))) = Entry::parse(PEER, entry) else {
            return None;
        };
        if !is_due {
            return None;
        }
        self.duplicate = Some((newest, now));
        Some(Change::Duplicate { generation, info })
    }

    /// Sends each neighbour the changes that it is not known to have.
    fn forward_changes(&mut self) {
        let changed_runs = std::mem::take(&mut self.changed_runs);
        self.debounce = if changed_runs.len() > BUSY_DEBOUNCE_THRESHOLD { BUSY_DEBOUNCE } else { DEBOUNCE };
        if changed_runs.is_empty() {
            return;
        }

        let neighbours: Vec<PeerName> = self.neighbours.keys().copied().collect();
        let mut deltas: Vec<Delta> = neighbours.iter().map(|_| Delta::default()).collect();
        for (run, change) in &changed_runs {
            self.add_to_deltas(&mut deltas, *run, change);
        }
        for (to, delta) in neighbours.into_iter().zip(deltas) {
            if !delta.is_empty() {
                self.send(to, delta.into_bytes());
            }
        }
    }

    /// Adds the new writes of one run to the delta of each neighbour that needs them from us. `deltas` has one element
    /// for each neighbour, in order.
    fn add_to_deltas(&mut self, deltas: &mut [Delta], run: Run, change: &ChangedRun) {
        let Some(state) = self.store.get(run) else {
            return;
        };
        let ours = state.progress();
        let linked_to_author = self.view.linked_peers_of(run.name);

        for ((to, neighbour), delta) in self.neighbours.iter_mut().zip(deltas) {
            // Each peer sends its own changes to its neighbours itself.
            if run.name == *to || linked_to_author.binary_search(to).is_ok() {
                continue;
            }

            // A peer that sent us the change also sends it to its other neighbours.
            let from_senders = change
                .senders
                .iter()
                .filter(|(sender, _)| *sender == to || self.view.are_linked(**sender, *to))
                .map(|(_, version)| *version)
                .max();
            let their_version = from_senders.max(neighbour.has.get(&run).copied());
            let is_up_to_date = their_version >= Some(ours.version) && !change.is_reachable_again;
            if is_up_to_date || self.view.is_forwarded_by_others(run.name, &linked_to_author, *to) {
                continue;
            }

            let theirs = Progress { version: their_version.unwrap_or(0).max(change.since), collected: 0 };
            let (since, writes) = state.writes_since(theirs);
            if delta.add(run, ours, since, writes).is_some() {
                neighbour.record_version(run, ours.version);
            }
        }
    }

    /// Returns the entries that we publish.
    #[cfg(test)]
    pub(crate) fn published_entries(&self) -> BTreeMap<Topic, Entry> {
        let entries = self.store.get(self.us).unwrap().entries();
        entries
            .map(|(key, value)| Entry::parse(key, value).unwrap().unwrap())
            .map(|entry| (entry.topic(), entry))
            .collect()
    }

    pub(crate) fn send(&mut self, to: PeerName, bytes: Vec<u8>) {
        self.counters.sent += 1;
        self.counters.bytes += bytes.len() as u64;
        self.events.push_back(Event::Send { to, bytes });
    }
}
