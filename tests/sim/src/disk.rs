//! A host's disk, which takes its time and may be full, and the writer of `daemon/src/state/` in front of it.
//!
//! ```text
//!   Effect::Save ──▶ the writer has all changes so far ──▶ written, or failed ──▶ Input::Saved
//!                  └─ a crash loses the write ────────────┘└─ a crash keeps it ──┘
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_ipam::{ContainerId, SavedPool, Subnet};
use weft_peer::Input;
use weft_peer::state::{Changes, History, KnownHosts, NameState, Sections, State};

use crate::world::{Delivery, World};

const DISK_FULL_ERROR: &str = "no space left on device";

/// The state that has been written to a host's disk, and so survives a crash.
#[derive(Debug, Clone, Default)]
pub(crate) struct Disk {
    /// The state of each pool.
    pub(crate) pools: BTreeMap<Subnet, Vec<u8>>,
    pub(crate) names: Vec<NameState>,
    pub(crate) sections: Arc<Sections>,
    pub(crate) history: Arc<History>,
    pub(crate) known_hosts: KnownHosts,
}

/// The current faults of a host's disk device.
#[derive(Debug, Default)]
pub(crate) struct Drive {
    pub(crate) full_until: Option<Instant>,
    pub(crate) stalled_until: Option<Instant>,
}

/// The state writer of one run of a peer.
#[derive(Debug)]
pub(crate) struct Writer {
    /// The contents of the disk after the next successful write.
    pub(crate) state: Disk,
    pub(crate) is_writing: bool,
    /// True if a pool has a change that is not on the disk.
    has_unsaved_pool: bool,
    /// True if a pool's change was unsaved before the peer's current round, so that any message of this round may
    /// reveal it.
    must_hold_messages: bool,
}

impl Disk {
    pub(crate) fn load(&self) -> State {
        State {
            pools: self.saved_pools().collect(),
            names: self.names.clone(),
            sections: Sections::clone(&self.sections),
            history: History::clone(&self.history),
            known_hosts: self.known_hosts.clone(),
        }
    }

    /// Returns what the manual's backup has: the state file alone.
    pub(crate) fn backup(&self) -> Self {
        Self { history: Arc::default(), known_hosts: KnownHosts::new(), ..self.clone() }
    }

    pub(crate) fn saved_pools(&self) -> impl Iterator<Item = SavedPool> {
        self.pools.values().map(|bytes| SavedPool::parse(bytes).unwrap())
    }

    /// Returns whether the disk holds an address of this container.
    pub(crate) fn has_address(&self, container: &ContainerId) -> bool {
        self.saved_pools().flat_map(|pool| pool.allocations).any(|held| held.container == *container)
    }
}

impl Drive {
    pub(crate) fn failure(&self, now: Instant) -> Option<String> {
        let is_full = self.full_until.is_some_and(|until| now < until);
        is_full.then(|| DISK_FULL_ERROR.to_owned())
    }
}

impl Writer {
    pub(crate) fn new(state: Disk) -> Self {
        Self { state, is_writing: false, has_unsaved_pool: false, must_hold_messages: false }
    }

    /// Ends a round, which lasts until the peer has no effects left.
    pub(crate) fn end_round(&mut self) {
        self.must_hold_messages = self.has_unsaved_pool;
    }
}

impl World {
    pub(crate) fn start_write(&mut self, n: usize, changes: Changes) {
        let writer = &mut self.up(n).writer;
        assert!(!writer.is_writing, "two writes at a time");
        writer.is_writing = true;
        writer.has_unsaved_pool |= !changes.pools.is_empty();
        let state = &mut writer.state;
        for (pool, saved) in changes.pools {
            match saved {
                Some(saved) => state.pools.insert(pool, saved.emit()),
                None => state.pools.remove(&pool),
            };
        }
        if let Some(names) = changes.names {
            state.names = names.own().map(NameState::from).collect();
        }
        if let Some(sections) = changes.sections {
            state.sections = sections;
        }
        if let Some(history) = changes.history {
            state.history = history;
        }
        let mut done = self.now + self.latency(self.host_faults.disk_ms);
        if let Some(stalled_until) = self.peers[n].drive.stalled_until {
            done = done.max(stalled_until);
        }
        self.schedule_at(done, Delivery::Written(n, self.peers[n].run));
    }

    pub(crate) fn end_write(&mut self, n: usize) {
        self.up(n).writer.is_writing = false;
        let is_full = self.peers[n].drive.failure(self.now).is_some();
        if is_full || self.chance(self.host_faults.write_failures) {
            self.count_fault("write failed");
            // The history is a file of its own, and is written first.
            if self.chance(500) {
                self.peers[n].disk.history = self.peers[n].up().writer.state.history.clone();
            }
            self.dispatch(n, Input::Saved(Err(DISK_FULL_ERROR.to_owned())));
            return;
        }

        let writer = &mut self.up(n).writer;
        writer.has_unsaved_pool = false;
        writer.must_hold_messages = false;
        self.peers[n].disk = writer.state.clone();
        self.record_written(n);
        if self.is_crashing(20) {
            self.crash(n, "killed after a write");
            return;
        }
        self.dispatch(n, Input::Saved(Ok(())));
    }

    pub(crate) fn save_known_hosts(&mut self, n: usize, known_hosts: KnownHosts) {
        self.up(n).writer.state.known_hosts = known_hosts.clone();
        self.peers[n].disk.known_hosts = known_hosts;
    }

    /// Checks that a peer sends no address message while an earlier change of a pool is unsaved.
    ///
    /// The message is not inspected, so one from the same round as a change passes: it may be the older of the two. If
    /// it is not, a crash between them gives an address to two peers, which other checks find.
    pub(crate) fn check_release(&self, n: usize) {
        self.model.count_checks(1);
        assert!(
            !self.peers[n].up().writer.must_hold_messages,
            "n{n} sends an address message before its change is on the disk {}",
            self.replay_hint()
        );
    }

    /// Makes a host's disk full or unresponsive for up to 20 seconds.
    pub(crate) fn impair_disk(&mut self, n: usize) {
        let until = Some(self.now + Duration::from_millis(self.random(20_000)));
        if self.chance(500) {
            self.count_fault("disk full");
            self.peers[n].drive.full_until = until;
        } else {
            self.count_fault("disk stalled");
            self.peers[n].drive.stalled_until = until;
        }
    }
}
