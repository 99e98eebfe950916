//! A host's disk, which takes its time and may be full, and the writer of `src/state/` in front of it.
//!
//! ```text
//!   Effect::Save ──▶ the writer has all changes so far ──▶ written, or failed ──▶ Input::Saved
//!                  └─ a crash loses the write ────────────┘└─ a crash keeps it ──┘
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_ipam::{ContainerId, Saved, Subnet};
use weft_peer::Input;
use weft_peer::state::{Changes, History, NameState, Neighbours, Sections, State};

use crate::world::{Delivery, World};

const FULL: &str = "no space left on device";

/// What survives: only what was written.
#[derive(Debug, Clone, Default)]
pub(crate) struct Disk {
    /// The state of each pool.
    pub(crate) pools: BTreeMap<Subnet, Vec<u8>>,
    pub(crate) names: Vec<NameState>,
    pub(crate) sections: Arc<Sections>,
    pub(crate) history: Arc<History>,
    pub(crate) neighbours: Neighbours,
}

/// What is wrong with the device.
#[derive(Debug, Default)]
pub(crate) struct Drive {
    pub(crate) full_until: Option<Instant>,
    pub(crate) stalled_until: Option<Instant>,
}

/// The writer of one run.
#[derive(Debug)]
pub(crate) struct Writer {
    /// What the disk holds after the next write that succeeds.
    pub(crate) state: Disk,
    pub(crate) is_writing: bool,
    /// Whether a pool has a change that is not on the disk.
    has_unsaved_pool: bool,
    /// Whether that was so before the peer's present round, so that every message of this round may reveal the change.
    must_hold_messages: bool,
}

impl Disk {
    pub(crate) fn load(&self) -> State {
        State {
            pools: self.saved_pools().collect(),
            names: self.names.clone(),
            sections: Sections::clone(&self.sections),
            history: History::clone(&self.history),
            neighbours: self.neighbours.clone(),
        }
    }

    fn saved_pools(&self) -> impl Iterator<Item = Saved> {
        self.pools.values().map(|bytes| Saved::parse(bytes).unwrap())
    }

    /// Whether it has an address of this container.
    pub(crate) fn has_address(&self, container: &ContainerId) -> bool {
        self.saved_pools().flat_map(|pool| pool.allocations).any(|held| held.container == *container)
    }
}

impl Drive {
    pub(crate) fn failure(&self, now: Instant) -> Option<String> {
        self.full_until.filter(|until| now < *until).map(|_| FULL.to_owned())
    }
}

impl Writer {
    pub(crate) fn new(state: Disk) -> Self {
        Self { state, is_writing: false, has_unsaved_pool: false, must_hold_messages: false }
    }

    /// The peer has no effects left.
    pub(crate) fn end_round(&mut self) {
        self.must_hold_messages = self.has_unsaved_pool;
    }
}

impl World {
    pub(crate) fn begin_write(&mut self, n: usize, changes: Changes) {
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
        let done = self.now + self.latency(self.hosts.disk_ms);
        let done = done.max(self.peers[n].drive.stalled_until.unwrap_or(done));
        self.at(done, Delivery::Written(n, self.peers[n].run));
    }

    pub(crate) fn end_write(&mut self, n: usize) {
        self.up(n).writer.is_writing = false;
        let failure = self.peers[n].drive.failure(self.now);
        let failure = failure.or_else(|| self.chance(self.hosts.write_failures).then(|| FULL.to_owned()));
        if let Some(why) = failure {
            self.fault("write failed");
            // The history is a file of its own, and is written first.
            if self.chance(500) {
                self.peers[n].disk.history = self.peers[n].up().writer.state.history.clone();
            }
            return self.tell(n, Input::Saved(Err(why)));
        }
        let writer = &mut self.up(n).writer;
        (writer.has_unsaved_pool, writer.must_hold_messages) = (false, false);
        self.peers[n].disk = writer.state.clone();
        self.note_written(n);
        if self.is_crashing(20) {
            return self.crash(n, "killed after a write");
        }
        self.tell(n, Input::Saved(Ok(())));
    }

    pub(crate) fn save_neighbours(&mut self, n: usize, neighbours: Neighbours) {
        self.up(n).writer.state.neighbours = neighbours.clone();
        self.peers[n].disk.neighbours = neighbours;
    }

    /// An address message leaves. What it says is not looked at, so one that is made in the same round as a change
    /// passes: it may be the older of the two. If it is not, the crashes between them give an address to two peers.
    pub(crate) fn check_release(&self, n: usize) {
        self.model.checked(1);
        assert!(
            !self.peers[n].up().writer.must_hold_messages,
            "n{n} sends an address message before its change is on the disk {}",
            self.replay()
        );
    }

    /// For a while a host's disk is full, or does not answer.
    pub(crate) fn trouble_disk(&mut self, n: usize) {
        let until = Some(self.now + Duration::from_millis(self.random(20_000)));
        if self.chance(500) {
            self.fault("disk full");
            self.peers[n].drive.full_until = until;
        } else {
            self.fault("disk stalled");
            self.peers[n].drive.stalled_until = until;
        }
    }
}
