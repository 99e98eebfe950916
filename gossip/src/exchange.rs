//! Handles messages from neighbours: how two peers find out what each of them lacks.
//!
//! ```text
//!   summary ──► (sums keep differing) bucket digests ──► digest ──► delta: what the other one lacks
//!                                                            └────► pull ──► delta
//! ```
//!
//! Checksums also differ while changes are on their way, so only a difference that persists is examined. A few runs are
//! compared directly. Whatever does not fit into one message is compared again once that message was processed, so only
//! one message is in flight, however much has changed.
//!
//! Checksums and updates cover only the runs of reachable peers. A digest also lists the runs of others, so that
//! nothing is sent twice. Nobody requests those, except for a newer run with our own name, which hides ours. A block
//! may be empty: it only says that the sender advertises this run (`view.rs` says why).
//!
//! Invariants: each message is answered by one nearer to the end of the comparison, and a delta that brings
//! nothing new is not answered at all, so it ends; a neighbour gets no more than [`MAX_REPLIES_PER_TICK`] between
//! two ticks, whatever it asks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tracing::{debug, warn};
use weft_wire::PeerName;

use crate::Gossip;
use crate::message::{self, Block, Delta, MAX_BODY, MAX_PROGRESS_LEN, MAX_RUNS_PER_PULL, Message};
use crate::run::{BUCKETS, Progress, Run};
use crate::seal::Rejected;
use crate::store::{Applied, MAX_KEYS, MAX_RUNS, MAX_STORE_BYTES};

/// A difference is examined at once if nothing has changed for this long.
const COMPARE_DELAY: Duration = Duration::from_millis(500);
/// The most runs that are compared one by one, without comparing bucket checksums first.
const MAX_RUNS_COMPARED_DIRECTLY: usize = 64;
/// The most replies that a neighbour gets in a second: some 15 MB if all of them are full.
pub(crate) const MAX_REPLIES_PER_TICK: u32 = 256;

impl Gossip {
    /// Handles a message that arrived on the control connection to the neighbour `from`.
    ///
    /// A message that cannot be decoded is dropped and counted.
    pub fn handle_message(&mut self, from: PeerName, bytes: &[u8], now: Instant) {
        let Some(neighbour) = self.neighbours.get_mut(&from) else {
            return;
        };
        match message::parse(bytes) {
            Ok(message) => {
                self.counters.received += 1;
                self.dispatch(from, message, now);
            }
            Err(error) => {
                self.counters.undecodable += 1;
                if std::mem::replace(&mut neighbour.has_warned_undecodable, true) {
                    debug!(peer = %from, %error, "a gossip message cannot be read");
                } else {
                    warn!(peer = %from, %error, "cannot read a peer's gossip: is it running another version of weft?");
                }
            }
        }
    }

    fn dispatch(&mut self, from: PeerName, message: Message<'_>, now: Instant) {
        let is_throttled =
            self.neighbours.get(&from).is_some_and(|neighbour| neighbour.replies >= MAX_REPLIES_PER_TICK);
        if is_throttled && !matches!(message, Message::Delta { .. }) {
            // Throttle early: even preparing a reply costs work.
            self.counters.throttled += 1;
            return;
        }
        if matches!(message, Message::Digest(..) | Message::Pull(_)) {
            self.seal(now);
        }

        match message {
            Message::Summary(sum) => self.on_summary(from, sum, now),
            Message::BucketDigests(bucket_sums) => self.on_bucket_digests(from, &bucket_sums),
            Message::Digest(mask, runs) => {
                let is_first = self.record_digest(from, &runs, now);
                if !is_first {
                    self.on_digest(from, mask, runs, now);
                }
            }
            Message::Pull(runs) => self.on_pull(from, runs),
            Message::Delta { more, blocks } => self.on_delta(from, more, &blocks, now),
        }
    }

    fn on_summary(&mut self, from: PeerName, theirs: u128, now: Instant) {
        let ours = self.sum();
        let is_quiet = now.saturating_duration_since(self.changed_at) >= COMPARE_DELAY;
        let Some(neighbour) = self.neighbours.get_mut(&from) else {
            return;
        };
        let differed_before = std::mem::replace(&mut neighbour.differs, ours != theirs);
        if ours != theirs && (is_quiet || differed_before) {
            // The neighbour missed something.
            neighbour.has.clear();
            self.compare(from);
        }
    }

    fn on_bucket_digests(&mut self, from: PeerName, theirs: &[u64]) {
        let ours = self.bucket_sums();
        let mut mask = 0;
        for (bucket, (our_sum, their_sum)) in ours.iter().zip(theirs).enumerate() {
            if our_sum != their_sum {
                mask |= 1 << bucket;
            }
        }
        if mask != 0 {
            self.send_digest(from, mask);
        }
    }

    /// Sends what the neighbour lacks, and requests what we lack.
    ///
    /// If the neighbour has a run but does not advertise it, we advertise the run to the neighbour.
    fn on_digest(&mut self, from: PeerName, mask: u64, theirs: Vec<(Run, Progress, bool)>, now: Instant) {
        let mut lacking: BTreeMap<Run, Progress> = self
            .advertised_runs()
            .filter(|run| mask & (1 << run.bucket()) != 0)
            .map(|run| (run, Progress::default()))
            .collect();
        let mut wanted = Vec::new();

        for (run, progress, is_advertised) in theirs {
            let ours = self.store.progress(run);
            let has_it = progress.version >= ours.version;
            if has_it {
                self.record_version(from, run, progress.version);
            }
            if has_it && is_advertised {
                lacking.remove(&run);
            } else if let Some(theirs) = lacking.get_mut(&run) {
                *theirs = progress;
            }

            if is_advertised && progress.version <= ours.version {
                self.record_advertised(run, now);
            } else if (is_advertised || run.name == self.us.name) && self.accepts_run(run) {
                wanted.push(run);
            }
        }

        // Each peer starts at its own position, so a peer that asks many neighbours gets different runs.
        let from_our_position = lacking.split_off(&self.us);
        self.send_delta(from, from_our_position.into_iter().chain(lacking).collect());
        self.request(from, wanted);
    }

    /// Sends the requested runs. A run that has become unreachable is only sent to a peer with the same
    /// name.
    fn on_pull(&mut self, from: PeerName, mut runs: Vec<(Run, Progress)>) {
        let advertised: BTreeSet<Run> = self.advertised_runs().collect();
        runs.retain(|(run, theirs)| {
            let may_send = advertised.contains(run) || run.name == from;
            may_send && theirs.version < self.store.progress(*run).version
        });
        self.send_delta(from, runs);
    }

    /// Stores the blocks of a delta, and requests what is still missing. `more` is set if the sender left runs out.
    fn on_delta(&mut self, from: PeerName, more: bool, blocks: &[Block<'_>], now: Instant) {
        let mut wanted = Vec::new();
        let mut is_new = false;
        let member = self.member.clone().filter(|member| member.is_enforced);
        let had_partial = self.partial_of(from).is_some();
        let mut seen = BTreeSet::new();

        for (index, block) in blocks.iter().enumerate() {
            // Only we write our keys, and a peer's entries from before its restart are obsolete.
            if !self.accepts_run(block.run) {
                if block.run == self.us {
                    self.counters.refused += 1;
                }
                continue;
            }

            let applied = match &member {
                None => Ok(self.store.apply(block, now)),
                // Checking a seal is expensive, so one message may cause only one check for each run.
                Some(_) if !seen.insert(block.run) => break,
                Some(member) => self.apply_sealed(member, from, index == 0, block, now),
            };
            match applied {
                Err(Rejected::NotMember) => {
                    self.neighbours.entry(from).and_modify(|neighbour| neighbour.has_sent_non_member = true);
                    continue;
                }
                Err(Rejected::Altered) => {
                    self.on_altered(from, block.run);
                    return;
                }
                Ok(Applied::Delta(since)) => {
                    is_new = true;
                    self.record_change(block.run, since, from, now);
                }
                Ok(Applied::Nothing | Applied::Behind) => {}
                Ok(Applied::Full) => {
                    self.count_refused(1);
                    continue;
                }
            }

            self.record_version(from, block.run, block.until);
            if self.store.progress(block.run).version < block.target {
                wanted.push(block.run);
            } else {
                self.record_advertised(block.run, now);
            }
        }

        let left_out = self.store.take_left_out();
        if left_out > 0 {
            self.count_refused(left_out);
        }
        if more && let Some(neighbour) = self.neighbours.get_mut(&from) {
            // The other requested runs are not coming: they did not fit.
            neighbour.requested.clear();
        }

        if let Some(partial) = self.partial_of(from) {
            self.request_since(from, [partial]);
        } else if is_new && (more || had_partial) {
            self.compare(from);
        } else {
            self.request(from, wanted);
        }
    }

    /// Returns the run that a neighbour is sending in several messages, and how much of it has arrived.
    fn partial_of(&self, from: PeerName) -> Option<(Run, Progress)> {
        let partial = self.neighbours.get(&from)?.partial.as_ref()?;
        Some((partial.run, partial.progress))
    }

    /// Requests the whole run after a block did not match its seal. Either the neighbour altered the run, or a
    /// tombstone was withheld from the neighbour.
    fn on_altered(&mut self, from: PeerName, run: Run) {
        debug!(peer = %from, of = %run.name, "gossip does not match its seal");
        self.counters.undecodable += 1;
        self.request_since(from, [(run, Progress::default())]);
    }

    /// Counts blocks or entries that did not fit into the store, and warns the first time.
    fn count_refused(&mut self, count: u64) {
        self.counters.refused += count;
        if !self.has_warned_full {
            self.has_warned_full = true;
            warn!(
                "gossip is full: it holds {MAX_RUNS} peers, {MAX_KEYS} entries of each and {} MiB; entries beyond that are ignored here",
                MAX_STORE_BYTES >> 20
            );
        }
    }

    /// Returns whether updates to a run are accepted. Our own run is rejected, as is a superseded one or one whose
    /// generation lies in the future.
    pub(crate) fn accepts_run(&self, run: Run) -> bool {
        let is_current = if run.name == self.us.name {
            run.generation > self.us.generation
        } else {
            self.view.newest(run.name) <= Some(run)
        };
        is_current && run.generation <= self.max_generation
    }

    /// Requests the writes that we lack of these runs, unless they were already requested.
    fn request(&mut self, from: PeerName, wanted: Vec<Run>) {
        let with_progress: Vec<_> = wanted.into_iter().map(|run| (run, self.store.progress(run))).collect();
        self.request_since(from, with_progress);
    }

    /// Requests each run's writes after the given version, unless they were already requested since the last tick.
    fn request_since(&mut self, from: PeerName, wanted: impl IntoIterator<Item = (Run, Progress)>) {
        let Some(neighbour) = self.neighbours.get_mut(&from) else {
            return;
        };
        let mut runs = Vec::new();
        for (run, progress) in wanted.into_iter().take(MAX_RUNS_PER_PULL) {
            // A request is tied to the version we had then; if that has advanced, this is a new request.
            let is_asked = neighbour.requested.get(&run) == Some(&progress.version);
            if !is_asked && neighbour.requested.len() < MAX_RUNS {
                neighbour.requested.insert(run, progress.version);
                runs.push((run, progress));
            }
        }
        if !runs.is_empty() {
            self.send_reply(from, message::pull(&runs));
        }
    }

    /// Sends a neighbour what it lacks of these runs, as much as fits one message. For a run on which the
    /// neighbour is up to date, an empty block is sent, which advertises the run.
    fn send_delta(&mut self, to: PeerName, runs: Vec<(Run, Progress)>) {
        let mut delta = Delta::default();
        for (run, theirs) in runs {
            let Some(state) = self.store.get(run) else {
                continue;
            };
            let ours = state.progress();
            let theirs = Progress { version: theirs.version.min(ours.version), ..theirs };
            let (since, writes) = state.writes_since(theirs);
            delta.add(run, ours, since, writes);
        }
        if !delta.is_empty() {
            self.send_reply(to, delta.into_bytes());
        }
    }

    /// Starts comparing our runs with a neighbour's.
    pub(crate) fn compare(&mut self, with: PeerName) {
        if self.advertised_runs().count() <= MAX_RUNS_COMPARED_DIRECTLY {
            self.send_digest(with, u64::MAX);
        } else {
            let bucket_sums = self.bucket_sums();
            self.send_reply(with, message::bucket_digests(&bucket_sums));
        }
    }

    /// Sends the versions of all our runs in the buckets of `mask`, as many buckets as fit one message.
    fn send_digest(&mut self, to: PeerName, mask: u64) {
        let advertised: BTreeSet<Run> = self.advertised_runs().collect();
        let mut buckets: BTreeMap<u32, Vec<(Run, Progress, bool)>> = BTreeMap::new();
        for (run, state) in self.store.iter() {
            let bucket = buckets.entry(run.bucket()).or_default();
            bucket.push((run, state.progress(), advertised.contains(&run)));
        }

        let mut covered = 0;
        let mut runs = Vec::new();
        for bucket in (0..BUCKETS).filter(|bucket| mask & (1 << bucket) != 0) {
            let in_bucket = buckets.remove(&bucket).unwrap_or_default();
            // Whatever does not fit is compared later.
            if (runs.len() + in_bucket.len()) * MAX_PROGRESS_LEN > MAX_BODY {
                break;
            }
            covered |= 1 << bucket;
            runs.extend(in_bucket);
        }
        self.send_reply(to, message::digest(covered, &runs));
    }

    /// Sends a reply within the neighbour's rate limit; the next comparison makes up for suppressed
    /// replies.
    fn send_reply(&mut self, to: PeerName, bytes: Vec<u8>) {
        let Some(neighbour) = self.neighbours.get_mut(&to) else {
            return;
        };
        if neighbour.replies >= MAX_REPLIES_PER_TICK {
            self.counters.throttled += 1;
            return;
        }
        neighbour.replies += 1;
        self.send(to, bytes);
    }

    /// Returns a delta message with all writes of all advertised runs.
    #[cfg(test)]
    pub(crate) fn full_delta(&self) -> Vec<u8> {
        let mut delta = Delta::default();
        for run in self.advertised_runs() {
            let state = self.store.get(run).unwrap();
            let (since, writes) = state.writes_since(Progress::default());
            delta.add(run, state.progress(), since, writes);
        }
        delta.into_bytes()
    }

    /// Returns the runs that we advertise: the newest of each reachable peer, and our own or the one with our
    /// name that hides it.
    fn advertised_runs(&self) -> impl Iterator<Item = Run> {
        let own = self.duplicate.map_or(self.us, |(run, _)| run);
        self.view.reachable_runs().chain([own])
    }

    /// Returns the checksum of all advertised runs and their versions.
    pub(crate) fn sum(&mut self) -> u128 {
        if let Some(sum) = self.sum {
            return sum;
        }
        let sum = self
            .advertised_runs()
            .map(|run| run.fingerprint(self.store.progress(run).version))
            .fold(0, u128::wrapping_add);
        self.sum = Some(sum);
        sum
    }

    /// Returns the checksum of the advertised runs in each bucket.
    pub(crate) fn bucket_sums(&self) -> Vec<u64> {
        let mut bucket_sums = vec![0_u64; BUCKETS as usize];
        for run in self.advertised_runs() {
            if let Some(sum) = bucket_sums.get_mut(run.bucket() as usize) {
                // Half of the bits are enough.
                *sum = sum.wrapping_add(run.fingerprint(self.store.progress(run).version) as u64);
            }
        }
        bucket_sums
    }
}
