//! The reported view of other peers: one run each, compared with what was reported before.
//!
//! * A peer is shown by its newest run that holds its `peer` entry. A run writes that entry last of
//!   all it starts with, so a restarted peer takes over from its old self complete, and what it still
//!   has is never withdrawn in between. A run that deleted its `peer` entry has left.
//! * A peer is *within reach* while it is our neighbour, or connected to us through unrelayed links that both
//!   ends publish, so that its updates would arrive. An unreachable peer stays for [`UNREACHABLE_TIMEOUT`], in
//!   case it is only restarting. Its run is remembered for [`TOMBSTONE_LIFETIME`].
//!
//! No peer is kept alive by hearsay: when it dies, its neighbours withdraw their links to it, and no path leads there
//! any more. But the last entries of an unreachable peer may be outdated. They count again only when a neighbour
//! *advertises* that peer, as it does for peers within its own reach, and we know as much of it as the neighbour does.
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

use crate::key::{Entry, LINKS, PEER, SEAL, Topic};
use crate::run::{Known, Run};
use crate::store::{State, Store, TOMBSTONE_LIFETIME};
use crate::{Change, MAX_ENTRIES};

pub(crate) use handover::HandedPeer;

/// How long an unreachable peer is still shown. A router that restarts within this time keeps its
/// names.
pub const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(15);

/// The shortest time between two searches for unreachable peers.
const REACHABILITY_INTERVAL: Duration = Duration::from_secs(1);

/// All that is known of other peers.
#[derive(Debug)]
pub(crate) struct View {
    us: PeerName,
    neighbours: BTreeSet<PeerName>,
    peers: BTreeMap<PeerName, Peer>,
    /// When reachability was last computed from scratch.
    searched: Option<Instant>,
    /// A peer may have become unreachable.
    stale: bool,
    /// Unreachable peers that were advertised since the last pass.
    told: BTreeSet<PeerName>,
}

/// The result of one pass: changes to report and runs to forget.
#[derive(Debug, Default)]
pub(crate) struct ViewChanges {
    pub(crate) changes: Vec<Change>,
    /// Entries passed over: malformed, too many, or of a kind we do not know.
    pub(crate) ignored: u64,
    /// Runs that nobody needs any more.
    pub(crate) forgotten: Vec<Run>,
    /// The latest runs of peers that were out of reach for a while and are not any more.
    pub(crate) back: Vec<Run>,
}

#[derive(Debug)]
struct Peer {
    /// The newest run that we have heard of.
    latest: Run,
    /// The newest run that has arrived in full, or has left.
    newest: Option<(Run, Membership)>,
    /// Whom it has a connection with, and whether frames flow over it.
    links: BTreeMap<PeerName, bool>,
    /// The run and version that `links` was read from.
    links_at: Option<(Run, u64)>,
    /// Since when it is out of reach, if it is.
    lost: Option<Instant>,
    /// A neighbour has advertised it since then.
    is_told: bool,
    /// It was within reach once.
    was_reached: bool,
    shown: Option<ReportedPeer>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Membership {
    Here,
    /// It deleted its `peer` entry.
    Left,
}

/// What was last reported of one peer.
#[derive(Debug)]
struct ReportedPeer {
    run: Run,
    known: Known,
    entries: BTreeMap<Arc<str>, Arc<str>>,
}

impl View {
    pub(crate) fn new(us: PeerName) -> Self {
        Self {
            us,
            neighbours: BTreeSet::new(),
            peers: BTreeMap::new(),
            searched: None,
            stale: false,
            told: BTreeSet::new(),
        }
    }

    pub(crate) fn set_neighbours(&mut self, neighbours: &BTreeSet<PeerName>) {
        if self.neighbours != *neighbours {
            self.neighbours.clone_from(neighbours);
            self.searched = None;
            self.stale = true;
        }
    }

    /// The newest run of a peer that has arrived in full, or has left.
    pub(crate) fn newest(&self, peer: PeerName) -> Option<Run> {
        let (run, _) = self.peers.get(&peer)?.newest?;
        Some(run)
    }

    /// Forgets a peer at once if this is its run; returns the changes that say so.
    pub(crate) fn expel(&mut self, run: Run) -> Vec<Change> {
        let mut changes = Vec::new();
        if let Some(peer) = self.peers.get_mut(&run.name).filter(|peer| peer.latest == run) {
            peer.bury(&mut changes);
            self.peers.remove(&run.name);
            self.stale = true;
        }
        changes
    }

    /// The objects that have been reported, as changes.
    pub(crate) fn objects(&self) -> impl Iterator<Item = Change> {
        let shown = self.peers.values().filter_map(|peer| peer.shown.as_ref());
        shown.flat_map(|shown| {
            let entries = shown.entries.iter().filter(|(key, _)| Topic::is_shared(key));
            let peer = shown.run.name;
            entries.filter_map(move |(key, value)| Some(Change::Published { peer, entry: read(key, value)? }))
        })
    }

    /// The latest run of each peer within reach.
    pub(crate) fn within_reach(&self) -> impl Iterator<Item = Run> {
        let peers = self.peers.values();
        peers.filter(|peer| peer.lost.is_none()).map(|peer| peer.latest)
    }

    /// A neighbour advertises a run at a version that we already have; returns whether that is new.
    pub(crate) fn note_told(&mut self, run: Run) -> bool {
        let peer = self.peers.get_mut(&run.name);
        let Some(peer) = peer.filter(|peer| peer.lost.is_some() && peer.latest <= run) else {
            return false;
        };
        let is_new = !std::mem::replace(&mut peer.is_told, true);
        if is_new {
            self.told.insert(run.name);
        }
        is_new
    }

    /// Whether `peer` publishes a link to `other`, provided that its entries still count.
    fn is_linked(&self, peer: PeerName, other: PeerName) -> bool {
        self.link(peer, other).is_some()
    }

    /// The link from `peer` to `other` as `peer` publishes it: whether frames flow.
    fn link(&self, peer: PeerName, other: PeerName) -> Option<bool> {
        let peer = self.peers.get(&peer).filter(|peer| peer.counts());
        peer?.links.get(&other).copied()
    }

    /// Whether a run with our name is alive: it and another peer publish a link that cannot be ours.
    pub(crate) fn is_alive(&self, run: Run, state: &State) -> bool {
        let theirs = links_of(state).into_keys();
        let mut theirs = theirs.filter(|other| !self.neighbours.contains(other));
        theirs.any(|other| self.is_reached(other) && self.is_linked(other, run.name))
    }

    /// Reviews the peers whose runs changed, and applies timeouts to the others.
    pub(crate) fn look(&mut self, store: &Store, changed: &BTreeSet<PeerName>, now: Instant) -> ViewChanges {
        let mut told = ViewChanges::default();
        let mut open: BTreeSet<PeerName> = changed.clone();
        // We report nothing about ourselves.
        open.remove(&self.us);
        for name in &open {
            self.read(*name, store, now, &mut told.forgotten);
        }
        let mut ends = std::mem::take(&mut self.told);
        ends.extend(changed);
        self.extend_reach(ends, &mut open, &mut told.back);
        let recently = |at: Instant| now.saturating_duration_since(at) < REACHABILITY_INTERVAL;
        if self.stale && !self.searched.is_some_and(recently) {
            (self.stale, self.searched) = (false, Some(now));
            self.find_reach(now, &mut open, &mut told.back);
        }
        let late = |peer: &Peer| peer.shown.is_some() && peer.is_lost_for(UNREACHABLE_TIMEOUT, now);
        let late = self.peers.iter().filter(|(_, peer)| late(peer));
        open.extend(late.map(|(name, _)| *name));
        for name in open {
            if let Some(peer) = self.peers.get_mut(&name) {
                peer.tell(store, now, &mut told);
            }
        }
        self.peers.retain(|name, peer| {
            let keep = !peer.is_lost_for(TOMBSTONE_LIFETIME, now);
            if !keep {
                told.forgotten.extend(store.runs_of(*name).map(|(run, _)| run));
            }
            keep
        });
        told
    }

    fn read(&mut self, name: PeerName, store: &Store, now: Instant, forgotten: &mut Vec<Run>) {
        let Some((latest, _)) = store.runs_of(name).next_back() else {
            return;
        };
        let peer = self.peers.entry(name).or_insert_with(|| Peer {
            latest,
            newest: None,
            links: BTreeMap::new(),
            links_at: None,
            lost: Some(now),
            is_told: true,
            was_reached: false,
            shown: None,
        });
        peer.latest = latest;
        let mut whole = store.runs_of(name).rev();
        let Some((run, state, membership)) = whole.find_map(|(run, state)| Some((run, state, membership(state)?)))
        else {
            return;
        };
        forgotten.extend(whole.map(|(run, _)| run));
        self.stale |= peer.read_links(run, state, membership);
        peer.newest = Some((run, membership));
    }

    fn is_reached(&self, name: PeerName) -> bool {
        let is_there = |peer: &Peer| peer.lost.is_none();
        self.neighbours.contains(&name) || self.peers.get(&name).is_some_and(is_there)
    }

    /// Adds the peers that the changes make reachable, and marks them for reporting.
    fn extend_reach(&mut self, ends: BTreeSet<PeerName>, open: &mut BTreeSet<PeerName>, back: &mut Vec<Run>) {
        let lost = self.peers.iter().filter(|(_, peer)| peer.lost.is_some());
        let mut lost: BTreeSet<PeerName> = lost.map(|(name, _)| *name).collect();
        let mut ends: Vec<PeerName> = ends.into_iter().collect();
        while !lost.is_empty() {
            let Some(name) = ends.pop() else { break };
            let Some(peer) = self.peers.get(&name).filter(|peer| peer.counts()) else {
                continue;
            };
            let mut links = peer.links.keys();
            let is_near = |other| self.is_reached(other) && self.is_linked(other, name);
            if !self.is_reached(name) && !links.any(|other| is_near(*other)) {
                continue;
            }
            let is_beyond = |other| !self.is_reached(other) && self.is_linked(other, name);
            let beyond = peer.links.keys().copied();
            let beyond = beyond.filter(|other| lost.contains(other) && is_beyond(*other));
            ends.extend(beyond);
            if let Some(peer) = self.peers.get_mut(&name) {
                if lost.remove(&name) {
                    open.insert(name);
                    back.extend(peer.reach());
                }
            }
        }
    }

    /// Finds the reachable peers, and marks those whose reachability changed for reporting.
    fn find_reach(&mut self, now: Instant, open: &mut BTreeSet<PeerName>, back: &mut Vec<Run>) {
        let mut reached = self.neighbours.clone();
        let mut ends: Vec<_> = reached.iter().copied().collect();
        while let Some(peer) = ends.pop() {
            let peers = self.peers.get(&peer).filter(|peer| peer.counts());
            let links = peers.map(|peer| &peer.links);
            for other in links.into_iter().flat_map(BTreeMap::keys) {
                if !reached.contains(other) && self.is_linked(*other, peer) {
                    reached.insert(*other);
                    ends.push(*other);
                }
            }
        }
        for (name, peer) in &mut self.peers {
            match (reached.contains(name) && peer.counts(), peer.lost) {
                (true, Some(_)) => back.extend(peer.reach()),
                (false, None) => (peer.lost, peer.is_told) = (Some(now), false),
                (true, None) | (false, Some(_)) => continue,
            }
            open.insert(*name);
        }
    }
}

impl Peer {
    /// Whether its last published links can still be trusted.
    fn counts(&self) -> bool {
        self.lost.is_none() || self.is_told
    }

    /// Updates the links from a run's entries; returns whether any was removed.
    fn read_links(&mut self, run: Run, state: &State, membership: Membership) -> bool {
        let known = state.known();
        let before = self.links_at.replace((run, known.version));
        let since = before.filter(|(at, since)| *at == run && (known.collected..=known.version).contains(since));
        let since = since.filter(|_| membership == Membership::Here);
        let Some((_, since)) = since else {
            let links = match membership {
                Membership::Here => links_of(state),
                Membership::Left => BTreeMap::new(),
            };
            let is_less = self.links.keys().any(|peer| !links.contains_key(peer));
            self.links = links;
            return is_less;
        };
        let mut is_less = false;
        for (key, value) in state.changed_since(since) {
            if let Some(peer) = link_of(key) {
                if let Some((_, flows)) = value.and_then(|value| gossip_link(key, value)) {
                    self.links.insert(peer, flows);
                } else {
                    is_less |= self.links.remove(&peer).is_some();
                }
            }
        }
        is_less
    }

    /// Marks it reachable; returns its run if others may have considered it gone.
    fn reach(&mut self) -> Option<Run> {
        self.lost = None;
        std::mem::replace(&mut self.was_reached, true).then_some(self.latest)
    }

    fn is_lost_for(&self, time: Duration, now: Instant) -> bool {
        let lost = self.lost.map(|at| now.saturating_duration_since(at));
        lost.is_some_and(|lost| lost >= time)
    }

    fn tell(&mut self, store: &Store, now: Instant, told: &mut ViewChanges) {
        let live = match self.shown {
            Some(_) => !self.is_lost_for(UNREACHABLE_TIMEOUT, now),
            None => self.lost.is_none(),
        };
        match self.newest {
            Some((run, Membership::Here)) if live => self.show(run, store, told),
            // Its keys are being resent because we missed too much: keep what was reported.
            None if live => {}
            Some(_) | None => self.bury(&mut told.changes),
        }
    }

    /// Reports how `run` differs from what was last reported for its peer.
    fn show(&mut self, run: Run, store: &Store, told: &mut ViewChanges) {
        let Some(state) = store.get(run) else {
            return;
        };
        let (peer, known) = (run.name, state.known());
        let shown = self.shown.get_or_insert_with(|| {
            told.changes.push(Change::Live { peer });
            ReportedPeer { run, known: Known::default(), entries: BTreeMap::new() }
        });
        // Never go back to an older run. A lower version means that the run is being resent because
        // we missed too much: it is complete once it reaches the previous version.
        let older = run < shown.run || (run == shown.run && known.version < shown.known.version);
        if older || (run == shown.run && known == shown.known) {
            return;
        }
        let since = shown.known.version;
        let follows = run == shown.run && since > 0 && known.collected <= since;
        (shown.run, shown.known) = (run, known);
        if follows {
            shown.follow(peer, since, state, told);
        } else {
            shown.differ(peer, state, told);
        }
    }

    fn bury(&mut self, changes: &mut Vec<Change>) {
        let Some(shown) = self.shown.take() else {
            return;
        };
        let peer = shown.run.name;
        let entries = shown.entries.iter().filter_map(|(key, value)| read(key, value));
        changes.extend(entries.map(|entry| Change::Withdrawn { peer, entry }));
        changes.push(Change::Dead { peer });
    }
}

impl ReportedPeer {
    /// Reports the writes after `since`.
    fn follow(&mut self, peer: PeerName, since: u64, state: &State, told: &mut ViewChanges) {
        for (key, value) in state.changed_since(since) {
            let Some(value) = value else {
                let before = self.entries.remove(key);
                if let Some(entry) = before.and_then(|value| read(key, &value)) {
                    told.changes.push(Change::Withdrawn { peer, entry });
                }
                continue;
            };
            if self.entries.len() >= MAX_ENTRIES && !self.entries.contains_key(key) {
                told.ignored += 1;
            } else {
                self.put(peer, key, value, told);
            }
        }
    }

    /// Reports the differences found by comparing the whole run.
    fn differ(&mut self, peer: PeerName, state: &State, told: &mut ViewChanges) {
        let fresh: BTreeMap<_, _> = state.entries().take(MAX_ENTRIES).collect();
        told.ignored += (state.len() - fresh.len()) as u64;
        self.entries.retain(|key, value| {
            let keep = fresh.contains_key(key);
            if let Some(entry) = read(key, value).filter(|_| !keep) {
                told.changes.push(Change::Withdrawn { peer, entry });
            }
            keep
        });
        // The `peer` entry comes before the others.
        let first = fresh.get_key_value(&Arc::from(PEER));
        let rest = fresh.iter().filter(|(key, _)| &****key != PEER);
        for (key, value) in first.into_iter().chain(rest) {
            self.put(peer, key, value, told);
        }
    }

    fn put(&mut self, peer: PeerName, key: &Arc<str>, value: &Arc<str>, told: &mut ViewChanges) {
        let before = match self.entries.get(key) {
            _ if **key == *SEAL => return,
            Some(before) if before == value => return,
            Some(before) => read(key, before),
            None => None,
        };
        let entry = read(key, value);
        told.ignored += u64::from(entry.is_none());
        self.entries.insert(Arc::clone(key), Arc::clone(value));
        match (entry, before) {
            (Some(entry), _) => told.changes.push(Change::Published { peer, entry }),
            (None, Some(entry)) => told.changes.push(Change::Withdrawn { peer, entry }),
            (None, None) => {}
        }
    }
}

/// `None` for a run whose `peer` entry has not arrived yet.
fn membership(state: &State) -> Option<Membership> {
    match state.get(PEER)? {
        Some(_) => Some(Membership::Here),
        None => Some(Membership::Left),
    }
}

/// The peers to which a run publishes a link that carries gossip.
fn links_of(state: &State) -> BTreeMap<PeerName, bool> {
    let entries = state.prefixed(LINKS);
    entries.filter_map(|(key, value)| gossip_link(key, value)).collect()
}

/// The remote peer of a link entry, and whether frames flow; gossip may flow either way. `None` for a
/// relayed link, which carries frames only.
fn gossip_link(key: &str, value: &str) -> Option<(PeerName, bool)> {
    let Entry::Link(peer, link) = read(key, value)? else {
        return None;
    };
    (!link.relayed).then_some((peer, link.established))
}

/// The remote peer that a link key names.
fn link_of(key: &str) -> Option<PeerName> {
    let peer = key.strip_prefix(LINKS)?.parse().ok()?;
    (Topic::Link(peer).key() == key).then_some(peer)
}

fn read(key: &str, value: &str) -> Option<Entry> {
    Entry::parse(key, value).unwrap_or_else(|error| {
        debug!(key, %error, "an entry cannot be read");
        None
    })
}
