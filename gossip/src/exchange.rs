//! Handles messages from neighbours: how two peers find out what each of them lacks.
//!
//! ```text
//!   summary ──► (sums keep differing) bucket digests ──► digest ──► delta: what the other one lacks
//!                                                            └────► pull ──► delta
//! ```
//!
//! Checksums also differ while changes are on their way, so only a difference that persists is examined. A few runs are
//! compared directly. What does not fit into one message is compared again once that message was processed, so there is
//! only one on its way, however much has changed.
//!
//! Checksums and updates cover only the runs of peers within reach. A digest also lists the runs of others, so that
//! nothing is sent twice. Nobody requests those, except for a newer run with our own name, which hides ours. A block
//! may be empty: it only says that the sender advertises this run (`view.rs` says why).
//!
//! Invariants: each message is answered by one nearer to the end of the comparison, and a delta that brings
//! nothing new is not answered at all, so it ends; a neighbour gets no more than [`MAX_ANSWERS`] between
//! two ticks, whatever it asks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tracing::{debug, warn};
use weft_wire::PeerName;

use crate::Gossip;
use crate::message::{self, Block, Delta, KNOWN_LEN, MAX_BODY, MAX_PULLED, Message};
use crate::run::{BUCKETS, Known, Run};
use crate::seal::Rejected;
use crate::store::{Applied, MAX_HELD, MAX_KEYS, MAX_RUNS};

/// A difference is examined at once if nothing has changed for this long.
const COMPARE_DELAY: Duration = Duration::from_millis(500);
/// Up to this many runs are compared one by one, without comparing buckets first.
const FEW: usize = 64;
/// The most answers a neighbour gets in a second: some 15 MB if all of them are full.
pub(crate) const MAX_ANSWERS: u32 = 256;

impl Gossip {
    /// Takes a message that came over the control connection to the neighbour `from`.
    ///
    /// A message that cannot be decoded is dropped and counted.
    pub fn handle_message(&mut self, from: PeerName, bytes: &[u8], now: Instant) {
        let Some(neighbour) = self.neighbours.get_mut(&from) else {
            return;
        };
        match message::parse(bytes) {
            Ok(message) => {
                self.counters.received += 1;
                self.take(from, message, now);
            }
            Err(error) => {
                self.counters.undecodable += 1;
                if std::mem::replace(&mut neighbour.warned, true) {
                    debug!(peer = %from, %error, "a gossip message cannot be read");
                } else {
                    warn!(peer = %from, %error, "cannot read a peer's gossip: is it running another version of weft?");
                }
            }
        }
    }

    fn take(&mut self, from: PeerName, message: Message<'_>, now: Instant) {
        let neighbour = self.neighbours.get(&from);
        let has_enough = neighbour.is_some_and(|neighbour| neighbour.answers >= MAX_ANSWERS);
        if has_enough && !matches!(message, Message::Delta { .. }) {
            // Throttle early: even preparing a reply costs work.
            self.counters.throttled += 1;
            return;
        }
        if matches!(message, Message::Digest(..) | Message::Pull(_)) {
            self.seal(now);
        }
        match message {
            Message::Summary(sum) => self.on_summary(from, sum, now),
            Message::BucketDigests(sums) => self.on_bucket_digests(from, &sums),
            Message::Digest(mask, runs) => {
                if !self.note_digest(from, &runs, now) {
                    self.on_digest(from, mask, runs, now);
                }
            }
            Message::Pull(runs) => self.on_pull(from, runs),
            Message::Delta { more, blocks } => self.on_delta(from, more, &blocks, now),
        }
    }

    fn on_summary(&mut self, from: PeerName, theirs: u128, now: Instant) {
        let ours = self.sum();
        let quiet = now.saturating_duration_since(self.changed_at) >= COMPARE_DELAY;
        let Some(neighbour) = self.neighbours.get_mut(&from) else {
            return;
        };
        let stays = std::mem::replace(&mut neighbour.differs, ours != theirs);
        if ours != theirs && (quiet || stays) {
            // The neighbour missed something.
            neighbour.has.clear();
            self.compare(from);
        }
    }

    fn on_bucket_digests(&mut self, from: PeerName, theirs: &[u64]) {
        let ours = self.sums();
        let parts = ours.iter().zip(theirs).enumerate();
        let differ = parts.filter(|(_, (ours, theirs))| ours != theirs);
        let mask = differ.fold(0, |mask, (part, _)| mask | (1 << part));
        if mask != 0 {
            self.send_digest(from, mask);
        }
    }

    /// Sends what the neighbour lacks, and requests what we lack.
    ///
    /// If the neighbour has a run but does not advertise it, we tell it that we do.
    fn on_digest(&mut self, from: PeerName, mask: u64, theirs: Vec<(Run, Known, bool)>, now: Instant) {
        let told = self.told().filter(|run| mask & (1 << run.bucket()) != 0);
        let mut lacking: BTreeMap<Run, Known> = told.map(|run| (run, Known::default())).collect();
        let mut wanted = Vec::new();
        for (run, known, is_told) in theirs {
            let ours = self.store.known(run);
            let has_it = known.version >= ours.version;
            if has_it {
                self.note_has(from, run, known.version);
            }
            if has_it && is_told {
                lacking.remove(&run);
            } else if let Some(theirs) = lacking.get_mut(&run) {
                *theirs = known;
            }
            if is_told && known.version <= ours.version {
                self.note_told(run, now);
            } else if (is_told || run.name == self.us.name) && self.is_welcome(run) {
                wanted.push(run);
            }
        }
        // Each peer starts at its own position, so a peer that asks many neighbours gets different runs.
        let behind = lacking.split_off(&self.us);
        self.tell(from, behind.into_iter().chain(lacking).collect());
        self.ask(from, wanted);
    }

    /// Sends the requested runs. A run that has become unreachable is only sent to a peer with the same
    /// name.
    fn on_pull(&mut self, from: PeerName, mut runs: Vec<(Run, Known)>) {
        let told: BTreeSet<Run> = self.told().collect();
        runs.retain(|(run, theirs)| {
            let is_told = told.contains(run) || run.name == from;
            is_told && theirs.version < self.store.known(*run).version
        });
        self.tell(from, runs);
    }

    fn on_delta(&mut self, from: PeerName, more: bool, blocks: &[Block<'_>], now: Instant) {
        let (mut wanted, mut is_new) = (Vec::new(), false);
        let member = self.member.clone().filter(|member| member.is_enforced);
        let (had_partial, mut seen) = (self.partial_of(from).is_some(), BTreeSet::new());
        for (place, block) in blocks.iter().enumerate() {
            // Only we write our keys, and a peer's entries from before its restart are obsolete.
            if !self.is_welcome(block.run) {
                self.counters.refused += u64::from(block.run == self.us);
                continue;
            }
            let applied = match &member {
                None => Ok(self.store.apply(block, now)),
                // Checking is work, of which one message must not cause much.
                Some(_) if !seen.insert(block.run) => break,
                Some(member) => self.apply_sealed(member, (from, place == 0), block, now),
            };
            match applied {
                Err(Rejected::Stranger) => {
                    self.neighbours.entry(from).and_modify(|neighbour| neighbour.has_sent_stranger = true);
                    continue;
                }
                Err(Rejected::Altered) => return self.on_altered(from, block.run),
                Ok(Applied::Delta(since)) => {
                    is_new = true;
                    self.note_change(block.run, since, from, now);
                }
                Ok(Applied::Nothing | Applied::Behind) => {}
                Ok(Applied::Full) => {
                    self.refuse(1);
                    continue;
                }
            }
            self.note_has(from, block.run, block.until);
            if self.store.known(block.run).version < block.target {
                wanted.push(block.run);
            } else {
                self.note_told(block.run, now);
            }
        }
        let left_out = self.store.take_left_out();
        if left_out > 0 {
            self.refuse(left_out);
        }
        if let Some(neighbour) = self.neighbours.get_mut(&from).filter(|_| more) {
            // The other requested runs are not coming: they did not fit.
            neighbour.asked.clear();
        }
        if let Some(partial) = self.partial_of(from) {
            self.ask_from(from, [partial]);
        } else if is_new && (more || had_partial) {
            self.compare(from);
        } else {
            self.ask(from, wanted);
        }
    }

    /// The run of which a neighbour is sending pieces, and how far it has come.
    fn partial_of(&self, from: PeerName) -> Option<(Run, Known)> {
        let partial = self.neighbours.get(&from)?.partial.as_ref()?;
        Some((partial.run, partial.known))
    }

    /// The neighbour lies, or was lied to about a tombstone.
    fn on_altered(&mut self, from: PeerName, run: Run) {
        debug!(peer = %from, of = %run.name, "gossip does not match its seal");
        self.counters.undecodable += 1;
        self.ask_from(from, [(run, Known::default())]);
    }

    fn refuse(&mut self, times: u64) {
        self.counters.refused += times;
        if !std::mem::replace(&mut self.warned, true) {
            warn!(
                "gossip is full: it holds {MAX_RUNS} peers, {MAX_KEYS} entries of each and {} MiB; entries beyond that are ignored here",
                MAX_HELD >> 20
            );
        }
    }

    /// Whether updates to a run are accepted.
    pub(crate) fn is_welcome(&self, run: Run) -> bool {
        let is_newer = match run.name == self.us.name {
            true => run.generation > self.us.generation,
            false => self.view.newest(run.name) <= Some(run),
        };
        is_newer && run.generation <= self.latest
    }

    /// Requests what is missing of these runs, unless it is on its way.
    fn ask(&mut self, from: PeerName, wanted: Vec<Run>) {
        let wanted = wanted.into_iter().map(|run| (run, self.store.known(run)));
        self.ask_from(from, Vec::from_iter(wanted));
    }

    fn ask_from(&mut self, from: PeerName, wanted: impl IntoIterator<Item = (Run, Known)>) {
        let Some(neighbour) = self.neighbours.get_mut(&from) else {
            return;
        };
        let mut runs = Vec::new();
        for (run, known) in wanted.into_iter().take(MAX_PULLED) {
            // A request is tied to the version we had then; if that has advanced, this is a new request.
            let is_asked = neighbour.asked.get(&run) == Some(&known.version);
            if !is_asked && neighbour.asked.len() < MAX_RUNS {
                neighbour.asked.insert(run, known.version);
                runs.push((run, known));
            }
        }
        if !runs.is_empty() {
            self.answer(from, message::pull(&runs));
        }
    }

    /// Sends a neighbour what it lacks of these runs, as much as fits one message. For a run that it is
    /// up to date on, it only learns that there is nothing newer.
    fn tell(&mut self, to: PeerName, runs: Vec<(Run, Known)>) {
        let mut delta = Delta::default();
        for (run, theirs) in runs {
            let Some(state) = self.store.get(run) else {
                continue;
            };
            let ours = state.known();
            let theirs = Known { version: theirs.version.min(ours.version), ..theirs };
            let (since, sets) = state.writes_since(theirs);
            delta.add(run, ours, since, sets);
        }
        if !delta.is_empty() {
            self.answer(to, delta.into_bytes());
        }
    }

    /// Begins to compare what we know with a neighbour.
    pub(crate) fn compare(&mut self, with: PeerName) {
        if self.told().count() <= FEW {
            self.send_digest(with, u64::MAX);
        } else {
            let sums = self.sums();
            self.answer(with, message::bucket_digests(&sums));
        }
    }

    fn send_digest(&mut self, to: PeerName, mask: u64) {
        let told: BTreeSet<Run> = self.told().collect();
        let mut parts: BTreeMap<u32, Vec<(Run, Known, bool)>> = BTreeMap::new();
        for (run, state) in self.store.iter() {
            let part = parts.entry(run.bucket()).or_default();
            part.push((run, state.known(), told.contains(&run)));
        }
        let (mut covered, mut runs) = (0, Vec::new());
        for part in (0..BUCKETS).filter(|part| mask & (1 << part) != 0) {
            let more = parts.remove(&part).unwrap_or_default();
            // Whatever does not fit is compared later.
            if (runs.len() + more.len()) * KNOWN_LEN > MAX_BODY {
                break;
            }
            covered |= 1 << part;
            runs.extend(more);
        }
        self.answer(to, message::digest(covered, &runs));
    }

    /// Sends a reply within the neighbour's rate limit; the next comparison makes up for suppressed
    /// replies.
    fn answer(&mut self, to: PeerName, bytes: Vec<u8>) {
        let Some(neighbour) = self.neighbours.get_mut(&to) else {
            return;
        };
        if neighbour.answers >= MAX_ANSWERS {
            self.counters.throttled += 1;
            return;
        }
        neighbour.answers += 1;
        self.send(to, bytes);
    }

    /// A message with all there is.
    #[cfg(test)]
    pub(crate) fn everything(&self) -> Vec<u8> {
        let mut delta = Delta::default();
        for run in self.told() {
            let state = self.store.get(run).unwrap();
            let (since, sets) = state.writes_since(Known::default());
            delta.add(run, state.known(), since, sets);
        }
        delta.into_bytes()
    }

    /// The runs that we advertise: the newest of each reachable peer, and our own or the one with our
    /// name that hides it.
    fn told(&self) -> impl Iterator<Item = Run> {
        let own = self.duplicate.map_or(self.us, |(run, _)| run);
        self.view.within_reach().chain([own])
    }

    pub(crate) fn sum(&mut self) -> u128 {
        if let Some(sum) = self.sum {
            return sum;
        }
        let prints = self.told().map(|run| run.print(self.store.known(run).version));
        let sum = prints.fold(0, u128::wrapping_add);
        self.sum = Some(sum);
        sum
    }

    pub(crate) fn sums(&self) -> Vec<u64> {
        let mut sums = vec![0_u64; BUCKETS as usize];
        for run in self.told() {
            if let Some(sum) = sums.get_mut(run.bucket() as usize) {
                // Half of the bits are enough.
                *sum = sum.wrapping_add(run.print(self.store.known(run).version) as u64);
            }
        }
        sums
    }
}
