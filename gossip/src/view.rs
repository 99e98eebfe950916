//! The reported view of other peers: one run each, compared with what was reported before.
//!
//! * A peer is shown by its newest run that holds its `peer` entry. A run writes that entry last of
//!   all it starts with, so a restarted peer replaces its previous run only when complete, and entries
//!   that both runs have are never withdrawn in between. A run that deleted its `peer` entry has left.
//! * A peer is *reachable* while it is our neighbour, or connected to us through unrelayed links that both
//!   ends publish, so that its updates would arrive. An unreachable peer stays for [`UNREACHABLE_TIMEOUT`], in
//!   case it is only restarting. Its run is remembered for [`TOMBSTONE_LIFETIME`].
//!
//! No peer is kept alive by hearsay: when it dies, its neighbours withdraw their links to it, and no path leads there
//! any more. But the last entries of an unreachable peer may be outdated. They are used again only when a neighbour
//! *advertises* that peer, as it does for peers that it can reach, and we know as much of it as the neighbour does.
//! Every peer advertises itself, so advertisements only originate from live peers.
//!
//! Invariants: per peer, `Live` comes before all else and `Dead` after all is withdrawn; every
//! `Withdrawn` was `Published`; no more than [`MAX_ENTRIES`] of a peer are shown.

mod forwarders;
mod handover;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::debug;
use weft_wire::PeerName;

use crate::key::{Entry, LINK_PREFIX, PEER, SEAL, Topic};
use crate::run::{Progress, Run};
use crate::store::{RunState, Store, TOMBSTONE_LIFETIME};
use crate::{Change, MAX_ENTRIES};

pub(crate) use handover::HandedPeer;

/// The time for which an unreachable peer is still shown. A router that restarts within this time keeps its
/// names.
pub const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(15);

/// The shortest time between two searches for unreachable peers.
const REACHABILITY_INTERVAL: Duration = Duration::from_secs(1);

/// The reachability of other peers, and the entries that were last reported for each.
#[derive(Debug)]
pub(crate) struct View {
    us: PeerName,
    neighbours: BTreeSet<PeerName>,
    peers: BTreeMap<PeerName, Peer>,
    /// The time at which reachability was last computed from scratch.
    searched_at: Option<Instant>,
    /// True if a peer may have become unreachable since reachability was last computed.
    needs_search: bool,
    /// Unreachable peers that were advertised since the last pass.
    newly_advertised: BTreeSet<PeerName>,
}

/// The result of one pass: changes to report and runs to forget.
#[derive(Debug, Default)]
pub(crate) struct ViewChanges {
    pub(crate) changes: Vec<Change>,
    /// The number of entries that were skipped: malformed, too many, or of a kind we do not know.
    pub(crate) ignored: u64,
    /// The superseded or expired runs, which the store can delete.
    pub(crate) forgotten: Vec<Run>,
    /// The latest runs of peers that have become reachable again.
    pub(crate) reachable_again: Vec<Run>,
}

#[derive(Debug)]
struct Peer {
    /// The newest run of the peer in the store, complete or not.
    latest: Run,
    /// The newest run that has arrived in full, or has left.
    newest: Option<(Run, Membership)>,
    /// The other end of each of the peer's unrelayed links, and whether the link is established.
    links: BTreeMap<PeerName, bool>,
    /// The run and version that `links` was read from.
    links_at: Option<(Run, u64)>,
    /// The time at which the peer became unreachable; `None` while it is reachable.
    unreachable_since: Option<Instant>,
    /// True if a neighbour has advertised the peer since it became unreachable.
    is_advertised: bool,
    /// True if the peer has ever been reachable.
    was_reachable: bool,
    reported: Option<ReportedPeer>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Membership {
    Present,
    /// The run has deleted its `peer` entry.
    Left,
}

/// The run and the entries that were last reported for one peer.
#[derive(Debug)]
struct ReportedPeer {
    run: Run,
    progress: Progress,
    entries: BTreeMap<Arc<str>, Arc<str>>,
}

impl View {
    pub(crate) fn new(us: PeerName) -> Self {
        Self {
            us,
            neighbours: BTreeSet::new(),
            peers: BTreeMap::new(),
            searched_at: None,
            needs_search: false,
            newly_advertised: BTreeSet::new(),
        }
    }

    pub(crate) fn set_neighbours(&mut self, neighbours: &BTreeSet<PeerName>) {
        if self.neighbours != *neighbours {
            self.neighbours.clone_from(neighbours);
            self.searched_at = None;
            self.needs_search = true;
        }
    }

    /// Returns the newest run of a peer that has arrived in full, or has left.
    pub(crate) fn newest(&self, peer: PeerName) -> Option<Run> {
        let (run, _) = self.peers.get(&peer)?.newest?;
        Some(run)
    }

    /// Forgets a peer at once if `run` is its latest run. Returns the changes that withdraw the peer.
    pub(crate) fn expel(&mut self, run: Run) -> Vec<Change> {
        let mut changes = Vec::new();
        if let Some(peer) = self.peers.get_mut(&run.name).filter(|peer| peer.latest == run) {
            peer.report_dead(&mut changes);
            self.peers.remove(&run.name);
            self.needs_search = true;
        }
        changes
    }

    /// Returns a [`Change::Published`] for each cluster-wide object that is currently reported.
    pub(crate) fn objects(&self) -> impl Iterator<Item = Change> {
        let reported = self.peers.values().filter_map(|peer| peer.reported.as_ref());
        reported.flat_map(|reported| {
            let entries = reported.entries.iter().filter(|(key, _)| Topic::is_shared(key));
            let peer = reported.run.name;
            entries.filter_map(move |(key, value)| Some(Change::Published { peer, entry: parse_entry(key, value)? }))
        })
    }

    /// Returns the latest run of each reachable peer.
    pub(crate) fn reachable_runs(&self) -> impl Iterator<Item = Run> {
        self.peers.values().filter(|peer| peer.unreachable_since.is_none()).map(|peer| peer.latest)
    }

    /// Records that a neighbour advertises a run at a version that we already have. Returns true for the first
    /// advertisement of an unreachable peer.
    pub(crate) fn record_advertised(&mut self, run: Run) -> bool {
        let Some(peer) = self.peers.get_mut(&run.name) else {
            return false;
        };
        if peer.unreachable_since.is_none() || peer.latest > run || peer.is_advertised {
            return false;
        }
        peer.is_advertised = true;
        self.newly_advertised.insert(run.name);
        true
    }

    /// Returns whether `peer` publishes a link to `other`, and its links are still current.
    fn is_linked(&self, peer: PeerName, other: PeerName) -> bool {
        self.link(peer, other).is_some()
    }

    /// Returns whether the link that `peer` publishes to `other` is established, or `None` if there is no current link.
    fn link(&self, peer: PeerName, other: PeerName) -> Option<bool> {
        self.peers.get(&peer).filter(|peer| peer.has_current_links())?.links.get(&other).copied()
    }

    /// Returns whether a run with our name is alive: it and another peer publish a link that cannot be ours.
    pub(crate) fn is_alive(&self, run: Run, state: &RunState) -> bool {
        links_of(state)
            .into_keys()
            .filter(|other| !self.neighbours.contains(other))
            .any(|other| self.is_reachable(other) && self.is_linked(other, run.name))
    }

    /// Updates the peers whose runs changed, applies timeouts to the others, and returns what to report.
    pub(crate) fn update(&mut self, store: &Store, changed: &BTreeSet<PeerName>, now: Instant) -> ViewChanges {
        let mut update = ViewChanges::default();
        let mut to_report: BTreeSet<PeerName> = changed.clone();
        // We report nothing about ourselves.
        to_report.remove(&self.us);
        for name in &to_report {
            self.refresh_peer(*name, store, now, &mut update.forgotten);
        }

        let mut candidates = std::mem::take(&mut self.newly_advertised);
        candidates.extend(changed);
        self.extend_reachability(candidates, &mut to_report, &mut update.reachable_again);
        let may_search = self.searched_at.is_none_or(|at| now.saturating_duration_since(at) >= REACHABILITY_INTERVAL);
        if self.needs_search && may_search {
            self.needs_search = false;
            self.searched_at = Some(now);
            self.recompute_reachability(now, &mut to_report, &mut update.reachable_again);
        }

        for (name, peer) in &self.peers {
            if peer.reported.is_some() && peer.is_unreachable_for(UNREACHABLE_TIMEOUT, now) {
                to_report.insert(*name);
            }
        }
        for name in to_report {
            if let Some(peer) = self.peers.get_mut(&name) {
                peer.report(store, now, &mut update);
            }
        }

        self.peers.retain(|name, peer| {
            let keep = !peer.is_unreachable_for(TOMBSTONE_LIFETIME, now);
            if !keep {
                update.forgotten.extend(store.runs_of(*name).map(|(run, _)| run));
            }
            keep
        });
        update
    }

    /// Reads a peer's newest run and its links from the store, and adds the superseded runs to `forgotten`.
    fn refresh_peer(&mut self, name: PeerName, store: &Store, now: Instant, forgotten: &mut Vec<Run>) {
        let Some((latest, _)) = store.runs_of(name).next_back() else {
            return;
        };
        let peer = self.peers.entry(name).or_insert_with(|| Peer {
            latest,
            newest: None,
            links: BTreeMap::new(),
            links_at: None,
            unreachable_since: Some(now),
            is_advertised: true,
            was_reachable: false,
            reported: None,
        });
        peer.latest = latest;

        let mut newest_first = store.runs_of(name).rev();
        let complete = newest_first.find_map(|(run, state)| Some((run, state, membership(state)?)));
        let Some((run, state, membership)) = complete else {
            return;
        };
        // The runs that remain in the iterator are older than the complete one.
        forgotten.extend(newest_first.map(|(run, _)| run));
        self.needs_search |= peer.read_links(run, state, membership);
        peer.newest = Some((run, membership));
    }

    fn is_reachable(&self, name: PeerName) -> bool {
        self.neighbours.contains(&name) || self.peers.get(&name).is_some_and(|peer| peer.unreachable_since.is_none())
    }

    /// Adds the peers that the changes make reachable, and marks them for reporting.
    fn extend_reachability(
        &mut self,
        candidates: BTreeSet<PeerName>,
        to_report: &mut BTreeSet<PeerName>,
        reachable_again: &mut Vec<Run>,
    ) {
        let mut unreachable: BTreeSet<PeerName> =
            self.peers.iter().filter(|(_, peer)| peer.unreachable_since.is_some()).map(|(name, _)| *name).collect();
        let mut to_visit: Vec<PeerName> = candidates.into_iter().collect();

        while !unreachable.is_empty() {
            let Some(name) = to_visit.pop() else { break };
            let Some(peer) = self.peers.get(&name).filter(|peer| peer.has_current_links()) else {
                continue;
            };
            let is_connected = self.is_reachable(name)
                || peer.links.keys().any(|other| self.is_reachable(*other) && self.is_linked(*other, name));
            if !is_connected {
                continue;
            }

            for &other in peer.links.keys() {
                if unreachable.contains(&other) && !self.is_reachable(other) && self.is_linked(other, name) {
                    to_visit.push(other);
                }
            }
            if let Some(peer) = self.peers.get_mut(&name)
                && unreachable.remove(&name)
            {
                to_report.insert(name);
                reachable_again.extend(peer.mark_reachable());
            }
        }
    }

    /// Finds the reachable peers from scratch, and marks those whose reachability changed for reporting.
    fn recompute_reachability(
        &mut self,
        now: Instant,
        to_report: &mut BTreeSet<PeerName>,
        reachable_again: &mut Vec<Run>,
    ) {
        let mut reached = self.neighbours.clone();
        let mut to_visit: Vec<_> = reached.iter().copied().collect();
        while let Some(name) = to_visit.pop() {
            let Some(peer) = self.peers.get(&name).filter(|peer| peer.has_current_links()) else {
                continue;
            };
            for other in peer.links.keys() {
                if !reached.contains(other) && self.is_linked(*other, name) {
                    reached.insert(*other);
                    to_visit.push(*other);
                }
            }
        }

        for (name, peer) in &mut self.peers {
            match (reached.contains(name) && peer.has_current_links(), peer.unreachable_since) {
                (true, Some(_)) => reachable_again.extend(peer.mark_reachable()),
                (false, None) => {
                    peer.unreachable_since = Some(now);
                    peer.is_advertised = false;
                }
                (true, None) | (false, Some(_)) => continue,
            }
            to_report.insert(*name);
        }
    }
}

impl Peer {
    /// Returns whether the peer's last published links can still be trusted: it is reachable, or was advertised.
    fn has_current_links(&self) -> bool {
        self.unreachable_since.is_none() || self.is_advertised
    }

    /// Updates the links from a run's entries; returns whether any was removed.
    fn read_links(&mut self, run: Run, state: &RunState, membership: Membership) -> bool {
        let progress = state.progress();
        let previous = self.links_at.replace((run, progress.version));
        if membership == Membership::Left {
            return self.replace_links(BTreeMap::new());
        }
        match previous {
            // All writes since the last reading are still in the store, tombstones included.
            Some((previous_run, since))
                if previous_run == run && (progress.collected..=progress.version).contains(&since) =>
            {
                self.apply_link_changes(state, since)
            }
            _ => self.replace_links(links_of(state)),
        }
    }

    /// Replaces all links, and returns whether any was removed.
    fn replace_links(&mut self, links: BTreeMap<PeerName, bool>) -> bool {
        let any_removed = self.links.keys().any(|peer| !links.contains_key(peer));
        self.links = links;
        any_removed
    }

    /// Applies the writes to link keys after version `since`, and returns whether any link was removed.
    fn apply_link_changes(&mut self, state: &RunState, since: u64) -> bool {
        let mut any_removed = false;
        for (key, value) in state.changed_since(since) {
            let Some(peer) = link_of(key) else {
                continue;
            };
            if let Some((_, is_established)) = value.and_then(|value| gossip_link(key, value)) {
                self.links.insert(peer, is_established);
            } else {
                any_removed |= self.links.remove(&peer).is_some();
            }
        }
        any_removed
    }

    /// Marks the peer as reachable. Returns its latest run if it was reachable before, since others may then have
    /// considered it gone.
    fn mark_reachable(&mut self) -> Option<Run> {
        self.unreachable_since = None;
        let was_reachable = std::mem::replace(&mut self.was_reachable, true);
        if was_reachable { Some(self.latest) } else { None }
    }

    fn is_unreachable_for(&self, time: Duration, now: Instant) -> bool {
        self.unreachable_since.is_some_and(|since| now.saturating_duration_since(since) >= time)
    }

    /// Reports the changes to the peer's entries, or that the peer is dead.
    fn report(&mut self, store: &Store, now: Instant, update: &mut ViewChanges) {
        let live = match self.reported {
            Some(_) => !self.is_unreachable_for(UNREACHABLE_TIMEOUT, now),
            None => self.unreachable_since.is_none(),
        };
        match self.newest {
            Some((run, Membership::Present)) if live => self.report_run(run, store, update),
            // The peer's keys are being resent because we missed too much: keep what was reported.
            None if live => {}
            Some(_) | None => self.report_dead(&mut update.changes),
        }
    }

    /// Reports how `run` differs from what was last reported for its peer.
    fn report_run(&mut self, run: Run, store: &Store, update: &mut ViewChanges) {
        let Some(state) = store.get(run) else {
            return;
        };
        let peer = run.name;
        let progress = state.progress();
        let reported = self.reported.get_or_insert_with(|| {
            update.changes.push(Change::Live { peer });
            ReportedPeer { run, progress: Progress::default(), entries: BTreeMap::new() }
        });

        // Never go back to an older run. A lower version means that the run is being resent because
        // we missed too much: it is complete once it reaches the previous version.
        let is_older = run < reported.run || (run == reported.run && progress.version < reported.progress.version);
        if is_older || (run == reported.run && progress == reported.progress) {
            return;
        }

        let since = reported.progress.version;
        let is_incremental = run == reported.run && since > 0 && progress.collected <= since;
        reported.run = run;
        reported.progress = progress;
        if is_incremental {
            reported.report_writes_since(peer, since, state, update);
        } else {
            reported.report_differences(peer, state, update);
        }
    }

    /// Withdraws all reported entries of the peer, and reports it as dead.
    fn report_dead(&mut self, changes: &mut Vec<Change>) {
        let Some(reported) = self.reported.take() else {
            return;
        };
        let peer = reported.run.name;
        let entries = reported.entries.iter().filter_map(|(key, value)| parse_entry(key, value));
        changes.extend(entries.map(|entry| Change::Withdrawn { peer, entry }));
        changes.push(Change::Dead { peer });
    }
}

impl ReportedPeer {
    /// Reports the writes after `since`.
    fn report_writes_since(&mut self, peer: PeerName, since: u64, state: &RunState, update: &mut ViewChanges) {
        for (key, value) in state.changed_since(since) {
            let Some(value) = value else {
                let before = self.entries.remove(key);
                if let Some(entry) = before.and_then(|value| parse_entry(key, &value)) {
                    update.changes.push(Change::Withdrawn { peer, entry });
                }
                continue;
            };
            if self.entries.len() >= MAX_ENTRIES && !self.entries.contains_key(key) {
                update.ignored += 1;
            } else {
                self.report_value(peer, key, value, update);
            }
        }
    }

    /// Reports the differences found by comparing the whole run.
    fn report_differences(&mut self, peer: PeerName, state: &RunState, update: &mut ViewChanges) {
        let current: BTreeMap<_, _> = state.entries().take(MAX_ENTRIES).collect();
        update.ignored += (state.len() - current.len()) as u64;
        self.entries.retain(|key, value| {
            let keep = current.contains_key(key);
            if !keep && let Some(entry) = parse_entry(key, value) {
                update.changes.push(Change::Withdrawn { peer, entry });
            }
            keep
        });

        // The `peer` entry comes before the others.
        let first = current.get_key_value(&Arc::from(PEER));
        let rest = current.iter().filter(|(key, _)| key.as_ref() != PEER);
        for (key, value) in first.into_iter().chain(rest) {
            self.report_value(peer, key, value, update);
        }
    }

    /// Reports a key's value if it has changed. An unreadable value withdraws the key's previous entry.
    fn report_value(&mut self, peer: PeerName, key: &Arc<str>, value: &Arc<str>, update: &mut ViewChanges) {
        if **key == *SEAL {
            return;
        }
        let before = match self.entries.get(key) {
            Some(before) if before == value => return,
            Some(before) => parse_entry(key, before),
            None => None,
        };
        let entry = parse_entry(key, value);
        if entry.is_none() {
            update.ignored += 1;
        }
        self.entries.insert(Arc::clone(key), Arc::clone(value));
        match (entry, before) {
            (Some(entry), _) => update.changes.push(Change::Published { peer, entry }),
            (None, Some(entry)) => update.changes.push(Change::Withdrawn { peer, entry }),
            (None, None) => {}
        }
    }
}

/// Returns whether a run is present or has left, or `None` for a run whose `peer` entry has not arrived yet.
fn membership(state: &RunState) -> Option<Membership> {
    match state.get(PEER)? {
        Some(_) => Some(Membership::Present),
        None => Some(Membership::Left),
    }
}

/// Returns the peers to which a run publishes an unrelayed link, each with whether the link is established.
fn links_of(state: &RunState) -> BTreeMap<PeerName, bool> {
    state.prefixed(LINK_PREFIX).filter_map(|(key, value)| gossip_link(key, value)).collect()
}

/// Returns the remote peer of a link entry, and whether the link is established; gossip may flow in both cases.
/// Returns `None` for a relayed link, which transports no gossip.
fn gossip_link(key: &str, value: &str) -> Option<(PeerName, bool)> {
    let Entry::Link(peer, link) = parse_entry(key, value)? else {
        return None;
    };
    if link.relayed { None } else { Some((peer, link.established)) }
}

/// Returns the remote peer that a link key names, if the key has its canonical spelling.
fn link_of(key: &str) -> Option<PeerName> {
    let peer = key.strip_prefix(LINK_PREFIX)?.parse().ok()?;
    if Topic::Link(peer).key() == key { Some(peer) } else { None }
}

fn parse_entry(key: &str, value: &str) -> Option<Entry> {
    Entry::parse(key, value).unwrap_or_else(|error| {
        debug!(key, %error, "an entry cannot be read");
        None
    })
}
