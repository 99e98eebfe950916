//! Numbers the changes of the state, and has them written, one write at a time.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::{error, info};
use weft_dns::NameTable;
use weft_ipam::{Saved, Subnet};

use crate::state::{Changes, History, Sections, State};
use crate::{Failure, Now};

/// The delay before a failed write is retried, if nothing changes.
const RETRY: Duration = Duration::from_secs(2);
/// A write that takes longer than this is reported like a failure.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// How much of the state is on the disk.
#[derive(Debug)]
pub(crate) struct Disk {
    /// What the next write brings.
    changes: Changes,
    /// As they were last set.
    sections: Arc<Sections>,
    history: Arc<History>,
    /// The numbers of the last change, of the last one of a pool, of the last that a write was given, and of the last
    /// that is on the disk.
    changed: u64,
    pool_changed: u64,
    submitted: u64,
    saved: u64,
    /// Since when a write is under way.
    writing: Option<Instant>,
    retry: Instant,
    failure: Option<String>,
    /// When the failure began.
    failing_since: Instant,
    /// Whether [`crate::Rule::SaveFirst`] holds.
    is_awaited: bool,
}

impl Disk {
    /// Starts with a state that is on the disk, unless there is a `failure`.
    pub(crate) fn new(state: &State, failure: Option<String>, is_awaited: bool, now: Now) -> Self {
        Self {
            changes: Changes::default(),
            sections: Arc::new(state.sections.clone()),
            history: Arc::new(state.history.clone()),
            changed: u64::from(failure.is_some()),
            pool_changed: 0,
            submitted: 0,
            saved: 0,
            writing: None,
            retry: now.instant,
            failure,
            failing_since: now.instant,
            is_awaited,
        }
    }

    /// Saves a pool's ring and allocations, or their removal.
    pub(crate) fn set_pool(&mut self, pool: Subnet, saved: Option<Saved>) {
        self.changed += 1;
        self.pool_changed = self.changed;
        self.changes.pools.insert(pool, saved);
    }

    /// Has the state written although nothing in it has changed.
    pub(crate) fn touch(&mut self) {
        self.changed += 1;
    }

    /// Saves our own names of this table.
    pub(crate) fn set_names(&mut self, names: NameTable) {
        self.changed += 1;
        self.changes.names = Some(names);
    }

    /// Saves the rest, as far as it differs from what was set before.
    pub(crate) fn set(&mut self, sections: Sections, history: History) {
        if sections != *self.sections {
            self.changed += 1;
            self.sections = Arc::new(sections);
            self.changes.sections = Some(self.sections.clone());
        }
        if history != *self.history {
            self.changed += 1;
            self.history = Arc::new(history);
            self.changes.history = Some(self.history.clone());
        }
    }

    /// The next write, if one is due and none is under way.
    pub(crate) fn poll_write(&mut self, now: Now) -> Option<Changes> {
        if let Some(since) = self.writing {
            if now.since(since) >= WRITE_TIMEOUT && self.failure.is_none() {
                self.fail(format!("the disk has not answered for {} s", WRITE_TIMEOUT.as_secs()), now);
            }
            return None;
        }
        let is_retried = self.saved < self.changed && self.retry <= now.instant;
        if self.submitted == self.changed && !is_retried {
            return None;
        }
        self.submitted = self.changed;
        self.writing = Some(now.instant);
        Some(std::mem::take(&mut self.changes))
    }

    pub(crate) fn handle_saved(&mut self, result: Result<(), String>, now: Now) {
        self.writing = None;
        match result {
            Ok(()) => {
                self.saved = self.submitted;
                if self.failure.take().is_some() {
                    info!("the state can be written again");
                }
            }
            Err(why) => {
                self.retry = now.instant + RETRY;
                self.fail(why, now);
            }
        }
    }

    fn fail(&mut self, why: String, now: Now) {
        if self.failure.is_none() {
            self.failing_since = now.instant;
        }
        if self.failure.as_ref() != Some(&why) {
            error!(why, "the state cannot be written: no address is given out until it can");
        }
        self.failure = Some(why);
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        match self.writing {
            Some(since) => self.failure.is_none().then_some(since + WRITE_TIMEOUT),
            None => (self.saved < self.changed).then_some(self.retry),
        }
    }

    pub(crate) fn last_change(&self) -> u64 {
        self.changed
    }

    pub(super) fn last_pool_change(&self) -> u64 {
        self.pool_changed
    }

    pub(super) fn has_saved(&self, change: u64) -> bool {
        change <= self.saved || !self.is_awaited
    }

    /// Whether everything is on the disk, or writing has failed.
    pub(crate) fn is_settled(&self) -> bool {
        self.saved == self.changed || self.failure.is_some()
    }

    /// Why the last write failed, if it did.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Why the state cannot be written, if that has been so for this long.
    pub(crate) fn failure_lasting(&self, duration: Duration, now: Now) -> Option<&str> {
        if now.since(self.failing_since) < duration {
            return None;
        }
        self.failure()
    }

    /// Refuses a command before it changes anything, if the last write failed.
    pub(crate) fn ensure_writable(&self) -> Result<(), Failure> {
        self.failure().map_or(Ok(()), |why| Err(refusal(why, "nothing was changed")))
    }
}

/// The failure of a command whose change cannot be written; `outcome` says what became of the change.
pub(super) fn refusal(why: &str, outcome: &str) -> Failure {
    Failure::unavailable(format!("the state cannot be written: {why}; {outcome}"))
        .hint("make room on the disk that holds the state directory, or find out why it is slow")
}
