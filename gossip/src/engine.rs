//! The gossip state machine: takes messages from neighbours, and emits messages and changes.
//!
//! * A change, our own or a neighbour's, is sent [`DEBOUNCE`] later to each neighbour that may not have it yet.
//!   Neighbours with a working link to its author, to the peer it came from, or to one of three forwarders that all
//!   agree on get it there. So a change crosses one hop per debounce.
//! * Each neighbour gets one checksum of everything we know every [`ROUND`] ticks. If it keeps differing, `exchange.rs`
//!   finds out what is missing.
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
use crate::partial::Partial;
use crate::run::{Known, Run};
use crate::store::Store;
use crate::view::{UNREACHABLE_TIMEOUT, View};
use crate::{Change, MAX_ENTRIES, PublishError, StartError};

/// How long changes are gathered before they are passed on.
pub const DEBOUNCE: Duration = Duration::from_millis(25);
/// The same while more than [`MANY`] runs are new at once, as when a large cluster starts or two clusters join: sending
/// each by itself would be most of the work.
const DEBOUNCE_MANY: Duration = Duration::from_millis(200);
const MANY: usize = 16;
/// How often some neighbours are sent our checksum.
pub const TICK: Duration = Duration::from_secs(1);
/// Ticks between two checksums to the same neighbour.
const ROUND: usize = 5;
/// A metered neighbour gets a checksum in one of so many rounds.
const METERED_ROUNDS: usize = 6;

/// An action or notification for the caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// Send this to a neighbour; gossip recovers from lost messages.
    Send {
        /// The neighbour.
        to: PeerName,
        /// The input for the neighbour's [`Gossip::handle_message`], at most 65,507 bytes.
        bytes: Vec<u8>,
    },
    /// Another peer's state has changed.
    Change(Change),
    /// Everything that this new neighbour had when it connected has been reported.
    CaughtUp {
        /// The neighbour.
        peer: PeerName,
    },
}

/// The entries published by this peer and all others.
#[derive(Debug)]
pub struct Gossip {
    pub(crate) us: Run,
    pub(crate) store: Store,
    pub(crate) view: View,
    pub(crate) neighbours: BTreeMap<PeerName, Neighbour>,
    /// Runs that have advanced since the last pass.
    fresh: BTreeMap<Run, ChangedRun>,
    pub(crate) events: VecDeque<Event>,
    pub(crate) counters: Counters,
    /// The highest generation that a run can have by now.
    pub(crate) latest: u64,
    /// A complete newer run with our name, and when it was reported.
    pub(crate) duplicate: Option<(Run, Instant)>,
    look_at: Option<Instant>,
    /// How long to gather changes now.
    debounce: Duration,
    tick_at: Instant,
    ticks: usize,
    /// When the store last changed.
    pub(crate) changed_at: Instant,
    /// The cached checksum of all advertised runs; valid until something changes.
    pub(crate) sum: Option<u128>,
    /// In a network with certificates.
    pub(crate) member: Option<Arc<Member>>,
    pub(crate) warned: bool,
}

/// Our state for a neighbour, apart from its published entries.
#[derive(Debug, Default)]
pub(crate) struct Neighbour {
    /// The versions that it is known to have.
    pub(crate) has: BTreeMap<Run, u64>,
    /// The last comparison showed a difference.
    pub(crate) differs: bool,
    /// Runs it was asked for since the last tick, and from which version on.
    pub(crate) asked: BTreeMap<Run, u64>,
    /// Answers it got since the last tick.
    pub(crate) answers: u32,
    /// We have warned that its messages cannot be decoded.
    pub(crate) warned: bool,
    /// None once we have what it had when it connected.
    pub(crate) catch_up: Option<CatchUp>,
    /// The run of which it is sending pieces.
    pub(crate) partial: Option<Partial>,
    /// It has sent the run of a peer that does not belong to the network, as far as we knew then.
    pub(crate) has_sent_stranger: bool,
    /// Bytes to it cost money.
    is_metered: bool,
}

impl Neighbour {
    fn note_has(&mut self, run: Run, version: u64) {
        let has = self.has.entry(run).or_default();
        *has = version.max(*has);
    }
}

/// A run that has changed.
#[derive(Debug, Default)]
struct ChangedRun {
    /// The version known before the change.
    since: u64,
    /// The neighbours that sent it, and up to which version; they also send it to their other neighbours.
    told_by: BTreeMap<PeerName, u64>,
    /// It is reachable again: it is advertised even to neighbours that have all of it.
    is_back: bool,
}

impl Gossip {
    /// Begins to gossip.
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
            fresh: BTreeMap::new(),
            events: VecDeque::new(),
            counters: Counters::default(),
            latest: u64::MAX,
            duplicate: None,
            look_at: None,
            debounce: DEBOUNCE,
            tick_at: now + TICK,
            ticks: 0,
            changed_at: now,
            sum: None,
            member: None,
            warned: false,
        })
    }

    /// Sets the highest generation that a run can have by now. Runs beyond it are rejected, since no later
    /// run of their peer could supersede them.
    pub fn set_latest(&mut self, generation: u64) {
        self.latest = generation;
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

    /// Writes a key of our own, unless it has that value.
    pub(crate) fn write(&mut self, key: &str, value: &str, now: Instant) {
        let own = self.store.own(self.us);
        if own.get(key).flatten() != Some(value) {
            let since = own.known().version;
            own.set(key, value);
            self.note_change(self.us, since, self.us.name, now);
        }
    }

    /// Has others switch from our last run to this one only when they have all that is published by now. Call it before
    /// the first message is handled.
    pub fn complete_start(&mut self, now: Instant) {
        let own = self.store.own(self.us);
        let since = own.known().version;
        if let Some(info) = own.get(PEER).flatten().map(str::to_owned) {
            own.set(PEER, &info);
            self.note_change(self.us, since, self.us.name, now);
        }
    }

    /// Withdraws our entry on `topic`, if there is one.
    ///
    /// Without [`Topic::Peer`] others consider us gone, whatever else we publish.
    pub fn withdraw(&mut self, topic: &Topic, now: Instant) {
        let own = self.store.own(self.us);
        let since = own.known().version;
        own.delete(&topic.key(), now);
        self.note_change(self.us, since, self.us.name, now);
    }

    /// Withdraws all our entries: others consider us gone as soon as they learn of it.
    ///
    /// The farewell is one message to each neighbour; it needs no answer, so the connections may be
    /// closed once it is on its way.
    pub fn withdraw_all(&mut self, now: Instant) {
        let own = self.store.own(self.us);
        let since = own.known().version;
        // The one that makes us known goes first: it alone must fit into the message.
        let mut keys: Vec<_> = own.entries().map(|(key, _)| key.clone()).collect();
        keys.sort_by_key(|key| **key != *PEER);
        keys.retain(|key| **key != *CERTIFICATE);
        for key in keys {
            own.delete(&key, now);
        }
        self.note_change(self.us, since, self.us.name, now);
        self.seal(now);
        self.pass_on();
    }

    /// A control connection with a peer came up. It may replace one to an earlier run of the peer, so
    /// we do not rely on what was sent before.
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
                // One of the two begins: both learn what they lack.
                if *peer < self.us.name {
                    self.compare(*peer);
                }
                self.request_digest(*peer);
            }
        }
        self.view.set_neighbours(neighbours);
        self.look_soon(now);
    }

    /// Sets the neighbours to which bytes cost money. Changes reach them as quickly as others, but checksums rarely.
    pub fn set_metered(&mut self, metered: &BTreeSet<PeerName>) {
        for (peer, neighbour) in &mut self.neighbours {
            neighbour.is_metered = metered.contains(peer);
        }
    }

    /// Does what is due.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.tick_at <= now {
            self.tick_at = now + TICK;
            self.tick(now);
        }
        if self.look_at.is_some_and(|at| at <= now) {
            self.look(now);
        }
    }

    /// Reports and forwards now what would wait for the debounce.
    pub fn flush(&mut self, now: Instant) {
        if self.look_at.is_some() {
            self.look(now);
        }
    }

    /// When [`Gossip::handle_timeout`] is due, and why.
    pub fn poll_timeout(&self) -> Option<(Instant, &'static str)> {
        let look = self.look_at.map(|at| (at, "gossip sends changes"));
        [look, Some((self.tick_at, "gossip compares"))].into_iter().flatten().min()
    }

    /// The next event, if any.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Whether events are pending.
    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// What was dropped, and how much was carried.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    pub(crate) fn note_change(&mut self, run: Run, since: u64, from: PeerName, now: Instant) {
        if self.store.known(run).version == since {
            return;
        }
        let fresh = self.fresh.entry(run).or_insert_with(|| ChangedRun { since, ..ChangedRun::default() });
        if from != self.us.name {
            fresh.told_by.insert(from, self.store.known(run).version);
        }
        self.changed_at = now;
        self.sum = None;
        self.look_soon(now);
    }

    pub(crate) fn note_has(&mut self, peer: PeerName, run: Run, version: u64) {
        // We only forward what we hold.
        let ours = self.store.known(run).version;
        if ours == 0 {
            return;
        }
        if let Some(neighbour) = self.neighbours.get_mut(&peer) {
            // Cap the version that the neighbour claims at the one we know.
            neighbour.note_has(run, version.min(ours));
        }
    }

    /// A neighbour advertises a run at a version that we already have.
    pub(crate) fn note_told(&mut self, run: Run, now: Instant) {
        if self.view.note_told(run) {
            self.look_soon(now);
        }
    }

    pub(crate) fn look_soon(&mut self, now: Instant) {
        self.look_at.get_or_insert(now + self.debounce);
    }

    /// A second has passed.
    fn tick(&mut self, now: Instant) {
        self.ticks = self.ticks.wrapping_add(1);
        for neighbour in self.neighbours.values_mut() {
            neighbour.asked.clear();
            neighbour.answers = 0;
            neighbour.partial.take_if(Partial::is_stalled);
        }
        let turn = self.ticks % ROUND;
        let is_for_all = self.ticks / ROUND % METERED_ROUNDS == 0;
        let in_turn = self.neighbours.iter().skip(turn).step_by(ROUND);
        let now_due = in_turn.filter(|(_, neighbour)| is_for_all || !neighbour.is_metered || neighbour.differs);
        let due: Vec<_> = now_due.map(|(peer, _)| *peer).collect();
        if !due.is_empty() {
            let summary = message::summary(self.sum());
            for peer in due {
                self.send(peer, summary.clone());
            }
        }
        self.retry_catching_up();
        self.store.collect(now);
        self.look(now);
    }

    /// Forwards new changes, and works out what to report.
    fn look(&mut self, now: Instant) {
        self.seal(now);
        self.look_at = None;
        let changed: BTreeSet<PeerName> = self.fresh.keys().map(|run| run.name).collect();
        let told = self.view.look(&self.store, &changed, now);
        self.counters.ignored += told.ignored;
        let changes = told.changes.into_iter().chain(self.find_duplicate(now));
        self.events.extend(changes.map(Event::Change));
        self.report_caught_up();
        for run in told.back {
            let since = self.store.known(run).version;
            let fresh = self.fresh.entry(run).or_insert_with(|| ChangedRun { since, ..ChangedRun::default() });
            fresh.is_back = true;
        }
        self.pass_on();
        for run in told.forgotten {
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
        let told = self.duplicate.filter(|(run, _)| *run == newest);
        let generation = newest.generation;
        let Some(entry) = state.get(PEER)? else {
            self.duplicate = Some((newest, now));
            return told.is_none().then_some(Change::Outrun { generation });
        };
        let is_due = told.is_none_or(|(_, at)| {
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
    fn pass_on(&mut self) {
        let fresh = std::mem::take(&mut self.fresh);
        self.debounce = match fresh.len() > MANY {
            true => DEBOUNCE_MANY,
            false => DEBOUNCE,
        };
        if fresh.is_empty() {
            return;
        }
        let mut deltas: Vec<_> = self.neighbours.keys().map(|_| Delta::default()).collect();
        for (run, fresh) in &fresh {
            self.add_fresh(&mut deltas, *run, fresh);
        }
        let told = self.neighbours.keys().copied().zip(deltas);
        let told: Vec<_> = told.filter(|(_, delta)| !delta.is_empty()).collect();
        for (to, delta) in told {
            self.send(to, delta.into_bytes());
        }
    }

    /// Adds what is new of one run to the delta for each neighbour.
    fn add_fresh(&mut self, deltas: &mut [Delta], run: Run, fresh: &ChangedRun) {
        let Some(state) = self.store.get(run) else {
            return;
        };
        let (ours, view) = (state.known(), &self.view);
        let near = view.linked_peers_of(run.name);
        for ((to, neighbour), delta) in self.neighbours.iter_mut().zip(deltas) {
            // Each peer sends its own changes to its neighbours itself.
            if run.name == *to || near.binary_search(to).is_ok() {
                continue;
            }
            let has = neighbour.has.get(&run).copied();
            let is_told = |by| by == *to || view.are_linked(by, *to);
            // They also send it to their other neighbours.
            let told = fresh.told_by.iter().filter(|(by, _)| is_told(**by));
            let has = told.map(|(_, version)| *version).chain(has).max();
            let has_it = has >= Some(ours.version) && !fresh.is_back;
            if has_it || view.is_forwarded_by_others(run.name, &near, *to) {
                continue;
            }
            let known = Known { version: has.map_or(fresh.since, |has| has.max(fresh.since)), collected: 0 };
            let (since, sets) = state.writes_since(known);
            if delta.add(run, ours, since, sets).is_some() {
                neighbour.note_has(run, ours.version);
            }
        }
    }

    /// Our published entries.
    #[cfg(test)]
    pub(crate) fn says(&self) -> BTreeMap<Topic, Entry> {
        let entries = self.store.get(self.us).unwrap().entries();
        let read = entries.map(|(key, value)| Entry::parse(key, value).unwrap().unwrap());
        read.map(|entry| (entry.topic(), entry)).collect()
    }

    pub(crate) fn send(&mut self, to: PeerName, bytes: Vec<u8>) {
        self.counters.sent += 1;
        self.counters.bytes += bytes.len() as u64;
        self.events.push_back(Event::Send { to, bytes });
    }
}
